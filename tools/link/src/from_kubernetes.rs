//! Follows the Services and the EndpointSlices of a Kubernetes namespace.

use std::convert::Infallible;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use folkmoot_kubernetes::{StatusCode, Watch};
use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::time::{Instant, sleep, sleep_until};

use crate::services::{EXPORT_SELECTOR, Service, Table};
use crate::slices::{List, Metadata, SERVICE_LABEL, Slice};
use crate::state::{State, now_ms};
use crate::{Error, Kubernetes, Link, Result};

const PAGE_ITEMS: &str = "50";
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// Shortest time between the starts of two watches, in case the server ends each at once.
const WATCH_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Keeps an endless list from becoming a flood of requests.
const EMPTY_PAGE_PAUSE: Duration = Duration::from_millis(100);
/// Longest time for all pages of a list.
const LIST_TIME_MAX: Duration = Duration::from_secs(30);
/// A read that is throttled for longer counts as failed, so that the link's status shows the cause.
const THROTTLE_TIME_MAX: Duration = Duration::from_secs(5);

/// Repeats a request that the API server throttles briefly.
async fn with_retries<T, F: Future<Output = folkmoot_kubernetes::Result<T>>>(
    request: impl Fn() -> F,
) -> Result<T> {
    let start = Instant::now();
    loop {
        let outcome = request().await;
        match outcome.as_ref().err().and_then(folkmoot_kubernetes::Error::throttled_for) {
            Some(pause) if start.elapsed() + pause <= THROTTLE_TIME_MAX => sleep(pause).await,
            _ => return Ok(outcome?),
        }
    }
}

impl Kubernetes {
    pub(crate) fn services_path(&self) -> String {
        format!("api/v1/namespaces/{}/services", self.namespace)
    }

    pub(crate) fn slices_path(&self) -> String {
        format!("apis/discovery.k8s.io/v1/namespaces/{}/endpointslices", self.namespace)
    }

    /// Passes each selected object of a list to `take`, and returns the list's resource version.
    pub(crate) async fn list<T: DeserializeOwned>(
        &self,
        path: &str,
        selector: &str,
        mut take: impl FnMut(T) -> Result<()>,
    ) -> Result<String> {
        let deadline = Instant::now() + LIST_TIME_MAX;
        let mut token = String::new();
        while Instant::now() < deadline {
            let query = [("labelSelector", selector), ("limit", PAGE_ITEMS), ("continue", &token)];
            let page: List<T> = with_retries(|| self.api.get(path, &query)).await?;
            if page.items.is_empty() && !page.metadata.r#continue.is_empty() {
                sleep(EMPTY_PAGE_PAUSE).await;
            }
            page.items.into_iter().try_for_each(&mut take)?;

            if page.metadata.r#continue.is_empty() {
                return Ok(page.metadata.resource_version);
            }
            token = page.metadata.r#continue;
        }
        Err(Error::Failed(format!("the API server's list didn't end within 30 s path={path}")))
    }
}

#[derive(Deserialize)]
struct Event<T> {
    r#type: String,
    object: T,
}

/// A kind of object that the reader follows.
trait Object: DeserializeOwned {
    fn metadata(&self) -> &Metadata;
    /// Returns the Services whose originals may differ now.
    fn apply_to(self, table: &mut Table, is_deleted: bool) -> Result<Vec<String>>;
}

impl Object for Service {
    fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    fn apply_to(self, table: &mut Table, is_deleted: bool) -> Result<Vec<String>> {
        table.apply_service(self, is_deleted)
    }
}

impl Object for Slice {
    fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    fn apply_to(self, table: &mut Table, is_deleted: bool) -> Result<Vec<String>> {
        table.apply_slice(self, is_deleted)
    }
}

/// The selected objects of one kind.
struct Selection {
    path: String,
    selector: String,
}

/// One attempt to follow the source.
pub(crate) struct Reader<'a> {
    kubernetes: &'a Kubernetes,
    services: Selection,
    slices: Selection,
    table: Mutex<Table<'a>>,
    /// Number of watches that have ended, and wait until the API server accepts another.
    throttled_watches: AtomicUsize,
}

impl<'a> Reader<'a> {
    pub fn new(link: &'a Link, kubernetes: &'a Kubernetes) -> Self {
        // No selector matches a set of names, so the table picks the named Services.
        let (of_services, of_slices) = if link.services.is_empty() {
            (EXPORT_SELECTOR.to_owned(), SERVICE_LABEL.to_owned())
        } else {
            let names = Vec::from_iter(link.services.iter().cloned()).join(",");
            (String::new(), format!("{SERVICE_LABEL} in ({names})"))
        };
        Self {
            kubernetes,
            services: Selection { path: kubernetes.services_path(), selector: of_services },
            slices: Selection { path: kubernetes.slices_path(), selector: of_slices },
            table: Mutex::new(Table::new(&link.services)),
            throttled_watches: AtomicUsize::new(0),
        }
    }

    /// Lists the Services and the slices, and then watches them. Returns if they must be listed again.
    pub async fn follow(self, state: &State) -> Result<()> {
        match self.list_and_watch(state).await {
            Err(Error::Kubernetes(error)) if error.status == Some(StatusCode::FORBIDDEN) => {
                Err(Error::Failed(format!(
                    "a permission is missing, let the link's Role list and watch services and endpointslices: {error}"
                )))
            }
            outcome => outcome,
        }
    }

    async fn list_and_watch(&self, state: &State) -> Result<()> {
        let start_ms = now_ms();
        // Both watches open first. Without the permission to watch, each attempt would look like a recovery.
        let services = self.open::<Service>(&self.services).await?;
        let slices = self.open::<Slice>(&self.slices).await?;
        state.update(|source| {
            let table = self.table.lock();
            source.missing = table.missing();
            source.load(table.originals(), start_ms);
        });

        tokio::select! {
            outcome = self.apply_changes::<Service>(&self.services, services, state) => outcome,
            outcome = self.apply_changes::<Slice>(&self.slices, slices, state) => outcome,
            Err(error) = self.keep_probing(state) => Err(error),
        }
    }

    /// Lists objects into the table. Returns the watch of their changes, and the version at which it starts.
    async fn open<T: Object>(&self, selection: &Selection) -> Result<(Watch, String)> {
        let Selection { path, selector } = selection;
        let take = |object: T| object.apply_to(&mut self.table.lock(), false).map(drop);
        let version = self.kubernetes.list(path, selector, take).await?;
        let watch = with_retries(|| self.kubernetes.api.watch(path, selector, &version)).await?;
        Ok((watch, version))
    }

    async fn apply_changes<T: Object>(
        &self,
        selection: &Selection,
        (mut watch, mut version): (Watch, String),
        state: &State,
    ) -> Result<()> {
        loop {
            let start = Instant::now();
            while let Some(Event { r#type, object }) = watch.next::<Event<T>>().await? {
                // Most often the version is too old. The next list reports any other cause.
                if r#type == "ERROR" {
                    return Ok(());
                }
                version.clone_from(&object.metadata().resource_version);
                if r#type != "BOOKMARK" {
                    self.apply(object, r#type == "DELETED", state)?;
                }
            }

            sleep_until(start + WATCH_INTERVAL_MIN).await;
            watch = match self.watch_again(selection, &version, state).await {
                Err(error) if error.status == Some(StatusCode::GONE) => return Ok(()),
                watch => watch?,
            };
        }
    }

    fn apply(&self, object: impl Object, is_deleted: bool, state: &State) -> Result<()> {
        let mut table = self.table.lock();
        for service in object.apply_to(&mut table, is_deleted)? {
            state.update(|source| {
                source.replace(&format!("{service}/"), table.originals_of(&service));
                source.missing = table.missing();
            });
        }
        Ok(())
    }

    /// Continues a watch that has ended. It waits out any throttling, because a new list would only add to the load.
    async fn watch_again(
        &self,
        selection: &Selection,
        version: &str,
        state: &State,
    ) -> folkmoot_kubernetes::Result<Watch> {
        loop {
            let error = match self.kubernetes.api.watch(&selection.path, &selection.selector, version).await {
                Ok(watch) => {
                    if self.throttled_watches.load(Ordering::Relaxed) == 0 {
                        state.update(|source| source.note_contact());
                    }
                    return Ok(watch);
                }
                Err(error) => error,
            };
            let Some(pause) = error.throttled_for() else { return Err(error) };

            state.source.lock().note_failure(Instant::now(), &error);
            self.throttled_watches.fetch_add(1, Ordering::Relaxed);
            sleep(pause).await;
            self.throttled_watches.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Confirms at intervals that the API server answers, because a watch is silent in a network partition too.
    async fn keep_probing(&self, state: &State) -> Result<Infallible> {
        let mut pause = PROBE_INTERVAL;
        loop {
            sleep(std::mem::replace(&mut pause, PROBE_INTERVAL)).await;
            if self.throttled_watches.load(Ordering::Relaxed) > 0 {
                continue;
            }

            let start_ms = now_ms();
            let query = [("labelSelector", &*self.slices.selector), ("limit", "1")];
            if let Err(error) = self.kubernetes.api.get::<List<IgnoredAny>>(&self.slices.path, &query).await {
                // A server that throttles has answered too, and its watches go on.
                pause = pause.max(error.throttled_for().ok_or(error)?);
            }
            state.source.lock().read_ms = start_ms;
        }
    }
}
