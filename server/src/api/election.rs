//! The `Election` service. Each candidate creates a key under the election's name; the oldest key is the leader's,
//! and its value is what the leader proclaims.

use std::collections::VecDeque;

use bytes::Bytes;
use folkmoot_core::auth::Call;
use folkmoot_core::codec;
use folkmoot_core::event::EventKind;
use folkmoot_core::types::KeyRange;
use folkmoot_core::watch::CreateRequest;
use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse, election_server,
};
use futures_util::stream::unfold;
use pb::request_op::Request as Op;
use tonic::{Request, Response, Status};

use super::Answer;
use super::checks::caller_of;
use super::recipe::{QueueEntry, Recipe, first_of, first_under, queue_key, queue_prefix, revision_of};
use super::response_stream::while_permitted;
use crate::member::NodeHandle;
use crate::member::watch::WatchStream;
use crate::wire::{ResponseStream, prefix_end};

/// The `Election` service.
pub struct Election {
    recipe: Recipe,
}

impl Election {
    /// Creates the service on this member.
    pub fn new(node: NodeHandle) -> Self {
        Self { recipe: Recipe::new(node) }
    }
}

/// Puts `value` under a candidate's key. Fails with "not leader" unless the key's create revision is still `created`.
async fn proclaim(
    recipe: &Recipe,
    key: &Bytes,
    created: i64,
    lease: i64,
    value: Bytes,
) -> Result<pb::TxnResponse, Status> {
    let put = pb::PutRequest { key: key.clone(), value, lease, ..pb::PutRequest::default() };
    let response = recipe.if_created_at(key, created, vec![Op::RequestPut(put)], Vec::new()).await?;
    if !response.succeeded {
        return Err(Status::unknown("election: not leader"));
    }
    Ok(response)
}

fn no_leader_key() -> Status {
    Status::unknown("\"leader\" field must be provided")
}

#[tonic::async_trait]
impl election_server::Election for Election {
    async fn campaign(&self, request: Request<CampaignRequest>) -> Answer<CampaignResponse> {
        let recipe = self.recipe.of(&request);
        let request = request.into_inner();
        let lease = recipe.lease(request.lease).await?;
        let prefix = queue_prefix(&request.name);
        let key = queue_key(&prefix, lease);

        let put = pb::PutRequest {
            key: key.clone(),
            value: request.value.clone(),
            lease,
            ..pb::PutRequest::default()
        };
        let get_own_key = pb::RangeRequest { key: key.clone(), ..pb::RangeRequest::default() };
        let (joined, new_entry) =
            recipe.join_queue(&key, vec![Op::RequestPut(put)], vec![Op::RequestRange(get_own_key)]).await?;
        let queued = first_of(&joined, 0);
        let created = queued.as_ref().map_or(revision_of(&joined), |kv| kv.create_revision);
        // Deletes the key if the campaign fails or the client disconnects.
        let entry = new_entry.unwrap_or_else(|| QueueEntry::new(recipe.clone(), key.clone(), created));

        // If this lease was already in the queue, its key keeps its place and gets the new value.
        if queued.is_some_and(|kv| kv.value != request.value) {
            proclaim(&recipe, &key, created, lease, request.value).await?;
        }

        entry.wait(&prefix).await?.ok_or_else(|| Status::unknown("election: session is expired"))?;
        let leader = LeaderKey { name: request.name, key, rev: created, lease };
        Ok(Response::new(CampaignResponse { header: joined.header, leader: Some(leader) }))
    }

    async fn proclaim(&self, request: Request<ProclaimRequest>) -> Answer<ProclaimResponse> {
        let recipe = self.recipe.of(&request);
        let ProclaimRequest { leader, value } = request.into_inner();
        let LeaderKey { key, rev, lease, .. } = leader.ok_or_else(no_leader_key)?;
        let response = proclaim(&recipe, &key, rev, lease, value).await?;
        Ok(Response::new(ProclaimResponse { header: response.header }))
    }

    async fn leader(&self, request: Request<LeaderRequest>) -> Answer<LeaderResponse> {
        let recipe = self.recipe.of(&request);
        let prefix = queue_prefix(&request.get_ref().name);
        let response = recipe.range(first_under(&prefix)).await?;
        match response.kvs.into_iter().next() {
            Some(kv) => Ok(Response::new(LeaderResponse { header: response.header, kv: Some(kv) })),
            None => Err(Status::unknown("election: no leader")),
        }
    }

    type ObserveStream = ResponseStream<LeaderResponse>;

    async fn observe(&self, request: Request<LeaderRequest>) -> Answer<Self::ObserveStream> {
        let caller = caller_of(&request);
        let observer = Observer {
            recipe: self.recipe.of(&request),
            prefix: queue_prefix(&request.into_inner().name),
            following: None,
        };
        let node = self.recipe.node();
        let check = Recipe::read_check(&observer.prefix);
        let keys = KeyRange::from_wire(observer.prefix.clone(), prefix_end(&observer.prefix));
        let leaders: Self::ObserveStream = Box::pin(unfold(observer, |mut observer| async move {
            observer.next().await.map(|response| (Ok(response), observer))
        }));

        // As in etcd, errors end the stream with an OK status. Only a permission revoked mid-stream is reported as an
        // error.
        if node.read_index().await.is_err()
            || node.authenticator().check_early("Observe", &caller, &Call::Watch(&keys)).is_err()
        {
            return Ok(Response::new(Box::pin(futures_util::stream::empty())));
        }
        Ok(Response::new(while_permitted(node, &caller, leaders, check)))
    }

    async fn resign(&self, request: Request<ResignRequest>) -> Answer<ResignResponse> {
        let recipe = self.recipe.of(&request);
        let LeaderKey { key, rev, .. } = request.into_inner().leader.ok_or_else(no_leader_key)?;
        let delete = pb::DeleteRangeRequest { key: key.clone(), ..pb::DeleteRangeRequest::default() };
        let response =
            recipe.if_created_at(&key, rev, vec![Op::RequestDeleteRange(delete)], Vec::new()).await?;
        Ok(Response::new(ResignResponse { header: response.header }))
    }
}

/// Follows the leader of an election and its value.
struct Observer {
    recipe: Recipe,
    prefix: Bytes,
    following: Option<LeaderWatch>,
}

/// A watch on the leader's key, with the events that have yet to be sent to the client.
struct LeaderWatch {
    stream: WatchStream,
    pending: VecDeque<LeaderResponse>,
    is_deleted: bool,
}

impl LeaderWatch {
    /// Waits for the next events of the key and queues them. Returns `None` if the watch has ended.
    async fn receive(&mut self, node: &NodeHandle) -> Option<()> {
        let frame = self.stream.next().await.filter(|frame| !frame.canceled)?;
        for (event, _) in frame.events() {
            if event.kind == EventKind::Delete {
                self.is_deleted = true;
                break;
            }
            self.pending.push_back(LeaderResponse {
                header: node.header(frame.revision),
                kv: Some(codec::event::key_value_to_wire(event.kv.clone())),
            });
        }
        Some(())
    }
}

impl Observer {
    /// Waits for the next leader, or the next value of the current one. Returns `None` if a read fails or a watch ends.
    async fn next(&mut self) -> Option<LeaderResponse> {
        loop {
            let Some(following) = &mut self.following else {
                let (response, key, revision) = self.find_leader().await?;
                let stream = self.watch(key, Bytes::new(), revision + 1);
                self.following = Some(LeaderWatch { stream, pending: VecDeque::new(), is_deleted: false });
                return Some(response);
            };

            if let Some(response) = following.pending.pop_front() {
                return Some(response);
            }
            if following.is_deleted {
                self.following = None;
            } else {
                following.receive(self.recipe.node()).await?;
            }
        }
    }

    /// Waits until there is a leader. Returns the response to send, the leader's key and the revision; `None` if the
    /// read fails or the watch ends.
    async fn find_leader(&self) -> Option<(LeaderResponse, Bytes, i64)> {
        let reply = self.recipe.range(first_under(&self.prefix)).await.ok()?;
        let read_revision = reply.header.map_or(0, |header| header.revision);
        if let Some(kv) = reply.kvs.into_iter().next() {
            let key = kv.key.clone();
            return Some((LeaderResponse { header: reply.header, kv: Some(kv) }, key, read_revision));
        }

        let mut stream = self.watch(self.prefix.clone(), prefix_end(&self.prefix), read_revision);
        loop {
            let frame = stream.next().await.filter(|frame| !frame.canceled)?;
            if let Some((event, _)) = frame.events().find(|(event, _)| event.kind == EventKind::Put) {
                let key = event.kv.key.clone();
                let revision = event.kv.mod_revision;
                let response = LeaderResponse {
                    header: self.recipe.node().header(revision),
                    kv: Some(codec::event::key_value_to_wire(event.kv.clone())),
                };
                return Some((response, key, revision));
            }
        }
    }

    /// Starts a watch without a permission check, because `observe` checks the whole stream.
    fn watch(&self, key: Bytes, range_end: Bytes, start_revision: i64) -> WatchStream {
        let stream = self.recipe.node().watches().open();
        let request = CreateRequest { key, range_end, start_revision, ..CreateRequest::default() };
        stream.create(request, None);
        stream
    }
}
