//! One iteration of a member's core thread: feeds the inputs to the node, drains its outputs, and executes them in
//! order.

use bytes::Bytes;
use folkmoot_core::node::{Input, Output};
use folkmoot_core::types::MemberId;
use xxhash_rust::xxh3::xxh3_64;

use super::disks::{LogBusy, LogJob, StorageJob};
use super::hub::HubInput;
use super::{Epoch, Host, SimEvent, World};
use crate::faults::FaultKind;
use crate::ledger::log_changes;
use crate::network::HostIndex;
use crate::sometimes::Situation;
use crate::time::{MS, Nanos, SEC, US};

/// A leader must notice within this time that its disk hangs: two seconds, and a margin for slow members and clocks.
const STUCK_DISK_TIME: Nanos = 3 * SEC;
/// It must then step down within one election timeout, and a similar margin.
const STEP_DOWN_TIME: Nanos = 2 * SEC;

/// Kind (first byte) of a message that forwards commands to the leader.
const FORWARD: u8 = 2;
/// Number of forwarded messages kept for replays.
const FORWARDS_REMEMBERED: usize = 50;

impl World {
    /// Puts an input into the inbox of a member's core.
    pub fn give(&mut self, at: HostIndex, input: Input) {
        let pause = self.member_random.spread(5 * US, 60 * US);
        let host = &mut self.hosts[at];
        let Some(running) = &mut host.running else { return };
        running.inbox.push(input);
        let when = self.now + pause + host.sluggish;
        self.schedule_step(at, when);
    }

    /// Schedules the next loop iteration of a member's core thread for `when`, unless an earlier one is scheduled.
    pub fn schedule_step(&mut self, at: HostIndex, when: Nanos) {
        let host = &mut self.hosts[at];
        let Some(running) = &mut host.running else { return };
        if when < running.step_at {
            running.step_at = when;
            self.queue.push(when, SimEvent::NodeStep(at, host.epoch));
        }
    }

    pub(super) fn node_step(&mut self, at: HostIndex, epoch: Epoch) {
        let now = self.now;
        let host = &mut self.hosts[at];
        if host.epoch != epoch {
            return;
        }
        let Some(running) = &mut host.running else { return };
        if running.step_at != now {
            return;
        }
        running.step_at = Nanos::MAX;
        if host.paused_until > now {
            let until = host.paused_until;
            return self.schedule_step(at, until);
        }
        let local = host.clock.local(now);
        running.node.set_wall_clock(local.0 / 1_000_000);
        if local >= running.wakeup {
            if running.wakeup.0 > 0 && local.since(running.wakeup).as_nanos() as u64 > SEC {
                self.sometimes.met(Situation::PausedLongerThanElection);
            }
            running.node.step(local, Input::Tick);
        }
        for input in running.inbox.drain(..) {
            running.node.step(local, input);
        }
        let mut out = Vec::new();
        let applied = running.node.applied_index();
        running.node.set_watch_backlog(running.watch_backlog_bytes());
        running.node.drain(local, &mut out);
        let bounded = running.check_backlogs(self.plan.backlog_bytes_max, applied, &out);
        self.check("memory", bounded);
        self.observe(at, &out);
        if self.plan.silence_is_checked {
            let result = self.check_silence(at);
            self.check("silent member", result);
        }
        self.carry_out(at, out);
        let host = &mut self.hosts[at];
        if host.epoch == epoch
            && let Some(running) = &mut host.running
        {
            running.wakeup = running.node.next_wakeup(local);
            let when = host.clock.when(running.wakeup).max(now + US);
            self.schedule_step(at, when);
        }
    }

    fn carry_out(&mut self, at: HostIndex, out: Vec<Output>) {
        let epoch = self.hosts[at].epoch;
        let mut left = match self.hosts[at].crash_mid_outputs {
            Some(_) if out.len() > 1 => self.member_random.below(out.len() as u64),
            _ => u64::MAX,
        };
        for output in out {
            if left == 0
                && let Some(stop) = self.hosts[at].crash_mid_outputs
            {
                self.met(Situation::CrashMidOutputs);
                self.crash(at, stop);
                let down = self.member_random.spread(10_000 * US, 5 * SEC);
                let epoch = self.hosts[at].epoch;
                self.queue.push(self.now + down, SimEvent::Start(at, epoch));
                return;
            }
            left = left.wrapping_sub(1);
            self.carry_out_one(at, output);
            if self.hosts[at].epoch != epoch {
                return;
            }
        }
    }

    fn carry_out_one(&mut self, at: HostIndex, output: Output) {
        let host = &mut self.hosts[at];
        let Some(running) = &mut host.running else { return };
        match output {
            Output::Wal(write) => {
                self.trace.mix(xxh3_64(&write.batch.bytes));
                running.log_jobs.push(LogJob::Write(write));
                self.kick_log(at);
            }
            Output::PurgeLog { up_to } => {
                running.log_jobs.push(LogJob::Purge(up_to));
                self.kick_log(at);
            }
            Output::Store(write) => {
                running.storage_jobs.push_back(StorageJob::Store(write));
                self.kick_storage(at);
            }
            Output::Flush => {
                running.storage_jobs.push_back(StorageJob::Flush);
                self.kick_storage(at);
            }
            Output::Events(batch) => {
                let result = self.ledger.applied(self.now, &batch);
                running.hub_inputs.push(HubInput::Publish(batch));
                self.check("applied", result);
                self.schedule_hub(at);
            }
            Output::Compacted { revision } => {
                running.hub_inputs.push(HubInput::Compacted(revision));
                running.storage_jobs.push_back(StorageJob::Collect(revision));
                self.met(Situation::Compacted);
                self.schedule_hub(at);
                self.kick_storage(at);
            }
            Output::Send { to, message } => self.send(at, to, message),
            Output::MakeSnapshot { id } => {
                running.storage_jobs.push_back(StorageJob::MakeSnapshot(id));
                self.kick_storage(at);
            }
            Output::SendSnapshot { to, id, message } => self.send_snapshot(at, to, id, message),
            Output::DropSnapshot { id } => self.drop_snapshot(at, id),
            Output::InstallSnapshot { staged, index } => {
                running.storage_jobs.push_back(StorageJob::Install(staged, index));
                self.kick_storage(at);
            }
            Output::DiscardSnapshot { staged } => {
                if running.staged.remove(&staged).is_none() {
                    return self.fail("snapshot", format!("an unknown snapshot is discarded: {staged:?}"));
                }
                self.met(Situation::SnapshotDiscarded);
            }
            Output::Restored { revision, compact_revision } => {
                running.hub_inputs.push(HubInput::Restored(revision, compact_revision));
                self.schedule_hub(at);
            }
            Output::Removed => self.member_removed(at),
            Output::Reply { slot, result } => self.core_replies(at, slot, result),
            Output::Status(_) | Output::AuthChanged => {}
            Output::Fatal(fatal) => self.stops(at, "core", &fatal),
        }
    }

    fn send(&mut self, from: HostIndex, to: MemberId, message: Bytes) {
        self.trace.mix(xxh3_64(&message));
        // A member that was added may not have a machine yet.
        let Some(to) = self.host_index(to) else { return };
        let mut arrivals = std::mem::take(&mut self.arrivals);
        arrivals.clear();
        self.network.send(self.now, from, to, &message, &mut arrivals);
        if let Some(kind @ 2..=4) = message.first() {
            let from = self.hosts[from].id;
            let to = self.hosts[to].id;
            let lost = arrivals.is_empty();
            self.note(|| {
                let kind = ["forward", "membership", "refused"][usize::from(*kind) - 2];
                let texts = message.split(|byte| !byte.is_ascii_graphic()).filter(|text| text.len() > 2);
                let text = |text| String::from_utf8_lossy(text).trim_end_matches('.').to_owned();
                let texts = texts.map(text).collect::<Vec<_>>().join(" ");
                format!("{kind} from {from} to {to}{}: {texts}", if lost { " (lost)" } else { "" })
            });
        }
        if arrivals.is_empty() && self.member_random.one_in(3) {
            let peer = self.hosts[to].id;
            self.give(from, Input::PeerUnreachable { peer });
        }
        if message.first() == Some(&FORWARD) && self.plan.enabled.contains(&FaultKind::Replay) {
            self.forwards.push_back((from, to, message.clone()));
            if self.forwards.len() > FORWARDS_REMEMBERED {
                self.forwards.pop_front();
            }
        }
        let to_epoch = self.hosts[to].epoch;
        for (copy, arrival) in arrivals.iter().enumerate() {
            if copy > 0 {
                self.met(Situation::Duplicated);
            }
            let late = copy > 0;
            let message = message.clone();
            self.queue.push(*arrival, SimEvent::Message { from, to, to_epoch, late, message });
        }
        self.arrivals = arrivals;
    }

    /// Replays commands that were forwarded to this member in an earlier term, now that it is leader again. It must
    /// reject them in the new term.
    fn replay_forwards(&mut self, to: HostIndex) {
        let to_epoch = self.hosts[to].epoch;
        let again: Vec<_> = self.forwards.iter().filter(|(_, other, _)| *other == to).cloned().collect();
        for (from, to, message) in again {
            let arrival = self.now + self.member_random.spread(MS, 2 * SEC);
            self.queue.push(arrival, SimEvent::Message { from, to, to_epoch, late: true, message });
        }
    }

    pub(super) fn message_arrives(
        &mut self,
        from: HostIndex,
        to: HostIndex,
        to_epoch: Epoch,
        late: bool,
        message: Bytes,
    ) {
        // Restarting the receiver closes the connection and drops in-flight messages, except those marked `late`.
        if self.hosts[to].epoch != to_epoch && !late {
            return;
        }
        if self.knows_another_disk(from, to) || self.knows_another_disk(to, from) {
            return self.met(Situation::LostLogRefused);
        }
        let from = self.hosts[from].id;
        // The transport rejects removed members and informs them of their removal.
        if self.hosts[to].running.as_ref().is_some_and(|to| to.node.status().removed.contains(&from)) {
            if let Some(from) = self.host_index(from)
                && !self.network.is_cut(to, from)
            {
                self.member_removed(from);
            }
            return;
        }
        self.give(to, Input::Peer { from, message });
    }

    /// Whether member `at` rejects connections from member `of`, because `of` has a different disk id than the one in
    /// `at`'s member list.
    pub(super) fn knows_another_disk(&self, of: HostIndex, at: HostIndex) -> bool {
        let (of, Some(running)) = (&self.hosts[of], &self.hosts[at].running) else { return false };
        let members = &running.node.status().members;
        members.iter().any(|member| member.id == of.id && member.disk_id != 0 && member.disk_id != of.disk_id)
    }

    /// Checks a member's invariants before its outputs are executed. Everything that the member reports must already be
    /// true at this point.
    fn observe(&mut self, at: HostIndex, out: &[Output]) {
        let Some(mut running) = self.hosts[at].running.take() else { return };
        for output in out {
            if let Output::Wal(write) = output {
                let mut changes = Vec::new();
                log_changes(&write.batch.bytes, &mut changes);
                if self.plan.user_clients > 0 {
                    self.permissions.written(&write.batch.bytes);
                }
                let before = running.written.last();
                for change in changes {
                    running.written.follow(change);
                }
                if running.written.last() < before {
                    self.met(Situation::EntriesReplaced);
                }
            }
        }
        if self.plan.removals_are_checked && running.node.status().leader == Some(self.hosts[at].id) {
            for output in out {
                if let Output::Wal(write) = output {
                    self.check_removals(at, &write.batch.bytes, &running.node.status().members);
                }
            }
        }
        let id = self.hosts[at].id;
        let status = running.node.status();
        if self.stable_term.is_some_and(|term| status.term > term) {
            self.fail("stable leader", format!("one broken link ended a term; member={id}"));
        }
        let previous = &mut running.previous;
        if let Some(leader) = status.leader {
            let known = self.ledger.leader(status.term, leader);
            self.check("election", known.map(|_| ()));
            let leads = leader == id;
            if leads && !previous.leads {
                let complete = self.ledger.leader_is_complete(status.term, &running.written);
                self.check("leader completeness", complete);
                self.met(Situation::LeaderElected);
                self.bound.elections.push(self.now);
                if let Some(before) = self.last_leader.replace(at) {
                    let before = &self.hosts[before];
                    let stuck = before.running.as_ref().is_some_and(|running| running.log_busy.is_some());
                    if stuck && before.disk_faults.stuck_until > self.now {
                        self.met(Situation::StalledLeaderHandedOver);
                    }
                }
                if self.ledger.leader_count() > 1 {
                    self.met(Situation::LeaderChanged);
                }
                if self.hosts.iter().any(Host::leads) {
                    self.met(Situation::TwoLeaders);
                }
                let term = status.term;
                self.note(|| format!("member {id} leads term {term}"));
                self.replay_forwards(at);
                self.expect_responses();
            }
            previous.leads = leads;
        } else {
            previous.leads = false;
        }
        let leads = previous.leads;
        let syncing_since = running.log_busy.as_ref().and_then(LogBusy::syncing_since);
        let hung_since = syncing_since.map(|since| since.max(self.hosts[at].paused_until));
        if let Some(since) = hung_since.filter(|since| leads && self.now >= since + STUCK_DISK_TIME) {
            // It may stay until the others have committed its whole log without it.
            let (_, log_end) = running.node.term_and_leader_log_end();
            if log_end == Some(status.committed) && status.committed > status.applied {
                previous.replaceable_since.get_or_insert(self.now);
            }
            if previous.replaceable_since.is_some_and(|time| self.now > time + STEP_DOWN_TIME) {
                self.fail(
                    "stuck leader",
                    format!("member {id} still leads although its disk has hung since {since}"),
                );
            }
        } else {
            previous.replaceable_since = None;
        }
        let voters: Vec<MemberId> =
            status.members.iter().filter(|member| !member.learner).map(|member| member.id).collect();
        if voters != previous.voters {
            previous.earlier_voters = std::mem::replace(&mut previous.voters, voters);
            previous.voters_since = status.applied;
        }
        if status.committed > previous.committed {
            let hosts = &self.hosts;
            let enough = |index, stamp, voters: &[MemberId]| {
                let holds = |host: &&Host| voters.contains(&host.id) && host.held(index, stamp);
                !voters.is_empty() && hosts.iter().filter(holds).count() * 2 > voters.len()
            };
            let durable = |index, stamp| {
                if enough(index, stamp, &previous.voters) || enough(index, stamp, &previous.earlier_voters) {
                    return Ok(());
                }
                Err(format!(
                    "an entry was committed without a majority having it on disk; index={index} member={id}"
                ))
            };
            let result = self.ledger.committed(
                status.term,
                status.committed,
                previous.committed,
                &running.written,
                previous.snapshot,
                durable,
            );
            previous.committed = status.committed;
            self.check("commitment", result);
        }
        let state = (running.node.applied_index(), running.node.chain_hash().1);
        if running.previous.state != state {
            running.previous.state = state;
            if self.plan.lifetimes_are_checked() {
                self.bound.applied(self.now, state.0, running.node.leases());
            }
            let corrupted = &mut self.hosts[at].corrupted;
            if !*corrupted {
                let result = self.ledger.state_hash(state.0, state.1);
                self.check("state hash", result);
            } else if self.ledger.has_state_hash(state.0, state.1) {
                *corrupted = false;
                self.sometimes.met(Situation::SpoiledRepaired);
            }
        }
        let corrupt = running.node.status().corrupt;
        if corrupt && !running.previous.corrupt {
            self.sometimes.met(Situation::SpoiledNoticed);
            if self.plan.auto_repair {
                // The server's conditions hold, because a world has one version and at most one corrupt member.
                running.inbox.push(Input::PermitRepair { is_permitted: true });
            }
            let excused = self.hosts[at].corrupted;
            self.note(|| format!("member {id} reports a corrupt state"));
            if !excused {
                self.fail(
                    "integrity",
                    format!("member {id} reports a corrupt state, but its state is correct"),
                );
            }
        }
        running.previous.corrupt = corrupt;
        self.hosts[at].running = Some(running);
    }
}
