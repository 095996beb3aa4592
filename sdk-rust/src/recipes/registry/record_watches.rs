//! The watches of a group on its own records. One watch on the namespace would send each change of a fleet to each host.

use std::collections::{HashMap, VecDeque};
use std::future::pending;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::{AbortHandle, BoxStream, SelectAll, abortable};
use tokio::time::{Instant, sleep_until};

use crate::client::Client;
use crate::error::Result;
use crate::kv::Keys;
use crate::watch::WatchBatch;

/// A removed record stays watched for this long, because a put that timed out can take effect after the removal.
const LINGER: Duration = Duration::from_secs(300);
/// Most removed records that are watched. The oldest one makes room.
const LINGERING_MAX: usize = 1024;

#[derive(Default)]
pub(super) struct RecordWatches {
    batches: SelectAll<BoxStream<'static, (Bytes, Result<WatchBatch>)>>,
    current: HashMap<Bytes, AbortHandle>,
    /// The watches of removed records with their ends, oldest first.
    lingering: VecDeque<(Instant, AbortHandle)>,
}

impl RecordWatches {
    pub fn contains(&self, key: &Bytes) -> bool {
        self.current.contains_key(key)
    }

    /// Watches a key from the revision `next`.
    pub fn open(&mut self, client: &Client, key: Bytes, next: i64) -> Result<()> {
        let (watcher, handle) = abortable(client.watch(Keys::one(&key)).open_at(next)?);
        self.current.insert(key.clone(), handle);
        self.batches.push(watcher.map(move |batch| (key.clone(), batch)).boxed());
        Ok(())
    }

    /// Ends the watch of a removed record after [`LINGER`].
    pub fn retire(&mut self, key: &Bytes) {
        let Some(handle) = self.current.remove(key) else { return };
        self.lingering.push_back((Instant::now() + LINGER, handle));
        if self.lingering.len() > LINGERING_MAX {
            self.end_oldest();
        }
    }

    fn end_oldest(&mut self) {
        if let Some((_, handle)) = self.lingering.pop_front() {
            handle.abort();
        }
    }

    /// Waits for a change of any key. `None` means that this key is no longer watched. Cancelling it loses nothing.
    pub async fn next(&mut self) -> (Bytes, Option<WatchBatch>) {
        loop {
            let end = self.lingering.front().map(|(end, _)| *end);
            tokio::select! {
                Some((key, batch)) = self.batches.next() => {
                    // The failed watch may be a lingering one, whose key has a newer watch.
                    if batch.is_err() && let Some(handle) = self.current.remove(&key) {
                        handle.abort();
                    }
                    return (key, batch.ok());
                }
                () = sleep_until(end.unwrap_or_else(Instant::now)), if end.is_some() => self.end_oldest(),
                else => return pending().await,
            }
        }
    }
}
