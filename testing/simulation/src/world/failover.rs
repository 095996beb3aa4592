//! True and false evidence that a member is down, and the checks of [`crate::plan::Profile::Failover`].

use folkmoot_core::node::Input;
use folkmoot_core::types::Term;

use super::{Epoch, Phase, SimEvent, Stop, World};
use crate::network::{HostIndex, NetFault};
use crate::random::Random;
use crate::sometimes::Situation;
use crate::time::{MS, Nanos, SEC, US};

/// Time from the death of a leader to the next term. An election timer needs at least 800 ms.
const ELECTION_STARTS_WITHIN: Nanos = 500 * MS;
/// Time from an election to the responses to all earlier calls. The retry of a read needs 500 ms.
const SERVES_WITHIN: Nanos = 400 * MS;

/// An event of a failover.
#[derive(Debug)]
pub enum FailoverStep {
    /// The transport of member `to` reports that member `of` is down.
    Evidence { to: HostIndex, epoch: Epoch, of: HostIndex },
    /// The fault with this index kills the leader, which starts again after `down`.
    Kill { fault: usize, down: Nanos },
    /// A later term than this one must have begun.
    CheckElection(Term),
    /// The calls below this number must have their responses.
    CheckCalls(u64),
}

impl World {
    /// Schedules evidence for shortly after `broken_at`, when the connection breaks.
    pub(super) fn plan_evidence(&mut self, to: HostIndex, of: HostIndex, broken_at: Nanos) {
        let step = FailoverStep::Evidence { to, epoch: self.hosts[to].epoch, of };
        self.queue.push(broken_at + self.faults.random.spread(500 * US, 60 * MS), SimEvent::Failover(step));
    }

    /// Schedules the death of the leader. Its last messages to some members are lost, which leaves their logs short.
    pub fn plan_kill(&mut self, fault: usize, random: &mut Random, down: Nanos) {
        let Some(leader) = self.leader() else { return };
        let cut = (0..self.hosts.len()).filter(|_| random.one_in(2)).map(|to| (leader, to));
        self.network.begin(fault, NetFault::Cut(cut.collect()));
        self.queue.push(self.now + 40 * MS, SimEvent::Failover(FailoverStep::Kill { fault, down }));
    }

    fn kill_leader(&mut self, fault: usize, down: Nanos) {
        self.network.end(fault);
        let Some(leader) = self.leader().filter(|_| self.phase == Phase::Faults) else { return };
        if let Some(term) = self.checked_term() {
            let step = FailoverStep::CheckElection(term);
            self.queue.push(self.now + ELECTION_STARTS_WITHIN, SimEvent::Failover(step));
        }
        self.restart(leader, Stop::Kill, down);
    }

    /// Breaks the link between the leader and one other member, or all others. Each direction is cut or only reset.
    /// Both ends repeatedly get false evidence.
    pub fn break_links(&mut self, fault: usize, all: bool, random: &mut Random, lasts: Nanos) {
        let Some(leader) = self.leader() else { return };
        let mut others: Vec<_> = (0..self.hosts.len()).filter(|at| *at != leader).collect();
        if !all {
            random.shuffle(&mut others);
            others.truncate(1);
            self.stable_term = self.checked_term();
        }
        let links: Vec<_> = others.into_iter().flat_map(|at| [(at, leader), (leader, at)]).collect();
        self.network
            .begin(fault, NetFault::Cut(links.iter().copied().filter(|_| !random.one_in(4)).collect()));
        let mut at = self.now;
        while at < (self.now + lasts).min(self.plan.fault_time) {
            links.iter().for_each(|(to, of)| self.plan_evidence(*to, *of, at));
            at += random.spread(20 * MS, SEC);
        }
    }

    /// Returns the term, if failovers are checked and all members follow one leader.
    fn checked_term(&self) -> Option<Term> {
        let status = |at: HostIndex| self.hosts[at].running.as_ref().map(|running| running.node.status());
        let led = status(self.leader()?)?;
        let follows = |at| status(at).is_some_and(|own| (own.term, own.leader) == (led.term, led.leader));
        (self.plan.failovers_are_checked && (0..self.hosts.len()).all(follows)).then_some(led.term)
    }

    /// Schedules the check that a leader that was just elected serves the waiting calls.
    pub(super) fn expect_responses(&mut self) {
        if self.plan.failovers_are_checked && self.phase == Phase::Faults && self.just_now(self.last_crash) {
            self.met(Situation::FailedOver);
            let step = FailoverStep::CheckCalls(self.next_call);
            self.queue.push(self.now + SERVES_WITHIN, SimEvent::Failover(step));
        }
    }

    fn just_now(&self, at: Nanos) -> bool {
        self.now < at + ELECTION_STARTS_WITHIN
    }

    pub(super) fn failover_steps(&mut self, step: FailoverStep) {
        let survivors = self.hosts.iter().filter(|host| host.ended_at != self.last_crash);
        let mut survivors = survivors.filter_map(|host| host.running.as_ref());
        match step {
            FailoverStep::Evidence { to, epoch, of } => {
                if self.hosts[to].epoch == epoch {
                    if self.hosts[of].leads() {
                        self.met(Situation::FalseEvidence);
                    }
                    let peer = self.hosts[of].id;
                    self.note(|| format!("member {} gets evidence that {peer} is down", self.hosts[to].id));
                    self.give(to, Input::PeerDown { peer });
                }
            }
            FailoverStep::Kill { fault, down } => self.kill_leader(fault, down),
            FailoverStep::CheckElection(term) => {
                if survivors.all(|running| running.node.status().term <= term) {
                    self.fail("failover", format!("no election followed the leader's death; term={term}"));
                }
            }
            FailoverStep::CheckCalls(below) => {
                if let Some(call) =
                    survivors.find_map(|running| running.waiting.range(..below).next().copied())
                {
                    self.fail("failover", format!("a call still waits after the election; call={call}"));
                }
            }
        }
    }
}
