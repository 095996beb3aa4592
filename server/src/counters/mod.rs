//! Metrics in Prometheus' text format, with etcd's names.
//!
//! [`METRICS`] lists every metric. Values that the member already publishes, such as the leader, indexes and sizes, are
//! read at scrape time and cost nothing otherwise. Only events and durations are recorded as they happen, each in a
//! fixed atomic that one thread writes. [`RuntimeMetrics`] holds these for one tokio runtime, and [`Metrics`] for the
//! other threads. Recording needs no lock, allocation or label lookup.
//!
//! The `text` module writes the format by hand. A metrics crate would add more code than it saves, because every
//! existing value would have to be registered with it and copied into it.
//!
//! Label values never come from clients: a client could otherwise create an unbounded number of time series.

mod calls;
#[cfg(test)]
mod contract;
mod endpoint;
mod health;
mod instruments;
mod limits;
mod member;
mod methods;
mod operations;
mod peers;
mod runtime;
mod table;
mod text;
mod view;

use std::sync::Arc;
use std::time::Duration;

use folkmoot_core::types::MemberId;
use folkmoot_tls::Acceptor;
use parking_lot::Mutex;

pub use calls::{CountedCall, CountedRequest, CountedResponse, initial_code};
pub use endpoint::respond;
pub use limits::{Limit, limited, limited_for};
pub use member::{ApplyTimer, CoreMetrics, EngineMetrics, LogMetrics};
pub use methods::{CODES, METHODS, find as find_method};
pub use operations::Operation;
pub use runtime::RuntimeMetrics;
pub use table::{METRICS, Metric};
pub use view::memory_parts;

use endpoint::Renderer;
use health::HealthMetrics;
use instruments::{Counter, InProgress};
use peers::PeerTable;

use crate::watch::WakeQueue;

/// Counters of one member.
pub struct Metrics {
    /// Metrics for the WAL thread.
    pub log: LogMetrics,
    /// Metrics for the storage thread and for whole-store operations.
    pub engine: EngineMetrics,
    /// Metrics for the core thread.
    pub core: CoreMetrics,
    /// Metrics for peer traffic.
    pub peers: PeerTable,
    /// Metrics for the health endpoints.
    pub health: HealthMetrics,
    /// TLS acceptors, each labelled with what its certificate is used for.
    pub acceptors: Vec<(&'static str, Acceptor)>,
    /// Scrapes in progress.
    scrapes_running: InProgress,
    /// Completed scrapes.
    scrapes: Counter,
    renderer: Arc<Renderer>,
    extensive: bool,
    runtimes: Mutex<Vec<Arc<RuntimeMetrics>>>,
}

impl Metrics {
    /// Creates the counters of a member with this heartbeat interval. `extensive` adds the durations of gRPC calls.
    pub fn new(member_id: MemberId, heartbeat: Duration, extensive: bool) -> Self {
        Self {
            log: LogMetrics::default(),
            engine: EngineMetrics::default(),
            core: CoreMetrics::new(member_id, heartbeat),
            peers: PeerTable::default(),
            health: HealthMetrics::default(),
            acceptors: Vec::new(),
            scrapes_running: InProgress::default(),
            scrapes: Counter::default(),
            renderer: Arc::default(),
            extensive,
            runtimes: Mutex::default(),
        }
    }

    /// Creates and registers the counters for one runtime. `wake_queue` supplies its count of pending watch events.
    pub fn add_runtime(&self, wake_queue: Arc<WakeQueue>) -> Arc<RuntimeMetrics> {
        let runtime = Arc::new(RuntimeMetrics::new(self.extensive, wake_queue));
        self.runtimes.lock().push(Arc::clone(&runtime));
        runtime
    }

    fn runtimes(&self) -> Vec<Arc<RuntimeMetrics>> {
        self.runtimes.lock().clone()
    }
}
