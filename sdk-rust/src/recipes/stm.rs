//! Software transactional memory.
//!
//! A body reads one revision and buffers its writes. The commit requires that no key that it has read or written has
//! changed since. Go's `concurrency` package calls this level `SerializableSnapshot`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::kv::{Compare, Delete, Get, Is, KeyValue, Put, Txn};

const BACKOFF_FIRST: Duration = Duration::from_millis(4);
const BACKOFF_MOST: Duration = Duration::from_millis(250);

/// Returns the pauses between attempts that meet another client's writes.
pub(super) fn conflict_backoff() -> Backoff {
    Backoff::new(BACKOFF_FIRST, BACKOFF_MOST)
}

/// The reads and writes of one run of the body of [`Client::stm`]. Clones share them.
#[derive(Clone, Debug)]
pub struct Stm(Arc<Attempt>);

#[derive(Debug)]
struct Attempt {
    client: Client,
    backoff: Backoff,
    /// The revision of the first read.
    revision: OnceCell<i64>,
    reads: Mutex<BTreeMap<Bytes, Option<KeyValue>>>,
    /// `None` deletes the key.
    writes: Mutex<BTreeMap<Bytes, Option<Bytes>>>,
}

impl Stm {
    /// Begins the first run, for language bindings.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn begin(client: &Client) -> Self {
        Self::new(client.clone(), conflict_backoff())
    }

    fn new(client: Client, backoff: Backoff) -> Self {
        Self(Arc::new(Attempt {
            client,
            backoff,
            revision: OnceCell::new(),
            reads: Mutex::default(),
            writes: Mutex::default(),
        }))
    }

    /// Returns the value that this run has written, or else the one at the revision of its first read.
    ///
    /// # Errors
    /// [`Compacted`](crate::ErrorKind::Compacted) if that revision was compacted while the body ran.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        let key = Bytes::copy_from_slice(key.as_ref());
        if let Some(value) = self.0.writes.lock().get(&key) {
            return Ok(value.clone());
        }

        // The first read is at the latest revision, and fixes that for all later ones.
        let revision = *self.0.revision.get_or_try_init(|| self.read(&key, 0)).await?;
        if !self.0.reads.lock().contains_key(&key) {
            self.read(&key, revision).await?;
        }
        Ok(self.0.reads.lock()[&key].as_ref().map(|kv| kv.value.clone()))
    }

    /// Adds a key to the reads, and returns the store's revision.
    async fn read(&self, key: &Bytes, revision: i64) -> Result<i64> {
        let mut response = self.0.client.get(Get::new(key.clone()).at_revision(revision)).await?;
        self.0.reads.lock().insert(key.clone(), response.kvs.pop());
        Ok(response.header.revision)
    }

    /// Stores a value, without a lease, at the commit.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        let key = Bytes::copy_from_slice(key.as_ref());
        let value = Bytes::copy_from_slice(value.as_ref());
        self.0.writes.lock().insert(key, Some(value));
    }

    /// Deletes a key at the commit.
    pub fn delete(&self, key: impl AsRef<[u8]>) {
        self.0.writes.lock().insert(Bytes::copy_from_slice(key.as_ref()), None);
    }

    /// Returns the transaction that applies the writes, if no key that was read or written has changed since the first
    /// read.
    fn txn(&self) -> Txn {
        let reads = self.0.reads.lock();
        let mut txn = Txn::new();
        for (key, kv) in reads.iter() {
            let mod_revision = kv.as_ref().map_or(0, |kv| kv.mod_revision);
            txn = txn.when(Compare::mod_revision(key.clone(), Is::Equal, mod_revision));
        }

        for (key, value) in self.0.writes.lock().iter() {
            // A key that was only written has no known revision, so it must not be newer than the first read.
            if let Some(revision) = self.0.revision.get()
                && !reads.contains_key(key)
            {
                txn = txn.when(Compare::mod_revision(key.clone(), Is::Less, revision + 1));
            }
            txn = match value {
                Some(value) => txn.and_then(Put::new(key, value)),
                None => txn.and_then(Delete::new(key.clone())),
            };
        }
        txn
    }

    /// Commits, and returns `None`. After a conflict, backs off and returns the next run.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn commit(&self) -> Result<Option<Self>> {
        let txn = self.txn();
        // All reads were at one revision, so a run without writes needs no commit.
        let is_read_only = txn.success.is_empty();
        if is_read_only || self.0.client.commit(txn).await?.succeeded {
            return Ok(None);
        }

        let mut backoff = self.0.backoff.clone();
        backoff.wait().await;
        Ok(Some(Self::new(self.0.client.clone(), backoff)))
    }
}

impl Client {
    /// Runs `body`, and applies its writes atomically. After a conflict, `body` runs again, so it must have no other
    /// effects.
    ///
    /// # Errors
    /// The error of `body`, or [`TooManyOps`](crate::ErrorKind::TooManyOps) for more keys than the store allows (128 by
    /// default); nothing is written then. [`Ambiguous`](crate::ErrorKind::Ambiguous) if the outcome stays unknown.
    ///
    /// # Cancel safety
    /// If the future is dropped, all writes or none are applied.
    pub async fn stm<T, E: From<Error>, F: Future<Output = Result<T, E>>>(
        &self,
        mut body: impl FnMut(Stm) -> F,
    ) -> Result<T, E> {
        let mut stm = Stm::begin(self);
        loop {
            let result = body(stm.clone()).await?;
            let Some(next) = stm.commit().await? else { return Ok(result) };
            stm = next;
        }
    }
}
