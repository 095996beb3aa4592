//! One member as a state machine: connects consensus, the replicated state and leases. The server and the simulator
//! run the same code.
//!
//! A node opens no files or sockets, reads no clock and starts no threads. Inputs enter through [`Node::step`],
//! outputs leave through [`Node::drain`].
//!
//! Invariants:
//! - compacted revision ≤ revision
//! - flushed ≤ stored ≤ applied ≤ committed ≤ last log index
//! - A command is answered with success only after this member has applied it. Raft lets it apply an entry only once
//!   the entry is durable here and on a quorum.
//! - Each request gets one reply.
//! - A command is never applied twice.

mod alone;
mod applying;
mod bootstrap;
mod config;
mod contacts;
mod dedup;
mod dispatch;
mod entry_format;
mod failover;
mod forward;
mod integrity;
mod io;
mod leading;
mod lease;
mod lease_binding;
mod lease_clock;
mod lease_holders;
mod lease_list;
mod lease_requests;
mod membership;
mod message;
mod proposals;
mod reads;
mod repair;
mod repeats;
mod replay;
mod service;
mod snapshots;
mod status;
mod upkeep;
mod write_table;

#[cfg(test)]
mod tests;

use std::sync::Arc;

pub use crate::reply::{HeldLease, Renewal, Reply};
pub use alone::force_new_cluster;
pub use bootstrap::{
    Bootstrap, bootstrap, bootstrap_placeholder, bootstrap_restored, check_log, is_restored_row,
};
use bytes::Bytes;
pub use config::NodeConfig;
pub use entry_format::FINALIZE_WITHIN;
pub use io::{Input, Output, Slot, SnapshotId, StoreWrite, Uncounted, WalWrite};
pub use lease_holders::HolderFilter;
pub use message::is_heartbeat;
pub use repair::Condition;
pub use replay::{Replayed, moved_members, replay};
pub use service::{ClusterSpace, MemberSpace, OutOfService};
pub use status::{Status, StatusCounts};

pub use crate::apply::meta::mark_installed;
use crate::apply::meta::{Applied, load_installed};
use crate::apply::{ApplyObserver, Machine};
use crate::auth::{AuthReader, Logins};
use crate::env::Engine;
use crate::error::{Error, Fatal};
use crate::mutant::mutant;
use crate::mvcc::{self, Reader};
use crate::raft::{RaftDriver, RaftDriverConfig, Ready, Refused, StartPoint};
use crate::types::{Instant64, LogIndex, MemberId, Term};
use crate::wal::{LogPoint, Recovered};
use applying::Applying;
use contacts::Contacts;
use entry_format::EntryFormats;
use failover::Failover;
use forward::Forwarding;
use integrity::Integrity;
use leading::Leadership;
use lease::Lessor;
use lease_requests::LeaseOperation;
use membership::Membership;
use message::Message;
use proposals::Proposals;
use reads::{Reads, Waiter};
use repair::Corruption;
use repeats::Repeats;
use service::Service;
use snapshots::Snapshots;
use status::PublishedStatus;
use upkeep::Upkeep;

/// State machine of one member, driven by [`Self::step`] and [`Self::drain`].
pub struct Node {
    config: NodeConfig,
    /// Time of the current step or drain; never goes back.
    now: Instant64,
    next_tick: Instant64,
    next_second: Instant64,

    raft: RaftDriver,
    /// Output of `raft` that is not processed yet.
    ready: Ready,
    machine: Machine,
    applying: Applying,

    proposals: Proposals,
    forwarding: Forwarding,
    repeats: Repeats,
    reads: Reads,
    lessor: Lessor,

    leadership: Leadership,
    failover: Failover,
    membership: Membership,
    contacts: Contacts,
    entry_formats: EntryFormats,

    integrity: Integrity,
    corruption: Corruption,
    service: Service,
    snapshots: Snapshots,
    upkeep: Upkeep,

    /// Replies that the current or next drain returns.
    replies: Vec<(Slot, Result<Reply, Error>)>,
    /// Encoded messages for other members: rejected commands, and contact times for the next leader.
    notices: Vec<(MemberId, Bytes)>,
    status: PublishedStatus,
    /// Whether the current drain has emitted [`Output::AuthChanged`].
    auth_change_reported: bool,
    /// See [`Self::set_wall_clock`].
    wall_clock_ms: u64,
    /// See [`Self::take_refused`].
    refused: Option<(MemberId, Refused)>,
    failed: Option<Fatal>,
    stopped: bool,
}

impl Node {
    /// Starts a member from its storage engine and its recovered log. The engine must have been initialized once with
    /// [`bootstrap()`].
    ///
    /// # Errors
    /// `Damaged` if the engine and the log do not match. Neither is modified in that case.
    pub fn new(config: NodeConfig, engine: Arc<dyn Engine>, recovered: Recovered) -> Result<Self, Fatal> {
        crate::auth::rows::check_complete(engine.as_ref())?;
        let installed = load_installed(engine.as_ref())?;
        let mut machine =
            Machine::load(engine, mvcc::Options { value_cache_bytes: config.value_cache_bytes })?;
        machine.store_mut().set_piece_bytes(config.piece_bytes);
        machine.keep_responses();
        let applied = machine.applied().clone();
        if applied.cluster_id != config.cluster_id {
            return Err(Fatal::Damaged(format!(
                "data belongs to another cluster; cluster_id={} expected={}",
                applied.cluster_id, config.cluster_id
            )));
        }
        check_members(&machine)?;
        let raft_config = RaftDriverConfig {
            id: config.member_id,
            election_ticks: config.election_ticks,
            heartbeat_ticks: config.heartbeat_ticks,
            generation: config.generation,
            seed: config.seed,
            kept_entries: config.kept_entries,
            kept_bytes: config.kept_bytes,
        };
        let start = start_point(&applied, installed);
        let raft = RaftDriver::new(raft_config, &start, recovered)?;
        let mut integrity = Integrity::default();
        integrity.applied(applied.index, applied.chain_hash);
        let mut node = Self {
            now: Instant64(0),
            next_tick: Instant64(0),
            next_second: Instant64(0),
            ready: Ready::default(),
            applying: Applying::default(),
            proposals: Proposals::new(config.member_id, config.generation),
            forwarding: Forwarding::new(raft.term()),
            repeats: match mutant!("a_restarted_member_knows_all_writes") {
                true => Repeats::default(),
                false => Repeats::after(&applied),
            },
            reads: Reads::default(),
            lessor: Lessor::default(),
            leadership: Leadership::new(&raft),
            failover: Failover::default(),
            membership: Membership::new(machine.members().was_removed(config.member_id)),
            contacts: Contacts::default(),
            entry_formats: EntryFormats::default(),
            integrity,
            corruption: Corruption::default(),
            service: Service::default(),
            snapshots: Snapshots::default(),
            upkeep: Upkeep::new(applied.index, applied.revision),
            replies: Vec::new(),
            notices: Vec::new(),
            status: PublishedStatus::new(&config, &raft, &machine),
            auth_change_reported: false,
            wall_clock_ms: 0,
            refused: None,
            failed: None,
            stopped: false,
            config,
            raft,
            machine,
        };
        node.assume_condition();
        Ok(node)
    }

    /// Returns a handle for reads on other threads.
    pub fn reader(&self) -> Reader {
        self.machine.store().reader()
    }

    /// Returns a handle through which other threads can read the users, roles and permissions.
    pub fn auth(&self) -> AuthReader {
        self.machine.auth_reader()
    }

    /// Returns a handle through which other threads can use the logins.
    pub fn logins(&self) -> Logins {
        self.machine.logins()
    }

    /// Returns the last published status.
    pub fn status(&self) -> &Status {
        &self.status.current
    }

    /// Returns the revision and the hash over all applied entries. Both are equal on all members at the same log
    /// index.
    pub fn chain_hash(&self) -> (i64, u64) {
        (self.machine.applied().revision, self.machine.applied().chain_hash)
    }

    /// Returns the last applied log index.
    pub fn applied_index(&self) -> LogIndex {
        self.machine.applied().index
    }

    /// Returns the current term, and the end of the log if this member leads. Unlike the status, it is up to date
    /// before the messages of a drain are sent.
    pub fn term_and_leader_log_end(&self) -> (Term, Option<LogIndex>) {
        let leads = self.raft.leader() == Some(self.config.member_id);
        (self.raft.term(), leads.then(|| self.raft.last_index()))
    }

    /// Returns the last entry of the log.
    pub fn log_end(&self) -> crate::wal::LogPoint {
        crate::wal::LogPoint { index: self.raft.last_index(), term: self.raft.last_term() }
    }

    /// Returns all live leases.
    pub fn leases(&self) -> &crate::lease::Leases {
        self.machine.leases()
    }

    /// Returns the voters and learners after the last applied entry.
    pub fn conf_state(&self) -> &crate::raft::ConfState {
        &self.machine.applied().conf_state
    }

    /// If a peer message was dropped since the previous call, returns the sender of the latest one and the reason.
    pub fn take_refused(&mut self) -> Option<(MemberId, Refused)> {
        self.refused.take()
    }

    /// Takes the voters that did not count towards the quorum when a membership change was last rejected as
    /// `Unhealthy`.
    pub fn take_unhealthy(&mut self) -> Option<Vec<Uncounted>> {
        self.membership.unhealthy.take()
    }

    /// Reports all log entries applied from now on to `observer`.
    pub fn observe(&mut self, observer: Box<dyn ApplyObserver>) {
        self.machine.observe(observer);
    }

    /// Corrupts this member's state hash, as a bit flip in memory would, to test detection.
    #[doc(hidden)]
    pub fn corrupt_state(&mut self) {
        self.machine.corrupt();
    }

    /// Returns the deadline for the next [`Input::Tick`].
    pub fn next_wakeup(&self, now: Instant64) -> Instant64 {
        if self.stopped {
            return Instant64(u64::MAX);
        }
        let can_append = self.repeats.is_holding && self.knows_earlier_writes();
        if can_append || self.raft.has_more() || self.lessor.list.has_work() || self.has_holders_to_scan() {
            return now;
        }
        let Lessor { deadlines, clock, .. } = &self.lessor;
        let expiry = match self.may_expire() {
            true => deadlines.next_wakeup(clock.at(now)).and_then(|due| clock.real_time_of(due)),
            false => None,
        };
        [expiry, self.reads.retry_at(), self.resume_at(now), self.failover.next_wakeup(now)]
            .into_iter()
            .flatten()
            .fold(self.next_tick, Instant64::min)
    }

    /// Takes one input. Its effects come out of the next [`Self::drain`].
    pub fn step(&mut self, now: Instant64, input: Input) {
        self.now = self.now.max(now);
        match input {
            Input::Tick => {}
            // A corrupt member still accepts commands about members and alarms, so the cluster can be repaired
            // through it.
            Input::Propose { slot, ref command }
                if self.corruption.detected && !command.kind.is_about_cluster() =>
            {
                self.replies.push((slot, Err(Error::Corrupt)));
            }
            Input::ReadIndex { slot }
            | Input::LeaseRenew { slot, .. }
            | Input::LeaseTimeToLive { slot, .. }
                if self.corruption.detected =>
            {
                self.replies.push((slot, Err(Error::Corrupt)));
            }
            Input::Propose { slot, .. }
            | Input::ReadIndex { slot }
            | Input::LeaseRenew { slot, .. }
            | Input::LeaseTimeToLive { slot, .. }
                if self.service.outage.is_some() =>
            {
                self.replies.push((slot, Err(Error::OutOfService)));
            }
            Input::Propose { slot, command } => self.propose(slot, command),
            Input::ReadIndex { slot } => self.reads.push(self.now, Waiter::Read(slot)),
            Input::LeaseRenew { slot, id, caller, owner } => {
                self.lease_requested(slot, id, LeaseOperation::Renew { owner }, caller);
            }
            Input::LeaseTimeToLive { slot, id, keys, caller } => {
                self.lease_requested(slot, id, LeaseOperation::TimeToLive { keys }, caller);
            }
            Input::ClientDisconnected { leases, caller } => self.client_disconnected(leases, &caller),
            Input::LeaseList { slot, caller } => self.lease_list_requested(slot, caller),
            Input::HeldLeases { slot, filter, after } => self.list_held_leases(slot, &filter, after),
            Input::LoggedIn { login } => self.lessor.holders.logged_in(login),
            Input::TransferLeader { slot, target } => self.transfer_leader(slot, target),
            Input::StepDown { slot } => self.step_down(slot),
            Input::StoredKeysDiffer => self.integrity.mark_corrupt(self.other_members()),
            Input::Quarantine => self.quarantine(),
            Input::PermitRepair { is_permitted } => self.permit_repair(is_permitted),
            Input::DamageReported { is_damaged } => self.snapshots.has_damaged_rows = is_damaged,
            Input::CompareStates => self.corruption.comparison_requested = true,
            Input::Space(space) => self.space_measured(space),
            Input::Finalize => self.finalize(),
            Input::CancelFinalize => self.cancel_finalize(),
            Input::WalDone { number } => {
                self.leadership.disk.done(number);
                self.raft.wal_done(number, &mut self.ready);
            }
            Input::Stored { index, revision } => {
                self.upkeep.stored(index);
                self.machine.store_mut().stored(revision);
            }
            Input::Flushed { index } => self.upkeep.flushed(self.now, index),
            Input::Peer { from, message } => self.receive(from, message),
            Input::PeerUnreachable { peer } => self.unreachable(peer),
            Input::PeerDown { peer } => self.peer_down(peer),
            Input::PeerLost { peer } => {
                self.contacts.lost(peer);
                self.unreachable(peer);
            }
            Input::SnapshotMade { .. }
            | Input::SnapshotNotMade { .. }
            | Input::SnapshotUnusable { .. }
            | Input::SnapshotSent { .. }
            | Input::SnapshotArrived { .. }
            | Input::SnapshotInstalled { .. } => self.snapshot_input(input),
        }
    }

    /// Processes all inputs since the last call and appends the resulting outputs to `out`.
    pub fn drain(&mut self, now: Instant64, out: &mut Vec<Output>) {
        if self.stopped {
            return;
        }
        self.now = self.now.max(now);
        if let Err(fatal) = self.work(out) {
            self.failed.get_or_insert(fatal);
        }
        if let Some(fatal) = self.failed.take() {
            // The state is in doubt, so the caller must carry out none of this drain's outputs.
            out.clear();
            out.push(Output::Fatal(fatal));
            self.stopped = true;
        }
    }

    fn work(&mut self, out: &mut Vec<Output>) -> Result<(), Fatal> {
        self.auth_change_reported = false;
        if let Some((revision, compact_revision)) = self.snapshots.restored.take() {
            self.auth_change_reported = true;
            out.push(Output::AuthChanged);
            out.push(Output::Restored { revision, compact_revision });
        }
        self.tick(out);
        self.campaign_in_turn();
        if std::mem::take(&mut self.corruption.comparison_requested) {
            self.compare_states(out);
            self.report_space();
        }
        self.expire_leases();
        self.scan_holders();
        self.propose_waiting(out);
        self.change_membership(out);
        self.forward_lease_requests(out);
        self.withdraw_reports(out);
        let now = self.now;
        self.reads.start(now, |round| self.raft.read_index(round));
        self.raft.drain(&mut self.ready)?;
        self.follow_role();
        self.emit_consensus(out);
        self.apply(out)?;
        if let Some(point) = self.ready.install.take() {
            self.install_snapshot(point, out)?;
        }
        self.serve_waiters();
        // A round may just have ended. The requests behind it must not wait for another input.
        self.reads.start(now, |round| self.raft.read_index(round));
        self.list_leases();
        self.send_lease_replies(out);
        self.plan_snapshots(out);
        let corrupt = self.corruption.detected;
        out.extend(self.replies.drain(..).map(|(slot, result)| match result {
            // A reply computed from a corrupt state may be wrong.
            Ok(reply) if corrupt && !reply.is_about_cluster() => {
                Output::Reply { slot, result: Err(Error::Corrupt) }
            }
            result => Output::Reply { slot, result },
        }));
        self.upkeep.plan(self.now, &self.config, self.raft.log_needed_after(), out);
        self.publish_status(out);
        Ok(())
    }

    fn tick(&mut self, out: &mut Vec<Output>) {
        if self.now < self.next_tick {
            return;
        }
        let first = self.next_tick == Instant64(0);
        if first && self.config.has_bootstrapped {
            self.finalize_new_cluster();
        }
        self.leadership.leaderless_since = match self.raft.leader() {
            Some(_) => None,
            None => self.leadership.leaderless_since.or(Some(self.now)),
        };
        // A pause of any length counts as one tick. Counting the missed ticks would make a member that was only
        // paused start an election against a healthy leader.
        if !first {
            self.lessor.disconnects.ticked(self.next_tick, self.now);
            // An observer (a permanent learner that serves clients) must not use the ordinary tick: `raft` never times
            // out a learner's leader, so the observer's clients would keep waiting for a leader that is gone.
            let me = self.machine.members().get(self.config.member_id);
            match !me.is_some_and(|me| me.observer) && self.may_campaign() {
                _ if self.membership.removed => {}
                true => self.raft.tick(),
                false => self.raft.tick_without_campaign(),
            }
        }
        let was_paused = self.now.since(self.next_tick) > self.config.tick;
        self.next_tick = self.now.after(self.config.tick);
        self.tick_lease_clock();
        self.tick_service(was_paused);
        self.step_down_if_unfit();
        self.follow_transfer();
        self.give_up_on_requests();
        self.report_disconnects();
        self.advance_graces();
        self.forward_again(out);
        if self.now >= self.next_second {
            self.next_second = self.now.after(std::time::Duration::from_secs(1));
            self.checkpoint_leases();
            self.lessor.holders.retry();
            self.compare_states(out);
            self.agree_on_entry_format();
            self.forget_idle_writers();
        }
    }

    /// Times out old requests. The server has already answered them, because its timeout is shorter.
    fn give_up_on_requests(&mut self) {
        let now = self.now;
        let longest = self.config.give_up_after();
        let commands = self.proposals.expire(now, longest);
        let changes = self.membership.expire(now, longest);
        let reads = self.reads.expire(now, longest);
        let expired = commands.into_iter().chain(changes).chain(reads);
        self.replies.extend(expired.map(|slot| (slot, Err(Error::Timeout))));
        self.retry_lease_requests();
    }

    fn emit_consensus(&mut self, out: &mut Vec<Output>) {
        out.extend(self.notices.drain(..).map(|(to, message)| Output::Send { to, message }));
        for (to, message) in self.ready.messages.drain(..) {
            // Without responses, the leader sends no snapshots, and neither counts on this member nor hands over to it.
            if self.service.sits_out && message.is_heartbeat_response() {
                continue;
            }
            out.push(Output::Send { to, message: Message::encode_raft(&message) });
        }
        if let Some((number, batch, sync)) = self.ready.wal.take() {
            self.upkeep.logged(batch.bytes.len());
            if sync {
                self.leadership.disk.given_out(number, self.raft.last_index(), self.now);
            }
            out.push(Output::Wal(WalWrite { number, batch, sync }));
        }
        for (round, index) in self.ready.reads.drain(..) {
            self.reads.confirm(round, index);
        }
    }
}

fn start_point(applied: &Applied, installed: LogIndex) -> StartPoint {
    StartPoint {
        applied: LogPoint { index: applied.index, term: applied.term },
        conf_state: applied.conf_state.clone(),
        installed,
    }
}

/// Checks that Raft's voters and learners match the member table.
fn check_members(machine: &Machine) -> Result<(), Fatal> {
    let ids = |learner: bool| -> Vec<MemberId> {
        machine.members().iter().filter(|member| member.learner == learner).map(|member| member.id).collect()
    };
    let conf_state = &machine.applied().conf_state;
    if ids(false) != conf_state.voters || ids(true) != conf_state.learners {
        return Err(Fatal::Damaged(format!(
            "voters and learners do not match the member table; voters={:?} learners={:?} members={:?}",
            conf_state.voters,
            conf_state.learners,
            machine.members().list()
        )));
    }
    Ok(())
}
