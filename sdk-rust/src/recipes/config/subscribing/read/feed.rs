//! Follows the namespaces of one reader, through outages and failed watches.

use std::collections::BTreeMap;
use std::time::Duration;

use folkmoot_formats::tree::Items;
use futures_util::FutureExt as _;
use futures_util::future::select_all;
use tokio::time::{Instant, sleep, timeout};

use super::debounce::{Cause, Debounce};
use super::layer::{self, Layer};
use super::status::{Status, Statuses};
use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::Get;
use crate::missing::{Position, Sightings};
use crate::outage::RetryLog;
use crate::pages::is_too_large;
use crate::recipes::config::namespace::items_prefix;
use crate::recipes::config::releases::ledger;
use crate::recipes::config::releases::report::Identity;
use crate::recipes::config::rules::ReleaseState;
use crate::view::{PrefixView, REREAD_PAUSE, ViewEvent};

/// The content of all namespaces. The lists have one element for each.
#[derive(Clone, Default)]
pub(crate) struct Received {
    pub layers: BTreeMap<String, Items>,
    pub releases: Vec<i64>,
    pub revisions: Vec<i64>,
    /// Equal for all readers that have received the same writes and retries. It reveals nothing about the values.
    pub version: String,
    pub statuses: Statuses,
    pub is_stale: bool,
    /// Whether any namespace [may have secrets](layer::may_have_secrets).
    pub may_have_secrets: bool,
}

impl Received {
    pub fn state(&self) -> ReleaseState {
        self.statuses.state(&self.version)
    }

    /// Returns the release that is most likely to be wrong: the failed one, or else the last change.
    pub fn in_doubt(&self) -> Option<&Status> {
        let failed = self.statuses.0.iter().find(|status| status.failure(&self.version).is_some());
        failed.or(self.statuses.latest())
    }

    /// Describes the stored failure of this configuration.
    pub fn stop_reason(&self) -> Option<String> {
        let (namespace, failure) = self.statuses.failure(&self.version)?;
        let reader = failure.reader.escape_debug();
        let reason = failure.reason.replace(char::is_control, " ");
        Some(format!(
            "stopped, because reader {reader} rejected the release: {reason}; roll it back, or run config retry {namespace}"
        ))
    }

    pub fn revision(&self) -> i64 {
        self.revisions.iter().copied().max().unwrap_or(0)
    }
}

pub(crate) enum Update {
    Received(Received),
    Stale,
    TooLarge(Error),
}

pub(crate) struct Feed {
    client: Client,
    namespaces: Vec<String>,
    identity: Option<Identity>,
    debounce: Debounce,
    /// One for each namespace, or none.
    views: Vec<PrefixView>,
    sightings: Sightings,
    backoff: Backoff,
    retry_log: RetryLog,
    /// Time before the next attempt to connect.
    pause: Duration,
}

impl Feed {
    pub fn new(
        client: Client,
        namespaces: Vec<String>,
        identity: Option<Identity>,
        debounce: Option<Duration>,
    ) -> Self {
        Self {
            client,
            namespaces,
            identity,
            debounce: Debounce::new(debounce),
            views: Vec::new(),
            sightings: Sightings::default(),
            backoff: Backoff::default(),
            retry_log: RetryLog::default(),
            pause: Duration::ZERO,
        }
    }

    /// Records the items that the application has from the cache or from its parent. A `cluster_id` of 0 is unknown.
    pub fn remember(&mut self, layers: &BTreeMap<String, Items>, cluster_id: u64, revision: i64) {
        let position = Position { cluster_id, epoch: self.client.store_epoch(), revision };
        for (namespace, _) in layers.iter().filter(|(_, items)| !items.is_empty()) {
            self.sightings.record(namespace, position);
        }
    }

    /// Finds the cached namespaces that this store has never had. Another store may have the same cluster id, and have
    /// passed the revision of the cache. If its history is compacted, they count as deleted.
    pub async fn compare_history(&mut self, layers: &BTreeMap<String, Items>, revision: i64) {
        for (namespace, view) in self.namespaces.iter().zip(&self.views) {
            if view.values().next().is_some() || layers.get(namespace).is_none_or(Items::is_empty) {
                continue;
            }
            let earlier = Get::prefix(items_prefix(namespace)).at_revision(revision).count_only();
            if self.client.get_bounded(earlier).await.is_ok_and(|response| response.count == 0) {
                self.sightings.record_missing(namespace);
            }
        }
    }

    /// Starts to follow all namespaces. One that is too large is an `InvalidConfig` error.
    pub async fn connect(&mut self) -> Result<()> {
        let mut views = Vec::new();
        for namespace in &self.namespaces {
            match layer::open(&self.client, namespace).await {
                Err(error) if is_too_large(&error) => return Err(error.with_kind(ErrorKind::InvalidConfig)),
                view => views.push(view?),
            }
        }

        self.views = views;
        self.backoff.reset();
        Ok(())
    }

    /// Returns the current content of the views, as this reader receives it.
    ///
    /// Fails with `ClusterReset` while the store is another one, and lacks a namespace.
    pub fn received(&mut self) -> Result<Received> {
        let mut received = Received::default();
        let mut missing = None;
        let mut writes = Vec::new();
        for (namespace, view) in self.namespaces.iter().zip(&self.views) {
            let Layer { items, status, retries } = layer::read(namespace, view, self.identity.as_ref());
            let exists = !items.is_empty() || status.as_ref().is_some_and(|status| status.head_revision > 0);
            let position = Position {
                cluster_id: self.client.cluster_id(),
                epoch: view.epoch(),
                revision: view.revision(),
            };
            if self.sightings.is_missing(namespace, exists, position) {
                missing = Some(namespace);
            }

            writes.push((retries, layer::writes(namespace, view, &items)));
            received.layers.insert(namespace.clone(), items);
            received.releases.push(status.as_ref().map_or(0, |status| status.release));
            received.statuses.0.extend(status.filter(|_| self.identity.is_some()));
            received.revisions.push(view.revision());
            received.is_stale |= view.is_stale();
            received.may_have_secrets |= layer::may_have_secrets(namespace, view);
        }

        if let Some(namespace) = missing {
            let text = format!(
                "the store was replaced and lacks the configuration: restore its data, or publish again \
                 namespace={namespace:?}"
            );
            return Err(Error::new(ErrorKind::ClusterReset, text));
        }
        received.version = ledger::digest(&ledger::encode(&writes));
        Ok(received)
    }

    /// Returns the current content, unless the application has to keep its own.
    fn update(&mut self) -> Update {
        match self.received() {
            Ok(received) => Update::Received(received),
            Err(error) => {
                tracing::warn!(error = error.as_field(), "keeping the last configuration");
                Update::Stale
            }
        }
    }

    /// Waits for the next update. Returns `None` if the client was closed. Dropping the future can lose a change.
    pub async fn next(&mut self) -> Option<Update> {
        // Follow the views while there are any. Without them, the code after the loop reads the configuration anew.
        while !self.views.is_empty() {
            match self.event().await {
                Ok(ViewEvent::Stale) => return Some(Update::Stale),
                // A `Change` with the differences, if any, follows.
                Ok(ViewEvent::Reset) => {}
                // The configuration may have changed during an outage, so it is read before it counts as fresh.
                Ok(event @ (ViewEvent::Change(_) | ViewEvent::Fresh)) => {
                    self.retry_log.succeeded();
                    self.settle(event).await;
                    return Some(self.update());
                }
                Err(error) if error.kind() == ErrorKind::Closed => return None,
                Err(error) => {
                    self.retry_log.failed(&self.namespaces.join(","), "configuration watch failed", &error);
                    self.views.clear();
                }
            }
        }

        sleep(std::mem::take(&mut self.pause)).await;
        match self.connect().await {
            Ok(()) => Some(self.update()),
            Err(error) if error.kind() == ErrorKind::Closed => None,
            Err(error) if is_too_large(&error) => {
                self.pause = REREAD_PAUSE + self.backoff.next();
                Some(Update::TooLarge(error))
            }
            // Also if the store has rejected the request, the latest configuration is unknown.
            Err(error) => {
                self.retry_log.failed(&self.namespaces.join(","), "configuration could not be read", &error);
                self.pause = self.backoff.next_after(&error);
                Some(Update::Stale)
            }
        }
    }

    /// Waits for the next event of any view. There must be at least one view.
    async fn event(&mut self) -> Result<ViewEvent> {
        let events: Vec<_> = self.views.iter_mut().map(|view| Box::pin(view.next())).collect();
        let (event, ..) = select_all(events).await;
        event
    }

    /// Collects the events after this one, for as long as [`Debounce`] waits for them.
    async fn settle(&mut self, mut event: ViewEvent) {
        let until = self.debounce.begin(Instant::now());
        loop {
            let now = Instant::now();
            let wait = self.debounce.record(Cause::of(&event, &self.namespaces), now);
            if now >= until {
                return;
            }

            // A timer would take a millisecond even for a wait of zero.
            let next = if wait.is_zero() {
                self.event().now_or_never()
            } else {
                timeout(wait, self.event()).await.ok()
            };
            // An error can be ignored here, because the next event repeats it if the problem persists.
            let Some(Ok(next)) = next else { return };
            event = next;
        }
    }
}
