//! Runs one script against two servers, request by request, and stops at the first difference.
//!
//! Every script starts by deleting all keys and revoking all leases, and ends by reading the complete state. These
//! requests are compared like any other.
//!
//! The watch API does not define whether a response arrives before or after the events of earlier requests. Some
//! requests depend on this order, such as cancelling a watcher or compacting history that it still needs. Before such a
//! request, the driver lets the watchers *settle*: it writes to the first key in every watcher's range and waits until
//! each watcher has received the event. The received events can then be compared exactly.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use bytes::Bytes;
use folkmoot_proto::etcdserverpb as pb;
use pb::request_op::Request as Op;
use pb::watch_create_request::FilterType;

use crate::admin::{AdminReply, AdminRequest};
use crate::client::{Client, is_created};
use crate::compare::{self, Verdict};
use crate::diff::DiffConfig;
use crate::generator::users::{PASSWORD, ROOT};
use crate::known::HASH_OF_REVISION_0;
use crate::mutate::Mutation;
use crate::reply::Reply;
use crate::request::{Caller, Context, Request, StreamIndex, op};

/// Connections to the two compared servers.
pub struct Pair {
    /// The reference.
    pub left: Client,
    /// The server under test.
    pub right: Client,
    /// [`Context::recreating`] of earlier scripts, whose revisions a later script may compact or hash.
    pub recreating: HashSet<i64>,
}

/// A request with both answers.
#[derive(Clone, Debug)]
pub struct Exchange {
    /// The request as sent, with symbolic revisions replaced by real ones.
    pub request: Request,
    /// Answer of the left server.
    pub left: Reply,
    /// Answer of the right server.
    pub right: Reply,
}

/// Result of a script.
#[derive(Debug, Default)]
pub struct Run {
    /// All requests up to and including the first difference.
    pub exchanges: Vec<Exchange>,
    /// Whether the last exchange is a difference.
    pub differs: bool,
    /// How often each known difference was tolerated.
    pub known: BTreeMap<&'static str, u64>,
}

/// Error that ends a script at the first difference.
struct Difference;

/// A watcher that both servers have created.
struct Watcher {
    key: Bytes,
    range_end: Bytes,
    no_put: bool,
    no_delete: bool,
    start_revision: i64,
    prev_kv: bool,
    /// Whether it is still catching up on events since its start revision.
    behind: bool,
}

impl Watcher {
    /// Returns whether a compaction could remove history that the watcher still needs. With `prev_kv` this is
    /// always possible, because etcd reads the previous value only when it sends an event.
    fn needs_history(&self) -> bool {
        self.behind || self.prev_kv
    }

    fn covers(&self, key: &Bytes) -> bool {
        match &self.range_end[..] {
            b"" => *key == self.key,
            b"\0" => *key >= self.key,
            end => *key >= self.key && key[..] < *end,
        }
    }
}

struct Driver<'a> {
    pair: &'a mut Pair,
    mutation: Option<Mutation>,
    context: Context,
    watchers: BTreeMap<(StreamIndex, i64), Watcher>,
    /// Watch ids that are still in use on the server, so a cancel request for them gets a response. A watcher that was
    /// cancelled by a compaction keeps its id.
    taken: BTreeSet<(StreamIndex, i64)>,
    /// Whether a compaction, possibly from an earlier script, may still be deleting revisions.
    sweeping: bool,
    /// Sender of the next request.
    caller: Caller,
    /// Whether the servers require a login.
    auth_enabled: bool,
    run: Run,
}

/// Runs a script, stopping at the first difference.
pub async fn run(pair: &mut Pair, script: &[Request], config: &DiffConfig) -> Run {
    let recreating = std::mem::take(&mut pair.recreating);
    let context = Context { reference: pair.left.version(), recreating, ..Context::default() };
    let mut driver = Driver {
        pair,
        mutation: config.mutation,
        context,
        watchers: BTreeMap::new(),
        taken: BTreeSet::new(),
        sweeping: true,
        caller: Caller::Anonymous,
        auth_enabled: false,
        run: Run::default(),
    };
    let differs = driver.script(script, config.profile.has_users()).await.is_err();
    let Driver { pair, run, context, .. } = driver;
    pair.recreating = context.recreating;
    pair.left.reset();
    pair.right.reset();
    Run { differs, ..run }
}

/// Returns whether the operations, including those of nested transactions, contain both a deletion and a put.
fn may_recreate(ops: &[pb::RequestOp]) -> bool {
    fn find(ops: &[pb::RequestOp], found: &mut [bool; 2]) {
        for op in ops {
            match &op.request {
                Some(Op::RequestDeleteRange(_)) => found[0] = true,
                Some(Op::RequestPut(_)) => found[1] = true,
                Some(Op::RequestTxn(inner)) => {
                    find(&inner.success, found);
                    find(&inner.failure, found);
                }
                _ => {}
            }
        }
    }
    let mut found = [false; 2];
    find(ops, &mut found);
    found == [true; 2]
}

/// Returns the range of all keys.
fn everything() -> (Bytes, Bytes) {
    (Bytes::from_static(b"\0"), Bytes::from_static(b"\0"))
}

impl Driver<'_> {
    async fn script(&mut self, script: &[Request], has_users: bool) -> Result<(), Difference> {
        if has_users {
            self.remove_users().await?;
        }
        self.clean().await?;
        for request in script {
            let request = request.resolve(&self.context);
            self.step(request).await?;
        }
        self.settle().await?;
        self.become_root().await?;
        let (key, range_end) = everything();
        self.exchange(Request::Range(pb::RangeRequest { key, range_end, ..Default::default() })).await?;
        self.exchange(Request::Leases).await?;
        if has_users {
            self.admin(AdminRequest::AuthStatus(pb::AuthStatusRequest {})).await?;
        }
        self.step(Request::HashKv(pb::HashKvRequest { revision: 0 })).await
    }

    async fn admin(&mut self, request: AdminRequest) -> Result<Reply, Difference> {
        self.exchange(Request::Admin(request)).await
    }

    fn call_as(&mut self, caller: Caller) {
        self.caller = caller;
        self.pair.left.call_as(caller);
        self.pair.right.call_as(caller);
    }

    /// Switches to root for subsequent requests, logging in first if necessary. Returns the previous caller.
    async fn become_root(&mut self) -> Result<Caller, Difference> {
        let caller = self.caller;
        if self.auth_enabled {
            let name = ROOT.into();
            let password = PASSWORD.into();
            self.admin(AdminRequest::Authenticate(pb::AuthenticateRequest { name, password })).await?;
            self.call_as(Caller::User(ROOT));
        }
        Ok(caller)
    }

    /// Disables authentication, and deletes the users and roles of earlier scripts.
    async fn remove_users(&mut self) -> Result<(), Difference> {
        self.admin(AdminRequest::AuthStatus(pb::AuthStatusRequest {})).await?;
        if self.auth_enabled {
            self.become_root().await?;
            self.admin(AdminRequest::AuthDisable(pb::AuthDisableRequest {})).await?;
            self.call_as(Caller::Anonymous);
        }
        if let Reply::Admin(reply) = self.admin(AdminRequest::UserList(pb::AuthUserListRequest {})).await?
            && let AdminReply::UserList(list) = *reply
        {
            for name in list.users {
                self.admin(AdminRequest::UserDelete(pb::AuthUserDeleteRequest { name })).await?;
            }
        }
        if let Reply::Admin(reply) = self.admin(AdminRequest::RoleList(pb::AuthRoleListRequest {})).await?
            && let AdminReply::RoleList(list) = *reply
        {
            for role in list.roles {
                self.admin(AdminRequest::RoleDelete(pb::AuthRoleDeleteRequest { role })).await?;
            }
        }
        Ok(())
    }

    /// Deletes all keys and leases on both servers, and checks that their states are equal.
    async fn clean(&mut self) -> Result<(), Difference> {
        let (key, range_end) = everything();
        self.exchange(Request::DeleteRange(pb::DeleteRangeRequest { key, range_end, prev_kv: false }))
            .await?;
        if let Reply::Leases(response) = self.exchange(Request::Leases).await? {
            for lease in response.leases {
                self.exchange(Request::Revoke(pb::LeaseRevokeRequest { id: lease.id })).await?;
            }
        }
        self.swept().await?;
        self.exchange(Request::HashKv(pb::HashKvRequest { revision: 0 })).await?;
        Ok(())
    }

    /// Waits until compacted revisions are deleted, because they affect etcd's hash if there are no live keys. A
    /// compaction request with `physical` set waits for all running compactions, even if the request itself is
    /// rejected.
    async fn swept(&mut self) -> Result<(), Difference> {
        if std::mem::take(&mut self.sweeping) {
            let caller = self.become_root().await?;
            self.exchange(Request::Compact(pb::CompactionRequest { revision: -1, physical: true })).await?;
            self.call_as(caller);
        }
        Ok(())
    }

    /// Executes one request of the script, after any steps that it requires.
    async fn step(&mut self, request: Request) -> Result<(), Difference> {
        match &request {
            Request::Settle => return self.settle().await,
            Request::CallAs(caller) => {
                self.call_as(*caller);
                return self.record(request, Reply::Skipped, Reply::Skipped).map(|_| ());
            }
            Request::RangeStream(_) if self.context.reference < [3, 7, 0] => return Ok(()),
            // etcd 3.4 cancels a watcher with a negative start revision only if the store has been compacted.
            Request::Watch { create, .. } if create.start_revision < 0 => {
                if self.context.compacted > 0 {
                    self.exchange(request).await?;
                }
                return Ok(());
            }
            Request::HashKv(hash) => {
                let at = if hash.revision == 0 { self.context.revision } else { hash.revision };
                // Versions of etcd differ in whether a key that was recreated at this revision counts as live.
                if self.context.recreating.contains(&at) {
                    return Ok(());
                }
                self.swept().await?;
            }
            // etcd 3.7 loses a key that was deleted and recreated at the compacted revision, and exits when the key
            // is read.
            Request::Compact(compact) if self.context.recreating.contains(&compact.revision) => return Ok(()),
            Request::Watch { stream, create } => return self.watch(*stream, create.clone()).await,
            Request::Compact(_) if self.watchers.values().any(Watcher::needs_history) => {
                self.settle().await?
            }
            Request::Cancel { stream, watch_id } => {
                let id = (*stream, *watch_id);
                if !self.taken.contains(&id) {
                    let (left, right) = tokio::join!(
                        self.pair.left.cancel_unknown(id.0, id.1),
                        self.pair.right.cancel_unknown(id.0, id.1)
                    );
                    return self.record(request, left, right).map(|_| ());
                }
                if self.watchers.contains_key(&id) {
                    self.settle().await?;
                }
                self.taken.remove(&id);
                self.watchers.remove(&id);
            }
            Request::Progress { stream } => {
                self.settle().await?;
                if !self.can_progress(*stream) {
                    return Ok(());
                }
            }
            _ => {}
        }
        self.exchange(request).await.map(|_| ())
    }

    /// Returns whether a progress response is guaranteed: all watchers of the stream are live, and none starts
    /// after the current revision.
    fn can_progress(&self, stream: StreamIndex) -> bool {
        let mut live = self.watchers.iter().filter(|(id, _)| id.0 == stream).peekable();
        let dead = |id: &&(StreamIndex, i64)| id.0 == stream && !self.watchers.contains_key(id);
        live.peek().is_some()
            && live.all(|(_, watcher)| watcher.start_revision <= self.context.revision)
            && self.taken.iter().find(dead).is_none()
    }

    async fn watch(&mut self, stream: StreamIndex, create: pb::WatchCreateRequest) -> Result<(), Difference> {
        let reply = self.exchange(Request::Watch { stream, create: create.clone() }).await?;
        let Reply::Watched(logs) = reply else { return Ok(()) };
        for log in logs.iter().filter(|log| log.items.iter().any(is_created)) {
            let filtered = |filter: FilterType| create.filters.contains(&i32::from(filter));
            let watcher = Watcher {
                key: if create.key.is_empty() { Bytes::from_static(b"\0") } else { create.key.clone() },
                range_end: create.range_end.clone(),
                no_put: filtered(FilterType::Noput),
                no_delete: filtered(FilterType::Nodelete),
                start_revision: create.start_revision,
                prev_kv: create.prev_kv,
                behind: create.start_revision != 0 && create.start_revision <= self.context.revision,
            };
            self.watchers.insert((stream, log.watch_id), watcher);
            self.taken.insert((stream, log.watch_id));
        }
        Ok(())
    }

    /// Waits until every watcher has received all events, and compares the received events.
    async fn settle(&mut self) -> Result<(), Difference> {
        if self.watchers.is_empty() {
            return Ok(());
        }
        let caller = self.become_root().await?;
        let keys: BTreeSet<Bytes> = self.watchers.values().map(|watcher| watcher.key.clone()).collect();
        let put = |key: Bytes| {
            op(Op::RequestPut(pb::PutRequest { key, value: "settle".into(), ..Default::default() }))
        };
        let after_put = self.cause_events(keys.into_iter().map(put).collect()).await?;
        // Watchers that filter out puts receive a deletion instead.
        let deaf = |watcher: &&Watcher| watcher.no_put && !watcher.no_delete;
        let deleted: BTreeSet<Bytes> =
            self.watchers.values().filter(deaf).map(|watcher| watcher.key.clone()).collect();
        let delete =
            |key: Bytes| op(Op::RequestDeleteRange(pb::DeleteRangeRequest { key, ..Default::default() }));
        let after_delete = self.cause_events(deleted.iter().cloned().map(delete).collect()).await?;

        self.call_as(caller);

        let target = |watcher: &Watcher| match (watcher.no_put, watcher.no_delete) {
            (true, true) => 0,
            (_, false) if deleted.iter().any(|key| watcher.covers(key)) => after_delete,
            _ => after_put,
        };
        let mut targets: Vec<(StreamIndex, i64, i64)> = Vec::new();
        for ((stream, watch_id), watcher) in &self.watchers {
            let revision = target(watcher);
            if watcher.start_revision <= revision {
                targets.push((*stream, *watch_id, revision));
            }
        }
        tokio::join!(self.pair.left.reach(&targets), self.pair.right.reach(&targets));
        let left = self.pair.left.take_watched();
        let right = self.pair.right.take_watched();
        let pair = &self.pair;
        self.watchers.retain(|(stream, watch_id), _| !pair.left.canceled(*stream, *watch_id));
        self.watchers.values_mut().for_each(|watcher| watcher.behind = false);
        self.record(Request::Settle, Reply::Watched(left), Reply::Watched(right)).map(|_| ())
    }

    /// Executes writes whose only purpose is to cause events. Returns their revision.
    async fn cause_events(&mut self, ops: Vec<pb::RequestOp>) -> Result<i64, Difference> {
        if ops.is_empty() {
            return Ok(self.context.revision);
        }
        self.exchange(Request::Txn(pb::TxnRequest { success: ops, ..Default::default() })).await?;
        Ok(self.context.revision)
    }

    /// Sends a request to both servers concurrently and compares the answers. Returns the left one.
    async fn exchange(&mut self, request: Request) -> Result<Reply, Difference> {
        let (left, right) = tokio::join!(self.pair.left.send(&request), self.pair.right.send(&request));
        self.record(request, left, right)
    }

    fn record(&mut self, request: Request, left: Reply, mut right: Reply) -> Result<Reply, Difference> {
        if let Some(mutation) = self.mutation {
            mutation.corrupt(&mut right);
        }
        let verdict = compare::compare_replies(&request, &self.context, &left, &right);
        let is_left_stale = matches!(&verdict, Verdict::Same(known) if known.contains(&HASH_OF_REVISION_0));
        self.learn(&request, if is_left_stale { &right } else { &left });
        self.run.exchanges.push(Exchange { request, left: left.clone(), right });
        match verdict {
            Verdict::Same(known) => {
                for name in known {
                    *self.run.known.entry(name).or_default() += 1;
                }
                Ok(left)
            }
            Verdict::Different => Err(Difference),
        }
    }

    /// Updates the context from an answer.
    fn learn(&mut self, request: &Request, reply: &Reply) {
        let context = &mut self.context;
        if let Some(header) = reply.header() {
            context.revision = context.revision.max(header.revision);
        }
        match (request, reply) {
            (Request::Put(put), Reply::Put(_)) => {
                context.written.insert(put.key.to_vec(), context.revision);
            }
            (Request::Txn(txn), Reply::Txn(response)) => {
                let ops = if response.succeeded { &txn.success } else { &txn.failure };
                if may_recreate(ops) {
                    context.recreating.insert(context.revision);
                }
                for op in ops {
                    if let Some(Op::RequestPut(put)) = &op.request {
                        context.written.insert(put.key.to_vec(), context.revision);
                    }
                }
            }
            (Request::Compact(compact), Reply::Compact(_)) => {
                context.compacted = compact.revision;
                self.sweeping |= !compact.physical;
            }
            (Request::HashKv(pb::HashKvRequest { revision: 0 }), Reply::HashKv(hash)) => {
                context.compacted = hash.compact_revision.max(0);
            }
            (Request::Campaign(_), Reply::Campaign(response)) => {
                if let Some(leader) = &response.leader {
                    context.campaigned.insert(leader.key.to_vec(), leader.rev);
                }
            }
            (_, Reply::Admin(reply)) => match &**reply {
                AdminReply::AuthStatus(status) => self.auth_enabled = status.enabled,
                AdminReply::AuthEnable(_) => self.auth_enabled = true,
                AdminReply::AuthDisable(_) => self.auth_enabled = false,
                _ => {}
            },
            _ => {}
        }
    }
}
