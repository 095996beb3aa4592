//! Conversion of errors to gRPC statuses.

use std::sync::Arc;

use folkmoot_core::error::{Code, Error};
use folkmoot_core::mvcc::quota::Quota;
use tonic::Status;

/// Reason why a call to the member failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CallError {
    /// An error for the client.
    Request(Error),
    /// The error with which the log has answered a write with an id. It holds for all attempts of that write.
    Logged(Error),
    /// The request timed out while there was no leader. etcd reports this as a plain `DeadlineExceeded`.
    DeadlineExceeded,
    /// The request was rejected for exceeding a Folkmoot-specific limit. Holds its flag and its configured value.
    Limited(&'static str, usize),
    /// The write was rejected because a key is longer than this many bytes.
    KeyTooLong(usize),
    /// The write was rejected because it would exceed this quota.
    OverQuota(Arc<Quota>),
}

impl From<Error> for CallError {
    fn from(error: Error) -> Self {
        Self::Request(error)
    }
}

/// Converts an error to a status with etcd's code and etcd's exact error message.
pub fn status(error: impl Into<CallError>) -> Status {
    match error.into() {
        CallError::Request(error) => Status::new(wire_code(error.code()), error.to_string()),
        CallError::Logged(error) => {
            let mut logged = Status::new(wire_code(error.code()), error.to_string());
            logged
                .metadata_mut()
                .insert("folkmoot-logged", tonic::metadata::MetadataValue::from_static("true"));
            logged
        }
        CallError::DeadlineExceeded => Status::deadline_exceeded("context deadline exceeded"),
        CallError::OverQuota(quota) if quota.is_of_role() => Status::resource_exhausted(format!(
            "folkmoot: write exceeds the quota of its service, delete keys or raise the quota: --service-quotas={}",
            quota.to_string().trim_start_matches(folkmoot_core::mvcc::quota::SERVICE_ROLE_PREFIX)
        )),
        CallError::OverQuota(quota) => Status::resource_exhausted(format!(
            "folkmoot: write exceeds the quota of a prefix, delete keys below it or raise the quota: \
             --prefix-quotas={quota}"
        )),
        CallError::KeyTooLong(max) => Status::invalid_argument(format!(
            "folkmoot: key is too long, move data into the value or raise --max-memory-bytes; max_bytes={max}"
        )),
        CallError::Limited(flag, value) => Status::resource_exhausted(format!(
            "folkmoot: request exceeds a limit of the member, use less or raise it: {flag}={value}"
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

/// Names of the gRPC statuses by number, as in the label `grpc_code`.
pub const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// Start of prost's error texts.
pub const UNDECODABLE: &str = "failed to decode Protobuf message: ";

/// End of prost's error text for a message nested too deeply.
const TOO_DEEP: &str = "recursion limit reached";

/// Returns the status for a message that cannot be decoded, given the decoder's error text.
pub fn undecodable(error: &str) -> Status {
    if error.ends_with(TOO_DEEP) {
        // Only transactions can be nested, and one this deep has too many operations.
        return status(Error::TooManyOps);
    }
    // Keep only the reason, and drop the path to the invalid field, which can be long.
    let reason = error.rsplit(": ").next().unwrap_or(error);
    Status::internal(format!("grpc: error unmarshalling request: {reason}"))
}

#[cfg(test)]
mod tests {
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
