//! The reasons for refusing a certificate or a key.

use std::error::Error;
use std::fmt;

use rustls::{CertificateError, OtherError};

/// The key types that can sign a handshake.
const SUPPORTED_KEYS: &str = if cfg!(feature = "extra-ecdsa") {
    "RSA with 2048, 3072 or 4096 bits, ECDSA with P-256, P-384 or P-521, or Ed25519"
} else {
    "RSA with 2048, 3072 or 4096 bits, ECDSA with P-256 or P-384, or Ed25519, or enable the feature `extra-ecdsa`"
};

/// Why a private key cannot be used. It never contains a part of the key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyError {
    /// The text contains no private key.
    Missing,
    /// The key is encrypted, damaged or of an unsupported type.
    Unsupported,
    /// The certificate is malformed, or has another key.
    Mismatch,
}

impl fmt::Display for KeyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing => f.write_str("private key cannot be parsed, expected PEM with a label that ends in \"PRIVATE KEY\""),
            Self::Unsupported => write!(f, "private key is encrypted, damaged or of an unsupported type, use {SUPPORTED_KEYS}"),
            Self::Mismatch => f.write_str(
                "certificate and private key cannot be used together: the certificate is malformed or has another key",
            ),
        }
    }
}

impl Error for KeyError {}

/// Returns the message for a refused certificate. `owner` names its holder, such as "the member".
pub fn explain(error: &CertificateError, owner: &str) -> String {
    let fault = match error {
        CertificateError::UnknownIssuer => "is not signed by a trusted authority",
        CertificateError::NotValidForName => "has none of the allowed names",
        CertificateError::Revoked => "or of one of its authorities was revoked",
        CertificateError::BadEncoding => "is malformed",
        CertificateError::UnhandledCriticalExtension => "has an unknown critical extension",
        CertificateError::InvalidPurpose => "has an extended key usage that does not allow this connection",
        // ring reports an RSA key that is too short as a bad signature.
        CertificateError::BadSignature => {
            return format!(
                "signature of {owner} or of its authority is wrong, or its key is unsupported: use {SUPPORTED_KEYS}"
            );
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            return format!(
                "{owner} or its authority uses an unsupported key or hash: sign with SHA-256, and use {SUPPORTED_KEYS}"
            );
        }
        CertificateError::Other(reason) => return reason.to_string(),
        _ => return error.to_string(),
    };
    format!("certificate of {owner} {fault}")
}

/// Returns an error for which rustls has no variant.
pub(crate) fn refusal(reason: impl Into<Box<dyn Error + Send + Sync>>) -> CertificateError {
    CertificateError::Other(OtherError(reason.into().into()))
}
