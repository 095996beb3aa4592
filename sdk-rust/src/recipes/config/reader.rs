//! Read handle for a configuration that is kept in sync with the store by the task in [`super::watcher`].

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use futures_util::Stream;
use serde_json::Value;
use tokio::sync::watch;

use super::tree::{self, Items};
use super::watcher::{ConfigChange, ConfigEvent, Rejection, Source};
use crate::error::{Error, Result};
use crate::runtime;

pub(super) struct Loaded<T> {
    pub value: Arc<T>,
    pub tree: Value,
    pub revision: i64,
    pub source: Source,
    pub layers: BTreeMap<String, Items>,
}

pub(super) struct State<T> {
    pub loaded: Arc<Loaded<T>>,
    /// The most recently rejected update, with its sequence number.
    pub rejected: Option<(u64, Rejection)>,
    /// Whether the connection to the store is lost.
    pub is_stale: bool,
}

#[derive(Debug)]
struct Task(tokio::task::AbortHandle);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// A configuration that is kept in sync with the store. Each clone receives the events independently.
pub struct ConfigWatch<T> {
    current: Arc<ArcSwap<T>>,
    states: watch::Receiver<State<T>>,
    seen: Option<Arc<Loaded<T>>>,
    rejected: u64,
    was_stale: bool,
    pid: u32,
    _task: Arc<Task>,
}

/// Omits the values, which may be secrets.
impl<T> std::fmt::Debug for ConfigWatch<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ConfigWatch").finish_non_exhaustive()
    }
}

impl<T> Clone for ConfigWatch<T> {
    fn clone(&self) -> Self {
        Self {
            current: self.current.clone(),
            states: self.states.clone(),
            seen: self.seen.clone(),
            rejected: self.rejected,
            was_stale: self.was_stale,
            pid: self.pid,
            _task: self._task.clone(),
        }
    }
}

impl<T> ConfigWatch<T> {
    /// Creates a reader fed by the `driver` task. Dropping the reader's last clone stops that task.
    pub(super) fn new(
        current: Arc<ArcSwap<T>>,
        states: watch::Receiver<State<T>>,
        driver: tokio::task::AbortHandle,
    ) -> Self {
        Self {
            current,
            states,
            seen: None,
            rejected: 0,
            was_stale: false,
            pid: runtime::pid(),
            _task: Arc::new(Task(driver)),
        }
    }

    /// Returns the last valid configuration, without taking a lock.
    ///
    /// In a forked child process, the configuration stays frozen at its value at the time of the fork.
    pub fn current(&self) -> Arc<T> {
        self.current.load_full()
    }

    /// Returns whether the connection to the store is lost, in which case the configuration may be outdated.
    pub fn is_stale(&self) -> bool {
        self.states.borrow().is_stale
    }

    /// Waits for the next event. The first one is the current configuration.
    ///
    /// Intermediate configurations may be skipped, but the latest is always delivered.
    ///
    /// # Errors
    /// [`Closed`](crate::ErrorKind::Closed) if the client was closed; [`Forked`](crate::ErrorKind::Forked) in a
    /// forked child.
    ///
    /// # Cancel safety
    /// The future may be dropped and the method called again; nothing is lost.
    pub async fn next(&mut self) -> Result<ConfigEvent<T>> {
        if self.pid != runtime::pid() {
            return Err(Error::forked());
        }
        loop {
            {
                let state = self.states.borrow_and_update();
                let has_changed = self.seen.as_ref().is_none_or(|seen| !Arc::ptr_eq(seen, &state.loaded));
                if has_changed {
                    let loaded = state.loaded.clone();
                    let old = self.seen.replace(loaded.clone());
                    let nothing = Value::Object(serde_json::Map::new());
                    let before = old.as_ref().map_or(&nothing, |old| &old.tree);
                    return Ok(ConfigEvent::Changed(ConfigChange {
                        changed_paths: tree::changed(before, &loaded.tree),
                        old: old.as_ref().map(|old| old.value.clone()),
                        new: loaded.value.clone(),
                        revision: loaded.revision,
                        source: loaded.source,
                    }));
                }
                if let Some((number, rejection)) = &state.rejected
                    && *number > self.rejected
                {
                    self.rejected = *number;
                    return Ok(ConfigEvent::Rejected(rejection.clone()));
                }
                if state.is_stale != self.was_stale {
                    self.was_stale = state.is_stale;
                    return Ok(if state.is_stale { ConfigEvent::Stale } else { ConfigEvent::Fresh });
                }
            }
            self.states.changed().await.map_err(|_| Error::closed("the configuration"))?;
        }
    }

    /// Returns the events as a stream, which ends after an error. Clone the reader first to keep using
    /// [`ConfigWatch::current`].
    pub fn into_stream(self) -> impl Stream<Item = Result<ConfigEvent<T>>> + Send + Unpin
    where
        T: Send + Sync + 'static,
    {
        crate::stream::endless(self, |watch| Box::pin(watch.next()))
    }
}
