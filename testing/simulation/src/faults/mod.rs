//! Faults: their kinds, when they begin, and how long they last.
//!
//! Each planned fault (an "episode") picks its target members when it begins, using its own random stream and the
//! cluster's state, such as the current leader. Skipping one episode therefore does not change the random choices of
//! the others.

mod inject;
mod jobs;

use std::collections::{BTreeMap, BTreeSet};

pub use jobs::Job;

use crate::network::HostIndex;
use crate::plan::Profile;
use crate::random::Random;
use crate::time::{MS, Nanos, SEC};

macro_rules! kinds {
    ($($name:ident: $class:ident, $text:literal;)*) => {
        /// A kind of fault.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        #[allow(missing_docs)]
        pub enum FaultKind { $($name,)* }

        impl FaultKind {
            /// All kinds.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// Returns the name on the command line.
            pub fn name(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }

            /// Returns the part of the system that the fault affects.
            pub fn class(self) -> Class {
                match self { $(Self::$name => Class::$class,)* }
            }

            /// Looks up a fault kind by name.
            pub fn parse(name: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|kind| kind.name() == name)
            }
        }
    };
}

/// The part of the system that a fault affects.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Class {
    /// Links between members, and between clients and members.
    Network,
    /// Member processes.
    Process,
    /// Disks of members.
    Disk,
    /// Clocks of members.
    Clock,
    /// Actions of administrators.
    Admin,
}

kinds! {
    Loss: Network, "loss";
    Duplicate: Network, "duplicate";
    Reorder: Network, "reorder";
    Replay: Network, "replay";
    Delay: Network, "delay";
    SlowLink: Network, "slow-link";
    Partition: Network, "partition";
    OneWay: Network, "one-way";
    IsolateLeader: Network, "isolate-leader";
    Bridge: Network, "bridge";
    Flap: Network, "flap";
    Garbage: Network, "garbage";
    ClientCut: Network, "client-cut";
    Kill: Process, "kill";
    PowerCut: Process, "power-cut";
    CrashMidOutputs: Process, "crash-mid-outputs";
    CrashLoop: Process, "crash-loop";
    AllDown: Process, "all-down";
    Pause: Process, "pause";
    Sluggish: Process, "sluggish";
    Rolling: Process, "rolling-restart";
    SlowDisk: Disk, "slow-disk";
    StuckSync: Disk, "stuck-sync";
    SyncError: Disk, "sync-error";
    WriteError: Disk, "write-error";
    DiskFull: Disk, "disk-full";
    BitFlipLog: Disk, "bit-flip-log";
    BitFlipSnapshot: Disk, "bit-flip-snapshot";
    SpoiledState: Disk, "spoiled-state";
    Drift: Clock, "drift";
    Jump: Clock, "jump";
    MoveLeader: Admin, "move-leader";
    StepDown: Admin, "step-down";
    AddLearner: Admin, "add-learner";
    AddVoter: Admin, "add-voter";
    RemoveMember: Admin, "remove-member";
    ReplaceMember: Admin, "replace-member";
    WipedMember: Disk, "wiped-member";
    UpdateMember: Admin, "update-member";
    NoSpaceAlarm: Admin, "no-space-alarm";
    CarelessOperator: Admin, "careless-operator";
    OldDatabase: Disk, "old-database";
    EmptyVolume: Disk, "empty-volume";
    DetachedVolumes: Disk, "detached-volumes";
    KillLeader: Process, "kill-leader";
    BrokenLink: Network, "broken-link";
    BrokenLinks: Network, "broken-links";
    ProxyDown: Network, "proxy-down";
    SlowFollower: Network, "slow-follower";
    PauseMajority: Process, "pause-majority";
    StuckSyncs: Disk, "stuck-syncs";
}

/// One planned fault.
#[derive(Clone, Debug)]
pub struct Episode {
    /// Number of the episode within its seed; stays the same when other episodes are left out.
    pub number: usize,
    /// Kind of fault.
    pub kind: FaultKind,
    /// When it begins.
    pub at: Nanos,
    /// Duration.
    pub lasts: Nanos,
    /// Seed for this episode's own random stream.
    pub seed: u64,
}

impl Episode {
    /// Creates an episode with a random duration.
    pub fn new(random: &mut Random, kind: FaultKind, number: usize, at: Nanos) -> Self {
        Self { number, kind, at, lasts: duration(random, kind), seed: random.number() }
    }
}

/// The faults in force, by the index of their episode in the plan.
pub struct ActiveFaults {
    /// Kinds of the active faults.
    pub active: BTreeMap<usize, FaultKind>,
    /// Clients and members that cannot reach each other.
    pub client_cuts: BTreeMap<usize, BTreeSet<(usize, HostIndex)>>,
    /// The members that each active fault has hit, needed to continue the fault and to undo it.
    pub victims: BTreeMap<usize, Vec<HostIndex>>,
    /// Admin jobs in progress.
    pub jobs: BTreeMap<usize, Job>,
    /// Whether faults of three classes have been active at the same time.
    pub overlapped: bool,
    /// Random numbers for the later steps of active faults.
    pub random: Random,
}

impl ActiveFaults {
    /// Creates a state without faults.
    pub fn new(seed: u64) -> Self {
        Self {
            active: BTreeMap::new(),
            client_cuts: BTreeMap::new(),
            victims: BTreeMap::new(),
            jobs: BTreeMap::new(),
            overlapped: false,
            random: Random::new(seed, "storm", 0),
        }
    }

    /// Whether a client and a member cannot reach each other.
    pub fn is_client_cut(&self, client: usize, host: HostIndex) -> bool {
        self.client_cuts.values().any(|cut| cut.contains(&(client, host)))
    }
}

impl ActiveFaults {
    /// Whether an active fault damages snapshots in transit.
    pub fn damages_snapshots(&self) -> bool {
        self.active.values().any(|kind| *kind == FaultKind::BitFlipSnapshot)
    }
}

fn duration(random: &mut Random, kind: FaultKind) -> Nanos {
    match kind.class() {
        Class::Network => random.spread(200 * MS, 12 * SEC),
        Class::Process if kind == FaultKind::Pause => random.spread(10 * MS, 20 * SEC),
        Class::Process if kind == FaultKind::PauseMajority => random.spread(500 * MS, 20 * SEC),
        Class::Process => random.spread(10 * MS, 10 * SEC),
        Class::Disk => random.spread(500 * MS, 15 * SEC),
        Class::Clock => random.spread(SEC, 20 * SEC),
        Class::Admin if kind == FaultKind::CarelessOperator => 10 * SEC,
        Class::Admin => SEC,
    }
}

/// Generates a seed's fault schedule. Half of the seeds include groups of up to five overlapping faults, each from a
/// different class.
pub fn draw_episodes(
    random: &mut Random,
    enabled: &BTreeSet<FaultKind>,
    time: Nanos,
    profile: Profile,
) -> Vec<Episode> {
    let enabled: Vec<FaultKind> = enabled.iter().copied().collect();
    let mut episodes = Vec::new();
    if enabled.is_empty() {
        return episodes;
    }
    if profile == Profile::Failover {
        // The cluster recovers from each fault before the next one.
        let episode = |(number, slot)| {
            let kind = *random.pick(&enabled);
            let at = slot * 5 * SEC + random.below(100 * MS);
            let shortest = if kind == FaultKind::KillLeader { MS } else { 300 * MS };
            Episode { number, kind, at, lasts: random.spread(shortest, 3 * SEC), seed: random.number() }
        };
        return (1..time / (5 * SEC)).enumerate().map(episode).collect();
    }
    if profile == Profile::Silent {
        // Each fault outlasts the time to notice it, and the cluster has recovered before the next one.
        const SLOT: Nanos = 13 * SEC;
        let episode = |slot: u64| {
            let at = 3 * SEC + slot * SLOT + random.below(SEC);
            let kind = *random.pick(&enabled);
            Episode { number: slot as usize, kind, at, lasts: 5 * SEC, seed: random.number() }
        };
        return (0..time / SLOT).map(episode).collect();
    }
    let gap = match profile {
        Profile::Hostile => SEC,
        _ => *random.pick(&[1500 * MS, 3 * SEC, 6 * SEC]),
    };
    let clustered = random.one_in(2);
    let mut at = 2 * SEC + random.wait(gap);
    while at < time {
        let size = if clustered && random.one_in(3) { random.between(3, 5) } else { 1 };
        let mut kinds = Vec::new();
        for _ in 0..size {
            let kind = *random.pick(&enabled);
            // A group of overlapping faults has at most one fault of each class.
            if size == 1 || !kinds.iter().any(|other: &FaultKind| other.class() == kind.class()) {
                kinds.push(kind);
            }
        }
        for kind in kinds {
            let lasts = duration(random, kind);
            let at = at + if size > 1 { random.below(500 * MS) } else { 0 };
            let lasts = if size > 1 { lasts.max(SEC) } else { lasts };
            episodes.push(Episode { number: 0, kind, at, lasts, seed: random.number() });
        }
        at += random.wait(gap * size);
    }
    episodes.sort_by_key(|episode| episode.at);
    for (number, episode) in episodes.iter_mut().enumerate() {
        episode.number = number;
    }
    episodes
}
