//! Errors. Asynchronous calls deliver a `Failure` in their completion; synchronous calls throw a `CallError`.

use std::fmt;

use folkmoot_bridge::BridgeError;
use folkmoot_client::ErrorKind;

pub(crate) type Result<T, E = CallError> = std::result::Result<T, E>;

/// An error of the client. Each SDK converts it to the exception for its code.
#[derive(Clone, Debug, uniffi::Record)]
pub struct Failure {
    code: String,
    text: String,
    retryable: bool,
    maybe_applied: bool,
    endpoint: Option<String>,
    /// The compaction revision for `COMPACTED`, the revision to resume at for `OVERFLOW`, and otherwise 0.
    revision: i64,
}

impl From<BridgeError> for Failure {
    fn from(error: BridgeError) -> Self {
        let text = error.to_string();
        let BridgeError { code, retryable, maybe_applied, endpoint, details, .. } = error;
        let details: serde_json::Value = serde_json::from_str(&details).unwrap_or_default();
        let revision = details["compact_revision"].as_i64().or(details["resume_revision"].as_i64());
        Self { code, text, retryable, maybe_applied, endpoint, revision: revision.unwrap_or(0) }
    }
}

/// Error of a call that does not wait.
#[derive(Debug, uniffi::Error)]
pub enum CallError {
    Failed { failure: Failure },
}

impl From<BridgeError> for CallError {
    fn from(error: BridgeError) -> Self {
        Self::Failed { failure: error.into() }
    }
}

impl From<std::io::Error> for CallError {
    fn from(error: std::io::Error) -> Self {
        BridgeError::new(ErrorKind::Internal, format!("cannot use the pipe for completions: {error}")).into()
    }
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self::Failed { failure } = self;
        f.write_str(&failure.text)
    }
}
