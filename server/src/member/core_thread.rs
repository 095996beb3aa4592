//! The core thread owns the [`Node`]. It feeds the node inputs and executes its outputs.
//!
//! The thread blocks only to wait for its inbox, or to read from the storage engine when a command needs an uncached
//! value. It leaves WAL and engine writes and network I/O to other threads.
//!
//! Its channels to other threads are unbounded, because the core limits how much it sends
//! (`limits::PENDING_BYTES_MAX`, `limits::BACKLOG_BYTES_MAX`).

use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::Sender;
use folkmoot_core::cluster::Member;
use folkmoot_core::error::{Error, Fatal};
use folkmoot_core::node::{Input, Node, Output, Reply, Slot, Status, Uncounted};
use folkmoot_core::raft::{Role, RoleChange};
use folkmoot_core::types::MemberId;

use super::clock;
use super::damage::DamageTracker;
use super::inbox::Inbox;
use super::published::Published;
use super::reply_queue::{ReplyQueue, runtime_of};
use super::storage_thread::StorageHandle;
use super::tasks::FatalHandler;
use super::wal_thread::WalJob;
use crate::auth::Authenticator;
use crate::counters::Metrics;
use crate::member::peer::{Peers, SnapshotTable};
use crate::member::watch::HubHandle;

/// Maximum number of inputs per iteration of the loop. Keeps outputs from being delayed for long.
const INPUTS_PER_ITERATION_MAX: usize = 4096;
/// Shortest time between two log lines about unusable peer messages: a faulty peer may send many.
const REFUSED_LOG_PAUSE: Duration = Duration::from_secs(10);
/// Shortest extension of the leases that is worth a log line.
const LOGGED_EXTENSION_MIN: Duration = Duration::from_secs(1);

/// Replies for the requests of one runtime.
type Replies = Vec<(Slot, Result<Reply, Error>)>;

/// State of the core thread.
pub struct CoreThread {
    /// The core's state machine.
    pub node: Node,
    /// Id of this member.
    pub member_id: MemberId,
    /// Source of the node's inputs.
    pub inbox: Arc<Inbox>,
    /// Pending requests, one queue per runtime.
    pub reply_queues: Vec<Arc<ReplyQueue>>,
    /// The status that other threads read.
    pub published: Arc<Published>,
    /// The damage that this member has found.
    pub damage: Arc<DamageTracker>,
    /// Checks client credentials.
    pub authenticator: Arc<Authenticator>,
    /// Jobs for the WAL thread.
    pub wal: Sender<WalJob>,
    /// Handle of the storage thread.
    pub storage: StorageHandle,
    /// Handle of the watch hub's thread.
    pub hub: HubHandle,
    /// Transport to the other members.
    pub peers: Peers,
    /// Snapshot files by id.
    pub snapshots: Arc<SnapshotTable>,
    /// The member list last passed to [`Self::peers`].
    pub known_members: Option<Arc<Vec<Member>>>,
    /// Time of the last log line about an unusable peer message.
    pub refused_logged: Option<Instant>,
    /// Stops the server when the member fails.
    pub fatal_handler: FatalHandler,
    /// Counters for metrics.
    pub metrics: Arc<Metrics>,
}

impl CoreThread {
    /// Runs until the inbox is closed or the member fails.
    pub fn run(mut self) {
        // Stay at normal priority. At a higher priority, this thread would preempt the client threads on every request
        // and so process smaller batches. The smaller batches would cost more than the faster scheduling saves.
        let mut inputs = Vec::new();
        let mut outputs = Vec::new();
        let mut replies: Vec<Replies> = self.reply_queues.iter().map(|_| Vec::new()).collect();

        loop {
            let wakeup = self.node.next_wakeup(clock::now());
            let is_inbox_open = self.inbox.take(clock::to_instant(wakeup), &mut inputs);
            if !is_inbox_open {
                return;
            }

            // Runs at least once, because a tick may be due without any input.
            let mut rest = inputs.drain(..).peekable();
            loop {
                let now = clock::now();
                self.node.set_wall_clock(clock::wall_ms());
                if now >= wakeup {
                    self.metrics.core.woke(now.since(wakeup), self.node.status().leader);
                    self.node.step(now, Input::Tick);
                }
                for input in rest.by_ref().take(INPUTS_PER_ITERATION_MAX) {
                    self.node.step(now, input);
                }

                self.node.set_watch_backlog(self.hub.backlog_bytes());
                self.node.drain(now, &mut outputs);

                while let Some(change) = self.node.take_role_change() {
                    log_role_change(self.member_id, change);
                }
                self.log_refused();
                self.log_lease_extension();
                self.explain_unhealthy();

                let (term, leader_log_end) = self.node.term_and_leader_log_end();
                self.published.set_raft_position(term, leader_log_end, self.node.log_end());
                if self.node.is_outvoted() && !self.published.corrupt() {
                    self.damage.found_outvoted();
                }

                if let Err(fatal) = self.carry_out(&mut outputs, &mut replies) {
                    self.fatal_handler.fail_on_data("core", &fatal);
                    return;
                }
                if rest.peek().is_none() {
                    break;
                }
            }
        }
    }

    /// Executes and drains the node's outputs. `replies` is a reused buffer, with one list for each runtime.
    fn carry_out(&mut self, outputs: &mut Vec<Output>, replies: &mut [Replies]) -> Result<(), Fatal> {
        let mut compacted = None;
        let mut auth_changed = false;
        let mut events = Vec::new();
        let mut status = None;

        for output in outputs.drain(..) {
            match output {
                Output::Wal(write) => self.send_to_wal(WalJob::Write(write)),
                Output::PurgeLog { up_to } => self.send_to_wal(WalJob::Purge { up_to }),
                Output::Store(write) => self.storage.store(write),
                Output::Flush => self.storage.flush_and_report(),
                Output::Reply { slot, result } => replies[runtime_of(slot)].push((slot, result)),
                Output::Events(batch) => events.push(batch),
                Output::AuthChanged => auth_changed = true,
                Output::Compacted { revision } => compacted = Some(revision),
                Output::Send { to, message } => self.peers.send(to, message),
                Output::MakeSnapshot { id } => self.storage.make_snapshot(id),
                Output::SendSnapshot { to, id, message } => {
                    self.peers.send_snapshot(to, id, message, &self.inbox);
                }
                Output::DropSnapshot { id } => self.snapshots.drop_copy(id),
                Output::InstallSnapshot { staged, index } => self.storage.install_snapshot(staged, index),
                Output::DiscardSnapshot { staged } => self.snapshots.discard(staged),
                Output::Restored { revision, compact_revision } => {
                    // The core emits this first in an iteration, so the events published below are all newer.
                    self.hub.restored(revision, compact_revision);
                }
                Output::Removed => {
                    tracing::warn!("this member has been removed from the cluster");
                    self.published.set_removed_self();
                }
                Output::Status(new) => status = Some(new),
                Output::Fatal(fatal) => return Err(fatal),
            }
        }

        if auth_changed {
            self.authenticator.changed();
        }
        if !events.is_empty() {
            self.hub.publish(&mut events);
        }

        if let Some(revision) = compacted {
            // Report the compaction after publishing the events, because the hub must already have all events up to the
            // compacted revision.
            self.hub.compacted(revision);
            // Queue garbage collection after the row writes, so that the new compacted revision is stored first.
            self.storage.collect_garbage(revision);
        }

        if let Some(status) = status {
            self.follow_status(&status);
        }

        // The other members are intact, so the clients of a damaged one should try them.
        if self.published.corrupt() {
            let results = replies.iter_mut().flatten().map(|(_, result)| result);
            for result in results.filter(|result| matches!(result, Err(Error::Corrupt))) {
                *result = Err(Error::OutOfService);
            }
        }

        // Send replies last, so that the events and status are already published when a client gets its reply.
        for (reply_queue, replies) in self.reply_queues.iter().zip(replies) {
            if !replies.is_empty() {
                reply_queue.push(replies);
            }
        }
        Ok(())
    }

    /// Logs the peer message that the node has dropped as invalid, at most once in [`REFUSED_LOG_PAUSE`].
    fn log_refused(&mut self) {
        let Some((from, error)) = self.node.take_refused() else { return };
        if self.refused_logged.is_none_or(|at| at.elapsed() >= REFUSED_LOG_PAUSE) {
            self.refused_logged = Some(Instant::now());
            tracing::warn!(%from, %error, "dropped an invalid peer message");
        }
    }

    /// Explains why the leases of dead clients expire late.
    fn log_lease_extension(&mut self) {
        let extension = self.node.take_lease_extension();
        if extension >= LOGGED_EXTENSION_MIN {
            tracing::warn!(
                ?extension,
                "extended all leases because the store was stalled; check for a paused machine, a CPU limit or a slow disk"
            );
        }
    }

    /// Records and logs why a membership change failed with `Unhealthy`. Must run before replies are sent, because the
    /// RPC handler reads the reason as soon as it gets the error.
    fn explain_unhealthy(&mut self) {
        let Some(uncounted) = self.node.take_unhealthy() else { return };
        let reason = describe(&uncounted, &self.published.members());
        tracing::warn!(%reason, "rejected a membership change: too few voters have been connected for 5s");
        self.published.set_unhealthy_reason(reason);
    }

    /// Publishes a new status. Also passes changed members to the transport, and ends all calls and watch streams if
    /// the member has gone out of service.
    fn follow_status(&mut self, status: &Status) {
        let known = self.known_members.replace(Arc::clone(&status.members));
        let members_changed = known.is_none_or(|known| !Arc::ptr_eq(&known, &status.members));
        if members_changed && !status.members.is_empty() {
            self.peers.set_members(status);
        }

        let cause_before = self.published.out_of_service().map(|outage| outage.cause);
        self.published.set(status);
        if status.out_of_service == cause_before {
            return;
        }

        let Some(reason) = status.out_of_service else {
            tracing::info!("member is back in service");
            return;
        };
        tracing::error!(
            %reason,
            "applied-index" = status.applied.0,
            "member is out of service; run 'folkmoot inspect' for the next step"
        );
        self.hub.end_all();
        self.reply_queues.iter().for_each(|queue| queue.abandon_pending());
    }

    fn send_to_wal(&self, job: WalJob) {
        // Sending fails only if the WAL thread has died, and that failure has already been reported.
        let _ = self.wal.send(job);
    }
}

/// Logs a change of role, term or leader, in the words that operators of etcd search for.
fn log_role_change(me: MemberId, RoleChange { before, after, cause, from }: RoleChange) {
    let role = match after.role {
        Role::Leader => "leader",
        Role::Candidate if before.term == after.term => "pre-candidate",
        Role::Candidate => "candidate",
        Role::Follower if after.voter => "follower",
        Role::Follower => "non-voter",
    };
    let term = after.term.0;
    let log = |event: &str| {
        let leader = after.leader.map(tracing::field::display);
        let from = from.map(tracing::field::display);
        tracing::info!(role, term, leader, cause, from, "{me} {event} at term {term}");
    };

    if (before.role, before.voter, before.term) != (after.role, after.voter, after.term) {
        log(&format!("became {role}"));
    }
    match (before.leader, after.leader) {
        (None, Some(new)) => log(&format!("elected leader {new}")),
        (Some(old), None) => log(&format!("lost leader {old}")),
        (Some(old), Some(new)) if old != new => log(&format!("changed leader from {old} to {new}")),
        _ => {}
    }
}

/// Describes the voters that did not count as healthy, as in `m3 (8211f1d0f64f3269) unreachable for 34s`. ASCII only,
/// because the text goes into gRPC metadata.
fn describe(uncounted: &[Uncounted], members: &[Member]) -> String {
    let voters: Vec<String> = uncounted.iter().map(|voter| describe_voter(voter, members)).collect();
    voters.join(", ")
}

fn describe_voter(voter: &Uncounted, members: &[Member]) -> String {
    let id = voter.member;
    let is_printable = |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_graphic());
    let label = match members.iter().find(|member| member.id == id) {
        Some(member) if is_printable(&member.name) => format!("{} ({id})", member.name),
        _ => format!("member {id}"),
    };

    let state = if voter.is_back { "connected for only" } else { "unreachable for" };
    format!("{label} {state} {}s", voter.time.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uncounted_voters_are_described_with_name_state_and_duration() {
        let member = |id, name: &str| Member { id: MemberId(id), name: name.into(), ..Member::default() };
        let uncounted = |id, is_back, seconds| Uncounted {
            member: MemberId(id),
            is_back,
            time: Duration::from_secs(seconds),
        };
        let members = [member(0x2a, "m1"), member(0x2b, ""), member(0x2c, "m\u{fc}")];
        let all = [uncounted(0x2a, false, 34), uncounted(0x2b, true, 2), uncounted(0x2c, false, 0)];
        let id = |id| MemberId(id).to_string();
        assert_eq!(
            describe(&all, &members),
            format!(
                "m1 ({}) unreachable for 34s, member {} connected for only 2s, member {} unreachable for 0s",
                id(0x2a),
                id(0x2b),
                id(0x2c)
            )
        );
    }
}
