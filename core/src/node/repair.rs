//! Handles a corrupt state. The member rejects client requests and hands over leadership. Once its repair is permitted,
//! it replaces its state with a snapshot from the leader, which must cover its whole log.
//!
//! With automatic repair, the permission is an input. Without it, a member whose hash is outvoted raises an alarm, and
//! an operator permits the repair by clearing that.

use std::time::Duration;

use super::integrity::StateVerdict;
use super::message::Message;
use super::{Node, Output};
use crate::cluster::{Alarm, AlarmKind};
use crate::codec;
use crate::mutant::mutant;
use crate::types::{Instant64, MemberId};

/// An alarm is raised if members' state hashes disagree for this long with no quorum on either side. The alarm names
/// member 0, as in etcd, because the corrupt member is unknown.
const UNDECIDED_FOR: Duration = Duration::from_secs(10);

/// What is known about a member's stored state when it starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Condition {
    /// It can be served.
    Usable,
    /// It is corrupt, but entries can still be applied to it.
    Quarantined,
    /// It cannot be used, and the engine has the rows of [`super::bootstrap_placeholder`] instead. The member applies
    /// no entries and never campaigns.
    Placeholder,
}

/// Corruption of this member's state, and its repair.
#[derive(Default)]
pub struct Corruption {
    /// This member's state is corrupt: it rejects all requests except those about members, alarms and leadership.
    pub detected: bool,
    /// Whether a comparison of hashes has detected it.
    is_outvoted: bool,
    /// See [`Condition::Placeholder`].
    pub has_placeholder: bool,
    /// Whether the next drain compares the state hashes.
    pub comparison_requested: bool,
    /// Whether this member is in the process of replacing its state with the leader's.
    repairing: bool,
    /// When the state hashes began to disagree with no quorum on either side.
    undecided_since: Option<Instant64>,
}

impl Corruption {
    /// Whether the member stays out of Raft. Until its repair is permitted, its log may be a placeholder too. An intact
    /// log would grow without a bound, because nothing is applied.
    pub fn abstains(&self) -> bool {
        self.has_placeholder && !self.repairing
    }
}

impl Node {
    /// Acts on the configured [`Condition`], so that even the first status shows it.
    pub(super) fn assume_condition(&mut self) {
        if self.config.condition != Condition::Usable {
            self.corruption.has_placeholder = self.config.condition == Condition::Placeholder;
            self.quarantine();
            self.publish_status(&mut Vec::new());
            self.status.changed = true;
        }
    }

    /// Stops serving because of damage that no comparison of hashes has found.
    pub(super) fn quarantine(&mut self) {
        self.integrity.mark_corrupt(self.other_members());
        self.stop_serving();
    }

    fn stop_serving(&mut self) {
        self.corruption.detected = true;
        self.stop_leasing();
        self.status.changed = true;
    }

    pub(super) fn permit_repair(&mut self, is_permitted: bool) {
        // A permission that arrives after its repair must not count for the next one.
        self.corruption.repairing = is_permitted && self.corruption.detected;
        if !is_permitted {
            self.raft.end_request();
        }
    }

    /// Returns whether this member has stopped serving because its hash differs from that of a quorum.
    pub fn is_outvoted(&self) -> bool {
        self.corruption.is_outvoted
    }

    /// Sends this member's state hash to the others, and checks its own state against their hashes. Called at least
    /// once a second.
    pub(super) fn compare_states(&mut self, out: &mut Vec<Output>) {
        let others = self.other_members();
        self.raft.others_applied(self.integrity.reached_by_all(&others));
        self.integrity.catch_up();
        if let Some(report) = self.integrity.report() {
            let encode = |(index, hash)| Message::Hash { index, hash }.encode();
            let state = encode(report.broadcast);
            let newest =
                if self.corruption.has_placeholder { self.raft.last_index() } else { report.broadcast.0 };
            let wrong = Message::Corrupt { newest }.encode();
            out.extend(others.iter().map(|to| {
                let knows = report.shown_by.contains(to) && !mutant!("a_corrupt_member_does_not_report");
                Output::Send { to: *to, message: if knows { wrong.clone() } else { state.clone() } }
            }));
            let unknown = |to: &MemberId| others.contains(to) && !report.shown_by.contains(to);
            let replies = report.replies.into_iter().filter(|(to, _)| unknown(to));
            out.extend(replies.map(|(to, reply)| Output::Send { to, message: encode(reply) }));
        }
        if self.corruption.detected {
            self.seek_repair();
            return;
        }
        let verdict = self.verdict();
        let confirmed = verdict == StateVerdict::Healthy
            && self.integrity.is_confirmed(&self.machine.applied().conf_state.voters, self.config.member_id);
        self.status.changed |= std::mem::replace(&mut self.status.current.confirmed, confirmed) != confirmed;
        match verdict {
            StateVerdict::Healthy => {
                self.corruption.undecided_since = None;
                self.end_own_alarm();
            }
            StateVerdict::Corrupt if mutant!("a_corrupt_state_is_not_detected") => {}
            // The verdict is about a state that is being replaced.
            StateVerdict::Corrupt if self.raft.is_installing() => {}
            StateVerdict::Corrupt => {
                self.corruption.is_outvoted = true;
                self.stop_serving();
                self.seek_repair();
            }
            StateVerdict::Undecided => {
                let since = *self.corruption.undecided_since.get_or_insert(self.now);
                if self.now.since(since) >= UNDECIDED_FOR {
                    self.corruption.undecided_since = None;
                    self.raise(Alarm { member: MemberId(0), kind: AlarmKind::Corrupt });
                }
            }
        }
    }

    /// Returns whether hash comparisons with other members show that this member's state is, or might be, corrupt.
    pub fn state_is_in_dispute(&mut self) -> bool {
        self.verdict() != StateVerdict::Healthy
    }

    /// Returns the result of the comparisons so far.
    pub(super) fn verdict(&mut self) -> StateVerdict {
        self.integrity.evaluate(&self.machine.applied().conf_state.voters, self.config.member_id)
    }

    /// Returns all other members, including learners.
    pub(super) fn other_members(&self) -> Vec<MemberId> {
        let me = self.config.member_id;
        self.machine.members().iter().map(|member| member.id).filter(|id| *id != me).collect()
    }

    fn seek_repair(&mut self) {
        if !self.corruption.repairing {
            if self.corruption.is_outvoted && !self.config.auto_repair {
                self.raise(self.own_alarm());
            }
        } else if !self.raft.is_installing() {
            // Repeated every second: the request fails without a leader, or while an earlier one is open.
            self.raft.request_snapshot();
        }
    }

    fn own_alarm(&self) -> Alarm {
        Alarm { member: self.config.member_id, kind: AlarmKind::Corrupt }
    }

    fn raise(&mut self, alarm: Alarm) {
        if !self.proposals.has_own() && !self.machine.alarms().list(None).contains(&alarm) {
            self.propose_own(codec::cluster::activate(alarm));
        }
    }

    /// Clears this member's own alarm once a quorum has the same state. This happens only with automatic repair.
    /// Without this step, an alarm raised before automatic repair was enabled would block writes for ever.
    fn end_own_alarm(&mut self) {
        let alarm = self.own_alarm();
        if self.config.auto_repair
            && !self.proposals.has_own()
            && self.machine.alarms().list(None).contains(&alarm)
            && self.integrity.is_confirmed(&self.machine.applied().conf_state.voters, self.config.member_id)
        {
            self.propose_own(codec::cluster::deactivate(alarm));
        }
    }

    /// Starts the repair if the cleared alarm was about this member: by clearing it, the operator consents.
    pub(super) fn alarm_cleared(&mut self, alarm: Alarm) {
        if self.corruption.detected && alarm == self.own_alarm() {
            self.corruption.repairing = true;
        }
    }

    /// Ends the repair after a snapshot has replaced the state.
    pub(super) fn repaired(&mut self) {
        self.corruption = Corruption::default();
        self.status.changed = true;
    }
}
