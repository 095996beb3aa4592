//! Elections that have lost their last candidate.
//!
//! The record of an election lies on the lease of its leader, so the index alone shows no election without one. The
//! deleted records do: one that has expired, or has the reason of a failure, makes its election a suspect. The
//! election's own keys then decide, because the leader may have resigned before its session expired, and a successor
//! need not write a record.

use std::collections::BTreeMap;

use folkmoot_admin::history::{self, Deletions};
use folkmoot_client::unstable::decode::Process;
use folkmoot_client::unstable::{CATALOG_PREFIX, KeyChange};
use folkmoot_client::{Get, Keys, RecipeKind, Result};

use super::leaders::Leaders;
use super::tracked::Departure;
use super::{CRASH_MEMORY, Problem, ProblemKind, Round, has_lasted, is_remembered, millis};
use crate::ending::{self, with_process};
use crate::notes::Notes;
use crate::subject::{Subject, SubjectKind};

/// Most suspects. Beyond that, the oldest ones are forgotten.
const SUSPECTS_MAX: usize = 256;
/// Number of suspects that a round examines again.
const RECHECKS_MAX: usize = 8;
/// Memory of a suspect, without its name.
const SUSPECT_BYTES: usize = 768;

/// The source of the problems of elections.
#[derive(Default)]
pub(super) struct Elections {
    /// First revision whose deletions are unknown; `None` before the first round.
    next_revision: Option<i64>,
    /// By name.
    suspects: BTreeMap<String, Suspect>,
    /// Time of the newest suspect that was forgotten for lack of room.
    forgotten_ms: Option<i64>,
    leaders: Leaders,
}

/// An election whose record has expired, or whose leader has failed.
struct Suspect {
    /// The deletion of its record.
    crash: Departure,
    /// The reason that the leader has left in its record.
    failure: Option<String>,
    leader: Option<Process>,
    /// Revision at which its keys were last read; 0 before that.
    examined_at: i64,
    /// The end of its last candidate, if that has crashed.
    loss: Option<Departure>,
}

impl Elections {
    /// Updates the cached state, and adds the problems of elections to `found`.
    pub(super) async fn scan(&mut self, round: &Round<'_>, found: &mut Vec<Problem>) -> Result<()> {
        if !round.is_unchanged {
            match self.read(round).await {
                // etcd does not record why a key was deleted.
                Err(error) if error.is_unsupported_by_store() => {}
                outcome => outcome?,
            }
        }
        self.suspects.retain(|_, Suspect { crash, .. }| {
            round.has_history_of(crash.revision) && is_remembered(crash.time_ms, round.now_ms)
        });
        found.extend(self.evaluate(round.notes, round.now_ms));

        // A store without elections needs no search in its history.
        if self.suspects.is_empty() && round.recipes.iter().all(|(_, kind)| *kind != RecipeKind::Election) {
            self.leaders = Leaders::default();
            return Ok(());
        }
        self.leaders.scan(round, found).await
    }

    pub(super) fn bytes_held(&self) -> usize {
        let suspects: usize = self.suspects.keys().map(|name| SUSPECT_BYTES + name.len()).sum();
        suspects + self.leaders.bytes_held()
    }

    /// Finds new suspects among the deleted records, and examines the suspects.
    async fn read(&mut self, round: &Round<'_>) -> Result<()> {
        let ranges = round.scope.within(CATALOG_PREFIX);
        let Some(first) = ranges.first() else { return Ok(()) };
        let from_revision = match self.next_revision {
            Some(revision) => revision,
            None => history::revision_since(round.client, first, round.now_ms - millis(CRASH_MEMORY)).await?,
        };

        for keys in &ranges {
            for_each_deletion(round, keys, from_revision, |deletion| {
                if let Some(name) = round.election_of(&deletion.key) {
                    self.add_deletion(name, deletion);
                }
            })
            .await?;
        }
        self.next_revision = Some(round.revision + 1);
        self.examine_suspects(round).await
    }

    /// Reads the keys of the suspects that are new or may have changed, and those of a few others.
    async fn examine_suspects(&mut self, round: &Round<'_>) -> Result<()> {
        // The index may be older than a deletion, so a record alone clears no suspect.
        let is_recorded = |name: &str| {
            round.recipes.iter().any(|(recorded, kind)| *kind == RecipeKind::Election && recorded == name)
        };
        let mut suspects = Vec::from_iter(self.suspects.iter_mut());
        suspects.sort_by_key(|(_, suspect)| suspect.examined_at);

        let mut rechecks = 0;
        for (name, suspect) in suspects {
            // A lost election may have a leader again, and one without a leader may have lost its standby.
            let contradicts_index = suspect.loss.is_some() == is_recorded(name);
            let has_news = suspect.examined_at == 0 || contradicts_index;
            if !has_news {
                // These take turns, for the sake of candidates that write no record.
                rechecks += 1;
                if rechecks > RECHECKS_MAX {
                    continue;
                }
            }
            suspect.loss = last_candidate_lost(round, name, suspect).await?;
            suspect.examined_at = round.revision;
        }
        Ok(())
    }

    /// Makes an election a suspect after a crash has deleted its record, and clears it after an orderly end.
    fn add_deletion(&mut self, name: String, deletion: &KeyChange) {
        let failure = ending::failure_of_leader(deletion.previous.as_deref());
        if failure.is_none() && !deletion.revision_meta.is_expiry {
            self.suspects.remove(&name);
            return;
        }
        let crash = Departure::of(deletion);
        let leader = ending::leader_in(deletion.previous.as_deref());
        self.suspects.insert(name, Suspect { crash, failure, leader, examined_at: 0, loss: None });

        if self.suspects.len() > SUSPECTS_MAX
            && let Some((name, oldest)) =
                self.suspects.iter().min_by_key(|(_, suspect)| suspect.crash.revision)
        {
            let name = name.clone();
            // Forgetting a suspect that was examined and had no loss hides no problem.
            let was_cleared = oldest.examined_at > 0 && oldest.loss.is_none();
            if !was_cleared {
                self.forgotten_ms = self.forgotten_ms.max(oldest.crash.time_ms);
            }
            self.suspects.remove(&name);
        }
    }

    pub(super) fn evaluate(&self, notes: &Notes, now_ms: i64) -> Vec<Problem> {
        let kind = ProblemKind::ElectionWithoutCandidate;
        let mut found = Vec::new();
        for (name, suspect) in &self.suspects {
            let Some(Departure { revision, time_ms, ref expired_token, .. }) = suspect.loss else { continue };
            let subject = Subject::new(SubjectKind::Election, name);
            if has_lasted(time_ms, notes.threshold(&subject, kind), now_ms) {
                // The reason is that of the leader, and does not explain the later crash of a standby.
                let was_leader_last = revision == suspect.crash.revision;
                let leader = suspect.leader.as_ref().filter(|_| was_leader_last);
                let token = expired_token.as_deref();
                let cause = match suspect.failure.as_ref().filter(|_| was_leader_last) {
                    Some(reason) => format!("{} failed ({reason}).", with_process("Its last leader", leader)),
                    None => ending::describe_expiry(&with_process("Its last candidate", leader), token) + ".",
                };
                let problem = Problem::new(kind, subject, revision, time_ms, cause);
                found.push(problem.about_process(leader).with_expired_token(token));
            }
        }

        if is_remembered(self.forgotten_ms, now_ms) {
            let cause =
                format!("Only the last {SUSPECTS_MAX} elections whose leader has crashed are checked.");
            found.push(Problem::unchecked(cause));
        }
        found
    }
}

/// Returns the end of an election's last candidate, if there is none now and that one has crashed.
async fn last_candidate_lost(round: &Round<'_>, name: &str, suspect: &Suspect) -> Result<Option<Departure>> {
    let keys = Keys::prefix(format!("{name}/"));
    if round.client.get(Get::new(keys.clone()).count_only()).await?.count > 0 {
        return Ok(None);
    }

    // The key of a leader that crashes is deleted in the same revision as its record.
    let mut newest: Option<KeyChange> = None;
    for_each_deletion(round, &keys, suspect.crash.revision, |deletion| {
        if newest.as_ref().is_none_or(|known| known.revision < deletion.revision) {
            newest = Some(deletion.clone());
        }
    })
    .await?;

    let if_expired = |deletion: &KeyChange| deletion.revision_meta.is_expiry.then(|| Departure::of(deletion));
    Ok(match &newest {
        // Another candidate has outlasted the leader, so its end decides.
        Some(deletion) if deletion.revision > suspect.crash.revision => if_expired(deletion),
        // A leader whose work has failed resigns before its record ends.
        _ if suspect.failure.is_some() => Some(suspect.crash.clone()),
        _ => newest.as_ref().and_then(if_expired),
    })
}

/// Passes the last deletion of each missing key to `visit`, if it is at or after `from_revision`.
async fn for_each_deletion(
    round: &Round<'_>,
    keys: &Keys,
    from_revision: i64,
    mut visit: impl FnMut(&KeyChange),
) -> Result<()> {
    // The notes and the other records of a recipe share its folder, so the newest one isn't enough.
    let mut pages = Deletions::new(round.client, keys, from_revision);
    while let Some(deletions) = pages.next().await? {
        deletions.iter().for_each(&mut visit);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use folkmoot_client::unstable::RevisionMeta;

    use super::*;

    fn deletion(revision: i64, is_expiry: bool) -> KeyChange {
        KeyChange {
            key: "any".into(),
            revision,
            create_revision: 1,
            lease: 7,
            value: None,
            previous: None,
            is_truncated: false,
            revision_meta: RevisionMeta { time_ms: Some(1000), is_expiry, ..RevisionMeta::default() },
        }
    }

    fn kinds(elections: &Elections, now_ms: i64) -> Vec<ProblemKind> {
        elections.evaluate(&Notes::default(), now_ms).iter().map(|problem| problem.kind).collect()
    }

    #[test]
    fn a_confirmed_loss_is_a_problem_from_its_threshold_until_a_leader_leaves_in_order() {
        let mut elections = Elections::default();
        elections.add_deletion("report".into(), &deletion(5, true));
        assert_eq!(kinds(&elections, 11_000), []);

        for suspect in elections.suspects.values_mut() {
            suspect.loss = Some(suspect.crash.clone());
        }
        assert_eq!(kinds(&elections, 10_999), []);
        assert_eq!(kinds(&elections, 11_000), [ProblemKind::ElectionWithoutCandidate]);

        elections.add_deletion("report".into(), &deletion(9, false));
        assert_eq!(kinds(&elections, 11_000), []);
    }

    #[test]
    fn suspects_beyond_the_bound_are_forgotten_visibly() {
        let mut elections = Elections::default();
        for revision in 0..=SUSPECTS_MAX as i64 {
            elections.add_deletion(format!("e{revision}"), &deletion(revision, true));
        }
        assert!(elections.suspects.len() == SUSPECTS_MAX && !elections.suspects.contains_key("e0"));
        assert_eq!(kinds(&elections, 11_000), [ProblemKind::Unchecked]);
    }
}
