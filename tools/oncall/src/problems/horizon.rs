//! The rule for states whose start a compaction has removed.
//!
//! Such a state counts from the latest moment at which it can have begun: the compacted revision. So a compaction
//! raises no problem before its threshold, and lets no old dismissal hide a new occurrence. A source only reports the
//! state without a start, at once.

use std::collections::BTreeMap;

use folkmoot_admin::history;
use folkmoot_client::{Client, Keys, Result};
use jiff::Timestamp;

use super::{Problem, ProblemKind, has_lasted, is_outage};
use crate::notes::Notes;
use crate::subject::Subject;

/// Memory of a remembered start, without the name of its subject.
const START_BYTES: usize = 160;

/// The oldest revision of the history, and the starts that a scan has known before that moved on.
#[derive(Default)]
pub(super) struct Horizon {
    /// The compacted revision; 0 if the history is complete, and on etcd.
    revision: i64,
    time_ms: Option<i64>,
    /// The states of the previous round. Without them, each compaction would interrupt a problem.
    starts: BTreeMap<(ProblemKind, Subject), Start>,
}

/// The latest moment at which a state can have begun.
#[derive(Clone, Copy)]
struct Start {
    revision: i64,
    time_ms: Option<i64>,
    /// Whether it has begun just then. A mere bound is not shown.
    is_exact: bool,
}

/// Returns whether a problem of this kind can begin with a deletion, and outlast the compaction of that. The others are
/// dated by a key that exists, or end with their history.
pub(super) fn can_lose_start(kind: ProblemKind) -> bool {
    use ProblemKind::*;
    match kind {
        HostDown | ServiceLost | ServiceDown | ServiceBelowMinimum | PartitionsUnowned
        | JobWithoutReplica | LockHeldLong => true,
        ServiceFlapping
        | ElectionWithoutCandidate
        | LeaderStalled
        | ElectionFlapping
        | JobFailed
        | JobOverdue
        | JobRunsLong
        | JobSkipsTicks => false,
        ReleaseRejected | ReadersLag | RolloutForgotten | QueueOldMessage | QueueDeadLetters => false,
        SecretsUnbound | RoleIncomplete | LockQueueLong => false,
        LinkDown | LinkLags | LinkIncomplete | DamagedRecord | Unchecked | Cluster(_) => false,
    }
}

impl Horizon {
    /// Returns the compacted revision; 0 if the history is complete, and on etcd.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Reads the compacted revision, unless it's `known`, and its time. The caller must have permission to read `keys`.
    pub async fn refresh(&mut self, client: &Client, keys: &Keys, known: Option<i64>) -> Result<()> {
        let revision = match known {
            Some(revision) => revision,
            None => compact_revision(client).await?,
        };
        if revision == self.revision {
            return Ok(());
        }

        // The store refuses the year 1970, and its error names the time at which the history begins.
        self.time_ms = match client.revision_at(keys, 0).await {
            Ok(_) => None,
            Err(error) if is_outage(&error) => return Err(error),
            Err(error) => oldest_ms(error.message()),
        };
        self.revision = revision;
        Ok(())
    }

    /// Bounds the lost starts in `found`, and removes the states that may not have lasted for their threshold.
    pub fn apply(&mut self, found: &mut Vec<Problem>, notes: &Notes, now_ms: i64) {
        let former = std::mem::take(&mut self.starts);
        found.retain_mut(|problem| {
            if !can_lose_start(problem.kind) {
                return true;
            }
            let key = (problem.kind, problem.subject.clone());
            let is_compacted = self.revision > 0 && problem.revision <= self.revision;

            if let Some(since_ms) = problem.since_ms {
                // A scan that has seen a state begin has its time, but only an older revision. With that, the
                // dismissal of an earlier occurrence would hide this one.
                if is_compacted && notes.dismissed_ms(problem).is_some_and(|time_ms| time_ms < since_ms) {
                    problem.revision = self.revision;
                }
                self.starts.insert(
                    key,
                    Start { revision: problem.revision, time_ms: Some(since_ms), is_exact: true },
                );
                return true;
            }
            if !is_compacted {
                return true;
            }

            // A remembered start before the revision of the problem belongs to an earlier occurrence.
            let bound = Start { revision: self.revision, time_ms: self.time_ms, is_exact: false };
            let start =
                former.get(&key).copied().filter(|start| start.revision >= problem.revision).unwrap_or(bound);
            self.starts.insert(key, start);

            problem.revision = start.revision;
            problem.since_ms = start.time_ms.filter(|_| start.is_exact);
            has_lasted(start.time_ms, notes.threshold(&problem.subject, problem.kind), now_ms)
        });
    }

    pub fn bytes_held(&self) -> usize {
        self.starts
            .keys()
            .map(|(_, subject)| START_BYTES + subject.namespace.len() + subject.name.len())
            .sum()
    }
}

/// Requests the compacted revision; 0 if the history is complete, and on etcd.
pub(super) async fn compact_revision(client: &Client) -> Result<i64> {
    match history::compact_revision(client).await {
        Err(error) if error.is_unsupported_by_store() => Ok(0),
        revision => revision,
    }
}

/// Returns the time in the refusal of [`Client::revision_at`].
fn oldest_ms(message: &str) -> Option<i64> {
    let text = message.split_whitespace().find_map(|word| word.strip_prefix("oldest="))?;
    text.parse::<Timestamp>().ok().map(Timestamp::as_millisecond)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::problems::millis;
    use crate::subject::SubjectKind;

    /// The store has one revision in each second.
    const REVISION_MS: i64 = 1000;

    fn compact(horizon: &mut Horizon, revision: i64) {
        horizon.revision = revision;
        horizon.time_ms = Some(revision * REVISION_MS);
    }

    fn kinds() -> impl Strategy<Value = ProblemKind> {
        prop::sample::select(Vec::from_iter(
            ProblemKind::ALL.into_iter().filter(|kind| can_lose_start(*kind)),
        ))
    }

    /// Runs a round in which a source reports a state without a start.
    fn round(horizon: &mut Horizon, kind: ProblemKind, notes: &Notes, now_ms: i64) -> Option<Problem> {
        let mut found = vec![Problem::new(kind, Subject::new(SubjectKind::Job, "a"), 0, None, "cause")];
        horizon.apply(&mut found, notes, now_ms);
        found.pop()
    }

    #[test]
    fn the_time_of_the_compacted_revision_is_read_from_the_refusal() {
        assert_eq!(oldest_ms("choose a later time oldest=1970-01-01T00:00:01.5Z endpoint=a"), Some(1500));
        assert_eq!(oldest_ms("choose a later time oldest=none"), None);
    }

    proptest! {
        #[test]
        fn a_compaction_raises_no_problem_early_and_revives_no_old_dismissal(
            kind in kinds(),
            revisions in prop::array::uniform4(1..1000_i64),
        ) {
            let dismissed = revisions[0];
            let began = dismissed + revisions[1];
            let compacted = began + revisions[2];
            let now_ms = (compacted + revisions[3]) * REVISION_MS;
            let path = format!("a/.dismissed.{}", kind.name());
            let notes = Notes::default().with(&path, &(dismissed * REVISION_MS).to_string(), dismissed);

            let mut horizon = Horizon::default();
            compact(&mut horizon, compacted);
            let problem = round(&mut horizon, kind, &notes, now_ms);

            let is_due = now_ms - compacted * REVISION_MS >= millis(kind.default_threshold());
            prop_assert_eq!(problem.is_some(), is_due);
            if let Some(problem) = problem {
                prop_assert_eq!(problem.since_ms, None);
                prop_assert!(!notes.is_dismissed(&problem, now_ms));
                prop_assert!(notes.with(&path, &now_ms.to_string(), compacted + 1).is_dismissed(&problem, now_ms));
            }
        }

        #[test]
        fn further_compactions_neither_delay_nor_interrupt_a_problem_of_a_running_scan(
            kind in kinds(),
            pauses in prop::collection::vec(1..300_i64, 1..20),
        ) {
            let mut horizon = Horizon::default();
            let mut revision = 1;
            for pause in pauses {
                compact(&mut horizon, revision);
                let is_due = (revision - 1) * REVISION_MS >= millis(kind.default_threshold());
                let problem = round(&mut horizon, kind, &Notes::default(), revision * REVISION_MS);
                prop_assert_eq!(problem.is_some(), is_due);
                revision += pause;
            }
        }
    }
}
