//! Tracks this member's Raft role and handles leadership transfers. A leader hands over when an operator requests it,
//! when it shuts down, when its disk is stuck or full, when it is stalled, or when its state is corrupt.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use super::message::Message;
use super::{Node, Reply, Slot};
use crate::cluster::AlarmKind;
use crate::error::Error;
use crate::mutant::mutant;
use crate::raft::{RaftDriver, Role, RoleChange};
use crate::types::{Instant64, LogIndex, MemberId, Term};

/// Number of election timeouts without a leader after which a corrupt member may campaign. The healthy members would
/// have elected a leader by then, if they could.
const LEADERLESS_FOR: u32 = 4;
/// Cause of the transfer by a leader that shuts down.
const STOPPING: &str = "leadership transfer before shutdown";

/// Leadership transfer with a caller that waits for the result.
struct Transfer {
    slot: Slot,
    target: MemberId,
    /// Whether the caller chose the target.
    named: bool,
    since: Instant64,
}

/// A log write that is not durable yet.
struct PendingWrite {
    number: u64,
    /// End of the log with this write.
    last_index: LogIndex,
    since: Instant64,
}

/// Log writes that are not durable yet; shows whether the disk is stuck.
#[derive(Default)]
pub struct DiskWatch {
    writes: VecDeque<PendingWrite>,
}

impl DiskWatch {
    /// Records the start of a log write, with which the log ends at `last_index`.
    pub fn given_out(&mut self, number: u64, last_index: LogIndex, now: Instant64) {
        self.writes.push_back(PendingWrite { number, last_index, since: now });
    }

    /// Removes all writes up to `number`, which are durable.
    pub fn done(&mut self, number: u64) {
        while self.writes.front().is_some_and(|write| write.number <= number) {
            self.writes.pop_front();
        }
    }

    /// Returns the end of the log with the newest write that has been pending for at least `time`.
    fn overdue_index(&self, time: Duration, now: Instant64) -> Option<LogIndex> {
        let overdue_count = self.writes.partition_point(|write| now.since(write.since) >= time);
        Some(self.writes[overdue_count.checked_sub(1)?].last_index)
    }
}

/// Role of this member, and its fitness to lead.
pub struct Leadership {
    /// Role, term and leader when [`Node::follow_role`] last ran.
    role: (Role, Term, Option<MemberId>),
    transfer: Option<Transfer>,
    /// Members already tried as successors in this term.
    tried: BTreeSet<MemberId>,
    pub disk: DiskWatch,
    /// When this member, while leading, became unfit to lead (stuck disk or corrupt state).
    unfit_since: Option<Instant64>,
    /// Start of the current period without a known leader.
    pub leaderless_since: Option<Instant64>,
}

impl Leadership {
    /// Starts with the role that `raft` has now.
    pub fn new(raft: &RaftDriver) -> Self {
        Self {
            role: (raft.role(), raft.term(), raft.leader()),
            transfer: None,
            tried: BTreeSet::new(),
            disk: DiskWatch::default(),
            unfit_since: None,
            leaderless_since: None,
        }
    }
}

impl Node {
    /// Removes and returns the oldest recorded change of role, term or leader.
    pub fn take_role_change(&mut self) -> Option<RoleChange> {
        self.raft.take_role_change()
    }

    /// Reacts to a change of role, term or leader.
    pub(super) fn follow_role(&mut self) {
        let role = (self.raft.role(), self.raft.term(), self.raft.leader());
        if role == self.leadership.role {
            return;
        }
        let (_, old_term, old_leader) = self.leadership.role;
        self.leadership.role = role;
        if old_term != role.1 || old_leader != role.2 {
            self.reads.abort_round();
            self.lessor.requests.leader_changed();
            self.proposals.leader_changed();
            self.forwarding.hold_until = Instant64(0);
        }
        if role.0 == Role::Leader {
            self.contacts.leads(self.now);
        }
        if role.0 != Role::Leader || old_term != role.1 {
            self.stop_leasing();
            self.drop_forwarded();
        }
        if old_term != role.1 {
            self.forwarding.accepted.clear();
            self.repeats.term_ended();
            self.leadership.tried.clear();
            self.membership.accepted.clear();
        }
        self.follow_transfer();
    }

    /// Transfers leadership to a voter chosen by the caller.
    pub(super) fn transfer_leader(&mut self, slot: Slot, target: MemberId) {
        let refused = if self.raft.role() != Role::Leader {
            Some(Error::NotLeader)
        } else if !self.raft.is_voter(target) || self.is_known_unfit(target) {
            Some(Error::BadLeaderTransferee)
        } else {
            None
        };
        if let Some(error) = refused {
            self.replies.push((slot, Err(error)));
        } else if target == self.config.member_id {
            self.replies.push((slot, Ok(Reply::Transferred)));
        } else {
            self.give_leadership(target, "leadership transfer requested by a client");
            self.await_transfer(slot, target, true);
        }
    }

    /// Transfers leadership to the best successor. Succeeds at once if this member does not lead or has no successor.
    pub(super) fn step_down(&mut self, slot: Slot) {
        let leads = self.raft.role() == Role::Leader;
        match leads.then(|| self.hand_over(STOPPING)).flatten() {
            Some(target) => self.await_transfer(slot, target, false),
            None => self.replies.push((slot, Ok(Reply::Transferred))),
        }
    }

    /// Starts a transfer to the best successor and returns that member's id, or `None` if there is no candidate.
    ///
    /// Members with a corrupt state are skipped. A member can also decline for reasons that the leader cannot see, such
    /// as a stuck disk, so each retry in this term picks the next member.
    pub(super) fn hand_over(&mut self, cause: &'static str) -> Option<MemberId> {
        let fit =
            |node: &Self, id: MemberId| node.contacts.is_reachable(id, node.now) && !node.is_known_unfit(id);
        let fresh = |id: MemberId| fit(self, id) && !self.leadership.tried.contains(&id);
        let successor = match self.raft.best_successor(fresh) {
            Some(successor) => successor,
            None => {
                self.leadership.tried.clear();
                self.raft.best_successor(|id| fit(self, id))?
            }
        };
        self.leadership.tried.insert(successor);
        self.give_leadership(successor, cause);
        Some(successor)
    }

    /// Starts a transfer, and sends the successor how long each member has been reachable. Without that history, the
    /// successor might reject a safe membership change.
    fn give_leadership(&mut self, successor: MemberId, cause: &'static str) {
        let message = Message::Contacts { ages: self.contacts.ages(self.now) };
        self.notices.push((successor, message.encode()));
        self.raft.transfer_leader(successor, cause);
    }

    fn is_known_unfit(&self, id: MemberId) -> bool {
        let space = &self.status.current.space;
        let sits_out = !space.is_exhausted && space.full_members.contains(&id);
        sits_out || self.is_known_corrupt(id)
    }

    fn is_known_corrupt(&self, id: MemberId) -> bool {
        self.integrity.has_admitted(id)
            || self.machine.alarms().list(Some(AlarmKind::Corrupt)).iter().any(|alarm| alarm.member == id)
    }

    fn await_transfer(&mut self, slot: Slot, target: MemberId, named: bool) {
        let transfer = Transfer { slot, target, named, since: self.now };
        if let Some(earlier) = self.leadership.transfer.replace(transfer) {
            self.replies.push((earlier.slot, Err(Error::LeaderTransferTimeout)));
        }
    }

    /// Drives a transfer that a caller is waiting for. Raft blocks writes during a transfer, and aborts it after an
    /// election timeout. Because each attempt stalls writes, only a member that is shutting down retries with another
    /// successor, and only until the request times out.
    pub(super) fn follow_transfer(&mut self) {
        let Some(transfer) = &self.leadership.transfer else { return };
        let leader = self.raft.leader();
        let outcome = if leader == Some(transfer.target) {
            Ok(Reply::Transferred)
        } else if self.raft.role() != Role::Leader && leader.is_some_and(|id| id != self.config.member_id) {
            // For a member that is about to stop, any other leader will do.
            if transfer.named { Err(Error::NotLeader) } else { Ok(Reply::Transferred) }
        } else if self.now.since(transfer.since) >= self.config.request_timeout {
            Err(Error::LeaderTransferTimeout)
        } else {
            let given_up = self.raft.role() == Role::Leader && self.raft.transferring_to().is_none();
            match (given_up, transfer.named) {
                (true, true) if self.may_still_win(transfer.target) => return,
                (true, true) => Err(Error::LeaderTransferTimeout),
                (true, false) => {
                    if let Some(next) = self.hand_over(STOPPING)
                        && let Some(transfer) = &mut self.leadership.transfer
                    {
                        transfer.target = next;
                    }
                    return;
                }
                (false, _) => return,
            }
        };
        if let Some(transfer) = self.leadership.transfer.take() {
            self.replies.push((transfer.slot, outcome));
        }
    }

    /// Whether the target of an aborted transfer can still be elected. Its vote requests may be late, because they wait
    /// for the sync of its new term.
    fn may_still_win(&self, target: MemberId) -> bool {
        self.contacts.is_reachable(target, self.now) && self.raft.is_up_to_date(target)
    }

    /// Whether a log write has taken so long that another member should lead.
    pub(super) fn disk_is_stuck(&self) -> bool {
        self.leadership.disk.overdue_index(self.config.disk_stall, self.now).is_some()
    }

    /// Whether this leader's disk is stuck, and the other voters have shown that they can commit without it.
    ///
    /// Otherwise they couldn't elect a successor either, and stepping down would only stop the keepalives and reads that
    /// need no disk (decision 75).
    fn is_stuck_alone(&self) -> bool {
        let Some(overdue) = self.leadership.disk.overdue_index(self.config.disk_stall, self.now) else {
            return false;
        };

        // A stuck leader can't make a snapshot, but its successor could.
        let is_able = |id: MemberId| {
            self.raft.matched(id) >= Some(overdue)
                || (self.raft.needs_snapshot(id) && self.contacts.is_reachable(id, self.now))
        };
        let voters = &self.conf_state().voters;
        let others = voters.iter().filter(|id| **id != self.config.member_id);
        others.filter(|id| is_able(**id)).count() > voters.len() / 2
    }

    /// Hands over leadership if this member's disk is stuck or full, or its state is corrupt. Without a new leader
    /// within an election timeout, steps down, so that the others can elect one. Called once per tick.
    pub(super) fn step_down_if_unfit(&mut self) {
        let unfit = (self.is_stuck_alone() && !mutant!("a_leader_with_a_stuck_disk_keeps_leading"))
            || self.service.sits_out
            || self.service.is_stalled
            || self.corruption.detected;
        if !unfit || self.raft.role() != Role::Leader || self.raft.is_sole_voter() {
            self.leadership.unfit_since = None;
            return;
        }
        let cause = if self.corruption.detected {
            "state is corrupt"
        } else if self.service.sits_out {
            "disk is full"
        } else if self.disk_is_stuck() {
            "log write is stuck on the disk"
        } else {
            "applying has fallen behind the other members"
        };
        let since = *self.leadership.unfit_since.get_or_insert(self.now);
        if self.now.since(since) >= self.config.election_timeout() {
            self.raft.become_follower(cause);
            self.leadership.unfit_since = None;
        } else if self.raft.transferring_to().is_none() {
            self.hand_over(cause);
        }
    }

    /// Whether this member is able to lead: its disk works and its state is not corrupt.
    pub(super) fn is_fit(&self) -> bool {
        !(self.disk_is_stuck()
            || self.service.sits_out
            || self.service.is_stalled
            || self.corruption.detected)
    }

    /// Whether this member may start an election. A member with a stuck disk or a corrupt state normally must not. As a
    /// last resort, a corrupt member campaigns once the cluster has been leaderless for a long time. Its log is intact
    /// and may hold entries that the others lack. As leader it replicates them and then hands over.
    pub(super) fn may_campaign(&self) -> bool {
        if self.corruption.has_placeholder {
            // Its list of voters may be out of date.
            return false;
        }
        let long = LEADERLESS_FOR * self.config.election_timeout();
        let is_last_resort = !self.disk_is_stuck()
            && !self.service.sits_out
            && self.leadership.leaderless_since.is_some_and(|since| self.now.since(since) >= long);
        self.raft.role() == Role::Leader || self.is_fit() || is_last_resort
    }
}
