//! Tests whether the store still has the cached records of a service, without reading them.

use folkmoot_client::unstable::PrefixView;
use folkmoot_client::{Client, Compare, Get, Is, KeyValue, Keys, Result, Txn};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The number of records with a prefix, and the newest of them.
///
/// A revision alone would not do: a restored store can keep its cluster id, and reach that revision with other changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    count: i64,
    key: String,
    pub revision: i64,
    /// Of the value and the lease.
    hash: u64,
}

impl Checkpoint {
    fn new(newest: &KeyValue, count: i64) -> Self {
        let hash = xxh3_64_with_seed(&newest.value, newest.lease.unsigned_abs());
        Self { count, key: newest.key_text().into_owned(), revision: newest.mod_revision, hash }
    }

    /// Returns `None` without records, or if some were skipped: the store counts those too.
    pub fn of(keys: &PrefixView) -> Option<Self> {
        let newest = keys.values().max_by_key(|kv| kv.mod_revision)?;
        (keys.skipped() == 0).then(|| Self::new(newest, keys.values().count() as i64))
    }

    /// Returns the revision of the store if `keys` have had no put and no deletion since this checkpoint.
    pub async fn confirm(&self, client: &Client, keys: Keys) -> Result<Option<i64>> {
        let has_no_put = Compare::mod_revision(keys.clone(), Is::Less, self.revision.saturating_add(1));
        let txn =
            Txn::new().when(has_no_put).and_then(Get::new(&self.key)).and_then(Get::new(keys).count_only());
        let response = client.commit(txn).await?;

        let stored = || Some(Self::new(response.get(0)?.first()?, response.get(1)?.count));
        Ok((stored().as_ref() == Some(self)).then_some(response.header.revision))
    }
}
