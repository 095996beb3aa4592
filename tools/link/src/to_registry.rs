//! Keeps the copies in a namespace of the local store.
//!
//! The writer follows that namespace, so it also repairs what other clients or a restore have changed. Each write is
//! fenced by the leadership, and requires the revision of the record that it replaces.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use folkmoot_client::unstable::registry::Layout;
use folkmoot_client::unstable::{PrefixView, ViewEvent};
use folkmoot_client::{Compare, Delete, ErrorKind, Is, Leadership, Put, Txn};
use tokio::time::{Instant, sleep, timeout};

use crate::copy::{Action, Template, belongs_to};
use crate::state::{Knowledge, Omitted, SOURCE_BYTES_MAX, State, now_ms};
use crate::{Error, Link, Result};

/// Stays well within etcd's default of 128 operations per transaction.
pub(crate) const BATCH_WRITES_MAX: usize = 64;
/// Stays well within its default of 1.5 MiB per request.
const BATCH_BYTES_MAX: usize = 256 << 10;
/// The namespace may also hold local instances, and the copies of other links.
const NAMESPACE_BYTES_MAX: usize = 4 * SOURCE_BYTES_MAX;
/// The lease must outlast the election of the next leader.
const TTL_MIN: Duration = Duration::from_secs(60);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
/// Longest wait for the watch to deliver a write that has been committed.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
const IDLE_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Number of keys that are compared before the leader's other work gets its turn.
const KEYS_PER_TURN: usize = 256;

pub(crate) struct Writer<'a> {
    link: &'a Link,
    leadership: &'a Leadership,
    state: &'a State,
    /// The parts of a key before and after the name of its original.
    prefix: String,
    suffix: String,
    ttl: Duration,
    lease: i64,
    /// Whether an earlier leader has granted `lease`, perhaps as another user.
    is_lease_inherited: bool,
    renewed_at: Option<Instant>,
    /// The knowledge and the lease with which all copies were last compared.
    compared_with: Option<(Knowledge, i64)>,
    /// The names to compare in the next round.
    dirty: BTreeSet<String>,
    omitted: Omitted,
}

/// The writes of one transaction.
#[derive(Default)]
struct Batch {
    txn: Txn,
    names: Vec<String>,
    bytes: usize,
}

impl<'a> Writer<'a> {
    pub fn new(link: &'a Link, leadership: &'a Leadership, state: &'a State) -> Self {
        Self {
            link,
            leadership,
            state,
            prefix: Layout::of(&link.namespace).prefix().to_owned(),
            suffix: format!("@{}", link.name),
            ttl: Duration::from_secs(link.expire_after.max(TTL_MIN).as_secs()),
            lease: 0,
            is_lease_inherited: true,
            renewed_at: None,
            compared_with: None,
            dirty: BTreeSet::new(),
            omitted: Omitted::default(),
        }
    }

    pub async fn run(mut self) -> Infallible {
        let mut view = None;
        loop {
            let outcome = self.step(&mut view).await;
            self.state.destination.lock().note_outcome(&outcome);
            let Err(error) = outcome else { continue };

            match error {
                Error::Store(error) if error.kind() == ErrorKind::LeaseNotFound => self.lease = 0,
                // Only the user that has granted a lease may attach keys to it.
                Error::Store(error)
                    if error.kind() == ErrorKind::PermissionDenied && self.is_lease_inherited =>
                {
                    self.lease = 0;
                }
                Error::Store(error) if error.kind() == ErrorKind::ClusterReset => self.renewed_at = None,
                Error::Failed(_) => view = None,
                _ => {}
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Waits for work, and does one round of it. After [`Error::Failed`], the view is unusable.
    async fn step(&mut self, view: &mut Option<PrefixView>) -> Result<()> {
        let view = match view {
            Some(view) => view,
            None => {
                let client = self.link.store.with_view_limit(NAMESPACE_BYTES_MAX);
                self.compared_with = None;
                let view = view.insert(PrefixView::open(&client, &self.prefix).await?);
                self.inherit_lease(view);
                view
            }
        };
        self.renew_lease().await?;

        if self.dirty.is_empty() {
            tokio::select! {
                event = view.next() => self.observe(event, 0)?,
                () = self.state.has_changed.notified() => {}
                () = sleep(IDLE_INTERVAL) => {}
            }
        }

        let start_ms = now_ms();
        let (knowledge, names) = self.begin_round(view, start_ms);
        if let Err(error) = self.write(view, knowledge, &names).await {
            self.dirty.extend(names);
            return Err(error);
        }

        let source = self.state.source.lock();
        let mut destination = self.state.destination.lock();
        match knowledge {
            Knowledge::Current { .. } => destination.note_round(start_ms, &source, &self.omitted),
            Knowledge::Expired => destination.instances = 0,
            Knowledge::Unread | Knowledge::Unreachable => {}
        }
        Ok(())
    }

    /// Adopts the lease of the newest copy, so that a new leader needn't write the copies again.
    fn inherit_lease(&mut self, view: &PrefixView) {
        if self.lease != 0 || !self.is_lease_inherited {
            return;
        }
        let mut records: Vec<_> = view.values().filter(|kv| kv.lease != 0).collect();
        records.sort_unstable_by_key(|kv| Reverse(kv.mod_revision));
        let newest = records.into_iter().find(|kv| belongs_to(kv, &self.link.name));
        self.lease = newest.map_or(0, |kv| kv.lease);
    }

    /// Keeps the lease alive, or grants one if it is gone or has another TTL.
    async fn renew_lease(&mut self) -> Result<()> {
        let is_fresh = self.renewed_at.is_some_and(|at| at.elapsed() < RENEWAL_INTERVAL);
        if self.lease != 0 && is_fresh {
            return Ok(());
        }

        let store = &self.link.store;
        let is_usable = self.lease != 0 && store.lease_keep_alive_once(self.lease).await?.ttl == self.ttl;
        if !is_usable {
            // The old lease isn't revoked, so its copies stay until they have moved.
            self.lease = store.lease_grant(self.ttl).await?.id;
            self.is_lease_inherited = false;
        }
        self.renewed_at = Some(Instant::now());
        Ok(())
    }

    /// Returns the name of the original, if this can be the key of a copy.
    fn name_of(&self, key: &[u8]) -> Option<String> {
        Some(str::from_utf8(key).ok()?.strip_prefix(&self.prefix)?.strip_suffix(&self.suffix)?.to_owned())
    }

    /// Marks the copies that another client has changed. `own_revision` is that of this writer's last transaction.
    fn observe(&mut self, event: folkmoot_client::Result<ViewEvent>, own_revision: i64) -> Result<()> {
        match event.map_err(|error| Error::Failed(error.to_string()))? {
            ViewEvent::Change(change) if change.resync || change.revision != own_revision => {
                let keys = change.put.iter().chain(&change.gone).map(|kv| &kv.key);
                let names: Vec<_> = keys.filter_map(|key| self.name_of(key)).collect();
                self.dirty.extend(names);
            }
            ViewEvent::Reset => return Err(Error::Failed("the local store was restored or replaced".into())),
            _ => {}
        }
        Ok(())
    }

    /// Returns the state of the source, and the names to compare with it.
    fn begin_round(&mut self, view: &PrefixView, now_ms: i64) -> (Knowledge, BTreeSet<String>) {
        let mut source = self.state.source.lock();
        let knowledge = source.knowledge(now_ms);
        let mut names = std::mem::take(&mut self.dirty);
        names.extend(source.take_changed());

        if self.compared_with.replace((knowledge, self.lease)) != Some((knowledge, self.lease)) {
            if knowledge == Knowledge::Expired {
                tracing::warn!("link removes its copies, because the source has failed for --expire-after");
            }
            names.extend(source.below("").map(|(name, _)| name.clone()));
            names.extend(view.values().filter_map(|kv| self.name_of(&kv.key)));
        }
        (knowledge, names)
    }

    /// Makes the copies of these names match the source.
    async fn write(
        &mut self,
        view: &mut PrefixView,
        knowledge: Knowledge,
        names: &BTreeSet<String>,
    ) -> Result<()> {
        // Puts come first, so that a service never looks empty while its instances are being replaced.
        let mut doomed = BTreeSet::new();
        let puts = self.write_each(view, knowledge, names, Some(&mut doomed)).await;

        // A full store refuses puts and accepts deletions, and callers must still learn which instances are gone.
        if matches!(&puts, Err(Error::Store(error)) if error.kind() == ErrorKind::ResourceExhausted) {
            let source = self.state.source.lock();
            doomed.extend(names.iter().filter(|name| source.get(name).is_none()).cloned());
        } else if puts.is_err() {
            return puts;
        }
        self.write_each(view, knowledge, &doomed, None).await.and(puts)
    }

    /// Compares and writes the copies of these names. With `postponed`, it collects the deletions there instead.
    async fn write_each(
        &mut self,
        view: &mut PrefixView,
        knowledge: Knowledge,
        names: &BTreeSet<String>,
        mut postponed: Option<&mut BTreeSet<String>>,
    ) -> Result<()> {
        let link = self.link;
        let template = Template {
            link: &link.name,
            namespace: &link.namespace,
            lease: self.lease,
            ttl_seconds: self.ttl.as_secs(),
            screen: link.screen(),
        };

        let mut batch = Batch::default();
        for (position, name) in names.iter().enumerate() {
            let key = format!("{}{name}{}", self.prefix, self.suffix);
            let stored = view.get(key.as_bytes());
            let unchanged = Compare::mod_revision(&key, Is::Equal, stored.map_or(0, |kv| kv.mod_revision));
            let (action, omission) = template.decide(knowledge, self.state.source.lock().get(name), stored);
            self.omitted.set(name, omission);

            match (action, &mut postponed) {
                (Action::Keep, _) => {}
                (Action::Delete, Some(postponed)) => _ = postponed.insert(name.clone()),
                (Action::Delete, None) => {
                    batch.txn = batch.txn.when(unchanged).and_then(Delete::new(&key));
                    batch.names.push(name.clone());
                }
                (Action::Put(value), _) => {
                    batch.bytes += value.len();
                    batch.txn =
                        batch.txn.when(unchanged).and_then(Put::new(&key, value).lease(template.lease));
                    batch.names.push(name.clone());
                }
            }

            if batch.names.len() == BATCH_WRITES_MAX || batch.bytes >= BATCH_BYTES_MAX {
                self.commit(view, std::mem::take(&mut batch)).await?;
            } else if position % KEYS_PER_TURN == KEYS_PER_TURN - 1 {
                tokio::task::yield_now().await;
            }
        }
        self.commit(view, batch).await
    }

    /// Commits a batch, and waits until the view shows it. If the view was behind, its names stay dirty.
    async fn commit(&mut self, view: &mut PrefixView, batch: Batch) -> Result<()> {
        if batch.names.is_empty() {
            return Ok(());
        }
        // A large round on a slow store can take longer than the TTL.
        self.renew_lease().await?;

        let response = self.leadership.txn().with(batch.txn).commit().await?;
        let own_revision = if response.succeeded { response.header.revision } else { 0 };
        let awaited = own_revision.max(view.revision() + 1);
        if !response.succeeded {
            self.dirty.extend(batch.names);
        }

        while view.revision() < awaited {
            let event = timeout(CATCH_UP_TIMEOUT, view.next()).await;
            let event = event.map_err(|_| Error::Failed("the watch of the copies is behind".into()))?;
            self.observe(event, own_revision)?;
        }
        Ok(())
    }
}
