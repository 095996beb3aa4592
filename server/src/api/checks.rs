//! Checks that the services share, and the identity of the caller.

use std::time::Duration;

use folkmoot_core::auth::Caller;
use folkmoot_core::error::Error;
use folkmoot_core::node::OutOfService;
use http::{HeaderMap, HeaderName};
use tonic::Request;

use crate::member::{NodeHandle, Space};
use crate::upkeep;
use crate::wire::{CallError, Method, ServiceName, status};

const CLIENT_API_VERSION: HeaderName = HeaderName::from_static("client-api-version");
const HAS_LEADER: HeaderName = HeaderName::from_static("hasleader");
/// With the code `Unavailable`, this text makes etcd's Go client repeat even a write at its next endpoint.
const RETRY_ELSEWHERE: &str = "there is no connection available";

/// Checks a call by its method and metadata, in the same order as etcd.
///
/// # Errors
/// Returns the gRPC status with which to reject the call.
pub fn check_call(
    node: &NodeHandle,
    service: ServiceName,
    method: Option<Method>,
    metadata: &HeaderMap,
) -> Result<(), tonic::Status> {
    if node.status().cluster_version().is_empty() {
        return Err(status(Error::NotCapable));
    }
    let only_reports = method == Some(Method::Status) || service.needs_no_user();
    // Only this member's events say that it has gone out of service.
    let is_for_operators = service.is_for_operators() || method == Some(Method::MemberEvents);
    if !is_for_operators || (!only_reports && may_lack_users(node)) {
        check_in_service(node, metadata)?;
    }
    if node.status().learner() && !method.is_some_and(Method::is_served_by_learners) {
        return Err(status(Error::NotSupportedForLearner));
    }

    let version = metadata.get(CLIENT_API_VERSION);
    if version.is_some_and(|version| std::str::from_utf8(version.as_bytes()).is_err()) {
        return Err(status(Error::InvalidClientApiVersion));
    }
    if let Some(method) = method {
        node.metrics().client_request(method, version);
    }

    let lacks_leader = requires_leader(metadata) && node.status().leader().is_none();
    if lacks_leader && !may_outlast_election(node, method, metadata) {
        return Err(status(Error::NoLeader));
    }
    Ok(())
}

/// Returns whether a starting member may not be able to check permissions yet: it runs on a placeholder, or has yet to
/// enable the authentication that its settings ask for.
fn may_lack_users(node: &NodeHandle) -> bool {
    if node.status().accepts_clients() {
        return false;
    }
    let config = &node.settings().config;
    let needs_login = config.auth_file.is_some() || config.root_password.is_some();
    node.disk().damage().started_on_placeholder || (needs_login && !node.authenticator().is_enabled())
}

/// Returns whether a call is accepted while a new leader is being elected.
///
/// A leader that goes out of service sends its watchers here at that very moment, and etcd's Go client gives up a watch
/// for good after `NoLeader`. If the election fails, the stream still ends with that error.
fn may_outlast_election(node: &NodeHandle, method: Option<Method>, metadata: &HeaderMap) -> bool {
    let is_etcd_watch = method == Some(Method::Watch) && metadata.contains_key(CLIENT_API_VERSION);
    let election_timeout = Duration::from_millis(node.settings().config.election_ms);
    is_etcd_watch && node.status().leader_since().elapsed() < election_timeout
}

/// Sends the client to another member if this one is out of service.
fn check_in_service(node: &NodeHandle, metadata: &HeaderMap) -> Result<(), tonic::Status> {
    let reason = match node.status().out_of_service() {
        Some(outage) => outage.to_string(),
        None if node.disk().damage().refuses_clients() => OutOfService::Damaged.to_string(),
        None if node.status().accepts_clients() => return Ok(()),
        None => "it is starting".into(),
    };

    let is_etcd_client = metadata.contains_key(CLIENT_API_VERSION);
    if is_etcd_client {
        return Err(tonic::Status::unavailable(RETRY_ELSEWHERE));
    }
    Err(tonic::Status::unavailable(format!("{}, use another one: {reason}", Error::OutOfService)))
}

/// Returns whether the client requires a leader.
pub fn requires_leader(metadata: &HeaderMap) -> bool {
    metadata.get(HAS_LEADER).is_some_and(|value| value == "true")
}

/// Bytes charged against the quota for each lease, as in etcd.
pub const LEASE_COST_BYTES: u64 = 64;

/// Rejects a request that needs space if no majority has any, or at the quota, which also raises the `NOSPACE` alarm.
/// History that the member is about to reclaim does not exhaust the quota.
///
/// # Errors
/// `NoSpace`. As in etcd, this is checked before anything else about the request.
pub async fn check_quota(node: &NodeHandle, caller: &Caller, cost: u64) -> Result<(), CallError> {
    if cost > 0 && node.status().is_space_exhausted() {
        return Err(Error::NoSpace.into());
    }

    let size = node.status().engine_total_bytes().saturating_add(cost);
    let is_over_quota = node.settings().quota_bytes.is_some_and(|quota| size >= quota);
    // `space` is `None` without `--compact-near-quota`.
    let cannot_reclaim = || node.admission().space().is_none_or(Space::is_full);
    let is_full = is_over_quota && cannot_reclaim();
    if cost == 0 || !is_full {
        return Ok(());
    }

    // The alarm blocks writes for all clients, so an unauthenticated caller must not be able to raise it.
    if node.authenticator().check_user(caller).is_ok() {
        // The request is rejected either way. If raising the alarm fails, the next request tries again.
        let _ = Box::pin(upkeep::raise_space_alarm(node)).await;
    }
    Err(Error::NoSpace.into())
}

/// Returns the caller of a request, or the anonymous caller if none is attached.
pub fn caller_of<T>(request: &Request<T>) -> Caller {
    request.extensions().get().cloned().unwrap_or_default()
}

/// Returns why the request's token is invalid, if the router let the request through anyway. The caller of such a
/// request is anonymous.
pub fn refusal_of<T>(request: &Request<T>) -> Option<Error> {
    request.extensions().get().copied()
}

/// Rejects another member or alarm if there are too many. They stay in memory, and each start loads them again.
pub fn check_cluster_rows(noun: &str, count: usize) -> Result<(), tonic::Status> {
    if count >= folkmoot_core::limits::CLUSTER_ROWS_MAX {
        return Err(tonic::Status::resource_exhausted(format!(
            "folkmoot: too many {noun}, remove some; count={count}"
        )));
    }
    Ok(())
}
