//! Dates a problem by the first failure since its subject last recovered (decision 87).
//!
//! A source sees only a few minutes of history, in which the start of a crash loop would move on. So the history of a
//! subject that has a problem is replayed from before the incident. Every reader finds the same start that way.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use folkmoot_admin::history;
use folkmoot_client::unstable::{ChangeCursor, KeyChange};
use folkmoot_client::{Client, Keys, Result};
use tokio::time::{Instant, timeout_at};

use super::{PROBLEMS_PER_KIND_MAX, Problem, ProblemKind, Round, has_lasted, is_outage, millis};
use crate::notes::{FLAPPING_THRESHOLD_MAX, Notes};
use crate::subject::{Subject, SubjectKind};

/// Least number of failures, with a recovery between each two, that counts as flapping.
pub(super) const FLAPS_MIN: usize = 3;
/// A crash loop without a failure for this long is shown by the state that it has left.
const RESTART_TIME_MAX: Duration = Duration::from_secs(60);
const INSTANCE_RECOVERY_TIME: Duration = Duration::from_secs(60);
/// A leader that never becomes healthy still leads for its start timeout, a minute by default.
const LEADER_RECOVERY_TIME: Duration = Duration::from_secs(120);
/// An incident is over after this many thresholds of flapping without a failure. Kubernetes waits for up to one default
/// threshold before a restart.
const QUIET_THRESHOLDS: i64 = 2;
/// Longest search in one round. The next round continues it.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(2);
/// A replay that began too late is repeated from this many times as far back, so few are needed at any threshold.
const LOOKBACK_FACTOR: i64 = 4;
const LOOKBACK_MS_MIN: i64 = 1000;
/// The revision of a store's first write.
const FIRST_WRITE: i64 = 2;
/// Most incidents that are traced: as many as a list can show of a service's four symptoms.
const INCIDENTS_MAX: usize = 4 * PROBLEMS_PER_KIND_MAX;
/// Steps of one search before the next has its turn. Most need no more, so a round that runs out of time has finished
/// some searches, instead of having begun all.
const STEPS_PER_TURN: usize = 4;
/// Most recently started processes of one subject. Any others count as recovered.
const PROCESSES_MAX: usize = 256;
/// The largest record that is read.
const RECORD_BYTES_MAX: u32 = 64 << 10;
/// Memory of an incident without its name, and of each of its processes.
const INCIDENT_BYTES: usize = 512;
const PROCESS_BYTES: usize = 32;

/// Returns whether a crash loop with its last failure at this time is still under way.
pub(super) fn is_looping(failed_ms: Option<i64>, now_ms: i64) -> bool {
    !has_lasted(failed_ms, RESTART_TIME_MAX, now_ms)
}

/// A revision with its time on the store's clock.
#[derive(Clone, Copy)]
pub(super) struct Point {
    revision: i64,
    time_ms: i64,
}

impl Point {
    pub fn of(change: &KeyChange) -> Option<Self> {
        Some(Self { revision: change.revision, time_ms: change.revision_meta.time_ms? })
    }
}

/// What a change of a record means for an incident. A quick restart is both a failure and a start.
pub(super) struct Change {
    pub at: Point,
    /// Tells the subject's records apart.
    pub record: u64,
    pub was_healthy: bool,
    pub was_down: bool,
    pub is_failure: bool,
    pub is_orderly_stop: bool,
    /// Whether a process has started or become healthy.
    pub is_start: bool,
    pub is_healthy: bool,
}

/// The two ways in which an incident ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Limits {
    /// A process stays healthy for this long, or several do in turn while nothing fails.
    recovery_ms: i64,
    /// Nothing fails for this long.
    quiet_ms: i64,
}

impl Limits {
    pub fn of(subject: &Subject, notes: &Notes) -> Self {
        let (kind, recovery_time) = match subject.kind {
            SubjectKind::Election => (ProblemKind::ElectionFlapping, LEADER_RECOVERY_TIME),
            _ => (ProblemKind::ServiceFlapping, INSTANCE_RECOVERY_TIME),
        };
        let threshold = notes.threshold(subject, kind).min(FLAPPING_THRESHOLD_MAX);
        Self {
            recovery_ms: millis(recovery_time.min(threshold)),
            quiet_ms: QUIET_THRESHOLDS * millis(threshold),
        }
    }
}

/// The failures of one incident.
#[derive(Clone, Copy, Default)]
pub(super) struct Streak {
    /// The end of the previous incident; `None` if the replay began after that.
    boundary: Option<Point>,
    first: Option<Point>,
    /// The first failure since a process was last healthy, however briefly.
    first_of_outage: Option<Point>,
    /// A failure before this time continues the streak.
    open_until_ms: i64,
    flaps: usize,
    awaits_start: bool,
}

impl Streak {
    /// Sets the start of `problem`, with which a dismissal is compared.
    pub fn date(&self, problem: &mut Problem) {
        let is_loop = self.flaps >= FLAPS_MIN;
        let start = if problem.kind.is_flapping() {
            // This can be later than the source's start, whose window may span a recovery.
            self.first.or(self.boundary)
        } else if problem.since_ms >= Some(self.open_until_ms) {
            None
        } else if is_loop {
            problem.add_to_cause("It has failed repeatedly.");
            self.first.filter(|first| first.revision <= problem.revision || problem.since_ms.is_none())
        } else if problem.subject.kind == SubjectKind::Service {
            // At the same revision, the store's time replaces the one that an instance has stated.
            self.first_of_outage.filter(|first| first.revision <= problem.revision)
        } else {
            None
        };

        if let Some(start) = start {
            problem.revision = start.revision;
            problem.since_ms = Some(start.time_ms);
        }
    }
}

/// Follows the changes of a subject, oldest first. No I/O.
pub(super) struct Trace {
    limits: Limits,
    begins_ms: i64,
    /// By record, for the processes that have recently become healthy.
    healthy_since_ms: BTreeMap<u64, i64>,
    /// The first time since the last failure at which any process became healthy.
    calm_since_ms: Option<i64>,
    pub streak: Streak,
    /// The losses of healthy processes that no other has made up for, oldest first.
    pub losses: Losses,
}

/// Losses of healthy processes, oldest first.
#[derive(Clone, Default)]
pub(super) struct Losses(VecDeque<Point>);

impl Losses {
    fn add(&mut self, change: &Change) {
        if change.is_healthy && !change.was_healthy {
            self.0.pop_back();
        } else if change.was_healthy && !change.is_healthy {
            self.0.push_back(change.at);
        }
        if self.0.len() > PROCESSES_MAX {
            self.0.pop_front();
        }
    }

    /// Moves the start of a shortage back to the loss with which it began.
    pub fn date(&self, problem: &mut Problem) {
        let first = problem.shortage.and_then(|shortage| self.0.iter().nth_back(shortage.missing - 1));
        if let Some(first) =
            first.filter(|first| first.revision < problem.revision || problem.since_ms.is_none())
        {
            problem.revision = first.revision;
            problem.since_ms = Some(first.time_ms);
        }
    }
}

impl Trace {
    pub fn new(limits: Limits, begins_ms: i64) -> Self {
        let streak = Streak { open_until_ms: begins_ms.saturating_add(limits.quiet_ms), ..Streak::default() };
        let losses = Losses::default();
        Self { limits, begins_ms, healthy_since_ms: BTreeMap::new(), calm_since_ms: None, streak, losses }
    }

    pub fn add(&mut self, change: &Change) {
        self.losses.add(change);
        let Self { limits, streak, healthy_since_ms, calm_since_ms, .. } = self;
        let now_ms = change.at.time_ms;
        let is_stable = |since_ms: i64| now_ms.saturating_sub(since_ms) >= limits.recovery_ms;

        let since_ms = healthy_since_ms.remove(&change.record).unwrap_or(self.begins_ms);
        let had_recovered =
            change.was_healthy && (is_stable(since_ms) || calm_since_ms.is_some_and(is_stable));
        let was_quiet = change.is_failure && !change.was_down && now_ms >= streak.open_until_ms;
        if had_recovered || was_quiet {
            *streak = Streak { boundary: Some(change.at), ..Streak::default() };
        }
        if change.was_healthy || change.is_orderly_stop {
            streak.first_of_outage = None;
        }

        if change.is_failure {
            streak.first.get_or_insert(change.at);
            streak.first_of_outage.get_or_insert(change.at);
            streak.open_until_ms = now_ms.saturating_add(limits.quiet_ms);
            streak.flaps += usize::from(!streak.awaits_start);
            streak.awaits_start = true;
            *calm_since_ms = None;
        }
        streak.awaits_start &= !change.is_start;

        if change.is_healthy {
            calm_since_ms.get_or_insert(now_ms);
        }
        healthy_since_ms.retain(|_, since_ms| !is_stable(*since_ms));
        if change.is_healthy && healthy_since_ms.len() < PROCESSES_MAX {
            healthy_since_ms.insert(change.record, now_ms);
        }
    }

    /// Returns whether the incident, or a shortage of `missing` processes, may have begun before the trace did.
    pub fn is_too_short(&self, missing: usize) -> bool {
        let lacks_losses = missing > 1 && self.losses.0.len() < missing.min(PROCESSES_MAX);
        lacks_losses || (self.streak.boundary.is_none() && self.streak.first.is_some())
    }
}

/// A trace, and its position in the history.
struct Replay {
    trace: Trace,
    lookback_ms: i64,
    first_revision: i64,
    cursor: ChangeCursor,
}

/// Interprets a change of a subject's records; `None` if it doesn't matter.
type Decode = fn(&KeyChange) -> Option<Change>;

/// The search for the start of one subject's incident.
struct Search {
    limits: Limits,
    /// Revision of the subject's last change.
    target: i64,
    replay: Option<Replay>,
    /// The result of the last replay that has reached `target`.
    streak: Option<Streak>,
    losses: Losses,
    /// The instances that a service lacks.
    missing: usize,
    is_done: bool,
}

impl Search {
    /// May be cancelled.
    async fn take_turn(&mut self, client: &Client, keys: &Keys, decode: Decode) -> Result<()> {
        for _ in 0..STEPS_PER_TURN {
            if !self.is_done {
                self.advance(client, keys, decode).await?;
            }
        }
        Ok(())
    }

    /// Reads one page of the history. May be cancelled.
    async fn advance(&mut self, client: &Client, keys: &Keys, decode: Decode) -> Result<()> {
        let ranges = std::slice::from_ref(keys);
        let Some(replay) = &mut self.replay else {
            // Ask the store for the time, because that of the problem may come from a client.
            let value_bytes_max = 1;
            let page = client.changes(ranges, self.target, value_bytes_max).await?;
            let Some(end) = page.changes.first().and_then(Point::of) else {
                self.is_done = true;
                return Ok(());
            };
            return self.rewind(client, keys, end.time_ms, self.limits.quiet_ms.max(LOOKBACK_MS_MIN)).await;
        };

        let page = client.changes(ranges, replay.cursor, RECORD_BYTES_MAX).await?;
        if replay.cursor.revision < page.compact_revision {
            // The gap may contain a recovery.
            replay.trace = Trace::new(self.limits, replay.trace.begins_ms);
        }
        page.changes.iter().filter_map(decode).for_each(|change| replay.trace.add(&change));
        replay.cursor = page.next;
        if page.more && page.next.revision <= self.target {
            return Ok(());
        }

        self.streak = Some(replay.trace.streak);
        self.losses = replay.trace.losses.clone();
        if replay.trace.is_too_short(self.missing)
            && replay.first_revision > page.compact_revision.max(FIRST_WRITE)
        {
            let from_ms = replay.trace.begins_ms;
            let lookback_ms = replay.lookback_ms.saturating_mul(LOOKBACK_FACTOR);
            return self.rewind(client, keys, from_ms, lookback_ms).await;
        }
        self.is_done = true;
        Ok(())
    }

    async fn rewind(&mut self, client: &Client, keys: &Keys, from_ms: i64, lookback_ms: i64) -> Result<()> {
        let begins_ms = from_ms.saturating_sub(lookback_ms).max(1);
        let revision = history::revision_since(client, keys, begins_ms).await?;
        // Imported revisions have no time, so no lookback reaches them.
        let first_revision = if begins_ms == 1 { FIRST_WRITE } else { revision };
        let trace = Trace::new(self.limits, begins_ms);
        self.replay = Some(Replay { trace, lookback_ms, first_revision, cursor: revision.into() });
        Ok(())
    }
}

/// The incidents of one source.
#[derive(Default)]
pub(super) struct Incidents(BTreeMap<Subject, Search>);

impl Incidents {
    /// Dates the problems for which `history_of` returns the subject's keys, and the revision of their last change.
    ///
    /// # Errors
    /// Fails only if the store is unreachable. Without a readable history, as on etcd, a problem keeps its start.
    pub async fn date(
        &mut self,
        round: &Round<'_>,
        found: &mut [Problem],
        history_of: impl Fn(&Problem) -> Option<(Keys, i64)>,
        decode: Decode,
    ) -> Result<()> {
        let subjects: BTreeSet<_> = found.iter().map(|problem| &problem.subject).collect();
        self.0.retain(|subject, search| {
            // A slow crash loop has no problem while its process runs.
            let is_open = search.streak.is_some_and(|streak| round.now_ms < streak.open_until_ms);
            let is_needed = is_open || subjects.contains(subject);
            is_needed && search.limits == Limits::of(subject, round.notes)
        });

        let mut traced = Vec::new();
        let mut queue = VecDeque::new();
        for problem in found {
            let Some((keys, last_change)) = history_of(problem) else { continue };
            let target = last_change.max(problem.revision);
            if target > 0 && round.has_history_of(target) {
                self.set_target(problem, target, round.notes);
                queue.push_back((problem.subject.clone(), keys));
                traced.push(problem);
            }
        }

        // The searches take turns, so that one tenant's long history doesn't starve the others.
        let deadline = Instant::now() + round.time_for_history().min(SEARCH_TIME_MAX);
        while let Some((subject, keys)) = queue.pop_front() {
            let Some(search) = self.0.get_mut(&subject).filter(|search| !search.is_done) else { continue };
            let outcome = timeout_at(deadline, search.take_turn(round.client, &keys, decode)).await;
            match outcome {
                Ok(Ok(())) => queue.push_back((subject, keys)),
                Ok(Err(error)) if is_outage(&error) => return Err(error),
                Ok(Err(error)) => search.is_done = error.is_unsupported_by_store(),
                Err(_) => break,
            }
        }

        for problem in traced {
            let search = self.0.get(&problem.subject);
            if let Some(Search { streak: Some(streak), losses, .. }) = search {
                losses.date(problem);
                streak.date(problem);
            }
            if search.is_none_or(|search| !search.is_done) {
                // `add_to_cause` would cut this off a long cause.
                problem.cause.push_str(" It may have begun earlier.");
            }
        }
        Ok(())
    }

    /// Continues the subject's search, or begins one if there's room.
    fn set_target(&mut self, problem: &Problem, target: i64, notes: &Notes) {
        let subject = &problem.subject;
        if self.0.get(subject).is_some_and(|search| search.target >= target) {
            return;
        }
        let replay = self.0.remove(subject).and_then(|search| search.replay);
        if self.0.len() < INCIDENTS_MAX {
            let limits = Limits::of(subject, notes);
            let missing = problem.shortage.map_or(0, |shortage| shortage.missing);
            let search = Search {
                limits,
                target,
                replay,
                streak: None,
                losses: Losses::default(),
                missing,
                is_done: false,
            };
            self.0.insert(subject.clone(), search);
        }
    }

    pub fn bytes_held(&self) -> usize {
        let bytes = |(subject, search): (&Subject, &Search)| {
            let processes = search.replay.as_ref().map_or(0, |replay| replay.trace.healthy_since_ms.len());
            let processes = processes + search.losses.0.len();
            INCIDENT_BYTES + subject.namespace.len() + subject.name.len() + processes * PROCESS_BYTES
        };
        self.0.iter().map(bytes).sum()
    }
}
