//! The replicated state machine: executes each command on the replicated state.

use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::meta::Applied;
use super::observer::ApplyObserver;
use crate::auth::{self, Auth, AuthReader, Call, Caller, Login, Logins};
use crate::cluster::{self, Alarm, Alarms, Members};
use crate::codec::{self, cluster::AlarmAction, lease::Grant};
use crate::command::{Command, Entry, Kind};
use crate::env::{Engine, Family, RowChange, WriteBatch};
use crate::error::{Error, Failure, Fatal};
use crate::event::EventBatch;
use crate::format::ENTRY_FORMAT_MIN;
use crate::lease::{self, Leases};
use crate::limits::{KEPT_RESPONSE_BYTES_MAX, WORK_BYTES_MAX};
use crate::mutant::mutant;
use crate::mvcc::{self, Rows, Store};
use crate::raft::{CommittedEntry, ConfState, MembershipChange, membership_payload};
use crate::reply::Reply;
use crate::revision_meta::RevisionMeta;
use crate::types::{ClientId, LeaseId, LogIndex, MemberId, Term};
use crate::write_id::WriteId;

/// A command with an id that was executed.
#[derive(Debug)]
pub struct AppliedWrite {
    /// Its id.
    pub id: WriteId,
    /// Its kind.
    pub kind: Kind,
    /// Whether it could be proposed with a larger allowance.
    pub has_limited_allowance: bool,
}

/// A consequence of an applied entry that the node must act on, in order.
#[derive(Debug)]
pub enum Effect {
    /// The response to a command.
    Reply {
        /// Member that accepted the command.
        origin: MemberId,
        /// Generation of that member: a counter that increases each time its process starts.
        generation: u64,
        /// Request number that the member assigned to the command.
        request: u64,
        /// The response.
        result: Result<Reply, Error>,
        /// Set if the command has an id.
        write: Option<Box<AppliedWrite>>,
    },
    /// A client of this member waits for a command that the leader has marked as skipped.
    Skipped {
        /// Request number that this member assigned to the command.
        request: u64,
        /// The command, which had no effect.
        command: Box<Command>,
    },
    /// Keys changed.
    Events(Arc<EventBatch>),
    /// The compacted revision advanced.
    Compacted(i64),
    /// This caller has granted a lease.
    LeaseGranted(LeaseId, Caller),
    /// The checkpoint of a lease was stored or cleared.
    LeaseCheckpointed(LeaseId),
    /// A lease ended.
    LeaseRevoked(LeaseId),
    /// Users, roles or permissions changed, or a login was revoked.
    AuthChanged,
    /// The user of an API token was deleted.
    TokenRevoked(Arc<str>),
    /// Members, alarms or the cluster version changed.
    ClusterChanged,
    /// An alarm was deactivated.
    AlarmOff(Alarm),
    /// The set of voters or learners changed. The node must apply the change to `raft`, whose configuration must then
    /// equal this `ConfState`.
    MembershipChanged(MembershipChange, ConfState),
    /// The first entry of a leader's term was applied.
    TermStarted(Term),
}

/// The replicated state of one member.
pub struct Machine {
    pub(super) store: Store,
    leases: Leases,
    pub(super) members: Members,
    alarms: Alarms,
    cluster_version: String,
    entry_format: u64,
    pub(super) auth: Arc<Auth>,
    pub(super) auth_reader: AuthReader,
    pub(super) logins: Logins,
    pub(super) applied: Applied,
    pub(super) rows: WriteBatch,
    pub(super) growths: u64,
    leases_ended: u64,
    /// See [`Self::keep_responses`].
    keeps_responses: bool,
    observer: Option<Box<dyn ApplyObserver>>,
}

impl Machine {
    /// Loads the state from the engine.
    pub fn load(engine: Arc<dyn Engine>, options: mvcc::Options) -> Result<Self, Fatal> {
        let applied = load_position(engine.as_ref())?;
        let auth = Arc::new(auth::rows::load(engine.as_ref())?);
        let mut store = Store::open(engine, applied.revision, applied.compact_revision, options)?;
        store.set_piece_bytes(crate::limits::PIECE_BYTES);
        let mut machine = Self {
            store,
            leases: Leases::new(),
            members: Members::default(),
            alarms: Alarms::default(),
            cluster_version: String::new(),
            entry_format: ENTRY_FORMAT_MIN,
            auth_reader: AuthReader::new(Arc::clone(&auth)),
            auth,
            logins: Logins::default(),
            applied,
            rows: WriteBatch::new(),
            growths: 0,
            leases_ended: 0,
            keeps_responses: false,
            observer: None,
        };
        machine.logins.load(machine.store.engine())?;
        machine.load_beside_keys()?;
        Ok(machine)
    }

    /// Reloads the state after a snapshot replaced the engine's rows. The key store, which has rejected reads since
    /// [`Store::close`](crate::mvcc::Store::close), then serves them again.
    pub fn reload(&mut self, options: mvcc::Options) -> Result<(), Fatal> {
        self.applied = load_position(self.store.engine())?;
        self.rows = WriteBatch::new();
        self.growths += 1;
        // Publish the new permissions before the new keys become readable.
        self.set_auth(auth::rows::load(self.store.engine())?);
        self.logins.load(self.store.engine())?;
        self.store.reopen(self.applied.revision, self.applied.compact_revision, options)?;
        self.load_beside_keys()
    }

    fn load_beside_keys(&mut self) -> Result<(), Fatal> {
        let engine = self.store.engine();
        let (members, alarms, cluster_version) = cluster::rows::load(engine)?;
        let entry_format = cluster::rows::load_entry_format(engine)?;
        let mut leases = Leases::load(engine)?;
        let mut orphan = None;
        self.store.for_each_leased(|id, key| {
            if mutant!("keys_of_leases_are_lost_at_a_restart") {
                return;
            }
            if leases.attach(id, key.clone()).is_err() {
                orphan = Some(id);
            }
        });
        if let Some(id) = orphan {
            return Err(Fatal::Damaged(format!("key attached to a lease that does not exist; lease={id}")));
        }
        self.members = members;
        self.alarms = alarms;
        self.cluster_version = cluster_version;
        self.entry_format = entry_format;
        self.leases = leases;
        Ok(())
    }

    /// Returns the position of the last applied entry: index, term, revision, hash.
    pub fn applied(&self) -> &Applied {
        &self.applied
    }

    /// Returns the key store.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Returns the key store mutably, so that the caller can update the store's unreplicated state (stored revision,
    /// cached values).
    pub fn store_mut(&mut self) -> &mut Store {
        &mut self.store
    }

    /// Returns the leases.
    pub fn leases(&self) -> &Leases {
        &self.leases
    }

    /// Returns the members.
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// Returns the active alarms.
    pub fn alarms(&self) -> &Alarms {
        &self.alarms
    }

    /// Returns the replicated cluster version; empty while undecided.
    pub fn cluster_version(&self) -> &str {
        &self.cluster_version
    }

    /// Returns the newest entry format that all members can read.
    pub fn entry_format(&self) -> u64 {
        self.entry_format
    }

    /// Returns the number of events that may have grown the store since this process started: space-consuming commands
    /// and installed snapshots. Not part of the replicated state.
    pub fn growths(&self) -> u64 {
        self.growths
    }

    /// Returns how many leases were revoked or have expired since this process started. Not part of the replicated
    /// state.
    pub fn leases_ended(&self) -> u64 {
        self.leases_ended
    }

    /// Builds the small responses of writes with ids even if no client waits, because a repeat may come later.
    pub fn keep_responses(&mut self) {
        self.keeps_responses = true;
    }

    /// Checks the permissions for a put, a deletion or a transaction, without executing it.
    pub fn permits_write(&self, command: &Command) -> Result<Result<(), Error>, Fatal> {
        let body = command.body.clone();
        let permits = |call: &Call<'_>| self.permits(&command.caller, call);
        Ok(match command.kind {
            Kind::Put => permits(&Call::Put(&codec::kv::decode_put(body)?)),
            Kind::DeleteRange => permits(&Call::DeleteRange(&codec::kv::decode_delete_range(body)?)),
            Kind::Txn => permits(&Call::Txn(&codec::kv::decode_txn(body)?)),
            _ => Err(Error::PermissionDenied),
        })
    }

    /// Reports all entries applied from now on to `observer`.
    pub fn observe(&mut self, observer: Box<dyn ApplyObserver>) {
        self.observer = Some(observer);
    }

    /// Returns the row changes of all entries applied since the last call, including the applied position.
    pub fn take_rows(&mut self) -> Rows {
        self.store.record_compaction(&mut self.rows);
        self.store.record_clock_step(&mut self.rows);
        let is_about_users = |change: RowChange<'_>| match change {
            RowChange::Put(family, key, _) | RowChange::Delete(family, key) => {
                family == Family::Sys && auth::rows::is_auth_row(key)
            }
        };
        if mutant!("auth_changes_do_not_move_the_applied_index")
            && !self.rows.is_empty()
            && self.rows.iter().all(is_about_users)
        {
            return self.store.complete_rows(std::mem::take(&mut self.rows));
        }
        self.applied.write(&mut self.rows);
        self.rows.trim();
        self.store.complete_rows(std::mem::take(&mut self.rows))
    }

    /// Allocates the memory for the rows of entries with these payloads, up to the size at which the rows are taken.
    /// Large values are then not copied again while the batch grows.
    pub fn reserve_rows(&mut self, payload_sizes: impl Iterator<Item = usize>) {
        /// Room for the index rows and the applied position.
        const MARGIN_BYTES: usize = 512;

        let mut bytes = 0;
        for payload_bytes in payload_sizes {
            bytes += payload_bytes + payload_bytes / 16 + MARGIN_BYTES;
            if bytes > crate::limits::APPLY_BYTES_BUDGET + crate::limits::ENTRY_BYTES_TARGET {
                break;
            }
        }
        self.rows.reserve(bytes);
    }

    /// Returns the size in bytes of the row changes that [`Self::take_rows`] would return, without deferred ones.
    pub fn rows_bytes(&self) -> usize {
        self.rows.size_bytes()
    }

    /// Applies a committed entry. `awaited(origin, generation, request)` returns whether a client of this member is
    /// waiting for the command's response. If no client is waiting, the machine skips reading values that are needed
    /// only for the response. The state hash does not depend on `awaited`.
    pub fn apply(
        &mut self,
        entry: CommittedEntry,
        awaited: &dyn Fn(MemberId, u64, u64) -> bool,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Fatal> {
        assert_eq!(entry.index.0, self.applied.index.0 + 1, "entries are applied in log order");
        if let Some(observer) = &mut self.observer {
            observer.begins();
        }
        let rows_before = self.rows.size_bytes();
        let revision_before = self.applied.revision;
        let mut hash = self.applied.chain_hash;
        fold(&mut hash, &[entry.index.0.to_le_bytes(), entry.term.0.to_le_bytes()].concat());
        let data = match entry.conf_change {
            true => membership_payload(&entry.data)?.into(),
            false => entry.data,
        };
        if data.is_empty() {
            effects.push(Effect::TermStarted(entry.term));
        } else {
            let Entry { origin, generation, commands, time_ms } = Entry::decode(data)?;
            let mut commands = commands.into_iter();
            for position in 0.. {
                if position % mvcc::PREFETCH_KEYS_MAX == 0 {
                    self.prefetch_puts(commands.as_slice());
                }
                let Some((request, mut command)) = commands.next() else { break };
                if command.kind.changes_membership() != entry.conf_change {
                    return Err(Fatal::Entry(format!(
                        "command in a log entry of the wrong type; kind={:?} index={}",
                        command.kind, entry.index
                    )));
                }
                let awaited = awaited(origin, generation, request);
                if command.id.as_ref().is_some_and(|id| id.is_skipped) {
                    effects.extend(awaited.then(|| Effect::Skipped { request, command: Box::new(command) }));
                    continue;
                }

                let kind = command.kind;
                let has_limited_allowance =
                    command.allowance_bytes.is_some_and(|bytes| bytes < WORK_BYTES_MAX);
                let write = command
                    .id
                    .take()
                    .map(|id| Box::new(AppliedWrite { id: *id, kind, has_limited_allowance }));
                let is_kept = write.is_some() && self.keeps_responses;
                self.store.set_kept_response_bytes(if is_kept { KEPT_RESPONSE_BYTES_MAX } else { 0 });
                // The response of a put is not built lazily.
                let awaited = awaited || (is_kept && kind == Kind::Put);
                let user = match &command.caller {
                    Caller::User(identity) => Some(Arc::clone(&identity.name)),
                    Caller::Anonymous | Caller::Member => None,
                };

                self.store.set_revision_meta(time_ms.map(|time_ms| RevisionMeta {
                    time_ms,
                    address: command.address,
                    user,
                }));
                let result = match self.execute(command, (entry.index, entry.term), time_ms, awaited, effects)
                {
                    Ok(reply) => Ok(reply),
                    Err(Failure::Request(error)) => Err(error),
                    Err(Failure::Fatal(fatal)) => return Err(fatal),
                };
                if let Err(error) = &result {
                    fold(&mut hash, error.to_string().as_bytes());
                }
                if let Some(observer) = &mut self.observer {
                    observer.executed(kind, &result);
                }
                effects.push(Effect::Reply { origin, generation, request, result, write });
            }
        }
        hash = self.store.hash_rows(&self.rows, (rows_before, revision_before), hash)?;
        fold(
            &mut hash,
            &[self.store.revision().to_le_bytes(), self.store.compact_revision().to_le_bytes()].concat(),
        );
        self.applied.chain_hash = hash;
        self.applied.index = entry.index;
        self.applied.term = entry.term;
        if let Some(observer) = &mut self.observer {
            observer.applied(entry.index);
        }
        Ok(())
    }

    /// Loads the index entries for the puts among the next commands into the CPU caches. The puts then do not wait for
    /// their cache misses one after the other.
    fn prefetch_puts(&self, next: &[(u64, Command)]) {
        if next.len() > 1 {
            let batch = next.iter().take(mvcc::PREFETCH_KEYS_MAX).map(|(_, command)| command);
            let puts = batch.filter(|command| command.kind == Kind::Put);
            self.store.prefetch(puts.filter_map(|put| codec::kv::peek_put_key(&put.body)));
        }
    }

    /// Corrupts the state, so that tests can check that members detect it.
    #[doc(hidden)]
    pub fn corrupt(&mut self) {
        self.applied.chain_hash ^= 1;
    }

    fn execute(
        &mut self,
        command: Command,
        (index, term): (LogIndex, Term),
        time_ms: Option<u64>,
        awaited: bool,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Failure> {
        let Command { kind, body, caller, allowance_bytes, .. } = command;
        self.store.set_allowance(allowance_bytes);
        match kind {
            Kind::Put => {
                let mut request = codec::kv::decode_put(body)?;
                self.admit(kind, true, &caller, &Call::Put(&request))?;
                mvcc::validate::check_put(&request)?;
                request.prev_kv &= awaited;
                let leases = &self.leases;
                let (response, events) =
                    self.store.apply_put(request, &|id| leases.contains(id), &mut self.rows)?;
                self.changed(events, effects)?;
                Ok(Reply::Put(response))
            }
            Kind::DeleteRange => {
                let request = codec::kv::decode_delete_range(body)?;
                self.admit(kind, false, &caller, &Call::DeleteRange(&request))?;
                mvcc::validate::check_delete_range(&request)?;
                let (response, events) = self.store.apply_delete_range(&request, &mut self.rows, awaited)?;
                self.changed(events, effects)?;
                Ok(Reply::DeleteRange(response))
            }
            Kind::Txn => {
                let request = codec::kv::decode_txn(body)?;
                let costs_space = mvcc::validate::quota_cost_txn(&request) > 0;
                self.admit(kind, costs_space, &caller, &Call::Txn(&request))?;
                let leases = &self.leases;
                let (response, events) =
                    self.store.apply_txn(&request, &|id| leases.contains(id), &mut self.rows, awaited)?;
                self.changed(events, effects)?;
                Ok(Reply::Txn(response))
            }
            Kind::Compact => {
                let revision = codec::kv::decode_compact(body)?;
                self.admit(kind, false, &caller, &Call::Compact)?;
                self.store.compact(revision)?;
                self.applied.compact_revision = self.store.compact_revision();
                effects.push(Effect::Compacted(revision));
                Ok(Reply::Compact { revision: self.store.revision() })
            }
            Kind::LeaseGrant => {
                let grant = codec::lease::decode_grant(body)?;
                self.admit(kind, true, &caller, &Call::LeaseGrant)?;
                self.grant(grant, &caller, index, effects)
            }
            Kind::LeaseRevoke => {
                let id = codec::lease::decode_revoke(body)?;
                self.admit(kind, false, &caller, &Call::LeaseRevoke(id))?;
                self.revoke(LeaseId::from_wire(id).ok_or(Error::LeaseNotFound)?, effects)?;
                Ok(Reply::LeaseRevoke { revision: self.store.revision() })
            }
            Kind::LeaseExpire => {
                let (proposed_in, leases) = codec::lease::decode_expire(body)?;
                // The proposal carries the term in which the leader made it. A deposed leader must not expire leases,
                // because clients may have renewed them with its successor (etcd issue 15247).
                if proposed_in == term || mutant!("a_deposed_leader_revokes_leases") {
                    for (id, grant_index) in leases {
                        // Skip a lease whose id was revoked and granted again after the expiry was proposed.
                        if self.leases.get(id).is_some_and(|lease| lease.grant_index == grant_index) {
                            self.revoke(id, effects)?;
                        }
                    }
                }
                Ok(Reply::Done { revision: self.store.revision() })
            }
            Kind::LeaseCheckpoint => {
                for (id, remaining) in codec::lease::decode_checkpoint(body)? {
                    // The lease may have ended since the leader proposed the checkpoint.
                    if self.leases.checkpoint(id, remaining).is_ok() {
                        self.write_lease(id);
                        effects.push(Effect::LeaseCheckpointed(id));
                    }
                }
                Ok(Reply::Done { revision: self.store.revision() })
            }
            Kind::Alarm => {
                let action = codec::cluster::decode_alarm(body)?;
                let lists = matches!(action, AlarmAction::List(_));
                self.permits(&caller, if lists { &Call::Inspect } else { &Call::Maintain })?;
                Ok(Reply::Alarm { alarms: self.alarm(action, effects), revision: self.store.revision() })
            }
            Kind::MemberPublish => {
                self.publish(codec::cluster::decode_publish(body)?, effects);
                Ok(Reply::Done { revision: self.store.revision() })
            }
            Kind::ClusterVersion => {
                let version = String::from_utf8(body.to_vec())
                    .map_err(|_| Fatal::Entry("cluster version is not UTF-8".into()))?;
                cluster::rows::put_cluster_version(&mut self.rows, &version);
                self.cluster_version = version;
                effects.push(Effect::ClusterChanged);
                Ok(Reply::Done { revision: self.store.revision() })
            }
            Kind::MemberAdd => {
                self.permits(&caller, &Call::Maintain)?;
                self.add_member(codec::cluster::decode_member(body)?, effects)
            }
            Kind::MemberRemove => {
                self.permits(&caller, &Call::Maintain)?;
                let bars_urls = codec::cluster::bars_urls(&body);
                self.remove_member(codec::cluster::decode_member_id(body)?, bars_urls, effects)
            }
            Kind::MemberPromote => {
                self.permits(&caller, &Call::Maintain)?;
                self.promote_member(codec::cluster::decode_member_id(body)?, effects)
            }
            Kind::MemberDisk => {
                let (id, disk_id) = codec::cluster::decode_member_disk(body)?;
                self.name_disk(id, disk_id, effects);
                Ok(Reply::Done { revision: self.store.revision() })
            }
            Kind::MemberUpdate => {
                self.permits(&caller, &Call::Maintain)?;
                self.update_member(codec::cluster::decode_member(body)?, effects)
            }
            Kind::AuthEnable
            | Kind::AuthDisable
            | Kind::UserAdd
            | Kind::UserDelete
            | Kind::UserChangePassword
            | Kind::UserGrantRole
            | Kind::UserRevokeRole
            | Kind::RoleAdd
            | Kind::RoleDelete
            | Kind::RoleGrantPermission
            | Kind::RoleRevokePermission => {
                let change = codec::auth::decode_change(kind, body)?;
                self.permits(&caller, &Call::Administer)?;
                Ok(self.change_auth(&change, effects)?)
            }
            Kind::Login => Ok(self.log_in(codec::auth::decode_login(body)?)?),
            Kind::LoginUpdate => Ok(self.update_logins(&codec::auth::decode_login_updates(body)?, effects)),
            Kind::UnstoredLogin => {
                let (token_hash, login) = codec::auth::decode_unstored_login(body)?;
                Ok(self.log_in_unstored(token_hash, Login { used_at_ms: time_ms.unwrap_or(0), ..login })?)
            }
            Kind::EntryFormat => {
                let format = codec::cluster::decode_entry_format(body)?;
                if format > self.entry_format {
                    cluster::rows::put_entry_format(&mut self.rows, format);
                    self.entry_format = format;
                }
                Ok(Reply::Done { revision: self.store.revision() })
            }
        }
    }

    fn grant(
        &mut self,
        Grant { id, ttl, client }: Grant,
        caller: &Caller,
        index: LogIndex,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Failure> {
        // The id was assigned before the grant entered the log.
        let id = LeaseId::from_wire(id).ok_or(Error::LeaseNotFound)?;
        // The minimum time to live depends on a member's election timeout, so the proposing member has already enforced
        // it. Only a minimum of 1 second is enforced here.
        let ttl = self.leases.grant(id, ttl, 1)?;
        self.leases.set_grant_index(id, index);
        if let Some(client) = ClientId::from_wire(client) {
            let owner = self.lease_owner(client, caller);
            self.leases.set_owner(id, owner);
        }

        self.write_lease(id);
        effects.push(Effect::LeaseGranted(id, caller.clone()));
        Ok(Reply::LeaseGrant { id, ttl, revision: self.store.revision() })
    }

    fn revoke(&mut self, id: LeaseId, effects: &mut Vec<Effect>) -> Result<(), Failure> {
        let keys = self.leases.revoke(id)?;
        self.leases_ended += 1;
        self.rows.delete(Family::Lease, &lease::rows::key(id));
        let mut txn = self.store.begin(&mut self.rows);
        txn.delete_keys(keys)?;
        let events = txn.commit();
        self.changed(events, effects)?;
        effects.push(Effect::LeaseRevoked(id));
        Ok(())
    }

    fn write_lease(&mut self, id: LeaseId) {
        if let Some(lease) = self.leases.get(id) {
            self.rows.put(Family::Lease, &lease::rows::key(id), &lease::rows::encode(lease));
        }
    }

    /// Updates lease attachments and the revision after a change of the key store, and emits the events.
    fn changed(&mut self, events: Option<Arc<EventBatch>>, effects: &mut Vec<Effect>) -> Result<(), Fatal> {
        let Some(batch) = events else { return Ok(()) };
        assert_eq!(batch.revision, self.applied.revision + 1, "each change makes the next revision");
        for event in &batch.events {
            let before = event.prev.as_ref().and_then(|prev| prev.lease);
            if before != event.kv.lease {
                if let Some(id) = before {
                    self.leases.detach(id, &event.kv.key);
                }
                if let Some(id) = event.kv.lease {
                    // The store accepts a put only if its lease exists.
                    self.leases.attach(id, event.kv.key.clone()).map_err(|_| {
                        Fatal::Damaged(format!("put with a lease that does not exist; lease={id}"))
                    })?;
                }
            }
        }
        self.applied.revision = batch.revision;

        effects.push(Effect::Events(batch));
        Ok(())
    }

    fn alarm(&mut self, action: AlarmAction, effects: &mut Vec<Effect>) -> Vec<Alarm> {
        match action {
            AlarmAction::List(kind) => self.alarms.list(kind),
            AlarmAction::Activate(member, Some(kind)) => {
                let alarm = Alarm { member, kind };
                self.alarms.activate(alarm);
                cluster::rows::put_alarm(&mut self.rows, alarm);
                effects.push(Effect::ClusterChanged);
                vec![alarm]
            }
            AlarmAction::Deactivate(member, Some(kind)) => {
                let alarm = Alarm { member, kind };
                if !self.alarms.deactivate(alarm) {
                    return Vec::new();
                }
                cluster::rows::remove_alarm(&mut self.rows, alarm);
                effects.push(Effect::ClusterChanged);
                effects.push(Effect::AlarmOff(alarm));
                vec![alarm]
            }
            AlarmAction::Activate(_, None) | AlarmAction::Deactivate(_, None) | AlarmAction::Unknown => {
                Vec::new()
            }
        }
    }

    /// Stores the name, client URLs and zone that a member published, and leaves its other fields unchanged.
    fn publish(&mut self, announced: cluster::Member, effects: &mut Vec<Effect>) {
        let Some(known) = self.members.get(announced.id) else { return };
        let member = cluster::Member {
            name: announced.name,
            client_urls: announced.client_urls,
            zone: announced.zone,
            ..known.clone()
        };
        cluster::rows::put_member(&mut self.rows, &member);
        self.members.put(member);
        effects.push(Effect::ClusterChanged);
    }
}

fn load_position(engine: &dyn Engine) -> Result<Applied, Fatal> {
    Applied::load(engine)?.ok_or_else(|| Fatal::Damaged("engine has no applied position".into()))
}

/// Adds `bytes` to the chain hash. The hash covers replicated changes and error responses, but not what members do on
/// their own, such as removing compacted rows.
fn fold(hash: &mut u64, bytes: &[u8]) {
    *hash = xxh3_64_with_seed(bytes, *hash);
}
