//! Metrics in Prometheus' text format, with etcd's names.
//!
//! [`METRICS`] is the table of all of them. Numbers that the member publishes anyway, such as leader, indexes and sizes,
//! are read when the metrics are requested, and cost nothing otherwise. Only events and durations are recorded while
//! the member works: in plain atomic numbers at a fixed place, by one thread each. [`RuntimeMetrics`] has those of a
//! runtime, [`Metrics`] those of the other threads. Recording needs no lock, no allocation and no look-up by label.
//!
//! The text format is written here, in `text`. A crate for metrics would register each number with its labels and keep
//! its own copy, although most numbers exist already; it would add more code than it saves.
//!
//! Label values never come from clients: a client could otherwise create any number of them.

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
mod process;
mod runtime;
mod table;
mod text;
mod view;

use std::sync::Arc;
use std::time::Duration;

use folkmoot_core::types::MemberId;
use folkmoot_tls::Acceptor;
use parking_lot::Mutex;

pub use calls::{Call, CountedRequest, CountedResponse, initial_code};
pub use endpoint::respond;
pub use limits::{Limit, limited, limited_for};
pub use member::{ApplyTimer, CoreMetrics, EngineMetrics, LogMetrics};
pub use methods::{CODES, METHODS, find as find_method};
pub use operations::Operation;
pub use process::resident_bytes;
pub use runtime::RuntimeMetrics;
pub use table::{METRICS, Metric};
pub use view::memory_parts;

use health::HealthMetrics;
use instruments::{Counter, InProgress};
use peers::PeerTable;

use crate::watch::WakeQueue;

/// Counters of one member.
pub struct Metrics {
    /// Of the log thread.
    pub log: LogMetrics,
    /// Of the storage thread, and of work on the whole store.
    pub engine: EngineMetrics,
    /// Of the core thread.
    pub core: CoreMetrics,
    /// Of the traffic with other members.
    pub peers: PeerTable,
    /// Of the health endpoints.
    pub health: HealthMetrics,
    /// Acceptors of connections with TLS, by the purpose of their certificates.
    pub acceptors: Vec<(&'static str, Acceptor)>,
    /// Requests for metrics in progress.
    scrapes_running: InProgress,
    /// Answered requests for metrics.
    scrapes: Counter,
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
            extensive,
            runtimes: Mutex::default(),
        }
    }

    /// Adds the counters of a runtime, whose watch streams `wake_queue` wakes.
    pub fn add_runtime(&self, wake_queue: Arc<WakeQueue>) -> Arc<RuntimeMetrics> {
        let runtime = Arc::new(RuntimeMetrics::new(self.extensive, wake_queue));
        self.runtimes.lock().push(Arc::clone(&runtime));
        runtime
    }

    fn runtimes(&self) -> Vec<Arc<RuntimeMetrics>> {
        self.runtimes.lock().clone()
    }
}
