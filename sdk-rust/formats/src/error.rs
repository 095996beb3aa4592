//! Why items are refused.

/// What is at fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// An item can't be parsed, conflicts with another one, or exceeds a limit.
    InvalidConfig,
    /// The caller's choice, such as the name of a profile.
    InvalidArgument,
}

/// A refusal, with a message that names the item and the cause.
#[derive(Clone, Debug)]
pub struct Error {
    kind: ErrorKind,
    message: String,
}

/// Result of the calls in this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    /// Creates an error.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into() }
    }

    /// Appends fields, such as the item's namespace, to the message.
    pub(crate) fn with_fields(mut self, fields: &str) -> Self {
        self.message.push_str(fields);
        self
    }

    /// Returns what is at fault.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns the cause.
    pub fn message(&self) -> &str {
        &self.message
    }
}

impl std::fmt::Display for Error {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}
