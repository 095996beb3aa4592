//! Starts and stops a server.
//!
//! Start: check the settings, read the certificates, bind the ports, contact the other members if this one is new, lock
//! the data directory, open engine and log, start the threads, wait for a leader, publish this member's name and URLs,
//! and accept clients.
//!
//! Stop: hand leadership over, end watch streams and calls, then stop the core, the transport and the log. The engine
//! is last: it is flushed, so that the next start replays less of the log. Its last changes then go to the backups.
//!
//! A thread that has failed is never restarted.

mod announce;
mod auth_file;
mod auto;
mod bootstrap;
mod cluster_secrets;
mod declared_users;
mod disk_wait;
mod duplicate;
mod force;
mod issuer_rules;
mod next_start;
mod placeholder;
mod process;
mod signals;
mod start;
mod stop;
mod store;

use std::net::SocketAddr;
use std::time::Duration;

use tokio::sync::watch;

pub use self::process::{RunError, run};
use crate::backup::LastRound;
use crate::http::Runtimes;
use crate::member::{NodeHandle, Threads};

/// Interval at which a starting server checks whether it is out of service.
const OUTAGE_POLL: Duration = Duration::from_millis(50);

/// A server in this process. Dropping it shuts it down.
pub struct Server {
    addresses: Vec<SocketAddr>,
    metrics_addresses: Vec<SocketAddr>,
    node: NodeHandle,
    stopping: watch::Sender<bool>,
    runtimes: Option<Runtimes>,
    threads: Threads,
    last_backup: Option<LastRound>,
}

impl Server {
    /// Returns the first address on which clients are served.
    ///
    /// # Panics
    /// If clients are served only on Unix sockets, or if the member was removed before it started.
    pub fn client_addr(&self) -> SocketAddr {
        self.addresses[0]
    }

    /// Returns the URLs that are published to clients, at least one.
    pub fn client_urls(&self) -> &[String] {
        &self.node.settings().advertise_client
    }

    /// Returns all addresses on which clients are served with gRPC.
    pub fn client_addrs(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Returns the addresses that serve only metrics and health checks.
    pub fn metrics_addrs(&self) -> &[SocketAddr] {
        &self.metrics_addresses
    }

    /// Returns this member's id.
    pub fn member_id(&self) -> u64 {
        self.node.member_id().0
    }

    /// Waits until this member has been removed from its cluster.
    pub async fn removed(&self) {
        removed(&self.node).await;
    }

    /// Waits until the server fails and returns the reason.
    pub async fn failed(&self) -> String {
        self.node.lifecycle().fatal_handler().failed().await
    }
}

/// Waits until the member has been removed.
async fn removed(node: &NodeHandle) {
    let mut removed = node.status().removed_self();
    // The sender lives as long as the node.
    let _ = removed.wait_for(|removed| *removed).await;
}
