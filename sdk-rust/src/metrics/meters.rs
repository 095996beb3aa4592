//! The definitions of all metrics, and the meters with which sessions and recipes count.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::series::{Counter, Definition, Label, NO_LABEL, NO_NAME, Probe, Source};
use crate::clock::BootInstant;

const SUM: Source = Source::Probes(|left, right| left + right);

const ACTIVE: &str = "active";
const SUSPENDED: &str = "suspended";
pub(crate) const EXPIRED: &str = "expired";
pub(crate) const LEASE_GONE: &str = "lease_gone";
pub(crate) const CLUSTER_RESET: &str = "cluster_reset";
pub(crate) const ACQUIRED: &str = "acquired";
const ABANDONED: &str = "abandoned";
pub(crate) const SUCCEEDED: &str = "succeeded";
pub(crate) const FAILED: &str = "failed";
pub(crate) const INTERRUPTED: &str = "interrupted";
const PICKED: &str = "picked";
const NO_INSTANCE: &str = "no_instance";

static SESSIONS_OPEN: Definition = Definition {
    name: "folkmoot.session.open",
    unit: "{session}",
    description: "Open sessions; a suspended one has lost contact with the store.",
    source: SUM,
    is_named: false,
    label: Some(Label { key: "state", values: &[ACTIVE, SUSPENDED] }),
};
static SESSION_LOSSES: Definition = Definition {
    name: "folkmoot.session.losses",
    unit: "{session}",
    description: "Sessions that were lost, with their locks and leaderships.",
    source: Source::Counter,
    is_named: false,
    label: Some(Label { key: "reason", values: &[EXPIRED, LEASE_GONE, CLUSTER_RESET] }),
};
static LOCK_WAITING: Definition = Definition {
    name: "folkmoot.lock.waiting",
    unit: "{wait}",
    description: "Calls that wait for a lock now.",
    source: SUM,
    is_named: true,
    label: None,
};
static LOCK_WAITS: Definition = Definition {
    name: "folkmoot.lock.waits",
    unit: "{wait}",
    description: "Waits for a lock that have ended.",
    source: Source::Counter,
    is_named: true,
    label: Some(Label { key: "outcome", values: &[ACQUIRED, ABANDONED] }),
};
static LOCK_WAIT_TIME: Definition = Definition {
    name: "folkmoot.lock.wait.time",
    unit: "s",
    description: "Total time of the waits for a lock that have ended.",
    source: Source::Counter,
    is_named: true,
    label: None,
};
static ELECTION_LEADING: Definition = Definition {
    name: "folkmoot.election.leading",
    unit: "{leadership}",
    description: "1 while this process leads the election, otherwise 0.",
    source: SUM,
    is_named: true,
    label: None,
};
static ELECTION_WINS: Definition = Definition {
    name: "folkmoot.election.wins",
    unit: "{leadership}",
    description: "Campaigns that this process has won.",
    source: Source::Counter,
    is_named: true,
    label: None,
};
static JOB_RUNNING: Definition = Definition {
    name: "folkmoot.job.running",
    unit: "{run}",
    description: "Runs of a job that are in progress.",
    source: SUM,
    is_named: true,
    label: None,
};
static JOB_RUNS: Definition = Definition {
    name: "folkmoot.job.runs",
    unit: "{run}",
    description: "Runs of a job that have ended.",
    source: Source::Counter,
    is_named: true,
    label: Some(Label { key: "outcome", values: &[SUCCEEDED, FAILED, INTERRUPTED] }),
};
static JOB_RUN_TIME: Definition = Definition {
    name: "folkmoot.job.run.time",
    unit: "s",
    description: "Total time of the runs of a job that have ended.",
    source: Source::Counter,
    is_named: true,
    label: None,
};
static CONFIG_RELEASE: Definition = Definition {
    name: "folkmoot.config.release",
    unit: "{release}",
    description: "Number of the release in use; 0 if there is none, or it is unknown.",
    source: Source::Probes(f64::min),
    is_named: true,
    label: None,
};
static CONFIG_RELEASE_AGE: Definition = Definition {
    name: "folkmoot.config.release.age",
    unit: "s",
    description: "Time since this process began to use the release.",
    source: Source::Probes(f64::max),
    is_named: true,
    label: None,
};
static CONFIG_STALE: Definition = Definition {
    name: "folkmoot.config.stale",
    unit: "{reader}",
    description: "Readers of a configuration that have lost contact with the store.",
    source: SUM,
    is_named: true,
    label: None,
};
static BALANCER_PICKS: Definition = Definition {
    name: "folkmoot.balancer.picks",
    unit: "{pick}",
    description: "Picks of an instance of a service.",
    source: Source::Counter,
    is_named: true,
    label: Some(Label { key: "outcome", values: &[PICKED, NO_INSTANCE] }),
};

pub(super) static ALL: [&Definition; 14] = [
    &SESSIONS_OPEN,
    &SESSION_LOSSES,
    &LOCK_WAITING,
    &LOCK_WAITS,
    &LOCK_WAIT_TIME,
    &ELECTION_LEADING,
    &ELECTION_WINS,
    &JOB_RUNNING,
    &JOB_RUNS,
    &JOB_RUN_TIME,
    &CONFIG_RELEASE,
    &CONFIG_RELEASE_AGE,
    &CONFIG_STALE,
    &BALANCER_PICKS,
];

/// Counts a session in the state for which the function returns true.
pub(crate) fn session(
    is_active: impl Fn() -> bool + Send + Sync + 'static,
    is_suspended: impl Fn() -> bool + Send + Sync + 'static,
) -> Vec<Probe> {
    vec![
        SESSIONS_OPEN.probe(NO_NAME, ACTIVE, move || f64::from(is_active())),
        SESSIONS_OPEN.probe(NO_NAME, SUSPENDED, move || f64::from(is_suspended())),
    ]
}

/// Counts the loss of a session.
pub(crate) fn count_loss(reason: &'static str) {
    SESSION_LOSSES.counter(NO_NAME, reason).add(1.0);
}

/// A wait or a run in progress. Dropping it counts its outcome and its time, so a cancelled one counts too.
#[derive(Debug)]
pub(crate) struct Timer {
    name: String,
    started: BootInstant,
    ends: &'static Definition,
    /// The counter of the outcome, if the timer is dropped now.
    outcome: Counter,
    time: Counter,
    _in_progress: Probe,
}

impl Timer {
    /// Starts a wait for a lock. It is abandoned unless it ends as [`ACQUIRED`].
    pub fn lock_wait(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            started: BootInstant::now(),
            ends: &LOCK_WAITS,
            outcome: LOCK_WAITS.counter(name, ABANDONED),
            time: LOCK_WAIT_TIME.counter(name, NO_LABEL),
            _in_progress: LOCK_WAITING.probe(name, NO_LABEL, || 1.0),
        }
    }

    /// Starts a run of a job. It is interrupted unless it ends with another outcome.
    pub fn job_run(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            started: BootInstant::now(),
            ends: &JOB_RUNS,
            outcome: JOB_RUNS.counter(name, INTERRUPTED),
            time: JOB_RUN_TIME.counter(name, NO_LABEL),
            _in_progress: JOB_RUNNING.probe(name, NO_LABEL, || 1.0),
        }
    }

    pub fn end(mut self, outcome: &'static str) {
        self.outcome = self.ends.counter(&self.name, outcome);
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        // In a forked child, these counters belong to the parent's series, which no snapshot reads.
        self.time.add(BootInstant::now().since(self.started).as_secs_f64());
        self.outcome.add(1.0);
    }
}

/// Creates the series of a job, before its first run.
pub(crate) fn announce_job(name: &str) {
    for definition in [&JOB_RUNNING, &JOB_RUNS, &JOB_RUN_TIME] {
        definition.announce(name);
    }
}

/// Creates the series of an election, so that a candidate reports 0 before its first win.
pub(crate) fn announce_election(name: &str) {
    ELECTION_LEADING.announce(name);
    ELECTION_WINS.announce(name);
}

/// Counts a leadership while its session is valid, until its loss is noticed or the probe is dropped.
#[derive(Debug)]
pub(crate) struct LeadershipMeter {
    pub probe: Probe,
    pub is_lost: Arc<AtomicBool>,
}

impl LeadershipMeter {
    pub fn won(name: &str, is_session_valid: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        ELECTION_WINS.counter(name, NO_LABEL).add(1.0);

        let is_lost = Arc::new(AtomicBool::new(false));
        let probed = is_lost.clone();
        let is_leading = move || !probed.load(Ordering::Relaxed) && is_session_valid();
        Self { probe: ELECTION_LEADING.probe(name, NO_LABEL, move || f64::from(is_leading())), is_lost }
    }
}

/// Reports the release of one namespace that a reader uses.
#[cfg(feature = "config")]
#[derive(Debug)]
pub(crate) struct ReleaseMeter {
    namespace: String,
    /// The number of the release, and the probes of that number and of its age.
    in_use: Option<(i64, [Probe; 2])>,
    stale: Option<Probe>,
}

#[cfg(feature = "config")]
impl ReleaseMeter {
    pub fn new(namespace: &str) -> Self {
        CONFIG_STALE.announce(namespace);
        Self { namespace: namespace.to_owned(), in_use: None, stale: None }
    }

    /// Records the reader's state. The age starts again when the release changes.
    pub fn update(&mut self, release: i64, is_stale: bool) {
        if self.in_use.as_ref().is_none_or(|(in_use, _)| *in_use != release) {
            let since = BootInstant::now();
            let number = CONFIG_RELEASE.probe(&self.namespace, NO_LABEL, move || release as f64);
            let read_age = move || BootInstant::now().since(since).as_secs_f64();
            let age = CONFIG_RELEASE_AGE.probe(&self.namespace, NO_LABEL, read_age);
            self.in_use = Some((release, [number, age]));
        }

        if self.stale.is_some() != is_stale {
            self.stale = is_stale.then(|| CONFIG_STALE.probe(&self.namespace, NO_LABEL, || 1.0));
        }
    }
}

/// Counts the picks of one balancer, without a lock or an allocation.
#[derive(Debug)]
pub(crate) struct PickMeter {
    picked: Counter,
    no_instance: Counter,
}

impl PickMeter {
    pub fn new(service: &str) -> Self {
        Self {
            picked: BALANCER_PICKS.counter(service, PICKED),
            no_instance: BALANCER_PICKS.counter(service, NO_INSTANCE),
        }
    }

    pub fn count(&self, has_found_instance: bool) {
        let counter = if has_found_instance { &self.picked } else { &self.no_instance };
        counter.add(1.0);
    }
}
