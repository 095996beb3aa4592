//! Turns events into the rows of the timeline. Performs no I/O.
//!
//! Events are filtered and folded before the limit on rows applies. Otherwise, within minutes, a crash loop or a
//! frequent job would push its own cause off the page.

use std::collections::{BTreeMap, HashMap, VecDeque};

use folkmoot_oncall::Subject;
use folkmoot_oncall::timeline::{Event, EventKind};
use serde::{Deserialize, Serialize};

/// Beyond this, the oldest rows are dropped and counted.
const ROWS_MAX: usize = 1000;
/// Beyond this, the oldest steps are forgotten, and keep their own rows.
const STEPS_MAX: usize = 1000;
/// Crashes that make a loop, with a restart between each two.
const LOOP_ROUNDS_MIN: usize = 3;
/// Longest time between two crashes of a loop: twice the longest restart delay of Kubernetes.
const LOOP_PAUSE_MAX_MS: i64 = 10 * 60 * 1000;

/// The position of an event among all that were pushed.
type Position = u64;

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(default)]
pub struct View {
    only_failures: bool,
    is_unfolded: bool,
}

#[derive(Serialize)]
pub struct Row {
    #[serde(flatten)]
    event: Event,
    /// Number of earlier events that this row replaces.
    folded: usize,
    crash_loop: Option<CrashLoop>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
struct CrashLoop {
    crashes: usize,
    since_ms: Option<i64>,
}

/// The events of a subject that can fold into each other.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Series {
    Runs,
    SkippedTicks,
    Crashes,
}

impl Series {
    fn of(kind: EventKind) -> Option<Self> {
        match kind {
            EventKind::RunSucceeded | EventKind::RunFailed | EventKind::RunInterrupted => Some(Self::Runs),
            EventKind::TicksSkipped => Some(Self::SkippedTicks),
            EventKind::InstanceLost | EventKind::LeaderLost | EventKind::HostLost => Some(Self::Crashes),
            _ => None,
        }
    }
}

/// Repeated events of one series.
#[derive(Default)]
struct Streak {
    first: Position,
    last: Position,
    since_ms: Option<i64>,
    length: usize,
    /// Instances that crash together count as one round.
    rounds: usize,
    round_start: Position,
    /// The rows that the next fold replaces.
    foldable: Vec<Position>,
}

/// The start of an instance, a leader or an agent, or a change of its health.
struct Step {
    position: Position,
    is_start: bool,
    event: Event,
}

/// The newest rows.
#[derive(Default)]
pub struct Rows {
    view: View,
    position: Position,
    rows: BTreeMap<Position, Row>,
    omitted: usize,
    /// The last event of each streak is in `rows`, which bounds their number.
    streaks: HashMap<(Subject, Series), Streak>,
    steps: VecDeque<Step>,
}

impl Rows {
    pub fn new(view: View) -> Self {
        Self { view, ..Self::default() }
    }

    /// Adds the next event. One that the view hides still counts: a success ends a streak of failures.
    pub fn push(&mut self, event: &Event) {
        self.position += 1;
        if event.is_bad || !self.view.only_failures {
            self.rows.insert(self.position, Row { event: event.clone(), folded: 0, crash_loop: None });
        }

        if !self.view.is_unfolded {
            match Series::of(event.kind) {
                Some(Series::Crashes) => self.add_crash(event),
                Some(series) => self.add_repeat(series, event),
                None => self.add_step(event),
            }
        }
        if self.rows.len() > ROWS_MAX {
            self.drop_oldest();
        }
    }

    /// Returns the rows, oldest first, and the number of older events that didn't fit.
    pub fn finish(self) -> (Vec<Row>, usize) {
        (self.rows.into_values().collect(), self.omitted)
    }

    /// Keeps the first and the last of a job's consecutive events that are alike.
    fn add_repeat(&mut self, series: Series, event: &Event) {
        let key = (event.subject.clone(), series);
        let is_alike = |last: &Event| last.kind == event.kind && last.is_bad == event.is_bad;
        let streak = match self.take_streak(&key, is_alike) {
            Some(streak) => {
                self.fold(&streak.foldable, None);
                Streak { foldable: vec![self.position], ..streak }
            }
            None => Streak::default(),
        };
        self.keep_streak(key, streak);
    }

    /// Replaces a loop's crashes and restarts by its last crash. A restart may change the id of an instance.
    fn add_crash(&mut self, crash: &Event) {
        let key = (crash.subject.clone(), Series::Crashes);
        let (start, health_changes) = self.take_steps_before(crash);
        let mut streak = match self.take_streak(&key, |last| is_shortly_before(last, crash)) {
            Some(streak) => streak,
            None => Streak { first: self.position, since_ms: crash.time_ms, ..Streak::default() },
        };

        // An instance that ran before the loop began may have crashed for another reason, so it keeps its rows.
        let is_first = streak.length == 0;
        let restart = start.filter(|start| *start > streak.first);
        if !is_first && restart.is_none() {
            self.streaks.insert(key, streak);
            return;
        }

        streak.length += 1;
        if is_first || restart.is_some_and(|restart| restart > streak.round_start) {
            streak.rounds += 1;
            streak.round_start = self.position;
        }

        streak.foldable.retain(|position| self.rows.contains_key(position));
        streak.foldable.extend(restart);
        streak.foldable.extend(health_changes);
        if streak.rounds >= LOOP_ROUNDS_MIN {
            self.fold(
                &streak.foldable,
                Some(CrashLoop { crashes: streak.length, since_ms: streak.since_ms }),
            );
        }
        streak.foldable.push(self.position);
        self.keep_streak(key, streak);
    }

    fn add_step(&mut self, event: &Event) {
        let is_start = match event.kind {
            EventKind::InstanceRegistered | EventKind::LeaderElected | EventKind::HostJoined => true,
            EventKind::InstanceHealthChanged | EventKind::HostChanged => false,
            _ => return,
        };
        if self.steps.len() == STEPS_MAX {
            self.steps.pop_front();
        }
        self.steps.push_back(Step { position: self.position, is_start, event: event.clone() });
    }

    /// Returns the last start of the process that crashed, and its changes of health since, as far as they're recent.
    fn take_steps_before(&mut self, crash: &Event) -> (Option<Position>, Vec<Position>) {
        let mut start = None;
        let mut health_changes = Vec::new();
        for index in (0..self.steps.len()).rev() {
            let Step { position, is_start, ref event } = self.steps[index];
            if !is_shortly_before(event, crash) {
                break;
            }
            if event.instance != crash.instance || event.subject != crash.subject {
                continue;
            }

            self.steps.remove(index);
            if is_start {
                start = Some(position);
                break;
            }
            health_changes.push(position);
        }
        (start, health_changes)
    }

    /// Removes a streak, and returns it if `continues` accepts its last event.
    fn take_streak(&mut self, key: &(Subject, Series), continues: impl Fn(&Event) -> bool) -> Option<Streak> {
        let streak = self.streaks.remove(key)?;
        continues(&self.rows.get(&streak.last)?.event).then_some(streak)
    }

    /// Stores a streak that ends with the current event, unless the view hides that.
    fn keep_streak(&mut self, key: (Subject, Series), streak: Streak) {
        if self.rows.contains_key(&self.position) {
            self.streaks.insert(key, Streak { last: self.position, ..streak });
        }
    }

    /// Moves earlier rows into that of the current event.
    fn fold(&mut self, earlier: &[Position], crash_loop: Option<CrashLoop>) {
        let removed = earlier.iter().filter_map(|position| self.rows.remove(position));
        let folded: usize = removed.map(|row| 1 + row.folded).sum();
        if let Some(row) = self.rows.get_mut(&self.position) {
            row.folded = folded;
            row.crash_loop = crash_loop;
        }
    }

    fn drop_oldest(&mut self) {
        let Some((position, row)) = self.rows.pop_first() else { return };
        self.omitted += 1 + row.folded;

        let Some(series) = Series::of(row.event.kind) else { return };
        let key = (row.event.subject, series);
        if self.streaks.get(&key).is_some_and(|streak| streak.last == position) {
            self.streaks.remove(&key);
        }
    }
}

fn is_shortly_before(earlier: &Event, later: &Event) -> bool {
    let times = earlier.time_ms.zip(later.time_ms);
    times.is_some_and(|(earlier, later)| later.saturating_sub(earlier) <= LOOP_PAUSE_MAX_MS)
}

#[cfg(test)]
mod tests {
    use folkmoot_oncall::timeline::EventKind::*;
    use proptest::prelude::*;

    use super::*;

    const ALL: View = View { only_failures: false, is_unfolded: false };
    const FAILURES: View = View { only_failures: true, ..ALL };

    fn event(kind: EventKind, instance: usize) -> Event {
        Event {
            time_ms: Some(0),
            revision: 0,
            kind,
            subject: Subject::service("prod", "web"),
            instance: Some(instance.to_string()),
            registered_by: None,
            text: String::new(),
            author: String::new(),
            is_bad: matches!(kind, InstanceHealthChanged | InstanceLost | LeaderLost | HostLost | RunFailed),
        }
    }

    fn rows(view: View, pause_ms: i64, events: impl IntoIterator<Item = Event>) -> Vec<Row> {
        let mut rows = Rows::new(view);
        for (index, event) in events.into_iter().enumerate() {
            rows.push(&Event { time_ms: Some(index as i64 * pause_ms), ..event });
        }
        rows.finish().0
    }

    fn kinds(rows: &[Row]) -> Vec<EventKind> {
        rows.iter().map(|row| row.event.kind).collect()
    }

    #[test]
    fn a_long_crash_loop_is_one_row_and_leaves_its_cause_on_the_page() {
        let lives: [&[EventKind]; 3] = [
            &[InstanceRegistered, InstanceHealthChanged, InstanceLost],
            &[LeaderElected, LeaderLost],
            &[HostJoined, HostLost],
        ];
        for life in lives {
            for ids in [1, 2, ROWS_MAX] {
                let mut events = vec![event(ReleasePublished, 0)];
                for round in 0..ROWS_MAX {
                    events.extend(life.iter().map(|kind| event(*kind, round % ids)));
                }

                let all = rows(ALL, 1, events.clone());
                let failures = rows(FAILURES, 1, events);

                let crash = life[life.len() - 1];
                let expected = Some(CrashLoop { crashes: ROWS_MAX, since_ms: Some(life.len() as i64) });
                assert_eq!(kinds(&all), [ReleasePublished, life[0], crash]);
                assert_eq!(kinds(&failures), [crash]);
                assert_eq!(all[2].crash_loop, expected);
                assert_eq!(failures[0].crash_loop, expected);
            }
        }
    }

    #[test]
    fn shared_outages_rare_crashes_and_deployments_are_not_crash_loops() {
        for (instances, rounds, end, pause_ms) in [
            (10, 2, InstanceLost, 1),
            (1, 10, InstanceLost, LOOP_PAUSE_MAX_MS),
            (1, 10, InstanceDeregistered, 1),
        ] {
            let steps = [InstanceRegistered, end].repeat(rounds);
            let events = steps.iter().flat_map(|kind| (0..instances).map(move |id| event(*kind, id)));

            assert_eq!(rows(ALL, pause_ms, events).len(), steps.len() * instances);
        }
    }

    #[test]
    fn a_crash_loop_does_not_hide_the_crash_of_another_instance() {
        let steps = [InstanceRegistered, InstanceLost].repeat(5);
        let mut events = Vec::from_iter(steps.into_iter().map(|kind| event(kind, 0)));
        events.insert(5, event(InstanceLost, 1));

        let rows = rows(FAILURES, 1, events);

        assert_eq!(Vec::from_iter(rows.iter().map(|row| row.folded)), [0, 4]);
    }

    #[test]
    fn a_hidden_success_ends_a_streak_of_failed_runs() {
        let runs = [RunFailed, RunFailed, RunFailed, RunFailed, RunSucceeded, RunFailed];

        let rows = rows(FAILURES, 1, runs.map(|kind| event(kind, 0)));

        assert_eq!(Vec::from_iter(rows.iter().map(|row| row.folded)), [0, 2, 0]);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn every_event_is_shown_or_counted_in_bounded_memory(
            picks in prop::collection::vec((0..6usize, 0..3usize, any::<usize>()), 0..4 * ROWS_MAX),
            subjects in prop::sample::select(vec![1, 30, usize::MAX]),
            only_failures in any::<bool>(),
        ) {
            let kinds = [InstanceRegistered, InstanceHealthChanged, InstanceLost, RunFailed, RunSucceeded, TicksSkipped];
            let mut rows = Rows::new(View { only_failures, ..ALL });
            let mut wanted = 0;
            for (kind, instance, name) in picks {
                let subject = Subject::service("prod", (name % subjects).to_string());
                let event = Event { subject, ..event(kinds[kind], instance) };
                wanted += usize::from(event.is_bad || !only_failures);
                rows.push(&event);
            }

            prop_assert!(rows.rows.len() <= ROWS_MAX && rows.steps.len() <= STEPS_MAX);
            prop_assert!(rows.streaks.len() <= rows.rows.len());
            let (rows, omitted) = rows.finish();
            prop_assert_eq!(omitted + rows.iter().map(|row| 1 + row.folded).sum::<usize>(), wanted);
        }
    }
}
