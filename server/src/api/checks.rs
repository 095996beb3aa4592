//! Checks that apply to all calls, run in the same order as in etcd.

use folkmoot_core::error::Error;
use http::{HeaderMap, HeaderName};

use super::status;
use crate::node::NodeHandle;

const CLIENT_API_VERSION: HeaderName = HeaderName::from_static("client-api-version");
const HAS_LEADER: HeaderName = HeaderName::from_static("hasleader");

/// Methods that a learner accepts. The `KV` service further restricts range requests to serializable ones.
const LEARNER_METHODS: [&str; 3] =
    ["/etcdserverpb.Maintenance/Status", "/etcdserverpb.Maintenance/Snapshot", "/etcdserverpb.KV/Range"];

/// Services that a corrupt member still offers, so that an operator can diagnose and repair it.
const CORRUPT_SERVICES: [&str; 3] = ["/etcdserverpb.Maintenance/", "/etcdserverpb.Cluster/", "/grpc.health."];

/// Checks a call by its path and metadata.
///
/// # Errors
/// Returns the gRPC status with which to reject the call.
pub fn check_call(node: &NodeHandle, path: &str, metadata: &HeaderMap) -> Result<(), tonic::Status> {
    if node.status().cluster_version().is_empty() {
        return Err(status(Error::NotCapable));
    }
    if node.status().corrupt() && !CORRUPT_SERVICES.iter().any(|service| path.starts_with(service)) {
        return Err(status(Error::Corrupt));
    }
    if node.status().learner() && !LEARNER_METHODS.contains(&path) {
        return Err(status(Error::NotSupportedForLearner));
    }
    let version = metadata.get(CLIENT_API_VERSION);
    if version.is_some_and(|version| std::str::from_utf8(version.as_bytes()).is_err()) {
        return Err(status(Error::InvalidClientApiVersion));
    }
    node.metrics().client_request(path, version);
    if requires_leader(metadata) && node.status().leader().is_none() {
        return Err(status(Error::NoLeader));
    }
    Ok(())
}

/// Returns whether the client requires a leader.
pub fn requires_leader(metadata: &HeaderMap) -> bool {
    metadata.get(HAS_LEADER).is_some_and(|value| value == "true")
}
