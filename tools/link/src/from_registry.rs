//! Reads a namespace of a Folkmoot or etcd cluster.

use std::convert::Infallible;
use std::time::Duration;

use folkmoot_client::unstable::ViewEvent;
use folkmoot_client::unstable::registry::{Layout, ServiceView};
use folkmoot_client::{Client, Get};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use crate::state::{Missing, Original, Originals, SOURCE_BYTES_MAX, Source, State, now_ms};
use crate::{Error, Link, Result, copy};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of instances that are decoded before the leader's other work gets its turn.
const DECODES_PER_TURN: usize = 256;

pub(crate) struct Reader<'a> {
    link: &'a Link,
    client: Client,
    layout: Layout,
}

/// How far the watch has come.
struct Progress {
    revision: i64,
    is_connected: bool,
}

/// The result of a linearizable read.
struct Probe {
    revision: i64,
    is_drained: bool,
}

impl<'a> Reader<'a> {
    pub fn new(link: &'a Link, client: &Client, namespace: &str) -> Self {
        Self { link, client: client.with_view_limit(SOURCE_BYTES_MAX), layout: Layout::of(namespace) }
    }

    /// Reads all instances, and then follows them. Returns if the source must be read again.
    pub async fn follow(&self, state: &State) -> Result<()> {
        let start_ms = now_ms();
        let probe = self.probe().await?;
        let mut view = ServiceView::open(&self.client, &self.layout, None).await?;

        let mut originals = Originals::new();
        for (position, kv) in view.values().enumerate() {
            if let Some((name, Some(original))) = self.original(&view, &kv.key) {
                originals.insert(name, original);
            }
            if position % DECODES_PER_TURN == 0 {
                tokio::task::yield_now().await;
            }
        }
        state.update(|source| {
            source.is_drained = probe.is_drained;
            source.is_partial = view.registered().is_partial();
            source.load(originals, start_ms);
            source.missing = self.missing(source);
        });

        let progress = Mutex::new(Progress { revision: view.registered().revision(), is_connected: true });
        tokio::select! {
            outcome = self.apply_changes(&mut view, state, &progress) => outcome,
            never = self.keep_probing(state, &progress) => match never {},
        }
    }

    /// Returns the name of a key, with the original that it has now. Returns `None` if the key isn't selected.
    fn original(&self, view: &ServiceView, key: &[u8]) -> Option<(String, Option<Original>)> {
        let (service, id) = self.layout.names(key)?;
        if !self.link.selects(service) {
            return None;
        }
        let attribute = self.link.address_attribute.as_deref();
        let original = view.instance(key).and_then(|instance| copy::original(instance, attribute));
        Some((format!("{service}/{id}"), original))
    }

    /// A registry knows a service only by its instances, so a misspelled name looks like a service that is down.
    fn missing(&self, source: &Source) -> Missing {
        if self.link.services.is_empty() && source.len() == 0 {
            return Missing::from([(
                self.layout.namespace().to_owned(),
                "the source has no instance in this namespace",
            )]);
        }
        let absent =
            self.link.services.iter().filter(|name| source.below(&format!("{name}/")).next().is_none());
        absent.map(|name| (name.clone(), "the source has no instance of this service")).collect()
    }

    async fn apply_changes(
        &self,
        view: &mut ServiceView,
        state: &State,
        progress: &Mutex<Progress>,
    ) -> Result<()> {
        loop {
            match view.next().await? {
                ViewEvent::Stale => progress.lock().is_connected = false,
                ViewEvent::Fresh => progress.lock().is_connected = true,
                ViewEvent::Reset => {
                    tracing::warn!("link's source was restored or replaced, reading it again");
                    return Ok(());
                }
                ViewEvent::Change(change) => {
                    state.update(|source| {
                        let keys = change.put.iter().chain(&change.gone).map(|kv| &kv.key);
                        for (name, original) in keys.filter_map(|key| self.original(view, key)) {
                            source.set(name, original);
                        }
                        source.is_partial = view.registered().is_partial();
                        source.missing = self.missing(source);
                    });
                    progress.lock().revision = view.registered().revision();
                }
            }
        }
    }

    /// Confirms once a second that the table is current. A silent watch proves nothing: the source may have lost its
    /// quorum, or revoked the link's permission.
    async fn keep_probing(&self, state: &State, progress: &Mutex<Progress>) -> Infallible {
        loop {
            let start = Instant::now();
            let start_ms = now_ms();
            let outcome = self.probe().await;
            let revision_before = progress.lock().revision;
            match &outcome {
                Ok(probe) => state.update(|source| source.is_drained = probe.is_drained),
                Err(error) => state.source.lock().note_failure(start, error),
            }

            sleep(PROBE_INTERVAL).await;
            let Ok(probe) = outcome else { continue };
            let Progress { revision, is_connected } = *progress.lock();
            state.update(|source| {
                if !is_connected {
                    return source.note_failure(start, "the watch is disconnected");
                }
                source.note_contact();
                // The store's revision also counts other keys. So the watch has caught up if it has passed that
                // revision, or has had nothing to deliver.
                if revision >= probe.revision || revision == revision_before {
                    source.read_ms = start_ms;
                }
            });
        }
    }

    async fn probe(&self) -> Result<Probe> {
        let read = self.client.get(Get::new(self.layout.drain_key()).keys_only());
        let response = timeout(PROBE_TIMEOUT, read).await;
        let response =
            response.map_err(|_| Error::Failed("no response from the source in time".into()))??;
        Ok(Probe { revision: response.header.revision, is_drained: response.first().is_some() })
    }
}
