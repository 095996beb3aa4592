//! A view of all keys with a prefix, kept current by a watch.
//!
//! It starts with a snapshot. If the changes since the last event have been compacted, it reads a new snapshot and
//! returns the difference, so compaction never ends a view. Changes stay in the bounded queue of the watch until the
//! consumer requests them.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;

use bytes::Bytes;

use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Event, EventKind, KeyValue, Keys};
use crate::runtime;
use crate::selection::{self, Selection};
use crate::watch::{Delivery, Watcher};

/// Changed keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct Change {
    /// Revision that the view has reached.
    pub revision: i64,
    /// Keys that were put, with their new values.
    pub put: Vec<KeyValue>,
    /// Keys that were deleted, with their last values.
    pub gone: Vec<KeyValue>,
    /// Whether this change is a diff between two snapshots, rather than the events of one revision.
    pub resync: bool,
}

impl Change {
    pub fn is_empty(&self) -> bool {
        self.put.is_empty() && self.gone.is_empty()
    }
}

/// Event of a view.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum ViewEvent {
    Change(Change),
    /// The connection to the store was lost: the view may be outdated.
    Stale,
    /// The connection to the store was restored.
    Fresh,
    /// The store was replaced or restored from a backup. A `Change` event with the differences follows.
    Reset,
}

/// The keys under a prefix, with their values.
#[derive(Debug, Default)]
struct Table {
    map: BTreeMap<Bytes, KeyValue>,
    /// Other keys count as absent.
    selection: Option<Box<dyn Selection>>,
}

impl Table {
    fn apply(&mut self, revision: i64, events: Vec<Event>) -> Change {
        let mut change = Change { revision, ..Change::default() };
        for event in events {
            match event.kind {
                EventKind::Put if self.selection.as_ref().is_none_or(|only| only.accepts(&event.kv)) => {
                    let kv = event.kv.detached();
                    self.map.insert(kv.key.clone(), kv.clone());
                    change.put.push(kv);
                }
                EventKind::Put | EventKind::Delete => change.gone.extend(self.map.remove(&event.kv.key)),
            }
        }
        change
    }

    /// Replaces the content with a snapshot, and returns the difference.
    fn replace(&mut self, revision: i64, kvs: Vec<KeyValue>) -> Change {
        let fresh: BTreeMap<Bytes, KeyValue> = kvs.into_iter().map(|kv| (kv.key.clone(), kv)).collect();
        let old = std::mem::replace(&mut self.map, fresh);
        let put = self.map.values().filter(|kv| old.get(&kv.key) != Some(kv)).cloned().collect();
        let gone = old.into_values().filter(|kv| !self.map.contains_key(&kv.key)).collect();
        Change { revision, put, gone, resync: true }
    }
}

/// A view of all keys with a prefix.
#[derive(Debug)]
#[doc(hidden)]
pub struct PrefixView {
    client: Client,
    keys: Keys,
    table: Table,
    revision: i64,
    watcher: Option<Watcher>,
    ready: VecDeque<ViewEvent>,
    stale: bool,
}

impl PrefixView {
    /// Reads the prefix and starts to watch it.
    pub async fn open(client: &Client, prefix: impl Into<String>) -> Result<Self> {
        Self::of_keys(client, Keys::prefix(prefix.into())).await
    }

    /// Reads any range and starts to watch it.
    pub async fn of_keys(client: &Client, keys: Keys) -> Result<Self> {
        Self::of_selection(client, keys, None).await
    }

    /// Like [`Self::of_keys`], but keeps and reports only the selected keys.
    pub(crate) async fn of_selection(
        client: &Client,
        keys: Keys,
        selection: Option<Box<dyn Selection>>,
    ) -> Result<Self> {
        let mut view = Self {
            client: client.clone(),
            keys,
            table: Table { selection, ..Table::default() },
            revision: 0,
            watcher: None,
            ready: VecDeque::new(),
            stale: false,
        };
        view.snapshot().await?;
        Ok(view)
    }

    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns whether the connection to the store is lost.
    #[cfg(feature = "config")]
    pub fn is_stale(&self) -> bool {
        self.stale
    }

    pub fn get(&self, key: &[u8]) -> Option<&KeyValue> {
        self.table.map.get(key)
    }

    pub fn values(&self) -> impl Iterator<Item = &KeyValue> {
        self.table.map.values()
    }

    /// Returns the keys with a longer prefix.
    pub(crate) fn below(&self, prefix: String) -> impl Iterator<Item = &KeyValue> {
        let prefix = Bytes::from(prefix);
        self.table
            .map
            .range(prefix.clone()..)
            .map(|(_, kv)| kv)
            .take_while(move |kv| kv.key.starts_with(&prefix))
    }

    /// Waits for the next event, but at most for `limit`. The read of a new snapshot is not interrupted.
    pub(crate) async fn next_within(&mut self, limit: std::time::Duration) -> Result<()> {
        if self.watcher.is_none() && self.ready.is_empty() {
            return self.resync().await;
        }
        tokio::time::timeout(limit, self.next()).await.map_or(Ok(()), |event| event.map(drop))
    }

    async fn snapshot(&mut self) -> Result<Change> {
        let (revision, kvs) =
            selection::get(&self.client, &self.keys, self.table.selection.as_deref()).await?;
        let keys = self.keys.clone();
        let watcher = self.client.watch(keys).report_connection().open_at(revision + 1)?;
        // Do not await below this point, so that cancellation cannot leave the state half updated.
        self.watcher = Some(watcher);
        self.revision = revision;
        Ok(self.table.replace(revision, kvs))
    }

    /// Waits for the next event.
    ///
    /// # Cancel safety
    /// The future may be dropped and the method called again; nothing is lost.
    pub async fn next(&mut self) -> Result<ViewEvent> {
        loop {
            if let Some(event) = self.ready.pop_front() {
                return Ok(event);
            }
            let Some(watcher) = &mut self.watcher else {
                self.resync().await?;
                continue;
            };
            match poll_fn(|cx| watcher.poll_delivery(cx)).await {
                Some(Ok(Delivery::Connected(connected))) => self.report_connection(connected),
                Some(Ok(Delivery::Batch(batch))) => {
                    self.report_connection(true);
                    self.revision = batch.revision;
                    let change = self.table.apply(batch.revision, batch.events);
                    if !change.is_empty() {
                        return Ok(ViewEvent::Change(change));
                    }
                }
                Some(Err(error)) => self.watch_ended(error)?,
                None => return Err(Error::closed("the view")),
            }
        }
    }

    /// Handles the end of the watch. If this returns an error, the next call of [`Self::next`] reads a new snapshot.
    fn watch_ended(&mut self, error: Error) -> Result<()> {
        self.watcher = None;
        match error.kind() {
            ErrorKind::Compacted { .. } => {}
            ErrorKind::ClusterReset => self.ready.push_back(ViewEvent::Reset),
            _ => return Err(error),
        }
        Ok(())
    }

    fn report_connection(&mut self, connected: bool) {
        if self.stale == connected {
            self.stale = !connected;
            self.ready.push_back(if connected { ViewEvent::Fresh } else { ViewEvent::Stale });
        }
    }

    /// Reads a new snapshot, and retries until the store answers or there is an event to deliver.
    async fn resync(&mut self) -> Result<()> {
        let mut backoff = Backoff::default();
        loop {
            match self.snapshot().await {
                Ok(change) => {
                    self.ready.extend((!change.is_empty()).then_some(ViewEvent::Change(change)));
                    return Ok(());
                }
                Err(error) if error.is_retryable() || error.kind() == ErrorKind::ClusterReset => {
                    self.report_connection(false);
                    if !self.ready.is_empty() {
                        return Ok(());
                    }
                    let connections = self.client.connections()?;
                    runtime::within(&connections.handle, backoff.wait()).await;
                }
                Err(error) => return Err(error),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kv(key: &str, value: &str, revision: i64) -> KeyValue {
        KeyValue {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            mod_revision: revision,
            ..KeyValue::default()
        }
    }

    #[test]
    fn w_6_a_new_snapshot_is_reported_as_a_diff() {
        let mut table = Table::default();
        table.replace(5, vec![kv("a", "1", 1), kv("b", "1", 2), kv("c", "1", 3)]);
        let change = table.replace(9, vec![kv("a", "1", 1), kv("b", "2", 8), kv("d", "1", 9)]);
        assert_eq!(change.put, [kv("b", "2", 8), kv("d", "1", 9)]);
        assert_eq!(change.gone, [kv("c", "1", 3)]);
        assert!(change.resync);
    }

    #[test]
    fn the_deletion_of_an_unknown_key_is_no_change() {
        let mut table = Table::default();
        let event = Event { kind: EventKind::Delete, kv: kv("a", "", 3), prev: None };
        assert!(table.apply(3, vec![event]).is_empty());
    }
}
