//! The cache behind the sources of jobs, releases, locks, shards and queues.
//!
//! A round has three steps. [`Tracked::refresh`] reads the summaries of the subjects that have changed. The source then
//! looks up times in the history, but only for its suspects. Last, it evaluates all subjects by the current time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use folkmoot_admin::history::{self, Deletions};
use folkmoot_client::unstable::state::{KeyAt, RecipeState};
use folkmoot_client::unstable::{ChangeCursor, KeyChange, limit_reads};
use folkmoot_client::{Client, Error, ErrorKind, Keys, RecipeKind, Result, Txn};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use super::{Problem, ProblemKind, Round, is_outage};
use crate::subject::{Subject, SubjectKind};

/// Most subjects of one kind.
pub(super) const SUBJECTS_MAX: usize = 10_000;
/// Most bytes of the keys and texts of one summary, and of all summaries of one kind.
const STATE_BYTES_MAX: usize = 16 << 10;
const SOURCE_BYTES_MAX: usize = 16 << 20;
/// Estimate for the texts that a lookup finds, and for the entry of a map.
const LOOKUP_BYTES: usize = 512;

/// Subjects in one transaction. Each has at most 4 reads, and a store allows 128 operations by default.
const BATCH_SUBJECTS: usize = 32;
/// Most bytes of one response: about 15,000 reports of readers.
const RESPONSE_BYTES_MAX: usize = 8 << 20;
const LOOKUPS_AT_ONCE: usize = 8;
/// After more revisions, reading all subjects costs the store less than searching its history.
const SEARCHED_REVISIONS_MAX: i64 = 10_000;
/// Most pages of one search in the history.
const PAGES_MAX: usize = 16;

/// The subjects of one kind. `S` is their summary, and `H` the result of a lookup in the history.
pub(super) struct Tracked<S, H> {
    entries: BTreeMap<String, Entry<S, H>>,
    /// All entries include the changes up to this revision; 0 before the first round.
    revision: i64,
}

impl<S, H> Default for Tracked<S, H> {
    fn default() -> Self {
        Self { entries: BTreeMap::new(), revision: 0 }
    }
}

/// A subject whose keys were read.
pub(super) struct Entry<S, H> {
    pub subject: Subject,
    pub state: S,
    /// Revision at which `state` was read.
    pub revision: i64,
    /// `None` until a lookup, and again after each change of the subject.
    pub history: Option<H>,
    /// It outlasts changes of the subject.
    pub stopwatch: Stopwatch,
    /// The reason for which the subject could not be read in this round.
    fault: Option<String>,
}

impl<S, H> Entry<S, H> {
    /// Stores the outcome of a lookup. Fails if the store is unavailable.
    pub fn set_history(&mut self, outcome: Result<H>) -> Result<()> {
        match outcome {
            Ok(history) => self.history = Some(history),
            Err(error) => self.fault = Some(fault(error)?),
        }
        Ok(())
    }
}

impl<S: RecipeState + Default, H> Tracked<S, H> {
    /// Makes the entries those of `names`, and reads the ones that are new, have changed, or could not be read.
    pub async fn refresh(
        &mut self,
        round: &Round<'_>,
        kind: SubjectKind,
        mut names: BTreeSet<String>,
        found: &mut Vec<Problem>,
    ) -> Result<()> {
        if let Some(first_omitted) = names.iter().nth(SUBJECTS_MAX).cloned() {
            names.split_off(&first_omitted);
            let cause = format!("Only the first {SUBJECTS_MAX} subjects of this kind are checked.");
            let subject = Subject::new(kind, first_omitted);
            found.push(Problem::new(ProblemKind::Unchecked, subject, 0, None, cause));
        }
        self.entries.retain(|name, _| names.contains(name));

        let mut stale = self.changed_names(round).await?;
        for name in names {
            if self.entries.get(&name).is_none_or(|entry| entry.fault.is_some()) {
                stale.insert(name);
            }
        }

        self.read(round.client, kind, &Vec::from_iter(stale)).await?;
        self.revision = round.revision;
        Ok(())
    }

    /// Returns the names of the entries whose keys may have changed since the previous round.
    async fn changed_names(&self, round: &Round<'_>) -> Result<BTreeSet<String>> {
        if round.is_quiet_since(self.revision) {
            return Ok(BTreeSet::new());
        }

        let prefixes = self.entries.iter().filter_map(|(name, entry)| Some((entry.subject.prefix()?, name)));
        let names: BTreeMap<_, _> = prefixes.collect();
        let ranges: Vec<_> = names.keys().map(Keys::prefix).collect();
        let Some(keys) = changed_keys(round.client, &ranges, self.revision, round.revision).await? else {
            return Ok(self.entries.keys().cloned().collect());
        };

        // One subject may lie below another, so each folder of a key counts.
        let mut changed = BTreeSet::new();
        for key in keys {
            let key = String::from_utf8_lossy(&key);
            let owners = key.match_indices('/').filter_map(|(slash, _)| names.get(&key[..=slash]));
            changed.extend(owners.map(|name| name.to_string()));
        }
        Ok(changed)
    }

    /// Reads subjects in batches. A batch that fails is split, until the subject at fault stands alone.
    async fn read(&mut self, client: &Client, kind: SubjectKind, names: &[String]) -> Result<()> {
        let mut bytes: usize = self.entries.values().map(|entry| entry.state.heap_bytes()).sum();
        let mut batch_max = BATCH_SUBJECTS;
        // A stack, so the first part of a split batch is pushed last.
        let mut pending = vec![names];

        while let Some(batch) = pending.pop() {
            if batch.len() > batch_max {
                let (first, rest) = batch.split_at(batch_max);
                pending.extend([rest, first]);
                continue;
            }

            match read_batch::<S>(client, batch).await {
                Ok((states, revision)) => {
                    for (name, state) in batch.iter().zip(states) {
                        self.store(kind, name, Ok(state), revision, &mut bytes);
                    }
                }
                Err(error) if batch.len() == 1 => {
                    self.store(kind, &batch[0], Err(fault(error)?), 0, &mut bytes)
                }
                Err(error) if is_outage(&error) => return Err(error),
                Err(error) => {
                    let (first, rest) = batch.split_at(batch.len() / 2);
                    // The store's limit also applies to all later batches.
                    if error.kind() == ErrorKind::TooManyOps {
                        batch_max = first.len();
                    }
                    pending.extend([rest, first]);
                }
            }
        }
        Ok(())
    }

    /// Replaces the summary of a subject. `bytes` is the size of all summaries.
    fn store(
        &mut self,
        kind: SubjectKind,
        name: &str,
        state: Result<S, String>,
        revision: i64,
        bytes: &mut usize,
    ) {
        let entry = self.entries.entry(name.to_owned()).or_insert_with(|| Entry {
            subject: Subject::new(kind, name),
            state: S::default(),
            revision,
            history: None,
            stopwatch: Stopwatch::default(),
            fault: None,
        });
        *bytes -= entry.state.heap_bytes();

        let bytes_max = STATE_BYTES_MAX.min(SOURCE_BYTES_MAX.saturating_sub(*bytes));
        entry.fault = match &state {
            Ok(state) if state.heap_bytes() > bytes_max => Some("its keys are too large".to_owned()),
            Ok(_) => None,
            Err(fault) => Some(fault.clone()),
        };
        entry.state = state.ok().filter(|_| entry.fault.is_none()).unwrap_or_default();
        entry.revision = revision;
        entry.history = None;
        *bytes += entry.state.heap_bytes();
    }

    /// Returns the subjects that could be read.
    pub fn readable(&mut self) -> impl Iterator<Item = &mut Entry<S, H>> {
        self.entries.values_mut().filter(|entry| entry.fault.is_none())
    }

    /// Reports the subjects that could not be read, and the damaged records.
    pub fn report_faults(&self, found: &mut Vec<Problem>) {
        for Entry { subject, state, fault, .. } in self.entries.values() {
            if let Some(fault) = fault {
                let cause = format!("It cannot be checked: {fault}");
                found.push(Problem::new(ProblemKind::Unchecked, subject.clone(), 0, None, cause));
            }
            if let Some(KeyAt { key, revision }) = state.damage() {
                let cause = format!("The key {:?} holds no valid record.", String::from_utf8_lossy(key));
                found.push(Problem::new(ProblemKind::DamagedRecord, subject.clone(), *revision, None, cause));
            }
        }
    }

    pub fn bytes_held(&self) -> usize {
        let fixed_bytes = size_of::<Entry<S, H>>() + LOOKUP_BYTES;
        // The name is both the key of the map and a part of the subject.
        self.entries.iter().map(|(name, entry)| fixed_bytes + 2 * name.len() + entry.state.heap_bytes()).sum()
    }
}

/// Reads subjects in one transaction, and returns their summaries and its revision.
async fn read_batch<S: RecipeState>(client: &Client, names: &[String]) -> Result<(Vec<S>, i64)> {
    if names.is_empty() {
        return Ok((Vec::new(), 0));
    }

    let mut txn = Txn::new();
    let mut counts = Vec::new();
    for name in names {
        let reads = S::reads(name)?;
        counts.push(reads.len());
        txn = reads.into_iter().fold(txn, Txn::and_then);
    }
    let response = limit_reads(RESPONSE_BYTES_MAX, client.commit(txn)).await?;

    let mut ranges = (0..response.responses.len()).filter_map(|index| response.get(index));
    let mut states = Vec::new();
    for (name, count) in names.iter().zip(counts) {
        let own_ranges: Vec<_> = ranges.by_ref().take(count).collect();
        states.push(S::parse(name, &own_ranges)?);
    }
    Ok((states, response.header.revision))
}

/// Returns the text of an error that concerns one subject, and passes on any other.
fn fault(error: Error) -> Result<String> {
    if is_outage(&error) { Err(error) } else { Ok(error.message().to_owned()) }
}

/// Returns the names of the recorded recipes of one kind.
pub(super) fn recorded(round: &Round<'_>, kind: RecipeKind) -> BTreeSet<String> {
    round.recipes.iter().filter(|(_, recorded)| *recorded == kind).map(|(name, _)| name.clone()).collect()
}

/// Runs lookups, a few at a time.
pub(super) async fn run_lookups<F: Future<Output = Result<()>>>(lookups: Vec<F>) -> Result<()> {
    let mut running = FuturesUnordered::new();
    for lookup in lookups {
        if running.len() >= LOOKUPS_AT_ONCE {
            running.next().await.transpose()?;
        }
        running.push(lookup);
    }

    while let Some(outcome) = running.next().await {
        outcome?;
    }
    Ok(())
}

/// Returns the keys in `ranges` that have changed after the revision `after`, at least up to `current`. Returns `None`
/// if the history does not show them, or only at a high cost.
pub(super) async fn changed_keys(
    client: &Client,
    ranges: &[Keys],
    after: i64,
    current: i64,
) -> Result<Option<BTreeSet<Bytes>>> {
    let mut keys = BTreeSet::new();
    if ranges.is_empty() || current == after {
        return Ok(Some(keys));
    }

    let is_first_round = after == 0;
    let is_restored = current < after;
    if is_first_round || is_restored || current - after > SEARCHED_REVISIONS_MAX {
        return Ok(None);
    }

    // Only the keys are needed.
    let value_bytes_max = 1;
    let mut key_bytes = 0;
    let mut from = ChangeCursor::from(after + 1);
    for _ in 0..PAGES_MAX {
        let page = match client.changes(ranges, from, value_bytes_max).await {
            Ok(page) if page.compact_revision < from.revision => page,
            Err(error) if is_outage(&error) => return Err(error),
            // The store is etcd, or a compaction has removed changes.
            _ => return Ok(None),
        };

        key_bytes += page.changes.iter().map(|change| change.key.len()).sum::<usize>();
        if key_bytes > RESPONSE_BYTES_MAX {
            return Ok(None);
        }
        keys.extend(page.changes.iter().map(|change| Bytes::copy_from_slice(&change.key)));
        if !page.more {
            return Ok(Some(keys));
        }
        from = page.next;
    }
    Ok(None)
}

/// Passes `visit` the last deletion of each key in `keys` that no longer exists, from a revision on. Passes none on
/// etcd. With `only_newest`, it may omit all but the newest one. It stops after [`PAGES_MAX`] pages.
pub(super) async fn visit_deletions(
    client: &Client,
    keys: Keys,
    from_revision: i64,
    only_newest: bool,
    mut visit: impl FnMut(KeyChange),
) -> Result<()> {
    let mut pages = Deletions::new(client, &keys, from_revision).newest_per_folder(only_newest);
    for _ in 0..PAGES_MAX {
        match pages.next().await {
            Ok(Some(deletions)) => deletions.into_iter().for_each(&mut visit),
            Err(error) if !error.is_unsupported_by_store() => return Err(error),
            _ => break,
        }
    }
    Ok(())
}

/// The deletion of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Departure {
    pub revision: i64,
    pub time_ms: Option<i64>,
    pub is_expiry: bool,
    pub expired_token: Option<String>,
}

impl Departure {
    pub fn of(deletion: &KeyChange) -> Self {
        Self {
            revision: deletion.revision,
            time_ms: deletion.revision_meta.time_ms,
            is_expiry: deletion.revision_meta.is_expiry,
            expired_token: deletion.revision_meta.expired_token.clone(),
        }
    }

    /// Returns the newest deletion in `keys` from a revision on; `None` on etcd, and after a compaction.
    pub async fn newest(client: &Client, keys: Keys, from_revision: i64) -> Result<Option<Self>> {
        let mut newest: Option<Self> = None;
        let visit = |deletion: KeyChange| newest = newest.take().max(Some(Self::of(&deletion)));
        let only_newest = true;
        visit_deletions(client, keys, from_revision, only_newest, visit).await?;
        Ok(newest)
    }
}

/// Returns the time of a change; `None` without one, and on etcd.
pub(super) async fn time_of(client: &Client, change: Option<&KeyAt>) -> Result<Option<i64>> {
    let Some(change) = change else { return Ok(None) };
    Ok(history::revision_meta(client, &change.key, change.revision).await?.and_then(|meta| meta.time_ms))
}

/// Measures for how long a scan has seen the same condition. It stands in for times that the store does not have.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Stopwatch {
    /// Identifies the condition, usually by a revision. Another number restarts the measurement.
    condition: Option<i64>,
    /// Time of the first round with it.
    pub first_seen_ms: i64,
    /// Time of the last round before it; `None` if the first round has found it.
    pub absent_ms: Option<i64>,
    last_round_ms: Option<i64>,
}

impl Stopwatch {
    /// Notes the condition that a round has found, or that it has found none.
    pub fn observe(&mut self, condition: Option<i64>, now_ms: i64) {
        if self.condition != condition || self.last_round_ms.is_none() {
            self.condition = condition;
            self.first_seen_ms = now_ms;
            self.absent_ms = self.last_round_ms;
        }
        self.last_round_ms = Some(now_ms);
    }

    /// Returns the start of the condition, if the scan has seen it begin.
    pub fn start_ms(&self) -> Option<i64> {
        self.absent_ms.map(|_| self.first_seen_ms)
    }
}

/// Returns whether `threshold` has passed since a time. Unlike [`super::has_lasted`], it takes a time in the future as
/// it is.
pub(super) fn has_elapsed(since_ms: i64, now_ms: i64, threshold: Duration) -> bool {
    let age_ms = u128::try_from(now_ms.saturating_sub(since_ms));
    threshold.is_zero() || age_ms.is_ok_and(|age_ms| age_ms >= threshold.as_millis())
}

/// Returns a number with its noun, such as `2 readers`.
pub(super) fn counted(count: u64, noun: &str) -> String {
    let ending = if count == 1 { "" } else { "s" };
    format!("{count} {noun}{ending}")
}

#[cfg(test)]
impl<S: RecipeState + Default, H> Tracked<S, H> {
    /// Creates a cache with one subject. A round at revision 0 does not read it again.
    pub fn with(kind: SubjectKind, name: &str, state: S) -> Self {
        let mut tracked = Self::default();
        let mut bytes = 0;
        tracked.store(kind, name, Ok(state), tracked.revision, &mut bytes);
        tracked
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stopwatch_has_a_start_only_for_a_condition_that_it_has_seen_begin() {
        let mut stopwatch = Stopwatch::default();
        let rounds = [
            (Some(1), 10, None),
            (Some(1), 10, None),
            (Some(2), 30, Some(30)),
            (Some(2), 30, Some(30)),
            (None, 50, Some(50)),
            (Some(2), 60, Some(60)),
        ];
        for (round, (condition, first_seen_ms, start_ms)) in (1..).zip(rounds) {
            stopwatch.observe(condition, round * 10);
            assert_eq!((stopwatch.first_seen_ms, stopwatch.start_ms()), (first_seen_ms, start_ms), "{round}");
        }
    }

    #[test]
    fn no_stored_time_overflows_an_age() {
        assert!(has_elapsed(i64::MIN, 1, Duration::from_secs(1)));
        assert!(!has_elapsed(i64::MAX, 1, Duration::from_secs(1)));
        assert!(!has_elapsed(i64::MIN, i64::MAX, Duration::MAX));
    }
}
