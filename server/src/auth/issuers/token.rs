//! Decides whether an issuer's token logs in, and as which user. Performs no I/O.
//!
//! The signature is checked before any claim, so a forger learns nothing about the settings.

use std::collections::BTreeSet;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};

use super::file::IssuerSettings;
use super::key_set::KeySet;
use super::rules::Claims;
use crate::auth::jwt::Algorithm;
use crate::auth::managed::digest;

/// Enough for several hundred groups.
const TOKEN_BYTES_MAX: usize = 32 << 10;
/// The limit that OpenID Connect sets for `sub`.
const NAME_BYTES_MAX: usize = 255;
/// Time by which the issuer's clock may be ahead. The end of a token gets no such allowance.
const CLOCK_SKEW_SECONDS: i64 = 60;
/// Values of `typ` for ID tokens and access tokens. Issuers sign other things with the same keys, such as logouts.
const TYPES: [&str; 5] = ["jwt", "jose", "at+jwt", "application/jwt", "application/at+jwt"];
/// Characters of the fingerprint in a user's second name.
const SUFFIX_CHARS: usize = 12;

/// The reason why a token does not log in. No text repeats the token.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "each variant has its text")]
pub enum Refusal {
    #[error("the token exceeds {TOKEN_BYTES_MAX} bytes, request fewer claims")]
    TooLarge,
    #[error("the password is no signed JSON Web Token, send the issuer's ID token")]
    Malformed,
    #[error("the token's algorithm is not accepted, sign with RSA, ECDSA or EdDSA")]
    Algorithm,
    #[error("the token has another purpose, or an unknown critical extension; send an ID token")]
    Purpose,
    #[error("the token's key is not among the issuer's keys on this member, check 'folkmoot inspect'")]
    UnknownKey,
    #[error("the token's signature is invalid, request a new token")]
    Signature,
    #[error("the token's claim iss differs from the issuer in --issuers-file")]
    Issuer,
    #[error("the token is for another audience, request one for that in --issuers-file")]
    Audience,
    #[error("the token has expired, request a new one")]
    Expired,
    #[error("the token is not valid yet, check the clocks of the issuer and the member")]
    Early,
    #[error("the token's claim {0} is missing, too long or of the wrong type; check the issuer's settings")]
    Claim(String),
    #[error("the token has no email with email_verified=true; verify it, or set another user-claim")]
    UnverifiedEmail,
    #[error("no rule of --issuers-file matches the token of {0}, an operator must add one")]
    NoRule(String),
}

/// The owner of a valid token.
#[derive(Debug)]
pub struct Subject {
    /// The names for its user, in order of preference. The second serves if the first has another origin, so that
    /// tokens with different roles never share a user.
    pub names: [String; 2],
    /// Identifies the origin of that user.
    pub fingerprint: String,
    /// The issuer and the roles, such as `k8s [reader, shop]`. No subject's user has a space in its name.
    pub tenant: Arc<str>,
    /// The roles of all matching rules; never empty.
    pub roles: BTreeSet<String>,
    /// End of the token, in seconds since 1970.
    pub expires_at: i64,
}

/// Verifies a token at the time `now`, in seconds since 1970.
///
/// # Errors
/// The first check that fails.
pub fn verify_token(
    issuer: &IssuerSettings,
    keys: &KeySet,
    token: &str,
    now: i64,
) -> Result<Subject, Refusal> {
    let mut claims = signed_claims(keys, token)?;
    if claims.get("iss").is_none_or(|url| *url != issuer.url) {
        return Err(Refusal::Issuer);
    }
    check_audience(issuer, &claims)?;
    let expires_at = check_times(&claims, now)?;

    // At many providers, people enter any address themselves. It must neither name them nor match a rule.
    if claims.get("email_verified") != Some(&Value::Bool(true)) {
        if issuer.user_claim == "email" {
            return Err(Refusal::UnverifiedEmail);
        }
        claims.remove("email");
    }
    let subject = name_in(&claims, "sub")?;
    let name = format!("{}:{}", issuer.name, escaped(name_in(&claims, &issuer.user_claim)?));

    let matching = issuer.rules.iter().filter(|rule| rule.matches(&claims));
    let roles: BTreeSet<String> = matching.flat_map(|rule| rule.roles.clone()).collect();
    if roles.is_empty() {
        return Err(Refusal::NoRule(name));
    }

    let fingerprint = digest(&json!([issuer.url, subject, roles]).to_string());
    let second_name = format!("{name}#{}", &fingerprint[..SUFFIX_CHARS]);
    let role_list = Vec::from_iter(roles.iter().map(String::as_str)).join(", ");
    let tenant = format!("{} [{role_list}]", issuer.name).into();
    Ok(Subject { names: [name, second_name], fingerprint, tenant, roles, expires_at })
}

/// Returns the claims of a token that one of `keys` has signed. Keys and URLs in its header are never used.
fn signed_claims(keys: &KeySet, token: &str) -> Result<Claims, Refusal> {
    if token.len() > TOKEN_BYTES_MAX {
        return Err(Refusal::TooLarge);
    }
    let (signed, signature) = token.rsplit_once('.').ok_or(Refusal::Malformed)?;
    let (header, claims) = signed.split_once('.').ok_or(Refusal::Malformed)?;
    let header = decode_object(header)?;
    let signature = URL_SAFE_NO_PAD.decode(signature).map_err(|_| Refusal::Malformed)?;

    let field = |name| header.get(name).map(|value| value.as_str().ok_or(Refusal::Malformed)).transpose();
    let algorithm = field("alg")?.and_then(Algorithm::parse);
    let algorithm = algorithm.filter(|known| known.of_secret().is_none()).ok_or(Refusal::Algorithm)?;
    keys.verify(algorithm, field("kid")?, signed.as_bytes(), &signature)?;

    let claims = decode_object(claims)?;
    let has_known_type = field("typ")?.is_none_or(|name| TYPES.contains(&name.to_ascii_lowercase().as_str()));
    // The claim `events` marks a notification, such as that of a logout (RFC 8417).
    if !has_known_type || header.contains_key("crit") || claims.contains_key("events") {
        return Err(Refusal::Purpose);
    }
    Ok(claims)
}

fn decode_object(part: &str) -> Result<Claims, Refusal> {
    let json = URL_SAFE_NO_PAD.decode(part).map_err(|_| Refusal::Malformed)?;
    serde_json::from_slice(&json).map_err(|_| Refusal::Malformed)
}

fn check_audience(issuer: &IssuerSettings, claims: &Claims) -> Result<(), Refusal> {
    let audiences = match claims.get("aud") {
        Some(Value::Array(all)) => all.as_slice(),
        Some(one) => std::slice::from_ref(one),
        None => &[],
    };
    let is_for = |wanted: &String| audiences.iter().any(|audience| audience == wanted);
    // The ID token of another client may list ours as a further audience. `azp` then names that client.
    let is_requested_by = |client: &String| claims.get("azp").is_none_or(|party| party == client);

    let is_for_programs = issuer.audience.as_ref().is_some_and(is_for);
    let is_for_people =
        issuer.client_id.as_ref().is_some_and(|client| is_for(client) && is_requested_by(client));
    if is_for_programs || is_for_people { Ok(()) } else { Err(Refusal::Audience) }
}

/// Returns the end of a token that is valid at `now`.
fn check_times(claims: &Claims, now: i64) -> Result<i64, Refusal> {
    let time = |name: &str| {
        let seconds = claims.get(name).and_then(Value::as_f64);
        seconds.map(|seconds| seconds as i64).ok_or_else(|| Refusal::Claim(name.into()))
    };

    let expires_at = time("exp")?;
    if expires_at <= now {
        return Err(Refusal::Expired);
    }
    for start in ["nbf", "iat"] {
        if claims.contains_key(start) && time(start)? > now + CLOCK_SKEW_SECONDS {
            return Err(Refusal::Early);
        }
    }
    Ok(expires_at)
}

fn name_in<'a>(claims: &'a Claims, claim: &str) -> Result<&'a str, Refusal> {
    let name = claims.get(claim).and_then(Value::as_str);
    name.filter(|name| (1..=NAME_BYTES_MAX).contains(&name.len())).ok_or_else(|| Refusal::Claim(claim.into()))
}

/// Percent-encodes all that could make a name look like another: spaces, controls, other alphabets, and the `#` of a
/// second name.
fn escaped(name: &str) -> String {
    let mut text = String::with_capacity(name.len());
    for byte in name.bytes() {
        if byte.is_ascii_graphic() && !matches!(byte, b'%' | b'#') {
            text.push(char::from(byte));
        } else {
            text.push_str(&format!("%{byte:02X}"));
        }
    }
    text
}
