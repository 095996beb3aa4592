//! Dates a problem by the first failure of its incident (decision 87).
//!
//! A source sees only a few minutes of history, in which the start of a crash loop would move on. So the history of a
//! subject that has a problem is read backwards, once, until it was quiet. Every reader finds the same start that way.

use std::collections::BTreeMap;
use std::time::Duration;

use folkmoot_client::{ChangeCursor, Client, KeyChange, Keys, Result};
use tokio::time::{Instant, timeout_at};

use super::{Problem, Round, has_lasted, is_outage, millis};
use crate::notes::FLAPPING_THRESHOLD_MAX;
use crate::subject::Subject;

/// Least number of failures, with a recovery between each two, that counts as flapping.
pub(super) const FLAPS_MIN: usize = 3;
/// A crash loop without a failure for this long is shown by the state that it has left.
const RESTART_TIME_MAX: Duration = Duration::from_secs(60);
/// An incident is over after this many thresholds of flapping without a failure. Kubernetes waits for up to one default
/// threshold before a restart.
const QUIET_THRESHOLDS: i64 = 2;
/// Longest search in one round. The next round continues it.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(2);
/// Most incidents that are traced. The others keep the start that their source has found.
const INCIDENTS_MAX: usize = 256;
/// Most hosts whose failures are followed in one incident.
const HOSTS_MAX: usize = 64;
/// Most changes in one slice of the history. A search ends at a larger one.
const SLICE_CHANGES_MAX: usize = 16_384;
/// The largest record that is read.
const RECORD_BYTES_MAX: u32 = 64 << 10;
/// Memory of an incident without its name, and of each entry of its lists.
const INCIDENT_BYTES: usize = 512;
const ENTRY_BYTES: usize = 64;

/// Returns whether a crash loop with its last failure at this time is still under way.
pub(super) fn is_looping(failed_ms: Option<i64>, now_ms: i64) -> bool {
    !has_lasted(failed_ms, RESTART_TIME_MAX, now_ms)
}

/// A revision with its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Point {
    pub revision: i64,
    pub time_ms: i64,
}

impl Point {
    pub fn new(revision: i64, time_ms: Option<i64>) -> Option<Self> {
        Some(Self { revision, time_ms: time_ms? })
    }
}

/// What a change of a record means for an incident.
pub(super) struct Change {
    pub at: Point,
    /// Hash of the host.
    pub host: u64,
    /// For a failure, the time since which the process had not been working.
    pub failing_since_ms: Option<i64>,
    /// Whether a new process has started right after this failure.
    pub is_restart: bool,
    /// Whether a process has started or become healthy.
    pub is_recovery: bool,
    /// Whether the process was healthy until then, or has stopped in order. No outage reaches further back.
    pub was_well: bool,
}

/// The present state of a subject, which decides what belongs to its incident.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Symptom {
    /// An election has no candidate. Its start moves only if a loop has led to that.
    Vacancy,
    /// Too few instances are healthy. The failures since one last was belong to the outage.
    Outage,
    /// Failures repeat on one host. Those of different hosts are unrelated.
    HostFlaps,
    /// Failures repeat, whatever their host.
    AllFlap,
}

/// Failures that follow each other without a quiet period.
struct Streak {
    first: Option<Point>,
    /// An earlier failure joins the streak if it lies after this time.
    reach_ms: i64,
    flaps: usize,
    /// Whether a recovery precedes the first failure.
    has_recovered: bool,
}

impl Streak {
    fn new(reach_ms: i64) -> Self {
        Self { first: None, reach_ms, flaps: 0, has_recovered: true }
    }

    fn prepend(&mut self, change: &Change, quiet_ms: i64) {
        if let Some(since_ms) = change.failing_since_ms
            && change.at.time_ms > self.reach_ms
        {
            self.first = Some(change.at);
            self.reach_ms = self.reach_ms.min(since_ms.saturating_sub(quiet_ms));
            self.flaps += usize::from(self.has_recovered || change.is_restart);
            self.has_recovered = false;
        }
        self.has_recovered |= change.is_recovery;
    }
}

/// Finds the start of an incident in the changes of its subject, newest first. No I/O.
pub(super) struct Trace {
    /// The point from which the history is read backwards.
    pub origin: Point,
    symptom: Symptom,
    quiet_ms: i64,
    /// By host, or one for all.
    streaks: BTreeMap<Option<u64>, Streak>,
    /// The failures since the subject was last well.
    outage: Streak,
    is_in_outage: bool,
}

impl Trace {
    /// Begins at the last failure, or at the start of `problem` if that is later. `threshold` is that of flapping.
    pub fn new(
        problem: &Problem,
        last_failure: Option<Point>,
        symptom: Symptom,
        threshold: Duration,
    ) -> Option<Self> {
        let origin = Point::new(problem.revision, problem.since_ms).max(last_failure)?;
        let quiet_ms = QUIET_THRESHOLDS * millis(threshold.min(FLAPPING_THRESHOLD_MAX));
        Some(Self {
            origin,
            symptom,
            quiet_ms,
            streaks: BTreeMap::new(),
            outage: Streak::new(origin.time_ms.saturating_sub(quiet_ms)),
            is_in_outage: symptom == Symptom::Outage,
        })
    }

    /// Adds the change before those that were added so far.
    pub fn prepend(&mut self, change: &Change) {
        if self.is_in_outage {
            self.outage.prepend(change, self.quiet_ms);
            self.is_in_outage = !change.was_well;
        }

        let host = (self.symptom != Symptom::AllFlap).then_some(change.host);
        if change.failing_since_ms.is_some() && self.streaks.len() < HOSTS_MAX {
            self.streaks.entry(host).or_insert(Streak::new(self.outage.reach_ms));
        }
        if let Some(streak) = self.streaks.get_mut(&host) {
            streak.prepend(change, self.quiet_ms);
        }
    }

    /// Returns the time up to which changes no longer matter.
    pub fn reach_ms(&self) -> i64 {
        self.streaks.values().map(|streak| streak.reach_ms).fold(self.outage.reach_ms, i64::min)
    }

    fn start_of_loop(&self) -> Option<Point> {
        let loops = self.streaks.values().filter(|streak| streak.flaps >= FLAPS_MIN);
        loops.filter_map(|streak| streak.first).min()
    }

    fn is_loop(&self) -> bool {
        matches!(self.symptom, Symptom::HostFlaps | Symptom::AllFlap) || self.start_of_loop().is_some()
    }

    /// Moves the start of `problem` back to the first failure that was found.
    pub fn date(&self, problem: &mut Problem) {
        let start_of_loop = self.start_of_loop();
        let Some(start) = start_of_loop.into_iter().chain(self.outage.first).min() else { return };
        // At the same revision, the store's time replaces the one that an instance has stated.
        if start.revision <= problem.revision || (problem.since_ms.is_none() && start_of_loop.is_some()) {
            problem.revision = start.revision;
            problem.since_ms = Some(start.time_ms);
        }
        if start_of_loop.is_some() && !problem.kind.is_flapping() {
            problem.add_to_cause("It has failed repeatedly.");
        }
    }
}

/// A trace, and its position in the history. The store lists changes oldest first, so they are read in slices.
struct Incident {
    trace: Trace,
    /// The newest point that is known to belong to the incident.
    latest: Point,
    /// The end of the next slice; `None` once the search is over.
    unread: Option<Point>,
    cursor: Option<ChangeCursor>,
    slice: Vec<Change>,
}

impl Incident {
    fn new(trace: Trace, now_ms: i64) -> Self {
        let latest = trace.origin;
        // The time may come from the clock of an instance.
        let unread = Some(Point { time_ms: latest.time_ms.min(now_ms), ..latest });
        Self { trace, latest, unread, cursor: None, slice: Vec::new() }
    }

    /// Returns whether a failure at this time would continue the incident.
    fn is_open_at(&self, time_ms: i64) -> bool {
        self.trace.is_loop() && time_ms.saturating_sub(self.latest.time_ms) < self.trace.quiet_ms
    }

    /// Reads slices until the subject was quiet. After a cancellation, the next call continues.
    async fn search(&mut self, client: &Client, keys: &Keys, decode: Decode, oldest: i64) -> Result<()> {
        while let Some(end) = self.unread {
            let begins_ms = self.trace.reach_ms().max(end.time_ms.saturating_sub(self.trace.quiet_ms));
            if begins_ms >= end.time_ms || end.revision <= oldest {
                break;
            }

            let first_revision = client.revision_since(keys, begins_ms).await?;
            let mut cursor = self.cursor.unwrap_or(first_revision.into());
            while cursor.revision <= end.revision {
                let page = client.changes(std::slice::from_ref(keys), cursor, RECORD_BYTES_MAX).await?;
                let changes = page.changes.iter().filter(|change| change.revision <= end.revision);
                self.slice.extend(changes.filter_map(decode));
                if self.slice.len() > SLICE_CHANGES_MAX {
                    return Ok(());
                }
                cursor = page.next;
                self.cursor = Some(cursor);
                if !page.more {
                    break;
                }
            }

            self.slice.drain(..).rev().for_each(|change| self.trace.prepend(&change));
            self.cursor = None;
            self.unread = Some(Point { revision: end.revision.min(first_revision - 1), time_ms: begins_ms });
        }
        Ok(())
    }
}

/// Interprets a change of a subject's records; `None` if it doesn't matter.
type Decode = fn(&KeyChange) -> Option<Change>;

/// The incidents of one source.
#[derive(Default)]
pub(super) struct Incidents(BTreeMap<Subject, Incident>);

impl Incidents {
    /// Dates the problems for which `trace_of` returns a trace, and the keys whose history it needs.
    ///
    /// # Errors
    /// Fails only if the store is unreachable. Without a readable history, as on etcd, a problem keeps its start.
    pub async fn date(
        &mut self,
        round: &Round<'_>,
        found: &mut [Problem],
        trace_of: impl Fn(&Problem) -> Option<(Trace, Keys)>,
        decode: Decode,
    ) -> Result<()> {
        // A slow crash loop has no problem while its process runs.
        self.0.retain(|subject, incident| {
            incident.is_open_at(round.now_ms) || found.iter().any(|problem| problem.subject == *subject)
        });

        let deadline = Instant::now() + round.time_for_history().min(SEARCH_TIME_MAX);
        for problem in found {
            let Some((trace, keys)) = trace_of(problem) else { continue };
            let Some(incident) = self.continue_or_begin(&problem.subject, trace, round.now_ms) else {
                continue;
            };

            if Instant::now() < deadline {
                let search = incident.search(round.client, &keys, decode, round.compact_revision.max(1));
                let outcome = timeout_at(deadline, search).await;
                match outcome {
                    Ok(Err(error)) if is_outage(&error) => return Err(error),
                    Ok(_) => {
                        incident.unread = None;
                        incident.slice = Vec::new();
                    }
                    Err(_) => {}
                }
            }
            incident.trace.date(problem);
        }
        Ok(())
    }

    /// Returns the incident to which the origin of `trace` belongs; `None` if there's no room for a new one.
    fn continue_or_begin(&mut self, subject: &Subject, trace: Trace, now_ms: i64) -> Option<&mut Incident> {
        let origin = trace.origin;
        let incident = match self.0.remove(subject) {
            Some(known) if known.latest == origin || known.is_open_at(origin.time_ms) => {
                Incident { latest: origin, ..known }
            }
            _ if self.0.len() >= INCIDENTS_MAX => return None,
            _ => Incident::new(trace, now_ms),
        };
        Some(self.0.entry(subject.clone()).or_insert(incident))
    }

    pub fn bytes_held(&self) -> usize {
        let bytes = |(subject, incident): (&Subject, &Incident)| {
            let entries = incident.trace.streaks.len() + incident.slice.capacity();
            INCIDENT_BYTES + subject.namespace.len() + subject.name.len() + entries * ENTRY_BYTES
        };
        self.0.iter().map(bytes).sum()
    }
}
