//! Selects the records of a range, and reads them into a [`Table`].

use std::fmt::Debug;
use std::sync::Arc;

use crate::client::Client;
use crate::error::{ErrorKind, Result};
use crate::kv::{Get, GetOptions, KeyValue, Keys, Txn};
use crate::pages::Pages;
use crate::table::Table;

/// Number of values in one response of a sparse selection. Each can be as large as a request.
const BATCH_VALUES: usize = 32;

/// The decision about one key with its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// A record. Its decoded form takes this many bytes more than its value.
    Keep { extra_bytes: usize },
    /// An invalid or oversized record, which is reported.
    Skip,
    /// A key of another program.
    Ignore,
}

/// Describes a range of independent records, of which a reader may miss some.
pub(crate) trait Selection: Debug + Send + Sync {
    /// Returns the length of the range's prefix. The folders directly below it share the reader's limit.
    fn prefix_bytes(&self) -> usize;

    fn judge(&self, kv: &KeyValue) -> Verdict;

    /// Returns whether the records lie among many unrelated keys, whose values should not be read.
    fn is_sparse(&self) -> bool {
        false
    }

    /// Returns whether a sparse selection needs the value of this key.
    fn accepts_key(&self, _key: &[u8]) -> bool {
        true
    }
}

/// Selects the keys below a prefix whose values have a limited size.
#[derive(Debug)]
pub(crate) struct SmallValues {
    pub prefix_bytes: usize,
    pub value_bytes_max: usize,
}

impl Selection for SmallValues {
    fn prefix_bytes(&self) -> usize {
        self.prefix_bytes
    }

    fn judge(&self, kv: &KeyValue) -> Verdict {
        if kv.value.len() <= self.value_bytes_max { Verdict::Keep { extra_bytes: 0 } } else { Verdict::Skip }
    }
}

/// Reads a range at a revision, or with 0 at the current one. Without a selection, all keys must fit.
pub(crate) async fn get(
    client: &Client,
    keys: &Keys,
    selection: Option<Arc<dyn Selection>>,
    revision: i64,
) -> Result<Table> {
    loop {
        match Box::pin(scan(client, keys.clone(), selection.clone(), revision)).await {
            Err(error) if revision == 0 && matches!(error.kind(), ErrorKind::Compacted { .. }) => {}
            outcome => return outcome,
        }
    }
}

async fn scan(
    client: &Client,
    keys: Keys,
    selection: Option<Arc<dyn Selection>>,
    revision: i64,
) -> Result<Table> {
    let sparse = selection.clone().filter(|selection| selection.is_sparse());
    let options = GetOptions { revision, keys_only: sparse.is_some(), ..GetOptions::default() };
    let mut pages = Pages::new(client, keys, options);
    let mut table = Table::new(selection, client.view_bytes_max()?);

    while let Some(page) = pages.next().await? {
        let Some(sparse) = &sparse else {
            page.kvs.iter().try_for_each(|kv| table.load(kv))?;
            continue;
        };
        let candidates: Vec<_> = page.kvs.iter().filter(|kv| sparse.accepts_key(&kv.key)).collect();
        for batch in candidates.chunks(BATCH_VALUES) {
            let txn = batch
                .iter()
                .map(|kv| Get::new(kv.key.clone()).at_revision(pages.revision()))
                .fold(Txn::new(), Txn::and_then);
            let response = client.commit(txn).await?;
            (0..batch.len()).filter_map(|at| response.get(at)?.first()).try_for_each(|kv| table.load(kv))?;
        }
    }
    table.revision = pages.revision();
    Ok(table)
}
