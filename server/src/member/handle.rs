//! [`NodeHandle`], the only interface through which the API layer reaches the member.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use folkmoot_core::auth::Caller;
use folkmoot_core::codec::kv::{decode_put, decode_txn};
use folkmoot_core::command::{Command, Kind};
use folkmoot_core::error::{Error, Failure};
use folkmoot_core::limits::RESPONSE_BYTES_MAX;
use folkmoot_core::mvcc::Reader;
use folkmoot_core::node::{Input, Renewal, Reply, Slot};
use folkmoot_core::stamp::Stamp;
use folkmoot_core::types::{ClusterId, Instant64, LeaseId, MemberId};
use folkmoot_proto::etcdserverpb::{LeaseTimeToLiveResponse, ResponseHeader};
use folkmoot_proto::folkmootpb::BackUpResponse;
use folkmoot_storage::{DamagedPart, DataDir, DirIdentity, EngineSlot};
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedMutexGuard, oneshot, watch};

use super::damage::{DamageTracker, Unreadable};
use super::inbox::Inbox;
use super::published::Published;
use super::read_batcher::ReadBatcher;
use super::reply_queue::{ReplyQueue, WaitEnd, submit};
use super::space::{Delay, SMALL_WRITE_BYTES, Space};
use super::storage_thread::StorageHandle;
use super::tasks::{FatalHandler, spawn_task};
use super::timeout::TimedOutWrite;
use super::work::Work;
use crate::auth::managed::count_without_subjects;
use crate::auth::{Authenticator, Decision, revision_of};
use crate::config::{ClientLimits, Settings};
use crate::counters::{Metrics, RuntimeMetrics};
use crate::limits::{
    Budgets, CommitTimer, Limit, Owner, RequestContext, StageTimer, Turn, current_usage,
    despite_cancellation, exceeded, limited,
};
use crate::member::peer::Peers;
use crate::member::watch::{HubHandle, WakeQueue, WatchStream};
use crate::wire::CallError;

/// A command up to this cost leaves the write queue when its call is cancelled. This saves an allocation per write.
const SMALL_COMMAND_BYTES: usize = 4096;
/// Number of keys of a lease above which their list is a large response.
const LIGHT_LEASE_KEYS_MAX: usize = 1000;
/// Placeholder keys for the commands that have none. They select a share of the write queue.
const KEY_OF_LEASE_COMMANDS: &[u8] = b"\0leases/";
const KEY_OF_OTHER_COMMANDS: &[u8] = b"\0others/";
/// Pause before the backlog of the watch hub or the engine is checked again.
const BACKLOG_PAUSE: Duration = Duration::from_millis(5);

/// Receives the result of a full backup that a client has requested.
pub type BackupRequest = oneshot::Sender<Result<BackUpResponse, String>>;

/// State shared by all handles of one member. The accessors of [`NodeHandle`] describe its parts.
pub(super) struct Shared {
    /// The damage that this member has found.
    pub damage: Arc<DamageTracker>,
    pub(super) identity: DirIdentity,
    pub(super) settings: Settings,
    pub(super) published: Arc<Published>,
    pub(super) reader: Reader,
    pub(super) authenticator: Arc<Authenticator>,
    pub(super) dir: Arc<DataDir>,
    pub(super) engine: Arc<EngineSlot>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) storage: StorageHandle,
    pub(super) hub: HubHandle,
    /// Bytes that may wait for the hub, or for the engine, before new writes wait.
    pub(super) backlog_bytes_max: usize,
    pub(super) wake_queues: Vec<Arc<WakeQueue>>,
    pub(super) budgets: Budgets,
    pub(super) space: Option<Space>,
    pub(super) backup_requests: Mutex<Vec<BackupRequest>>,
    pub(super) inbox: Arc<Inbox>,
    pub(super) peers: Peers,
    pub(super) fatal_handler: FatalHandler,
    pub(super) leaderless: watch::Receiver<bool>,
    pub(super) stopping: watch::Receiver<bool>,
}

/// A per-runtime handle to the member. Cheap to clone. Use it only on its own tokio runtime, because that runtime's
/// tasks deliver the replies.
#[derive(Clone)]
pub struct NodeHandle {
    shared: Arc<Shared>,
    reply_queue: Arc<ReplyQueue>,
    wake_queue: Arc<WakeQueue>,
    reads: Arc<ReadBatcher>,
    /// Notified when this runtime has added a request to the core's inbox.
    requested: Arc<Notify>,
    metrics: Arc<RuntimeMetrics>,
}

impl NodeHandle {
    /// Creates the handle of one runtime: `reply_queue` delivers its replies, `wake_queue` wakes its watch streams.
    pub(super) fn new(shared: Arc<Shared>, reply_queue: Arc<ReplyQueue>, wake_queue: Arc<WakeQueue>) -> Self {
        let metrics = shared.metrics.add_runtime();
        let replies = Arc::clone(&reply_queue);
        let inbox = Arc::clone(&shared.inbox);
        let reads = Arc::new(ReadBatcher::new(replies, inbox, Arc::clone(&metrics)));
        Self { shared, reply_queue, wake_queue, reads, requested: Arc::default(), metrics }
    }

    /// Spawns the tasks that serve this handle. Call it once, on the handle's runtime.
    pub fn spawn_tasks(&self) {
        let fatal = self.fatal_handler();
        let timeout = self.settings().request_timeout;
        spawn_task("replies", fatal, Arc::clone(&self.reply_queue).deliver());
        spawn_task("timeouts", fatal, Arc::clone(&self.reply_queue).expire(timeout));
        spawn_task("reads", fatal, Arc::clone(&self.reads).work());

        // This task runs after the tasks that are already runnable, so their requests share one wake-up, one log entry
        // and one sync.
        let requested = Arc::clone(&self.requested);
        let inbox = Arc::clone(&self.shared.inbox);
        spawn_task("core-wakes", fatal, async move {
            loop {
                requested.notified().await;
                inbox.wake();
            }
        });

        spawn_task("watch-wakes", fatal, Arc::clone(&self.wake_queue).deliver());
    }

    /// Returns the cluster id.
    pub fn cluster_id(&self) -> ClusterId {
        self.shared.identity.cluster_id
    }

    /// Returns this member's id.
    pub fn member_id(&self) -> MemberId {
        self.shared.identity.member_id
    }

    /// Returns the settings of the server.
    pub fn settings(&self) -> &Settings {
        &self.shared.settings
    }

    /// Returns the limits for clients.
    pub fn limits(&self) -> &ClientLimits {
        &self.shared.budgets.connections.limits
    }

    /// Returns the published status of the member.
    pub fn status(&self) -> &Published {
        &self.shared.published
    }

    /// Returns a reader of the published key space.
    pub fn reader(&self) -> &Reader {
        &self.shared.reader
    }

    /// Returns the counters of this runtime.
    pub fn metrics(&self) -> &Arc<RuntimeMetrics> {
        &self.metrics
    }

    /// Returns the counters of the member.
    pub fn counters(&self) -> &Metrics {
        &self.shared.metrics
    }

    /// Returns the resources that clients share.
    pub fn budgets(&self) -> &Budgets {
        &self.shared.budgets
    }

    /// Returns the state of `--compact-near-quota`; `None` if that is off.
    pub fn space(&self) -> Option<&Space> {
        self.shared.space.as_ref()
    }

    /// Returns the size of the database, with the rows that wait for the engine.
    pub fn database_bytes(&self) -> u64 {
        self.status().engine_total_bytes() + self.storage().backlog().size_bytes()
    }

    /// Returns the requests that wait for the next full backup. The limit of calls bounds their number.
    pub fn backup_requests(&self) -> &Mutex<Vec<BackupRequest>> {
        &self.shared.backup_requests
    }

    /// Returns the engine, for metrics and sizes.
    pub fn engine(&self) -> &EngineSlot {
        &self.shared.engine
    }

    /// Returns the handle of the watch hub's thread.
    pub fn hub(&self) -> &HubHandle {
        &self.shared.hub
    }

    /// Returns the transport to the other members.
    pub fn peers(&self) -> &Peers {
        &self.shared.peers
    }

    /// Returns the handler that stops the server when the member fails.
    pub fn fatal_handler(&self) -> &FatalHandler {
        &self.shared.fatal_handler
    }

    /// Returns the number of events that wait for a watch stream to send them.
    pub fn pending_events(&self) -> u64 {
        self.shared.wake_queues.iter().map(|queue| queue.pending_events()).sum()
    }

    /// Passes an input to the core that has no reply.
    pub fn notify_core(&self, input: Input) {
        self.shared.inbox.complete(input);
    }

    /// Returns a response header with the cluster id, member id and current term, but no revision.
    pub fn bare_header(&self) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.cluster_id().0,
            member_id: self.member_id().0,
            revision: 0,
            raft_term: self.status().term(),
        }
    }

    /// Returns a response header with this revision.
    pub fn header(&self, revision: i64) -> Option<ResponseHeader> {
        Some(ResponseHeader { revision, ..self.bare_header() })
    }

    /// Returns a response header with the store's current revision.
    pub fn header_now(&self) -> Option<ResponseHeader> {
        self.header(self.reader().revision())
    }

    /// Returns the authenticator, which checks credentials and read permissions.
    pub fn authenticator(&self) -> &Authenticator {
        &self.shared.authenticator
    }

    /// Returns the data directory, which is locked for as long as any handle exists.
    pub fn data_dir(&self) -> &DataDir {
        &self.shared.dir
    }

    /// Returns the handle of the storage thread.
    pub fn storage(&self) -> &StorageHandle {
        &self.shared.storage
    }

    /// Acquires the lock that serializes calls that read or rewrite the whole store.
    pub async fn lock_whole_store(&self) -> OwnedMutexGuard<()> {
        Arc::clone(&self.shared.budgets.whole_store).lock_owned().await
    }

    /// Opens a watch stream.
    pub fn watch(&self) -> WatchStream {
        let stream = WatchStream::open(self.shared.hub.clone(), Arc::clone(&self.wake_queue));
        // The member may have ended its streams since it admitted this call.
        if self.status().out_of_service().is_some() {
            self.shared.hub.end_all();
        }
        stream
    }

    /// Returns a flag that is true once this member has had no leader for a while. It is used to end streams that
    /// require a leader.
    pub fn leaderless(&self) -> watch::Receiver<bool> {
        self.shared.leaderless.clone()
    }

    /// Returns a flag that turns true when the server stops serving. It is used to end open streams.
    pub fn stopping(&self) -> watch::Receiver<bool> {
        self.shared.stopping.clone()
    }

    /// Returns the damage that this member has found, and its repairs.
    pub fn damage(&self) -> &DamageTracker {
        &self.shared.damage
    }

    /// Converts a failed read into an error for the client. Damage is recorded, and any other fatal failure stops the
    /// server.
    pub fn failed(&self, failure: Failure) -> CallError {
        let fatal = match failure {
            Failure::Request(error) => return error.into(),
            Failure::Fatal(fatal) => fatal,
        };
        let Some(unreadable) = Unreadable::new(DamagedPart::of(&fatal), &fatal) else {
            self.shared.fatal_handler.fail("read", &fatal);
            self.shared.inbox.close();
            return Error::Stopped.into();
        };

        // A read from before a quarantine may end after the repair has replaced its database.
        let is_quarantined = self.status().corrupt();
        if !is_quarantined {
            self.damage().found_unreadable(&unreadable);
        }
        // Not `OutOfService`, which promises that nothing was done: this may be the response to a write.
        let others_serve = is_quarantined || self.damage().refuses_clients();
        if others_serve { Error::Stopped.into() } else { Error::Corrupt.into() }
    }

    /// Replicates a command on behalf of `caller` and returns its result once it is applied on this member. Every
    /// member checks the caller's permissions when it applies the command.
    ///
    /// # Errors
    /// The command's own error; `TooManyRequests` if too much work is pending; `Stopped`. After `Timeout` or
    /// `DeadlineExceeded` the command may still take effect.
    pub async fn propose(&self, caller: &Caller, command: Command) -> Result<Reply, CallError> {
        // These commands have no key, so a placeholder selects their share of the write queue.
        let is_lease = matches!(command.kind, Kind::LeaseGrant | Kind::LeaseRevoke);
        let key = if is_lease { KEY_OF_LEASE_COMMANDS } else { KEY_OF_OTHER_COMMANDS };
        let is_revoke = command.kind == Kind::LeaseRevoke;

        let reply = self.propose_for_key(caller, key, Work::default(), command).await?;

        // Return the share of `--max-leases` that a grant takes in `check_count`.
        if is_revoke {
            self.shared.budgets.leases.lock().release(&Owner::current());
        }
        Ok(reply)
    }

    /// Like [`Self::propose`]. In the write queue, the command counts against the share of the prefix of `key`, with
    /// its size and its `work`.
    pub async fn propose_for_key(
        &self,
        caller: &Caller,
        key: &[u8],
        mut work: Work,
        mut command: Command,
    ) -> Result<Reply, CallError> {
        let arrived = Instant::now();
        loop {
            // A command that exceeds its allowance of work has no effect, and is proposed again with a larger one.
            let retry = work.raised().map(|work| (work, command.clone()));
            let result = self.propose_once(caller, key, work, command, arrived).await;
            match retry {
                Some((raised_work, same_command)) if exceeded_allowance(&result) => {
                    work = raised_work;
                    command = same_command;
                }
                _ => return result,
            }
        }
    }

    /// Makes one attempt at a command: admits it, replicates it, and audits the result unless another attempt follows.
    async fn propose_once(
        &self,
        caller: &Caller,
        key: &[u8],
        work: Work,
        mut command: Command,
        arrived: Instant,
    ) -> Result<Reply, CallError> {
        command.allowance_bytes = work.allowance_bytes();
        // Skip logins: `Authenticate` audits them itself, including those that fail before they are proposed.
        let is_audited = self.authenticator().audit().is_some() && command.kind != Kind::Login;
        let decision = is_audited.then(|| Decision::of_command(&command));

        let cost_bytes = command.body.len() + work.estimated_bytes;
        let turn = match self.admit(caller, key, cost_bytes, &command, arrived).await {
            Ok(turn) => turn,
            Err(error) => return self.audited(caller, decision, Err(error)),
        };

        let is_small = cost_bytes <= SMALL_COMMAND_BYTES && !work.needs_allowance;
        // A small command without an audit record or a quota leaves nothing to finish after a cancellation.
        if !is_audited && is_small && !self.has_quotas() {
            return self.replicate(caller, command, arrived).await;
        }

        // The command takes effect even if its call is cancelled, so it must keep its turn and its room in quotas,
        // and be audited.
        let node = self.clone();
        let caller = caller.clone();
        despite_cancellation(async move {
            let _turn = turn;
            let result = node.replicate(&caller, command, arrived).await;
            let is_retried = exceeded_allowance(&result) && work.raised().is_some();
            if is_retried { result } else { node.audited(&caller, decision, result) }
        })
        .await
    }

    /// Writes the result of a command to the audit log, and returns it.
    fn audited(
        &self,
        caller: &Caller,
        decision: Option<Decision>,
        result: Result<Reply, CallError>,
    ) -> Result<Reply, CallError> {
        let Some(audit) = self.authenticator().audit() else { return result };
        let Some(decision) = decision else { return result };

        let decision = match &result {
            Ok(reply) => {
                // A transaction's reply has no revision until its values are loaded, so log the store's revision as
                // an upper bound.
                let revision = revision_of(reply).unwrap_or_else(|| self.reader().revision());
                decision.with_outcome(Ok(revision))
            }
            Err(error) => decision.with_failure(&crate::wire::status(error.clone())),
        };
        audit.record(caller, decision);
        result
    }

    /// Checks a command against the limits of this member, and waits for its turn in the write queue. Returns the turn
    /// to hold until it is applied; `None` for the member's own commands, which no limit applies to.
    async fn admit(
        &self,
        caller: &Caller,
        key: &[u8],
        cost_bytes: usize,
        command: &Command,
        arrived: Instant,
    ) -> Result<Option<Turn>, CallError> {
        if *caller == Caller::Member {
            return Ok(None);
        }

        self.check_sizes(command)?;

        // Reject anonymous commands now. They would be denied at apply time, but only after every member had written
        // them to disk.
        if *caller == Caller::Anonymous && command.kind != Kind::Login && self.authenticator().is_enabled() {
            self.read_index().await?;
            self.authenticator().check_user(caller)?;
        }

        self.check_count(command.kind)?;

        let latest = self.latest_start(arrived);
        let mut was_paced = false;
        let turn = loop {
            // The space is checked last, because the writes ahead in the queue use it up.
            let mut turn = self.wait_for_turn(key, cost_bytes, latest).await?;
            if cost_bytes > SMALL_WRITE_BYTES && self.engine_is_behind() {
                // Leave the write window to small writes while this one waits.
                drop(turn);
                turn = Box::pin(self.wait_for_engine(key, cost_bytes, latest)).await?;
            }

            // With `--compact-near-quota`, a put near the quota may have to wait for room, or be slowed down once.
            let Some(space) = self.space() else { break turn };
            let Some(delay) = space.delay(self, cost_bytes, was_paced) else { break turn };
            let is_put = puts_any(command, &|_| true);
            if !is_put {
                break turn;
            }

            // Wait outside the write window, and then queue again.
            drop(turn);
            Box::pin(space.wait(self, delay, cost_bytes, latest)).await?;
            was_paced |= delay == Delay::Pace;
        };

        self.check_memory(command)?;
        Ok(Some(turn))
    }

    /// Returns the time after which a write is rejected instead of proposed. A write that started just before its
    /// deadline would time out with an unknown outcome.
    pub(super) fn latest_start(&self, arrived: Instant) -> Instant {
        arrived + self.settings().request_timeout * 3 / 4
    }

    /// Rejects a command that is too large, or that puts a key that is too long.
    fn check_sizes(&self, command: &Command) -> Result<(), CallError> {
        if command.body.len() > self.settings().config.max_request_bytes {
            limited(Limit::RequestBytes);
            return Err(Error::RequestTooLarge.into());
        }

        let key_bytes_max = self.limits().key_bytes();
        // The first test saves decoding a command that is too short to hold such a key.
        if command.body.len() > key_bytes_max && puts_any(command, &|key| key.len() > key_bytes_max) {
            limited(Limit::KeyBytes);
            return Err(CallError::KeyTooLong(key_bytes_max));
        }
        Ok(())
    }

    /// Rejects new keys and leases while memory is low.
    fn check_memory(&self, command: &Command) -> Result<(), CallError> {
        if !self.status().memory_low() {
            return Ok(());
        }

        let is_new_key = |key: &[u8]| !self.reader().has_key(key);
        if command.kind == Kind::LeaseGrant || puts_any(command, &is_new_key) {
            let memory_bytes = usize::try_from(self.limits().memory_bytes).unwrap_or(usize::MAX);
            return Err(exceeded(Limit::Memory, memory_bytes));
        }
        Ok(())
    }

    /// Waits for a turn in the write queue, and then while the watch hub is behind. Returns `TooManyRequests` if the
    /// owner's share of the queue is used up, or at `latest`.
    async fn wait_for_turn(&self, key: &[u8], cost_bytes: usize, latest: Instant) -> Result<Turn, Error> {
        let Some(mut turn) = self.shared.budgets.writes.enter(key, cost_bytes) else {
            limited(Limit::PendingRequests);
            return Err(Error::TooManyRequests);
        };

        let hub_is_behind = || self.shared.hub.backlog_bytes() > self.shared.backlog_bytes_max;
        if turn.is_queued() || hub_is_behind() {
            let started = async {
                turn.started().await;
                while hub_is_behind() {
                    tokio::time::sleep(BACKLOG_PAUSE).await;
                }
            };
            if tokio::time::timeout_at(latest.into(), started).await.is_err() {
                limited(Limit::WriteWindow);
                return Err(Error::TooManyRequests);
            }
        }
        Ok(turn)
    }

    /// Returns whether the engine's backlog is more than half full. The rest is left to small writes, because a full
    /// backlog stops all commands.
    fn engine_is_behind(&self) -> bool {
        self.storage().backlog().size_bytes() > self.shared.backlog_bytes_max as u64 / 2
    }

    /// Like [`Self::wait_for_turn`], but first waits for the engine, outside the write window.
    async fn wait_for_engine(&self, key: &[u8], cost_bytes: usize, latest: Instant) -> Result<Turn, Error> {
        let caught_up = async {
            // Large writes wait for the engine in a fair queue of their own.
            let mut large_write_turn = self.shared.budgets.large_writes.enter(key, cost_bytes)?;
            large_write_turn.started().await;

            loop {
                while self.engine_is_behind() {
                    tokio::time::sleep(BACKLOG_PAUSE).await;
                }
                // The write ahead of this one may fill the backlog again.
                let turn = self.wait_for_turn(key, cost_bytes, latest).await.ok()?;
                if !self.engine_is_behind() {
                    return Some(turn);
                }
            }
        };

        let Ok(Some(turn)) = tokio::time::timeout_at(latest.into(), caught_up).await else {
            limited(Limit::WriteWindow);
            return Err(Error::TooManyRequests);
        };
        Ok(turn)
    }

    fn has_quotas(&self) -> bool {
        !self.settings().config.prefix_quotas.is_empty()
    }

    /// Reserves room in the prefix quotas, passes an admitted command to the core, and waits until it is applied. The
    /// request timeout counts from `arrived`.
    async fn replicate(
        &self,
        caller: &Caller,
        command: Command,
        arrived: Instant,
    ) -> Result<Reply, CallError> {
        let _reservation = match self.has_quotas() {
            true => Box::pin(super::prefix_quotas::reserve(self, caller, &command, arrived)).await?,
            false => None,
        };

        // While authentication is disabled, commands have no caller.
        let mut command = match self.authenticator().is_enabled() {
            true => command.by(caller.clone()),
            false => command,
        };
        // Every client gets an address: a deletion without one counts as the expiry of a lease.
        command.address = RequestContext::with(RequestContext::propose)
            .map(|address| address.unwrap_or(Stamp::NO_IP_ADDRESS));

        let since = Instant::now();
        let _timer = CommitTimer::start(&self.shared.metrics, since);
        let counted = self.metrics.proposal(command.kind, since);
        let result = self.submit(arrived, |slot| Input::Propose { slot, command }).await;
        if !matches!(result, Err(WaitEnd::Expired)) {
            counted.answered(result.is_ok());
        }

        match result {
            Ok(reply) => Ok(reply),
            Err(WaitEnd::Failed(error)) => Err(CallError::Request(error)),
            Err(WaitEnd::Expired) if self.status().leader().is_none() => Err(CallError::DeadlineExceeded),
            Err(WaitEnd::Expired) => Err(CallError::Request(self.timeout_of(since))),
        }
    }

    /// Rejects a new lease, user or role if the store has too many. The check cannot run at apply time, because members
    /// may have different limits and would diverge. Concurrent requests can therefore all pass the check and together
    /// exceed the limit.
    fn check_count(&self, kind: Kind) -> Result<(), CallError> {
        let (limit, count, max) = match kind {
            Kind::LeaseGrant => (Limit::Leases, self.status().counts().leases, self.limits().leases),
            Kind::UserAdd => {
                (Limit::Users, count_without_subjects(&self.authenticator().load()), self.limits().users)
            }
            Kind::RoleAdd => (Limit::Roles, self.authenticator().load().roles().count(), self.limits().roles),
            _ => return Ok(()),
        };

        let has_room = match kind {
            Kind::LeaseGrant => self.shared.budgets.leases.lock().take(&Owner::current(), count, max),
            _ => count < max,
        };
        if has_room { Ok(()) } else { Err(exceeded(limit, max)) }
    }

    /// Returns the timeout error for a write that has waited since `since`.
    fn timeout_of(&self, since: Instant) -> Error {
        let status = self.status();
        let wait = TimedOutWrite {
            since,
            leader: status.leader(),
            leader_since: status.leader_since(),
            election: Duration::from_millis(self.settings().config.election_ms),
        };
        wait.timeout(self.member_id(), &status.members(), |id| self.shared.peers.connected(id))
    }

    /// Waits until a read of the published state is linearizable.
    pub async fn read_index(&self) -> Result<(), CallError> {
        // A sole voter needs no ReadIndex round: nothing commits without it, and it publishes each write before
        // replying.
        if self.status().sole_leader() {
            return Ok(());
        }

        let _timer = StageTimer::start(|stages| &mut stages.quorum);
        in_time(self.reads.wait().await).map(|_| ())
    }

    /// Renews a lease. Returns its granted time to live in seconds and the renewal, or `None` if it does not exist.
    pub async fn lease_renew(
        &self,
        caller: &Caller,
        id: LeaseId,
    ) -> Result<Option<(i64, Renewal)>, CallError> {
        let caller = caller.clone();
        match self.submit_to_lessor(|slot| Input::LeaseRenew { slot, id, caller }).await? {
            Reply::LeaseRenewed { ttl, renewal, .. } => {
                let exists = ttl > 0;
                self.metrics.leases_renewed.add(u64::from(exists));
                Ok(exists.then_some((ttl, renewal)))
            }
            other => unreachable!("unexpected reply to a lease renewal: {other:?}"),
        }
    }

    /// Returns the remaining and granted time to live of a lease, and its keys if `keys` is set.
    pub async fn lease_time_to_live(
        &self,
        caller: &Caller,
        id: LeaseId,
        keys: bool,
    ) -> Result<LeaseTimeToLiveResponse, CallError> {
        let caller = caller.clone();
        match self.submit_to_lessor(|slot| Input::LeaseTimeToLive { slot, id, keys, caller }).await? {
            Reply::LeaseTimeToLive { ttl, granted_ttl, keys, revision } => {
                if keys.len() > LIGHT_LEASE_KEYS_MAX {
                    // The set is shared with the state only until that changes.
                    let _charge = current_usage().charge(keys.len() * size_of::<Bytes>());
                    self.budgets().large_response(RESPONSE_BYTES_MAX).await;
                }

                let keys = keys.iter().cloned().collect();
                Ok(LeaseTimeToLiveResponse {
                    header: self.header(revision),
                    id: id.get(),
                    ttl,
                    granted_ttl,
                    keys,
                })
            }
            other => unreachable!("unexpected reply to a lease time-to-live request: {other:?}"),
        }
    }

    /// Returns the leases stored by this member, each with its expiry time, and the revision.
    pub async fn lease_list(
        &self,
        caller: &Caller,
    ) -> Result<(Arc<Vec<(Instant64, LeaseId)>>, i64), CallError> {
        let caller = caller.clone();
        match self.submit_with_timeout(|slot| Input::LeaseList { slot, caller }).await? {
            Reply::LeaseList { leases, revision } => Ok((leases, revision)),
            other => unreachable!("unexpected reply to a lease list request: {other:?}"),
        }
    }

    /// Moves leadership to `target`.
    pub async fn transfer_leader(&self, target: MemberId) -> Result<(), CallError> {
        match self.submit(Instant::now(), |slot| Input::TransferLeader { slot, target }).await {
            Ok(_) => Ok(()),
            Err(WaitEnd::Failed(error)) => Err(CallError::Request(error)),
            Err(WaitEnd::Expired) => Err(CallError::Request(Error::LeaderTransferTimeout)),
        }
    }

    /// If this member is the leader, transfers leadership to the most suitable member.
    pub async fn step_down(&self) -> Result<(), CallError> {
        self.submit_with_timeout(|slot| Input::StepDown { slot }).await.map(|_| ())
    }

    async fn submit_with_timeout(&self, input: impl FnOnce(Slot) -> Input) -> Result<Reply, CallError> {
        in_time(self.submit(Instant::now(), input).await)
    }

    /// Sends a request that only the leader can answer. Returns `NoLeader`, as etcd does, if it times
    /// out without a leader.
    async fn submit_to_lessor(&self, input: impl FnOnce(Slot) -> Input) -> Result<Reply, CallError> {
        self.submit(Instant::now(), input).await.map_err(|end| match end {
            WaitEnd::Failed(error) => CallError::Request(error),
            WaitEnd::Expired if self.status().leader().is_none() => CallError::Request(Error::NoLeader),
            WaitEnd::Expired => CallError::Request(Error::Timeout),
        })
    }

    /// Sends a request to the core and waits for the reply. The request timeout counts from `since`. The task
    /// `core-wakes` wakes the core thread, once for many requests.
    async fn submit(&self, since: Instant, input: impl FnOnce(Slot) -> Input) -> Result<Reply, WaitEnd> {
        submit(&self.reply_queue, &self.shared.inbox, since, || self.requested.notify_one(), input).await
    }
}

/// Returns whether a command needed more [`Work`] than it was allowed, which the core reports as `ResponseTooLarge`.
fn exceeded_allowance(result: &Result<Reply, CallError>) -> bool {
    matches!(result, Err(CallError::Request(Error::ResponseTooLarge)))
}

/// Converts the end of a wait into the result of a call. An expired wait becomes `Timeout`.
fn in_time(result: Result<Reply, WaitEnd>) -> Result<Reply, CallError> {
    result.map_err(|end| match end {
        WaitEnd::Failed(error) => CallError::Request(error),
        WaitEnd::Expired => CallError::Request(Error::Timeout),
    })
}

/// Returns whether any branch of a command puts a key that matches.
fn puts_any(command: &Command, matches: &impl Fn(&[u8]) -> bool) -> bool {
    match command.kind {
        Kind::Put => decode_put(command.body.clone()).is_ok_and(|put| matches(&put.key)),
        Kind::Txn => decode_txn(command.body.clone()).is_ok_and(|txn| txn.puts_any(matches)),
        _ => false,
    }
}
