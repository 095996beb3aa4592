//! A view of all keys with a prefix, kept current by a watch.
//!
//! It starts with a snapshot. If the changes since the last event have been compacted, it reads a new snapshot and
//! returns the difference, so compaction never ends a view. Changes stay in the bounded queue of the watch until the
//! consumer requests them.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{KeyValue, Keys};
use crate::outage::RetryLog;
use crate::runtime;
use crate::scan;
use crate::selection::{Selection, SmallValues};
use crate::table::{Change, Table, Unsettled};
use crate::watch::{Delivery, WatchBatch, Watcher};

/// Pause before keys that have exceeded a limit are read again.
pub(crate) const REREAD_PAUSE: Duration = Duration::from_secs(2);
/// A view waits this many times the duration of a snapshot, before it reads another one for evicted records.
const REREAD_FACTOR: u32 = 10;
/// A compaction ends the watches of many clients at once. So a view reads again after a random pause, of up to this
/// much for each watch of its client.
const SPREAD_PER_WATCH: Duration = Duration::from_millis(250);
const SPREAD_MAX: Duration = Duration::from_secs(5);
/// A view yields after this much work. With a backlog of events, it would otherwise keep its thread from all other tasks.
const BUSY_MAX: Duration = Duration::from_millis(2);

/// Event of a view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ViewEvent {
    /// A key has changed.
    Change(Change),
    /// The connection to the store was lost, or its member lags: the view may be outdated.
    Stale,
    /// The connection to the store was restored.
    Fresh,
    /// The store was replaced or restored from a backup. A `Change` event with the differences follows.
    Reset,
}

/// A view of all keys with a prefix.
#[derive(Debug)]
pub struct PrefixView {
    client: Client,
    keys: Keys,
    table: Table,
    /// The [epoch](Client::store_epoch) of the store that the table is from.
    epoch: u64,
    /// Earliest time of a snapshot that brings evicted records back.
    reread_at: Instant,
    /// End of the pause after a compaction.
    paused_until: Option<Instant>,
    /// The last revision, while the writers of a full table are requested.
    unsettled: Option<Unsettled>,
    /// Time spent on changes since the view last yielded to other tasks.
    busy: Duration,
    watcher: Option<Watcher>,
    ready: VecDeque<ViewEvent>,
    stale: bool,
}

impl PrefixView {
    /// Reads the prefix and starts to watch it.
    pub async fn open(client: &Client, prefix: impl Into<String>) -> Result<Self> {
        Self::of_keys(client, Keys::prefix(prefix.into())).await
    }

    /// Like [`Self::open`], for keys that do not depend on each other. Larger values are skipped. If the rest exceeds the
    /// limit of a view, the heaviest writer loses keys.
    pub async fn open_shared(
        client: &Client,
        prefix: impl Into<String>,
        value_bytes_max: usize,
    ) -> Result<Self> {
        let prefix: String = prefix.into();
        let selection = SmallValues { prefix_bytes: prefix.len(), value_bytes_max };
        Self::of_selection(client, Keys::prefix(prefix), Some(Arc::new(selection))).await
    }

    /// Reads any range and starts to watch it.
    ///
    /// This call and [`Self::next`] fail with `ResourceExhausted` while the keys exceed the limit of a view.
    pub async fn of_keys(client: &Client, keys: Keys) -> Result<Self> {
        Self::of_selection(client, keys, None).await
    }

    /// Like [`Self::of_keys`], but keeps and reports only the selected keys.
    pub(crate) async fn of_selection(
        client: &Client,
        keys: Keys,
        selection: Option<Arc<dyn Selection>>,
    ) -> Result<Self> {
        let mut view = Self {
            client: client.clone(),
            keys,
            table: Table::new(selection, 0),
            epoch: 0,
            reread_at: Instant::now(),
            paused_until: None,
            unsettled: None,
            busy: Duration::ZERO,
            watcher: None,
            ready: VecDeque::new(),
            stale: false,
        };
        view.snapshot().await?;
        Ok(view)
    }

    /// Returns the revision that the view shows.
    pub fn revision(&self) -> i64 {
        self.table.revision
    }

    /// Returns the [epoch](Client::store_epoch) of the store that the keys are from.
    #[cfg(feature = "config")]
    pub(crate) fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns how many records were invalid, too large or without room. A new snapshot counts them again.
    pub fn skipped(&self) -> u64 {
        self.table.skipped
    }

    /// Returns whether valid records may be missing for lack of room.
    pub fn is_partial(&self) -> bool {
        self.table.is_partial
    }

    /// Returns whether the connection to the store is lost.
    #[cfg(feature = "config")]
    pub fn is_stale(&self) -> bool {
        self.stale
    }

    /// Makes the view report [`ViewEvent::Fresh`] when its next watch has started.
    pub(crate) fn set_stale(&mut self) {
        self.stale = true;
        self.ready.retain(|event| *event != ViewEvent::Fresh);
    }

    /// Returns one key.
    pub fn get(&self, key: &[u8]) -> Option<&KeyValue> {
        self.table.get(key)
    }

    /// Returns the range that the view follows.
    pub fn keys(&self) -> &Keys {
        &self.keys
    }

    /// Returns all keys.
    pub fn values(&self) -> impl Iterator<Item = &KeyValue> {
        self.table.values()
    }

    /// Returns the keys with a longer prefix.
    pub fn below(&self, prefix: String) -> impl Iterator<Item = &KeyValue> {
        self.table.below(prefix.into())
    }

    /// Waits for the next event, but at most for `limit`. The read of a new snapshot is not interrupted.
    pub(crate) async fn next_within(&mut self, limit: Duration) -> Result<()> {
        if self.watcher.is_none() && self.ready.is_empty() {
            return self.resync().await;
        }
        match tokio::time::timeout(limit, self.next()).await {
            Ok(event) => event.map(drop),
            Err(_) => Ok(()),
        }
    }

    /// Reads all keys again, watches from that revision, and returns the difference to the old content.
    async fn snapshot(&mut self) -> Result<Change> {
        let start = Instant::now();
        let at_current_revision = 0;
        let selection = self.table.selection.clone();
        let snapshot = scan::read(&self.client, &self.keys, selection, at_current_revision).await?;
        let keys = self.keys.clone();
        let watcher = self.client.watch(keys).report_connection().open_at(snapshot.revision + 1)?;

        // Do not await below this point, so that cancellation cannot leave the state half updated.
        self.watcher = Some(watcher);
        let epoch_before = std::mem::replace(&mut self.epoch, self.client.store_epoch());
        // The longer this snapshot took, the later the next one may bring evicted records back.
        self.reread_at = Instant::now() + REREAD_PAUSE.max(start.elapsed() * REREAD_FACTOR);
        Ok(Change { is_reset: self.epoch != epoch_before, ..self.table.replace(snapshot) })
    }

    /// Waits for the next event.
    ///
    /// # Cancel safety
    /// The future may be dropped and the method called again; nothing is lost.
    pub async fn next(&mut self) -> Result<ViewEvent> {
        loop {
            // A revision that an earlier iteration or call has applied may still have to evict records.
            if let Some(change) = self.settle().await
                && !change.is_empty()
            {
                return Ok(ViewEvent::Change(change));
            }
            if let Some(event) = self.ready.pop_front() {
                return Ok(event);
            }
            // With a backlog of events, no await below would suspend, and other tasks would not get the thread.
            if self.busy >= BUSY_MAX {
                self.busy = Duration::ZERO;
                tokio::task::yield_now().await;
            }

            let Some(watcher) = &mut self.watcher else {
                if let Some(end) = self.paused_until {
                    let handle = self.client.connections()?.handle.clone();
                    runtime::within(&handle, async { tokio::time::sleep_until(end).await }).await;
                    self.paused_until = None;
                }
                self.resync().await?;
                continue;
            };
            let reread_is_due = async {
                let handle = self.client.connections()?.handle.clone();
                runtime::within(&handle, async { tokio::time::sleep_until(self.reread_at).await }).await;
                Ok::<_, Error>(())
            };
            let delivery = tokio::select! {
                biased;
                // Evicted records would fit again. Without a watcher, the next iteration reads a new snapshot.
                Ok(()) = reread_is_due, if self.table.has_room_again => {
                    self.watcher = None;
                    continue;
                }
                delivery = poll_fn(|cx| watcher.poll_delivery(cx)) => delivery,
            };

            match delivery {
                Some(Ok(Delivery::Connected(connected))) => self.report_connection(connected),
                Some(Ok(Delivery::Batch(batch))) => self.apply(&batch)?,
                Some(Err(error)) => self.watch_ended(error)?,
                None => return Err(Error::closed("the view")),
            }
        }
    }

    /// Applies one revision to the table. If this returns an error, the next call of [`Self::next`] reads a new snapshot.
    fn apply(&mut self, batch: &WatchBatch) -> Result<()> {
        let start = Instant::now();
        match self.table.apply(batch.revision, &batch.events) {
            Ok(unsettled) => self.unsettled = Some(unsettled),
            Err(error) => {
                self.watcher = None;
                return Err(error);
            }
        }
        self.busy += start.elapsed();
        Ok(())
    }

    /// Completes the change of the last revision, if there is one.
    async fn settle(&mut self) -> Option<Change> {
        self.unsettled.as_ref()?;
        if scan::find_writers(&self.client, &self.keys, &mut self.table).await.is_err() {
            // Without the writers, a neighbour could lose records. A snapshot follows, which waits for the store.
            self.watcher = None;
            return Some(self.table.reject(self.unsettled.take()?));
        }
        Some(self.table.settle(self.unsettled.take()?))
    }

    /// Handles the end of the watch. If this returns an error, the next call of [`Self::next`] reads a new snapshot.
    fn watch_ended(&mut self, error: Error) -> Result<()> {
        self.watcher = None;
        match error.kind() {
            // The next snapshot covers the changes that were missed.
            ErrorKind::Compacted { .. } => {
                let watches = self.client.process_state()?.hub.watch_count_max();
                let spread = SPREAD_PER_WATCH.mul_f64(watches as f64).min(SPREAD_MAX);
                self.paused_until = Some(Instant::now() + Backoff::new(spread, spread).next());
            }
            ErrorKind::ClusterReset => self.ready.push_back(ViewEvent::Reset),
            _ => return Err(error),
        }
        Ok(())
    }

    /// Queues `Fresh` or `Stale` if the state of the connection has changed.
    fn report_connection(&mut self, connected: bool) {
        let was_connected = !self.stale;
        if connected != was_connected {
            self.stale = !connected;
            self.ready.push_back(if connected { ViewEvent::Fresh } else { ViewEvent::Stale });
        }
    }

    /// Reads a new snapshot, and retries until the store answers or there is an event to deliver.
    async fn resync(&mut self) -> Result<()> {
        let mut backoff = Backoff::default();
        let mut retry_log = RetryLog::default();
        loop {
            match self.snapshot().await {
                Ok(change) => {
                    if !change.is_empty() {
                        self.ready.push_back(ViewEvent::Change(change));
                    }
                    return Ok(());
                }
                Err(error)
                    if error.is_temporary()
                        || error.is_refusal()
                        || error.kind() == ErrorKind::ClusterReset =>
                {
                    self.report_connection(false);
                    // Deliver the report first. The watcher is still missing, so a later call retries.
                    if !self.ready.is_empty() {
                        return Ok(());
                    }
                    let connections = self.client.connections()?;
                    let (first_key, _end) = self.keys.wire(self.client.keys());
                    retry_log.failed(&String::from_utf8_lossy(&first_key), "view could not be read", &error);
                    runtime::within(&connections.handle, backoff.wait_after(&error)).await;
                }
                Err(error) => return Err(error),
            }
        }
    }
}
