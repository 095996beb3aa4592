//! The login in a browser: the authorization code with PKCE (RFC 7636).

use std::collections::HashMap;

use oauth2::url::{Url, form_urlencoded};
use oauth2::{
    AuthUrl, AuthorizationCode, CsrfToken, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl, Scope,
};
use serde::{Deserialize, Serialize};

use crate::{Error, IdToken, Provider};

/// An [`Attempt`] contains the URL, and must fit into a cookie.
const REDIRECT_BYTES_MAX: usize = 1024;
/// Requests a refresh token, which this flow would only discard.
const OFFLINE_SCOPE: &str = "offline_access";

/// The secrets of a login in progress. Only the browser that has started it may hold them.
#[derive(Serialize, Deserialize)]
pub struct Attempt {
    issuer: String,
    redirect: RedirectUrl,
    state: String,
    nonce: String,
    verifier: String,
}

/// An authorization code that has arrived for an [`Attempt`].
pub struct Code {
    attempt: Attempt,
    code: String,
}

/// Returns the URL to which a provider sends the browser back. Fails unless it is exactly this path at this origin.
pub fn redirect_url(origin: &str, path: &str) -> Result<Url, Error> {
    let text = format!("{origin}{path}");
    let is_exact = |url: &Url| {
        matches!(url.scheme(), "http" | "https")
            && url.origin().ascii_serialization() == origin
            && url.path() == path
    };
    match Url::parse(&text) {
        Ok(url) if is_exact(&url) && text.len() <= REDIRECT_BYTES_MAX => Ok(url),
        _ => Err(Error::new("redirect must be a plain path at the origin of the page")),
    }
}

impl Attempt {
    /// Takes the query with which the browser has returned, and returns its code.
    ///
    /// # Errors
    /// The query belongs to another attempt or issuer, or reports a refusal.
    pub fn accept(self, query: &str) -> Result<Code, Error> {
        let mut parameters = HashMap::new();
        for (name, value) in form_urlencoded::parse(query.as_bytes()) {
            if parameters.insert(name, value).is_some() {
                return Err(Error::new("issuer's response repeats a parameter, log in again"));
            }
        }
        let parameter = |name: &str| parameters.get(name).map(|value| &**value);

        // The state comes first, so that a forged link cannot show a text of its own as the issuer's.
        if parameter("state") != Some(&self.state) {
            return Err(Error::new(
                "response does not belong to the latest login of this browser, log in again",
            ));
        }
        if parameter("iss").is_some_and(|issuer| issuer != self.issuer) {
            return Err(Error::new("response comes from another issuer, log in again"));
        }
        if let Some(error) = parameter("error") {
            return Err(Error::refusal(error, parameter("error_description")));
        }

        match parameter("code") {
            None | Some("") => Err(Error::new("issuer's response has no code, log in again")),
            Some(code) => Ok(Code { attempt: self, code: code.into() }),
        }
    }
}

impl Provider {
    /// Starts a login, and returns the URL that the browser must open.
    pub async fn authorize(
        &self,
        client_id: &str,
        scopes: &[String],
        redirect: Url,
    ) -> Result<(String, Attempt), Error> {
        let endpoint = AuthUrl::from_url(self.recent_discovery().await?.url("authorization_endpoint")?);
        let redirect = RedirectUrl::from_url(redirect);
        let client = self.client(client_id).await?.set_auth_uri(endpoint).set_redirect_uri(redirect.clone());

        let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
        let nonce = CsrfToken::new_random().into_secret();
        let (url, state) = client
            .authorize_url(CsrfToken::new_random)
            .add_scopes(scopes.iter().filter(|scope| *scope != OFFLINE_SCOPE).cloned().map(Scope::new))
            .add_extra_param("nonce", nonce.clone())
            .set_pkce_challenge(challenge)
            .url();

        let attempt = Attempt {
            issuer: self.issuer.clone(),
            redirect,
            state: state.into_secret(),
            nonce,
            verifier: verifier.into_secret(),
        };
        Ok((url.into(), attempt))
    }

    /// Exchanges a code for its ID token. A provider accepts each code once.
    pub async fn redeem(&self, client_id: &str, Code { attempt, code }: Code) -> Result<IdToken, Error> {
        if attempt.issuer != self.issuer {
            return Err(Error::new("login was started at another issuer, log in again"));
        }

        let client = self.client(client_id).await?.set_redirect_uri(attempt.redirect);
        let request = client
            .exchange_code(AuthorizationCode::new(code.clone()))
            .set_pkce_verifier(PkceCodeVerifier::new(attempt.verifier));
        let response = request.request_async(&self.transport).await;
        let response = response.map_err(|error| Error::of_request(error, Some(&code)))?;
        self.id_token(&response, client_id, Some(&attempt.nonce))
    }
}
