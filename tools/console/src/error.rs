//! The errors that the browser receives.

use folkmoot_client::ErrorKind;
use serde::{Deserialize, Serialize};

pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A failed call. The codes are those of the SDKs.
#[derive(Debug, Serialize, Deserialize)]
pub struct Error {
    pub code: String,
    pub message: String,
    /// Whether a change may have taken effect all the same.
    pub maybe_applied: bool,
}

impl Error {
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self { code: kind.code().into(), message: message.into(), maybe_applied: false }
    }

    pub fn is(&self, kind: ErrorKind) -> bool {
        self.code == kind.code()
    }

    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::InvalidArgument, message)
    }
}

impl From<folkmoot_client::Error> for Error {
    fn from(error: folkmoot_client::Error) -> Self {
        Self { maybe_applied: error.maybe_applied(), ..Self::new(error.kind(), error.message()) }
    }
}

impl From<folkmoot_oidc::Error> for Error {
    fn from(error: folkmoot_oidc::Error) -> Self {
        Self::new(ErrorKind::AuthFailed, error.to_string())
    }
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        Self::new(ErrorKind::Internal, error.to_string())
    }
}

/// Omits the parser's text, which may quote a password.
impl From<serde_json::Error> for Error {
    fn from(error: serde_json::Error) -> Self {
        Self::invalid(format!("request lacks a field or has an invalid one column={}", error.column()))
    }
}
