//! Classification of failed calls: which side rejected them, and whether they may have been applied.
//!
//! Errors are identified by their message, because the gRPC status code alone is ambiguous.

use std::error::Error as StdError;

use tonic::{Code, Status};

use crate::error::{Error, ErrorKind};

/// Reason why a call failed. The transport's next step depends on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The request was not sent, or was returned unprocessed.
    NotSent,
    /// The connection failed while the request was in flight or being processed.
    Broken,
    /// The member is temporarily unable to serve the request, and did not start processing it.
    Busy,
    /// The member could not determine whether the request was applied.
    Ambiguous,
    /// The token is missing, invalid, or predates a permission change. The request was not applied.
    Token,
    /// The user lacks a permission or does not exist. The request was not applied.
    Denied,
    /// The member rejected the request, and a retry makes no difference.
    Refused,
}

impl Fault {
    /// Returns whether the member was unable to serve the request, as opposed to rejecting it.
    pub fn is_unavailability(self) -> bool {
        matches!(self, Self::NotSent | Self::Broken | Self::Busy | Self::Ambiguous)
    }

    /// Returns whether a write may have been applied in spite of this failure.
    pub fn may_have_written(self) -> bool {
        matches!(self, Self::Broken | Self::Ambiguous)
    }
}

/// Returns the innermost source of an error. The outer errors only state that a call failed.
pub(crate) fn innermost<'a>(error: &'a (dyn StdError + 'static)) -> &'a (dyn StdError + 'static) {
    let mut cause = error;
    while let Some(next) = cause.source() {
        cause = next;
    }
    cause
}

/// Returns an error and all its sources, from the outermost.
fn chain<'a>(error: &'a (dyn StdError + 'static)) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    std::iter::successors(Some(error), |&cause| cause.source())
}

/// An accepted connection ended before the request was sent.
#[derive(Debug)]
pub(super) struct ClosedEarly;

impl std::fmt::Display for ClosedEarly {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("connection closed before the request was sent")
    }
}

impl StdError for ClosedEarly {}

/// Returns whether the call failed on a connection that the member had accepted.
pub(super) fn was_connected(status: &Status) -> bool {
    // A `ConnectError` also covers the start of HTTP/2, which races with the member's close.
    let has_reached_http2 = chain(status)
        .any(|cause| cause.is::<ClosedEarly>() || cause.is::<h2::Error>() || cause.is::<hyper::Error>());
    let is_local = status.source().is_some();
    let has_failed_to_connect = chain(status).any(|cause| cause.is::<tonic::ConnectError>());
    has_reached_http2 || (is_local && !has_failed_to_connect)
}

/// Returns whether the member has declined the call in HTTP/2, as one does that waits for its data.
pub(super) fn was_sent_away(status: &Status) -> bool {
    chain(status).any(|cause| cause.downcast_ref::<h2::Error>().is_some_and(is_unprocessed))
}

/// Returns whether a local error proves that the member has not processed the request.
fn was_not_sent(status: &Status) -> bool {
    chain(status).any(|cause| {
        cause.is::<tonic::ConnectError>()
            || cause.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_canceled)
            || cause.downcast_ref::<h2::Error>().is_some_and(is_unprocessed)
    })
}

/// Returns whether the member has reported that it will not process this stream.
fn is_unprocessed(error: &h2::Error) -> bool {
    // A GOAWAY frame names the last stream that the member will process. Only later streams get this error.
    let is_after_goaway = error.is_go_away() && error.is_remote();
    error.reason() == Some(h2::Reason::REFUSED_STREAM) || is_after_goaway
}

/// Returns whether an error text means that the member cannot start a request at the moment.
fn is_busy_text(message: &str) -> bool {
    const TEXTS: [&str; 4] = [
        "etcdserver: too many requests",
        "etcdserver: rpc not supported for learner",
        "etcdserver: not capable",
        // Sent while the leader changes: the log did not accept the write.
        "raft proposal dropped",
    ];
    TEXTS.contains(&message)
}

/// Returns whether an error text means that the token must be renewed.
pub(crate) fn is_token_text(message: &str) -> bool {
    const TEXTS: [&str; 6] = [
        "etcdserver: invalid auth token",
        "etcdserver: user name is empty",
        "etcdserver: revision of auth store is old",
        // From the maintenance calls of etcd 3.4 and 3.5.
        "auth: invalid auth token",
        "auth: user name is empty",
        "auth: revision in header is old",
    ];
    TEXTS.iter().any(|text| message.contains(text))
}

/// Returns whether a member has refused a login that may succeed later, for example once it has the issuer's keys.
pub(super) fn is_postponed_login(status: &Status) -> bool {
    status.code() == Code::Unavailable && status.message().starts_with("folkmoot: authentication failed")
}

/// Returns whether the status is a permission error. Some calls report this as "user not found".
fn is_denied(status: &Status) -> bool {
    const TEXTS: [&str; 3] =
        ["etcdserver: user name not found", "auth: permission denied", "auth: user not found"];
    status.code() == Code::PermissionDenied || TEXTS.contains(&status.message())
}

/// Classifies a status, so that the transport can decide whether and how to retry.
pub(crate) fn fault(status: &Status) -> Fault {
    // A locally generated status has a source error; one received from a member does not.
    if status.source().is_some() {
        return if was_not_sent(status) { Fault::NotSent } else { Fault::Broken };
    }

    let message = status.message();
    if is_token_text(message) {
        return Fault::Token;
    }

    match status.code() {
        Code::Unavailable => match message {
            "etcdserver: no leader" => Fault::Busy,
            // Like a refused connection, this makes later calls avoid the member.
            _ if message.starts_with("folkmoot: member is out of service") => Fault::NotSent,
            _ => Fault::Ambiguous,
        },
        Code::DeadlineExceeded | Code::Cancelled | Code::Internal => Fault::Ambiguous,
        _ if is_busy_text(message) => Fault::Busy,
        Code::Unknown if message == "not a primary lessor" => Fault::Ambiguous,
        _ if is_denied(status) => Fault::Denied,
        _ => Fault::Refused,
    }
}

/// Returns the kind of error for a status that a member has sent.
fn kind(status: &Status) -> ErrorKind {
    let message = status.message();
    match status.code() {
        Code::Cancelled => ErrorKind::Cancelled,
        Code::DeadlineExceeded => ErrorKind::DeadlineExceeded,
        Code::Unavailable => ErrorKind::Unavailable,
        Code::PermissionDenied => ErrorKind::PermissionDenied,
        Code::Unauthenticated => ErrorKind::AuthFailed,
        Code::ResourceExhausted => ErrorKind::ResourceExhausted,
        Code::AlreadyExists => ErrorKind::AlreadyExists,
        Code::DataLoss | Code::Unimplemented | Code::Aborted => ErrorKind::FailedPrecondition,
        Code::OutOfRange if message.contains("has been compacted") => {
            // The error message does not contain the compacted revision.
            ErrorKind::Compacted { compact_revision: 0 }
        }
        // The write was applied, but its response could not be sent.
        Code::OutOfRange if message.starts_with("etcdserver: request applied") => ErrorKind::Ambiguous,
        Code::OutOfRange => ErrorKind::InvalidArgument,
        Code::NotFound if message.contains("lease") => ErrorKind::LeaseNotFound,
        Code::NotFound => ErrorKind::NotFound,
        Code::InvalidArgument if is_auth_text(message) || is_token_text(message) => ErrorKind::AuthFailed,
        Code::InvalidArgument if message.contains("too many operations in txn") => ErrorKind::TooManyOps,
        Code::InvalidArgument => ErrorKind::InvalidArgument,
        Code::FailedPrecondition if message.contains("already exist") => ErrorKind::AlreadyExists,
        Code::FailedPrecondition if message.contains("not found") => ErrorKind::NotFound,
        Code::FailedPrecondition => ErrorKind::FailedPrecondition,
        Code::Unknown if message.starts_with("auth: authentication failed") || is_token_text(message) => {
            ErrorKind::AuthFailed
        }
        Code::Unknown if message == "auth: permission denied" => ErrorKind::PermissionDenied,
        Code::Unknown if message == "etcdserver: too many requests" => ErrorKind::Unavailable,
        Code::Unknown if message.contains("re-configuration failed") => ErrorKind::FailedPrecondition,
        Code::Unknown | Code::Internal | Code::Ok => ErrorKind::Internal,
    }
}

fn is_auth_text(message: &str) -> bool {
    message.contains("authentication failed, invalid user ID or password")
}

/// Converts a status to the error that the caller receives.
pub(crate) fn error(status: Status, endpoint: &str) -> Error {
    if status.source().is_some() {
        let text = format!("{}: {}", status.message(), innermost(&status));
        return Error::new(ErrorKind::Unavailable, text).at(endpoint).caused_by(status);
    }
    Error::new(kind(&status), status.message()).at(endpoint).caused_by(status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn c_3_a_server_timeout_is_ambiguous_and_a_rejection_is_not() {
        let status = Status::unavailable("etcdserver: request timed out");
        assert_eq!(fault(&status), Fault::Ambiguous);
        assert_eq!(fault(&Status::unavailable("etcdserver: no leader")), Fault::Busy);
        assert_eq!(fault(&Status::unavailable("folkmoot: member is out of service")), Fault::NotSent);
        assert_eq!(fault(&Status::unknown("raft proposal dropped")), Fault::Busy);
        assert_eq!(fault(&Status::invalid_argument("etcdserver: key is not provided")), Fault::Refused);
    }

    #[test]
    fn c_7_token_errors_trigger_a_new_login() {
        for status in [
            Status::unauthenticated("etcdserver: invalid auth token"),
            Status::invalid_argument("etcdserver: user name is empty"),
            Status::invalid_argument("etcdserver: revision of auth store is old"),
            Status::unknown("auth: user name is empty"),
            // Folkmoot closes a watch stream with this status.
            Status::unavailable("etcdserver: user name is empty; the login of this watch stream has ended"),
        ] {
            assert_eq!(fault(&status), Fault::Token);
        }
        for status in [
            Status::permission_denied("etcdserver: permission denied"),
            Status::unknown("auth: permission denied"),
            Status::failed_precondition("etcdserver: user name not found"),
        ] {
            assert_eq!(fault(&status), Fault::Denied);
        }
        let wrong =
            Status::invalid_argument("etcdserver: authentication failed, invalid user ID or password");
        assert_eq!(fault(&wrong), Fault::Refused);
        assert_eq!(error(wrong, "n").kind(), ErrorKind::AuthFailed);
    }

    #[test]
    fn c_8_server_error_messages_map_to_error_kinds() {
        let cases = [
            (Status::out_of_range("etcdserver: mvcc: required revision has been compacted"), "COMPACTED"),
            (Status::not_found("etcdserver: requested lease not found"), "LEASE_NOT_FOUND"),
            (Status::invalid_argument("etcdserver: too many operations in txn request"), "TOO_MANY_OPS"),
            (Status::failed_precondition("etcdserver: lease already exists"), "ALREADY_EXISTS"),
            (Status::permission_denied("etcdserver: permission denied"), "PERMISSION_DENIED"),
            (Status::resource_exhausted("etcdserver: mvcc: database space exceeded"), "RESOURCE_EXHAUSTED"),
        ];
        for (status, code) in cases {
            assert_eq!(error(status, "n").code(), code);
        }
    }
}
