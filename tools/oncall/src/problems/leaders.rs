//! Elections whose leaders keep failing. They have candidates, so only the history of their records shows it.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use folkmoot_admin::history;
use folkmoot_client::unstable::decode::Process;
use folkmoot_client::unstable::{CATALOG_PREFIX, ChangeCursor, KeyChange};
use folkmoot_client::{Keys, Result};

use super::incidents::{Change, FLAPS_MIN, Incidents, Point, is_looping};
use super::{Problem, ProblemKind, Round, millis};
use crate::ending;
use crate::notes::{FLAPPING_THRESHOLD_MAX, Notes};
use crate::subject::{Subject, SubjectKind};

const KIND: ProblemKind = ProblemKind::ElectionFlapping;
/// Most elections with recent failures.
const ELECTIONS_MAX: usize = 1024;
/// Memory of the failures of one election, without its name.
const ELECTION_BYTES: usize = 2048;
/// The largest record that is read. The leader is named after the reason.
const RECORD_BYTES_MAX: u32 = 1024;

/// The recent failures of leaders.
#[derive(Default)]
pub(super) struct Leaders {
    /// Length of the history that is held.
    window: Duration,
    /// The first unread change; `None` before the first round.
    cursor: Option<ChangeCursor>,
    /// The last failures of each election, oldest first.
    failures: BTreeMap<String, VecDeque<Failure>>,
    /// Time of the newest failure that was dropped for lack of room.
    dropped_ms: Option<i64>,
    incidents: Incidents,
}

struct Failure {
    revision: i64,
    time_ms: Option<i64>,
    reason: String,
    leader: Option<Process>,
}

impl Leaders {
    /// Adds the elections that flap, and dates all in `found` by their first failure. Each keeps one problem.
    pub async fn scan(&mut self, round: &Round<'_>, found: &mut Vec<Problem>) -> Result<()> {
        let window = round.notes.longest_threshold(KIND).min(FLAPPING_THRESHOLD_MAX);
        // A longer window needs failures that were already dropped, so the history is read again.
        if self.window != window {
            *self = Self { window, ..Self::default() };
        }
        let begins_ms = round.now_ms.saturating_sub(millis(window));

        let outcome = tokio::time::timeout(round.time_for_history(), self.read(round, begins_ms)).await;
        match outcome {
            // etcd has no such history. The cursor avoids another request until the revision changes.
            Ok(Err(error)) if error.is_unsupported_by_store() => {
                self.cursor = Some((round.revision + 1).into())
            }
            Ok(outcome) => outcome?,
            Err(_) => found.push(Problem::unchecked(
                "Cannot check whether elections flap: their recent history was not read in time.",
            )),
        }

        self.failures.retain(|_, failures| {
            failures.retain(|failure| round.has_history_of(failure.revision));
            failures.back().is_some_and(|last| last.time_ms > Some(begins_ms))
        });
        if self.dropped_ms > Some(begins_ms) {
            let cause = format!("Only {ELECTIONS_MAX} elections are checked for leaders that keep failing.");
            found.push(Problem::unchecked(cause));
        }

        let last_failure = |subject: &Subject| self.failures.get(&subject.name)?.back();
        for flapping in self.evaluate(round.notes, round.now_ms) {
            let failed_ms = last_failure(&flapping.subject).and_then(|failure| failure.time_ms);
            match found.iter_mut().find(|other| other.subject == flapping.subject) {
                Some(other) if is_looping(failed_ms, round.now_ms) => *other = flapping,
                Some(_) => {}
                None => found.push(flapping),
            }
        }

        let history_of = |problem: &Problem| {
            let record = Keys::one(format!("{CATALOG_PREFIX}{}election", problem.subject.prefix()?));
            Some((record, last_failure(&problem.subject).map_or(0, |failure| failure.revision)))
        };
        self.incidents.date(round, found, history_of, incident_change).await
    }

    pub fn bytes_held(&self) -> usize {
        let failures: usize = self.failures.keys().map(|name| ELECTION_BYTES + name.len()).sum();
        failures + self.incidents.bytes_held()
    }

    /// Reads the changes up to the round. After a cancellation, the next call continues.
    async fn read(&mut self, round: &Round<'_>, begins_ms: i64) -> Result<()> {
        let ranges = round.scope.within(CATALOG_PREFIX);
        let Some(first) = ranges.first() else { return Ok(()) };
        let mut cursor = match self.cursor {
            Some(cursor) => cursor,
            None => history::revision_since(round.client, first, begins_ms).await?.into(),
        };

        while cursor.revision <= round.revision {
            if round.is_quiet_since(cursor.revision - 1) {
                cursor = (round.revision + 1).into();
                break;
            }
            let page = round.client.changes(&ranges, cursor, RECORD_BYTES_MAX).await?;
            for change in &page.changes {
                if let Some(name) = round.election_of(&change.key) {
                    self.add(name, change);
                }
            }

            cursor = page.next;
            self.cursor = Some(cursor);
            if !page.more {
                break;
            }
        }
        self.cursor = Some(cursor);
        Ok(())
    }

    /// Records a change of an election's record, if it is a new failure.
    fn add(&mut self, name: String, change: &KeyChange) {
        let Some(reason) = new_failure(change) else { return };

        if self.failures.len() >= ELECTIONS_MAX && !self.failures.contains_key(&name) {
            self.dropped_ms = change.revision_meta.time_ms;
            return;
        }
        let failures = self.failures.entry(name).or_default();
        if failures.len() == FLAPS_MIN {
            failures.pop_front();
        }
        let leader = ending::leader_in(change.value.as_deref().or(change.previous.as_deref()));
        failures.push_back(Failure {
            revision: change.revision,
            time_ms: change.revision_meta.time_ms,
            reason,
            leader,
        });
    }

    /// Returns the elections whose last [`FLAPS_MIN`] failures all lie within their threshold.
    fn evaluate(&self, notes: &Notes, now_ms: i64) -> Vec<Problem> {
        let mut found = Vec::new();
        for (name, failures) in &self.failures {
            let (Some(first), Some(last)) = (failures.front(), failures.back()) else { continue };
            let subject = Subject::new(SubjectKind::Election, name);
            let begins_ms = now_ms.saturating_sub(millis(notes.threshold(&subject, KIND)));

            if failures.len() == FLAPS_MIN && first.time_ms > Some(begins_ms) {
                let leader = last.leader.as_ref();
                let when = ending::with_process("Most recently", leader);
                let cause =
                    format!("Leaders have failed at least {FLAPS_MIN} times. {when}: {}.", last.reason);
                found.push(
                    Problem::new(KIND, subject, first.revision, first.time_ms, cause).about_process(leader),
                );
            }
        }
        found
    }
}

/// Returns the reason, if the change of an election's record is a new failure.
fn new_failure(change: &KeyChange) -> Option<String> {
    // A leader may repeat its put, and its lease may expire afterwards. That is the same failure.
    if ending::failure_of_leader(change.previous.as_deref()).is_some() {
        return None;
    }
    let expiry = change.revision_meta.is_expiry.then(|| "its lease expired".to_owned());
    ending::failure_of_leader(change.value.as_deref()).or(expiry)
}

fn incident_change(change: &KeyChange) -> Option<Change> {
    let is_leading = |record: Option<&[u8]>| record.is_some() && ending::failure_of_leader(record).is_none();
    let was_healthy = is_leading(change.previous.as_deref());
    let is_healthy = is_leading(change.value.as_deref());
    if was_healthy && is_healthy {
        return None;
    }

    let is_failure = new_failure(change).is_some();
    Some(Change {
        at: Point::of(change)?,
        record: 0,
        was_healthy,
        was_down: false,
        is_failure,
        is_orderly_stop: was_healthy && !is_failure,
        // Only a new leader can fail again.
        is_start: true,
        is_healthy,
    })
}

#[cfg(test)]
mod tests {
    use folkmoot_client::unstable::RevisionMeta;

    use super::*;
    use crate::problems::incidents::{Limits, Trace};

    fn change(previous: &'static str, value: Option<&'static str>, is_expiry: bool) -> KeyChange {
        KeyChange {
            previous: Some(previous.into()),
            value: value.map(Into::into),
            revision_meta: RevisionMeta { time_ms: Some(0), is_expiry, ..RevisionMeta::default() },
            ..KeyChange::default()
        }
    }

    #[test]
    fn an_incident_outlasts_leaders_that_miss_their_start_timeout_but_not_one_that_works() {
        let mut problem = Problem::new(KIND, Subject::new(SubjectKind::Election, "report"), 0, None, "");
        let mut trace = Trace::new(Limits::of(&problem.subject, &Notes::default()), 0);
        let mut elected_ms = 0;
        for (failed_ms, since_ms) in [(70_000, 70_000), (140_000, 70_000), (260_000, 260_000)] {
            let term =
                [(elected_ms, change("hung", Some(""), false)), (failed_ms, change("", Some("hung"), false))];
            for (time_ms, mut change) in term {
                change.revision_meta.time_ms = Some(time_ms);
                trace.add(&incident_change(&change).unwrap());
            }
            elected_ms = failed_ms;

            trace.streak.date(&mut problem);
            assert_eq!(problem.since_ms, Some(since_ms));
        }
    }

    #[test]
    fn three_failures_within_the_threshold_are_a_problem_and_each_counts_once() {
        let mut leaders = Leaders::default();
        for (change, problems) in [
            (change("", Some("exit code 1"), false), 0),
            (change("exit code 1", Some("exit code 1"), false), 0),
            (change("exit code 1", None, true), 0),
            (change("", Some(""), false), 0),
            (change("", None, false), 0),
            (change("", None, true), 0),
            (change("", Some("exit code 2"), false), 1),
        ] {
            leaders.add("report".into(), &change);
            assert_eq!(leaders.evaluate(&Notes::default(), 1).len(), problems, "{change:?}");
        }
        assert_eq!(leaders.evaluate(&Notes::default(), millis(KIND.default_threshold())), []);
    }
}
