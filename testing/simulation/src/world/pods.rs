//! Members under `--initial-cluster-state auto`, without an administrator. The rules are the server's.
//!
//! A pod is the peer URL of an initial member. While it has no data, its last host runs a [`Newcomer`] instead of a
//! node, so that all faults reach the newcomer, too. Time passes between any two steps of a process.

use std::sync::Arc;

use folkmoot_core::auth::Caller;
use folkmoot_core::cluster::Member;
use folkmoot_core::cluster::auto::{self, Change, Decision, Newcomer, Report, Standing};
use folkmoot_core::codec::cluster::{member_add, member_promote, member_remove};
use folkmoot_core::command::Command;
use folkmoot_core::types::MemberId;

use super::snapshots::empty_engine;
use super::{ANNOUNCER, Admin, Epoch, SimEvent, Stop, World, member};
use crate::network::HostIndex;
use crate::random::Random;
use crate::sometimes::Situation;
use crate::time::{MS, Nanos, SEC};

/// The place of an initial member.
pub struct Pod {
    host: HostIndex,
    volume: Volume,
    process: Option<NewcomerProcess>,
    /// Whether its member has started without its volume, and so may be removed although it has data.
    was_detached: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Volume {
    Mounted,
    Empty,
    /// The data still exists, but the process sees an empty directory.
    Detached,
}

struct NewcomerProcess {
    rule: Newcomer,
    /// Responses of the current round.
    reports: Vec<(MemberId, Option<Report>)>,
    /// Whether the cluster had elected a leader before this process started.
    is_late: bool,
}

/// A step of a pod's process.
#[derive(Debug)]
pub enum PodStep {
    /// A newcomer queries the next pod.
    Query,
    /// A newcomer has created its data directory.
    Create(Decision),
    /// A member reads its member table.
    ReadTable,
    /// A member queries the other pods, after it has read this table.
    Probe(Arc<Vec<Member>>),
    /// A member proposes a membership change.
    Propose(Command),
}

fn initial_id(pod: usize) -> MemberId {
    MemberId(pod as u64 + 1)
}

impl World {
    /// Starts all pods with empty volumes, at different times.
    pub(super) fn create_pods(&mut self) {
        for pod in 0..self.plan.members {
            let host = self.add_host(initial_id(pod), empty_engine());
            self.pods.push(Pod { host, volume: Volume::Empty, process: None, was_detached: false });
            self.queue.push(self.member_random.spread(MS, 5 * SEC), SimEvent::Start(host, 0));
        }
    }

    fn pod_of(&self, at: HostIndex) -> Option<usize> {
        self.pods.iter().position(|pod| pod.host == at)
    }

    /// Whether the host belongs to a pod without data.
    pub(super) fn is_vacant(&self, at: HostIndex) -> bool {
        self.pod_of(at).is_some_and(|pod| self.pods[pod].volume != Volume::Mounted)
    }

    /// Starts the steps of a pod's new process. Returns whether that is a newcomer.
    pub(super) fn start_pod(&mut self, at: HostIndex) -> bool {
        let Some(pod) = self.pod_of(at) else { return false };
        let is_vacant = self.is_vacant(at);
        self.pods[pod].process = is_vacant.then(|| NewcomerProcess {
            rule: Newcomer {
                initial: initial_id(pod),
                offered: auto::offered_id(initial_id(pod), self.take_member_id().0),
                cluster_exists: false,
            },
            reports: Vec::new(),
            is_late: self.ledger.leader_count() > 0,
        });
        self.plan_step(at, if is_vacant { PodStep::Query } else { PodStep::ReadTable }, 100 * MS);
        is_vacant
    }

    /// Ends the newcomer on this host, if there is one.
    pub(super) fn end_newcomer(&mut self, at: HostIndex) {
        if self.pod_of(at).is_some_and(|pod| self.pods[pod].process.take().is_some()) {
            self.hosts[at].epoch += 1;
            self.met(Situation::NewcomerCrashed);
        }
    }

    fn plan_step(&mut self, at: HostIndex, step: PodStep, longest: Nanos) {
        let when = self.now + self.member_random.spread(longest / 100, longest);
        self.queue.push(when, SimEvent::Pod(at, self.hosts[at].epoch, Box::new(step)));
    }

    pub(super) fn pod_steps(&mut self, at: HostIndex, epoch: Epoch, step: Box<PodStep>) {
        let host = &self.hosts[at];
        let Some(pod) = self.pod_of(at).filter(|_| host.epoch == epoch) else { return };
        if host.paused_until > self.now {
            return self.queue.push(host.paused_until, SimEvent::Pod(at, epoch, step));
        }
        match *step {
            PodStep::Query => self.query(pod),
            PodStep::Create(decision) => self.create_member(pod, decision),
            PodStep::ReadTable => self.plan_step(at, PodStep::Probe(host.status_members()), SEC),
            PodStep::Probe(members) => self.probe(at, &members),
            PodStep::Propose(command) => {
                self.call_admin(ANNOUNCER, at, Admin::Command(command.by(Caller::Member)), SEC);
            }
        }
    }

    /// Returns the response of a pod to a request from the host `from`.
    fn report(&self, from: HostIndex, pod: usize) -> Option<Report> {
        let Pod { host: at, process, .. } = &self.pods[pod];
        let host = &self.hosts[*at];
        if self.network.is_cut(from, *at) || self.network.is_cut(*at, from) || host.paused_until > self.now {
            return None;
        }
        if let Some(process) = process {
            return Some(Report { standing: process.rule.standing(), members: Vec::new() });
        }
        let status = host.running.as_ref()?.node.status();
        let standing = Standing::of_member(host.id, status.term, status.applied, false);
        Some(Report { standing, members: status.members.iter().map(|member| member.id).collect() })
    }

    fn query(&mut self, pod: usize) {
        let at = self.pods[pod].host;
        let mut process = self.pods[pod].process.take().expect("its epoch has not ended");
        let other = (pod + 1 + process.reports.len()) % self.pods.len();
        if other != pod {
            process.reports.push((initial_id(other), self.report(at, other)));
        }
        match (other == pod).then(|| process.rule.decide(&std::mem::take(&mut process.reports))) {
            None | Some(Decision::Wait) => self.plan_step(at, PodStep::Query, 500 * MS),
            Some(decision) => self.plan_step(at, PodStep::Create(decision), 3 * SEC),
        }
        self.pods[pod].process = Some(process);
    }

    fn create_member(&mut self, pod: usize, decision: Decision) {
        let at = self.pods[pod].host;
        let process = self.pods[pod].process.take().expect("its epoch has not ended");
        self.note(|| format!("newcomer {:?} decides: {decision:?}", process.rule));
        if decision != Decision::Bootstrap {
            self.lose_machine(at);
            self.pods[pod].host = self.add_host(process.rule.offered, empty_engine());
            self.met(Situation::NewcomerJoined);
        } else if process.is_late {
            return self.fail("empty cluster", format!("member {} bootstraps again", process.rule.initial));
        } else {
            self.hosts[at].engine = self.first_database();
        }
        (self.pods[pod].volume, self.pods[pod].was_detached) = (Volume::Mounted, false);
        self.start(self.pods[pod].host);
    }

    fn probe(&mut self, at: HostIndex, members: &[Member]) {
        for pod in 0..self.pods.len() {
            let Some(report) = self.report(at, pod) else { continue };
            let command = match auto::replace(members, &member(initial_id(pod), false), report.standing) {
                Some(Change::Remove(id)) => member_remove(id),
                Some(Change::Add(member)) => member_add(&member),
                None => continue,
            };
            self.plan_step(at, PodStep::Propose(command), 5 * SEC);
        }
        let id = self.hosts[at].id;
        if auto::wants_promotion(members, id) {
            self.plan_step(at, PodStep::Propose(member_promote(id)), SEC);
        }
        // A voter counts for the quorum from the moment when it is listed.
        if let Some(voter) =
            members.iter().find(|member| !member.learner && self.host_index(member.id).is_none())
        {
            self.fail("quorum", format!("member {} is a voter, but has never started", voter.id));
        }
        self.plan_step(at, PodStep::ReadTable, 2 * SEC);
    }

    /// Checks that a removed member had started without its data. If the data is back, the operator deletes it.
    pub(super) fn pod_member_removed(&mut self, at: HostIndex) {
        let Some(pod) = self.pod_of(at).filter(|_| !self.is_vacant(at)) else { return };
        match self.pods[pod].was_detached {
            true => self.wipe(pod, SEC),
            false => {
                self.fail("quorum", format!("member {} has its data, but was removed", self.hosts[at].id))
            }
        }
    }

    fn wipe(&mut self, pod: usize, down: Nanos) {
        let at = self.pods[pod].host;
        self.lose_machine(at);
        self.hosts[at].gone = false;
        self.hosts[at].disk_id += 1;
        self.pods[pod].volume = Volume::Empty;
        self.restart(at, Stop::Kill, down);
    }

    fn votes(&self, pod: &Pod) -> bool {
        let id = self.hosts[pod.host].id;
        pod.volume == Volume::Mounted
            && self.members().iter().any(|member| member.id == id && !member.learner)
    }

    /// Whether every pod runs a voter.
    pub(super) fn all_pods_vote(&self) -> bool {
        self.pods.iter().all(|pod| self.votes(pod))
    }

    /// Empties the volume of a pod, unless that could leave the cluster without a quorum for good.
    pub fn empty_volume(&mut self, at: HostIndex, down: Nanos) {
        let Some(pod) = self.pod_of(at) else { return };
        let others = || self.pods.iter().filter(|other| other.host != at);
        let is_first = self.ledger.leader_count() == 0 && others().all(|other| other.volume == Volume::Empty);
        let survives = others().filter(|other| self.votes(other)).count() * 2 > self.pods.len()
            && (self.may_lose_disk() || self.hosts[at].applied().0 == 0 && !self.votes(&self.pods[pod]));
        if is_first || survives {
            self.wipe(pod, down);
        }
    }

    /// Restarts all pods but one without their volumes, while that one is down for a part of `lasts`.
    pub fn detach_volumes(&mut self, random: &mut Random, lasts: Nanos) {
        let has_written = |pod: &Pod| self.hosts[pod.host].durable.last() > 1;
        if !self.all_pods_vote() || !self.pods.iter().all(has_written) {
            return;
        }
        self.met(Situation::MajorityDetached);
        let survivor = random.below(self.pods.len() as u64) as usize;
        for pod in 0..self.pods.len() {
            let down = if pod == survivor { random.between(MS, lasts) } else { random.spread(MS, SEC) };
            self.restart(self.pods[pod].host, Stop::Kill, down);
            if pod != survivor {
                (self.pods[pod].volume, self.pods[pod].was_detached) = (Volume::Detached, true);
            }
        }
    }

    /// Restarts the pods of [`Self::detach_volumes`] with their volumes.
    pub fn attach_volumes(&mut self) {
        for pod in 0..self.pods.len() {
            if self.pods[pod].volume == Volume::Detached {
                self.pods[pod].volume = Volume::Mounted;
                self.restart(self.pods[pod].host, Stop::Kill, 100 * MS);
            }
        }
    }
}
