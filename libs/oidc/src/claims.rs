//! How to read a token's claims. A client and a member share these rules, so that they agree on each token.

use serde_json::{Map, Number, Value};

/// The claims of a token, by name.
pub type Claims = Map<String, Value>;

/// Google sometimes leaves the scheme out of the claim `iss`. No other issuer may.
const GOOGLE: &str = "https://accounts.google.com";

/// Parses a JSON object. A claim that is `null` counts as missing (OpenID Connect Core, section 5.3.2).
pub fn parse(json: &[u8]) -> Option<Claims> {
    let mut claims: Claims = serde_json::from_slice(json).ok()?;
    claims.retain(|_, value| !value.is_null());
    Some(claims)
}

/// Returns whether the claim `iss` names this issuer.
pub fn is_from(claims: &Claims, issuer_url: &str) -> bool {
    let found = claims.get("iss").and_then(Value::as_str);
    found == Some(issuer_url) || (issuer_url == GOOGLE && found == GOOGLE.strip_prefix("https://"))
}

/// Returns the values of the claim `aud`, which is a list or a single value.
pub fn audiences(claims: &Claims) -> &[Value] {
    match claims.get("aud") {
        Some(Value::Array(all)) => all,
        Some(only) => std::slice::from_ref(only),
        None => &[],
    }
}

/// Returns whether the claim `aud` contains this audience.
pub fn is_for(claims: &Claims, audience: &str) -> bool {
    audiences(claims).iter().any(|found| found == audience)
}

/// Returns the client that has requested the token, if the claim `azp` names one.
pub fn requester(claims: &Claims) -> Option<&Value> {
    claims.get("azp").filter(|client| *client != "")
}

/// Returns a time or a duration in seconds. Some providers put the number in quotes.
pub fn seconds(value: &Value) -> Option<f64> {
    match value {
        Value::String(text) => text.parse::<Number>().ok()?.as_f64(),
        _ => value.as_f64(),
    }
}
