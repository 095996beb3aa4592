//! The plan of a seed: the cluster, its environment, the clients and the faults. All of it is randomly generated before
//! the simulation starts, so a part can be left out without changing the rest.

use std::collections::BTreeSet;

use folkmoot_core::format::ENTRY_FORMAT_MIN;
use folkmoot_core::limits;
use folkmoot_core::node::NodeConfig;

use crate::bound_leases::HURRY_FOR;
use crate::faults::{Class, Episode, FaultKind, draw_episodes};
use crate::random::Random;
use crate::time::{MS, Nanos, SEC, US};

/// A preset mix of faults and load.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Profile {
    /// A random half of the faults, and about 200 calls a second.
    Default,
    /// Short and with little load, for a quick check.
    Quick,
    /// All faults but those with a profile of their own, on average one a second.
    Hostile,
    /// Many leases, and faults that mostly delay a leader without killing it.
    Leases,
    /// Starts with one or two members; learners and more voters may join later. Entries lost in a power cut cannot be
    /// recovered from another member.
    Small,
    /// Administrators who remove, add and restart members at the worst moment.
    Operators,
    /// Users whose permissions change all the time, under the faults of [`Self::Default`].
    Users,
    /// One or three voters, and observers that serve clients, under the faults of [`Self::Default`].
    Observers,
    /// One or three members that crash, and sometimes start without their current database.
    Volumes,
    /// Tiny pieces and backlogs, so that applying often pauses, under the faults of [`Self::Default`].
    Pieces,
    /// Members with `--initial-cluster-state auto` that lose their volumes. Every fourth seed has authentication.
    Auto,
    /// Many clients of semaphores and read-write locks, under the faults of [`Self::Default`].
    Locks,
    /// One fault at a time: a killed leader must be replaced at once, and a broken link must change no term.
    Failover,
    /// Many leases, and true and false evidence that a member is down, under the faults of [`Self::Default`].
    Evidence,
    /// Clients with bound leases, whose connections break and who die, under pauses, elections and slow links. Every
    /// fourth seed has authentication, and another fourth has many clients behind a proxy that dies.
    Bound,
    /// Many leases, and pauses of a majority or of all members, which must not count against them.
    Stalls,
    /// One fault at a time: a member with a hung disk must step aside, and the others must report a silent one.
    Silent,
    /// Clients that repeat their writes, whose attempts are often late or lose their answer, under the faults of
    /// [`Self::Default`].
    Repeats,
    /// No faults: measures speed, and shows that the checkers report nothing on a healthy cluster.
    Calm,
}

impl Profile {
    /// All names, as [`Self::parse`] accepts them.
    pub const NAMES: [&'static str; 19] = [
        "default",
        "quick",
        "hostile",
        "leases",
        "small",
        "operators",
        "users",
        "observers",
        "volumes",
        "pieces",
        "auto",
        "locks",
        "failover",
        "evidence",
        "bound",
        "stalls",
        "silent",
        "repeats",
        "calm",
    ];

    /// Looks up a profile by name.
    pub fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "default" => Self::Default,
            "quick" => Self::Quick,
            "hostile" => Self::Hostile,
            "leases" => Self::Leases,
            "small" => Self::Small,
            "operators" => Self::Operators,
            "users" => Self::Users,
            "observers" => Self::Observers,
            "volumes" => Self::Volumes,
            "pieces" => Self::Pieces,
            "auto" => Self::Auto,
            "locks" => Self::Locks,
            "failover" => Self::Failover,
            "evidence" => Self::Evidence,
            "bound" => Self::Bound,
            "stalls" => Self::Stalls,
            "silent" => Self::Silent,
            "repeats" => Self::Repeats,
            "calm" => Self::Calm,
            _ => return None,
        })
    }

    /// Returns the name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Default => "default",
            Self::Quick => "quick",
            Self::Hostile => "hostile",
            Self::Leases => "leases",
            Self::Small => "small",
            Self::Operators => "operators",
            Self::Users => "users",
            Self::Observers => "observers",
            Self::Volumes => "volumes",
            Self::Pieces => "pieces",
            Self::Auto => "auto",
            Self::Locks => "locks",
            Self::Failover => "failover",
            Self::Evidence => "evidence",
            Self::Bound => "bound",
            Self::Stalls => "stalls",
            Self::Silent => "silent",
            Self::Repeats => "repeats",
            Self::Calm => "calm",
        }
    }
}

/// Faults and clients to leave out of a seed, to find out which of them a failure depends on.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Overrides {
    /// Kinds of fault that do not happen.
    pub without: BTreeSet<FaultKind>,
    /// Numbers of the planned faults to skip.
    pub skip: BTreeSet<usize>,
    /// Numbers of the clients that stay idle.
    pub idle: BTreeSet<usize>,
    /// Stops the faults at this time, if it is earlier than planned.
    pub end: Option<Nanos>,
}

/// The plan for one seed. Each `(Nanos, Nanos)` field is a `(min, max)` range.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The seed.
    pub seed: u64,
    /// Number of members at the start.
    pub members: usize,
    /// Whether to check that, whenever a voter is removed, a majority of the remaining voters is running. Set only for
    /// seeds in which the leader can reliably detect which members are running.
    pub removals_are_checked: bool,
    /// Whether half of the learners are never promoted. Also enables faults that matter only with one or two voters.
    pub learners_stay: bool,
    /// Whether [`FaultKind::AddLearner`] adds observers.
    pub observers: bool,
    /// Whether the members bootstrap and replace each other without an administrator.
    pub auto: bool,
    /// Time during which faults happen.
    pub fault_time: Nanos,
    /// Latency of links between members.
    pub latency: (Nanos, Nanos),
    /// Latency between clients and members.
    pub client_latency: (Nanos, Nanos),
    /// Duration of a log sync.
    pub sync_time: (Nanos, Nanos),
    /// Duration of a write to the engine.
    pub store_time: (Nanos, Nanos),
    /// Size of a log segment in bytes.
    pub segment_bytes: usize,
    /// Size of each member's value cache in bytes.
    pub value_cache_bytes: usize,
    /// Bytes of rows or events that a member builds at once.
    pub piece_bytes: usize,
    /// Bytes of rows or events at which a member pauses applying.
    pub backlog_bytes_max: usize,
    /// Longest time between two engine flushes while there are writes.
    pub flush_every: Nanos,
    /// Log entries that a member keeps in memory for lagging followers.
    pub kept_entries: usize,
    /// Whether a member with corrupt state repairs itself without an administrator.
    pub auto_repair: bool,
    /// Whether members checkpoint the remaining TTL of long leases.
    pub lease_checkpoints: bool,
    /// Whether members detect a peer's exit immediately, because its connections close. Otherwise they detect it only
    /// by timeout.
    pub ends_are_noticed: bool,
    /// Whether members then also get evidence that the peer is down.
    pub evidence: bool,
    /// Whether to check that elections are fast, and happen only when needed. Requires one fault at a time.
    pub failovers_are_checked: bool,
    /// Whether to check, during each fault, which members serve and which are reported as silent.
    pub silence_is_checked: bool,
    /// Whether members report their space and progress to each other, so that a stalled one steps aside.
    pub members_report: bool,
    /// Bytes of recent events that the watch hub keeps.
    pub ring_bytes: usize,
    /// Size of a watch stream's send buffer in bytes.
    pub outbox_bytes: usize,
    /// Rows that one step of garbage collection reads.
    pub gc_rows: usize,
    /// After each write, the engine flushes spontaneously with probability 1 / `flush_one_in`.
    pub flush_one_in: u64,
    /// Number of clients that read and write keys.
    pub kv_clients: usize,
    /// Average time that a key-value client pauses between two calls.
    pub think_time: Nanos,
    /// Set if these clients give their writes ids: the time for which members remember them.
    pub writes_kept_for: Option<Nanos>,
    /// Number of clients that watch.
    pub watch_clients: usize,
    /// Number of clients that use leases.
    pub lease_clients: usize,
    /// Number of clients that take locks.
    pub lock_clients: usize,
    /// Whether they also take semaphores and read-write locks.
    pub shared_locks: bool,
    /// Number of clients with restricted permissions, including the administrator who changes the permissions. If it is
    /// not 0, authentication is enabled, and all other clients act as the user `root`.
    pub user_clients: usize,
    /// Number of clients with bound leases.
    pub bound_clients: usize,
    /// Maximum padding added to a value, in bytes.
    pub value_bytes: u64,
    /// Number of keys that all clients write.
    pub hot_keys: u64,
    /// Average time between two compactions.
    pub compact_every: Nanos,
    /// Numbers of the clients that stay idle.
    pub idle: BTreeSet<usize>,
    /// Kinds of fault that may happen.
    pub enabled: BTreeSet<FaultKind>,
    /// Planned faults, ordered by their start.
    pub episodes: Vec<Episode>,
    /// Numbers of the planned faults to skip.
    pub skip: BTreeSet<usize>,
}

impl Plan {
    /// Draws the plan of a seed.
    pub fn new(seed: u64, profile: Profile, overrides: &Overrides) -> Self {
        let mut random = Random::new(seed, "plan", 0);
        let fault_time = match profile {
            Profile::Quick => 15 * SEC,
            // Long enough for the engine to be flushed and the log to be purged.
            _ if random.one_in(8) => 140 * SEC,
            _ => 40 * SEC,
        };
        let members = match profile {
            Profile::Small => *random.pick(&[1, 1, 1, 1, 2]),
            Profile::Observers | Profile::Volumes | Profile::Stalls => *random.pick(&[1, 3, 3]),
            Profile::Repeats => *random.pick(&[1, 3, 3, 5]),
            Profile::Failover | Profile::Silent => *random.pick(&[3, 5]),
            _ => *random.pick(&[3, 3, 3, 3, 5]),
        };
        let fast = random.one_in(2);
        let enabled = draw_enabled(&mut random, profile);
        let small = random.one_in(2);
        let large = Random::new(seed, "large", 0).one_in(2);
        let evidence = matches!(profile, Profile::Failover | Profile::Evidence);
        let mut plan = Self {
            seed,
            members,
            removals_are_checked: profile == Profile::Operators,
            learners_stay: profile == Profile::Small,
            observers: profile == Profile::Observers,
            auto: profile == Profile::Auto,
            fault_time,
            latency: if fast { (50 * US, 500 * US) } else { (200 * US, 10 * MS) },
            client_latency: (30 * US, 300 * US),
            sync_time: if random.one_in(2) { (100 * US, MS) } else { (500 * US, 20 * MS) },
            store_time: if random.one_in(2) { (100 * US, 2 * MS) } else { (MS, 50 * MS) },
            segment_bytes: *random.pick(&[16 << 10, 64 << 10, 256 << 10]),
            value_cache_bytes: *random.pick(&[0, 2048, 32 << 20]),
            piece_bytes: limits::PIECE_BYTES,
            backlog_bytes_max: limits::BACKLOG_BYTES_MAX,
            flush_every: *random.pick(&[2 * SEC, 10 * SEC, 60 * SEC]),
            kept_entries: *random.pick(&[1, 20, 5_000]),
            auto_repair: random.one_in(2),
            lease_checkpoints: random.one_in(3),
            ends_are_noticed: evidence || Random::new(seed, "ends", 0).one_in(2),
            evidence,
            failovers_are_checked: profile == Profile::Failover,
            silence_is_checked: profile == Profile::Silent,
            members_report: matches!(
                profile,
                Profile::Silent | Profile::Stalls | Profile::Pieces | Profile::Observers
            ),
            ring_bytes: *random.pick(&[1024, 16 << 10, 16 << 20]),
            outbox_bytes: *random.pick(&[600, 8 << 10, 256 << 10]),
            gc_rows: *random.pick(&[3, 50, 1000]),
            flush_one_in: *random.pick(&[5, 50, 1_000_000]),
            kv_clients: random.between(6, 12) as usize,
            think_time: 0,
            writes_kept_for: None,
            watch_clients: random.between(2, 5) as usize,
            lease_clients: random.between(1, 3) as usize,
            lock_clients: random.between(0, 3) as usize,
            shared_locks: profile == Profile::Locks,
            user_clients: if profile == Profile::Users || profile == Profile::Auto && seed % 4 == 3 {
                5
            } else {
                0
            },
            bound_clients: 0,
            value_bytes: match (small, large) {
                (true, _) => 16,
                (_, false) => 400,
                // Writes of several sectors, which a power cut can tear.
                (_, true) => 2_000,
            },
            hot_keys: random.between(2, 8),
            compact_every: random.spread(2 * SEC, 20 * SEC),
            idle: overrides.idle.clone(),
            enabled,
            episodes: Vec::new(),
            skip: overrides.skip.clone(),
        };
        // Together with response latency, this gives about 200 calls a second.
        plan.think_time = plan.kv_clients as u64 * SEC / 320;
        if profile == Profile::Quick {
            plan.think_time *= 2;
        }
        if profile == Profile::Pieces {
            plan.piece_bytes = *random.pick(&[1, 300]);
            plan.backlog_bytes_max = 2_000 + 4 * plan.value_bytes as usize;
        }
        if profile == Profile::Repeats {
            plan.writes_kept_for = Some(*random.pick(&[SEC / 2, 60 * SEC, 60 * SEC]));
            plan.kv_clients *= 2;
        }
        if profile == Profile::Locks {
            plan.lock_clients = 10;
            (plan.kv_clients, plan.watch_clients) = (1, 1);
        }
        if matches!(profile, Profile::Failover | Profile::Silent) {
            // A member that needs a snapshot responds late.
            plan.kept_entries = 5_000;
        }
        if profile == Profile::Evidence {
            plan.lease_clients = 6;
        }
        if matches!(profile, Profile::Leases | Profile::Stalls) {
            plan.lease_clients = 10;
            plan.kv_clients = 3;
        }
        let mut random = Random::new(seed, "episodes", 0);
        plan.episodes = draw_episodes(&mut random, &plan.enabled, plan.fault_time, profile);
        if plan.observers {
            plan.enabled.insert(FaultKind::AddLearner);
            plan.episodes.iter_mut().take(2).for_each(|episode| episode.kind = FaultKind::AddLearner);
        }
        if profile == Profile::Evidence {
            let kinds = [FaultKind::KillLeader, FaultKind::BrokenLink, FaultKind::BrokenLinks];
            plan.enabled.extend(kinds);
            plan.episodes.iter_mut().step_by(2).for_each(|episode| episode.kind = *random.pick(&kinds));
        }
        if profile == Profile::Bound {
            plan.bind_leases(&mut random);
        }
        plan.episodes.retain(|episode| !overrides.without.contains(&episode.kind));
        if let Some(end) = overrides.end {
            plan.fault_time = plan.fault_time.min(end);
        }
        plan
    }

    /// Adapts the clients and the faults to [`Profile::Bound`].
    fn bind_leases(&mut self, random: &mut Random) {
        self.kv_clients = 1;
        self.think_time = 100 * MS;
        self.watch_clients = 1;
        self.lease_clients = 0;
        self.lock_clients = 0;
        // More clients would often exceed the limit on simultaneous closes, which keeps all leases.
        self.bound_clients = 4;
        self.evidence = random.one_in(2);
        self.ends_are_noticed |= self.evidence;

        let mut frequent = vec![FaultKind::MoveLeader, FaultKind::MoveLeader];
        let mut gap = 2 * SEC;
        if random.one_in(3) {
            // Some rules apply only while the cluster is calm, and while few connections close.
            self.episodes.clear();
            self.bound_clients = 2;
            gap = 3 * SEC;
        } else {
            frequent.push(FaultKind::Pause);
            if self.enabled.iter().any(|kind| kind.class() == Class::Network) {
                frequent.push(FaultKind::SlowFollower);
            }
        }
        match self.seed % 4 {
            2 => {
                self.bound_clients = 14;
                frequent.push(FaultKind::ProxyDown);
            }
            3 => self.user_clients = 1,
            _ => {}
        }
        // A grace lasts only a second, so the usual faults would rarely hit one.
        let mut at = 2 * SEC;
        while at < self.fault_time {
            let kind = *random.pick(&frequent);
            let mut episode = Episode::new(random, kind, self.episodes.len(), at);
            if kind == FaultKind::Pause && random.one_in(4) {
                // This member reads a close only after the frequent renewals of its client.
                episode.lasts = random.between(HURRY_FOR, 3 * HURRY_FOR);
            }
            self.episodes.push(episode);
            at += random.wait(gap);
        }
        self.episodes.sort_by_key(|episode| episode.at);
        self.enabled.extend(frequent);
    }

    /// Returns whether [`crate::bound_leases`] checks when each lease ends.
    pub fn lifetimes_are_checked(&self) -> bool {
        self.bound_clients > 0 || self.enabled.contains(&FaultKind::PauseMajority)
    }

    /// Returns the number of clients of each kind, in the order in which they are numbered.
    pub fn clients(&self) -> [usize; 6] {
        [
            self.kv_clients,
            self.lease_clients,
            self.lock_clients,
            self.watch_clients,
            self.user_clients,
            self.bound_clients,
        ]
    }

    /// Applies the plan to the configuration of a member.
    pub fn tune(&self, config: &mut NodeConfig) {
        config.value_cache_bytes = self.value_cache_bytes;
        config.piece_bytes = self.piece_bytes;
        config.backlog_bytes_max = self.backlog_bytes_max;
        config.kept_entries = self.kept_entries;
        config.time_between_flushes = std::time::Duration::from_nanos(self.flush_every);
        config.auto_repair = self.auto_repair;
        config.lease_checkpoints = self.lease_checkpoints;
        if let Some(time) = self.writes_kept_for {
            config.writes_kept_for = std::time::Duration::from_nanos(time);
        }
        // Several initial members agree on the newest entry format under faults. A single one stays at the oldest.
        config.has_bootstrapped = self.members > 1 || self.writes_kept_for.is_some();
        if !config.has_bootstrapped {
            config.newest_entry_format = ENTRY_FORMAT_MIN;
        }
    }
}

/// Picks the kinds of fault that a seed uses. A random subset can expose bugs that would be masked if every kind were
/// enabled (swarm testing, Groce et al. 2012).
fn draw_enabled(random: &mut Random, profile: Profile) -> BTreeSet<FaultKind> {
    let mut kinds = FaultKind::ALL.to_vec();
    // Each of these has a profile of its own.
    kinds.retain(|kind| {
        !matches!(
            kind,
            FaultKind::CarelessOperator
                | FaultKind::OldDatabase
                | FaultKind::EmptyVolume
                | FaultKind::DetachedVolumes
                | FaultKind::KillLeader
                | FaultKind::BrokenLink
                | FaultKind::BrokenLinks
                | FaultKind::ProxyDown
                | FaultKind::SlowFollower
                | FaultKind::PauseMajority
                | FaultKind::StuckSyncs
        )
    });
    match profile {
        Profile::Calm => return BTreeSet::new(),
        Profile::Operators => {
            // None of these faults delays the last messages of a member that has died, so the leader can know which
            // members are up.
            use FaultKind::{CarelessOperator, Kill, Loss, MoveLeader, StepDown, UpdateMember};
            kinds = vec![CarelessOperator, MoveLeader];
            kinds.extend([Kill, Loss, StepDown, UpdateMember].into_iter().filter(|_| random.one_in(3)));
        }
        Profile::Volumes => kinds = vec![FaultKind::OldDatabase, FaultKind::Kill, FaultKind::PowerCut],
        Profile::Auto => {
            use FaultKind::{
                AllDown, CrashMidOutputs, Delay, DetachedVolumes, EmptyVolume, Kill, Loss, MoveLeader,
                OneWay, Partition, Pause, PowerCut, Replay,
            };
            let rest = [
                AllDown,
                CrashMidOutputs,
                Delay,
                Loss,
                MoveLeader,
                OneWay,
                Partition,
                Pause,
                PowerCut,
                Replay,
            ];
            kinds = vec![EmptyVolume, Kill];
            kinds.extend(random.one_in(2).then_some(DetachedVolumes));
            kinds.extend(rest.into_iter().filter(|_| random.one_in(4)));
        }
        Profile::Failover => kinds = vec![FaultKind::KillLeader, FaultKind::BrokenLink],
        Profile::Bound => {
            use FaultKind::{
                ClientCut, Delay, Drift, IsolateLeader, Kill, Loss, MoveLeader, OneWay, Partition, Pause,
                PowerCut, Reorder, SlowLink, Sluggish, StuckSync,
            };
            kinds = vec![MoveLeader];
            kinds.extend(
                [Drift, Kill, Pause, PowerCut, Sluggish, StuckSync].into_iter().filter(|_| random.one_in(2)),
            );
            // A live client must keep its lease only if the network has no fault. The transport never repeats a
            // message, and the identity of a keepalive relies on that.
            if random.one_in(2) {
                let network = [ClientCut, Delay, IsolateLeader, Loss, OneWay, Partition, Reorder, SlowLink];
                kinds.extend(network.into_iter().filter(|_| random.one_in(2)));
            }
        }
        Profile::Stalls => {
            use FaultKind::{MoveLeader, Pause, PauseMajority, Sluggish, StuckSync};
            kinds = vec![PauseMajority];
            kinds.extend([MoveLeader, Pause, Sluggish, StuckSync].into_iter().filter(|_| random.one_in(3)));
        }
        Profile::Silent => {
            use FaultKind::{IsolateLeader, Pause, StuckSync, StuckSyncs};
            kinds = vec![IsolateLeader, Pause, StuckSync, StuckSyncs];
        }
        Profile::Hostile => {}
        Profile::Leases => {
            use FaultKind::{
                Delay, Drift, IsolateLeader, Kill, MoveLeader, OneWay, Partition, Pause, SlowDisk, SlowLink,
                StepDown, StuckSync,
            };
            let delaying = [
                Pause,
                IsolateLeader,
                Partition,
                OneWay,
                Delay,
                SlowLink,
                SlowDisk,
                StuckSync,
                MoveLeader,
                StepDown,
                Kill,
                Drift,
            ];
            kinds = delaying.to_vec();
            random.shuffle(&mut kinds);
            kinds.truncate(6);
        }
        Profile::Small => {
            // Leaves out faults that only a larger cluster survives, or that seeds with larger clusters already cover.
            use FaultKind::{
                AddLearner, AddVoter, AllDown, CrashLoop, CrashMidOutputs, Delay, DiskFull, Drift, Jump,
                Kill, Loss, Pause, PowerCut, RemoveMember, Reorder, SlowDisk, Sluggish, StuckSync, SyncError,
                UpdateMember, WriteError,
            };
            let rest = [
                AddVoter,
                AllDown,
                CrashLoop,
                Delay,
                DiskFull,
                Drift,
                Jump,
                Kill,
                Loss,
                Pause,
                RemoveMember,
                Reorder,
                Sluggish,
                StuckSync,
                SyncError,
                UpdateMember,
                WriteError,
            ];
            let mut rest = rest.to_vec();
            random.shuffle(&mut rest);
            rest.truncate(6);
            kinds = [AddLearner, PowerCut, CrashMidOutputs, SlowDisk].into_iter().chain(rest).collect();
        }
        Profile::Default
        | Profile::Quick
        | Profile::Users
        | Profile::Observers
        | Profile::Pieces
        | Profile::Evidence
        | Profile::Repeats
        | Profile::Locks => {
            random.shuffle(&mut kinds);
            kinds.truncate(kinds.len().div_ceil(2));
        }
    }
    kinds.into_iter().collect()
}
