//! Reads the few facts that an event needs, and that its own revision lacks.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use folkmoot_client::unstable::KeyChange;
use folkmoot_client::unstable::decode::{JobKey, candidate_key};
use folkmoot_client::{Client, Get, KeyValue, Result};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::event::detail;
use super::jobs;
use super::selection::Selection;
use crate::subject::SubjectKind;

const CONCURRENT_READS: usize = 32;

/// A key and a revision.
pub(super) type KeyAt = (Bytes, i64);

/// The facts for a page of changes.
#[derive(Debug, Default)]
pub(super) struct Lookups {
    /// The values of the candidates that become leaders.
    pub candidates: HashMap<KeyAt, String>,
    /// The records of the runs that their replicas gave up in an orderly stop.
    pub stopped_runs: HashSet<KeyAt>,
}

impl Lookups {
    /// Never fails, because no event depends on it: a leader is then named by its lease, and a stop counts as a crash.
    pub async fn read(client: &Client, selection: &Selection, changes: &[KeyChange]) -> Self {
        let mut candidates = Vec::new();
        let mut records = Vec::new();
        for changes in changes.chunk_by(|one, other| one.revision == other.revision) {
            let changed_jobs = jobs::with_changed_record(changes);
            for change in changes {
                let job_key = str::from_utf8(&change.key).ok().and_then(JobKey::parse);
                if change.value.is_some() {
                    // The record of an election has only the leader's lease. Its name is in the candidate's key.
                    let election =
                        selection.recipe(&change.key).filter(|recipe| recipe.kind == SubjectKind::Election);
                    let key = election.map(|election| candidate_key(&election.name, change.lease));
                    candidates.extend(key.map(|key| (key, change.revision)));
                } else if let Some((job, JobKey::Runner)) = job_key
                    && !changed_jobs.contains(job)
                    && selection.scope.covers(&JobKey::last(job))
                {
                    // The claim has ended without a result. Only the record distinguishes a stop from a crash.
                    records.push((JobKey::last(job).into(), change.revision));
                }
            }
        }

        let records = read_all(client, records, |kv| JobKey::is_stopped(&kv.value)).await.unwrap_or_default();
        let stopped_runs =
            records.into_iter().filter_map(|(key, is_stopped)| is_stopped.then_some(key)).collect();
        let candidates = read_candidates(client, candidates).await.unwrap_or_default();
        Self { candidates, stopped_runs }
    }
}

/// Returns the shortened values of the candidates that exist.
pub(super) async fn read_candidates(client: &Client, keys: Vec<KeyAt>) -> Result<HashMap<KeyAt, String>> {
    read_all(client, keys, |kv| detail(&String::from_utf8_lossy(&kv.value))).await
}

/// Returns the leases of the keys that exist.
pub(super) async fn read_leases(client: &Client, keys: Vec<KeyAt>) -> Result<HashMap<KeyAt, i64>> {
    read_all(client, keys, |kv| kv.lease).await
}

/// Returns the keys that exist, each with the result of `decode`.
async fn read_all<T>(
    client: &Client,
    keys: Vec<KeyAt>,
    decode: fn(&KeyValue) -> T,
) -> Result<HashMap<KeyAt, T>> {
    let mut reads = Vec::new();
    for key in keys {
        reads.push(read_one(client, key, decode));
    }
    let found: Vec<_> = stream::iter(reads).buffered(CONCURRENT_READS).try_collect().await?;
    Ok(found.into_iter().flatten().collect())
}

async fn read_one<T>(client: &Client, at: KeyAt, decode: fn(&KeyValue) -> T) -> Result<Option<(KeyAt, T)>> {
    let (key, revision) = at.clone();
    let response = client.get(Get::new(key).at_revision(revision)).await?;
    Ok(response.first().map(|kv| (at, decode(kv))))
}
