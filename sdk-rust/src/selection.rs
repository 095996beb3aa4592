//! Reads of a few keys that lie among many unrelated ones.

use std::fmt::Debug;

use crate::client::Client;
use crate::error::{ErrorKind, Result};
use crate::kv::{Get, KeyValue, Keys, Txn};

/// Number of keys, without values, in one response.
const PAGE_KEYS: i64 = 5000;
/// Number of values in one response. Each can be as large as a request.
const BATCH_VALUES: usize = 32;

/// Selects some keys of a range.
pub(crate) trait Selection: Debug + Send + Sync {
    /// Returns whether the value of this key must be read.
    fn accepts_key(&self, key: &[u8]) -> bool;

    /// Returns whether this key is selected while it has this value.
    fn accepts(&self, kv: &KeyValue) -> bool;
}

/// Returns the current revision, and the selected keys of a range at that revision. `None` selects all keys.
pub(crate) async fn get(
    client: &Client,
    keys: &Keys,
    selection: Option<&dyn Selection>,
) -> Result<(i64, Vec<KeyValue>)> {
    let Some(selection) = selection else {
        return client.get(keys.clone()).await.map(|response| (response.header.revision, response.kvs));
    };
    loop {
        match Box::pin(scan(client, keys.clone(), selection)).await {
            Err(error) if matches!(error.kind(), ErrorKind::Compacted { .. }) => {}
            outcome => return outcome,
        }
    }
}

async fn scan(client: &Client, mut keys: Keys, selection: &dyn Selection) -> Result<(i64, Vec<KeyValue>)> {
    let (mut revision, mut selected) = (0, Vec::new());
    loop {
        let page =
            client.get(Get::new(keys.clone()).keys_only().limit(PAGE_KEYS).at_revision(revision)).await?;
        if revision == 0 {
            revision = page.header.revision;
        }
        let candidates: Vec<_> = page.kvs.iter().filter(|kv| selection.accepts_key(&kv.key)).collect();
        for batch in candidates.chunks(BATCH_VALUES) {
            let txn = batch
                .iter()
                .map(|kv| Get::new(kv.key.clone()).at_revision(revision))
                .fold(Txn::new(), Txn::and_then);
            let response = client.commit(txn).await?;
            let kvs = (0..batch.len()).filter_map(|at| response.get(at)?.first());
            selected.extend(kvs.filter(|kv| selection.accepts(kv)).map(KeyValue::detached));
        }
        let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok((revision, selected)) };
        keys.key = [&last.key[..], b"\0"].concat().into();
    }
}
