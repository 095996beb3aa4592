//! Tables of the gRPC methods and status codes.

/// Whether a gRPC method is unary or streaming.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CallType {
    /// One request, one response.
    Unary,
    /// One request, several responses.
    ServerStream,
    /// Several requests and responses.
    BidiStream,
}

impl CallType {
    /// Returns the value of the label `grpc_type`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Unary => "unary",
            Self::ServerStream => "server_stream",
            Self::BidiStream => "bidi_stream",
        }
    }
}

/// A gRPC method of the API.
pub struct Method {
    /// Path of its requests.
    pub path: &'static str,
    /// Type of the call.
    pub call_type: CallType,
}

impl Method {
    /// Returns the values of the labels `grpc_service` and `grpc_method`.
    pub fn names(&self) -> (&'static str, &'static str) {
        self.path[1..].split_once('/').expect("the table has paths of two parts")
    }

    /// Returns whether the method's metrics are exported before its first call. As in etcd, this is false for the lock
    /// and election methods.
    pub fn is_always_listed(&self) -> bool {
        !self.path.starts_with("/v3")
    }
}

const fn unary(path: &'static str) -> Method {
    Method { path, call_type: CallType::Unary }
}

const fn server_stream(path: &'static str) -> Method {
    Method { path, call_type: CallType::ServerStream }
}

const fn bidi_stream(path: &'static str) -> Method {
    Method { path, call_type: CallType::BidiStream }
}

/// Number of gRPC methods.
pub const METHOD_COUNT: usize = 51;
/// Number of statuses.
pub const CODE_COUNT: usize = 17;

/// All methods, the most frequent first, because [`find`] searches linearly.
pub static METHODS: [Method; METHOD_COUNT] = [
    unary("/etcdserverpb.KV/Put"),
    unary("/etcdserverpb.KV/Range"),
    unary("/etcdserverpb.KV/Txn"),
    unary("/etcdserverpb.KV/DeleteRange"),
    bidi_stream("/etcdserverpb.Lease/LeaseKeepAlive"),
    bidi_stream("/etcdserverpb.Watch/Watch"),
    server_stream("/etcdserverpb.KV/RangeStream"),
    unary("/etcdserverpb.KV/Compact"),
    unary("/etcdserverpb.Lease/LeaseGrant"),
    unary("/etcdserverpb.Lease/LeaseRevoke"),
    unary("/etcdserverpb.Lease/LeaseTimeToLive"),
    unary("/etcdserverpb.Lease/LeaseLeases"),
    unary("/etcdserverpb.Cluster/MemberAdd"),
    unary("/etcdserverpb.Cluster/MemberRemove"),
    unary("/etcdserverpb.Cluster/MemberUpdate"),
    unary("/etcdserverpb.Cluster/MemberList"),
    unary("/etcdserverpb.Cluster/MemberPromote"),
    unary("/etcdserverpb.Maintenance/Alarm"),
    unary("/etcdserverpb.Maintenance/Status"),
    unary("/etcdserverpb.Maintenance/Defragment"),
    unary("/etcdserverpb.Maintenance/Hash"),
    unary("/etcdserverpb.Maintenance/HashKV"),
    server_stream("/etcdserverpb.Maintenance/Snapshot"),
    unary("/etcdserverpb.Maintenance/MoveLeader"),
    unary("/etcdserverpb.Maintenance/Downgrade"),
    unary("/etcdserverpb.Auth/AuthEnable"),
    unary("/etcdserverpb.Auth/AuthDisable"),
    unary("/etcdserverpb.Auth/AuthStatus"),
    unary("/etcdserverpb.Auth/Authenticate"),
    unary("/etcdserverpb.Auth/UserAdd"),
    unary("/etcdserverpb.Auth/UserGet"),
    unary("/etcdserverpb.Auth/UserList"),
    unary("/etcdserverpb.Auth/UserDelete"),
    unary("/etcdserverpb.Auth/UserChangePassword"),
    unary("/etcdserverpb.Auth/UserGrantRole"),
    unary("/etcdserverpb.Auth/UserRevokeRole"),
    unary("/etcdserverpb.Auth/RoleAdd"),
    unary("/etcdserverpb.Auth/RoleGet"),
    unary("/etcdserverpb.Auth/RoleList"),
    unary("/etcdserverpb.Auth/RoleDelete"),
    unary("/etcdserverpb.Auth/RoleGrantPermission"),
    unary("/etcdserverpb.Auth/RoleRevokePermission"),
    unary("/grpc.health.v1.Health/Check"),
    server_stream("/grpc.health.v1.Health/Watch"),
    unary("/v3lockpb.Lock/Lock"),
    unary("/v3lockpb.Lock/Unlock"),
    unary("/v3electionpb.Election/Campaign"),
    unary("/v3electionpb.Election/Proclaim"),
    unary("/v3electionpb.Election/Leader"),
    server_stream("/v3electionpb.Election/Observe"),
    unary("/v3electionpb.Election/Resign"),
];

/// Returns the index of a method in [`METHODS`]; `None` for any other path.
pub fn find(path: &str) -> Option<usize> {
    METHODS.iter().position(|method| method.path == path)
}

/// Names of the gRPC statuses by number, as in the label `grpc_code`.
pub static CODES: [&str; CODE_COUNT] = [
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;

    /// Returns the calls in a `.proto` file, each with its type.
    fn calls_in(proto: &str) -> Vec<(String, CallType)> {
        let (mut package, mut service) = ("", "");
        let mut calls = Vec::new();
        for line in proto.lines().map(str::trim) {
            if let Some(name) = line.strip_prefix("package ") {
                package = name.trim_end_matches(';');
            } else if let Some(name) = line.strip_prefix("service ") {
                service = name.trim_end_matches([' ', '{']);
            } else if let Some(call) = line.strip_prefix("rpc ") {
                let call_type = match call.matches("(stream ").count() {
                    0 => CallType::Unary,
                    1 => CallType::ServerStream,
                    _ => CallType::BidiStream,
                };
                let name = call.split('(').next().expect("a call has a name");
                calls.push((format!("/{package}.{service}/{name}"), call_type));
            }
        }
        calls
    }

    #[test]
    fn every_call_of_the_api_is_counted_under_its_type() {
        let protos = Path::new(env!("CARGO_MANIFEST_DIR")).join("../proto/proto");
        let mut expected = Vec::new();
        for file in ["etcdserverpb/rpc", "v3lockpb/v3lock", "v3electionpb/v3election", "health/health"] {
            let text = std::fs::read_to_string(protos.join(file).with_extension("proto")).expect(file);
            expected.extend(calls_in(&text));
        }
        for (path, call_type) in &expected {
            let number = find(path).unwrap_or_else(|| panic!("{path} is missing"));
            assert_eq!(METHODS[number].call_type, *call_type, "{path}");
        }
        let paths: BTreeSet<&str> = METHODS.iter().map(|method| method.path).collect();
        assert_eq!((paths.len(), METHODS.len()), (expected.len(), expected.len()));
    }
}
