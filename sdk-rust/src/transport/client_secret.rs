//! The secret by which a client owns its leases, whichever user it logs in as (S-17).

use http::{HeaderMap, HeaderName, HeaderValue};

static HEADER: HeaderName = HeaderName::from_static("folkmoot-client-secret");

/// A client's secret, encoded for its requests.
pub(crate) struct ClientSecret(HeaderValue);

impl ClientSecret {
    pub fn new(secret: u128) -> Self {
        Self(format!("{secret:032x}").parse().expect("hex digits are valid in a header"))
    }

    pub fn add_to(&self, headers: &mut HeaderMap) {
        headers.insert(&HEADER, self.0.clone());
    }

    pub fn remove_from(headers: &mut HeaderMap) {
        headers.remove(&HEADER);
    }
}

/// Omits the secret.
impl std::fmt::Debug for ClientSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClientSecret").finish_non_exhaustive()
    }
}
