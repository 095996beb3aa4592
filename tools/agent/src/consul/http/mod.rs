//! The HTTP API: the discovery subset of Consul's, Prometheus' targets, metrics and health.
//!
//! A listing that breaks off never looks complete, and an invalid token file grants nothing.

mod access;
mod agent;
mod bodies;
mod fresh;
mod keys;
mod kv;
mod leave;
mod listing;
mod metrics;
mod nodes;
mod on_demand;
mod operator;
mod paths;
mod query;
mod reads;
mod registrations;
mod render;
mod response;
mod route;
mod rows;
mod scopes;
mod selection;
mod sessions;
mod token_file;
mod txn;

use std::sync::Arc;
use std::time::Duration;

use folkmoot_client::Client;
use folkmoot_tls::Acceptor;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::sync::watch;

use self::access::Access;
use self::bodies::Bodies;
use crate::catalog::{Catalog, Namespace};
use crate::config::Config;
use crate::error::{Error, Result};
use crate::limits::{Account, FairQueue, Width};
use crate::listener::Listener;
use crate::local::LocalServices;
use crate::metrics::RELOAD_FAILURES;

/// Longer than the 90 s for which Go's client keeps an idle connection.
const IDLE_MAX: Duration = Duration::from_secs(120);
/// Limit for receiving a body, and for a consistent read.
const STEP_TIME_MAX: Duration = Duration::from_secs(10);
/// Consistent reads in progress. Each can load a whole namespace.
const CONSISTENT_READS: Width = Width { subject: 1, tenant: 2, all: 2 };
/// Changes of registrations in progress. They wait for one disk.
const CHANGES: Width = Width { subject: 16, tenant: 32, all: 64 };
/// Changes of outside nodes in progress. Those of one node would only conflict.
const CATALOG_CHANGES: Width = Width { subject: 1, tenant: 2, all: 4 };

pub struct Api {
    pub config: Config,
    pub catalog: Catalog,
    pub local: Arc<LocalServices>,
    pub access: Access,
    client: Client,
    keys: watch::Sender<keys::Keys>,
    /// `None` without `--kv-writes`.
    kv: Option<Arc<crate::consul::kv::Store>>,
    bodies: Arc<Bodies>,
    consistent_reads: FairQueue,
    large_listings: FairQueue,
    changes: FairQueue,
    catalog_changes: FairQueue,
    status_reads: FairQueue,
    departure: leave::Departure,
}

impl Api {
    pub fn new(config: Config, client: Client, catalog: Catalog, local: Arc<LocalServices>) -> Result<Self> {
        let access = Access::new(&config)?;
        let kv = crate::consul::kv::Store::new(&config, &client, &local).map(Arc::new);
        Ok(Self {
            config,
            catalog,
            local,
            access,
            client,
            keys: watch::Sender::new(keys::Keys::new(kv.is_some())),
            kv,
            bodies: Bodies::new(),
            consistent_reads: FairQueue::new(CONSISTENT_READS),
            large_listings: FairQueue::new(listing::LARGE_LISTINGS),
            changes: FairQueue::new(CHANGES),
            catalog_changes: FairQueue::new(CATALOG_CHANGES),
            status_reads: FairQueue::new(operator::STATUS_READS),
            departure: leave::Departure::default(),
        })
    }

    /// Serves the connections of a listener, and follows the keys below `--kv-prefix`, for the life of the agent.
    pub async fn serve(self: Arc<Self>, listener: Listener, acceptor: Acceptor) {
        let api = self.clone();
        let connection = |stream, account: Account| async move {
            let service = hyper::service::service_fn(|request| api.clone().handle(request, account.clone()));
            let mut builder = http1::Builder::new();
            builder
                .timer(TokioTimer::new())
                .header_read_timeout(IDLE_MAX)
                .max_buf_size(api.config.http_max_header_bytes)
                .title_case_headers(true);
            // An error ends only this connection.
            let _ = builder.serve_connection(TokioIo::new(stream), service).await;
        };
        tokio::join!(self.follow_keys(), listener.serve(acceptor, connection));
    }

    /// Keeps the sessions alive, and ends the failed ones, for the life of the agent.
    pub async fn maintain_sessions(self: Arc<Self>) {
        match &self.kv {
            Some(store) => store.maintain().await,
            None => std::future::pending().await,
        }
    }

    /// Reads the token file and the service files again.
    pub fn reload(&self) -> Result<()> {
        let tokens = self.access.token_file.as_ref().map_or(Ok(()), |file| file.reload());
        let services = self.local.reload();
        tokens.and(services).inspect_err(|_| RELOAD_FAILURES.add(1))
    }

    /// Returns the namespace that a request names, or else the default one.
    fn namespace(&self, name: Option<&str>) -> Result<&Arc<Namespace>> {
        let Some(name) = name else { return Ok(self.catalog.default_namespace()) };
        self.catalog.find(name).ok_or_else(|| {
            Error::internal(format!("no path to datacenter, export it with --namespace dc={name:?}"))
        })
    }
}
