//! Finds the place at the destination where this cluster's backups continue.

use folkmoot_core::env::WriteBatch;
use folkmoot_storage::archive::RowSource;

use crate::backup::catalogue::consent;
use crate::backup::{History, Object, Result, Target, capture};
use crate::config::Backups;

/// A backup from further in the future was written under a wrong clock, and does not postpone the next one.
const CLOCK_SKEW_MS: i64 = 60_000;

/// The end of the backups at the destination, as far as this leader has listed or written them.
pub(super) struct Cursor {
    /// Name and marks, without objects.
    pub history: History,
    /// The state that the next change file continues, unless only a full backup can follow.
    pub last: Option<Object>,
    /// The full backup that the change files need.
    pub base: Option<Object>,
    /// Leases and users in that state, if this leader has read them.
    pub tables: Option<WriteBatch>,
    /// The newest state that can be restored, with the last time at which it is known to have been current.
    pub restorable: Option<Object>,
    /// Time of the newest full backup.
    pub full_ms: i64,
    /// The newest history that supersedes this one.
    pub successor: Option<Successor>,
}

/// A history that supersedes the cluster's own.
pub(super) struct Successor {
    pub name: String,
    /// Its cluster and revisions, by which an operator tells which side has the right data.
    pub summary: String,
}

impl Cursor {
    /// Finds the end of this cluster's history in a listing, or begins a new history. `previous` names the history of
    /// this member's previous round.
    pub(super) fn find(
        listing: Vec<History>,
        previous: &str,
        settings: &Backups,
        marks: &[u64],
        view: &dyn RowSource,
        now_ms: i64,
        fingerprint: impl Fn(i64) -> Result<u64>,
    ) -> Result<Self> {
        let applied = view.applied()?;

        // Backups are ahead of a cluster whose disks were put back to an earlier state. It must not expire them.
        let is_ahead =
            |object: &Object| object.point.index > applied.index.0 || object.revision > applied.revision;
        let candidates =
            listing.iter().filter(|history| history.has_mark(marks) && !history.objects.iter().any(is_ahead));
        // Such a cluster can catch up with other writes. It then has another row at the last saved revision.
        let has_diverged = |last: &Object| {
            let differs = |own_fingerprint| capture::rows_differ(own_fingerprint, last.point.fingerprint);
            last.revision > applied.compact_revision && fingerprint(last.revision).is_ok_and(differs)
        };
        let candidates = candidates.filter(|history| !history.objects.last().is_some_and(has_diverged));

        // A copy of a data directory has the same marks, and writes a history of its own. Its position can overtake
        // that of the original, so rank by the name of the last round's history, then content, and position last.
        let own_history = candidates.max_by_key(|history| {
            let last = history.objects.last();
            let has_last_write =
                last.is_some_and(|last| fingerprint(last.revision).ok() == Some(last.point.fingerprint));
            (history.name == previous, has_last_write, last.map(|last| last.point.index))
        });
        let mut history = own_history.cloned().unwrap_or_else(|| History::new(now_ms, rand::random()));

        // A bump compacts the store, so all revisions since a recovery are above the compacted one.
        let first_revision = applied.compact_revision.max(0);
        // The cluster may lack the writes of other histories above `start`. After a forced start that saw no backups,
        // that is the revision before the bump, which must not hide that the member was behind.
        let start = capture::unchecked_revision(view)?.unwrap_or(first_revision);
        let others = || listing.iter().filter(|other| other.name != previous);
        // A new history records that it may lack the writes of others, unless the operator has abandoned those.
        if own_history.is_none() && others().any(|other| other.exceeds(start)) {
            let is_abandoned = consent(others()).is_some_and(|value| value == settings.abandoned_history);
            history.behind = (!is_abandoned).then_some(start);
        }
        if own_history.is_none() && others().any(|other| other.exceeds(first_revision)) {
            tracing::warn!(
                "this cluster did not start above the revisions at --backup-to, so fencing tokens may repeat: to avoid \
                 that, restore from that URL, or with a larger --bump-revision"
            );
        }

        let successor = newest_successor(&history, &listing);
        let chain = history.chain(Target::Newest).unwrap_or_default();
        // Change files continue the chain only if this store has the same row at its end, and uses the same key.
        let last = match chain.last().copied() {
            Some(last) if fingerprint(last.revision)? == last.point.fingerprint => Some(last),
            _ => None,
        };

        let restorable = history.newest_restorable();
        let full_ms = newest_full_ms(&history, now_ms);
        history.objects = Vec::new();
        Ok(Self { history, last, base: chain.first().copied(), tables: None, restorable, full_ms, successor })
    }
}

/// Returns the time of the newest full backup; 0 for none.
pub(super) fn newest_full_ms(history: &History, now_ms: i64) -> i64 {
    let times = history.objects.iter().filter(|object| object.is_full()).map(|full| full.time_ms);
    // A backup from the future was written under a wrong clock, and must not postpone the next one.
    times.filter(|time_ms| *time_ms <= now_ms + CLOCK_SKEW_MS).max().unwrap_or(0)
}

pub(super) fn newest_successor(history: &History, listing: &[History]) -> Option<Successor> {
    let newest = history.successors(listing).pop()?;
    Some(Successor { name: newest.name.clone(), summary: newest.summary() })
}
