//! Links that are down, lag, or leave something out. Each link's leader reports its own status.

use std::collections::BTreeMap;
use std::time::Duration;

use folkmoot_client::Result;
use folkmoot_client::unstable::{GetOptions, Pages};
use folkmoot_link::{LINKS_PREFIX, Status};

use super::index::too_large;
use super::{Problem, ProblemKind, Round, has_lasted};
use crate::notes::Notes;
use crate::subject::{Subject, SubjectKind};

/// Most memory of all statuses.
const BYTES_MAX: usize = 4 << 20;
/// Memory of a status, without its texts.
const STATUS_BYTES: usize = 512;

/// The source of the problems of links.
#[derive(Default)]
pub(super) struct Links {
    /// By name, with the revision of each record. The status is `None` if it is damaged.
    statuses: BTreeMap<String, (i64, Option<Status>)>,
    bytes: usize,
}

impl Links {
    /// Updates the cached statuses, and adds the problems of links to `found`.
    pub(super) async fn scan(&mut self, round: &Round<'_>, found: &mut Vec<Problem>) -> Result<()> {
        if !round.is_unchanged {
            *self = Self::read(round).await?;
        }

        for (name, (revision, status)) in &self.statuses {
            let subject = Subject::new(SubjectKind::Link, name);
            match status {
                Some(status) => {
                    found.extend(problems(&subject, status, *revision, round.notes, round.now_ms))
                }
                None => {
                    let cause = "Its status can't be decoded. A running link replaces it.";
                    found.push(Problem::new(ProblemKind::DamagedRecord, subject, *revision, None, cause));
                }
            }
        }
        Ok(())
    }

    async fn read(round: &Round<'_>) -> Result<Self> {
        let mut links = Self::default();
        for keys in round.scope.within(LINKS_PREFIX) {
            let mut pages = Pages::new(round.client, keys, GetOptions::default());
            while let Some(page) = pages.next().await? {
                for kv in &page.kvs {
                    let Some(name) = Status::name_of(&kv.key) else { continue };
                    let status = Status::read(kv);
                    links.bytes += STATUS_BYTES + status.as_ref().map_or(0, |_| kv.value.len());
                    links.statuses.insert(name.to_owned(), (kv.mod_revision, status));
                }
                if links.bytes > BYTES_MAX {
                    return Err(too_large(BYTES_MAX));
                }
            }
        }
        Ok(links)
    }

    /// Returns how far each link is behind its source.
    pub(super) fn lags(&self, now_ms: i64) -> BTreeMap<String, Duration> {
        let readable = self.statuses.iter().filter_map(|(name, (_, status))| Some((name, status.as_ref()?)));
        readable.map(|(name, status)| (name.clone(), status.lag(now_ms))).collect()
    }

    pub(super) fn bytes_held(&self) -> usize {
        self.bytes
    }
}

/// Returns the problems of a link whose status was written at `revision`.
fn problems(subject: &Subject, status: &Status, revision: i64, notes: &Notes, now_ms: i64) -> Vec<Problem> {
    let problem = |kind, revision, since_ms, cause: String| {
        let leader = Some(status.leader.as_str()).filter(|leader| !leader.is_empty());
        Problem::new(kind, subject.clone(), revision, Some(since_ms), cause).about_instance(leader)
    };
    let threshold = |kind| notes.threshold(subject, kind);

    if status.is_silent(now_ms)
        && has_lasted(Some(status.reported_ms), threshold(ProblemKind::LinkDown), now_ms)
    {
        let cause =
            format!("No replica reports, so {} isn't copied to {}.", status.source, status.destination);
        return vec![problem(ProblemKind::LinkDown, revision, status.reported_ms, cause)];
    }

    let mut found = Vec::new();
    // Both times are from the link's own clock.
    let is_far_behind =
        has_lasted(Some(status.synced_ms), threshold(ProblemKind::LinkLags), status.reported_ms);
    if status.lag_revision != 0 && is_far_behind {
        let cause = match &status.failure {
            Some(failure) => format!("It {failure}"),
            None => format!("It reads {} or writes {} too slowly.", status.source, status.destination),
        };
        found.push(problem(ProblemKind::LinkLags, status.lag_revision, status.synced_ms, cause));
    }
    if let Some(omission) = &status.omission
        && has_lasted(Some(omission.since_ms), threshold(ProblemKind::LinkIncomplete), now_ms)
    {
        let cause = format!("It leaves out {}, such as {}", omission.count, omission.example);
        found.push(problem(ProblemKind::LinkIncomplete, omission.revision, omission.since_ms, cause));
    }
    found
}

#[cfg(test)]
mod tests {
    use folkmoot_link::Omission;

    use super::*;

    fn kinds(status: &Status, now_ms: i64) -> Vec<ProblemKind> {
        let found = problems(&Subject::new(SubjectKind::Link, "west"), status, 9, &Notes::default(), now_ms);
        found.iter().map(|problem| problem.kind).collect()
    }

    #[test]
    fn a_silent_link_is_down_and_a_reporting_one_lags() {
        let healthy = Status { reported_ms: 100_000, synced_ms: 98_000, ..Status::default() };
        assert_eq!(kinds(&healthy, 159_999), []);
        assert_eq!(kinds(&healthy, 160_000), [ProblemKind::LinkDown]);

        let omission = Some(Omission { count: 1, ..Omission::default() });
        let troubled = Status { synced_ms: 40_000, lag_revision: 5, omission, ..healthy };
        assert_eq!(kinds(&troubled, 100_000), [ProblemKind::LinkLags, ProblemKind::LinkIncomplete]);
        assert_eq!(kinds(&troubled, 160_000), [ProblemKind::LinkDown]);
    }
}
