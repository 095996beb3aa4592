//! Errors of this crate.

use std::fmt;
use std::sync::Arc;

/// The cause of an [`Error`]. Two failures have different kinds if a caller might handle them differently.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ErrorKind {
    /// The call was cancelled by the caller or by the store. A write may have been applied.
    Cancelled,
    /// The call did not finish in time. A write may have been applied.
    DeadlineExceeded,
    /// No member could serve the call. A write was not applied, unless [`Error::maybe_applied`] returns true.
    Unavailable,
    /// The outcome of a write is unknown. It may have been applied, or may yet be applied.
    Ambiguous,
    /// The store rejected the credentials or the client certificate.
    AuthFailed,
    /// The user has no permission for this call.
    PermissionDenied,
    /// The session was lost, and with it all its locks and leaderships.
    SessionLost,
    /// The object was created before a `fork` and is used in the child process. Create a new one there.
    Forked,
    /// The lock is not held, or not any more.
    NotHeld,
    /// This process is not the leader, or not any more.
    NotLeader,
    /// Another client holds the lock, and the call does not wait for it.
    WouldBlock,
    /// Another client changed the data after it was read, or created a key that blocks a lock or an election.
    Conflict,
    /// The transaction has more operations than the store allows.
    TooManyOps,
    /// The requested revision has been compacted.
    Compacted {
        /// Oldest revision that can still be read; 0 if the store did not report it.
        compact_revision: i64,
    },
    /// The consumer fell behind on a watch configured with [`WhenFull::Fail`](crate::WhenFull::Fail).
    Overflow {
        /// Revision at which a new watch continues without a gap.
        resume_revision: i64,
    },
    /// The store was replaced or restored from a backup. Earlier data and leases may be gone.
    ClusterReset,
    /// A serializable read reached only lagging members: this client has already seen a newer revision than theirs.
    StaleRead,
    /// The configuration cannot be parsed or does not fit its type.
    InvalidConfig,
    /// The validator rejected the configuration.
    Rejected,
    /// The service has no instance that can be picked.
    NoInstances,
    /// Another instance is registered under this id.
    AlreadyRegistered,
    /// An argument is invalid.
    InvalidArgument,
    /// The lease does not exist: it expired, was revoked, or was never granted.
    LeaseNotFound,
    /// The requested object does not exist.
    NotFound,
    /// The object to create exists already.
    AlreadyExists,
    /// The state of the store does not allow the call.
    FailedPrecondition,
    /// The store has reached its space quota or another limit.
    ResourceExhausted,
    /// The client, session or watch was closed.
    Closed,
    /// A bug in this crate or in the store.
    Internal,
}

impl ErrorKind {
    /// Returns the stable name of this kind, such as `UNAVAILABLE`, for logs, metrics and other languages.
    pub fn code(self) -> &'static str {
        match self {
            Self::Cancelled => "CANCELLED",
            Self::DeadlineExceeded => "DEADLINE_EXCEEDED",
            Self::Unavailable => "UNAVAILABLE",
            Self::Ambiguous => "AMBIGUOUS",
            Self::AuthFailed => "AUTH_FAILED",
            Self::PermissionDenied => "PERMISSION_DENIED",
            Self::SessionLost => "SESSION_LOST",
            Self::Forked => "FORKED",
            Self::NotHeld => "NOT_HELD",
            Self::NotLeader => "NOT_LEADER",
            Self::WouldBlock => "WOULD_BLOCK",
            Self::Conflict => "CONFLICT",
            Self::TooManyOps => "TOO_MANY_OPS",
            Self::Compacted { .. } => "COMPACTED",
            Self::Overflow { .. } => "OVERFLOW",
            Self::ClusterReset => "CLUSTER_RESET",
            Self::StaleRead => "STALE_READ",
            Self::InvalidConfig => "INVALID_CONFIG",
            Self::Rejected => "REJECTED",
            Self::NoInstances => "NO_INSTANCES",
            Self::AlreadyRegistered => "ALREADY_REGISTERED",
            Self::InvalidArgument => "INVALID_ARGUMENT",
            Self::LeaseNotFound => "LEASE_NOT_FOUND",
            Self::NotFound => "NOT_FOUND",
            Self::AlreadyExists => "ALREADY_EXISTS",
            Self::FailedPrecondition => "FAILED_PRECONDITION",
            Self::ResourceExhausted => "RESOURCE_EXHAUSTED",
            Self::Closed => "CLOSED",
            Self::Internal => "INTERNAL",
        }
    }

    /// Returns whether the same call may succeed later.
    ///
    /// Retrying is not always safe: see [`ErrorKind::maybe_applied`].
    pub fn is_retryable(self) -> bool {
        matches!(self, Self::DeadlineExceeded | Self::Unavailable | Self::Conflict | Self::StaleRead)
    }

    /// Returns whether a write may have been applied in spite of the error.
    pub fn maybe_applied(self) -> bool {
        matches!(self, Self::Cancelled | Self::DeadlineExceeded | Self::Ambiguous)
    }
}

#[derive(Clone, Debug)]
struct Details {
    kind: ErrorKind,
    message: String,
    endpoint: Option<String>,
    maybe_applied: Option<bool>,
    was_accepted: bool,
    source: Option<Arc<dyn std::error::Error + Send + Sync>>,
}

/// The error type for every call in this crate.
///
/// It can be cloned, because one failure may end many waiting calls.
#[derive(Clone)]
pub struct Error(Box<Details>);

/// Result of the calls in this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    /// Creates an error. For the crates that build on this one.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self(Box::new(Details {
            kind,
            message: message.into(),
            endpoint: None,
            maybe_applied: None,
            was_accepted: false,
            source: None,
        }))
    }

    /// Creates an error of the kind [`ErrorKind::InvalidArgument`].
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::InvalidArgument, message)
    }

    /// Converts the error of a parser. With an `impl From`, the compiler could no longer infer the error type of an
    /// application's async block.
    #[cfg(feature = "config")]
    pub(crate) fn parsing(error: folkmoot_formats::Error) -> Self {
        let kind = match error.kind() {
            folkmoot_formats::ErrorKind::InvalidConfig => ErrorKind::InvalidConfig,
            folkmoot_formats::ErrorKind::InvalidArgument => ErrorKind::InvalidArgument,
        };
        Self::new(kind, error.message())
    }

    pub(crate) fn internal(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Internal, message)
    }

    pub(crate) fn closed(what: &str) -> Self {
        Self::new(ErrorKind::Closed, format!("{what} is closed"))
    }

    pub(crate) fn forked() -> Self {
        Self::new(ErrorKind::Forked, "created before a fork, create a new one in this process")
    }

    /// Sets the endpoint at which the call failed.
    pub(crate) fn at(mut self, endpoint: &str) -> Self {
        self.0.endpoint = Some(endpoint.to_owned());
        self
    }

    pub(crate) fn with_kind(mut self, kind: ErrorKind) -> Self {
        self.0.kind = kind;
        self
    }

    pub(crate) fn with_message(mut self, message: String) -> Self {
        self.0.message = message;
        self
    }

    /// Sets whether a write may have been applied, in place of the default for the error's kind.
    pub(crate) fn with_maybe_applied(mut self, maybe: bool) -> Self {
        self.0.maybe_applied = Some(maybe);
        self
    }

    /// Marks the refusal of a login or certificate by a store that has accepted this client before (C-17).
    pub(crate) fn after_acceptance(mut self) -> Self {
        self.0.was_accepted = true;
        self
    }

    pub(crate) fn was_accepted(&self) -> bool {
        self.0.was_accepted
    }

    /// Returns whether the store has refused the client's credentials, or denied it a permission.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn is_refusal(&self) -> bool {
        self.was_accepted() || matches!(self.kind(), ErrorKind::AuthFailed | ErrorKind::PermissionDenied)
    }

    /// Returns whether long-lived work repeats the call.
    pub(crate) fn is_temporary(&self) -> bool {
        self.is_retryable() || self.was_accepted()
    }

    pub(crate) fn caused_by(mut self, source: impl std::error::Error + Send + Sync + 'static) -> Self {
        self.0.source = Some(Arc::new(source));
        self
    }

    /// Returns the error as a field of a log line, which a subscriber can downcast to this type. It has no source,
    /// because subscribers print sources, and those of a parser may quote a secret.
    pub(crate) fn as_field(&self) -> Box<dyn std::error::Error + Send + Sync> {
        let mut error = self.clone();
        error.0.source = None;
        Box::new(error)
    }

    /// Returns the reason for the error.
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// Returns the stable name of the reason, such as `UNAVAILABLE`.
    pub fn code(&self) -> &'static str {
        self.0.kind.code()
    }

    /// Returns whether the same call may succeed later.
    pub fn is_retryable(&self) -> bool {
        self.0.kind.is_retryable()
    }

    /// Returns whether a write may have been applied in spite of the error.
    pub fn maybe_applied(&self) -> bool {
        self.0.maybe_applied.unwrap_or_else(|| self.0.kind.maybe_applied())
    }

    /// Returns the endpoint at which the call failed, if there is one.
    pub fn endpoint(&self) -> Option<&str> {
        self.0.endpoint.as_deref()
    }

    /// Returns the error text of the store or of this crate, without code and endpoint.
    pub fn message(&self) -> &str {
        &self.0.message
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.message)?;
        if let Some(endpoint) = &self.0.endpoint {
            write!(f, " endpoint={endpoint}")?;
        }
        write!(f, " code={}", self.code())
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Error")
            .field("kind", &self.0.kind)
            .field("message", &self.0.message)
            .field("endpoint", &self.0.endpoint)
            .field("maybe_applied", &self.maybe_applied())
            .field("source", &self.0.source)
            .finish()
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.0.source.as_deref().map(|source| source as _)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn c_8_an_error_reports_its_code_endpoint_and_retry_safety() {
        let error = Error::new(ErrorKind::Ambiguous, "the answer was lost").at("http://n1:2379");
        assert_eq!(error.code(), "AMBIGUOUS");
        assert!(!error.is_retryable());
        assert!(error.maybe_applied());
        assert_eq!(error.endpoint(), Some("http://n1:2379"));
        assert_eq!(error.to_string(), "the answer was lost endpoint=http://n1:2379 code=AMBIGUOUS");
    }

    #[test]
    fn c_8_unavailable_is_retryable_and_not_applied() {
        assert!(ErrorKind::Unavailable.is_retryable());
        assert!(!ErrorKind::Unavailable.maybe_applied());
    }
}
