//! The state that all clones of a client share: connections, health of the members, token, revisions seen.

use std::collections::HashMap;
use std::future::Future;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use folkmoot_proto::etcdserverpb as pb;
use parking_lot::{Mutex, RwLock};
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tonic::Request;
use tonic::metadata::MetadataValue;

use super::client_secret::ClientSecret;
use super::endpoint::{ConfiguredEndpoint, Dialer, Link};
use super::options::Options;
use super::pool::Pool;
use super::revision_tracker::{Consistency, Freshness, Mark, RevisionTracker};
use super::roster::Roster;
use super::token::{TokenStore, UsedToken};
use super::write_ids::WriteIds;
use crate::error::{Error, Result};
use crate::outage::OutageLog;
use crate::runtime;

/// The state of a client in one process.
#[derive(Debug)]
pub(crate) struct Connections {
    pid: u32,
    /// A weak reference to `self`, for tasks that must not keep the client alive.
    pub(super) this: Weak<Self>,
    pub handle: Handle,
    pub options: Options,
    pub(super) secret: ClientSecret,
    pub(super) write_ids: WriteIds,
    pub dialer: Dialer,
    /// Connections to members, starting with the configured endpoints. The list is append-only, so indexes stay valid
    /// for the client's lifetime.
    pub(super) links: RwLock<Vec<Arc<Link>>>,
    pub(super) pool: Mutex<Pool>,
    /// Wakes all who wait for a verdict, or for the end of a check.
    pub(super) pool_changed: Notify,
    /// The newest result of [`Self::fresh_link`] for each member, and when it was created.
    pub(super) fresh_links: Mutex<HashMap<usize, (Weak<Link>, Instant)>>,
    /// Decides which members the client uses. Must be locked before `links` and `pool`.
    pub(super) roster: Mutex<Roster>,
    /// Result of the last DNS lookup of the endpoints. It is an error only if the client has no members to use.
    pub(super) last_lookup: watch::Sender<Option<Result<()>>>,
    /// Triggers another DNS lookup.
    pub(super) lookup_trigger: Arc<Notify>,
    pub(super) token: TokenStore,
    pub seen: RevisionTracker,
    pub outage_log: OutageLog,
    /// Number of write attempts whose response was lost. These writes may still be applied, even after later requests.
    pub(super) lost_responses: AtomicU64,
    /// See [`Connections::shared`].
    shared: Mutex<http::Extensions>,
    closed: AtomicBool,
    /// Notifies background tasks when the client is closed.
    closing: watch::Sender<bool>,
    /// Has a receiver for each task that may still have to delete a key or revoke a lease.
    cleanups: watch::Sender<()>,
}

impl Connections {
    /// Creates the connections, which open when first needed, and spawns the DNS lookups and member updates.
    pub fn start(options: Options) -> Result<Arc<Self>> {
        let handle = match &options.runtime {
            Some(handle) => handle.clone(),
            None => runtime::private()?,
        };

        let encrypted = options.endpoints.iter().any(ConfiguredEndpoint::is_encrypted);
        let mut dialer = Dialer::new(encrypted, options.tls.as_ref(), options.connect_timeout)?;
        dialer.sockets = options.sockets.clone();

        let links = {
            let _entered = handle.enter();
            let targets = options.endpoints.iter().map(ConfiguredEndpoint::placeholder);
            targets.map(|target| dialer.link(&target).map(Arc::new)).collect::<Result<Vec<_>>>()?
        };
        let pool = Mutex::new(Pool::new(links.len(), rand::random_range(0..links.len())));
        let roster = Mutex::new(Roster::new(&options.endpoints));

        let connections = Arc::new_cyclic(|this| Self {
            secret: ClientSecret::new(options.client_secret),
            write_ids: WriteIds::new(),
            pid: runtime::pid(),
            this: this.clone(),
            handle,
            options,
            dialer,
            links: RwLock::new(links),
            pool,
            pool_changed: Notify::new(),
            fresh_links: Mutex::default(),
            roster,
            last_lookup: watch::Sender::new(None),
            lookup_trigger: Arc::default(),
            token: TokenStore::default(),
            seen: RevisionTracker::default(),
            outage_log: OutageLog::default(),
            lost_responses: AtomicU64::new(0),
            shared: Mutex::default(),
            closed: AtomicBool::new(false),
            closing: watch::Sender::new(false),
            cleanups: watch::Sender::new(()),
        });

        if connections.has_names() {
            connections.handle.spawn(super::names::follow(Arc::downgrade(&connections)));
        }
        if let Some(interval) = connections.options.auto_sync {
            connections.handle.spawn(super::sync::follow(Arc::downgrade(&connections), interval));
        }
        Ok(connections)
    }

    /// Returns whether this is a forked child of the process that created the client.
    pub fn is_forked(&self) -> bool {
        self.pid != runtime::pid()
    }

    /// Returns an error in a forked child, and after the client was closed.
    pub fn check(&self) -> Result<()> {
        if self.is_forked() {
            return Err(Error::forked());
        }
        self.check_open()
    }

    /// Returns an error after the client was closed, also before a fork.
    pub fn check_open(&self) -> Result<()> {
        if self.closed.load(Ordering::Acquire) {
            return Err(Error::closed("the client"));
        }
        Ok(())
    }

    pub fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.closing.send_replace(true);
    }

    pub fn closing(&self) -> watch::Receiver<bool> {
        self.closing.subscribe()
    }

    /// Makes [`Self::cleaned_up`] wait until the result is dropped.
    pub fn owe_cleanup(&self) -> watch::Receiver<()> {
        self.cleanups.subscribe()
    }

    /// Spawns a task for which [`Self::cleaned_up`] waits.
    pub fn spawn_cleanup(&self, task: impl Future<Output = ()> + Send + 'static) {
        let owed = self.owe_cleanup();
        self.handle.spawn(async move {
            task.await;
            drop(owed);
        });
    }

    /// Waits until no cleanup is owed.
    pub async fn cleaned_up(&self) {
        self.cleanups.closed().await;
    }

    /// Returns the number of write attempts whose response was lost. If this number is the same before and after a
    /// call, no attempt of that call is still in flight.
    pub fn lost_responses(&self) -> u64 {
        self.lost_responses.load(Ordering::Acquire)
    }

    /// Returns the client's one value of this type in this process, through which the calls of a recipe share their work.
    pub fn shared<T: Default + Send + Sync + 'static>(&self) -> Arc<T> {
        self.shared.lock().get_or_insert_default::<Arc<T>>().clone()
    }

    /// Builds a streaming request that carries `token`. A member rejects the request if it has no leader.
    pub fn stream_request<T>(&self, body: T, token: &UsedToken) -> Request<T> {
        let mut request = Request::new(body);
        self.secret.add_to(request.metadata_mut().as_mut());
        request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
        if let Some(token) = token {
            request.metadata_mut().insert(super::token::header_of(token), (**token).clone());
        }
        request
    }

    /// Checks a response header against what the client had seen before the call, to detect a stale read or a reset.
    pub fn check_header(
        &self,
        header: Option<&pb::ResponseHeader>,
        mark: Mark,
        consistency: Consistency,
    ) -> Freshness {
        header.map_or(Freshness::Fresh, |header| self.seen.check_header(header, mark, consistency))
    }
}
