//! The counters and gauges of this process.

use std::sync::atomic::{AtomicU64, Ordering};

/// Number of the first events of a metric that are all logged.
const FULLY_LOGGED_EVENTS: u64 = 100;

pub struct Metric(AtomicU64);

/// Counts in a gauge until it is dropped.
pub struct Counted(&'static Metric);

impl Metric {
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    pub fn set(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }

    pub fn subtract(&self, count: u64) {
        self.0.fetch_sub(count, Ordering::Relaxed);
    }

    /// Counts an event. Returns true ever more rarely, so that a client cannot flood the log.
    pub fn is_worth_a_log_line(&self) -> bool {
        let count = self.0.fetch_add(1, Ordering::Relaxed);
        count < FULLY_LOGGED_EVENTS || count.is_power_of_two()
    }

    pub fn enter(&'static self) -> Counted {
        self.add(1);
        Counted(self)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.subtract(1);
    }
}

macro_rules! metrics {
    ($($metric:ident $name:literal $help:literal;)*) => {
        $(pub static $metric: Metric = Metric(AtomicU64::new(0));)*
        pub static OF_PROCESS: &[(&str, &str, &Metric)] = &[$(($name, $help, &$metric)),*];
    };
}

metrics! {
    DNS_QUERIES "dns_queries_total" "DNS queries from allowed networks.";
    DNS_DROPPED "dns_dropped_total" "DNS queries and connections from other networks.";
    DNS_SHED "dns_shed_total" "DNS queries for large or unread services that were shed, because too many waited.";
    DNS_TRUNCATED "dns_truncated_total" "DNS answers that lacked instances.";
    CACHE_FAILURES "cache_failures_total" "Failed attempts to save a view in the data directory.";
    HTTP_REQUESTS "http_requests_total" "HTTP requests.";
    HTTP_ERRORS "http_errors_total" "HTTP requests that were rejected or failed.";
    TOKEN_FILE_FAILING_SINCE "token_file_failing_since_seconds" "Unix time since which the token file is unusable, or 0.";
    RELOAD_FAILURES "reload_failures_total" "Reloads that refused the service files or the token file.";
    BLOCKING_QUERIES "blocking_queries" "HTTP requests that wait for a change.";
    XDS_STREAMS "xds_streams" "Open xDS streams.";
    XDS_REJECTIONS "xds_rejections_total" "xDS responses that a client rejected.";
    REFUSED_CONNECTIONS "refused_connections_total" "Connections beyond the limit, or with a failed TLS handshake.";
    CONNECTIONS "connections" "Open connections of clients.";
    CONNECTION_BYTES "connection_bytes" "Estimated memory of these connections, with their requests and responses.";
    EVICTED_CONNECTIONS "evicted_connections_total" "Connections that were closed to make room for others.";
    WAITING_TASKS "waiting_tasks" "Connections, probes, registrations and large reads that wait in a fair queue.";
    REFUSED_REGISTRATIONS "refused_registrations_total" "Registrations beyond their tenant's share.";
    UNNAMED_SERVICES "services_without_dns_name_total" "New services whose name is not a DNS label.";
    LOCAL_SERVICES "local_services" "Instances that this agent registers.";
    UNPUBLISHED_SERVICES "unpublished_services" "Those of them whose record has been missing or old for over 5 s.";
    NODE_UNPUBLISHED_SINCE "node_unpublished_since_seconds" "Unix time since which the record of this node is missing or old, or 0.";
    PROBES "probes_total" "Runs of health checks.";
    POSTPONED_PROBES "postponed_probes_total" "Probes without a result, because the agent lacked a permit, files or memory.";
    CHECK_CHANGES "check_changes_total" "Changes of the status of a health check.";
    INVALID_RECORDS "invalid_records_total" "Records of the registry that were skipped.";
    NAME_SEARCHES "name_searches_total" "Searches in the store for the spellings of a name.";
    SERVICE_READS "service_reads_total" "Reads with which the watch of a service began on demand.";
    FAILED_READS "failed_reads_total" "Failed attempts to find, read or watch a service on demand.";
    UNANSWERED_QUERIES "unanswered_queries_total" "Queries that failed, because their service was not read in time.";
    EVICTED_SERVICES "evicted_services_total" "Services that were dropped for lack of room.";
    FAILOVERS "failovers_total" "Times that a service has moved to another namespace of --failover, or back.";
    FAILED_OVER_SERVICES "failed_over_services" "Services that are answered from a namespace of --failover.";
    DRAINED_NAMESPACES "drained_namespaces" "Namespaces in the failover order that an operator has drained.";
    SESSIONS "sessions" "Sessions below --kv-prefix, of all nodes.";
    LOCKS "locks" "Keys that these sessions hold.";
    INVALIDATED_SESSIONS "invalidated_sessions_total" "Sessions that this agent ended, because a check or a node failed.";
    REFUSED_SESSIONS "refused_sessions_total" "Sessions and locks beyond the share of their creator.";
    KV_CONFLICTS "kv_conflicts_total" "Writes that started again, because another writer was faster.";
    FAILING_KV_TASKS "failing_kv_tasks" "Background tasks for keys and sessions that fail; the log has the reason.";
    DAMAGED_KV_RECORDS "damaged_kv_records_total" "Reads of a damaged record of flags, of a lock or of a session.";
    BROKEN_LISTINGS "broken_listings_total" "Listings of keys that failed after their response had begun.";
    KEYS_UNCOPIED_SINCE "keys_uncopied_since_seconds" "Unix time since which writable keys don't fit into memory, or 0.";
    SKIPPED_KEYS "skipped_keys_total" "Keys below --kv-prefix that were skipped for their size or for lack of room.";
}
