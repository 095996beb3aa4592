//! Encodes a result once for all requests that want it. Large results wait in a fair queue.

use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use http::StatusCode;
use parking_lot::Mutex;
use tokio::sync::{OnceCell, watch};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::listing::Streamed;
use super::query::Blocking;
use super::response::{Response, respond};
use crate::error::{Error, Result};
use crate::limits::{Account, Buffer, FairQueue, LIGHT_BYTES, Width};

/// Describes a result.
#[derive(Clone, Copy)]
pub struct Head {
    pub status: StatusCode,
    pub index: u64,
    /// The result has been the same since this index.
    pub since: u64,
    /// A hash of the result. A blocking query returns when it changes.
    pub digest: u64,
    /// The revision at which the store was read; 0 for a result from memory.
    pub revision: i64,
}

impl Head {
    pub fn new(status: StatusCode, index: u64, body: &[u8]) -> Self {
        Self { status, index, since: index, digest: xxh3_64(body), revision: 0 }
            .waking_on(status.as_u16().into())
    }

    /// Makes blocking queries return when `signal` changes, even if the body stays the same.
    pub fn waking_on(self, signal: u64) -> Self {
        Self { digest: xxh3_64_with_seed(&signal.to_le_bytes(), self.digest), ..self }
    }
}

/// The body of a result.
#[derive(Clone)]
pub enum Content {
    Kept(Arc<Buffer>),
    Streamed(Box<Streamed>),
}

impl Content {
    pub fn respond(self, status: StatusCode, content_type: &'static str, account: &Account) -> Response {
        match self {
            Self::Kept(buffer) => respond(status, content_type, account.send(buffer)),
            Self::Streamed(streamed) => {
                let mut response = respond(status, content_type, "");
                response.headers_mut().insert(http::header::CONTENT_LENGTH, streamed.length.into());
                response.map(|_| streamed.into_body(account))
            }
        }
    }
}

/// A result with its body.
pub type Encoded = (Head, Content);

pub struct Bodies {
    slots: Mutex<HashMap<String, Weak<Slot>>>,
    encoder: FairQueue,
}

/// The newest body of one query. It exists while a request for that query waits or is being answered.
struct Slot {
    bodies: Arc<Bodies>,
    key: String,
    newest: tokio::sync::Mutex<Option<Encoded>>,
    /// The result from before the change that the requests wait for.
    before: OnceCell<Head>,
    /// The number of reads that [`Bodies::fresh`] has started.
    reads: AtomicU64,
}

impl Bodies {
    pub fn new() -> Arc<Self> {
        Arc::new(Self { slots: Mutex::default(), encoder: FairQueue::new(Width::ONE) })
    }

    /// Answers a query from memory. If the client already has the result, waits until it changes.
    ///
    /// `indexes_of` returns the [`Head::since`] and the [`Head::index`] that `encode` would. `key` must determine the
    /// body together with the index.
    pub async fn answer<T, F>(
        self: &Arc<Self>,
        key: String,
        blocking: &Blocking,
        state: &watch::Sender<T>,
        indexes_of: impl Fn(&T) -> RangeInclusive<u64>,
        encode: impl Fn() -> F,
    ) -> Result<Encoded>
    where
        F: Future<Output = Result<(Head, Arc<Buffer>)>>,
    {
        let current = || indexes_of(&state.borrow());
        let indexes = current();
        if !blocking.has_seen(&indexes) {
            return self.slot(key).body(*indexes.end(), encode()).await;
        }

        // Requests that wait for the same change take their slot now, so that they share one encoded result. It is not
        // the slot of `key`, because holding that one would keep the current body in memory during the wait.
        let (mut since, index) = indexes.into_inner();
        let mut after_change = self.slot(format!("{key}/after/{since}"));
        let describe = || async { self.slot(key.clone()).body(index, encode()).await.map(|(head, _)| head) };
        let before = *after_change.before.get_or_try_init(describe).await?;
        // The result may have changed before it was encoded.
        let known_digest = (before.since == since).then_some(before.digest);

        loop {
            blocking.wait_until(state, |state| *indexes_of(state).start() != since).await;

            let indexes = current();
            let slot = if *indexes.start() == since { self.slot(key.clone()) } else { after_change };
            let (head, body) = slot.body(*indexes.end(), encode()).await?;
            if known_digest != Some(head.digest) || !blocking.may_wait_at(head.index) {
                return Ok((head, body));
            }
            since = head.since;
            after_change = self.slot(format!("{key}/after/{since}"));
        }
    }

    /// Returns the result of a read that has started after this call. Equal requests that arrive during one read share
    /// the next.
    pub async fn fresh(
        self: &Arc<Self>,
        key: String,
        read: impl Future<Output = Result<Encoded>>,
    ) -> Result<Encoded> {
        let slot = self.slot(key);
        let earlier_reads = slot.reads.load(Ordering::SeqCst);
        let mut newest = slot.newest.lock().await;
        if let Some(known) = newest.as_ref().filter(|_| slot.reads.load(Ordering::SeqCst) > earlier_reads) {
            return Ok(known.clone());
        }

        *newest = None;
        slot.reads.fetch_add(1, Ordering::SeqCst);
        Ok(newest.insert(read.await?).clone())
    }

    /// Returns the slot with this key, and creates it if no request holds one.
    fn slot(self: &Arc<Self>, key: String) -> Arc<Slot> {
        let mut slots = self.slots.lock();
        if let Some(slot) = slots.get(&key).and_then(Weak::upgrade) {
            return slot;
        }

        let slot = Arc::new(Slot {
            bodies: self.clone(),
            key: key.clone(),
            newest: None.into(),
            before: OnceCell::new(),
            reads: 0.into(),
        });
        slots.insert(key, Arc::downgrade(&slot));
        slot
    }

    /// Encodes a result of about `bytes`. `encode` must select the records itself, so that a waiting request holds
    /// none. A large result is encoded on another thread, with a permit for its tenant and `subject`.
    pub async fn encode<T: Send + 'static>(
        &self,
        account: &Account,
        subject: &str,
        bytes: usize,
        encode: impl FnOnce() -> (T, Vec<u8>) + Send + 'static,
    ) -> Result<(T, Arc<Buffer>)> {
        let (head, body) = if bytes <= LIGHT_BYTES {
            encode()
        } else {
            let encoded = self.encoder.run(&account.tenant(), subject, encode).await;
            encoded.ok_or_else(|| Error::internal("cannot encode the result"))?
        };
        Ok((head, Buffer::new(body)))
    }
}

impl Slot {
    /// Returns the result at `index` or later. Awaits `encode` only if there is none yet.
    async fn body(
        self: Arc<Self>,
        index: u64,
        encode: impl Future<Output = Result<(Head, Arc<Buffer>)>>,
    ) -> Result<Encoded> {
        let mut newest = self.newest.lock().await;
        newest.take_if(|(head, _)| head.index < index);
        if let Some(known) = &*newest {
            return Ok(known.clone());
        }

        let (head, body) = encode.await?;
        Ok(newest.insert((head, Content::Kept(body))).clone())
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut slots = self.bodies.slots.lock();
        // Another request may have put a new slot under this key meanwhile.
        if slots.get(&self.key).is_some_and(|slot| slot.strong_count() == 0) {
            slots.remove(&self.key);
        }
    }
}
