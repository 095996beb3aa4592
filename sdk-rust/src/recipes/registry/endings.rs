//! Asks the store's history how instances have ended, which a watch doesn't say.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::expiry::{self, Claim, Step, TTL_MAX};
use super::instance::Instance;
use super::layout::Layout;
use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::Result;
use crate::history::{ChangeFilter, KeyChange};
use crate::kv::{Get, Keys};
use crate::outage::is_outage;
use crate::runtime;

/// Services whose changes are requested together.
const BATCH_SERVICES: usize = 64;
/// Limit of the pages for one batch, and for the search for expiries.
const PAGES_MAX: usize = 8;
/// Limit of the attempts to read a history that is unavailable while the records are not.
const ATTEMPTS_MAX: usize = 5;
/// Time that may pass between two requests for the history.
const REQUEST_SLACK: Duration = Duration::from_secs(10);
/// The steps, and the expired instances of a view, may each take this part of the view's limit: a quarter.
pub(super) const ROOM_DIVISOR: usize = 4;

/// The recent changes of the services in which a lease has run out.
#[derive(Debug, Default)]
pub(super) struct Endings {
    /// Later expiries are unknown.
    pub revision: i64,
    steps: BTreeMap<String, Vec<Step>>,
    /// The revisions and keys of the expiries whose address another service has taken.
    taken: BTreeSet<(i64, Bytes)>,
    /// One moment on the store's clock and on ours.
    read_at: Option<(i64, Instant)>,
}

impl Endings {
    pub fn services(&self) -> impl Iterator<Item = &String> {
        self.steps.keys()
    }

    /// Returns the expiries that stay in use for a service that is empty at `revision`, and until when.
    pub fn kept(&self, service: &str, revision: i64, keep: Duration) -> Option<(Vec<&Step>, Instant)> {
        let fallback = expiry::fallback(self.steps.get(service)?, revision)?;
        let (now_ms, now) = self.read_at?;
        let until = now + keep.checked_sub(fallback.last.age(now_ms))?;

        let mut expiries = fallback.expiries;
        expiries.retain(|step| !self.taken.contains(&(step.record.mod_revision, step.record.key.clone())));
        Some((expiries, until))
    }
}

/// Reads the endings in one service or namespace.
#[derive(Debug)]
pub(super) struct EndingReader {
    pub client: Client,
    pub layout: Layout,
    keys: Keys,
    is_of_one_service: bool,
    /// How long expired instances stay in use. Zero if that is turned off, or the store has no history.
    pub keep: Duration,
}

impl EndingReader {
    pub fn new(client: &Client, layout: &Layout, service: Option<&str>) -> Result<Self> {
        let keep = client.connections()?.options.keep_expired;
        Ok(Self {
            client: client.clone(),
            layout: layout.clone(),
            keys: layout.keys(service)?,
            is_of_one_service: service.is_some(),
            keep,
        })
    }

    /// Returns the endings of the wanted services that have an expiry at or after the revision `from`.
    ///
    /// Fails only if the records can't be read either. A history that fails on its own must not stop discovery.
    pub async fn read(&mut self, from: i64, is_wanted: &(dyn Fn(&str) -> bool + Sync)) -> Result<Endings> {
        if self.keep.is_zero() {
            return Ok(Endings::default());
        }

        let mut backoff = Backoff::default();
        let mut attempts = 0;
        loop {
            let error = match Box::pin(self.try_read(from, is_wanted)).await {
                Ok(endings) => return Ok(endings),
                Err(error) => error,
            };
            if error.is_unsupported_by_store() {
                self.keep = Duration::ZERO;
                return Ok(Endings::default());
            }

            let probe = Box::pin(self.client.get(Get::new(self.keys.clone()).keys_only().limit(1))).await?;
            attempts += 1;
            // Any error gets a second attempt, because its cause may have ended just before the probe.
            if attempts == ATTEMPTS_MAX || (attempts > 1 && !is_outage(&error)) {
                let namespace = self.layout.namespace();
                tracing::warn!(
                    %error,
                    namespace,
                    "cannot read the history of the whole namespace, so expired instances are removed"
                );
                return Ok(Endings { revision: probe.header.revision, ..Endings::default() });
            }

            let handle = self.client.connections()?.handle.clone();
            runtime::within(&handle, backoff.wait_after(&error)).await;
        }
    }

    async fn try_read(&self, from: i64, is_wanted: &(dyn Fn(&str) -> bool + Sync)) -> Result<Endings> {
        let service_of = |change: &KeyChange| self.layout.names(&change.key).map(|(name, _)| name.to_owned());

        let mut services = BTreeSet::new();
        let deletions = ChangeFilter { age_max: self.keep, only_deletions: true, value_bytes_max: 0 };
        let search = self.scan(std::slice::from_ref(&self.keys), from, deletions, |change| {
            services.extend(service_of(change).filter(|_| change.revision_meta.is_silent_expiry()));
            true
        });
        let Scan { revision, now_ms, .. } = search.await?;
        let mut endings = Endings { revision, read_at: Some((now_ms, Instant::now())), ..Endings::default() };

        services.retain(|service| is_wanted(service));
        let ranges: Vec<_> = services.iter().flat_map(|service| self.layout.keys(Some(service))).collect();
        let all =
            ChangeFilter { age_max: self.keep + TTL_MAX, only_deletions: false, value_bytes_max: u32::MAX };
        let mut room_bytes = self.client.view_bytes_max()? / ROOM_DIVISOR;
        let mut batches: VecDeque<_> = ranges.chunks(BATCH_SERVICES).collect();
        while let Some(batch) = batches.pop_front() {
            let mut steps = BTreeMap::<_, Vec<_>>::new();
            let mut bytes = 0;
            let scan = self.scan(batch, 0, all, |change| {
                if let Some((service, step)) = service_of(change).zip(Step::of(&self.layout, change)) {
                    bytes += step.size_bytes();
                    steps.entry(service).or_default().push(step);
                }
                bytes <= room_bytes
            });
            // A part of the history could bring back an instance that has deregistered since.
            if scan.await?.is_complete {
                room_bytes -= bytes;
                endings.steps.extend(steps);
            } else if batch.len() > 1 {
                // One busy service must not cost the others their instances.
                batches.extend(batch.chunks(1));
            }
        }

        // A reader of the whole namespace can still check the addresses against its own records.
        if !self.find_taken(&mut endings, now_ms).await? && self.is_of_one_service {
            endings.steps.clear();
        }
        Ok(endings)
    }

    /// Notes the expiries whose address another service has taken. Returns whether it could read all the changes.
    async fn find_taken(&self, endings: &mut Endings, now_ms: i64) -> Result<bool> {
        let mut expiries = HashMap::<_, Vec<_>>::new();
        let mut since_ms = now_ms;
        for (service, steps) in &endings.steps {
            for step in steps.iter().filter(|step| step.is_expiry()) {
                for socket in &step.sockets {
                    expiries.entry(socket).or_default().push((service, step));
                }
                since_ms = since_ms.min(step.renewed_ms());
            }
        }
        if expiries.is_empty() {
            return Ok(true);
        }

        // The store measures the age when the request arrives.
        let age_max = Duration::from_millis(since_ms.abs_diff(now_ms)) + REQUEST_SLACK;
        let recent = ChangeFilter { age_max, only_deletions: false, value_bytes_max: u32::MAX };
        let namespace = [self.layout.keys(None)?];
        let scan = self.scan(&namespace, 0, recent, |change| {
            let Some(claim) = Claim::of(&self.layout, change) else { return true };
            for (service, step) in claim.sockets.iter().filter_map(|socket| expiries.get(socket)).flatten() {
                if claim.ends(service, step) {
                    endings.taken.insert((step.record.mod_revision, step.record.key.clone()));
                }
            }
            true
        });
        Ok(scan.await?.is_complete)
    }

    /// Passes changes to `visit` for as long as it returns true.
    async fn scan(
        &self,
        ranges: &[Keys],
        from: i64,
        filter: ChangeFilter,
        mut visit: impl FnMut(&KeyChange) -> bool,
    ) -> Result<Scan> {
        let mut cursor = from.into();
        let mut scan = Scan::default();
        for _ in 0..PAGES_MAX {
            let page = self.client.filtered_changes(ranges, cursor, filter).await?;
            let has_room = page.changes.iter().all(&mut visit);
            scan = Scan { revision: page.revision, now_ms: page.now_ms, is_complete: has_room && !page.more };
            if !has_room || !page.more {
                break;
            }
            cursor = page.next;
        }

        // Several ranges are read again, one by one.
        if !scan.is_complete && ranges.len() == 1 {
            let namespace = self.layout.namespace();
            tracing::warn!(namespace, "too many recent changes, so some expired instances are removed");
        }
        Ok(scan)
    }
}

#[derive(Default)]
struct Scan {
    revision: i64,
    now_ms: i64,
    is_complete: bool,
}

impl Layout {
    /// Returns the expired instances of one service, or of all, that are in use at a revision if no registered instance
    /// of their service takes calls.
    pub async fn expired_at(
        &self,
        client: &Client,
        service: Option<&str>,
        revision: i64,
    ) -> Result<Vec<Instance>> {
        let mut reader = EndingReader::new(client, self, service)?;
        let endings = reader.read(0, &|_| true).await?;
        let kept = endings.services().filter_map(|service| endings.kept(service, revision, reader.keep));
        Ok(kept.flat_map(|(expiries, _)| expiries).filter_map(|step| self.read(&step.record)).collect())
    }
}
