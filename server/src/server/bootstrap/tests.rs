//! The rules, on every combination of answers, and on generated schedules with restarts at any moment.

use folkmoot_core::cluster::auto::{Newcomer, Standing};
use folkmoot_core::types::{ClusterId, MemberId};
use folkmoot_peer::{ClusterInfo, FetchError, MemberInfo};
use proptest::prelude::*;

use super::backups::{Choice, Listing};
use super::rules::{Awaited, EmptyMember, Evidence, Step};
use crate::config::identity::{NewCluster, of_new_cluster};
use crate::config::{ClusterState, Config, InitialCluster, InitialMember};
use crate::member::peer::Admission;

const NAMES: [&str; 3] = ["a", "b", "c"];
const STATES: [ClusterState; 3] = [ClusterState::New, ClusterState::Auto, ClusterState::Existing];
const TOKEN: &str = "token";
const OTHER_CLUSTER: ClusterId = ClusterId(7);
const BOOTSTRAP: Option<Step> = Some(Step::Start(Admission::Bootstrap));

/// The situation of one machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Empty,
    /// It has the first rows of this cluster, and has not voted.
    Created,
    /// It has voted in this cluster, in which no member has published its disk yet.
    Voted,
    Served,
    /// It has served in a cluster with another token.
    ServedEarlier,
    Restored,
    Restoring,
    /// Only the file `LOCK` is left.
    LostData,
    SeesBackups,
    CannotList,
    /// It is empty, with another initial cluster.
    Misconfigured,
    Silent,
}

use Kind::{
    CannotList, Created, Empty, LostData, Misconfigured, Restored, Restoring, SeesBackups, Served,
    ServedEarlier, Silent, Voted,
};

const KINDS: &[Kind] = &[
    Empty,
    Created,
    Voted,
    Served,
    ServedEarlier,
    Restored,
    Restoring,
    LostData,
    SeesBackups,
    CannotList,
    Misconfigured,
    Silent,
];
/// The kinds in which a process applies the rules.
const DECIDING: [Kind; 4] = [Empty, LostData, SeesBackups, CannotList];

struct Machine {
    kind: Kind,
    state: ClusterState,
    config: Config,
    cluster: InitialCluster,
    new: NewCluster,
}

impl Machine {
    /// Returns the machine whose member has the `rank`-th lowest id.
    fn new(rank: usize, kind: Kind, state: ClusterState) -> Self {
        let members = NAMES
            .map(|name| InitialMember { name: name.into(), peer_urls: vec![format!("http://{name}:1")] });
        let cluster = InitialCluster { members: members.into() };
        let name = of_new_cluster(&cluster, NAMES[0], TOKEN).unwrap().members[rank].name.clone();
        let new = of_new_cluster(&cluster, &name, TOKEN).unwrap();

        let mut config = Config { name, initial_cluster_token: TOKEN.into(), ..Config::default() };
        config.backups.restore_if_empty = true;
        Self { kind, state, config, cluster, new }
    }

    fn id(&self) -> MemberId {
        self.new.identity.member_id
    }

    /// Returns the memory of a process that has just started.
    fn start(&self) -> Newcomer {
        Newcomer {
            initial: self.id(),
            offered: MemberId(!self.id().0),
            cluster_exists: self.kind == LostData,
        }
    }

    fn rules(&self, newcomer: Newcomer) -> EmptyMember<'_> {
        EmptyMember {
            config: &self.config,
            state: self.state,
            cluster: &self.cluster,
            new: &self.new,
            newcomer,
        }
    }

    fn listing(&self) -> Listing {
        let choice = Choice { name: "history".into(), summary: String::new(), is_own: true };
        match self.kind {
            SeesBackups => Listing::Found { choices: vec![choice], consent: "consent".into() },
            CannotList => Listing::Unknown("timeout".into()),
            _ => Listing::Clear,
        }
    }

    fn answer(&self, memory: Newcomer) -> Option<ClusterInfo> {
        let standing = self.rules(memory).standing();
        let empty = ClusterInfo::of_newcomer(self.new.identity.cluster_id, standing, self.listing().report());
        let table = self.new.members.iter().map(|member| MemberInfo {
            id: member.id,
            name: member.name.clone(),
            peer_urls: member.peer_urls.clone(),
            client_urls: Vec::new(),
            learner: false,
            disk_id: matches!(self.kind, Served | ServedEarlier).then_some(1),
        });
        let used = ClusterInfo {
            standing: Standing::Used,
            members: table.collect(),
            token: TOKEN.into(),
            ..empty.clone()
        };

        Some(match self.kind {
            Empty | LostData | SeesBackups | CannotList => empty,
            Created => ClusterInfo { standing: Standing::Blank(self.id()), ..used },
            Voted | Served => used,
            Restored | ServedEarlier => {
                ClusterInfo { cluster_id: OTHER_CLUSTER, token: "earlier".into(), ..used }
            }
            Restoring => ClusterInfo { standing: Standing::Used, ..empty },
            Misconfigured => ClusterInfo { cluster_id: OTHER_CLUSTER, ..empty },
            Silent => return None,
        })
    }

    /// Decides on the answers of the others, in the order of their ids. Returns `None` if the process exits.
    fn decide(&self, memory: &mut Newcomer, answers: Vec<Option<ClusterInfo>>) -> Option<Step> {
        let others = self.new.members.iter().filter(|member| member.id != self.id());
        let answers = answers.into_iter().map(|answer| answer.ok_or(FetchError { tried: Vec::new() }));
        let evidence = Evidence { responses: others.zip(answers).collect(), backups: self.listing() };

        let mut rules = self.rules(memory.clone());
        let step = rules.decide(&evidence).ok();
        *memory = rules.newcomer;
        step
    }

    fn decide_beside(&self, others: &[Self]) -> Option<Step> {
        self.decide(&mut self.start(), others.iter().map(|other| other.answer(other.start())).collect())
    }
}

/// Returns every combination of the second and the third machine.
fn all_pairs(state: ClusterState) -> impl Iterator<Item = [Machine; 2]> {
    KINDS.iter().flat_map(move |second| {
        KINDS.iter().map(move |third| [Machine::new(1, *second, state), Machine::new(2, *third, state)])
    })
}

fn are_all(machines: &[Machine], kinds: &[Kind]) -> bool {
    machines.iter().all(|machine| kinds.contains(&machine.kind))
}

#[test]
fn a_cluster_is_created_or_restored_exactly_when_all_initial_members_agree() {
    for others in STATES.into_iter().flat_map(all_pairs) {
        for own in STATES.into_iter().flat_map(|state| DECIDING.map(|kind| Machine::new(0, kind, state))) {
            let step = own.decide_beside(&others);

            let case = (own.kind, own.state, others[0].kind, others[1].kind);
            let may_create = own.kind == Empty && own.state != ClusterState::Existing;
            assert_eq!(step == BOOTSTRAP, may_create && are_all(&others, &[Empty, Created]), "{case:?}");
            let may_restore =
                own.kind == SeesBackups && are_all(&others, &[Empty, Created, LostData, SeesBackups]);
            assert_eq!(matches!(step, Some(Step::Restore(_))), may_restore, "{case:?}");
        }
    }
}

#[test]
fn a_waiting_member_names_exactly_those_that_have_not_agreed() {
    let own = Machine::new(0, Empty, ClusterState::New);
    for others in all_pairs(ClusterState::New) {
        let has_data =
            others.iter().any(|other| matches!(other.kind, Voted | Served | ServedEarlier | Restored));
        let missing = others.iter().filter(|other| !matches!(other.kind, Empty | Created));
        let missing = Vec::from_iter(missing.map(Machine::id));

        if !has_data && !missing.is_empty() {
            assert_eq!(own.decide_beside(&others), Some(Step::Wait(Awaited::Members(missing))));
        }
    }
}

#[test]
fn etcds_rule_ignores_silence_and_an_earlier_cluster_but_not_a_restore_or_backups() {
    let mut own = Machine::new(0, Empty, ClusterState::New);
    own.config.bootstraps_like_etcd = true;

    for others in all_pairs(ClusterState::New) {
        let may_create = are_all(&others, &[Empty, Created, Silent, Misconfigured, LostData, ServedEarlier]);
        assert_eq!(
            own.decide_beside(&others) == BOOTSTRAP,
            may_create,
            "{:?}",
            others.map(|other| other.kind)
        );
    }
}

/// A running process. Its answers age while the others go on, and it can die between a decision and its effect.
struct Process {
    memory: Newcomer,
    answers: Vec<Option<ClusterInfo>>,
    decision: Option<Step>,
}

struct World {
    machines: Vec<Machine>,
    processes: [Option<Process>; NAMES.len()],
    bootstraps: usize,
    restores: usize,
}

impl World {
    /// Lets a machine take one step: a start, a vote, a query, a decision, or the effect of that.
    fn advance(&mut self, at: usize) {
        let machine = &self.machines[at];
        let Some(mut process) = self.processes[at].take() else {
            self.processes[at] =
                Some(Process { memory: machine.start(), answers: Vec::new(), decision: None });
            return;
        };

        let mut others = (0..NAMES.len()).filter(|other| *other != at);
        if !DECIDING.contains(&machine.kind) {
            let votes = |other: usize| {
                self.processes[other].is_some() && matches!(self.machines[other].kind, Created | Voted)
            };
            if machine.kind == Created && others.any(votes) {
                self.machines[at].kind = Voted;
            }
        } else if let Some(step) = process.decision.take() {
            self.apply(at, &step);
        } else if let Some(other) = others.nth(process.answers.len()) {
            let memory = self.processes[other].as_ref().map(|process| process.memory.clone());
            process.answers.push(memory.and_then(|memory| self.machines[other].answer(memory)));
        } else {
            let answers = std::mem::take(&mut process.answers);
            let Some(step) = machine.decide(&mut process.memory, answers) else { return };
            process.decision = Some(step);
        }
        self.processes[at] = Some(process);
    }

    fn apply(&mut self, at: usize, step: &Step) {
        match step {
            Step::Start(Admission::Bootstrap | Admission::BootstrapLate) => {
                self.machines[at].kind = Created;
                self.bootstraps += 1;
            }
            Step::Restore(_) => {
                self.machines[at].kind = Restored;
                self.restores += 1;
            }
            Step::Start(Admission::Join(..)) => self.machines[at].kind = Restoring,
            Step::LookUp | Step::Wait(_) => {}
        }
    }
}

fn machine() -> impl Strategy<Value = (Kind, ClusterState)> {
    let obstacles =
        vec![Served, ServedEarlier, Restored, Restoring, LostData, CannotList, Misconfigured, Silent];
    let kind = prop_oneof![3 => Just(Empty), 1 => Just(SeesBackups), 1 => prop::sample::select(obstacles)];
    (kind, prop_oneof![Just(ClusterState::New), Just(ClusterState::Auto)])
}

proptest! {
    #[test]
    fn restarts_at_any_moment_neither_hide_data_nor_block_a_first_start(
        machines in prop::collection::vec(machine(), NAMES.len()),
        schedule in prop::collection::vec((0..NAMES.len(), prop::bool::weighted(0.1)), 0..200),
    ) {
        /// Enough steps for each machine to finish several rounds.
        const CALM_STEPS: usize = 60;
        let machines = machines.into_iter().enumerate().map(|(rank, (kind, state))| Machine::new(rank, kind, state));
        let mut world = World { machines: machines.collect(), processes: Default::default(), bootstraps: 0, restores: 0 };
        let is_first_start = are_all(&world.machines, &[Empty]);
        let is_all_lost = are_all(&world.machines, &[Empty, LostData, SeesBackups]);

        for (at, is_killed) in schedule {
            if is_killed {
                world.processes[at] = None;
            } else {
                world.advance(at);
            }
        }
        for step in 0..CALM_STEPS {
            world.advance(step % NAMES.len());
        }

        prop_assert!(world.restores <= usize::from(is_all_lost));
        if is_first_start {
            // With `auto`, a member that has missed the election is added by the other two.
            let late = Vec::from_iter(world.machines.iter().filter(|machine| machine.kind != Voted).map(|machine| machine.state));
            prop_assert!(matches!(late[..], [] | [ClusterState::Auto]));
        } else {
            prop_assert_eq!(world.bootstraps, 0);
        }
    }
}
