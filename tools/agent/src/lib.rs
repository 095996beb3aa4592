//! The agent: service discovery for applications without an SDK, through DNS, a subset of Consul's HTTP API, and xDS.
//!
//! It keeps one view of the registry, and answers from memory. It also registers local applications and checks their
//! health. It is an ordinary client of the store, so it works with etcd too.
//!
//! Invariants:
//! - Without a view of a service, every interface reports an error or waits. None reports an empty list.
//! - The last view stays in use while the store is unreachable, also after a restart.
//! - It serves the environment of its client, and never uses what it has saved for another one.
//! - One bad record does not affect the other instances of its service.
//! - Every listener and table has a limit, and one tenant cannot use it up.
//! - A check that keeps its status causes no write, except at most one a minute for a new reason.
//! - A request over the network never runs a command, and never learns the response to a check.

pub mod catalog;
pub mod checks;
pub mod consul;
pub mod definition;
pub mod dns;

mod config;
mod details;
mod disk;
mod error;
mod journal;
mod limits;
mod listener;
mod local;
mod metrics;
mod os;
mod xds;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use folkmoot_client::Client;
use tokio::task::JoinSet;

use self::catalog::{Catalog, Hold};
use self::checks::Targets;
pub use self::config::{Config, KV_VALUE_BYTES_DEFAULT};
use self::consul::http;
use self::disk::DataDir;
pub use self::error::{Error, Result};
use self::listener::Listener;
use self::local::LocalServices;
pub use self::os::network_address;

const DISK_UPKEEP_EVERY: Duration = Duration::from_secs(1);

/// A running agent. It runs until its tokio runtime ends.
pub struct Agent {
    /// Address of DNS, for UDP and TCP.
    pub dns: Option<SocketAddr>,
    /// Address of the HTTP API.
    pub http: Option<SocketAddr>,
    /// Address of xDS.
    pub xds: Option<SocketAddr>,
    api: Arc<http::Api>,
    disk: DataDir,
    tasks: JoinSet<()>,
    /// The services of `--follow`.
    _holds: Vec<Hold>,
}

impl Agent {
    /// Opens the listeners and the data directory, and starts to serve. Does not wait for the store.
    ///
    /// # Errors
    /// A setting or a file is invalid, or a port or the data directory is in use.
    ///
    /// # Panics
    /// Panics outside a Tokio runtime.
    pub fn start(config: Config, client: Client) -> Result<Self> {
        config.check()?;
        let (http_tls, xds_tls) = config.acceptors()?;

        let budget = config.budget();
        let dns = config.dns_listen.0.map(|at| dns::bind(at, budget.dns)).transpose()?;
        let http =
            config.http_listen.0.map(|at| Listener::bind("--http-listen", at, budget.http)).transpose()?;
        let xds = config.xds_listen.0.map(|at| Listener::bind("--xds-listen", at, budget.xds)).transpose()?;

        let dns_address = dns.as_ref().map(|(tcp, _)| tcp.address);
        let http_address = http.as_ref().map(|listener| listener.address);
        let xds_address = xds.as_ref().map(|listener| listener.address);
        let targets = Targets::Restricted {
            networks: config.check_allow.clone(),
            own_ports: [dns_address, http_address, xds_address]
                .iter()
                .flatten()
                .map(SocketAddr::port)
                .collect(),
        };

        let disk = DataDir::open(&config.data_dir, client.environment())?;
        let catalog = Catalog::within(&config.exported_namespaces(), budget.view_bytes, config.idle_max())
            .with_failover(&config.failover, config.failover_rule());
        let followed = config.follow.iter().filter_map(|name| catalog.locate(name));
        let holds = followed.filter_map(|(namespace, name)| namespace.pin(name)).collect();
        let local = LocalServices::new(&config, &client, &catalog, &disk, targets)?;
        let api = Arc::new(http::Api::new(config, client.clone(), catalog.clone(), local)?);

        let mut tasks = JoinSet::new();
        for namespace in catalog.with_nodes() {
            namespace.load(&namespace.cache_path(&disk));
            tasks.spawn(namespace.clone().maintain(client.clone(), disk.clone()));
        }

        if let Some(failover) = &catalog.failover {
            tasks.spawn(failover.clone().maintain(client.clone(), disk.clone()));
        }

        // Within the session TTL, the checks continue with their saved statuses.
        let is_recent = disk.downtime.is_some_and(|downtime| downtime.as_secs() <= api.config.ttl);
        api.local.restore(is_recent)?;
        tasks.spawn(maintain_disk(disk.clone(), api.local.clone()));
        tasks.spawn(api.local.clone().report_unpublished());
        tasks.spawn(api.local.clone().report_node());
        tasks.spawn(api.local.clone().serve_maintenance(client.clone()));
        tasks.spawn(api.clone().maintain_sessions());
        tasks.spawn(api.clone().leave_on_request());
        if let Some(token_file) = &api.access.token_file {
            tasks.spawn(token_file.clone().follow());
        }

        if let Some((tcp, udp)) = dns {
            let zone = dns::Zone::new(&api.config.dns_domain, catalog.clone());
            dns::serve(zone, &api.config.dns_allow, tcp, udp, &mut tasks);
        }
        if let Some(listener) = http {
            tasks.spawn(api.clone().serve(listener, http_tls));
        }
        if let Some(listener) = xds {
            tasks.spawn(xds::serve(catalog, listener, xds_tls));
        }

        Ok(Self { dns: dns_address, http: http_address, xds: xds_address, api, disk, tasks, _holds: holds })
    }

    /// Reads the token file and the service files again. An invalid file adds no token and changes no service.
    ///
    /// # Errors
    /// A file is invalid.
    pub fn reload(&self) -> Result<()> {
        self.api.reload()
    }

    /// Waits until the agent has left on request, or has failed. The process should then exit.
    ///
    /// # Errors
    /// A part of the agent has panicked, so its view may be frozen.
    pub async fn ended(&mut self) -> Result<()> {
        match self.tasks.join_next().await {
            Some(Ok(())) if self.api.local.has_left() => Ok(()),
            _ => Err(Error::internal("a part of the agent failed")),
        }
    }

    /// Closes the listeners and saves the views. The registered instances stay until their lease expires.
    pub async fn stop(mut self) {
        self.tasks.shutdown().await;
        self.api.local.announce_stop().await;
        self.api.local.flush().await;
        for namespace in self.api.catalog.with_nodes() {
            namespace.save(&self.disk).await;
        }
    }
}

/// Marks the data directory as used, and repeats the writes that have failed. Runs for the life of the agent.
async fn maintain_disk(disk: DataDir, local: Arc<LocalServices>) {
    loop {
        disk.mark_use().await;
        tokio::time::sleep(DISK_UPKEEP_EVERY).await;
        local.flush().await;
    }
}
