//! The login in a browser: the authorization code with PKCE (RFC 7636).

use std::collections::HashMap;

use folkmoot_proto::folkmootpb::Issuer;
use oauth2::url::{Url, form_urlencoded};
use oauth2::{
    AuthUrl, AuthorizationCode, CsrfToken, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl, Scope,
};
use serde::{Deserialize, Serialize};

use crate::tokens::refresh_token_of;
use crate::{Error, IdToken, Provider, Tokens};

/// An [`Attempt`] contains the URL, and must fit into a cookie.
const REDIRECT_BYTES_MAX: usize = 1024;
/// Time beyond `max_age`, which a person may spend on the provider's pages after authenticating.
const CONSENT_SECONDS_MAX: f64 = 5.0 * 60.0;
/// The parameters that protect a login, and those that could override them.
const RESERVED_PARAMS: [&str; 11] = [
    "client_id",
    "code_challenge",
    "code_challenge_method",
    "nonce",
    "redirect_uri",
    "request",
    "request_uri",
    "response_mode",
    "response_type",
    "scope",
    "state",
];

/// The secrets of a login in progress. Only the browser that has started it may hold them.
#[derive(Clone, Serialize, Deserialize)]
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

/// Checks that an operator may add a parameter with this name to the authorization URL.
pub fn check_authorization_param(name: &str) -> Result<(), Error> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
    if name.is_empty() || !name.bytes().all(is_allowed) {
        return Err(Error::new(
            "a name in authorization-params must consist of letters, digits, '_' and '-'",
        ));
    }
    if RESERVED_PARAMS.iter().any(|reserved| reserved.eq_ignore_ascii_case(name)) {
        return Err(Error::new(format!("authorization-params must not set {name}, remove it")));
    }
    Ok(())
}

impl Attempt {
    pub(crate) fn has_state_of(&self, query: &str) -> bool {
        form_urlencoded::parse(query.as_bytes()).any(|(name, value)| name == "state" && value == self.state)
    }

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
    pub async fn authorize(&self, issuer: &Issuer, redirect: Url) -> Result<(String, Attempt), Error> {
        let endpoint = AuthUrl::from_url(self.recent_discovery().await?.url("authorization_endpoint")?);
        let redirect = RedirectUrl::from_url(redirect);
        let client = self.client(issuer).await?.set_auth_uri(endpoint).set_redirect_uri(redirect.clone());

        let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
        let nonce = CsrfToken::new_random().into_secret();
        let mut request = client
            .authorize_url(CsrfToken::new_random)
            .add_scopes(issuer.scopes.iter().cloned().map(Scope::new))
            .add_extra_param("nonce", nonce.clone())
            .set_pkce_challenge(challenge);
        for param in &issuer.authorization_params {
            let (name, value) = param.split_once('=').unwrap_or_default();
            check_authorization_param(name)?;
            request = request.add_extra_param(name, value);
        }
        let (url, state) = request.url();

        let attempt = Attempt {
            issuer: self.issuer.clone(),
            redirect,
            state: state.into_secret(),
            nonce,
            verifier: verifier.into_secret(),
        };
        Ok((url.into(), attempt))
    }

    /// Exchanges a code for its tokens. A provider accepts each code once.
    pub async fn redeem(&self, issuer: &Issuer, Code { attempt, code }: Code) -> Result<Tokens, Error> {
        if attempt.issuer != self.issuer {
            return Err(Error::new("login was started at another issuer, log in again"));
        }

        let client = self.client(issuer).await?.set_redirect_uri(attempt.redirect);
        let request = client
            .exchange_code(AuthorizationCode::new(code.clone()))
            .set_pkce_verifier(PkceCodeVerifier::new(attempt.verifier));
        let response = request.request_async(&self.transport).await;
        let response =
            response.map_err(|error| Error::of_request(error, &[&code, &issuer.public_client_secret]))?;
        let id = self.id_token(&response, issuer, Some(&attempt.nonce))?;
        check_max_age(issuer, &id)?;
        Ok(Tokens { id, refresh: refresh_token_of(&response) })
    }
}

/// Checks that the provider has obeyed the operator's parameter `max_age` (OpenID Connect Core, section 3.1.3.7).
fn check_max_age(issuer: &Issuer, token: &IdToken) -> Result<(), Error> {
    let parse = |param: &String| param.strip_prefix("max_age=")?.parse::<u32>().ok();
    let Some(max_age) = issuer.authorization_params.iter().find_map(parse) else { return Ok(()) };

    match token.authentication_age {
        Some(age) if age <= f64::from(max_age) + CONSENT_SECONDS_MAX => Ok(()),
        Some(age) => Err(Error::new(format!(
            "the authentication is older than max_age allows, log out at the issuer and log in again; \
             seconds={age:.0} max_age={max_age}"
        ))),
        None => Err(Error::new(
            "ID token lacks the claim auth_time, enable it at the issuer or remove max_age from authorization-params",
        )),
    }
}
