//! One client: it sends its calls to one member at a time, and records each call with its outcome.
//!
//! Only the SDK retries a call, so every other attempt is in the history. An error is recorded as a refusal only if it
//! proves that the call had no effect. Any other error is recorded as an unknown outcome.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use folkmoot_checkers::history as h;
use folkmoot_proto::etcdserverpb as pb;
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use rand::RngExt;
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use super::{convert, sdk};
use crate::cluster::Cluster;
use crate::network::NodeIndex;
use crate::wire;

/// Timeout of a call.
const CALL_TIMEOUT: Duration = Duration::from_millis(1500);
/// Pause after a failed call, which limits the load on a cluster that does not answer.
const FAILURE_PAUSE: Duration = Duration::from_millis(20);

/// The clock that timestamps recorded calls.
#[derive(Clone, Copy, Debug)]
pub struct Clock(Instant);

impl Clock {
    /// Starts a clock at zero.
    pub fn start() -> Clock {
        Clock(Instant::now())
    }

    /// Returns the nanoseconds since the start.
    pub fn now(&self) -> h::Nanos {
        u64::try_from(self.0.elapsed().as_nanos()).unwrap_or(h::Nanos::MAX)
    }
}

/// A client with its connections and its recorded calls.
pub struct Client {
    /// Number of the client.
    pub client: h::ClientId,
    /// Random numbers of the client.
    pub rng: ChaCha8Rng,
    /// All calls so far.
    pub operations: Vec<h::Operation>,
    /// The clock of the history.
    pub clock: Clock,
    cluster: Arc<Cluster>,
    channels: Vec<Channel>,
    /// The member that receives the next call.
    node: NodeIndex,
    /// Whether the client mostly stays with its member after a failure, even if that member is cut off.
    sticky: bool,
    /// If set, sends the writes to members of its own choice.
    sdk: Option<folkmoot_client::Client>,
}

type CallResult = (Option<pb::ResponseHeader>, h::ReplyBody);

fn split<T>(
    result: Result<Response<T>, Status>,
    header: impl FnOnce(&mut T) -> Option<pb::ResponseHeader>,
    body: impl FnOnce(T) -> h::ReplyBody,
) -> Result<CallResult, Status> {
    let mut response = result?.into_inner();
    let header = header(&mut response);
    Ok((header, body(response)))
}

impl Client {
    /// Creates a client with its own connections.
    pub fn new(cluster: Arc<Cluster>, client: h::ClientId, clock: Clock, seed: u64) -> Client {
        let mut rng = ChaCha8Rng::seed_from_u64(seed ^ client.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let channels: Vec<Channel> = cluster
            .client_addresses()
            .into_iter()
            .map(|address: SocketAddr| wire::channel(address))
            .collect();
        let node = rng.random_range(0..channels.len());
        let sticky = rng.random_bool(0.3);
        Client { client, rng, operations: Vec::new(), clock, cluster, channels, node, sticky, sdk: None }
    }

    /// Sends further puts, deletions and transactions through this client of the SDK.
    pub fn writing_through(self, sdk: folkmoot_client::Client) -> Client {
        Client { sdk: Some(sdk), ..self }
    }

    /// Returns the current member: its index, its id and the connection to it.
    pub fn target(&self) -> (NodeIndex, h::MemberId, Channel) {
        (self.node, self.cluster.id(self.node), self.channels[self.node].clone())
    }

    /// Sends further calls to this member.
    pub fn switch_to(&mut self, node: NodeIndex) {
        self.node = node;
    }

    /// Sends further calls to another member.
    pub fn switch_member(&mut self) {
        let step = self.rng.random_range(1..self.channels.len().max(2));
        self.node = (self.node + step) % self.channels.len();
    }

    /// Sends one call and records it. Returns `None` if the call was refused or its outcome is unknown. After such a
    /// failure the client normally switches members (see [`Self::after_failure`]), unless the refusal is about the
    /// stored data, such as a compacted revision.
    pub async fn call(&mut self, request: h::Request) -> Option<h::Reply> {
        let invoked = self.clock.now();
        let (member, outcome) = self.member_and_outcome(&request).await;
        let completed = Some(self.clock.now());
        let reply = match &outcome {
            h::Outcome::Ok(reply) => Some(reply.clone()),
            _ => None,
        };
        let elsewhere = match &outcome {
            h::Outcome::Ok(_) => false,
            h::Outcome::Refused(refusal) => matches!(refusal, h::Refusal::Other(_)),
            h::Outcome::Unknown => true,
        };
        self.operations.push(h::Operation {
            client: self.client,
            member,
            invoked,
            completed,
            request,
            outcome,
        });
        if elsewhere {
            self.after_failure().await;
        }
        reply
    }

    async fn member_and_outcome(&self, request: &h::Request) -> (h::MemberId, h::Outcome) {
        if let Some(client) = &self.sdk
            && let Some(written) = sdk::write(client, request).await
        {
            return written;
        }

        let (_, known, channel) = self.target();
        let response = tokio::time::timeout(CALL_TIMEOUT, send(channel, request)).await;
        match response.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response in time"))) {
            Ok((header, body)) => {
                let header = header.unwrap_or_default();
                (header.member_id, h::Outcome::Ok(h::Reply { revision: header.revision, body }))
            }
            Err(status) => (known, outcome_of(&status)),
        }
    }

    /// Pauses after a failure and switches to another member. A sticky client usually stays with its member instead.
    pub async fn after_failure(&mut self) {
        tokio::time::sleep(FAILURE_PAUSE).await;
        if !self.sticky || self.rng.random_bool(0.1) {
            self.switch_member();
        }
    }

    /// Makes the client switch to another member after every failure.
    pub fn disable_stickiness(&mut self) {
        self.sticky = false;
    }
}

async fn send(channel: Channel, request: &h::Request) -> Result<CallResult, Status> {
    let mut kv = KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
    let mut lease = LeaseClient::new(channel);
    match request {
        h::Request::Put(put) => {
            let sent = kv.put(convert::put_to_wire(put)).await;
            split(sent, |r| r.header.take(), |r| h::ReplyBody::Put(convert::put_reply(r)))
        }
        h::Request::Delete(delete) => {
            let sent = kv.delete_range(convert::delete_to_wire(delete)).await;
            split(sent, |r| r.header.take(), |r| h::ReplyBody::Delete(convert::delete_reply(r)))
        }
        h::Request::Range(read) => {
            let sent = kv.range(convert::read_to_wire(read)).await;
            split(sent, |r| r.header.take(), |r| h::ReplyBody::Range(convert::read_reply(r)))
        }
        h::Request::Txn(txn) => {
            let sent = kv.txn(convert::txn_to_wire(txn)).await;
            split(sent, |r| r.header.take(), |r| h::ReplyBody::Txn(convert::txn_reply(r)))
        }
        h::Request::Compact { revision } => {
            let sent = kv.compact(pb::CompactionRequest { revision: *revision, physical: false }).await;
            split(sent, |r| r.header.take(), |_| h::ReplyBody::Compact)
        }
        h::Request::LeaseGrant { id, ttl } => {
            let sent = lease.lease_grant(pb::LeaseGrantRequest { id: *id, ttl: *ttl }).await;
            split(sent, |r| r.header.take(), |r| h::ReplyBody::LeaseGrant { id: r.id, ttl: r.ttl })
        }
        h::Request::LeaseRevoke { id } => {
            let sent = lease.lease_revoke(pb::LeaseRevokeRequest { id: *id }).await;
            split(sent, |r| r.header.take(), |_| h::ReplyBody::LeaseRevoke)
        }
        h::Request::LeaseKeepAlive { id } => {
            // The request stream must stay open until the answer arrives.
            let message = tokio_stream::once(pb::LeaseKeepAliveRequest { id: *id });
            let messages = tokio_stream::StreamExt::chain(message, tokio_stream::pending());
            let mut responses = lease.lease_keep_alive(messages).await?.into_inner();
            let mut response =
                responses.message().await?.ok_or_else(|| Status::unavailable("stream ended"))?;
            Ok((response.header.take(), h::ReplyBody::LeaseKeepAlive { ttl: response.ttl }))
        }
        h::Request::LeaseTimeToLive { id, keys } => {
            let sent = lease.lease_time_to_live(pb::LeaseTimeToLiveRequest { id: *id, keys: *keys }).await;
            split(
                sent,
                |r| r.header.take(),
                |r| h::ReplyBody::LeaseTimeToLive { ttl: r.ttl, granted_ttl: r.granted_ttl, keys: r.keys },
            )
        }
    }
}

/// Derives the outcome of a call from its error. The error messages are part of etcd's API.
fn outcome_of(status: &Status) -> h::Outcome {
    let text = status.message();
    let refusal = match status.code() {
        Code::OutOfRange if text.contains("has been compacted") => h::Refusal::Compacted,
        Code::OutOfRange if text.contains("future revision") => h::Refusal::FutureRevision,
        Code::NotFound if text.contains("requested lease not found") => h::Refusal::LeaseNotFound,
        Code::FailedPrecondition if text.contains("lease already exists") => h::Refusal::LeaseExists,
        Code::InvalidArgument if text.contains("key not found") => h::Refusal::KeyNotFound,
        // These calls had no effect: they were rejected either before being proposed, or by every member at apply time.
        Code::InvalidArgument | Code::ResourceExhausted | Code::FailedPrecondition => {
            h::Refusal::Other(text.to_owned())
        }
        _ => return h::Outcome::Unknown,
    };
    h::Outcome::Refused(refusal)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_definite_errors_count_as_refusals() {
        let refused = |code, text: &str| match outcome_of(&Status::new(code, text)) {
            h::Outcome::Refused(refusal) => Some(refusal),
            _ => None,
        };
        let compacted = "etcdserver: mvcc: required revision has been compacted";
        assert_eq!(refused(Code::OutOfRange, compacted), Some(h::Refusal::Compacted));
        let no_lease = "etcdserver: requested lease not found";
        assert_eq!(refused(Code::NotFound, no_lease), Some(h::Refusal::LeaseNotFound));
        assert_eq!(refused(Code::Unavailable, "etcdserver: leader changed"), None);
        assert_eq!(refused(Code::Unknown, "raft proposal dropped"), None);
        assert_eq!(refused(Code::DeadlineExceeded, ""), None);
    }
}
