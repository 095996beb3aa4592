//! The reasons why an issuer's token does not log in.
//!
//! Anyone can get a valid token from a public issuer such as GitHub. So the text for the client quotes nothing from the
//! rules, and only [`Refusal::details`] does. Neither quotes a token, or a claim that the issuer has not signed.

/// The reason why a token does not log in.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "each variant has its text")]
pub enum Refusal {
    #[error("the token exceeds {0} bytes, request fewer claims")]
    TooLarge(usize),
    #[error("the password is not a signed JWT, send the issuer's ID token")]
    Malformed,
    #[error("the token is encrypted, turn off the encryption of ID tokens at the issuer")]
    Encrypted,
    #[error("the token's algorithm is not accepted, sign with RSA, ECDSA or EdDSA")]
    Algorithm,
    #[error("the token has another purpose, or an unknown critical extension; send an ID token")]
    Purpose,
    #[error("the token's key is not among the issuer's keys on this member, request a new token")]
    UnknownKey,
    #[error("the token has no kid, and too many of the issuer's keys fit it; make the issuer send a kid")]
    AmbiguousKey,
    #[error("the member does not know the token's key, and cannot refresh the issuer's keys: {0}")]
    KeysUnavailable(String),
    #[error(
        "the token's key is unusable, publish a signing key for RSA of 2048 to 8192 bits, ECDSA or Ed25519"
    )]
    UnusableKey,
    #[error("the token's signature is invalid, request a new token")]
    Signature,
    #[error(
        "the token's claim iss differs from the issuer in --issuers-file, and a final slash counts; expected={0:?}"
    )]
    Issuer(String),
    #[error("the token is for another audience, request one for that in --issuers-file")]
    Audience { details: String },
    #[error(
        "the ID token has further audiences, and no claim azp says who requested it; make the issuer send azp, or \
         add them to trusted-audiences in --issuers-file"
    )]
    UntrustedAudience { details: String },
    #[error(
        "the token is an access token, but client-id accepts only ID tokens; send one, or set audience in --issuers-file"
    )]
    NotIdToken,
    #[error("the token has expired, request a new one")]
    Expired,
    #[error("the token is not valid yet, check the clocks of the issuer and the member")]
    Early,
    #[error("the token's claim {0} is missing, too long or of the wrong type; check the issuer's settings")]
    Claim(String),
    #[error(
        "the token has no email with email_verified=true; verify it, or set user-claim to preferred_username for \
         Entra ID, or userinfo to true for Okta"
    )]
    UnverifiedEmail,
    #[error(
        "the ID token's claim at_hash is missing or belongs to another access token; send the two from one login, or \
         remove userinfo from --issuers-file if the issuer sends no at_hash"
    )]
    AccessToken,
    #[error(
        "the userinfo was not read, because the password has no access token after the ID token and a space: {0}"
    )]
    NoAccessToken(Box<Refusal>),
    /// The tokens are valid so far. The caller must fetch the userinfo, and verify them again.
    #[error("the token needs claims from the issuer's userinfo endpoint")]
    NeedsUserinfo,
    #[error("the member cannot reach the issuer's userinfo endpoint, try again: {0}")]
    UserinfoUnavailable(String),
    #[error("the issuer's userinfo endpoint rejects the access token, log in again")]
    UserinfoDenied,
    #[error("the issuer's userinfo lacks the ID token's claim sub, check the issuer's settings")]
    UserinfoSubject,
    #[error(
        "the issuer's userinfo is neither JSON nor a JWT that it has signed for this client, make it send plain JSON"
    )]
    UserinfoInvalid { details: String },
    #[error(
        "no rule of --issuers-file matches the token of {user}{causes}; the member's log has the details"
    )]
    NoRule { user: String, causes: String, details: String },
}

impl Refusal {
    /// Returns whether the same token may pass later, or at another member.
    pub fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::UnknownKey | Self::KeysUnavailable(_) | Self::Early | Self::UserinfoUnavailable(_)
        )
    }

    /// Returns the part of the explanation that only operators may read. A forged token has none.
    pub fn details(&self) -> Option<&str> {
        match self {
            Self::Audience { details }
            | Self::UntrustedAudience { details }
            | Self::UserinfoInvalid { details }
            | Self::NoRule { details, .. } => Some(details),
            Self::NoAccessToken(consequence) => consequence.details(),
            _ => None,
        }
    }
}

/// Returns the start of a value as JSON, for a log line.
pub(super) fn excerpt(value: &serde_json::Value) -> String {
    const CHARS_MAX: usize = 200;
    let json = value.to_string();
    match json.char_indices().nth(CHARS_MAX) {
        Some((end, _)) => format!("{}...", &json[..end]),
        None => json,
    }
}
