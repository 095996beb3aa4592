//! Keeps the cache file of a subscription up to date.
//!
//! Changes are collected and written together. The file's time advances only on evidence: the subscription has nothing
//! left to read, and the store answers a request. A watch alone can't show that, because it notices a hanging store late.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use super::cache::{Cache, CachedRecord, Stamp};
use super::service_view::ServiceView;
use crate::client::Client;
use crate::clock::BootInstant;
use crate::error::Result;
use crate::kv::{Get, KeyValue};
use crate::table::Change;
use crate::view::ViewEvent;

/// The least time between two writes. It's that much longer for each [`RECORDS_PER_INTERVAL`] records.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);
const RECORDS_PER_INTERVAL: usize = 1000;
/// The file's time is renewed this often within the maximum age, and at least once in [`RENEWAL_INTERVAL_MAX`].
const RENEWALS_PER_MAX_AGE: u32 = 10;
const RENEWAL_INTERVAL_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
struct Records {
    /// An expired instance has the time at which it goes out of use.
    by_key: BTreeMap<Bytes, (KeyValue, Option<BootInstant>)>,
    cluster_id: u64,
    revision: i64,
}

#[derive(Debug, Default)]
struct Shared {
    records: Mutex<Records>,
    needs_write: AtomicBool,
    /// Set while the subscription waits for the next change of a connected view.
    is_caught_up: AtomicBool,
}

/// The subscription's side. The task ends soon after this is dropped.
#[derive(Debug)]
pub(super) struct CacheWriter {
    client: Client,
    shared: Arc<Shared>,
    is_stale: bool,
}

/// Clears [`Shared::is_caught_up`], also if the wait is cancelled.
struct Waiting<'a>(&'a Shared);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.is_caught_up.store(false, Ordering::Relaxed);
    }
}

impl CacheWriter {
    /// Begins with the records of `view`.
    pub fn new(client: &Client, view: &ServiceView) -> Self {
        let writer = Self { client: client.clone(), shared: Arc::default(), is_stale: false };
        let put = view.values().cloned().collect();
        writer.apply(view, &Change { put, revision: view.registered().revision(), ..Change::default() });
        writer
    }

    /// Writes the records, which were read at `current_at`, and starts the task. `key` is one that it may read.
    pub async fn start(&self, cache: Arc<Cache>, key: String, current_at: Stamp) -> Result<()> {
        let client = self.client.clone();
        let handle = client.connections()?.handle.clone();
        let mut task =
            Task { client, cache, key, shared: self.shared.clone(), current_at, is_failing: false };
        // A short-lived program must leave a file too.
        task.write(&handle).await;
        handle.spawn(task.run(handle.clone()));
        Ok(())
    }

    /// Waits for the next event of the view, and notes it. Like [`ServiceView::next`], it's cancel safe.
    pub async fn follow(&mut self, view: &mut ServiceView) -> Result<ViewEvent> {
        self.shared.is_caught_up.store(!self.is_stale, Ordering::Relaxed);
        let waiting = Waiting(&self.shared);
        let event = view.next().await;
        drop(waiting);

        match &event {
            Ok(ViewEvent::Change(change)) => self.apply(view, change),
            Ok(ViewEvent::Stale) => self.is_stale = true,
            Ok(ViewEvent::Fresh) => self.is_stale = false,
            Ok(ViewEvent::Reset) | Err(_) => {}
        }
        event
    }

    fn apply(&self, view: &ServiceView, change: &Change) {
        let mut records = self.shared.records.lock();
        for kv in &change.gone {
            records.by_key.remove(&kv.key);
        }
        for kv in &change.put {
            let until = view.time_left(&kv.key).map(|left| BootInstant::now() + left);
            records.by_key.insert(kv.key.clone(), (kv.detached(), until));
        }
        records.cluster_id = self.client.cluster_id();
        records.revision = change.revision;
        self.shared.needs_write.store(true, Ordering::Relaxed);
    }
}

struct Task {
    client: Client,
    cache: Arc<Cache>,
    key: String,
    shared: Arc<Shared>,
    current_at: Stamp,
    is_failing: bool,
}

impl Task {
    async fn run(mut self, handle: tokio::runtime::Handle) {
        let renewal_interval = RENEWAL_INTERVAL_MAX.min(self.cache.max_age / RENEWALS_PER_MAX_AGE);
        loop {
            let intervals = 1 + self.shared.records.lock().by_key.len() / RECORDS_PER_INTERVAL;
            tokio::time::sleep(WRITE_INTERVAL * intervals as u32).await;
            let has_ended = Arc::strong_count(&self.shared) == 1 || self.client.connections().is_err();
            self.write(&handle).await;
            if has_ended {
                return;
            }

            if self.current_at.until(BootInstant::now()) >= renewal_interval {
                self.renew().await;
            }
        }
    }

    async fn renew(&mut self) {
        let is_caught_up = || self.shared.is_caught_up.load(Ordering::Relaxed);
        let now = Stamp::now();
        if is_caught_up() && self.client.get(Get::new(&self.key).count_only()).await.is_ok() && is_caught_up()
        {
            self.current_at = now;
            self.shared.needs_write.store(true, Ordering::Relaxed);
        }
    }

    /// Writes the file if it is outdated. A failure is logged once, and the write is repeated later.
    async fn write(&mut self, handle: &tokio::runtime::Handle) {
        if !self.shared.needs_write.swap(false, Ordering::Relaxed) {
            return;
        }

        let cache = self.cache.clone();
        let current_at = self.current_at.clone();
        let shared = self.shared.clone();
        let write = move || {
            let records = shared.records.lock();
            let cached = |(kv, until): &(KeyValue, Option<BootInstant>)| {
                CachedRecord::new(kv, until.map(|until| current_at.until(until)))
            };
            let list = records.by_key.values().map(cached).collect();
            let Records { cluster_id, revision, .. } = *records;
            drop(records);
            cache.write(cluster_id, revision, current_at, list)
        };

        let written = handle.spawn_blocking(write).await.unwrap_or_else(|error| Err(error.into()));
        if let Err(error) = &written {
            self.shared.needs_write.store(true, Ordering::Relaxed);
            if !self.is_failing {
                tracing::warn!(%error, dir = ?self.cache.dir, "instances could not be cached, will retry");
            }
        }
        self.is_failing = written.is_err();
    }
}
