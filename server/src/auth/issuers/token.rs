//! Decides whether an issuer's token logs in, and as which user. Performs no I/O.
//!
//! Every claim comes from the issuer: under its signature, or in its own response to the member. A forger learns nothing
//! about the audiences and the rules.

use std::collections::BTreeSet;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use folkmoot_oidc::claims;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use ring::digest::{SHA256, SHA384, SHA512};
use serde_json::{Value, json};

use super::file::IssuerSettings;
use super::key_set::{KeyId, KeySet, parse_algorithm};
use super::refusal::{Refusal, excerpt};
use super::rules::{self, Claims};
use crate::auth::jwt::Algorithm;
use crate::auth::managed::digest;

/// Enough for several hundred groups.
const TOKEN_BYTES_MAX: usize = 32 << 10;
/// The limit that OpenID Connect sets for `sub`.
const NAME_BYTES_MAX: usize = 255;
/// Time by which the issuer's clock may be ahead. The end of a token gets no such allowance.
const CLOCK_SKEW_SECONDS: i64 = 60;
/// Parts of an encrypted token (RFC 7516, section 9).
const ENCRYPTED_PARTS: usize = 5;
/// Characters of the fingerprint in a user's second name.
const SUFFIX_CHARS: usize = 12;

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
    /// The key that has signed the token.
    pub key: KeyId,
}

/// A token with a valid signature.
struct Signed {
    claims: Claims,
    algorithm: Algorithm,
    key: KeyId,
    /// Whether its header declares it an access token (RFC 9068).
    is_access_token: bool,
}

/// Splits a password into the signed token, and the access token that may follow it after a space.
pub(super) fn split_password(password: &str) -> (&str, Option<&str>) {
    password.split_once(' ').map_or((password, None), |(token, access_token)| (token, Some(access_token)))
}

/// Verifies the token in `password` at the time `now`, in seconds since 1970. `userinfo` is the issuer's response to the
/// password's access token, once [`Refusal::NeedsUserinfo`] has asked for it.
///
/// # Errors
/// The first check that fails.
pub fn verify_token(
    issuer: &IssuerSettings,
    keys: &KeySet,
    password: &str,
    userinfo: Option<&[u8]>,
    now: i64,
) -> Result<Subject, Refusal> {
    if password.len() > TOKEN_BYTES_MAX {
        return Err(Refusal::TooLarge(TOKEN_BYTES_MAX));
    }
    let (token, access_token) = split_password(password);
    let Signed { mut claims, algorithm, key, is_access_token } = check_signature(issuer, keys, token)?;
    check_issuer(issuer, &claims)?;
    check_audience(issuer, &claims, is_access_token)?;
    let expires_at = check_times(&claims, now)?;

    let mut is_email_dropped = drop_unverified_email(&mut claims);
    if let Some(access_token) = access_token {
        check_access_token(&claims, algorithm, access_token)?;
        if issuer.userinfo {
            let mut further = parse_userinfo(issuer, keys, userinfo.ok_or(Refusal::NeedsUserinfo)?, &claims)?;
            // Each source vouches only for its own address. Where both have a claim, the signed one wins.
            is_email_dropped |= drop_unverified_email(&mut further);
            further.extend(claims);
            claims = further;
        }
    }

    let lacks_userinfo = issuer.userinfo && access_token.is_none();
    let with_cause =
        |refusal: Refusal| if lacks_userinfo { Refusal::NoAccessToken(Box::new(refusal)) } else { refusal };
    if issuer.user_claim == "email" && !claims.contains_key("email") {
        return Err(with_cause(Refusal::UnverifiedEmail));
    }
    let subject = name_in(&claims, "sub")?;
    let name =
        format!("{}:{}", issuer.name, escaped(name_in(&claims, &issuer.user_claim).map_err(with_cause)?));

    let matching = issuer.rules.iter().filter(|rule| rule.matches(&claims));
    let roles: BTreeSet<String> = matching.flat_map(|rule| rule.roles.clone()).collect();
    if roles.is_empty() {
        return Err(with_cause(rules::explain(&issuer.rules, name, &claims, is_email_dropped)));
    }

    let fingerprint = digest(&json!([issuer.url, subject, roles]).to_string());
    let second_name = format!("{name}#{}", &fingerprint[..SUFFIX_CHARS]);
    let role_list = Vec::from_iter(roles.iter().map(String::as_str)).join(", ");
    let tenant = format!("{} [{role_list}]", issuer.name).into();
    Ok(Subject { names: [name, second_name], fingerprint, tenant, roles, expires_at, key })
}

/// Checks that one of `keys` has signed a token for logins. Keys and URLs in its header are never used.
fn check_signature(issuer: &IssuerSettings, keys: &KeySet, token: &str) -> Result<Signed, Refusal> {
    if token.split('.').count() == ENCRYPTED_PARTS {
        return Err(Refusal::Encrypted);
    }
    let (signed, signature) = token.rsplit_once('.').ok_or(Refusal::Malformed)?;
    let (header, claims) = signed.split_once('.').ok_or(Refusal::Malformed)?;
    let header: Claims = serde_json::from_slice(&decode(header)?).map_err(|_| Refusal::Malformed)?;
    let signature = decode(signature)?;

    let field = |name| header.get(name).map(|value| value.as_str().ok_or(Refusal::Malformed)).transpose();
    let algorithm = field("alg")?.and_then(parse_algorithm).ok_or(Refusal::Algorithm)?;
    let verdict = keys.verify(algorithm, field("kid")?, signed.as_bytes(), &signature);
    if verdict == Err(Refusal::UnknownKey) {
        // No new key would help a token of another issuer, so its client need not wait for one.
        check_issuer(issuer, &decode_claims(claims)?)?;
    }
    let key = verdict?;

    let claims = decode_claims(claims)?;
    let media_type = field("typ")?.unwrap_or("jwt").to_ascii_lowercase();
    let is_access_token = match media_type.strip_prefix("application/").unwrap_or(&media_type) {
        "jwt" | "jose" => false,
        "at+jwt" => true,
        // Issuers sign other things with the same keys, such as logouts.
        _ => return Err(Refusal::Purpose),
    };
    // The claim `events` marks a notification, such as that of a logout (RFC 8417).
    if header.contains_key("crit") || claims.contains_key("events") {
        return Err(Refusal::Purpose);
    }
    Ok(Signed { claims, algorithm, key, is_access_token })
}

fn decode(part: &str) -> Result<Vec<u8>, Refusal> {
    URL_SAFE_NO_PAD.decode(part).map_err(|_| Refusal::Malformed)
}

fn decode_claims(part: &str) -> Result<Claims, Refusal> {
    claims::parse(&decode(part)?).ok_or(Refusal::Malformed)
}

fn check_issuer(issuer: &IssuerSettings, claims: &Claims) -> Result<(), Refusal> {
    if claims::is_from(claims, &issuer.url) { Ok(()) } else { Err(Refusal::Issuer(issuer.url.clone())) }
}

/// A token for `audience` may have any further ones, as those of Kubernetes do (RFC 7519, section 4.1.3). A token for
/// `client-id` must be an ID token that this client has requested (OpenID Connect Core, section 3.1.3.7).
fn check_audience(issuer: &IssuerSettings, claims: &Claims, is_access_token: bool) -> Result<(), Refusal> {
    if issuer.audience.as_ref().is_some_and(|audience| claims::is_for(claims, audience)) {
        return Ok(());
    }

    let details = || {
        let expected = json!({
            "audience": issuer.audience, "client-id": issuer.client_id, "trusted-audiences": issuer.trusted_audiences
        });
        let found = json!({ "aud": claims.get("aud"), "azp": claims.get("azp") });
        format!("expected={expected} found={}", excerpt(&found))
    };
    let Some(client) = issuer.client_id.as_ref().filter(|client| claims::is_for(claims, client)) else {
        return Err(Refusal::Audience { details: details() });
    };
    if is_access_token {
        return Err(Refusal::NotIdToken);
    }

    // The ID token of another client may list ours as a further audience. Only `azp` tells the two apart.
    let is_trusted = |audience: &Value| {
        audience.as_str().is_some_and(|name| name == client || issuer.trusted_audiences.contains(name))
    };
    match claims::requester(claims) {
        Some(requester) if requester == client => Ok(()),
        Some(_) => Err(Refusal::Audience { details: details() }),
        None if claims::audiences(claims).iter().all(is_trusted) => Ok(()),
        None => Err(Refusal::UntrustedAudience { details: details() }),
    }
}

/// Checks that an access token was issued together with the ID token (OpenID Connect Core, section 3.1.3.8). With the
/// token of another application, that application's settings would decide the groups.
fn check_access_token(claims: &Claims, algorithm: Algorithm, access_token: &str) -> Result<(), Refusal> {
    let function = match algorithm {
        Algorithm::Rs256 | Algorithm::Ps256 | Algorithm::Es256 => &SHA256,
        Algorithm::Rs384 | Algorithm::Ps384 | Algorithm::Es384 => &SHA384,
        _ => &SHA512,
    };
    let hash = ring::digest::digest(function, access_token.as_bytes());
    let left_half = URL_SAFE_NO_PAD.encode(&hash.as_ref()[..function.output_len() / 2]);

    let is_same = claims.get("at_hash").is_some_and(|signed| *signed == left_half);
    if is_same { Ok(()) } else { Err(Refusal::AccessToken) }
}

/// Returns the claims in the issuer's response, which is JSON or a JWT (OpenID Connect Core, section 5.3.2).
fn parse_userinfo(
    issuer: &IssuerSettings,
    keys: &KeySet,
    response: &[u8],
    signed: &Claims,
) -> Result<Claims, Refusal> {
    let subject = name_in(signed, "sub")?;
    let claims = match claims::parse(response) {
        Some(claims) => claims,
        None => verify_signed_userinfo(issuer, keys, response)
            .map_err(|cause| Refusal::UserinfoInvalid { details: format!("as a JWT: {cause}") })?,
    };
    if name_in(&claims, "sub") == Ok(subject) { Ok(claims) } else { Err(Refusal::UserinfoSubject) }
}

fn verify_signed_userinfo(
    issuer: &IssuerSettings,
    keys: &KeySet,
    response: &[u8],
) -> Result<Claims, Refusal> {
    let token = str::from_utf8(response.trim_ascii()).map_err(|_| Refusal::Malformed)?;
    let Signed { claims, .. } = check_signature(issuer, keys, token)?;

    // The response came straight from the issuer, so like plain JSON, it may leave these claims out.
    if claims.contains_key("iss") {
        check_issuer(issuer, &claims)?;
    }
    let is_for_client = issuer.client_id.as_ref().is_some_and(|client| claims::is_for(&claims, client));
    if claims.contains_key("aud") && !is_for_client {
        return Err(Refusal::Claim("aud".into()));
    }
    Ok(claims)
}

/// Removes an unverified email, and returns whether there was one. At many providers, people enter any address
/// themselves, so it must neither name them nor match a rule.
fn drop_unverified_email(claims: &mut Claims) -> bool {
    // Entra ID has an optional claim of its own, and Amazon Cognito sends a string.
    let flag = claims.get("email_verified").or_else(|| claims.get("xms_edov"));
    let is_verified = flag.is_some_and(|flag| flag.as_bool() == Some(true) || flag == "true");
    !is_verified && claims.remove("email").is_some()
}

/// Returns the end of a token that is valid at `now`.
fn check_times(claims: &Claims, now: i64) -> Result<i64, Refusal> {
    let time = |name: &str| {
        let seconds = claims.get(name).and_then(claims::seconds);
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
    const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b'#');
    utf8_percent_encode(name, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_escapes_in_stored_user_names_never_change() {
        assert_eq!(escaped("a b%#\t\u{7f}é"), "a%20b%25%23%09%7F%C3%A9");

        let unchanged: String = ('!'..='~').filter(|letter| !matches!(letter, '%' | '#')).collect();
        assert_eq!(escaped(&unchanged), unchanged);
    }
}
