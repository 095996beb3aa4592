//! Conversion of errors to gRPC statuses.

use folkmoot_core::error::Code;
use tonic::Status;

use crate::node::CallError;

/// Converts an error to a status with etcd's code and etcd's exact error message.
pub fn status(error: impl Into<CallError>) -> Status {
    match error.into() {
        CallError::Request(error) => Status::new(wire_code(error.code()), error.to_string()),
        CallError::DeadlineExceeded => Status::deadline_exceeded("context deadline exceeded"),
        CallError::Limited(limit, value) => Status::resource_exhausted(format!(
            "folkmoot: request exceeds a limit of the member, use less or raise it: {}={value}",
            limit.flag()
        )),
    }
}

/// Formats a status the way Go prints it, for use as a watch's `cancel_reason`.
pub fn cancel_reason(status: &Status) -> String {
    format!("rpc error: code = {:?} desc = {}", status.code(), status.message())
}

impl From<CallError> for Status {
    fn from(error: CallError) -> Self {
        status(error)
    }
}

/// Rewrites an error from reading a request stream to match etcd's wording.
pub fn stream_status(failure: Status) -> Status {
    crate::http::in_etcds_words(&failure).unwrap_or(failure)
}

/// Converts an error to a status with the code `UNKNOWN`, as the `Lock` and `Election` services return it.
pub fn without_code(error: impl Into<CallError>) -> Status {
    match error.into() {
        CallError::Request(error) => Status::unknown(error.to_string()),
        other => status(other),
    }
}

fn wire_code(code: Code) -> tonic::Code {
    match code {
        Code::Canceled => tonic::Code::Cancelled,
        Code::Unknown => tonic::Code::Unknown,
        Code::InvalidArgument => tonic::Code::InvalidArgument,
        Code::DeadlineExceeded => tonic::Code::DeadlineExceeded,
        Code::NotFound => tonic::Code::NotFound,
        Code::PermissionDenied => tonic::Code::PermissionDenied,
        Code::ResourceExhausted => tonic::Code::ResourceExhausted,
        Code::FailedPrecondition => tonic::Code::FailedPrecondition,
        Code::OutOfRange => tonic::Code::OutOfRange,
        Code::Unimplemented => tonic::Code::Unimplemented,
        Code::Unavailable => tonic::Code::Unavailable,
        Code::DataLoss => tonic::Code::DataLoss,
        Code::Unauthenticated => tonic::Code::Unauthenticated,
    }
}

#[cfg(test)]
mod tests {
    use folkmoot_core::error::Error;

    use super::*;

    #[test]
    fn errors_map_to_the_expected_grpc_codes_and_messages() {
        let of = |error: Error| {
            let status = status(error);
            (status.code() as i32, status.message().to_owned())
        };
        assert_eq!(of(Error::EmptyKey), (3, "etcdserver: key is not provided".into()));
        assert_eq!(
            of(Error::Compacted),
            (11, "etcdserver: mvcc: required revision has been compacted".into())
        );
        assert_eq!(of(Error::NoSpace), (8, "etcdserver: mvcc: database space exceeded".into()));
        assert_eq!(of(Error::TooManyRequests), (2, "etcdserver: too many requests".into()));
        assert_eq!(of(Error::Corrupt), (15, "etcdserver: corrupt cluster".into()));
        assert_eq!(of(Error::Stopped), (14, "etcdserver: server stopped".into()));
    }

    #[test]
    fn without_code_returns_unknown_and_keeps_the_message() {
        let status = without_code(Error::LeaseNotFound);
        assert_eq!(status.code(), tonic::Code::Unknown);
        assert_eq!(status.message(), "etcdserver: requested lease not found");
    }
}
