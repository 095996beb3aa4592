//! The simulation's event loop, which processes all events in order on one thread.
//!
//! A run is built from a [`Plan`]. After the faults the cluster has a bounded time to converge. Checkers run at every
//! step, and the first violation ends the run.

mod binding;
mod disks;
mod failover;
mod host;
mod hub;
mod members;
mod memory;
mod node_step;
mod pods;
mod serve;
mod silence;
mod snapshots;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use folkmoot_checkers::history::History;
use folkmoot_core::limits;
use folkmoot_core::types::{ClusterId, LogIndex, MemberId, Term};
use folkmoot_core::watch::WatchFrame;

pub use binding::Fin;
pub use host::{Host, Stop, member};
pub use hub::{HubInput, Stream};
pub use serve::{ADMINISTRATOR, ANNOUNCER, Admin, CallResult, PendingCall, outcome};
pub use snapshots::SnapshotTransfer;

use crate::bound_leases::BoundLeases;
use crate::client::Client;
use crate::faults::ActiveFaults;
use crate::ledger::Ledger;
use crate::network::{HostIndex, Network};
use crate::permissions::PermissionLog;
use crate::plan::Plan;
use crate::queue::Queue;
use crate::random::Random;
use crate::sharing::Sharing;
use crate::sometimes::{Situation, Sometimes};
use crate::time::{MS, Nanos, SEC, seconds};
use crate::trace::Trace;

/// Id of the simulated cluster.
pub const CLUSTER: ClusterId = ClusterId(0xf01c);
/// The cluster must converge within this time after the faults end.
const HEAL_TIME_MAX: Nanos = 60 * SEC;
/// In some seeds, the converged cluster keeps running for this long with no lease renewals, to check that leases
/// expire.
const REST: Nanos = 8 * SEC;
/// How late a lease may expire: one election timeout plus one second.
pub const LEASE_SLACK: Nanos = 2 * SEC;

/// Incremented whenever a member's process starts or ends. Events from an earlier epoch are dropped.
pub type Epoch = u32;

/// A simulated event.
#[derive(Debug)]
pub enum SimEvent {
    /// The core thread of a member processes its inbox.
    NodeStep(HostIndex, Epoch),
    /// A message arrives. A `late` one arrives even if its receiver has restarted since.
    Message { from: HostIndex, to: HostIndex, to_epoch: Epoch, late: bool, message: Bytes },
    /// The log thread has finished a write.
    LogDone(HostIndex, Epoch),
    /// The storage thread has finished a job.
    StorageDone(HostIndex, Epoch),
    /// The storage thread runs a step of garbage collection.
    Garbage(HostIndex, Epoch),
    /// A removed member stops.
    Stops(HostIndex, Epoch),
    /// An administrator's job sends its next request.
    Job(usize),
    /// Administrators clean up after the faults.
    CleanUp,
    /// A member notices that the process of another member has ended.
    Ended(HostIndex, Epoch, HostIndex),
    /// A member gets evidence, or a failover is checked.
    Failover(failover::FailoverStep),
    /// A member publishes its name and the id of its disk.
    Announce(HostIndex, Epoch),
    /// The process of a pod takes a step.
    Pod(HostIndex, Epoch, Box<pods::PodStep>),
    /// A snapshot transfer ends, successfully or not.
    SnapshotTransfer(u64),
    /// The watch hub processes its queue.
    HubStep(HostIndex, Epoch),
    /// The transport of a watch stream takes the next frames.
    Pump(u64),
    /// Frames arrive at a watch client.
    Frames(u64, Vec<WatchFrame>),
    /// A request of a watch client arrives at the hub.
    WatchRequest(u64, Box<HubInput>),
    /// A watch client notices that its stream is lost.
    StreamLost(u64),
    /// A call arrives at its member.
    Arrives(u64),
    /// A range request reads from the member's store.
    ReadNow(u64, Epoch),
    /// An answer arrives at its client.
    Answered(u64, Box<CallResult>),
    /// A call times out.
    TimesOut(u64),
    /// A client takes its next step.
    Client(usize),
    /// The FIN of a bound connection arrives at its member.
    Fin(Box<Fin>),
    /// The condition of the cluster is recorded for the checker of bound leases.
    Sample,
    /// A fault begins.
    Begin(usize),
    /// A fault takes its next step.
    Step(usize),
    /// A fault ends.
    End(usize),
    /// A member that is down starts.
    Start(HostIndex, Epoch),
    /// The faults are over.
    Heal,
    /// Checks whether the cluster has converged.
    CheckConvergence,
}

/// A violation that a checker found.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Finding {
    /// Name of the checker.
    pub checker: &'static str,
    /// Description of the violation.
    pub text: String,
    /// When it was found.
    pub at: Nanos,
    /// Faults in force at that time.
    pub in_force: Vec<String>,
}

/// Phase of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// Faults happen.
    Faults,
    /// Faults ended at the given time, and the cluster is converging.
    Healing(Nanos),
    /// Faults have ended, but one voter stays down for a while.
    VoterDown(VoterDown),
    /// The cluster has converged. No client renews a lease until this time, so short leases must expire.
    Resting(Nanos),
    /// The run is over.
    Done,
}

/// A period in which one voter is down and the majority must commit writes alone.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VoterDown {
    until: Nanos,
    /// Number of voters at its start.
    voters: usize,
    /// The last committed index and the call count, recorded once `MAJORITY_SERVES_AFTER` has elapsed.
    then: Option<(LogIndex, usize)>,
}

/// How long a voter stays down after the faults.
const VOTER_DOWN_TIME: Nanos = 20 * SEC;
/// Time after the voter goes down by which the remaining members must be committing writes again. This is long enough
/// for an election, a snapshot and the restart of a member.
const MAJORITY_SERVES_AFTER: Nanos = 12 * SEC;

/// Totals of a run.
#[derive(Clone, Copy, Default, Debug)]
pub struct Counts {
    /// Simulated events.
    pub events: u64,
    /// Client calls that were answered.
    pub answered: u64,
    /// Injected faults.
    pub faults: u64,
    /// Process crashes.
    pub crashes: u64,
}

/// The state of a simulation.
pub struct World {
    pub now: Nanos,
    pub plan: Plan,
    pub queue: Queue<SimEvent>,
    pub hosts: Vec<Host>,
    /// Empty unless the members run with `--initial-cluster-state auto`.
    pods: Vec<pods::Pod>,
    pub network: Network,
    pub ledger: Ledger,
    pub permissions: PermissionLog,
    pub sometimes: Sometimes,
    pub trace: Trace,
    pub history: History,
    pub sharing: Sharing,
    pub bound: BoundLeases,
    renewals: binding::Renewals,
    pub calls: BTreeMap<u64, PendingCall>,
    /// Attempts of writes with ids that have timed out, and may still arrive.
    given_up: BTreeMap<u64, PendingCall>,
    pub transfers: BTreeMap<u64, SnapshotTransfer>,
    pub streams: BTreeMap<u64, Stream>,
    pub clients: Vec<Option<Client>>,
    pub faults: ActiveFaults,
    pub finding: Option<Finding>,
    pub phase: Phase,
    /// Set once the run has decided whether to keep a voter down after the faults.
    voter_down_decided: bool,
    /// When the last fault stopped having an effect. Hung syncs and the `VoterDown` phase count as faults here.
    pub healed_since: Nanos,
    /// When a member's process last ended.
    pub last_crash: Nanos,
    /// Numbers of checked calls, watches, leases and locks.
    pub checked: folkmoot_checkers::Counts,
    pub counts: Counts,
    /// Random numbers for the members: latencies, crashes and disk errors.
    pub member_random: Random,
    /// Random numbers for the latencies between clients and members.
    pub client_random: Random,
    /// The most recently elected leader.
    pub last_leader: Option<HostIndex>,
    /// Number of member ids that administrators' jobs have taken.
    pub unused_ids: u64,
    /// A term that must last until the next crash, because at most one link is broken.
    stable_term: Option<Term>,
    next_call: u64,
    next_stream: u64,
    next_transfer: u64,
    arrivals: Vec<Nanos>,
    /// Recent commands forwarded to a leader, kept so that they can be replayed in a later term.
    forwards: VecDeque<(HostIndex, HostIndex, Bytes)>,
}

impl World {
    /// Creates a simulation at time 0.
    pub fn new(plan: Plan, trace: Trace) -> Self {
        let seed = plan.seed;
        let network = Network::new(Random::new(seed, "network", 0), plan.latency);
        let mut world = Self {
            now: 0,
            queue: Queue::default(),
            hosts: Vec::new(),
            pods: Vec::new(),
            network,
            ledger: Ledger::new(),
            permissions: PermissionLog::default(),
            sometimes: Sometimes::default(),
            trace,
            history: History::default(),
            sharing: Sharing::default(),
            bound: BoundLeases::default(),
            renewals: BTreeMap::new(),
            calls: BTreeMap::new(),
            given_up: BTreeMap::new(),
            transfers: BTreeMap::new(),
            streams: BTreeMap::new(),
            clients: Vec::new(),
            faults: ActiveFaults::new(seed),
            finding: None,
            phase: Phase::Faults,
            voter_down_decided: false,
            healed_since: 0,
            last_crash: 0,
            checked: folkmoot_checkers::Counts::default(),
            counts: Counts::default(),
            member_random: Random::new(seed, "machine", 0),
            client_random: Random::new(seed, "roads", 0),
            last_leader: None,
            unused_ids: 0,
            stable_term: None,
            next_call: 0,
            next_stream: 0,
            next_transfer: 0,
            arrivals: Vec::new(),
            forwards: VecDeque::new(),
            plan,
        };
        world.create_cluster();
        world.create_clients();
        for (at, episode) in world.plan.episodes.iter().enumerate() {
            if !world.plan.skip.contains(&episode.number) && episode.at < world.plan.fault_time {
                world.queue.push(episode.at, SimEvent::Begin(at));
            }
        }
        world.queue.push(world.plan.fault_time, SimEvent::Heal);
        if world.plan.bound_clients > 0 {
            world.sample_regularly();
        }
        world
    }

    /// Runs until the end or the first violation.
    pub fn run(&mut self) {
        while self.finding.is_none() && self.phase != Phase::Done {
            let Some((at, event)) = self.queue.pop() else {
                self.fail("simulator", "the event queue is empty".to_owned());
                return;
            };
            assert!(at >= self.now);
            self.now = at;
            self.counts.events += 1;
            self.trace.mix(at);
            self.handle(event);
        }
    }

    fn handle(&mut self, event: SimEvent) {
        match event {
            SimEvent::NodeStep(host, epoch) => self.node_step(host, epoch),
            SimEvent::Message { from, to, to_epoch, late, message } => {
                self.message_arrives(from, to, to_epoch, late, message);
            }
            SimEvent::LogDone(host, epoch) => self.log_done(host, epoch),
            SimEvent::StorageDone(host, epoch) => self.storage_done(host, epoch),
            SimEvent::Garbage(host, epoch) => self.collect_garbage(host, epoch),
            SimEvent::Stops(host, epoch) => self.removed_stops(host, epoch),
            SimEvent::Job(at) => self.job_goes_on(at),
            SimEvent::CleanUp => self.clean_up(),
            SimEvent::Ended(host, epoch, other) => self.end_is_noticed(host, epoch, other),
            SimEvent::Failover(step) => self.failover_steps(step),
            SimEvent::Announce(host, epoch) => self.announce(host, epoch),
            SimEvent::Pod(host, epoch, step) => self.pod_steps(host, epoch, step),
            SimEvent::SnapshotTransfer(transfer) => self.transfer_ends(transfer),
            SimEvent::HubStep(host, epoch) => self.hub_step(host, epoch),
            SimEvent::Pump(stream) => self.pump(stream),
            SimEvent::Frames(stream, frames) => self.frames_arrive(stream, frames),
            SimEvent::WatchRequest(stream, input) => self.watch_request_arrives(stream, *input),
            SimEvent::StreamLost(stream) => self.stream_lost(stream),
            SimEvent::Arrives(call) => self.call_arrives(call),
            SimEvent::ReadNow(call, epoch) => self.read_now(call, epoch),
            SimEvent::Answered(call, result) => self.answered(call, *result),
            SimEvent::TimesOut(call) => self.times_out(call),
            SimEvent::Client(client) => self.client_steps(client),
            SimEvent::Fin(fin) => self.fin_arrives(&fin),
            SimEvent::Sample => self.sample_regularly(),
            SimEvent::Begin(at) => self.fault_begins(at),
            SimEvent::Step(at) => self.fault_goes_on(at),
            SimEvent::End(at) => self.fault_ends(at),
            SimEvent::Start(host, epoch) => {
                let there = &self.hosts[host];
                if there.epoch == epoch && there.running.is_none() && !there.gone {
                    self.start(host);
                }
            }
            SimEvent::Heal => self.heal(),
            SimEvent::CheckConvergence => self.check_convergence(),
        }
    }

    /// Records a violation; only the first one counts.
    pub fn fail(&mut self, checker: &'static str, text: String) {
        if self.finding.is_none() {
            self.trace.line(self.now, || format!("FINDING {checker}: {text}"));
            let episodes = &self.plan.episodes;
            let in_force = self
                .faults
                .active
                .iter()
                .map(|(at, kind)| format!("#{} {}", episodes[*at].number, kind.name()));
            self.finding = Some(Finding { checker, text, at: self.now, in_force: in_force.collect() });
        }
    }

    /// Records a violation if `result` is an error.
    pub fn check(&mut self, checker: &'static str, result: Result<(), String>) {
        if let Err(text) = result {
            self.fail(checker, text);
        }
    }

    /// Records that the run hit a coverage point.
    pub fn met(&mut self, situation: Situation) {
        self.sometimes.met(situation);
    }

    /// Adds a line to the trace.
    pub fn note(&self, text: impl FnOnce() -> String) {
        self.trace.line(self.now, text);
    }

    /// Returns the index of a member in `hosts`.
    pub fn host_index(&self, id: MemberId) -> Option<HostIndex> {
        self.hosts.iter().position(|host| host.id == id)
    }

    /// Returns the leader: of the members that consider themselves leader, the one with the highest term.
    pub fn leader(&self) -> Option<HostIndex> {
        let leads = |host: &Host| {
            let status = host.running.as_ref()?.node.status();
            (status.leader == Some(host.id)).then_some(status.term)
        };
        let leaders = self.hosts.iter().enumerate().filter_map(|(at, host)| Some((leads(host)?, at)));
        leaders.max().map(|(_, at)| at)
    }

    /// Ends all faults, repairs the disks and starts the members that are down.
    fn heal(&mut self) {
        self.note(|| "the faults have ended".to_owned());
        self.end_all_faults();
        self.phase = Phase::Healing(self.now);
        // Healing does not cut a hung sync short, so that member stays unresponsive until the sync returns.
        let stuck = |host: &Host| {
            let hangs = host.running.as_ref().is_some_and(|running| running.log_busy.is_some());
            if hangs { host.disk_faults.stuck_until } else { 0 }
        };
        self.healed_since = self.hosts.iter().map(stuck).fold(self.now, Nanos::max);
        for at in 0..self.hosts.len() {
            self.repair_host(at);
        }
        self.queue.push(self.now + SEC, SimEvent::CheckConvergence);
    }

    /// Checks whether the cluster has converged, and fails after a bounded time.
    fn check_convergence(&mut self) {
        let since = match self.phase {
            Phase::Healing(since) => since,
            Phase::VoterDown(period) => {
                self.check_majority(period);
                return self.queue.push(self.now + 250 * MS, SimEvent::CheckConvergence);
            }
            Phase::Resting(until) if self.now >= until => {
                self.leases_have_ended();
                self.phase = Phase::Done;
                return;
            }
            Phase::Faults | Phase::Resting(_) | Phase::Done => return,
        };
        if !std::mem::replace(&mut self.voter_down_decided, true) {
            self.take_voter_down();
        }
        match self.has_converged(since) {
            Ok(()) => {
                self.note(|| "the cluster has converged".to_owned());
                if Random::new(self.plan.seed, "rest", 0).one_in(4) {
                    self.phase = Phase::Resting(self.now + REST);
                    self.queue.push(self.now + REST, SimEvent::CheckConvergence);
                } else {
                    self.phase = Phase::Done;
                }
            }
            Err(missing) if self.now - since >= HEAL_TIME_MAX => {
                let after = seconds(self.now - since);
                self.fail("liveness", format!("not converged {after} s after the faults ended: {missing}"));
            }
            Err(_) => self.queue.push(self.now + 250 * MS, SimEvent::CheckConvergence),
        }
    }

    /// Takes one voter down for a while. This happens in a random subset of seeds, and whenever a member is still
    /// corrupt. All members must be running and agree on the member list, so that the rest are sure to form a majority.
    /// No member may need a snapshot, because a leader sends no snapshots while it has an unresolved state hash
    /// mismatch with another member.
    fn take_voter_down(&mut self) {
        let mut random = Random::new(self.plan.seed, "apart", 0);
        let Some(leader) = self.leader() else { return };
        let members = self.hosts[leader].status_members();
        let all_there = self.hosts.iter().filter(|host| !host.gone).all(|host| {
            host.running.is_some() && !host.damaged && !host.wiped && host.status_members() == members
        });
        let voters: Vec<HostIndex> = members
            .iter()
            .filter(|member| !member.learner)
            .filter_map(|member| self.host_index(member.id))
            .collect();
        let count = members.iter().filter(|member| !member.learner).count();
        let none_gone = voters.len() == count && voters.iter().all(|at| !self.hosts[*at].gone);
        let corrupted = voters.iter().any(|at| self.hosts[*at].corrupted);
        let last = self.hosts[leader].applied();
        let kept = limits::tail_entries_for_lagging(self.plan.kept_entries) as u64;
        // The log of a member starts after its last snapshot, however many entries it would keep.
        let installed = voters.iter().map(|at| self.hosts[*at].installed.0).max().unwrap_or(0);
        let needed = last.0.saturating_sub(kept / 2).max(installed);
        let lags = |host: &Host| !host.corrupted && host.applied().0 < needed;
        let all_there = all_there && !voters.iter().any(|at| lags(&self.hosts[*at]));
        if count < 3 || !all_there || !none_gone || !(corrupted || random.one_in(8)) {
            return;
        }
        let sound: Vec<HostIndex> = voters.into_iter().filter(|at| !self.hosts[*at].corrupted).collect();
        let away = match sound.contains(&leader) && random.one_in(2) {
            true => leader,
            false => *random.pick(&sound),
        };
        self.note(|| format!("member {} stays down", self.hosts[away].id));
        self.restart(away, Stop::Kill, VOTER_DOWN_TIME);
        self.phase =
            Phase::VoterDown(VoterDown { until: self.now + VOTER_DOWN_TIME, voters: count, then: None });
    }

    /// Checks that the majority commits writes while one voter is down.
    fn check_majority(&mut self, period: VoterDown) {
        let state = (self.ledger.last_committed(), self.history.operations.len());
        if period.then.is_none() && self.now + VOTER_DOWN_TIME >= period.until + MAJORITY_SERVES_AFTER {
            self.phase = Phase::VoterDown(VoterDown { then: Some(state), ..period });
        }
        if self.now < period.until {
            return;
        }
        match period.then {
            _ if self.waits_for_new_voter(period.voters) => {
                self.note(|| "a voter was added meanwhile, and no member may send it a snapshot".to_owned());
            }
            Some((committed, calls)) if state.0 == committed && state.1 > calls => {
                let calls = state.1 - calls;
                let text =
                    format!("a majority committed nothing while another voter was down; calls={calls}");
                return self.fail("liveness", text);
            }
            _ => self.sometimes.met(Situation::MajorityAloneServed),
        }
        self.healed_since = self.healed_since.max(self.now);
        self.phase = Phase::Healing(self.now);
    }

    /// Whether the cluster is legitimately stuck because an in-flight request added a voter during the `VoterDown`
    /// phase. The running voters then need the new one for a majority, and the new one needs a snapshot. But the leader
    /// sends no snapshot while a state hash mismatch is unresolved, and the mismatch cannot be resolved without the
    /// stopped voter.
    fn waits_for_new_voter(&self, before: usize) -> bool {
        let voters = |host: &Host| host.status_members().iter().filter(|member| !member.learner).count();
        self.hosts.iter().any(|host| host.corrupted)
            && self.hosts.iter().any(|host| host.running.is_some() && voters(host) > before)
    }

    /// Checks that every lease short enough to expire within [`REST`] has expired. The history checkers cannot cover
    /// this, because they see only leases that appear in a response.
    fn leases_have_ended(&mut self) {
        let Some(running) = self.leader().and_then(|leader| self.hosts[leader].running.as_ref()) else {
            return self.fail("liveness", "leadership was lost without a fault".to_owned());
        };
        // Allows for clocks that run 5 % too slow.
        let longest = |ttl: i64| ttl.unsigned_abs() * SEC * 21 / 20 + LEASE_SLACK;
        let overdue = running.node.leases().iter().find(|(_, lease)| longest(lease.granted_ttl) < REST);
        let overdue = overdue.map(|(id, lease)| format!("lease {id} of {} s", lease.granted_ttl));
        if let Some(lease) = overdue {
            self.fail(
                "late lease",
                format!("{lease} has not expired after {} s without renewals", seconds(REST)),
            );
        }
    }

    /// Returns `Ok` if the cluster has converged, else the reason why not.
    fn has_converged(&mut self, since: Nanos) -> Result<(), String> {
        // Clients start new work for the first two seconds; see `is_closing`.
        if self.now - since < 3 * SEC {
            return Err("clients may still start calls".to_owned());
        }
        let leader = self.leader().ok_or("there is no leader")?;
        let applied = self.hosts[leader].applied();
        for host in self.hosts.iter().filter(|host| !host.gone) {
            let running = host.running.as_ref().ok_or(format!("member {} is down", host.id))?;
            let status = running.node.status();
            if status.leader != Some(self.hosts[leader].id) {
                return Err(format!("member {} follows {:?}", host.id, status.leader));
            }
            if host.corrupted {
                return Err(format!("the state of member {} is still corrupt", host.id));
            }
            if host.applied() != applied {
                return Err(format!("member {} applied {} of {applied}", host.id, host.applied()));
            }
            if status.members != self.hosts[leader].status_members() {
                return Err(format!("the member list of member {} differs from the leader's", host.id));
            }
        }
        if !self.all_pods_vote() {
            return Err("a pod runs no voter".to_owned());
        }
        self.clients_are_quiet()
    }
}
