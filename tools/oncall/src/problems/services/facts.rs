//! The facts about one service: its instances, its last departure, and its recent changes. No I/O.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use folkmoot_client::recipes::registry::{Health, Instance};
use folkmoot_client::unstable::KeyChange;
use folkmoot_client::unstable::registry::HealthCounts;

use crate::ending::{self, Ending};
use crate::problems::incidents::{Change, Point};

/// Most recent changes of one service. Older ones are forgotten.
const STEPS_MAX: usize = 1024;
/// Most departures that are kept to name an instance that is still missing.
const ABSENT_MAX: usize = 3;
/// Memory of a service, and of each entry of its lists, without their texts.
const SERVICE_BYTES: usize = 1024;
const ENTRY_BYTES: usize = 160;

/// The health of an instance, as far as it matters for a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// Up or degraded: it receives requests.
    Healthy,
    Starting,
    Down,
    Draining,
    Maintenance,
}

impl State {
    fn of(instance: &Instance) -> Self {
        match instance.health {
            Health::Up | Health::Degraded => Self::Healthy,
            Health::Starting => Self::Starting,
            Health::Down => Self::Down,
            Health::Draining => Self::Draining,
            Health::Maintenance => Self::Maintenance,
        }
    }

    /// Returns whether the instance should serve, and does not.
    pub fn is_unready(self) -> bool {
        matches!(self, Self::Starting | Self::Down)
    }
}

/// A point in the history. The default stands for an unknown one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Moment {
    pub revision: i64,
    pub time_ms: Option<i64>,
}

impl Moment {
    fn of(change: &KeyChange) -> Self {
        Self { revision: change.revision, time_ms: change.revision_meta.time_ms }
    }
}

/// An instance that is not up.
#[derive(Debug)]
pub(super) struct Record {
    pub state: State,
    /// Start of that state. The time comes from the clock of the instance.
    pub since: Moment,
    pub reason: String,
}

/// The deletion of an instance.
#[derive(Clone, Debug)]
pub(super) struct Departure {
    pub at: Moment,
    pub id: String,
    pub ending: Ending,
    /// Revision that had created the record.
    pub create_revision: i64,
    /// The name of the host, if the record has expired with the lease of its agent.
    pub agent: Option<String>,
    /// Whether the instance was `DOWN` already.
    pub was_down: bool,
}

/// A crash, or a healthy instance that went down.
#[derive(Debug)]
pub(super) struct Failure {
    pub id: String,
    pub account: String,
}

/// A change of the state of one instance.
#[derive(Debug)]
pub(super) struct Step {
    pub at: Moment,
    /// A restart may change the id, but usually not the host.
    pub host: String,
    /// `None` while the instance is not registered.
    pub before: Option<State>,
    pub after: Option<State>,
    pub failure: Option<Failure>,
    /// Whether an instance that took calls has expired, and may still work.
    pub is_cut_off: bool,
}

#[derive(Debug, Default)]
pub(super) struct Service {
    /// Number of the instances that are up. No verdict needs more of them, so they take no memory.
    up: usize,
    /// The other instances, by id.
    pub others: BTreeMap<String, Record>,
    /// The ids of the records that are no instances, with their revisions.
    pub damaged: BTreeMap<String, i64>,
    /// The newest deletion.
    pub departure: Option<Departure>,
    /// The last instances that have left and haven't come back, newest first.
    pub absent: Vec<Departure>,
    /// Oldest first, without a gap up to the present.
    pub steps: VecDeque<Step>,
}

impl Service {
    /// Adds the record of an id that has none. `None` is a damaged one.
    pub fn add(&mut self, id: &str, revision: i64, instance: Option<Instance>) {
        let Some(instance) = instance else {
            self.damaged.insert(id.to_owned(), revision);
            return;
        };
        if instance.health == Health::Up {
            self.up += 1;
            return;
        }

        let since = Moment { revision, time_ms: Some(instance.since_ms).filter(|time_ms| *time_ms > 0) };
        self.others
            .insert(id.to_owned(), Record { state: State::of(&instance), since, reason: instance.reason });
    }

    /// Applies a change that is newer than all facts. Each change must be applied exactly once.
    pub fn apply(&mut self, id: &str, change: &KeyChange) {
        let current = ending::instance_after(change);
        self.add_step(id, change, current.as_ref());

        let former = self.others.remove(id);
        let was_damaged = self.damaged.remove(id).is_some();
        if former.is_none() && !was_damaged && !is_creation(change) {
            self.up = self.up.saturating_sub(1);
        }
        if change.value.is_some() {
            self.add(id, change.revision, current);
        }

        // A new reason or weight rewrites the record, but does not restart its state.
        if let Some((former, record)) = former.zip(self.others.get_mut(id))
            && former.state == record.state
        {
            record.since = former.since;
        }
    }

    /// As [`Self::remember`], for the history before a first read. It does not decode the leading registrations of a
    /// service that is wholly up: they begin no trouble, and a fleet that has just started has a million of them.
    pub fn recall(&mut self, id: &str, change: &KeyChange) {
        let is_wholly_up = self.up > 0 && self.others.is_empty();
        if !(is_wholly_up && self.steps.is_empty() && is_creation(change)) {
            self.remember(id, change);
        }
    }

    /// Adds a change to the history, and leaves the instances as they are.
    pub fn remember(&mut self, id: &str, change: &KeyChange) {
        self.add_step(id, change, ending::instance_after(change).as_ref());
    }

    fn add_step(&mut self, id: &str, change: &KeyChange, current: Option<&Instance>) {
        let is_deletion = change.value.is_none();
        if is_deletion {
            self.add_departure(id, change);
        } else {
            self.forget_absence(id, change.revision);
        }
        // The record before this change is compacted, so the step is unknown.
        if change.previous.is_none() && !is_creation(change) {
            return;
        }

        let former = ending::instance_before(change);
        let before = former.as_ref().map(State::of);
        let after = current.map(State::of);
        let crash = ending::before_restart(change, former.as_ref(), current);
        if before == after && crash.is_none() {
            return;
        }
        let Some(instance) = current.or(former.as_ref()) else { return };

        let mut push = |before, after, account: Option<String>| {
            if self.steps.len() == STEPS_MAX {
                self.steps.pop_front();
            }
            self.steps.push_back(Step {
                at: Moment::of(change),
                host: instance.host.clone(),
                before,
                after,
                failure: account.map(|account| Failure { id: id.to_owned(), account }),
                is_cut_off: change.revision_meta.is_silent_expiry() && instance.takes_calls(),
            });
        };
        if let Some(crash) = crash {
            push(before, None, describe(id, &crash));
            push(None, after, None);
            return;
        }

        let account = match (before, after) {
            _ if is_deletion => describe(id, &ending::of_instance(change)),
            (Some(State::Healthy), Some(State::Down)) => {
                Some(with_reason(format!("{id} went down"), &instance.reason))
            }
            _ => None,
        };
        push(before, after, account);
    }

    /// Keeps the deletion of an instance if it is among the newest.
    pub fn add_departure(&mut self, id: &str, deletion: &KeyChange) {
        let last = ending::instance_before(deletion);
        let was_damaged = deletion.previous.is_some() && last.is_none();
        if was_damaged {
            return;
        }

        let ending = ending::of_instance(deletion);
        let has_expired = matches!(ending, Ending::AgentLost(_) | Ending::LockedOut(_));
        let departure = Departure {
            at: Moment::of(deletion),
            id: id.to_owned(),
            ending,
            create_revision: deletion.create_revision,
            agent: last.as_ref().filter(|_| has_expired).and_then(ending::agent_of),
            was_down: last.is_some_and(|last| last.health == Health::Down),
        };

        self.forget_absence(id, deletion.revision);
        let position = self.absent.partition_point(|other| other.at.revision > deletion.revision);
        self.absent.insert(position, departure.clone());
        self.absent.truncate(ABSENT_MAX);

        if self.departure.as_ref().is_none_or(|known| known.at.revision <= deletion.revision) {
            self.departure = Some(departure);
        }
    }

    /// Forgets that an instance has left up to `revision`.
    pub fn forget_absence(&mut self, id: &str, revision: i64) {
        self.absent.retain(|departure| departure.id != id || departure.at.revision > revision);
    }

    pub fn forget_steps_before(&mut self, time_ms: i64) {
        let old = self.steps.iter().take_while(|step| step.at.time_ms < Some(time_ms)).count();
        if old > 0 {
            self.steps.drain(..old);
            self.steps.shrink_to_fit();
        }
    }

    pub fn forget_steps(&mut self) {
        self.steps = VecDeque::new();
    }

    /// Returns whether an instance is up, and none has failed recently.
    pub fn is_calm(&self) -> bool {
        self.up > 0 && self.steps.iter().all(|step| step.failure.is_none())
    }

    pub fn instances(&self) -> usize {
        self.up + self.others.len()
    }

    pub fn health(&self) -> HealthCounts {
        HealthCounts {
            up: self.up,
            degraded: self.count(State::Healthy) - self.up,
            down: self.count(State::Down) + self.count(State::Starting),
            paused: self.count(State::Draining) + self.count(State::Maintenance),
        }
    }

    /// Returns whether the service has no key.
    pub fn is_vacant(&self) -> bool {
        self.instances() == 0 && self.damaged.is_empty()
    }

    /// Returns whether the service has at no time since `revision` had more healthy instances than now.
    pub fn is_at_its_best_since(&self, revision: i64) -> bool {
        let is_all_healthy = self.damaged.is_empty() && self.count(State::Healthy) == self.instances();
        is_all_healthy && self.departure.as_ref().is_none_or(|departure| departure.at.revision < revision)
    }

    pub fn departure_ms(&self) -> Option<i64> {
        self.departure.as_ref()?.at.time_ms
    }

    pub fn count(&self, state: State) -> usize {
        let up = if state == State::Healthy { self.up } else { 0 };
        up + self.others.values().filter(|record| record.state == state).count()
    }

    pub fn bytes_held(&self) -> usize {
        let instances = self.others.iter().map(|(id, record)| id.len() + record.reason.len());
        let damaged = self.damaged.keys().map(String::len);
        let failure_bytes = |failure: &Failure| failure.id.len() + failure.account.len();
        let steps =
            self.steps.iter().map(|step| step.host.len() + step.failure.as_ref().map_or(0, failure_bytes));
        // The ending repeats the name of the agent's host.
        let departure = self
            .departure
            .iter()
            .chain(&self.absent)
            .map(|last| last.id.len() + 2 * last.agent.as_ref().map_or(0, String::len));

        let texts = instances.chain(damaged).chain(steps).chain(departure);
        SERVICE_BYTES + texts.map(|bytes| ENTRY_BYTES + bytes).sum::<usize>()
    }
}

/// Returns what the change of an instance means for an incident.
pub(super) fn incident_change(change: &KeyChange) -> Option<Change> {
    let former = ending::instance_before(change);
    let current = ending::instance_after(change);
    let before = former.as_ref().map(State::of);
    let after = current.as_ref().map(State::of);
    let is_restart = ending::before_restart(change, former.as_ref(), current.as_ref()).is_some();
    if before == after && !is_restart {
        return None;
    }

    let is_deletion = change.value.is_none();
    let is_crash = is_restart || (is_deletion && ending::of_instance(change) != Ending::Orderly);
    let is_healthy = after == Some(State::Healthy);
    Some(Change {
        at: Point::of(change)?,
        record: BuildHasherDefault::<DefaultHasher>::default().hash_one(&change.key),
        was_healthy: before == Some(State::Healthy),
        was_down: before == Some(State::Down),
        is_failure: is_crash || after == Some(State::Down),
        is_orderly_stop: is_deletion && !is_crash,
        is_start: is_restart || before.is_none() || is_healthy,
        is_healthy,
    })
}

fn is_creation(change: &KeyChange) -> bool {
    change.value.is_some() && change.create_revision == change.revision
}

/// Returns the account of a bad ending; `None` for an orderly one.
pub(super) fn describe(id: &str, ending: &Ending) -> Option<String> {
    match ending {
        Ending::Orderly => None,
        Ending::Restarted => Some(format!("{id} crashed and was restarted")),
        Ending::Expired => Some(ending::describe_expiry(id, None)),
        Ending::AgentLost(host) => Some(ending::describe_lost_agent(id, host)),
        Ending::LockedOut(token) => Some(ending::describe_expiry(id, Some(token))),
        Ending::Failed(reason) => Some(with_reason(format!("{id} failed"), reason)),
    }
}

pub(super) fn with_reason(fact: String, reason: &str) -> String {
    if reason.is_empty() { fact } else { format!("{fact} ({reason})") }
}
