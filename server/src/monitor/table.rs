//! The table of all metrics: name, type, labels, description, and the source of the value.
//!
//! A metric that also exists in etcd has the same name, type and labels, even where etcd's labels are not lowercase.
//! Labels are listed in alphabetical order. No label value comes from a client, except the subjects that
//! [`super::scraper`] allows.

use std::collections::BTreeMap;

use folkmoot_core::command::Kind;
use folkmoot_core::node::OutOfService;
use folkmoot_prometheus::{Samples, Type};
use tonic::Code;

use super::histograms::WriteHistograms as _;
use super::view::View;
use crate::config::QUOTA_BYTES_DEFAULT;
use crate::counters::{CHECKS, MethodMetrics, Operation, RuntimeMetrics};
use crate::limits::{Limit, limited_count};
use crate::version::{ETCD_VERSION, major_minor};
use crate::wire::{CODES, Method};

/// A metric.
pub struct Metric {
    /// Its name; a histogram adds suffixes.
    pub name: &'static str,
    /// Its type.
    pub metric_type: Type,
    /// Names of its labels, in alphabetical order.
    pub labels: &'static [&'static str],
    /// Description for users of Prometheus.
    pub help: &'static str,
    /// Writes its samples.
    pub write: fn(&View<'_>, &mut Samples<'_>),
}

macro_rules! metrics {
    ($($name:literal $metric_type:ident [$($label:literal)*] $help:literal => $write:expr;)*) => {
        /// All metrics, ordered by name.
        pub static METRICS: &[Metric] = &[$(Metric {
            name: $name,
            metric_type: Type::$metric_type,
            labels: &[$($label),*],
            help: $help,
            write: $write,
        },)*];
    };
}

metrics! {
    "etcd_cluster_version" Gauge ["cluster_version"] "Version that all members of the cluster support, as a label." =>
        |view, out| if let Some((major, minor)) = major_minor(&view.status.cluster_version()) {
            out.labelled(&[&format!("{major}.{minor}")], true);
        };
    "etcd_debugging_auth_revision" Gauge [] "Revision of users, roles and permissions." =>
        |view, out| out.value(view.node.authenticator().load().revision());
    "etcd_debugging_lease_granted_total" Counter [] "Leases granted." =>
        |view, out| out.value(view.metrics.core.lease_ttls.count());
    "etcd_debugging_lease_renewed_total" Counter [] "Leases renewed for clients of this member." =>
        |view, out| out.value(view.sum(|runtime| runtime.leases_renewed.get()));
    "etcd_debugging_lease_revoked_total" Counter [] "Leases that were revoked or have expired." =>
        |view, out| out.value(view.counts.leases_ended);
    "etcd_debugging_lease_ttl_total" Histogram [] "Times to live of granted leases in seconds." =>
        |view, out| out.histogram(&[], &view.metrics.core.lease_ttls);
    "etcd_debugging_mvcc_compact_revision" Gauge [] "Revision of the last compaction; -1 if there was none." =>
        |view, out| out.value(view.node.reader().compact_revision());
    "etcd_debugging_mvcc_current_revision" Gauge [] "Current revision of the store." =>
        |view, out| out.value(view.node.reader().revision());
    "etcd_debugging_mvcc_db_compaction_keys_total" Counter [] "Old versions of keys that compactions removed." =>
        |view, out| out.value(view.metrics.engine.compacted_keys.get());
    "etcd_debugging_mvcc_db_compaction_last" Gauge [] "End of the last compaction in seconds since 1970." =>
        |view, out| out.value(view.metrics.engine.compacted_at.get());
    "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds" Histogram [] "Durations of single steps of compactions." =>
        |view, out| out.histogram(&[], &view.metrics.engine.compaction_steps);
    "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds" Histogram [] "Durations of whole compactions." =>
        |view, out| out.histogram(&[], &view.metrics.engine.compactions);
    "etcd_debugging_mvcc_events_total" Counter [] "Events sent to watchers." =>
        |view, out| out.value(view.sum(|runtime| runtime.events.get()));
    "etcd_debugging_mvcc_keys_total" Gauge [] "Live keys." =>
        |view, out| out.value(view.store.keys);
    "etcd_debugging_mvcc_pending_events_total" Gauge [] "Events that wait for a watch stream to send them." =>
        |view, out| out.value(view.node.watches().pending_events());
    "etcd_debugging_mvcc_slow_watcher_total" Gauge [] "Watchers that still read older revisions." =>
        |view, out| out.value(view.watches.cursor_count);
    "etcd_debugging_mvcc_total_put_size_in_bytes" Gauge [] "Bytes of keys and values in all puts since the start." =>
        |view, out| out.value(view.store.put_bytes);
    "etcd_debugging_mvcc_watch_stream_total" Gauge [] "Open watch streams." =>
        |view, out| out.value(view.watches.stream_count);
    "etcd_debugging_mvcc_watcher_total" Gauge [] "Watchers." =>
        |view, out| out.value(view.watches.watcher_count);
    "etcd_debugging_server_alarms" Gauge ["alarm_type" "server_id"] "Active alarms, each with the member that raised it." =>
        |view, out| for (kind, member) in view.alarms() {
            out.labelled(&[kind, &member], true);
        };
    "etcd_debugging_server_lease_expired_total" Counter [] "Leases that have expired." =>
        |view, out| {
            let revoked = view.metrics.core.applies.get(Operation::Command(Kind::LeaseRevoke), true);
            let revoked = revoked.map_or(0, |applied| applied.count());
            out.value(view.counts.leases_ended.saturating_sub(revoked));
        };
    "etcd_disk_backend_commit_duration_seconds" Histogram [] "Durations of writes to the database." =>
        |view, out| out.histogram(&[], &view.metrics.engine.commits);
    "etcd_disk_backend_defrag_duration_seconds" Histogram [] "Durations of Defragment calls." =>
        |view, out| out.histogram(&[], &view.metrics.engine.defragmentations);
    "etcd_disk_backend_snapshot_duration_seconds" Histogram [] "Durations of copying the store for Snapshot calls." =>
        |view, out| out.histogram(&[], &view.metrics.engine.snapshots);
    "etcd_disk_defrag_inflight" Gauge [] "Whether the database is being defragmented." =>
        |view, out| out.value(view.metrics.engine.defragmenting.get() > 0);
    "etcd_disk_wal_fsync_duration_seconds" Histogram [] "Durations of log syncs, including the append. Every write waits for one." =>
        |view, out| out.histogram(&[], &view.metrics.log.syncs);
    "etcd_disk_wal_write_bytes_total" Gauge [] "Bytes written to the log." =>
        |view, out| out.value(view.metrics.log.written_bytes.get());
    "etcd_disk_wal_write_duration_seconds" Histogram [] "Durations of log writes, without their syncs." =>
        |view, out| out.histogram(&[], &view.metrics.log.writes);
    "etcd_mvcc_db_open_read_transactions" Gauge [] "Open views of the database. Each keeps removed rows on the disk." =>
        |view, out| out.value(view.engine.views);
    "etcd_mvcc_db_total_size_in_bytes" Gauge [] "Size of the database, which the quota limits." =>
        |view, out| out.value(view.status.engine_total_bytes());
    "etcd_mvcc_db_total_size_in_use_in_bytes" Gauge [] "Size of the database without removed rows." =>
        |view, out| out.value(view.status.engine_live_bytes());
    "etcd_mvcc_delete_total" Counter [] "Deletions of a range, and keys deleted with their lease." =>
        |view, out| out.value(view.store.deletes);
    "etcd_mvcc_hash_duration_seconds" Histogram [] "Durations of Hash calls." =>
        |view, out| out.histogram(&[], &view.metrics.engine.hashes);
    "etcd_mvcc_hash_rev_duration_seconds" Histogram [] "Durations of HashKV calls." =>
        |view, out| out.histogram(&[], &view.metrics.engine.revision_hashes);
    "etcd_mvcc_put_total" Counter [] "Puts, including those in transactions." =>
        |view, out| out.value(view.store.puts);
    "etcd_mvcc_range_total" Counter [] "Ranges read, including those in transactions." =>
        |view, out| {
            let read = |runtime: &RuntimeMetrics| {
                runtime.txn_ranges.get() + runtime.ranges.iter().map(|ranges| ranges.count()).sum::<u64>()
            };
            out.value(view.store.ranges + view.sum(read));
        };
    "etcd_mvcc_txn_total" Counter [] "Commands with more than one operation." =>
        |view, out| out.value(view.store.txns);
    "etcd_network_active_peers" Gauge ["Local" "Remote"] "Whether another member is connected." =>
        |view, out| for member in view.others() {
            let is_connected = view.node.peers().connected(member).is_some();
            out.labelled(&[&view.id, &member.to_string()], is_connected);
        };
    "etcd_network_client_grpc_received_bytes_total" Counter [] "Bytes of gRPC messages received from clients." =>
        |view, out| out.value(view.sum(|runtime| runtime.calls.received_bytes.get()));
    "etcd_network_client_grpc_sent_bytes_total" Counter [] "Bytes of gRPC messages sent to clients." =>
        |view, out| out.value(view.sum(|runtime| runtime.calls.sent_bytes.get()));
    "etcd_network_disconnected_peers_total" Counter ["Local" "Remote"] "Lost connections to another member." =>
        |view, out| for (id, peer) in &view.peers {
            out.labelled(&[&view.id, id], peer.disconnects.get());
        };
    "etcd_network_known_peers" Gauge ["Local" "Remote"] "Members of the cluster, including this one." =>
        |view, out| for member in view.status.members().iter() {
            out.labelled(&[&view.id, &member.id.to_string()], true);
        };
    "etcd_network_peer_received_bytes_total" Counter ["From"] "Bytes of messages received from another member." =>
        |view, out| view.peers.iter().for_each(|(id, peer)| out.labelled(&[id], peer.received_bytes.get()));
    "etcd_network_peer_round_trip_time_seconds" Histogram ["To"] "Round trips to another member, measured every second." =>
        |view, out| view.peers.iter().for_each(|(id, peer)| out.histogram(&[id], &peer.round_trips));
    "etcd_network_peer_sent_bytes_total" Counter ["To"] "Bytes of messages to another member." =>
        |view, out| view.peers.iter().for_each(|(id, peer)| out.labelled(&[id], peer.sent_bytes.get()));
    "etcd_network_peer_sent_failures_total" Counter ["To"] "Reports of dropped or lost messages to another member, at most ten in a second." =>
        |view, out| view.peers.iter().for_each(|(id, peer)| out.labelled(&[id], peer.send_failures.get()));
    "etcd_network_snapshot_receive_failures" Counter ["From"] "Received snapshots that could not be used." =>
        |view, out| view.peers.iter().for_each(|(id, peer)| out.labelled(&[id], peer.snapshots_refused.get()));
    "etcd_network_snapshot_receive_success" Counter ["From"] "Snapshots received." =>
        |view, out| view.peers.iter().for_each(|(id, peer)| out.labelled(&[id], peer.snapshots_received.get()));
    "etcd_network_snapshot_send_failures" Counter ["To"] "Snapshots that were given up." =>
        |view, out| view.peers.iter().for_each(|(id, peer)| out.labelled(&[id], peer.snapshots_not_sent.get()));
    "etcd_network_snapshot_send_inflights_total" Gauge ["To"] "Snapshots that are being sent." =>
        |view, out| view.peers.iter().for_each(|(id, peer)| out.labelled(&[id], peer.snapshots_sending.get()));
    "etcd_network_snapshot_send_success" Counter ["To"] "Snapshots that another member accepted." =>
        |view, out| view.peers.iter().for_each(|(id, peer)| out.labelled(&[id], peer.snapshots_sent.get()));
    "etcd_network_snapshot_send_total_duration_seconds" Histogram ["To"] "Durations of sending a snapshot." =>
        |view, out| view.peers.iter().for_each(|(id, peer)| out.histogram(&[id], &peer.snapshot_durations));
    "etcd_server_apply_duration_seconds" Histogram ["op" "success" "version"] "Durations of applying commands. The commands of one log entry share its duration evenly." =>
        |view, out| for (operation, success) in results() {
            let applied = view.metrics.core.applies.get(operation, success);
            out.histograms(&[&operation.name(), text_of(success), "v3"], applied);
        };
    "etcd_server_client_requests_total" Counter ["client_api_version" "type"] "Calls by the API version of the client." =>
        |view, out| {
            let mut sums = BTreeMap::<_, u64>::new();
            for (call_type, version, count) in view.runtimes.iter().flat_map(|runtime| runtime.client_requests()) {
                *sums.entry((version, call_type)).or_default() += count;
            }
            for ((version, call_type), count) in sums.into_iter().filter(|(_, count)| *count > 0) {
                out.labelled(&[&version, call_type], count);
            }
        };
    "etcd_server_feature_enabled" Gauge ["name" "stage"] "Whether a feature gate is enabled." =>
        |view, out| for (name, stage, is_on) in view.node.settings().config.feature_gates.states() {
            out.labelled(&[name, stage], is_on);
        };
    "etcd_server_has_leader" Gauge [] "Whether this member has a Raft leader." =>
        |view, out| out.value(view.status.leader().is_some());
    "etcd_server_health_failures" Counter [] "Failed requests for /health." =>
        |view, out| out.value(view.metrics.health.failures.get());
    "etcd_server_health_success" Counter [] "Successful requests for /health." =>
        |view, out| out.value(view.metrics.health.successes.get());
    "etcd_server_healthcheck" Gauge ["name" "type"] "Whether the last check of a health endpoint was successful." =>
        |view, out| for ((endpoint, name), check) in CHECKS.iter().zip(&view.metrics.health.checks) {
            if check.successes.get() + check.failures.get() > 0 {
                out.labelled(&[name, endpoint], check.last.get());
            }
        };
    "etcd_server_healthchecks_total" Counter ["name" "status" "type"] "Checks of the health endpoints." =>
        |view, out| for ((endpoint, name), check) in CHECKS.iter().zip(&view.metrics.health.checks) {
            for (status, count) in [("error", check.failures.get()), ("success", check.successes.get())] {
                if count > 0 {
                    out.labelled(&[name, status, endpoint], count);
                }
            }
        };
    "etcd_server_heartbeat_send_failures_total" Counter [] "Heartbeats that this member sent late while it led. The machine is overloaded." =>
        |view, out| out.value(view.metrics.core.late_heartbeats.get());
    "etcd_server_id" Gauge ["server_id"] "Id of this member, as a label." =>
        |view, out| out.labelled(&[&view.id], true);
    "etcd_server_is_leader" Gauge [] "Whether this member leads." =>
        |view, out| out.value(view.status.leader() == Some(view.node.member_id()));
    "etcd_server_is_learner" Gauge [] "Whether this member is a learner." =>
        |view, out| out.value(view.status.learner());
    "etcd_server_leader_changes_seen_total" Counter [] "Raft leader changes." =>
        |view, out| out.value(view.status.leader_changes());
    "etcd_server_learner_promote_successes" Counter [] "Learners promoted through this member." =>
        |view, out| {
            let promoted = |runtime: &RuntimeMetrics| {
                runtime.calls.methods[Method::MemberPromote as usize].handled[Code::Ok as usize].get()
            };
            out.value(view.sum(promoted));
        };
    "etcd_server_proposals_applied_total" Gauge [] "Index of the last applied log entry." =>
        |view, out| out.value(view.status.applied());
    "etcd_server_proposals_committed_total" Gauge [] "Index of the last committed log entry." =>
        |view, out| out.value(view.status.committed());
    "etcd_server_proposals_failed_total" Counter [] "Commands without a result: they timed out, or their client is gone." =>
        |view, out| out.value(view.sum(|runtime| runtime.proposals_failed.get()));
    "etcd_server_proposals_pending" Gauge [] "Commands that wait for their result." =>
        |view, out| out.value(view.sum(|runtime| runtime.proposals_pending.get()));
    "etcd_server_quota_backend_bytes" Gauge [] "Quota of the database; negative if there is none." =>
        |view, out| out.value(match view.node.settings().config.quota_backend_bytes {
            0 => QUOTA_BYTES_DEFAULT,
            bytes => bytes,
        });
    "etcd_server_range_duration_seconds" Histogram ["success"] "Durations of reading a range from the store." =>
        |view, out| for success in [false, true] {
            let ranges = view.runtimes.iter().map(|runtime| &runtime.ranges[usize::from(success)]);
            out.histograms(&[text_of(success)], ranges);
        };
    "etcd_server_read_indexes_failed_total" Counter [] "Rounds for linearizable reads that failed." =>
        |view, out| out.value(view.sum(|runtime| runtime.read_indexes_failed.get()));
    "etcd_server_request_duration_seconds" Histogram ["success" "type"] "Durations of requests from their arrival to their result." =>
        |view, out| for (operation, success) in results() {
            let requests = view.runtimes.iter().filter_map(|runtime| runtime.requests.get(operation, success));
            out.histograms(&[text_of(success), &operation.name()], requests);
        };
    "etcd_server_slow_apply_total" Counter [] "Log entries that took longer to apply than --warning-apply-duration." =>
        |view, out| out.value(view.metrics.core.slow_applies.get());
    "etcd_server_slow_read_indexes_total" Counter [] "Rounds for linearizable reads that took half a second or longer." =>
        |view, out| out.value(view.sum(|runtime| runtime.read_indexes_slow.get()));
    "etcd_server_snapshot_apply_in_progress_total" Gauge [] "Whether a received snapshot is replacing the store." =>
        |view, out| out.value(view.metrics.engine.installing.get() > 0);
    "etcd_server_version" Gauge ["server_version"] "Version of etcd whose API this member serves, as a label." =>
        |_, out| out.labelled(&[ETCD_VERSION], true);
    "folkmoot_api_token_expiry_timestamp_seconds" Gauge [] "First expiry of the API tokens that clients may depend on, in seconds since 1970." =>
        |view, out| if let Some(time) = view.node.authenticator().token_expiries().first_expiry {
            out.value(time);
        };
    "folkmoot_api_token_warning_timestamp_seconds" Gauge [] "Time at which the first API token is due for replacement, in seconds since 1970. Short-lived tokens don't count." =>
        |view, out| if let Some(time) = view.node.authenticator().token_expiries().first_warning {
            out.value(time);
        };
    "folkmoot_backup_destination_info" Gauge ["fingerprint"] "Fingerprint of the destination and the key for backups, or none, as a label. Observers omit it." =>
        |view, out| if view.can_lead() {
            let fingerprint = view.diagnostics.backup_setup.map(|setup| format!("{:x}", setup.fingerprint));
            out.labelled(&[fingerprint.as_deref().unwrap_or("none")], true);
        };
    "folkmoot_backup_failures_total" Counter [] "Failed attempts to list, upload, verify or delete backups." =>
        |view, out| out.value(view.metrics.backups.failures.get());
    "folkmoot_backup_found" Gauge [] "Whether this member finds a recent full backup at its destination. Lone members and observers omit it." =>
        |view, out| if view.can_lead() && view.others().next().is_some() && let Some(setup) = &view.diagnostics.backup_setup {
            out.value(setup.finds_backups);
        };
    "folkmoot_backup_interval_seconds" Gauge ["kind"] "Time between full backups, and between change files." =>
        |view, out| for kind in backup_kinds(view) {
            out.labelled(&[kind.name], kind.interval_seconds);
        };
    "folkmoot_backup_last_success_timestamp_seconds" Gauge ["kind"]
        "Time of the newest state that the backups can restore, as of the last time that this member led; 0 for none." =>
        |view, out| for kind in backup_kinds(view) {
            out.labelled(&[kind.name], kind.last_success_ms as f64 / 1e3);
        };
    "folkmoot_build_info" Gauge ["version"] "Version of Folkmoot, as a label." =>
        |_, out| out.labelled(&[env!("CARGO_PKG_VERSION")], true);
    "folkmoot_certificate_expiry_timestamp_seconds" Gauge ["purpose"] "First expiry of the TLS certificates and authorities in use, in seconds since 1970." =>
        |view, out| for tls in &view.diagnostics.tls {
            if let Some(expiry) = &tls.certificate {
                out.labelled(&[&tls.purpose], expiry.time_seconds);
            }
            if let Some(expiry) = &tls.authority {
                out.labelled(&[&format!("{}-authority", tls.purpose)], expiry.time_seconds);
            }
        };
    "folkmoot_certificate_unusable" Gauge ["purpose"] "Whether the TLS files would fail at the next start or the next connection to a peer." =>
        |view, out| for tls in &view.diagnostics.tls {
            out.labelled(&[&tls.purpose], tls.unusable || tls.untrusted);
        };
    "folkmoot_client_certificates_expiring" Gauge [] "Certificates of connected clients that expire soon, or have expired." =>
        |view, out| out.value(view.client_certificates.expiring);
    "folkmoot_client_certificates_refused_total" Counter [] "Handshakes of clients that have failed with a certificate." =>
        |view, out| out.value(view.client_certificates.refused);
    "folkmoot_client_certificates_untrusted" Gauge [] "Certificates of connected clients whose authority is no longer trusted." =>
        |view, out| out.value(view.client_certificates.untrusted);
    "folkmoot_connections" Gauge [] "Open connections of clients." =>
        |view, out| out.value(view.sum(|runtime| runtime.connections.get()));
    "folkmoot_data_damaged" Gauge [] "Whether this member has found damage in its data that is not repaired yet." =>
        |view, out| out.value(view.diagnostics.damage.is_some());
    "folkmoot_data_missing" Gauge [] "Whether the data directory was deleted, moved or cannot be read." =>
        |view, out| out.value(view.diagnostics.data_missing);
    "folkmoot_disk_free_bytes" Gauge [] "Free space on the disk of the data directory, or on that of --wal-dir if it is fuller." =>
        |view, out| if let Some(disk) = &view.disk {
            out.value(disk.free_bytes);
        };
    "folkmoot_disk_reserved_bytes" Gauge [] "Free space below which the disk counts as full." =>
        |view, out| if let Some(disk) = &view.disk {
            out.value(disk.reserved_bytes());
        };
    "folkmoot_disk_stalled" Gauge [] "Whether a write to the log has hung for two election timeouts or longer." =>
        |view, out| out.value(view.diagnostics.disk_stalled_since_ms != 0);
    "folkmoot_issuers_failing" Gauge [] "Trusted issuers whose keys this member cannot refresh." =>
        |view, out| out.value(view.diagnostics.issuers.iter().filter(|issuer| issuer.failing_since_ms != 0).count());
    "folkmoot_job_skipped_ticks_total" Counter ["environment" "subject"] "Ticks that jobs have skipped. Only the Raft leader exports this." =>
        |view, out| for (labels, value) in view.work(|work| &work.skipped_ticks) {
            out.with_optional_label(&labels, value);
        };
    "folkmoot_last_repair_timestamp_seconds" Gauge [] "End of this member's last repair; 0 for none." =>
        |view, out| out.value(view.diagnostics.repaired_time_ms as f64 / 1e3);
    "folkmoot_leases" Gauge [] "Leases." =>
        |view, out| out.value(view.counts.leases);
    "folkmoot_limit_used_ratio" Gauge ["limit"] "Used part of a limit that all clients share." =>
        |view, out| for usage in &view.diagnostics.limits {
            out.labelled(&[&usage.name], usage.percent as f64 / 100.0);
        };
    "folkmoot_limited_total" Counter ["limit"] "Work that was refused or had to wait because of a limit." =>
        |_, out| for limit in Limit::ALL {
            out.labelled(&[limit.name()], limited_count(*limit));
        };
    "folkmoot_link_lag_seconds" Gauge ["environment" "subject"] "How far a link is behind its source. Only the Raft leader exports this." =>
        |view, out| for (labels, value) in view.work(|work| &work.link_lag_seconds) {
            out.with_optional_label(&labels, value);
        };
    "folkmoot_log_size_bytes" Gauge [] "Size of the log files." =>
        |view, out| out.value(view.metrics.log.size_bytes.get());
    "folkmoot_memory_bytes" Gauge ["part"] "Memory by part of the server. Index and calls are estimated; buffers of connections are not included." =>
        |view, out| for (part, bytes) in view.memory_parts() {
            out.labelled(&[part], bytes);
        };
    "folkmoot_memory_limit_bytes" Gauge [] "Resident memory above which the member closes connections." =>
        |view, out| out.value(view.node.limits().memory_bytes);
    "folkmoot_out_of_service" Gauge [] "Whether this member sends its clients to other members, for a full disk, a stall or damaged data." =>
        |view, out| out.value(view.status.out_of_service().is_some());
    "folkmoot_peers_unreachable" Gauge [] "Other members that are disconnected, or accept no new connection at their peer URLs." =>
        |view, out| out.value(view.diagnostics.disconnected_peers.len());
    "folkmoot_prefix_quota_limit" Gauge ["prefix" "unit"] "Keys or bytes that a quota allows below a prefix, or to a service that has used half of its own." =>
        |view, out| for (label, usage) in &view.quotas {
            out.labelled(&[label, usage.quota.unit()], usage.quota.max);
        };
    "folkmoot_prefix_quota_used" Gauge ["prefix" "unit"] "Live keys, or bytes of live keys and values, below a prefix with a quota." =>
        |view, out| for (label, usage) in &view.quotas {
            out.labelled(&[label, usage.quota.unit()], usage.used);
        };
    "folkmoot_problems" Gauge ["environment" "kind" "severity" "subject" "subject_kind"] "Open problems of the cluster and its applications. Only the Raft leader exports them, or a member without one." =>
        |view, out| for series in view.problems() {
            out.with_optional_label(&[&series.environment, series.kind, series.severity, &series.subject, series.subject_kind], series.count);
        };
    "folkmoot_problems_age_seconds" Gauge [] "Time since the Raft leader last checked the applications." =>
        |view, out| if let Some(last_scan) = &view.last_scan {
            out.value(last_scan.at.elapsed().as_secs());
        };
    "folkmoot_queue_messages" Gauge ["environment" "subject"] "Messages in queues, without dead letters. Only the Raft leader exports this." =>
        |view, out| for (labels, value) in view.work(|work| &work.queue_messages) {
            out.with_optional_label(&labels, value);
        };
    "folkmoot_queue_oldest_message_age_seconds" Gauge ["environment" "subject"] "Age of the oldest message; 0 for none. Only the Raft leader exports this." =>
        |view, out| for (labels, value) in view.work(|work| &work.queue_age_seconds) {
            out.with_optional_label(&labels, value);
        };
    "folkmoot_quota_compactions_total" Counter [] "Compactions that this member has caused because its database was near the quota." =>
        |view, out| out.value(view.metrics.engine.quota_compactions.get());
    "folkmoot_repairs_total" Counter [] "Times that this member has replaced damaged data. It survives a restart." =>
        |view, out| out.value(view.diagnostics.repairs);
    "folkmoot_scrub_last_success_timestamp_seconds" Gauge [] "End of the last pass of the scrub without damage; 0 for none." =>
        |view, out| if let Some(scrub) = &view.diagnostics.scrub {
            out.value(scrub.passed_time_ms as f64 / 1e3);
        };
    "folkmoot_scrub_overdue" Gauge [] "Whether a pass of the scrub has been running for more than two days." =>
        |view, out| if let Some(scrub) = &view.diagnostics.scrub {
            out.value(scrub.overdue);
        };
    "folkmoot_scrub_progress_ratio" Gauge [] "Estimated progress of the running pass of the scrub, from 0 to 1. Absent between passes." =>
        |view, out| if let Some(percent) = view.diagnostics.scrub.as_ref().and_then(|scrub| scrub.percent) {
            out.value(f64::from(percent) / 100.0);
        };
    "folkmoot_settings_unusable" Gauge [] "Settings whose file or address would fail the next start." =>
        |view, out| out.value(view.metrics.next_start.unusable().len());
    "folkmoot_snapshot_size_bytes" Gauge ["from" "to"] "Size of each snapshot that this member is sending or receiving." =>
        |view, out| for transfer in view.node.peers().snapshot_progress() {
            out.labelled(&[&transfer.from.to_string(), &transfer.to.to_string()], transfer.total_bytes);
        };
    "folkmoot_snapshot_transferred_bytes" Gauge ["from" "to"] "Bytes transferred so far of each snapshot that this member is sending or receiving." =>
        |view, out| for transfer in view.node.peers().snapshot_progress() {
            out.labelled(&[&transfer.from.to_string(), &transfer.to.to_string()], transfer.bytes);
        };
    "folkmoot_space_exhausted" Gauge [] "Whether this member rejects puts because no majority has room for them." =>
        |view, out| out.value(view.diagnostics.space_exhausted);
    "folkmoot_stalled" Gauge [] "Whether this member is out of service because it has fallen behind a quorum." =>
        |view, out| out.value(view.status.out_of_service().is_some_and(|outage| outage.cause == OutOfService::Stalled));
    "folkmoot_state_corrupt" Gauge [] "Whether this member serves no clients because its data is damaged or outvoted." =>
        |view, out| out.value(view.status.corrupt());
    "folkmoot_storage_engine_info" Gauge ["engine"] "Storage engine, as a label." =>
        |view, out| out.labelled(&[view.node.disk().engine().current().kind().name()], true);
    "folkmoot_upgrade_unfinalized" Gauge [] "Whether this member's release has a format that the cluster does not use yet." =>
        |view, out| out.value(view.diagnostics.format < view.diagnostics.newest_format);
    "folkmoot_voters" Gauge [] "Members that count for the quorum, whether they run or not." =>
        |view, out| out.value(view.status.members().iter().filter(|member| !member.learner).count());
    "folkmoot_write_queue_connections" Gauge [] "Connections whose writes wait for their fair share." =>
        |view, out| out.value(view.node.admission().queue().queued_connections());
    "folkmoot_write_queue_length" Gauge ["prefix"] "Writes that wait for their fair share." =>
        |view, out| for (prefix, counts) in view.node.admission().queue().counts() {
            out.labelled(&[prefix], counts.queued());
        };
    "folkmoot_write_queue_seconds_total" Counter ["prefix"] "Time that writes have waited for their fair share." =>
        |view, out| for (prefix, counts) in view.node.admission().queue().counts() {
            out.labelled(&[prefix], counts.waited().as_secs_f64());
        };
    "folkmoot_writes_total" Counter ["prefix"] "Writes of this member's clients by --write-prefixes; the label is empty for all others." =>
        |view, out| for (prefix, counts) in view.node.admission().queue().counts() {
            out.labelled(&[prefix], counts.writes());
        };
    "grpc_server_handled_total" Counter ["grpc_code" "grpc_method" "grpc_service" "grpc_type"] "Calls that ended, by status." =>
        |view, out| for (number, method) in Method::ALL.iter().enumerate() {
            let (service, name) = method.names();
            for (code, code_name) in CODES.iter().enumerate() {
                let count = view.sum(|runtime| runtime.calls.methods[number].handled[code].get());
                if count > 0 || method.is_always_listed() {
                    out.labelled(&[code_name, name, service, method.call_type().name()], count);
                }
            }
        };
    "grpc_server_handling_seconds" Histogram ["grpc_method" "grpc_service" "grpc_type"] "Durations of calls; only with --metrics=extensive." =>
        |view, out| for (number, method) in Method::ALL.iter().enumerate() {
            let (service, name) = method.names();
            let handling = view.runtimes.iter().filter_map(|runtime| Some(&runtime.calls.handling.as_ref()?[number]));
            out.histograms(&[name, service, method.call_type().name()], handling);
        };
    "grpc_server_msg_received_total" Counter ["grpc_method" "grpc_service" "grpc_type"] "Messages received from clients." =>
        |view, out| write_calls(view, out, |method| method.received.get());
    "grpc_server_msg_sent_total" Counter ["grpc_method" "grpc_service" "grpc_type"] "Messages sent to clients." =>
        |view, out| write_calls(view, out, |method| method.sent.get());
    "grpc_server_started_total" Counter ["grpc_method" "grpc_service" "grpc_type"] "Calls that began." =>
        |view, out| write_calls(view, out, |method| method.started.get());
    "os_fd_limit" Gauge [] "Largest number of open files." =>
        |view, out| out.value(view.process.open_files_max);
    "os_fd_used" Gauge [] "Open files." =>
        |view, out| out.value(view.process.open_files);
    "process_cpu_seconds_total" Counter [] "Processor time in seconds." =>
        |view, out| out.value(view.process.cpu_seconds);
    "process_max_fds" Gauge [] "Largest number of open files." =>
        |view, out| out.value(view.process.open_files_max);
    "process_network_receive_bytes_total" Counter [] "Bytes received in the network namespace of the process." =>
        |view, out| out.value(view.process.received_bytes);
    "process_network_transmit_bytes_total" Counter [] "Bytes sent in the network namespace of the process." =>
        |view, out| out.value(view.process.sent_bytes);
    "process_open_fds" Gauge [] "Open files." =>
        |view, out| out.value(view.process.open_files);
    "process_resident_memory_bytes" Gauge [] "Memory in use." =>
        |view, out| out.value(view.process.resident_bytes);
    "process_start_time_seconds" Gauge [] "Start of the process in seconds since 1970." =>
        |view, out| out.value(view.process.started_at);
    "process_virtual_memory_bytes" Gauge [] "Address space in use." =>
        |view, out| out.value(view.process.virtual_bytes);
    "process_virtual_memory_max_bytes" Gauge [] "Largest address space." =>
        |view, out| out.value(view.process.virtual_bytes_max);
    "promhttp_metric_handler_requests_in_flight" Gauge [] "Requests for metrics in progress." =>
        |view, out| out.value(view.metrics.scrapes_running.get());
    "promhttp_metric_handler_requests_total" Counter ["code"] "Answered requests for metrics by HTTP status." =>
        |view, out| out.labelled(&["200"], view.metrics.scrapes.get());
}

/// Full backups, or change files.
struct BackupKind {
    name: &'static str,
    interval_seconds: f64,
    last_success_ms: u64,
}

/// Returns the enabled kinds of backups.
fn backup_kinds(view: &View<'_>) -> impl Iterator<Item = BackupKind> {
    let settings = &view.node.settings().config.backups;
    let metrics = &view.metrics.backups;
    let changes = BackupKind {
        name: "changes",
        interval_seconds: settings.changes_interval.as_secs_f64(),
        last_success_ms: metrics.current_ms.get(),
    };
    let full = BackupKind {
        name: "full",
        interval_seconds: settings.interval.as_secs_f64(),
        last_success_ms: metrics.full_ms.get(),
    };
    [changes, full].into_iter().filter(|kind| !settings.to.is_empty() && kind.interval_seconds > 0.0)
}

fn text_of(success: bool) -> &'static str {
    if success { "true" } else { "false" }
}

/// Returns each operation twice: as failed, and as successful.
fn results() -> impl Iterator<Item = (Operation, bool)> {
    Operation::all().flat_map(|operation| [(operation, false), (operation, true)])
}

/// Writes the counter that `read` selects for each gRPC method, summed over all runtimes. Omits a zero, unless the
/// method is always listed.
fn write_calls(view: &View<'_>, out: &mut Samples<'_>, read: fn(&MethodMetrics) -> u64) {
    for (number, method) in Method::ALL.iter().enumerate() {
        let count = view.sum(|runtime| read(&runtime.calls.methods[number]));
        if count > 0 || method.is_always_listed() {
            let (service, name) = method.names();
            out.labelled(&[name, service, method.call_type().name()], count);
        }
    }
}
