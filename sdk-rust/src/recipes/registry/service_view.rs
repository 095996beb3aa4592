//! The instances that callers use: the registered ones, and the expired ones of a service that has no others.
//! Those that are missing from a replaced store count as expired.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::OptionFuture;
use tokio::time::{Instant, sleep_until};

use super::endings::{EndingReader, Endings, ROOM_DIVISOR};
use super::instance::Instance;
use super::layout::Layout;
use super::neighbours::Neighbours;
use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::{ErrorKind, Result};
use crate::kv::KeyValue;
use crate::outage::RetryLog;
use crate::runtime;
use crate::table::{Change, ENTRY_BYTES};
use crate::view::{PrefixView, ViewEvent};

/// An expired instance that is still in use.
#[derive(Debug)]
struct Kept {
    service: String,
    record: KeyValue,
    sockets: Vec<String>,
    /// A record that is created after this revision can take the address.
    revision: i64,
    until: Instant,
}

impl Kept {
    fn size_bytes(&self) -> usize {
        let socket_bytes: usize = self.sockets.iter().map(String::len).sum();
        ENTRY_BYTES + self.record.key.len() + self.record.value.len() + socket_bytes
    }
}

enum News {
    Own(ViewEvent),
    Neighbours(Result<Vec<KeyValue>>),
    /// The time of an expired instance is up.
    TimeIsUp,
}

/// Follows one service, or all. Its changes show an expired instance as put for as long as it stays in use.
#[derive(Debug)]
pub struct ServiceView {
    registered: PrefixView,
    kept: BTreeMap<Bytes, Kept>,
    service: Option<String>,
    /// Set while a view of one service keeps instances.
    neighbours: Option<Neighbours>,
    reader: EndingReader,
    /// How long the instances of a replaced store stay in use. That needs no history.
    keep_replaced: Duration,
    /// The last answer, until the view has caught up with it. A backlog of deletions thus costs one request.
    endings: Endings,
    /// A change of `registered` that waits for the history.
    undecided: Option<Change>,
    /// Set while the store doesn't answer for that change.
    retry_at: Option<Instant>,
    backoff: Backoff,
    retry_log: RetryLog,
    is_watch_stale: bool,
    has_reported_stale: bool,
}

fn takes_calls(layout: &Layout, kv: &KeyValue) -> bool {
    layout.read(kv).is_some_and(|instance| instance.takes_calls())
}

/// Returns whether no registered instance of a service takes calls.
fn is_empty(layout: &Layout, registered: &PrefixView, service: &str) -> bool {
    !registered.below(format!("{}{service}/", layout.prefix())).any(|kv| takes_calls(layout, kv))
}

impl ServiceView {
    /// Reads the instances, and starts to watch them.
    pub async fn open(client: &Client, layout: &Layout, service: Option<&str>) -> Result<Self> {
        let mut view = Self::without_expired(client, layout, service).await?;
        view.reader = EndingReader::new(client, layout, service)?;
        view.keep_replaced = view.reader.keep;
        view.undecided = Some(Change { resync: true, ..Change::default() });
        view.decide().await?;
        Ok(view)
    }

    /// Like [`Self::open`], for only the registered instances.
    pub async fn without_expired(client: &Client, layout: &Layout, service: Option<&str>) -> Result<Self> {
        let mut reader = EndingReader::new(client, layout, service)?;
        reader.keep = Duration::ZERO;
        Ok(Self {
            registered: Box::pin(layout.view(client, service)).await?,
            kept: BTreeMap::new(),
            service: service.map(str::to_owned),
            neighbours: None,
            reader,
            keep_replaced: Duration::ZERO,
            endings: Endings::default(),
            undecided: None,
            retry_at: None,
            backoff: Backoff::default(),
            retry_log: RetryLog::default(),
            is_watch_stale: false,
            has_reported_stale: false,
        })
    }

    /// Returns the records that are in the store.
    pub fn registered(&self) -> &PrefixView {
        &self.registered
    }

    /// Returns the last records of the expired instances.
    pub fn expired(&self) -> impl Iterator<Item = &KeyValue> {
        self.kept.values().map(|kept| &kept.record)
    }

    /// Returns all records.
    pub fn values(&self) -> impl Iterator<Item = &KeyValue> {
        self.registered.values().chain(self.expired())
    }

    /// Returns the instance with this key, and marks it if it has expired.
    pub fn instance(&self, key: &[u8]) -> Option<Instance> {
        if let Some(kv) = self.registered.get(key) {
            return self.reader.layout.read(kv);
        }
        let mut instance = self.reader.layout.read(&self.kept.get(key)?.record)?;
        instance.is_expired = true;
        Some(instance)
    }

    /// Returns how much longer an expired instance stays in use, or `None` for any other key.
    pub(super) fn time_left(&self, key: &[u8]) -> Option<Duration> {
        Some(self.kept.get(key)?.until.saturating_duration_since(Instant::now()))
    }

    /// Treats `records` as those of a store that this one has replaced, and keeps them for at most `limit`.
    pub(super) fn keep_missing(&mut self, records: &[KeyValue], limit: Duration) {
        let mut missing = self.select_missing(records);
        missing.values_mut().for_each(|kept| kept.until = kept.until.min(Instant::now() + limit));
        if let Some(service) = self.service.as_ref().filter(|_| !missing.is_empty()) {
            self.neighbours =
                Some(Neighbours::after(&self.reader.client, &self.reader.layout, service, None));
        }
        self.kept.extend(missing);
    }

    /// Returns whether a dropped call of [`Self::next`] has left a service empty that may not stay so.
    pub fn is_undecided(&self) -> bool {
        self.undecided.is_some()
    }

    /// Waits for the next event.
    ///
    /// # Cancel safety
    /// The future may be dropped and the method called again; nothing is lost.
    pub async fn next(&mut self) -> Result<ViewEvent> {
        loop {
            let is_stale = self.is_watch_stale || self.retry_at.is_some();
            if is_stale != self.has_reported_stale {
                self.has_reported_stale = is_stale;
                return Ok(if is_stale { ViewEvent::Stale } else { ViewEvent::Fresh });
            }

            if self.is_undecided() {
                match self.try_to_decide().await? {
                    Some(change) => return Ok(ViewEvent::Change(change)),
                    None => continue,
                }
            }

            match self.next_news().await? {
                News::TimeIsUp => return Ok(ViewEvent::Change(self.drop_overdue())),
                News::Neighbours(records) => {
                    let change = self.drop_taken(records);
                    if !change.is_empty() {
                        return Ok(ViewEvent::Change(change));
                    }
                }
                News::Own(ViewEvent::Change(change)) => self.undecided = Some(change),
                News::Own(ViewEvent::Stale) => self.is_watch_stale = true,
                News::Own(ViewEvent::Fresh) => self.is_watch_stale = false,
                News::Own(ViewEvent::Reset) => {
                    self.endings = Endings::default();
                    return Ok(ViewEvent::Reset);
                }
            }
        }
    }

    /// Waits for an event of the records, or for one that can end an expired instance.
    async fn next_news(&mut self) -> Result<News> {
        let Some(limit) = self.kept.values().map(|kept| kept.until).min() else {
            self.neighbours = None;
            return self.registered.next().await.map(News::Own);
        };
        if limit <= Instant::now() {
            return Ok(News::TimeIsUp);
        }

        let handle = self.reader.client.connections()?.handle.clone();
        let neighbours = OptionFuture::from(self.neighbours.as_mut().map(|others| Box::pin(others.next())));
        tokio::select! {
            biased;
            event = self.registered.next() => event.map(News::Own),
            Some(records) = neighbours => Ok(News::Neighbours(records)),
            () = runtime::within(&handle, async { sleep_until(limit).await }) => Ok(News::TimeIsUp),
        }
    }

    /// Returns `None` if the store hasn't answered. The last instances then stay in use, as in any outage.
    async fn try_to_decide(&mut self) -> Result<Option<Change>> {
        if let Some(retry_at) = self.retry_at {
            let handle = self.reader.client.connections()?.handle.clone();
            runtime::within(&handle, async { sleep_until(retry_at).await }).await;
        }

        match self.decide().await {
            Ok(change) => {
                self.retry_at = None;
                self.backoff.reset();
                self.retry_log.succeeded();
                Ok(Some(change))
            }
            Err(error) if matches!(error.kind(), ErrorKind::Closed | ErrorKind::Forked) => Err(error),
            Err(error) => {
                self.retry_at = Some(Instant::now() + self.backoff.next_after(&error));
                self.retry_log.failed(self.reader.layout.namespace(), "service subscription failed", &error);
                Ok(None)
            }
        }
    }

    /// Completes the undecided change with the expired instances that come into use or go out of it.
    async fn decide(&mut self) -> Result<Change> {
        let emptied = self.find_emptied().await?;
        let bytes_max = self.reader.client.view_bytes_max()? / ROOM_DIVISOR;

        // Do not await below this point, so that cancellation cannot lose the change.
        let mut change = self.undecided.take().unwrap_or_default();
        if change.is_reset {
            // The revisions of two stores don't compare.
            self.kept.values_mut().for_each(|kept| kept.revision = 0);
        }
        let mut dropped = drop_replaced(&mut self.kept, &self.reader.layout, &change.put);
        dropped.retain(|kv| self.registered.get(&kv.key).is_none());
        change.gone.extend(dropped);

        let mut added = self.select_expired(&emptied, bytes_max);
        if change.is_reset {
            added.extend(self.select_missing(&change.gone));
        }
        change.put.extend(added.values().map(|kept| kept.record.clone()));
        change.gone.retain(|kv| !added.contains_key(&kv.key));
        if let Some(service) = self.service.as_ref().filter(|_| change.is_reset || !added.is_empty()) {
            // The history has covered the new expiries, and says nothing about the instances of a replaced store.
            let checked = (!change.is_reset && self.kept.is_empty()).then_some(self.endings.revision);
            self.neighbours =
                Some(Neighbours::after(&self.reader.client, &self.reader.layout, service, checked));
        }
        self.kept.extend(added);

        // The answer for a snapshot lacks the services that are not empty yet.
        if change.resync || self.endings.revision <= self.registered.revision() {
            self.endings = Endings::default();
        }
        Ok(change)
    }

    /// Returns the services that the undecided change may have left empty, and reads their endings.
    async fn find_emptied(&mut self) -> Result<BTreeSet<String>> {
        let Self { registered, reader, undecided, .. } = self;
        let Some(change) = undecided.as_ref().filter(|_| !reader.keep.is_zero()) else {
            return Ok(BTreeSet::new());
        };
        let layout = reader.layout.clone();
        let is_empty = |service: &str| is_empty(&layout, registered, service);

        if change.resync {
            if !self.service.as_deref().is_none_or(is_empty) {
                return Ok(BTreeSet::new());
            }
            self.endings = reader.read(0, &is_empty).await?;
            return Ok(self.endings.services().cloned().collect());
        }

        let mut emptied = BTreeSet::new();
        for kv in change.gone.iter().filter(|kv| kv.lease != 0 && takes_calls(&layout, kv)) {
            emptied.extend(layout.names(&kv.key).map(|(service, _)| service.to_owned()));
        }
        emptied.retain(|service| is_empty(service));
        if !emptied.is_empty() && self.endings.revision < change.revision {
            // The answer also serves the deletions that are still queued, whose services are not empty yet.
            self.endings = reader.read(change.revision, &|_| true).await?;
        }
        Ok(emptied)
    }

    /// Returns the instances of empty services that come into use, and logs them.
    fn select_expired(&self, services: &BTreeSet<String>, bytes_max: usize) -> BTreeMap<Bytes, Kept> {
        let mut added = BTreeMap::new();
        if services.is_empty() {
            return added;
        }

        let revision = self.registered.revision();
        let mut bytes: usize = self.kept.values().map(Kept::size_bytes).sum();
        for service in services {
            let Some((mut expiries, until)) = self.endings.kept(service, revision, self.reader.keep) else {
                continue;
            };
            expiries.retain(|expiry| !self.kept.contains_key(&expiry.record.key));
            let service_bytes: usize = expiries.iter().map(|expiry| expiry.size_bytes()).sum();
            if bytes + service_bytes > bytes_max {
                tracing::warn!(?service, "expired instances removed for lack of room");
                continue;
            }

            bytes += service_bytes;
            for expiry in expiries {
                let kept = Kept {
                    service: service.clone(),
                    record: expiry.record.clone(),
                    sockets: expiry.sockets.clone(),
                    revision: expiry.record.mod_revision,
                    until,
                };
                added.insert(expiry.record.key.clone(), kept);
            }
        }

        // A view of a namespace also keeps instances if it has read only a part of the claims to their addresses.
        if let Some(oldest) = added.values().map(|kept| kept.revision).min() {
            let newer = self.registered.values().filter(|kv| kv.create_revision > oldest);
            drop_replaced(&mut added, &self.reader.layout, newer);
        }
        for service in BTreeSet::from_iter(added.values().map(|kept| &kept.service)) {
            tracing::warn!(
                ?service,
                "all instances have expired and stay in use, check that they reach the store"
            );
        }
        added
    }

    /// Returns the instances of the services that a replaced store lacks, and logs them.
    fn select_missing(&self, gone: &[KeyValue]) -> BTreeMap<Bytes, Kept> {
        let mut added = BTreeMap::new();
        if self.keep_replaced.is_zero() {
            return added;
        }

        let layout = &self.reader.layout;
        let until = Instant::now() + self.keep_replaced;
        for record in gone {
            let Some(instance) = layout.read(record).filter(Instance::takes_calls) else { continue };
            let sockets = instance.sockets();
            let kept =
                Kept { service: instance.service, record: record.clone(), sockets, revision: 0, until };
            added.insert(record.key.clone(), kept);
        }
        drop_replaced(&mut added, layout, self.registered.values());

        let services = BTreeSet::from_iter(added.values().map(|kept| &kept.service));
        if let Some(service) = services.first() {
            tracing::warn!(
                ?service,
                services = services.len(),
                "the store was replaced and lacks the service, so its last instances stay in use: check the store's data"
            );
        }
        added
    }

    /// Drops the instances whose address these records of other services take, or all if those can't be read.
    fn drop_taken(&mut self, records: Result<Vec<KeyValue>>) -> Change {
        let gone = match records {
            Ok(records) => drop_replaced(&mut self.kept, &self.reader.layout, &records),
            // The view of the records reports the end of the client.
            Err(error) if error.kind() == ErrorKind::Closed => {
                self.neighbours = None;
                Vec::new()
            }
            Err(error) => {
                let namespace = self.reader.layout.namespace();
                tracing::warn!(%error, namespace, "cannot read the whole namespace, so expired instances are removed");
                std::mem::take(&mut self.kept).into_values().map(|kept| kept.record).collect()
            }
        };
        Change { revision: self.registered.revision(), gone, ..Change::default() }
    }

    fn drop_overdue(&mut self) -> Change {
        let now = Instant::now();
        let mut change = Change { revision: self.registered.revision(), ..Change::default() };
        let mut services = BTreeSet::new();
        self.kept.retain(|_, kept| {
            let is_overdue = kept.until <= now;
            if is_overdue {
                change.gone.push(kept.record.clone());
                services.insert(kept.service.clone());
            }
            !is_overdue
        });

        for service in services {
            tracing::warn!(?service, "expired instances removed, because none has registered again in time");
        }
        change
    }
}

/// Removes and returns the expired instances that these records replace: by key, by address, or by taking the calls of
/// their service.
fn drop_replaced<'a>(
    kept: &mut BTreeMap<Bytes, Kept>,
    layout: &Layout,
    records: impl IntoIterator<Item = &'a KeyValue>,
) -> Vec<KeyValue> {
    let mut dropped = Vec::new();
    if kept.is_empty() {
        return dropped;
    }

    let mut serving = BTreeSet::new();
    let mut created_by_socket = BTreeMap::new();
    for kv in records {
        dropped.extend(kept.remove(&kv.key).map(|kept| kept.record));
        let Some(instance) = layout.read(kv) else { continue };
        for socket in instance.sockets() {
            let created = created_by_socket.entry(socket).or_insert(0);
            *created = kv.create_revision.max(*created);
        }
        if instance.takes_calls() {
            serving.insert(instance.service);
        }
    }

    kept.retain(|_, Kept { service, record, sockets, revision, .. }| {
        let is_address_taken = sockets
            .iter()
            .filter_map(|socket| created_by_socket.get(socket))
            .any(|created| created > revision);
        let is_replaced = is_address_taken || serving.contains(service);
        if is_replaced {
            dropped.push(record.clone());
        }
        !is_replaced
    });
    dropped
}
