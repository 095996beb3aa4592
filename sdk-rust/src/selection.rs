//! Selects the records of a range, and reads them into a [`Table`].

use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;

use crate::client::Client;
use crate::error::{ErrorKind, Result};
use crate::kv::{Get, GetOptions, KeyValue, Keys, Txn};
use crate::pages::Pages;
use crate::table::Table;

/// Number of values in one response of a sparse selection. Each can be as large as a request.
const BATCH_VALUES: usize = 32;
/// Number of puts in one request for their writers.
const BATCH_PUTS: usize = 1000;
/// Such a request ends with the key that reaches this size. A store accepts 512 KiB more than its largest put.
const BATCH_KEY_BYTES: usize = 128 << 10;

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
    let mut pages = Pages::new(client, keys.clone(), options);
    let mut table = Table::new(selection, client.view_bytes_max()?);

    while let Some(page) = pages.next().await? {
        let Some(sparse) = &sparse else {
            load(client, &keys, &mut table, &page.kvs).await?;
            continue;
        };
        let candidates: Vec<_> = page.kvs.iter().filter(|kv| sparse.accepts_key(&kv.key)).collect();
        for batch in candidates.chunks(BATCH_VALUES) {
            let txn = batch
                .iter()
                .map(|kv| Get::new(kv.key.clone()).at_revision(pages.revision()))
                .fold(Txn::new(), Txn::and_then);
            let response = client.commit(txn).await?;
            let kvs: Vec<_> = (0..batch.len()).filter_map(|at| response.get(at)?.first().cloned()).collect();
            load(client, &keys, &mut table, &kvs).await?;
        }
    }
    table.revision = pages.revision();
    Ok(table)
}

async fn load(client: &Client, keys: &Keys, table: &mut Table, kvs: &[KeyValue]) -> Result<()> {
    kvs.iter().try_for_each(|kv| table.load(kv))?;
    find_writers(client, keys, table).await?;
    table.displace();
    Ok(())
}

/// Gives a table that is too full the writers of its records, which lie in `keys`. A cancelled call keeps its progress.
pub(crate) async fn find_writers(client: &Client, keys: &Keys, table: &mut Table) -> Result<()> {
    // One user has written all keys of a revision.
    let revisions: Vec<_> = table.keys_without_writer().into_iter().collect();
    let mut rest = &revisions[..];
    while !rest.is_empty() {
        let puts = first_batch(rest);
        let mut users = Box::pin(client.writers(keys, &puts)).await?;
        if users.is_empty() {
            users.resize(rest.len(), String::new());
        }

        for ((_, keys), user) in rest.iter().zip(&users) {
            table.set_writer(keys, user);
        }
        rest = rest.get(users.len()..).unwrap_or_default();
    }
    Ok(())
}

/// Returns one key of each of the first revisions, as many as fit into a request.
fn first_batch(revisions: &[(i64, Vec<Bytes>)]) -> Vec<(&[u8], i64)> {
    let mut puts = Vec::new();
    let mut key_bytes = 0;
    for (revision, keys) in revisions.iter().take(BATCH_PUTS) {
        puts.push((&keys[0][..], *revision));
        key_bytes += keys[0].len();
        if key_bytes >= BATCH_KEY_BYTES {
            break;
        }
    }
    puts
}
