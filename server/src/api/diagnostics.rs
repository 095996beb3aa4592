//! Collects the facts that announce an outage. `folkmoot inspect` receives them in the status, and the alerts in the
//! metrics, so that both check the same facts.

use folkmoot_core::format::newest_entry_format;
use folkmoot_peer::{SnapshotProgress, SpaceShortage};
use folkmoot_proto::etcdserverpb::{
    CertificateExpiry, Diagnostics, LimitUsage, RefusedSnapshot, SnapshotTransfer, TlsStatus,
};
use folkmoot_storage::DiskSpace;
use folkmoot_tls::{Expiry, TlsState};

use super::shared_settings::shared_settings;
use crate::config::{ClusterState, InitialCluster};
use crate::member::{LeaseLimit, NodeHandle};
use crate::upkeep::{fullest_disk, state_memory_percent};

/// Reads the diagnostics of a member. The cost does not grow with the store or with the number of clients.
pub fn diagnostics(node: &NodeHandle) -> Diagnostics {
    let members = node.status().members();
    let others = members.iter().map(|member| member.id).filter(|id| *id != node.member_id());
    let disconnected = others.filter(|id| !node.peers().is_reachable(*id));

    let disk = fullest_disk(node);
    let outage = node.status().out_of_service();
    let tls = node.counters().tls.iter().map(|(purpose, acceptor, connector)| {
        let state = acceptor.state().worst(connector.state());
        tls_status(purpose, state)
    });

    Diagnostics {
        time_ms: jiff::Timestamp::now().as_millisecond(),
        disconnected_peers: disconnected.map(|id| id.0).collect(),
        corrupt: node.status().corrupt(),
        data_missing: disk.is_none() || !node.disk().data_dir().is_in_place(),
        disk_free_bytes: disk.map_or(0, |disk| disk.free_bytes),
        disk_reserved_bytes: disk.map_or(0, |disk| disk.reserved_bytes()),
        disk_stalled_since_ms: node.status().disk_stalled_since_ms().cast_signed(),
        out_of_service: outage.map(|outage| outage.cause.to_string()).unwrap_or_default(),
        out_of_service_since_ms: outage.map_or(0, |outage| outage.since_ms),
        full_members: node.status().space().full_members.iter().map(|id| id.0).collect(),
        space_exhausted: node.status().is_space_exhausted() || fills_volumes(node),
        memory_full: node.status().memory_low(),
        limits: limits(node),
        tls: tls.collect(),
        expiring_tokens: node.authenticator().token_expiries().due.clone(),
        backup_setup: crate::backup::setup(node),
        format: node.status().entry_format(),
        newest_format: newest_entry_format(),
        damage: node.disk().damage().status(),
        repairs: node.disk().damage().repairs().count,
        repaired_time_ms: node.disk().damage().repairs().time_ms,
        scrub: *node.counters().scrub.lock(),
        issuers: node.authenticator().issuers().iter().map(|issuer| issuer.status()).collect(),
        snapshots: node.peers().snapshot_progress().into_iter().map(snapshot_transfer).collect(),
        refused_snapshots: node.peers().space_shortages().into_iter().map(refused_snapshot).collect(),
        snapshot_shortfall_bytes: snapshot_shortfall_bytes(node),
        lowered_quota_bytes: lowered_quota_bytes(node),
        settings: shared_settings(node),
        problems: node.peers().statuses().problems(node.status().leader()),
        bootstraps_alone: bootstraps_alone(node),
    }
}

/// Returns whether an empty member would have neither another member nor backups to ask.
fn bootstraps_alone(node: &NodeHandle) -> bool {
    let settings = node.settings();
    // A cluster file can change while the member runs. An observer isn't among its voters, and asks them.
    let listed_voters = node.counters().next_start.listed_voters.lock().clone();
    let cluster = listed_voters
        .map_or_else(|| settings.initial_cluster().ok(), |voters| InitialCluster::parse(&voters).ok());
    settings.cluster_state != ClusterState::Existing
        && settings.config.backups.to.is_empty()
        && cluster.is_some_and(
            |cluster| matches!(&cluster.members[..], [only] if only.name == settings.config.name),
        )
}

fn snapshot_transfer(progress: SnapshotProgress) -> SnapshotTransfer {
    SnapshotTransfer {
        sender: progress.from.0,
        receiver: progress.to.0,
        bytes: progress.bytes,
        total_bytes: progress.total_bytes,
        started_time_ms: jiff::Timestamp::try_from(progress.started_at).unwrap_or_default().as_millisecond(),
    }
}

fn refused_snapshot(shortage: SpaceShortage) -> RefusedSnapshot {
    RefusedSnapshot {
        receiver: shortage.to.0,
        needed_bytes: shortage.needed_bytes,
        free_bytes: shortage.free_bytes,
        since_ms: jiff::Timestamp::try_from(shortage.since).unwrap_or_default().as_millisecond(),
    }
}

/// Returns the space that the disk lacks to hold a snapshot beside the database without being full.
fn snapshot_shortfall_bytes(node: &NodeHandle) -> u64 {
    let copies = if node.disk().engine().current().kind().unpacks_snapshots() { 2 } else { 1 };
    let snapshot_bytes = copies * node.disk().database_bytes();

    // A copy in progress is using that very space.
    let is_copying =
        node.counters().engine.defragmenting.get() > 0 || !node.peers().snapshot_progress().is_empty();
    match DiskSpace::of(node.disk().data_dir().path()) {
        Ok(disk) if !is_copying => (snapshot_bytes + disk.reserved_bytes()).saturating_sub(disk.free_bytes),
        _ => 0,
    }
}

fn lowered_quota_bytes(node: &NodeHandle) -> Option<u64> {
    let quota_bytes = node.admission().space()?.quota_bytes();
    (quota_bytes < node.settings().quota_bytes.unwrap_or(u64::MAX)).then_some(quota_bytes)
}

/// Returns whether live data fills a quota that was lowered to fit the volumes. Large puts then fail without an alarm.
fn fills_volumes(node: &NodeHandle) -> bool {
    node.admission().space().is_some_and(|space| space.is_full()) && lowered_quota_bytes(node).is_some()
}

fn tls_status(purpose: &str, state: TlsState) -> TlsStatus {
    let to_wire = |Expiry { subject, time_seconds }| CertificateExpiry { subject, time_seconds };
    TlsStatus {
        purpose: purpose.into(),
        certificate: state.certificate.map(to_wire),
        authority: state.authority.map(to_wire),
        unusable: state.is_unusable,
        untrusted: state.is_untrusted,
    }
}

/// Returns the limits that all clients share, and that stay reached until a person acts.
fn limits(node: &NodeHandle) -> Vec<LimitUsage> {
    let percent = |used: u64, limit: u64| used.saturating_mul(100) / limit.max(1);
    let usage =
        |name: &str, flag: &str, percent| LimitUsage { name: name.into(), flag: flag.into(), percent };

    let limits = node.limits();
    let connections = node.counters().runtimes().iter().map(|runtime| runtime.connections.get()).sum();
    let leases = node.status().counts().leases as u64;
    let lease_limit = LeaseLimit::of(node);
    let watches = node.watches().hub().stats().watcher_count as u64;
    vec![
        usage("connections", "--max-connections", percent(connections, limits.connections as u64)),
        usage("keys", "--max-memory-bytes", state_memory_percent(node)),
        usage("leases", lease_limit.flag, percent(leases, lease_limit.leases as u64)),
        usage("memory", "--max-memory-bytes", percent(crate::os::resident_bytes(), limits.memory_bytes)),
        usage("watches", "--max-watches", percent(watches, limits.watches as u64)),
    ]
}
