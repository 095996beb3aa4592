//! The single calls of the lease service that the keeper shares with the client's methods.

use std::time::Duration;

use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::etcdserverpb::lease_client::LeaseClient;
use tokio::sync::mpsc;
use tonic::Status;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::transport::Channel;

use crate::error::{ErrorKind, Result};
use crate::transport::{CallOptions, Connections, UsedToken};

/// Part of the status with which a member refuses a stream, or ends it together with its login.
const LOGIN_ENDED: &str = "invalid auth token";

/// Whose leases a keepalive stream renews.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum GrantedBy {
    /// The member reports a lease as missing if someone else has granted its id again (S-17).
    ThisClient,
    Anyone,
}

impl GrantedBy {
    pub fn add_to(self, metadata: &mut MetadataMap) {
        if self == Self::ThisClient {
            metadata.insert("folkmoot-own-leases", MetadataValue::from_static("true"));
        }
    }
}

pub(crate) fn stub(channel: Channel) -> LeaseClient<Channel> {
    LeaseClient::new(channel).max_decoding_message_size(usize::MAX)
}

/// Revokes a lease. Fails if it does not exist.
pub(crate) async fn send_revoke(
    connections: &Connections,
    message: pb::LeaseRevokeRequest,
    timeout: Option<Duration>,
) -> Result<pb::LeaseRevokeResponse> {
    let rpc = |channel, request| async move { stub(channel).lease_revoke(request).await };
    connections.unary(CallOptions::idempotent().timeout(timeout), message, rpc).await
}

/// Revokes a lease. Returns false if it did not exist.
pub(crate) async fn revoke(connections: &Connections, lease: i64, timeout: Option<Duration>) -> Result<bool> {
    match send_revoke(connections, pb::LeaseRevokeRequest { id: lease }, timeout).await {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == ErrorKind::LeaseNotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Revokes a lease, also after the client was closed. Fails if the lease does not exist.
pub(super) async fn revoke_even_if_closed(connections: &Connections, lease: i64) -> Result<()> {
    let rpc = |channel, request| async move { stub(channel).lease_revoke(request).await };
    let call = CallOptions { outlives_client: true, ..CallOptions::idempotent() };
    connections.unary(call, pb::LeaseRevokeRequest { id: lease }, rpc).await.map(drop)
}

/// Sends one keepalive on a new stream, and returns its response; `None` if the member ends the stream without one.
pub(crate) async fn keep_alive_once(
    connections: &Connections,
    channel: Channel,
    lease: i64,
    granted_by: GrantedBy,
    token: &UsedToken,
) -> Result<Option<pb::LeaseKeepAliveResponse>, Status> {
    let (request_sender, requests) = mpsc::unbounded_channel();
    // Cannot fail, because the receiver exists.
    let _ = request_sender.send(pb::LeaseKeepAliveRequest { id: lease });

    let mut request = connections.stream_request(outgoing(requests), token);
    granted_by.add_to(request.metadata_mut());
    let mut responses = LeaseClient::new(channel).lease_keep_alive(request).await?.into_inner();
    let response = responses.message().await;
    // Dropping the sender ends the request stream, so keep it until the response has arrived.
    drop(request_sender);
    response
}

/// Waits until a member ends the client's login, on a keepalive stream without requests. Never returns if that stream
/// fails for another reason.
pub(crate) async fn until_login_ends(connections: &Connections) {
    let (_, link) = connections.pick(None);
    let requests = futures_util::stream::pending::<pb::LeaseKeepAliveRequest>();
    let request = connections.stream_request(requests, &connections.current_token());
    let end =
        async { stub(link.channel.clone()).lease_keep_alive(request).await?.into_inner().message().await };

    if !end.await.is_err_and(|status| status.message().contains(LOGIN_ENDED)) {
        std::future::pending::<()>().await;
    }
}

/// Turns a channel of keepalives into the request stream of a call. It ends when the sender is dropped.
pub(super) fn outgoing(
    requests: mpsc::UnboundedReceiver<pb::LeaseKeepAliveRequest>,
) -> impl futures_util::Stream<Item = pb::LeaseKeepAliveRequest> {
    futures_util::stream::unfold(requests, |mut requests| async {
        requests.recv().await.map(|request| (request, requests))
    })
}
