//! Reads and writes keys in batches for an import, with the same transactions as a running agent.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use folkmoot_client::unstable::Pages;
use folkmoot_client::{Client, Compare, Put, Txn};
use tokio::time::{Instant, sleep};

use super::conditions::{Guard, conditions};
use super::layout::Entry;
use super::operations::{Commit, Operation, Verb, evaluate};
use super::snapshot::{LoadError, Selection, Snapshot};
use super::{RETRY_PAUSE, is_transient, plan, write_error};
use crate::error::{Error, Result};

/// The most keys in one read or write. Every version of Consul accepts a transaction of this length.
pub const BATCH_KEYS: usize = 64;
const READ_BYTES_MAX: usize = 1 << 30;
const PAGE_NAMES: usize = 1000;
const RETRY_TIME: Duration = Duration::from_secs(30);
/// A write names its key in a condition, in the value's record and in the record of the flags.
const NAMES_PER_WRITE: usize = 3;
/// Covers the flags and the framing of one key's write.
const WRITE_OVERHEAD_BYTES: usize = 160;

/// The parts of a key that an import copies.
#[derive(Clone, Default, PartialEq)]
pub struct Content {
    pub value: Bytes,
    pub flags: u64,
}

impl Content {
    pub fn of(entry: &Entry) -> Self {
        Self { value: entry.value.clone(), flags: entry.meta.flags }
    }
}

pub struct Change {
    pub name: String,
    /// `None` deletes the key.
    pub content: Option<Content>,
    /// The revision that the key must still have; 0 if it must be absent.
    pub stored_index: u64,
}

impl Change {
    fn operation(&self) -> Operation {
        let verb = if self.content.is_some() { Verb::Cas } else { Verb::DeleteCas };
        let Content { value, flags } = self.content.clone().unwrap_or_default();
        Operation {
            verb,
            key: self.name.clone(),
            value,
            flags,
            index: self.stored_index,
            session: String::new(),
        }
    }

    fn is_applied(&self, snapshot: &Snapshot) -> bool {
        snapshot.entry(&self.name).as_ref().map(Content::of) == self.content
    }
}

/// The keys below `--kv-prefix`.
pub struct Target {
    client: Client,
    prefix_bytes: usize,
}

impl Target {
    pub fn new(store: &Client, kv_prefix: &str) -> Self {
        Self { client: store.namespace(kv_prefix), prefix_bytes: kv_prefix.len() }
    }

    pub async fn names(&self, prefix: &str) -> Result<BTreeSet<String>> {
        let mut names = BTreeSet::new();
        for range in plan::ranges_around(prefix, std::iter::empty()) {
            let mut pages = Pages::of_keys(&self.client, range, 0, PAGE_NAMES);
            while let Some(page) = retry(async || Ok(pages.next().await?)).await? {
                names.extend(page.kvs.iter().map(|record| record.key_text().into_owned()));
                pages.unpin();
            }
        }
        Ok(names)
    }

    pub async fn read(&self, names: impl Iterator<Item = &str>) -> Result<Snapshot> {
        let mut selection = Selection::default();
        for name in names {
            selection.add_entry(name);
        }
        retry(async || Snapshot::load(&self.client, &selection, 0, READ_BYTES_MAX).await).await
    }

    /// Applies the changes in one transaction, and reads them back. Fails if another client has written one of the keys.
    pub async fn write(&self, changes: &[Change]) -> Result<()> {
        let names = changes.iter().map(|change| change.name.as_str());
        let operations: Vec<_> = changes.iter().map(Change::operation).collect();
        let before = self.read(names.clone()).await?;
        let outcome = evaluate(&before, &operations, &Commit::PLANNED);
        if let Some((position, _)) = outcome.refusals.first() {
            return Err(overwritten(&changes[*position]));
        }

        // The conditions make it safe to send the transaction again after a lost response.
        let conditions = conditions(&before, &operations, &outcome.effect, Guard::Rows);
        let transaction = plan::transaction(&before, &outcome.effect, conditions);
        retry(async || Ok(self.client.commit(transaction.clone()).await?)).await?;

        let after = self.read(names).await?;
        match changes.iter().find(|change| !change.is_applied(&after)) {
            Some(change) => Err(overwritten(change)),
            None => Ok(()),
        }
    }

    /// Returns an upper bound for what one key adds to the size of a write.
    pub fn request_bytes(&self, name: &str, value_bytes: usize) -> usize {
        NAMES_PER_WRITE * (self.prefix_bytes + name.len()) + value_bytes + WRITE_OVERHEAD_BYTES
    }

    /// Sends a write whose conditions can't hold, to find out whether the store accepts its size and its user.
    pub async fn probe_write(&self, name: &str, bytes: usize) -> Result<()> {
        let never = Txn::new().when(Compare::exists(name)).when(Compare::absent(name));
        let probe = never.and_then(Put::new(name, vec![0_u8; bytes]));
        retry(async || Ok(self.client.commit(probe.clone()).await?)).await.map(drop)
    }

    /// Returns the room below the store's quota, or `None` if no member reports one to this user.
    pub async fn free_bytes(&self) -> Option<u64> {
        for endpoint in self.client.endpoints().ok()? {
            if let Ok(status) = self.client.messages().status(&endpoint).await
                && status.db_size_quota > 0
            {
                return Some(
                    status.db_size_quota.saturating_sub(status.db_size_in_use).max(0).unsigned_abs(),
                );
            }
        }
        None
    }
}

fn overwritten(change: &Change) -> Error {
    Error::invalid(format!(
        "another client is writing these keys in the store, stop it key={:?}",
        change.name
    ))
}

/// Repeats a call through a short outage of the store.
async fn retry<T>(mut call: impl AsyncFnMut() -> std::result::Result<T, LoadError>) -> Result<T> {
    let deadline = Instant::now() + RETRY_TIME;
    loop {
        match Box::pin(call()).await {
            Ok(result) => return Ok(result),
            Err(LoadError::Store(error)) if is_transient(&error) && Instant::now() < deadline => {
                sleep(RETRY_PAUSE).await
            }
            Err(LoadError::Store(error)) => return Err(write_error(error)),
            Err(LoadError::TooLarge) => {
                return Err(Error::invalid("the values are too large for one request"));
            }
        }
    }
}
