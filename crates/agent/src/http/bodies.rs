//! Encodes a result once for all requests that want it, and bounds the memory of responses.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::{Error, Result};

/// Limit of all large bodies that clients have not read yet. Further requests for such bodies get status 503.
const LARGE_BYTES_MAX: usize = 256 << 20;
const LARGE_BYTES: usize = 32 << 10;
/// Results with more items are encoded on another thread, one at a time.
const INLINE_ITEMS_MAX: usize = 100;

pub struct Bodies {
    slots: Mutex<HashMap<String, Weak<Slot>>>,
    free_bytes: Arc<Semaphore>,
    encoder: Arc<Semaphore>,
}

/// The newest body of one query. It exists while a request for that query waits or is being answered.
pub struct Slot {
    bodies: Arc<Bodies>,
    key: String,
    newest: tokio::sync::Mutex<Option<(u64, Bytes)>>,
}

/// Bytes that keep something alive until they are sent.
struct Holding<T>(Bytes, T);

impl<T> AsRef<[u8]> for Holding<T> {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Bodies {
    pub fn new() -> Arc<Self> {
        let [free_bytes, encoder] = [LARGE_BYTES_MAX, 1].map(|permits| Arc::new(Semaphore::new(permits)));
        Arc::new(Self { slots: Mutex::default(), free_bytes, encoder })
    }

    /// `key` must determine the body together with the index.
    pub fn slot(self: &Arc<Self>, key: String) -> Arc<Slot> {
        let mut slots = self.slots.lock();
        slots.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            let slot = Arc::new(Slot { bodies: self.clone(), key: key.clone(), newest: None.into() });
            slots.insert(key, Arc::downgrade(&slot));
            slot
        })
    }

    pub async fn encode(
        &self,
        items: usize,
        encode: impl FnOnce() -> Vec<u8> + Send + 'static,
    ) -> Result<Bytes> {
        let body = if items <= INLINE_ITEMS_MAX {
            encode()
        } else {
            let permit = self.encoder.clone().acquire_owned().await;
            let encoded = tokio::task::spawn_blocking(move || (encode(), permit).0).await;
            encoded.map_err(|_| Error::internal("cannot encode the result"))?
        };
        let reserved = self.reserve(if body.len() < LARGE_BYTES { 0 } else { body.len() });
        let reserved =
            reserved.ok_or_else(|| Error::unavailable("too many large responses are unread, try again"))?;
        Ok(Bytes::from_owner(Holding(body.into_boxed_slice().into(), reserved)))
    }

    fn reserve(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        self.free_bytes.clone().try_acquire_many_owned(bytes.try_into().ok()?).ok()
    }
}

impl Slot {
    /// Returns the index and the body of the result at `index` or later. Awaits `encode` only if there is none yet.
    pub async fn body(
        self: Arc<Self>,
        index: u64,
        encode: impl Future<Output = Result<(u64, Bytes)>>,
    ) -> Result<(u64, Bytes)> {
        let mut newest = self.newest.lock().await;
        let (index, body) = match &*newest {
            Some(known) if known.0 >= index => known.clone(),
            _ => newest.insert(encode.await?).clone(),
        };
        Ok((index, Bytes::from_owner(Holding(body, self.clone()))))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut slots = self.bodies.slots.lock();
        if slots.get(&self.key).is_some_and(|slot| slot.strong_count() == 0) {
            slots.remove(&self.key);
        }
    }
}
