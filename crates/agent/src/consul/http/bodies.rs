//! Encodes a result once for all requests that want it. Large results wait in a fair queue.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use http::StatusCode;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::query::Blocking;
use crate::error::{Error, Result};
use crate::limits::{Account, Buffer, FairQueue, LIGHT_BYTES, Width};

/// The parts of a result that go into the head of its response.
#[derive(Clone, Copy)]
pub struct Head {
    pub status: StatusCode,
    pub index: u64,
}

/// A result with its body.
pub type Encoded = (Head, Arc<Buffer>);

pub struct Bodies {
    slots: Mutex<HashMap<String, Weak<Slot>>>,
    encoder: FairQueue,
}

/// The newest body of one query. It exists while a request for that query waits or is being answered.
pub struct Slot {
    bodies: Arc<Bodies>,
    key: String,
    newest: tokio::sync::Mutex<Option<Encoded>>,
    /// The number of reads that [`Bodies::fresh`] has started.
    reads: AtomicU64,
}

impl Bodies {
    pub fn new() -> Arc<Self> {
        Arc::new(Self { slots: Mutex::default(), encoder: FairQueue::new(Width::ONE) })
    }

    /// Waits for the change that a query asks for. Returns the current index, and the slot of the result. `key` must
    /// determine the body together with the index.
    pub async fn wait<T>(
        self: &Arc<Self>,
        key: String,
        blocking: &Blocking,
        state: &watch::Sender<T>,
        index_of: impl Fn(&T) -> u64,
    ) -> (u64, Arc<Slot>) {
        // Requests that wait for the same change take their slot now, so that they share one encoded result. It is not
        // the slot of `key`, because holding that one would keep the current body in memory during the wait.
        let before = index_of(&state.borrow());
        let after_change = self.slot(format!("{key}/after/{before}"));
        blocking.wait(state, &index_of).await;

        let index = index_of(&state.borrow());
        let slot = if index == before { self.slot(key) } else { after_change };
        (index, slot)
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

        let slot =
            Arc::new(Slot { bodies: self.clone(), key: key.clone(), newest: None.into(), reads: 0.into() });
        slots.insert(key, Arc::downgrade(&slot));
        slot
    }

    /// Encodes a result of about `bytes`. `encode` must select the records itself, so that a waiting request holds
    /// none. A large result is encoded on another thread, with a permit for its owner and `subject`.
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
            let encoded = self.encoder.run(&account.owner(), subject, encode).await;
            encoded.ok_or_else(|| Error::internal("cannot encode the result"))?
        };
        Ok((head, Buffer::new(body)))
    }
}

impl Slot {
    /// Returns the result at `index` or later. Awaits `encode` only if there is none yet.
    pub async fn body(
        self: Arc<Self>,
        index: u64,
        encode: impl Future<Output = Result<Encoded>>,
    ) -> Result<Encoded> {
        let mut newest = self.newest.lock().await;
        newest.take_if(|(head, _)| head.index < index);
        if let Some(known) = &*newest {
            return Ok(known.clone());
        }

        let encoded = encode.await?;
        *newest = Some(encoded.clone());
        Ok(encoded)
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
