//! Notes of the open problems, so that a compaction removes neither a problem nor its start (decision 61).
//!
//! The Raft leader's scan writes a note for each problem that rests on the history, and deletes it when the problem
//! ends. A note counts only once that history is compacted. Until then, it can't hide or prolong anything.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use folkmoot_client::unstable::CATALOG_PREFIX;
use folkmoot_client::{Client, Get, KeyValue, Keys, Result};
use serde::{Deserialize, Serialize};

use super::horizon::can_lose_start;
use super::services::REPLACED_AFTER;
use super::{Problem, ProblemKind, Round, has_lasted, is_remembered};
use crate::notes::service_of;
use crate::problem::one_short_line;
use crate::subject::Subject;

/// A problem is noted this long before it's due, which is more than the pause between two rounds of the Raft leader.
pub(super) const LEAD: Duration = Duration::from_secs(7);
/// Precedes the kind in the key of a note.
const MARK: &str = ".open.";
/// Memory of a note, without its texts.
const NOTE_BYTES: usize = 192;
/// Most writes of one round.
const WRITES_MAX: usize = 200;

/// The value of a note. Clients may write it too, so it has no command.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Note {
    revision: i64,
    since_ms: i64,
    cause: String,
    instance: Option<String>,
    /// A revision of the store at which the problem was open.
    seen: i64,
}

/// The readable notes.
#[derive(Default)]
pub(super) struct OpenProblems(BTreeMap<(Subject, ProblemKind), Note>);

/// Returns whether a problem of this kind can consist of nothing but a deletion.
fn is_absence(kind: ProblemKind) -> bool {
    use ProblemKind::*;
    matches!(kind, HostDown | ServiceLost | ElectionWithoutCandidate | PartitionsUnowned)
}

fn key_of(subject: &Subject, kind: ProblemKind) -> String {
    format!("{CATALOG_PREFIX}{}{MARK}{}", subject.prefix().unwrap_or_default(), kind.name())
}

fn parse_key(key: &[u8]) -> Option<(Subject, ProblemKind)> {
    let (name, last) = str::from_utf8(key).ok()?.strip_prefix(CATALOG_PREFIX)?.rsplit_once('/')?;
    let kind = ProblemKind::from_name(last.strip_prefix(MARK)?)?;
    let subject = match kind.subject_kind()? {
        of_registry if of_registry.has_namespace() => service_of(&format!("{name}/"))?,
        other => Subject::new(other, name),
    };
    Some((subject, kind))
}

impl OpenProblems {
    /// Adds a key of the index, if it's a valid note.
    pub fn add(&mut self, kv: &KeyValue) {
        if let Some(id) = parse_key(&kv.key)
            && let Ok(note) = serde_json::from_slice(&kv.value)
        {
            self.0.insert(id, note);
        }
    }

    /// Adds to `found` what a compaction has removed: the start of a problem, or all of it.
    pub async fn restore(
        &self,
        round: &Round<'_>,
        services: &Round<'_>,
        found: &mut Vec<Problem>,
    ) -> Result<()> {
        for problem in found.iter_mut().filter(|problem| problem.since_ms.is_none()) {
            if let Some(note) = self.0.get(&(problem.subject.clone(), problem.kind))
                && !round.has_history_of(note.revision)
                && note.seen >= problem.revision
            {
                // Without the history, a declared subject is only known to be absent.
                if problem.revision == 0 && is_absence(problem.kind) && note.instance.is_some() {
                    problem.cause = one_short_line(&note.cause);
                    problem.instance = note.instance.as_deref().map(one_short_line);
                }
                problem.revision = note.revision;
                problem.since_ms = Some(note.since_ms);
            }
        }

        let listed = BTreeSet::from_iter(found.iter().map(|problem| (problem.subject.clone(), problem.kind)));
        for ((subject, kind), note) in &self.0 {
            let scope = if subject.kind.has_namespace() { services.scope } else { round.scope };
            let prefix = subject.prefix().unwrap_or_default();
            let since_ms = Some(note.since_ms);
            let is_replaced =
                *kind == ProblemKind::HostDown && has_lasted(since_ms, REPLACED_AFTER, round.now_ms);
            let is_listed = |symptom: &ProblemKind| listed.contains(&(subject.clone(), *symptom));

            if is_absence(*kind)
                && note.revision <= round.compact_revision
                && !kind.symptoms().iter().any(is_listed)
                && scope.covers(&prefix)
                && is_remembered(since_ms, round.now_ms)
                && !is_replaced
                && !has_changed(round.client, Keys::prefix(prefix), note.seen).await?
            {
                let problem = Problem::new(*kind, subject.clone(), note.revision, since_ms, &note.cause);
                found.push(problem.about_instance(note.instance.as_deref()));
            }
        }
        Ok(())
    }

    /// Makes the notes match the problems that were open at `revision`, of which the first of each subject and kind
    /// counts. An incomplete list deletes none.
    pub async fn update(
        &self,
        client: &Client,
        open: &[Problem],
        revision: i64,
        is_complete: bool,
    ) -> Result<()> {
        let mut ended = BTreeSet::from_iter(self.0.keys().filter(|_| is_complete));
        let mut writes = Vec::new();
        let mut visited = BTreeSet::new();
        for Problem { kind, subject, cause, instance, since_ms, revision: began, .. } in open {
            let id = (subject.clone(), *kind);
            ended.remove(&id);
            let is_first = visited.insert((subject, kind));
            let Some(since_ms) = *since_ms else { continue };
            let is_noted =
                self.0.get(&id).is_some_and(|note| note.revision == *began && note.cause == *cause);
            if is_first
                && !is_noted
                && (can_lose_start(*kind) || is_absence(*kind))
                && writes.len() < WRITES_MAX
            {
                let (cause, instance) = (cause.clone(), instance.clone());
                writes.push((id, Note { revision: *began, since_ms, cause, instance, seen: revision }));
            }
        }

        for (subject, kind) in ended.into_iter().take(WRITES_MAX) {
            client.delete(key_of(subject, *kind)).await?;
        }
        for ((subject, kind), note) in writes {
            client.put(key_of(&subject, kind), serde_json::json!(note).to_string()).await?;
        }
        Ok(())
    }

    pub fn bytes_held(&self) -> usize {
        let bytes = |((subject, _), note): (&(Subject, ProblemKind), &Note)| {
            let instance = note.instance.as_ref().map_or(0, String::len);
            NOTE_BYTES + subject.namespace.len() + subject.name.len() + note.cause.len() + instance
        };
        self.0.iter().map(bytes).sum()
    }
}

/// Returns whether one of `keys` was written or deleted after `revision`. The newer facts then decide.
async fn has_changed(client: &Client, keys: Keys, revision: i64) -> Result<bool> {
    let written =
        client.get(Get::new(keys.clone()).min_mod_revision(revision + 1).keys_only().limit(1)).await?;
    let newest_per_folder = true;
    let deleted = client.deletions(&keys, revision + 1, newest_per_folder, None).await?;
    Ok(!written.kvs.is_empty() || !deleted.deletions.is_empty())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::subject::SubjectKind;

    proptest! {
        #[test]
        fn a_note_is_found_under_its_key(name in "[a.]{1,8}", folder in "([a.]{1,3}/)?") {
            for kind in ProblemKind::ALL.into_iter().filter(|kind| can_lose_start(*kind) || is_absence(*kind)) {
                let subject = match kind.subject_kind().unwrap() {
                    SubjectKind::Service => Subject::service("prod", &name),
                    SubjectKind::Host => Subject::host("prod", &name),
                    other => Subject::new(other, format!("{folder}{name}")),
                };
                prop_assert_eq!(parse_key(key_of(&subject, kind).as_bytes()), Some((subject, kind)));
            }
        }
    }
}
