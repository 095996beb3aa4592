//! One watch for each range of a follower.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::task::Poll;

use bytes::Bytes;
use folkmoot_client::{Client, Keys, Result, WatchBatch, Watcher, WhenFull};
use futures_util::StreamExt as _;

/// The buffer of each watch. There may be thousands of them.
const BUFFER_BATCHES: usize = 64;
const BUFFER_BYTES: usize = 16 << 10;

/// The start and the end of a range, as [`Keys::bounds`] returns them.
type Bounds = (Bytes, Bytes);

/// The use of the watches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// They only signal that the history has grown, so one that overflows may end.
    Wake,
    /// They are the only source of changes, as on etcd.
    Deliver,
}

pub(super) struct Watches {
    pub purpose: Purpose,
    open: BTreeMap<Bounds, Watcher>,
}

impl Watches {
    pub fn new(purpose: Purpose) -> Self {
        Self { purpose, open: BTreeMap::new() }
    }

    pub fn clear(&mut self) {
        self.open.clear();
    }

    /// Ends the watches of other ranges, and starts the missing ones at `revision`.
    pub async fn cover(&mut self, client: &Client, ranges: Vec<Keys>, revision: i64) -> Result<()> {
        let wanted: BTreeMap<_, _> = ranges.into_iter().map(|range| (range.bounds(), range)).collect();
        self.open.retain(|bounds, _| wanted.contains_key(bounds));

        for (bounds, range) in wanted {
            if self.open.contains_key(&bounds) {
                continue;
            }
            let watch = client.watch(range).from_revision(revision).buffer(BUFFER_BATCHES, BUFFER_BYTES);
            let watch = match self.purpose {
                Purpose::Wake => watch.when_full(WhenFull::Fail),
                Purpose::Deliver => watch.prev().progress(),
            };
            let watcher = watch.open().await?;
            self.open.insert(bounds, watcher);
        }
        Ok(())
    }

    /// Waits for the next batch of any watch. A watch that fails is removed. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Result<WatchBatch> {
        let (bounds, item) = poll_fn(|context| {
            for (bounds, watcher) in &mut self.open {
                // A watch always ends with an error.
                if let Poll::Ready(Some(item)) = watcher.poll_next_unpin(context) {
                    return Poll::Ready((bounds.clone(), item));
                }
            }
            Poll::Pending
        })
        .await;

        let mut batch = item.inspect_err(|_| drop(self.open.remove(&bounds)))?;
        if self.purpose == Purpose::Deliver {
            // The name of a recipe may lie below another one. Only the innermost watch delivers a change.
            batch.events.retain(|event| self.innermost(&event.kv.key) == Some(&bounds));
        }
        Ok(batch)
    }

    /// Returns the range that begins last among those that contain `key`.
    fn innermost(&self, key: &Bytes) -> Option<&Bounds> {
        // The range of a single key has an empty end.
        let contains = |(start, end): &&Bounds| key == start || (start < key && key < end);
        self.open.keys().rev().find(contains)
    }
}
