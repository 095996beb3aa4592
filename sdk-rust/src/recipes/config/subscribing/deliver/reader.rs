//! Read handle for a configuration that is kept in sync with the store by the task in [`super::delivery`].

use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};
use folkmoot_formats::tree;
use futures_util::Stream;
use serde_json::Value;
use tokio::sync::oneshot;

use super::follower::{Follower, Request, State};
use crate::error::{Error, Result};
use crate::recipes::config::subscribing::decide::loaded::Loaded;
use crate::recipes::config::subscribing::events::{ConfigChange, ConfigEvent};
use crate::recipes::wait_queue::WITHDRAWAL_MAX;
use crate::runtime;

pub(crate) struct Shared<T> {
    pub current: Arc<ArcSwap<Loaded<T>>>,
    pub follower: ArcSwap<Follower<T>>,
    /// Starts another follower from `current`, in a forked child (CF-13).
    pub restart: Box<dyn Fn() -> Result<Follower<T>> + Send + Sync>,
}

/// A configuration that is kept in sync with the store. Each clone receives the events independently.
///
/// In a forked child, it follows the store again from its first use on. It is stale until the store has responded.
pub struct ConfigWatch<T> {
    shared: Arc<Shared<T>>,
    seen: Option<Arc<Loaded<T>>>,
    returns: u64,
    /// Number of the last rejection that this clone has delivered.
    rejected: u64,
    was_stale: bool,
}

/// Omits the values, which may be secrets.
impl<T> std::fmt::Debug for ConfigWatch<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ConfigWatch").finish_non_exhaustive()
    }
}

impl<T> Clone for ConfigWatch<T> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone(), seen: self.seen.clone(), ..*self }
    }
}

impl<T> ConfigWatch<T> {
    pub(crate) fn new(shared: Shared<T>) -> Self {
        Self { shared: Arc::new(shared), seen: None, returns: 0, rejected: 0, was_stale: false }
    }

    /// Returns the follower of this process. In a forked child, the first call starts a new one.
    fn follower(&self) -> Result<Guard<Arc<Follower<T>>>> {
        let follower = self.shared.follower.load();
        if follower.pid == runtime::pid() {
            return Ok(follower);
        }

        let restarted = (self.shared.restart)()?;
        self.shared.follower.compare_and_swap(&*follower, Arc::new(restarted));
        Ok(self.shared.follower.load())
    }

    /// Returns the last valid configuration, without taking a lock.
    pub fn current(&self) -> Arc<T> {
        // `is_stale` and `next` report a failure.
        let _ = self.follower();
        self.shared.current.load().value.clone()
    }

    /// Returns whether the connection to the store is lost, in which case the configuration may be outdated.
    pub fn is_stale(&self) -> bool {
        self.follower().ok().is_none_or(|follower| follower.states.borrow().is_stale)
    }

    /// Reports whether the application works with `change`, after
    /// [`ConfigBuilder::confirm_manually`](crate::recipes::config::ConfigBuilder::confirm_manually). Publishers see the
    /// error unless the configuration has secrets, so log it too. Call it again when the outcome changes.
    ///
    /// A success caches the configuration. After an error, returns whether [`next`](Self::next) has another one to
    /// apply and confirm: the last accepted one, or at the start the stable release, the cache or the newest release.
    ///
    /// # Cancel safety
    /// If the future is dropped, the outcome may or may not be recorded.
    pub async fn confirm(&self, change: &ConfigChange<T>, outcome: Result<(), String>) -> bool {
        self.call(Request::Confirm(change.new.clone(), outcome)).await.unwrap_or(false)
    }

    /// Reports that the application has ended during the health check period of `change`, and must not start again.
    /// Unlike an error in [`confirm`](Self::confirm), this delivers no other configuration. Used by the CLI.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn abandon(&self, change: &ConfigChange<T>, reason: String) {
        self.call(Request::Abandon(change.new.clone(), reason)).await;
    }

    /// Takes back the application's rejection of the newest release, which is then delivered to this reader again.
    /// The release stays failed for the others until [`Config::retry`](crate::recipes::config::Config::retry).
    ///
    /// # Cancel safety
    /// If the future is dropped, the rejection may or may not remain.
    pub async fn retry(&self) {
        self.call(Request::Retry).await;
    }

    /// Sends a request to the follower, and returns whether another configuration has replaced a failed one. Returns
    /// `None` if the client was closed, which `next` reports.
    async fn call(&self, request: Request<T>) -> Option<bool> {
        let call = self.follower().ok()?.call.clone();
        let (reply, replied) = oneshot::channel();
        call.send((request, reply)).await.ok()?;
        replied.await.ok()
    }

    /// Ends the reports of this reader and its clones, and waits until the last one is deleted. Call it before the
    /// process exits: otherwise publishers wait up to 10 s for this reader.
    pub async fn withdraw(&self) {
        let Ok(progress) = self.follower().map(|follower| follower.progress.clone()) else { return };
        progress.send_modify(|progress| progress.is_withdrawn = true);

        let Ok(handle) = runtime::private() else { return };
        let ended = async { tokio::time::timeout(WITHDRAWAL_MAX, progress.closed()).await };
        // If the store is unreachable, the lease expires.
        let _ = runtime::within(&handle, ended).await;
    }

    /// Waits for the next event. The first one is the current configuration.
    ///
    /// Intermediate configurations may be skipped, but the latest is always delivered.
    ///
    /// # Errors
    /// [`Closed`](crate::ErrorKind::Closed) if the client was closed.
    ///
    /// # Cancel safety
    /// The future may be dropped and the method called again; nothing is lost.
    pub async fn next(&mut self) -> Result<ConfigEvent<T>> {
        let mut states = self.follower()?.states.clone();
        loop {
            if let Some(event) = self.take_event(&states.borrow_and_update()) {
                return Ok(event);
            }
            states.changed().await.map_err(|_| Error::closed("the configuration"))?;
        }
    }

    /// Returns the next event that this clone has not delivered, and marks it as delivered.
    fn take_event(&mut self, state: &State<T>) -> Option<ConfigEvent<T>> {
        let has_changed = self.seen.as_ref().is_none_or(|seen| !Arc::ptr_eq(seen, &state.loaded));
        // A return to the accepted configuration needs a confirmation, even if this clone never saw the change.
        let has_returned = self.returns != state.returns;
        if has_changed || has_returned {
            self.returns = state.returns;
            let loaded = &state.loaded;
            let old = self.seen.replace(loaded.clone());

            let nothing = Value::Object(serde_json::Map::new());
            let before = old.as_ref().map_or(&nothing, |old| &old.tree);
            return Some(ConfigEvent::Changed(ConfigChange {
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
            return Some(ConfigEvent::Rejected(rejection.clone()));
        }

        if state.is_stale != self.was_stale {
            self.was_stale = state.is_stale;
            return Some(if state.is_stale { ConfigEvent::Stale } else { ConfigEvent::Fresh });
        }
        None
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
