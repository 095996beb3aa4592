//! The faults of a round, drawn from a seed.
//!
//! Each round disables a random subset of the fault kinds. One fault can mask a bug that another would expose, so
//! different rounds try different combinations.

use std::fmt;
use std::time::Duration;

use rand::RngExt;
use rand::seq::SliceRandom;
use rand_chacha::ChaCha8Rng;

/// The members that a fault hits. They are chosen when the fault begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Selector {
    /// The leader, or any member if there is none.
    Leader,
    /// One member other than the leader.
    Follower,
    /// A random minority, as large as possible.
    Minority,
    /// All members.
    All,
}

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Fault {
    /// SIGKILL, and a restart at the end.
    Kill(Selector),
    /// SIGTERM, and a restart shortly after the process has exited.
    Restart(Selector),
    /// SIGSTOP, and SIGCONT at the end.
    Pause(Selector),
    /// The members are cut off from all others, in both directions.
    Isolate(Selector),
    /// The members receive nothing from the others, but can send.
    Deaf(Selector),
    /// The members can receive, but their own messages do not arrive.
    Mute(Selector),
    /// Two random groups are cut off from each other.
    Halves,
    /// Two groups are connected only through one member.
    Bridge,
    /// All links between members are slow.
    Slow {
        /// Minimum delay in milliseconds.
        delay_ms: u64,
        /// Largest random addition to the delay, in milliseconds.
        jitter_ms: u64,
    },
    /// All links between members lose packets.
    Lossy {
        /// Percentage of lost packets.
        percent: u32,
    },
    /// All links between members have a low bandwidth.
    Narrow {
        /// Bandwidth of each link.
        bytes_per_second: u64,
    },
    /// Fills the disk of the one member whose data is on a small file system.
    FullDisk {
        /// Whether the member is killed and restarted meanwhile, so that it has to recover without free space.
        killed: bool,
    },
    /// The leadership is transferred on request.
    MoveLeader,
    /// A member is removed and replaced by a new one.
    Replace {
        /// Whether the member is killed before its removal.
        dead: bool,
        /// Whether the new member joins as a learner.
        learner: bool,
    },
    /// History is compacted repeatedly.
    Compact,
}

/// A fault and its time.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Planned {
    /// Start time, relative to the start of the fault phase.
    pub at: Duration,
    /// Duration, for faults that do not end by themselves.
    pub lasts: Duration,
    /// The fault.
    pub fault: Fault,
}

/// Faults that are possible on this machine.
#[derive(Clone, Copy, Debug)]
pub struct Permits {
    /// Whether a member can have a small disk of its own.
    pub small_disk: bool,
}

impl Fault {
    /// Returns one word for the family of the fault, by which reports count faults.
    pub fn family(self) -> &'static str {
        match self {
            Fault::Kill(Selector::All) => "kill-all",
            Fault::Kill(_) => "kill",
            Fault::Restart(_) => "restart",
            Fault::Pause(_) => "pause",
            Fault::Isolate(_) | Fault::Deaf(_) | Fault::Mute(_) | Fault::Halves | Fault::Bridge => {
                "partition"
            }
            Fault::Slow { .. } | Fault::Lossy { .. } | Fault::Narrow { .. } => "bad-links",
            Fault::FullDisk { .. } => "full-disk",
            Fault::MoveLeader => "move-leader",
            Fault::Replace { .. } => "replace",
            Fault::Compact => "compact",
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::Slow { delay_ms, jitter_ms } => {
                write!(f, "slow links: {delay_ms} ms and up to {jitter_ms} ms more")
            }
            Fault::Lossy { percent } => write!(f, "lossy links: {percent} % of packets"),
            Fault::Narrow { bytes_per_second } => write!(f, "narrow links: {bytes_per_second} bytes/s"),
            other => write!(f, "{other:?}"),
        }
    }
}

/// Average number of faults that begin in a second.
const FAULTS_PER_SECOND: f64 = 0.8;
const FAULTS_MIN: usize = 3;

fn random_selector(rng: &mut ChaCha8Rng) -> Selector {
    match rng.random_range(0..10) {
        0..5 => Selector::Leader,
        5..8 => Selector::Follower,
        _ => Selector::Minority,
    }
}

/// Number of kinds that `draw` distinguishes.
const KINDS: u32 = 15;

fn draw(kind: u32, rng: &mut ChaCha8Rng) -> Fault {
    match kind {
        0 => Fault::Kill(random_selector(rng)),
        1 => Fault::Kill(Selector::All),
        2 => Fault::Restart(random_selector(rng)),
        3 => Fault::Pause(random_selector(rng)),
        4 => Fault::Isolate(random_selector(rng)),
        5 => Fault::Deaf(random_selector(rng)),
        6 => Fault::Mute(random_selector(rng)),
        7 => Fault::Halves,
        8 => Fault::Bridge,
        9 => Fault::Slow { delay_ms: rng.random_range(5..150), jitter_ms: rng.random_range(0..150) },
        10 => match rng.random_bool(0.5) {
            true => Fault::Lossy { percent: rng.random_range(2..40) },
            false => Fault::Narrow { bytes_per_second: rng.random_range(20_000..400_000) },
        },
        11 => Fault::FullDisk { killed: rng.random_bool(0.5) },
        12 => Fault::MoveLeader,
        13 => Fault::Replace { dead: rng.random_bool(0.5), learner: rng.random_bool(0.5) },
        _ => Fault::Compact,
    }
}

/// Draws the faults of one round of this length.
pub fn draw_plan(rng: &mut ChaCha8Rng, length: Duration, permits: Permits) -> Vec<Planned> {
    let mut kinds: Vec<u32> = (0..KINDS).collect();
    kinds.shuffle(rng);
    kinds.truncate(rng.random_range(4..=9));
    let permitted = |fault: &Fault| permits.small_disk || !matches!(fault, Fault::FullDisk { .. });
    let count = ((length.as_secs_f64() * FAULTS_PER_SECOND) as usize).max(FAULTS_MIN);
    let mut plan: Vec<Planned> = Vec::new();
    for _ in 0..count {
        let kind = kinds[rng.random_range(0..kinds.len())];
        let fault = draw(kind, rng);
        let at = length.mul_f64(rng.random_range(0.0..0.85));
        let lasts = Duration::from_millis(rng.random_range(300..3500));
        // Allow at most one replacement and one full disk per round, because neither can be interrupted.
        let again = |other: &Planned| std::mem::discriminant(&other.fault) == std::mem::discriminant(&fault);
        let once = matches!(fault, Fault::Replace { .. } | Fault::FullDisk { .. });
        if permitted(&fault) && !(once && plan.iter().any(again)) {
            plan.push(Planned { at, lasts, fault });
        }
    }
    // Half of the rounds get an additional compaction: it is cheap and exercises many code paths.
    if rng.random_bool(0.5) {
        let at = length.mul_f64(rng.random_range(0.2..0.85));
        plan.push(Planned { at, lasts: Duration::from_secs(2), fault: Fault::Compact });
    }
    plan.sort_by_key(|planned| planned.at);
    plan
}

/// Returns a plan that only pauses members, one after the other.
pub fn pauses() -> Vec<Planned> {
    let pause = |at, lasts, selector| Planned {
        at: Duration::from_millis(at),
        lasts: Duration::from_millis(lasts),
        fault: Fault::Pause(selector),
    };
    vec![
        pause(0, 5000, Selector::Leader),
        pause(9000, 2000, Selector::Follower),
        pause(13_000, 5000, Selector::Leader),
    ]
}

/// Whether this is the pause-only plan from [`pauses`]. Under that plan, the unpaused members must resume committing
/// writes quickly.
pub fn are_pauses(plan: &[Planned]) -> bool {
    plan == pauses()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::SeedableRng;

    use super::*;

    fn plan(seed: u64) -> Vec<Planned> {
        let permits = Permits { small_disk: true };
        draw_plan(&mut ChaCha8Rng::seed_from_u64(seed), Duration::from_secs(8), permits)
    }

    #[test]
    fn the_seed_determines_the_plan() {
        assert_eq!(plan(7), plan(7));
        assert_ne!(plan(7), plan(8));
    }

    #[test]
    fn plans_cover_every_kind_of_fault() {
        let name =
            |fault: Fault| format!("{fault:?}").split(['(', ' ']).next().unwrap_or_default().to_owned();
        let names: BTreeSet<String> = (0..200).flat_map(plan).map(|planned| name(planned.fault)).collect();
        assert_eq!(names.len(), 15, "{names:?}");
        assert!((0..200).flat_map(plan).any(|planned| planned.fault == Fault::Kill(Selector::All)));
    }

    #[test]
    fn faults_begin_within_the_round() {
        assert!((0..100).flat_map(plan).all(|planned| planned.at < Duration::from_secs(8)));
    }
}
