//! Settings and their checks.
//!
//! [`Config`] holds the settings as given, with etcd's names and defaults. The binary fills it from flags,
//! environment and files. [`Config::validate`] converts it to [`Settings`], which the rest of the server reads.
//! Neither accesses disk or network.

mod backups;
mod client_limits;
mod cluster_file;
pub mod console;
mod discovery;
mod gates;
pub(crate) mod identity;
mod initial_cluster;
mod listeners;
mod log_rotation;
mod password;
pub mod problems;
mod traces;
mod url;
mod validate;

use std::path::{Path, PathBuf};
use std::time::Duration;

use folkmoot_core::limits;
use folkmoot_storage::EngineKind;
use folkmoot_tls::{TlsOptions, TlsProtocol};

pub(crate) use backups::Period;
pub use backups::{BackupUrl, Backups, Retention};
pub use client_limits::ClientLimits;
pub use cluster_file::{ClusterFile, ClusterListing, FILE_TOKEN_PREFIX, ca_fingerprint};
pub use discovery::Discovery;
pub use folkmoot_core::mvcc::quota::{Quota, SERVICE_ROLE_PREFIX};
pub use gates::{FeatureGates, Gate, parse_bool};
pub use initial_cluster::{InitialCluster, InitialMember};
pub use log_rotation::LogRotation;
pub use password::{Password, Secret};
pub use traces::Tracing;
pub use url::{Scheme, ServiceUrl, UrlError};
pub(crate) use validate::STREAM_OUTPUTS;
pub use validate::{ConfigError, REQUEST_BYTES_MAX};

/// Default of `--listen-client-urls`.
pub const LISTEN_CLIENT_URL_DEFAULT: &str = "http://localhost:2379";
/// Default of `--listen-peer-urls`.
pub const LISTEN_PEER_URL_DEFAULT: &str = "http://localhost:2380";
/// Default of `--initial-cluster-token`.
pub const DEFAULT_CLUSTER_TOKEN: &str = "etcd-cluster";
/// Quota in bytes if `--quota-backend-bytes` is 0.
pub const QUOTA_BYTES_DEFAULT: i64 = 2 << 30;
/// Stands for all other services in `--service-quotas`.
pub const ANY_SERVICE: &str = "*";

/// Lowest level that is logged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum LogLevel {
    /// All events.
    Debug,
    /// Events of normal operation.
    #[default]
    Info,
    /// Problems that may need attention.
    Warn,
    /// Failures.
    Error,
}

/// Format of log lines.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum LogFormat {
    /// One JSON object per line.
    #[default]
    Json,
    /// Tab-separated fields, for people.
    Console,
}

/// The file from which the program has read the settings.
#[derive(Clone, Debug)]
pub struct ConfigFile {
    /// `--config-file`.
    pub path: PathBuf,
    /// Reads the file again, and returns the reason if a start would refuse it.
    pub check: fn(&Path) -> Result<(), String>,
}

/// Settings as given, with etcd's names.
#[derive(Clone, Debug)]
pub struct Config {
    /// `--name`: name of this member.
    pub name: String,
    /// `--zone`: zone published to clients; empty for none.
    pub zone: String,
    /// `--data-dir`: directory of all data.
    pub data_dir: PathBuf,
    /// `--wal-dir`: directory for the write-ahead log, which goes in a subdirectory named after the member id. `None`
    /// keeps the log in the data directory.
    pub wal_dir: Option<PathBuf>,
    /// `--listen-client-urls`: client listeners. Port 0 selects a free port.
    pub listen_client_urls: Vec<String>,
    /// `--advertise-client-urls`: URLs published to clients. Empty if not given.
    pub advertise_client_urls: Vec<String>,
    /// `--listen-peer-urls`: peer listeners.
    pub listen_peer_urls: Vec<String>,
    /// `--initial-advertise-peer-urls`: URLs published to other members. Empty if not given.
    pub initial_advertise_peer_urls: Vec<String>,
    /// `--initial-cluster`: `name=url,name=url`. A repeated name adds another URL. Empty means a single-member cluster.
    pub initial_cluster: String,
    /// `--initial-cluster-token`: salt used to derive the member and cluster ids of a new cluster.
    pub initial_cluster_token: String,
    /// `--initial-cluster-state`: `new`, `existing` or `auto`.
    pub initial_cluster_state: String,
    /// Whether `new` follows etcd's rule: it waits for no silent member, and ignores a cluster with another token. The
    /// binary sets this under the name `etcd`.
    pub bootstraps_like_etcd: bool,
    /// Whether `folkmoot dev` runs the member, which then gives no advice for production.
    pub is_for_development: bool,
    /// `--discovery-*`: where to find the members of a new cluster. The binary turns this into `initial_cluster` before
    /// starting the server. The server itself refuses to create a cluster while discovery is unresolved.
    pub discovery: Discovery,
    /// `--heartbeat-interval`, in milliseconds.
    pub heartbeat_ms: u64,
    /// `--election-timeout`, in milliseconds.
    pub election_ms: u64,
    /// `--initial-election-tick-advance`: has no effect, accepted for compatibility.
    pub initial_election_tick_advance: bool,
    /// `--pre-vote`: has no effect, accepted for compatibility. Members always use pre-vote.
    pub pre_vote: bool,
    /// `--strict-reconfig-check`: refuse membership changes that would cause a loss of quorum.
    pub strict_reconfig_check: bool,
    /// `--max-learners`: largest number of learners.
    pub max_learners: usize,
    /// `--snapshot-count`: has no effect, accepted for compatibility. Snapshots are made when a follower needs one.
    pub snapshot_count: u64,
    /// `--snapshot-catchup-entries`: log entries kept for followers that lag behind.
    pub snapshot_catchup_entries: u64,
    /// `--feature-gates`, plus the equivalent legacy flags from before etcd 3.6.
    pub feature_gates: FeatureGates,
    /// `--auto-repair`: if this member's store is found to be corrupt, replace it with the leader's state.
    pub auto_repair: bool,
    /// `--scrub-interval`: pause between two passes of the scrub. Zero disables it.
    pub scrub_interval: Duration,
    /// `--corrupt-check-time`: interval at which the leader compares the stored keys of all members. Zero disables it.
    pub corrupt_check_time: Duration,
    /// `--compact-hash-check-time`: minimum interval between the corruption checks that follow compactions.
    pub compact_hash_check_time: Duration,
    /// `--quota-backend-bytes`: quota in bytes. 0 means 2 GiB, and a negative value disables the quota.
    pub quota_backend_bytes: i64,
    /// `--compact-near-quota`: whether the member compacts its oldest history before it reaches the quota. `None` means
    /// that it does.
    pub compact_near_quota: Option<bool>,
    /// `--max-txn-ops`: maximum number of operations in a transaction.
    pub max_txn_ops: usize,
    /// `--max-request-bytes`: largest client request.
    pub max_request_bytes: usize,
    /// `--max-concurrent-streams`: concurrent HTTP/2 streams per connection.
    pub max_concurrent_streams: u32,
    /// Further limits for clients.
    pub limits: ClientLimits,
    /// `--write-prefixes`: key prefixes that each get their own share of write throughput and their own metrics.
    pub write_prefixes: Vec<String>,
    /// `--prefix-quotas`: limits on the keys and bytes below prefixes.
    pub prefix_quotas: Vec<Quota>,
    /// `--service-quotas`: limits that replace the default ones, for the service that each names.
    pub service_quotas: Vec<Quota>,
    /// The origin of these settings, if it is a file.
    pub file: Option<ConfigFile>,
    /// `--cluster-file`.
    pub cluster_file: Option<ClusterFile>,
    /// `--cert-hosts`: further hosts in the certificate that the member issues for its clients.
    pub cert_hosts: Vec<String>,
    /// `--cert-lifetime`: validity of the certificates that the member issues.
    pub cert_lifetime: Duration,
    /// Makes the program's allocator return unused memory to the system. Does nothing by default.
    pub release_memory: fn(),
    /// `--grpc-keepalive-interval`: interval of pings on idle connections. Zero disables them.
    pub keepalive_interval: Duration,
    /// `--grpc-keepalive-timeout`: time that a client has to answer a ping.
    pub keepalive_timeout: Duration,
    /// `--auto-compaction-mode`: `periodic` or `revision`.
    pub auto_compaction_mode: String,
    /// `--auto-compaction-retention`: a duration, a number of hours, or a number of revisions. `0` disables compaction.
    pub auto_compaction_retention: String,
    /// `--backup-*`.
    pub backups: Backups,
    /// `--watch-progress-notify-interval`: zero means 10 minutes.
    pub watch_progress_notify_interval: Duration,
    /// `--compaction-batch-limit`: rows read per step of physical compaction. 0 means 1000.
    pub compaction_batch_limit: usize,
    /// `--compaction-sleep-interval`: pause between these steps. Zero means 10 ms.
    pub compaction_sleep_interval: Duration,
    /// `--warning-unary-request-duration`: requests that take longer are logged. Zero means 300 ms.
    pub warning_unary_request_duration: Duration,
    /// `--warning-apply-duration`: log entries that take longer to apply are logged. Zero means 100 ms.
    pub warning_apply_duration: Duration,
    /// `--log-level`.
    pub log_level: LogLevel,
    /// `--log-format`.
    pub log_format: LogFormat,
    /// `--log-outputs`: `default`, `stderr`, `stdout`, or paths of files.
    pub log_outputs: Vec<String>,
    /// `--enable-log-rotation`: whether to apply `log_rotation` to the file in `log_outputs`.
    pub enable_log_rotation: bool,
    /// `--log-rotation-config-json`.
    pub log_rotation: LogRotation,
    /// TLS for clients: `--cert-file`, `--trusted-ca-file` and related flags.
    pub client_tls: TlsOptions,
    /// TLS between members: `--peer-cert-file` and related flags.
    pub peer_tls: TlsOptions,
    /// `--tls-min-version`, `--tls-max-version`, `--cipher-suites`, `--self-signed-cert-validity`.
    pub tls_protocol: TlsProtocol,
    /// `--auth-token`: `simple`, or `jwt` with its options.
    pub auth_token: String,
    /// `--auth-token-ttl`: time without a request after which a simple token expires.
    pub auth_token_ttl: Duration,
    /// `--bcrypt-cost`: cost of password hashes, 4 to 31.
    pub bcrypt_cost: u32,
    /// `--auth-file`: users that exist, with authentication enabled, before this member accepts clients.
    pub auth_file: Option<PathBuf>,
    /// `ETCD_ROOT_PASSWORD`: short for an `auth_file` whose only user is root.
    pub root_password: Option<Password>,
    /// `--issuers-file`: issuers whose tokens serve as passwords.
    pub issuers_file: Option<PathBuf>,
    /// `--audit-log`: file that records one line per authorization decision. `None` disables the audit log.
    pub audit_log: Option<PathBuf>,
    /// `--listen-client-http-urls`: client listeners for non-gRPC HTTP requests. If any are set, `listen_client_urls`
    /// serve only gRPC.
    pub listen_client_http_urls: Vec<String>,
    /// `--listen-metrics-urls`: more listeners for metrics and health checks.
    pub listen_metrics_urls: Vec<String>,
    /// `--metrics`: whether to include histograms of gRPC calls (`extensive`).
    pub extensive_metrics: bool,
    /// `--enable-pprof`: serve profiles under `/debug/pprof/`.
    pub enable_pprof: bool,
    /// Export of traces.
    pub tracing: Tracing,
    /// `--enable-grpc-gateway`: serve the API as JSON over HTTP.
    pub enable_grpc_gateway: bool,
    /// `--console`, if it is given. The binary reads it to create [`Config::console`].
    pub console_mode: Option<console::ConsoleMode>,
    /// The web console; `None` serves none.
    pub console: Option<std::sync::Arc<dyn console::Console>>,
    /// `--problem-metrics`. The binary reads it to create [`Config::problem_scanner`].
    pub problem_metrics: problems::ProblemMetrics,
    /// The source of `folkmoot_problems`; `None` exports none.
    pub problem_scanner: Option<std::sync::Arc<dyn problems::ProblemScanner>>,
    /// `--cors`: foreign origins whose web pages may send requests; `*` for all.
    pub cors: Vec<String>,
    /// `--host-whitelist`: values of the `Host` header that are accepted without TLS; `*` for all. If it is empty, only
    /// foreign domain names on loopback are refused.
    pub host_whitelist: Vec<String>,
    /// `--memory-mlock`: keep the memory of the process in RAM. The binary does this before starting the server.
    pub memory_mlock: bool,
    /// `--force-new-cluster`: remove all other members at startup. For clusters that have lost their quorum for good.
    pub force_new_cluster: bool,
    /// `--unsafe-no-fsync`: never sync the log. A crash of the machine may lose acknowledged writes; for tests only.
    pub unsafe_no_fsync: bool,
    /// Threads that serve clients. 0 means two per processor, at most 16.
    pub runtime_threads: usize,
    /// Bytes of memory for cached values.
    pub value_cache_bytes: usize,
    /// `--block-cache-bytes`: memory for the database's read cache. 0 derives it from the memory of
    /// the machine or cgroup.
    pub block_cache_bytes: usize,
    /// `--storage-engine`. With `None`, an existing database keeps its engine, and a new one gets the default.
    pub storage_engine: Option<EngineKind>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            name: "default".into(),
            data_dir: "default.folkmoot".into(),
            zone: String::new(),
            wal_dir: None,
            listen_client_urls: vec![LISTEN_CLIENT_URL_DEFAULT.into()],
            advertise_client_urls: Vec::new(),
            listen_peer_urls: vec![LISTEN_PEER_URL_DEFAULT.into()],
            initial_advertise_peer_urls: Vec::new(),
            initial_cluster: String::new(),
            initial_cluster_token: DEFAULT_CLUSTER_TOKEN.into(),
            initial_cluster_state: "new".into(),
            bootstraps_like_etcd: false,
            is_for_development: false,
            discovery: Discovery::default(),
            heartbeat_ms: 100,
            election_ms: 1000,
            initial_election_tick_advance: true,
            pre_vote: true,
            strict_reconfig_check: true,
            max_learners: 1,
            snapshot_count: 10_000,
            snapshot_catchup_entries: 5_000,
            feature_gates: FeatureGates::default(),
            auto_repair: true,
            scrub_interval: Duration::from_secs(6 * 3600),
            corrupt_check_time: Duration::ZERO,
            compact_hash_check_time: Duration::from_secs(60),
            quota_backend_bytes: 0,
            compact_near_quota: None,
            max_txn_ops: limits::TXN_OPS_MAX_DEFAULT,
            max_request_bytes: limits::REQUEST_BYTES_MAX_DEFAULT,
            max_concurrent_streams: 65_536,
            limits: ClientLimits::default(),
            write_prefixes: ["events", "leases", "minions", "pods"]
                .map(|kind| format!("/registry/{kind}/"))
                .into(),
            prefix_quotas: Vec::new(),
            service_quotas: Vec::new(),
            file: None,
            cluster_file: None,
            cert_hosts: Vec::new(),
            cert_lifetime: Duration::from_secs(90 * 24 * 3600),
            release_memory: || {},
            keepalive_interval: Duration::from_secs(2 * 3600),
            keepalive_timeout: Duration::from_secs(20),
            auto_compaction_mode: "periodic".into(),
            auto_compaction_retention: "0".into(),
            backups: Backups::default(),
            watch_progress_notify_interval: Duration::ZERO,
            compaction_batch_limit: 0,
            compaction_sleep_interval: Duration::ZERO,
            warning_unary_request_duration: Duration::ZERO,
            warning_apply_duration: Duration::ZERO,
            log_level: LogLevel::default(),
            log_format: LogFormat::default(),
            log_outputs: vec!["default".into()],
            enable_log_rotation: false,
            log_rotation: LogRotation::default(),
            client_tls: TlsOptions::default(),
            peer_tls: TlsOptions::default(),
            tls_protocol: TlsProtocol::default(),
            auth_token: "simple".into(),
            auth_token_ttl: Duration::from_secs(300),
            bcrypt_cost: 10,
            auth_file: None,
            root_password: None,
            issuers_file: None,
            audit_log: None,
            listen_client_http_urls: Vec::new(),
            listen_metrics_urls: Vec::new(),
            extensive_metrics: false,
            enable_pprof: false,
            tracing: Tracing::default(),
            enable_grpc_gateway: true,
            console_mode: None,
            console: None,
            problem_metrics: problems::ProblemMetrics::default(),
            problem_scanner: None,
            cors: Vec::new(),
            host_whitelist: Vec::new(),
            memory_mlock: false,
            force_new_cluster: false,
            unsafe_no_fsync: false,
            runtime_threads: 0,
            value_cache_bytes: limits::VALUE_CACHE_BYTES_DEFAULT,
            block_cache_bytes: 0,
            storage_engine: None,
        }
    }
}

impl Config {
    /// Returns the number of log entries that the core always keeps.
    pub(crate) fn kept_entries(&self) -> usize {
        usize::try_from(self.snapshot_catchup_entries).unwrap_or(usize::MAX)
    }

    /// Returns settings for a single member on free loopback ports, for tests and embedding.
    pub fn alone_in(data_dir: impl Into<PathBuf>) -> Self {
        Self {
            data_dir: data_dir.into(),
            listen_client_urls: vec!["http://127.0.0.1:0".into()],
            listen_peer_urls: vec!["http://127.0.0.1:0".into()],
            ..Self::default()
        }
    }
}

/// Whether a member without data bootstraps a cluster or joins one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClusterState {
    /// It bootstraps if all initial members are empty, and otherwise needs an unused place in their cluster.
    New,
    /// It joins a cluster that it was added to.
    Existing,
    /// It bootstraps if all initial members are empty, and otherwise replaces the member at its peer URLs.
    Auto,
}

/// Policy of automatic compaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AutoCompaction {
    /// No automatic compaction.
    Off,
    /// Keeps history for this long.
    Periodic(Duration),
    /// Keeps this number of revisions.
    Revision(i64),
}

/// Checked settings, in the form that the server reads.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The settings as given.
    pub config: Config,
    /// Client listeners.
    pub listen_client: Vec<ServiceUrl>,
    /// Client listeners for non-gRPC HTTP requests. If any are set, `listen_client` serves only gRPC.
    pub listen_client_http: Vec<ServiceUrl>,
    /// Listeners for metrics and health checks.
    pub listen_metrics: Vec<ServiceUrl>,
    /// URLs published to clients. If empty, the listeners' URLs are published.
    pub advertise_client: Vec<String>,
    /// Peer listeners.
    pub listen_peer: Vec<ServiceUrl>,
    /// URLs published to other members.
    pub advertise_peer: Vec<String>,
    /// Whether the initial cluster is new. Relevant only for a member without data.
    pub cluster_state: ClusterState,
    /// Whether this member compares its store with its peers' stores before it starts serving.
    pub initial_corrupt_check: bool,
    /// Policy of automatic compaction.
    pub auto_compaction: AutoCompaction,
    /// Quota in bytes; `None` for no quota.
    pub quota_bytes: Option<u64>,
    /// A log entry that takes at least this long to apply is logged as slow.
    pub warning_apply_duration: Duration,
    /// How long the server waits for the cluster before it times out a request: 5 seconds plus two election timeouts,
    /// as in etcd.
    pub request_timeout: Duration,
    /// Number of threads that serve clients.
    pub runtime_threads: usize,
}
