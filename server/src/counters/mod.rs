//! The counters behind the metrics, and the exporter of traces.
//!
//! Only events and durations are recorded as they happen, each in a fixed atomic that one thread writes.
//! [`RuntimeMetrics`] holds these for one tokio runtime, and [`Metrics`] for the other threads. Recording needs no
//! lock, allocation or label lookup.

mod backups;
mod health;
mod instruments;
mod member;
mod next_start;
mod peers;
mod problems;
mod renderer;
mod runtime;
mod traces;

use std::sync::Arc;
use std::time::Duration;

use folkmoot_core::types::MemberId;
use folkmoot_proto::etcdserverpb::ScrubStatus;
use folkmoot_tls::{Acceptor, Connector};
use parking_lot::Mutex;

use backups::BackupMetrics;
pub use health::CHECKS;
use health::HealthMetrics;
pub use instruments::{BusyClock, Distribution, Histogram, Operation, Stages};
use instruments::{Counter, InProgress};
pub use member::{ApplyTimer, CoreMetrics, EngineMetrics, LogMetrics};
pub use next_start::NextStart;
pub use peers::PeerMetrics;
use peers::PeerTable;
pub use problems::LastScan;
use renderer::Renderer;
pub use runtime::{MethodMetrics, RuntimeMetrics};
pub use traces::{RequestSpan, Traces};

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
    /// Results of the scheduled backups.
    pub backups: BackupMetrics,
    /// TLS acceptors and connectors, labelled with the purpose of their certificates.
    pub tls: Vec<(&'static str, Acceptor, Connector)>,
    /// Results of the checks of the files and addresses that the next start needs.
    pub next_start: Arc<NextStart>,
    /// The problems of applications; `None` unless this member scans them.
    pub problems: Mutex<Option<LastScan>>,
    /// Result of the scrub; `None` if it is disabled.
    pub scrub: Mutex<Option<ScrubStatus>>,
    /// Scrapes in progress.
    pub scrapes_running: InProgress,
    /// Completed scrapes.
    pub scrapes: Counter,
    /// Shares one rendering among concurrent scrapes.
    pub renderer: Arc<Renderer>,
    /// The same for the scrapes that may see names.
    pub named_renderer: Arc<Renderer>,
    /// Exporter of traces, if it is enabled.
    pub traces: Option<Traces>,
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
            backups: BackupMetrics::default(),
            tls: Vec::new(),
            next_start: Arc::default(),
            problems: Mutex::default(),
            scrub: Mutex::default(),
            scrapes_running: InProgress::default(),
            scrapes: Counter::default(),
            renderer: Arc::default(),
            named_renderer: Arc::default(),
            traces: None,
            extensive,
            runtimes: Mutex::default(),
        }
    }

    /// Creates and registers the counters for one runtime.
    pub fn add_runtime(&self) -> Arc<RuntimeMetrics> {
        let runtime = Arc::new(RuntimeMetrics::new(self.extensive));
        self.runtimes.lock().push(Arc::clone(&runtime));
        runtime
    }

    /// Returns the counters of all runtimes.
    pub fn runtimes(&self) -> Vec<Arc<RuntimeMetrics>> {
        self.runtimes.lock().clone()
    }
}
