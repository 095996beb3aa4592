//! The discovery document, and the rule for all URLs of a provider.

use oauth2::url::{Host, Url};
use serde_json::{Map, Value};

use crate::Error;

const URL_BYTES_MAX: usize = 2048;

/// Checks that a URL has `https`, or `http` and a loopback address, and neither credentials nor a fragment.
pub fn check_url(url: &str) -> Result<(), Error> {
    parse_url(url).map(drop)
}

pub(crate) fn parse_url(text: &str) -> Result<Url, Error> {
    if text.len() > URL_BYTES_MAX {
        return Err(Error::new(format!("URL exceeds {URL_BYTES_MAX} bytes")));
    }
    // The errors omit the text, which may contain a password.
    let url = Url::parse(text)
        .map_err(|error| Error::new(format!("invalid URL, expected https://HOST: {error}")))?;
    if !url.username().is_empty() || url.password().is_some() || url.fragment().is_some() {
        return Err(Error::new("URL must have no user, password or fragment"));
    }

    let is_loopback = match url.host() {
        Some(Host::Domain(name)) => name == "localhost",
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.is_loopback(),
        None => false,
    };
    match url.scheme() {
        "https" => Ok(url),
        "http" if is_loopback => Ok(url),
        _ => Err(Error::new("URL must begin with https://, or with http:// for a loopback address")),
    }
}

/// A provider's description of itself. A field is checked when it is used: Kubernetes, for one, has only keys.
#[derive(Debug)]
pub struct Discovery {
    fields: Map<String, Value>,
    requires_tls: bool,
    pub(crate) supports_pkce: bool,
    /// Whether the provider accepts a client secret in the `Authorization` header, but not in a form.
    pub(crate) needs_basic_auth: bool,
}

impl Discovery {
    /// Parses a document, which must name exactly this issuer.
    pub fn parse(issuer: &str, document: &[u8]) -> Result<Self, Error> {
        let mut fields: Map<String, Value> = serde_json::from_slice(document).map_err(|_| {
            Error::new(format!("discovery document is not a JSON object, check the URL issuer={issuer}"))
        })?;
        let lists = |field: &str, wanted: &str| {
            let methods = fields.get(field).and_then(Value::as_array);
            methods.is_some_and(|methods| methods.iter().any(|method| method == wanted))
        };
        let supports_pkce = lists("code_challenge_methods_supported", "S256");
        let accepts = |method| lists("token_endpoint_auth_methods_supported", method);
        let needs_basic_auth = accepts("client_secret_basic") && !accepts("client_secret_post");
        fields.retain(|_, value| value.as_str().is_some_and(|text| !text.is_empty()));

        let found = fields.get("issuer").and_then(Value::as_str).unwrap_or_default();
        if found != issuer {
            let text = format!(
                "discovery document names another issuer, check the issuer in --issuers-file; expected={issuer:?} found={found:?}"
            );
            return Err(Error::new(text));
        }
        let requires_tls = parse_url(issuer)?.scheme() == "https";
        Ok(Self { fields, requires_tls, supports_pkce, needs_basic_auth })
    }

    pub(crate) fn has(&self, field: &str) -> bool {
        self.fields.contains_key(field)
    }

    /// Returns the URL in a field such as `token_endpoint`.
    pub fn url(&self, field: &str) -> Result<Url, Error> {
        let Some(text) = self.fields.get(field).and_then(Value::as_str) else {
            return Err(Error::new(format!("discovery document lacks {field}, enable it at the issuer")));
        };
        let url =
            parse_url(text).map_err(|error| Error::new(format!("issuer has an invalid {field}: {error}")))?;

        // A remote provider must not direct requests to the plain ports of this machine.
        if self.requires_tls && url.scheme() != "https" {
            return Err(Error::new(format!("issuer has https, but its {field} does not")));
        }
        Ok(url)
    }
}
