//! The records behind a subscription: those of the store, or those of the cache until the store first answers.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;

use super::cache::{self, Cache, Content, Stamp};
use super::cache_writer::CacheWriter;
use super::layout::Layout;
use super::service_view::ServiceView;
use crate::backoff::Backoff;
use crate::client::Client;
use crate::clock::BootInstant;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::KeyValue;
use crate::outage::is_outage;
use crate::runtime;
use crate::table::Change;
use crate::transport::endpoint::ConfiguredEndpoint;
use crate::view::ViewEvent;

const MAX_AGE_DEFAULT: Duration = Duration::from_secs(3600);
/// With less, a connected caller's file would be too old between two writes.
const MAX_AGE_MIN: Duration = Duration::from_secs(3);
const MAX_AGE_MAX: Duration = Duration::from_secs(30 * 24 * 3600);
/// A file can be this many times larger than its view, because of escapes.
const FILE_FACTOR: usize = 2;
/// Timers stop while the machine is suspended, so a long one would keep instances past their age.
const AGE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The cache settings of a registry.
#[derive(Clone, Debug, Default)]
pub(super) struct CacheOptions {
    pub dir: Option<PathBuf>,
    pub max_age: Option<Duration>,
}

impl CacheOptions {
    fn cache(&self, client: &Client, layout: &Layout, service: Option<&str>) -> Result<Option<Cache>> {
        let max_age = self.max_age.unwrap_or(MAX_AGE_DEFAULT);
        if !(MAX_AGE_MIN..=MAX_AGE_MAX).contains(&max_age) {
            let text = "maximum age of the cache must be between 3 seconds and 30 days";
            return Err(Error::invalid(format!("{text} max_age={max_age:?}")));
        }
        let dir = match &self.dir {
            None if self.max_age.is_none() => return Ok(None),
            Some(dir) if !dir.as_os_str().is_empty() => dir.clone(),
            _ => return Err(Error::invalid("cache has no directory, set one or remove the cache's options")),
        };

        Ok(Some(Cache {
            dir,
            max_age,
            selection: cache::selection(
                &client.keys().key(b""),
                layout.namespace(),
                service.unwrap_or_default(),
            ),
            endpoints: client.connections()?.options.endpoints.iter().map(ConfiguredEndpoint::name).collect(),
            bytes_max: client.view_bytes_max()?.saturating_mul(FILE_FACTOR),
        }))
    }
}

/// A store that refuses the client, or has too many records for it, is not away.
fn is_store_away(error: &Error) -> bool {
    is_outage(error) && !error.is_refusal() && error.kind() != ErrorKind::ResourceExhausted
}

/// A view of the store, and the writer of its cache.
#[derive(Debug)]
struct Live {
    view: ServiceView,
    writer: Option<CacheWriter>,
}

/// What a subscription with a cache follows.
#[derive(Clone, Debug)]
struct Target {
    client: Client,
    layout: Layout,
    service: Option<String>,
    cache: Arc<Cache>,
}

impl Target {
    fn name(&self) -> &str {
        self.service.as_deref().unwrap_or("*")
    }

    /// Reads the store, and starts to write the cache.
    async fn connect(&self, cached: Option<&Cached>) -> Result<Live> {
        let current_at = Stamp::now();
        let mut view = ServiceView::open(&self.client, &self.layout, self.service.as_deref()).await?;
        if let Some(cached) = cached
            && cached.cluster_id == format!("{:x}", self.client.cluster_id())
            && view.registered().revision() < cached.revision
            && let Some(until) = cached.records.iter().map(|(_, until)| *until).min()
        {
            // The store has lost data since the cache was written.
            let records: Vec<_> = cached.records.iter().map(|(kv, _)| kv.clone()).collect();
            view.keep_missing(&records, until.since(BootInstant::now()));
        }

        let key = format!("{}{}/", self.layout.prefix(), self.service.as_deref().unwrap_or("any"));
        let writer = CacheWriter::new(&self.client, &view);
        writer.start(self.cache.clone(), key, current_at).await?;
        Ok(Live { view, writer: Some(writer) })
    }

    /// Connects as soon as the outage ends.
    async fn reconnect(self, cached: Cached) -> Result<Live> {
        let mut backoff = Backoff::default();
        loop {
            match self.connect(Some(&cached)).await {
                Err(error) if is_store_away(&error) => backoff.wait_after(&error).await,
                result => return result,
            }
        }
    }
}

/// The cached records that are still in use, each with the time at which that ends.
#[derive(Clone, Debug)]
struct Cached {
    records: Vec<(KeyValue, BootInstant)>,
    cluster_id: String,
    revision: i64,
}

impl Cached {
    fn new(content: Content, age: Duration, max_age: Duration) -> Self {
        let now = BootInstant::now();
        let mut records = Vec::new();
        for record in content.records {
            if let Some(left) = record.max_age(max_age).checked_sub(age) {
                records.push((record.into_key_value(), now + left));
            }
        }
        Self { records, cluster_id: content.cluster_id, revision: content.revision }
    }

    /// Removes the records whose time is up, or all of them, and returns that change if there is one.
    fn remove(&mut self, all: bool) -> Option<ViewEvent> {
        let now = BootInstant::now();
        let gone: Vec<_> =
            self.records.extract_if(.., |(_, until)| all || *until <= now).map(|(kv, _)| kv).collect();
        (!gone.is_empty())
            .then(|| ViewEvent::Change(Change { revision: self.revision, gone, ..Change::default() }))
    }
}

/// The task that waits for the store. Dropping this stops it.
#[derive(Debug)]
struct Connecting {
    task: JoinHandle<Result<Live>>,
    pid: u32,
}

impl Drop for Connecting {
    fn drop(&mut self) {
        if self.pid == runtime::pid() {
            self.task.abort();
        }
    }
}

/// The state from a start during an outage until the store's first answer.
#[derive(Debug)]
struct Offline {
    target: Target,
    cached: Cached,
    pid: u32,
    since: Stamp,
    current_at: Stamp,
    connecting: Option<Connecting>,
    /// The store's answer, if that was an error.
    failure: Option<Error>,
}

enum News {
    Event(ViewEvent),
    Connected(Box<Live>),
}

impl Offline {
    /// Reads the cache. If it's unusable, the cause is added to `outage`.
    async fn start(target: Target, outage: Error) -> Result<Self> {
        let since = Stamp::now();
        let read = {
            let cache = target.cache.clone();
            let cluster_id = target.client.cluster_id();
            let now = since.clone();
            target.client.connections()?.handle.spawn_blocking(move || cache.read(cluster_id, &now))
        };
        let (content, age) = match read.await.unwrap_or_else(|error| Err(error.to_string())) {
            Ok(found) => found,
            Err(cause) => {
                let message = format!("{}; cache cannot be used: {cause}", outage.message());
                return Err(outage.with_message(message));
            }
        };

        let current_at = content.current_at.clone();
        let cached = Cached::new(content, age, target.cache.max_age);
        tracing::warn!(
            service = ?target.name(),
            instances = cached.records.len(),
            %since,
            %current_at,
            max_age = ?target.cache.max_age,
            error = %outage,
            "store unavailable, using the cached instances"
        );
        Ok(Self { target, cached, pid: runtime::pid(), since, current_at, connecting: None, failure: None })
    }

    async fn next(&mut self) -> Result<News> {
        if self.pid != runtime::pid() {
            return Err(Error::forked());
        }

        loop {
            let handle = self.target.client.connections()?.handle.clone();
            let connecting = self.connecting.get_or_insert_with(|| {
                let task = handle.spawn(self.target.clone().reconnect(self.cached.clone()));
                Connecting { task, pid: self.pid }
            });
            let limit = self.cached.records.iter().map(|(_, until)| *until).min();
            let pause = limit.map_or(AGE_CHECK_INTERVAL, |limit| limit.since(BootInstant::now()));
            let pause = async { tokio::time::sleep(pause.min(AGE_CHECK_INTERVAL)).await };

            tokio::select! {
                biased;
                result = &mut connecting.task => {
                    self.connecting = None;
                    return match result.unwrap_or_else(|_| Err(Error::closed("the subscription"))) {
                        Ok(live) => Ok(News::Connected(Box::new(live))),
                        Err(error) => self.fail(error).map(News::Event),
                    };
                }
                () = runtime::within(&handle, pause) => {}
            }

            if let Some(event) = self.cached.remove(false) {
                tracing::warn!(
                    service = ?self.target.name(),
                    since = %self.since,
                    current_at = %self.current_at,
                    "cached instances removed, because they are too old and the store is still unavailable"
                );
                return Ok(News::Event(event));
            }
        }
    }

    /// The error would have failed the start, so the cached instances go. The next attempt then returns it.
    fn fail(&mut self, error: Error) -> Result<ViewEvent> {
        if matches!(error.kind(), ErrorKind::Closed | ErrorKind::Forked) {
            return Err(error);
        }
        self.failure = Some(error.clone());
        let event = self.cached.remove(true).ok_or_else(|| error.clone())?;
        tracing::warn!(service = ?self.target.name(), %error, "cached instances removed, because the store refuses the read");
        Ok(event)
    }

    /// Returns the change from the cached records to those of the store.
    fn difference(&self, view: &ServiceView) -> Change {
        let cached = self.cached.records.iter().map(|(kv, _)| kv);
        Change {
            revision: view.registered().revision(),
            put: view.values().cloned().collect(),
            gone: cached.filter(|kv| view.instance(&kv.key).is_none()).cloned().collect(),
            resync: true,
            ..Change::default()
        }
    }
}

#[derive(Debug)]
enum State {
    Live(Box<Live>),
    Offline(Box<Offline>),
}

/// Like a [`ServiceView`], but it can start from a cache, and keeps that cache up to date.
#[derive(Debug)]
pub(super) struct CachedView {
    state: State,
    ready: VecDeque<ViewEvent>,
}

impl From<ServiceView> for CachedView {
    fn from(view: ServiceView) -> Self {
        Self { state: State::Live(Box::new(Live { view, writer: None })), ready: VecDeque::new() }
    }
}

impl CachedView {
    /// Reads the instances from the store, or during an outage from the cache, if there is one.
    pub async fn open(
        client: &Client,
        layout: &Layout,
        service: Option<&str>,
        options: &CacheOptions,
    ) -> Result<Self> {
        let Some(cache) = options.cache(client, layout, service)? else {
            return Ok(ServiceView::open(client, layout, service).await?.into());
        };

        let service = service.map(str::to_owned);
        let target =
            Target { client: client.clone(), layout: layout.clone(), service, cache: Arc::new(cache) };
        match Box::pin(target.connect(None)).await {
            Ok(live) => Ok(Self { state: State::Live(Box::new(live)), ready: VecDeque::new() }),
            Err(error) if is_store_away(&error) => {
                let offline = Box::pin(Offline::start(target, error)).await?;
                Ok(Self { state: State::Offline(Box::new(offline)), ready: [ViewEvent::Stale].into() })
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the view of the store, unless that has yet to answer.
    pub fn live(&self) -> Option<&ServiceView> {
        match &self.state {
            State::Live(live) => Some(&live.view),
            State::Offline(_) => None,
        }
    }

    pub fn values(&self) -> Vec<KeyValue> {
        match &self.state {
            State::Live(live) => live.view.values().cloned().collect(),
            State::Offline(offline) => offline.cached.records.iter().map(|(kv, _)| kv.clone()).collect(),
        }
    }

    pub fn revision(&self) -> i64 {
        match &self.state {
            State::Live(live) => live.view.registered().revision(),
            State::Offline(offline) => offline.cached.revision,
        }
    }

    /// Returns what an error about missing instances should add while the store has yet to answer.
    pub fn explanation(&self) -> String {
        let State::Offline(offline) = &self.state else { return String::new() };
        match &offline.failure {
            Some(error) => format!("; the store refuses the read: {error}"),
            None => format!(
                "; the store is unavailable, and the cache has no usable instance or is too old since={} current_at={}",
                offline.since, offline.current_at
            ),
        }
    }

    /// Waits for the next event.
    ///
    /// # Cancel safety
    /// The future may be dropped and the method called again; nothing is lost.
    pub async fn next(&mut self) -> Result<ViewEvent> {
        if let Some(event) = self.ready.pop_front() {
            return Ok(event);
        }

        let offline = match &mut self.state {
            State::Offline(offline) => offline,
            State::Live(live) => {
                let Live { view, writer } = &mut **live;
                return match writer {
                    Some(writer) => Box::pin(writer.follow(view)).await,
                    None => view.next().await,
                };
            }
        };
        match Box::pin(offline.next()).await? {
            News::Event(event) => Ok(event),
            News::Connected(live) => {
                // A warning too, so that no filter shows the start without the end.
                tracing::warn!(service = ?offline.target.name(), since = %offline.since, "cached instances replaced by those of the store");
                let change = offline.difference(&live.view);
                self.state = State::Live(live);
                self.ready.push_back(ViewEvent::Fresh);
                Ok(ViewEvent::Change(change))
            }
        }
    }
}
