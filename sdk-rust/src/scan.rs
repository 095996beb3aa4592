//! Reads a whole range within the limit of a view: its records into a [`Table`], or the names of its folders.

use std::sync::Arc;

use bytes::Bytes;

use crate::client::Client;
use crate::error::{ErrorKind, Result};
use crate::kv::{Get, GetOptions, KeyValue, Keys, Txn};
use crate::pages::{Pages, too_large};
use crate::selection::Selection;
use crate::table::{ENTRY_BYTES, Table};

/// A page of a list of folders is short, because most of its keys may lie in one folder.
const FOLDER_PAGE_KEYS: usize = 128;

/// Number of values in one response of a sparse selection. Each can be as large as a request.
const BATCH_VALUES: usize = 32;
/// Number of puts in one request for their writers.
const BATCH_PUTS: usize = 1000;
/// Such a request ends with the key that reaches this size. A store accepts 512 KiB more than its largest put.
const BATCH_KEY_BYTES: usize = 128 << 10;

/// Reads a range at a revision, or with 0 at the current one. Without a selection, all keys must fit.
pub(crate) async fn read(
    client: &Client,
    keys: &Keys,
    selection: Option<Arc<dyn Selection>>,
    revision: i64,
) -> Result<Table> {
    loop {
        match Box::pin(scan(client, keys.clone(), selection.clone(), revision)).await {
            // A compaction overtook the scan. Start again at the current revision.
            Err(error) if revision == 0 && matches!(error.kind(), ErrorKind::Compacted { .. }) => {}
            outcome => return outcome,
        }
    }
}

/// One attempt of [`read`]: loads the range page by page, at one revision.
async fn scan(
    client: &Client,
    keys: Keys,
    selection: Option<Arc<dyn Selection>>,
    revision: i64,
) -> Result<Table> {
    // Sparse records lie among unrelated keys. So the pages have only keys, and the values of candidates follow.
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
            let mut txn = Txn::new();
            for kv in batch {
                txn = txn.and_then(Get::new(kv.key.clone()).at_revision(pages.revision()));
            }
            let response = client.commit(txn).await?;
            let kvs: Vec<_> = (0..batch.len()).filter_map(|at| response.get(at)?.first().cloned()).collect();
            load(client, &keys, &mut table, &kvs).await?;
        }
    }

    table.revision = pages.revision();
    Ok(table)
}

/// Adds keys of the range `keys` to the table, and evicts records if it is too full then.
async fn load(client: &Client, keys: &Keys, table: &mut Table, kvs: &[KeyValue]) -> Result<()> {
    kvs.iter().try_for_each(|kv| table.load(kv))?;
    find_writers(client, keys, table).await?;
    table.evict();
    Ok(())
}

/// Requests from the store which tenant wrote each record, and notes that in the table. A table that is too full needs
/// this, because it evicts the records of the heaviest tenant first. Does nothing while the records fit.
///
/// `range` contains all records. A cancelled call keeps its progress.
pub(crate) async fn find_writers(client: &Client, range: &Keys, table: &mut Table) -> Result<()> {
    // One tenant has written all keys of a revision, so the request names one put for each revision.
    let keys_by_revision: Vec<_> = table.keys_without_writer().into_iter().collect();
    let mut rest = &keys_by_revision[..];
    while !rest.is_empty() {
        let puts = first_batch(rest);
        let mut tenants = Box::pin(client.writers(range, &puts)).await?;
        // The store does not report writers, so all remaining records count as those of one unnamed tenant.
        if tenants.is_empty() {
            tenants.resize(rest.len(), String::new());
        }

        for ((_revision, keys), tenant) in rest.iter().zip(&tenants) {
            table.set_writer(keys, tenant);
        }
        // The store may have responded for only the first puts.
        rest = rest.get(tenants.len()..).unwrap_or_default();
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

impl Client {
    /// Returns each `name` for which a key begins with `<prefix><name>/`.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn folders(&self, prefix: &str) -> Result<Vec<String>> {
        let mut names = std::collections::BTreeSet::new();
        let bytes_max = self.view_bytes_max()?;
        let mut bytes = 0;
        let folder_end = |key: &[u8]| {
            let slash = key[prefix.len()..].iter().position(|byte| *byte == b'/')?;
            Some(prefix.len() + slash)
        };

        let mut pages = Pages::of_keys(self, Keys::prefix(prefix), 0, FOLDER_PAGE_KEYS).bounded();
        while let Some(page) = pages.next().await? {
            for kv in &page.kvs {
                let Some(end) = folder_end(&kv.key) else { continue };
                let Ok(folder) = std::str::from_utf8(&kv.key[prefix.len()..end]) else { continue };
                if names.insert(folder.to_owned()) {
                    bytes += ENTRY_BYTES + folder.len();
                }
            }
            if bytes > bytes_max {
                return Err(too_large(prefix.as_bytes(), bytes_max));
            }

            // The other keys of the last folder add no name.
            if let Some(folder) = page.kvs.last().and_then(|last| Some(&last.key[..=folder_end(&last.key)?]))
            {
                pages.skip_prefix(folder);
            }
            pages.unpin();
        }
        Ok(names.into_iter().collect())
    }
}
