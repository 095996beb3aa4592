//! Connections to members, and the few calls that several modules need.

use std::net::SocketAddr;
use std::time::Duration;

use folkmoot_proto::etcdserverpb as pb;
use pb::cluster_client::ClusterClient;
use pb::kv_client::KvClient;
use pb::maintenance_client::MaintenanceClient;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

/// Timeout of a status request.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout of a connection attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns a connection to one member. It connects on first use, and reconnects after a failure.
pub fn channel(to: SocketAddr) -> Channel {
    // Flow control windows keep their defaults (2 MiB a stream). With larger windows, a slow client would take longer
    // to put backpressure on the member.
    Endpoint::from(http_uri(to)).connect_timeout(CONNECT_TIMEOUT).tcp_nodelay(true).connect_lazy()
}

fn http_uri(to: SocketAddr) -> tonic::transport::Uri {
    // A socket address is a valid authority, so the default is never used.
    format!("http://{to}").parse().unwrap_or_default()
}

/// Waits for an answer for at most `time_limit`, and fails with `DeadlineExceeded` after that.
pub async fn within<T>(
    time_limit: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, Status> {
    match tokio::time::timeout(time_limit, call).await {
        Ok(result) => result.map(tonic::Response::into_inner),
        Err(_) => Err(Status::new(Code::DeadlineExceeded, "no response in time")),
    }
}

/// Returns the status that a member reports.
pub async fn status(to: SocketAddr) -> Result<pb::StatusResponse, Status> {
    let mut client = MaintenanceClient::new(channel(to));
    within(REQUEST_TIMEOUT, client.status(pb::StatusRequest {})).await
}

/// Reads an unused key linearizably, which succeeds only with a leader and a quorum.
pub async fn barrier(to: SocketAddr, time_limit: Duration) -> Result<pb::RangeResponse, Status> {
    let request = pb::RangeRequest { key: "barrier".into(), ..Default::default() };
    within(time_limit, KvClient::new(channel(to)).range(request)).await
}

/// Returns the hash of a member's history up to a revision.
pub async fn hash_kv(to: SocketAddr, revision: i64) -> Result<pb::HashKvResponse, Status> {
    let mut client = MaintenanceClient::new(channel(to));
    within(Duration::from_secs(10), client.hash_kv(pb::HashKvRequest { revision })).await
}

/// Requests a leadership transfer, which only the leader accepts.
pub async fn move_leader(leader: SocketAddr, target: u64, time_limit: Duration) -> Result<(), Status> {
    let request = pb::MoveLeaderRequest { target_id: target };
    within(time_limit, MaintenanceClient::new(channel(leader)).move_leader(request)).await.map(|_| ())
}

/// Returns a client for a member's cluster service.
pub fn members(to: SocketAddr) -> ClusterClient<Channel> {
    ClusterClient::new(channel(to))
}
