//! The responses of an OpenID Connect provider, and the requests of a browser that logs in there.

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use folkmoot_oidc::{Attempt, Discovery, Error, IdToken, redirect_url};
use serde_json::{Value, json};

const ISSUER: &str = "https://issuer";
const ORIGIN: &str = "https://console";
const ERROR_BYTES_MAX: usize = 500;

/// Takes the input as a discovery document, as claims, as a query and as a path. Each is refused with a short printable
/// error, unless it belongs to this login.
pub fn oidc_response(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let fields: Value = serde_json::from_slice(data).unwrap_or_default();

    if let Some(url) = accepted(Discovery::parse(ISSUER, data).and_then(|found| found.url("token_endpoint")))
    {
        assert_eq!(fields["issuer"], ISSUER);
        assert!(
            url.as_str().starts_with("https://") && url.password().is_none() && is_printable(url.as_str())
        );
    }

    let token = format!("e30.{}.", BASE64_URL_SAFE_NO_PAD.encode(data));
    if accepted(IdToken::parse(&token, ISSUER, "client", Some("once"))).is_some() {
        assert!(fields["iss"] == ISSUER && fields["nonce"] == "once");
        assert!(fields["aud"].to_string().contains("\"client\""));
    }

    let attempt = json!({ "issuer": ISSUER, "redirect": ORIGIN, "state": "7", "nonce": "", "verifier": "" });
    let attempt: Attempt = serde_json::from_value(attempt).expect("has all fields");
    if accepted(attempt.accept(&text)).is_some() {
        assert!(text.split('&').any(|pair| pair.ends_with("=7") || pair.ends_with("=%37")));
    }

    if let Some(url) = accepted(redirect_url(ORIGIN, &text)) {
        assert!(url.as_str().starts_with("https://console/") && !url.as_str().contains(['?', '#']));
    }
}

fn accepted<T>(result: Result<T, Error>) -> Option<T> {
    if let Err(error) = &result {
        let text = error.to_string();
        assert!(text.len() <= ERROR_BYTES_MAX && is_printable(&text), "{text:?}");
    }
    result.ok()
}

fn is_printable(text: &str) -> bool {
    text.bytes().all(|byte| (b' '..=b'~').contains(&byte))
}
