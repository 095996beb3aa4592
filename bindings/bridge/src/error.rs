//! The error type that is passed to language bindings.

use std::any::Any;
use std::fmt;

use folkmoot_client::{Error, ErrorKind};
use serde_json::json;

/// The error type for every call in this crate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BridgeError {
    /// Stable name of the reason, such as `UNAVAILABLE`.
    pub code: String,
    /// Error text, without code and endpoint.
    pub message: String,
    /// Whether the same call may succeed later.
    pub retryable: bool,
    /// Whether a write may have been applied in spite of the error.
    pub maybe_applied: bool,
    /// Endpoint at which the call failed, if there is one.
    pub endpoint: Option<String>,
    /// Extra fields, as a JSON object. `COMPACTED` has `compact_revision`, and `OVERFLOW` has `resume_revision`.
    /// `INVALID_ARGUMENT` has `argument` if it was this crate that rejected the argument.
    pub details: String,
}

impl BridgeError {
    /// Returns an error of this kind, without an endpoint.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self {
            code: kind.code().to_owned(),
            message: message.into(),
            retryable: kind.is_retryable(),
            maybe_applied: kind.maybe_applied(),
            endpoint: None,
            details: details(kind),
        }
    }

    /// Returns the error for an invalid argument.
    pub(crate) fn argument(argument: &str, message: impl Into<String>) -> Self {
        let details = json!({ "argument": argument }).to_string();
        Self { details, ..Self::new(ErrorKind::InvalidArgument, message) }
    }

    /// Returns the error for a call on a closed object; `what` names the object.
    pub fn closed(what: &str) -> Self {
        Self::new(ErrorKind::Closed, format!("{what} is closed"))
    }

    pub(crate) fn forked() -> Self {
        let text = "created before a fork, create a new one in this process";
        Self::new(ErrorKind::Forked, text)
    }

    /// Returns a timeout error for a call that has left nothing behind in the store.
    pub(crate) fn late(message: impl Into<String>) -> Self {
        Self { maybe_applied: false, ..Self::new(ErrorKind::DeadlineExceeded, message) }
    }

    pub(crate) fn panicked(panic: &(dyn Any + Send)) -> Self {
        let text = if let Some(text) = panic.downcast_ref::<&str>() {
            *text
        } else if let Some(text) = panic.downcast_ref::<String>() {
            text.as_str()
        } else {
            "no text"
        };
        Self::new(ErrorKind::Internal, format!("panic in the client, please report this bug: {text}"))
    }
}

fn details(kind: ErrorKind) -> String {
    match kind {
        ErrorKind::Compacted { compact_revision } => {
            json!({ "compact_revision": compact_revision }).to_string()
        }
        ErrorKind::Overflow { resume_revision } => json!({ "resume_revision": resume_revision }).to_string(),
        _ => "{}".to_owned(),
    }
}

impl From<Error> for BridgeError {
    fn from(error: Error) -> Self {
        Self {
            code: error.code().to_owned(),
            message: error.message().to_owned(),
            retryable: error.is_retryable(),
            maybe_applied: error.maybe_applied(),
            endpoint: error.endpoint().map(str::to_owned),
            details: details(error.kind()),
        }
    }
}

impl fmt::Display for BridgeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        if let Some(endpoint) = &self.endpoint {
            write!(f, " endpoint={endpoint}")?;
        }
        write!(f, " code={}", self.code)
    }
}

impl std::error::Error for BridgeError {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_of_an_error_kind_become_details() {
        let error = BridgeError::new(ErrorKind::Compacted { compact_revision: 7 }, "gone");
        assert_eq!((error.code.as_str(), error.details.as_str()), ("COMPACTED", r#"{"compact_revision":7}"#));
        assert_eq!(BridgeError::closed("the client").details, "{}");
    }

    #[test]
    fn a_panic_is_an_error_with_its_text() {
        let error = BridgeError::panicked(&"index out of range");
        assert_eq!(error.code, "INTERNAL");
        assert!(error.message.ends_with("index out of range"));
    }
}
