//! The error of this crate.

use folkmoot_client::ErrorKind;
use http::StatusCode;

/// Result of an operation of the agent.
pub type Result<T> = std::result::Result<T, Error>;

/// A message for the user, and the status with which the HTTP API reports it.
#[derive(Clone, Debug)]
pub struct Error {
    pub(crate) status: StatusCode,
    message: String,
}

impl Error {
    pub(crate) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: message.into() }
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    pub(crate) fn forbidden(message: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, message)
    }

    pub(crate) fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, message)
    }

    pub(crate) fn internal(message: impl Into<String>) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    }

    pub(crate) fn unavailable(message: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, message)
    }
}

/// Returns whether the store, or a prefix in it, is full. Passing overload has the same status code.
pub(crate) fn exceeds_quota(error: &folkmoot_client::Error) -> bool {
    let texts = ["--prefix-quotas", "database space exceeded"];
    error.kind() == ErrorKind::ResourceExhausted && texts.iter().any(|text| error.message().contains(text))
}

impl From<folkmoot_client::Error> for Error {
    fn from(error: folkmoot_client::Error) -> Self {
        match error.kind() {
            ErrorKind::InvalidArgument => Self::invalid(error.message()),
            ErrorKind::PermissionDenied => Self::forbidden(error.message()),
            ErrorKind::AlreadyRegistered => Self::new(StatusCode::CONFLICT, error.message()),
            _ if exceeds_quota(&error) => Self::new(StatusCode::INSUFFICIENT_STORAGE, error.message()),
            _ => Self::unavailable(error.message()),
        }
    }
}

impl std::fmt::Display for Error {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}
