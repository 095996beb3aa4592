//! Checks disks, quotas, memory and the other limits. The thresholds are those of the alerts.

use folkmoot_proto::etcdserverpb::{Diagnostics, RefusedSnapshot, StatusResponse};

use super::data::hashes;
use super::{Advice, Check, Cluster, FirstStep, MemberReport, labels};
use crate::text;

/// Database size, in percent of the quota, at which a problem is reported.
const QUOTA_PERCENT: i64 = 80;
/// The same for the other limits.
const LIMIT_PERCENT: u64 = 90;
/// Free disk space, in multiples of the member's reserve, below which a problem is reported.
const DISK_RESERVES_MIN: u64 = 2;
/// Smallest database that is worth defragmenting.
const DEFRAGMENT_BYTES_MIN: i64 = 100 << 20;
/// A history longer than this many revisions suggests that the cluster is not compacted regularly.
const HISTORY_MAX: i64 = 1_000_000;

pub(super) const COMPACTION_CONDITION: &str = "If no client needs the old versions of the keys, delete them";

pub(super) fn check(cluster: &Cluster) -> Vec<Advice> {
    let mut all = Vec::from_iter(long_history(cluster));
    all.extend(exhausted(cluster));
    for member in &cluster.members {
        let most_urgent = refuses_snapshot(cluster, member)
            .or_else(|| full_disk(cluster, member))
            .or_else(|| low_disk(member))
            .or_else(|| no_room_for_snapshot(cluster, member));
        all.extend(most_urgent.map(|advice| advice.about(member)));
    }
    for (member, status) in cluster.statuses() {
        all.extend(near_quota(member, status, cluster.revision()));
        all.extend(fragmented(member, status));
    }
    for (member, diagnostics) in cluster.diagnostics() {
        all.extend(near_limits(member, diagnostics));
    }
    all
}

/// Returns the commands that remove the history before `revision` from the disks. On a large store, each of them takes
/// longer than the default timeout.
pub(super) fn free_space(revision: i64) -> String {
    const TIMEOUT: &str = "--command-timeout 10m";
    format!("folkmoot compact {revision} --physical {TIMEOUT}; folkmoot defrag --cluster {TIMEOUT}")
}

fn near_quota(member: &MemberReport, status: &StatusResponse, revision: i64) -> Option<Advice> {
    // Older versions of etcd do not report their quota, and a negative one is disabled.
    if status.db_size_quota <= 0 {
        return None;
    }
    let percent = status.db_size.saturating_mul(100) / status.db_size_quota;
    if percent < QUOTA_PERCENT {
        return None;
    }

    let problem = format!(
        "the database of {} uses {percent} % of its quota: free some space, or raise --quota-backend-bytes",
        member.label()
    );
    let advice = Advice::new(Check::Quota, problem, FirstStep::Status(member.endpoint())).about(member);
    Some(advice.with_remedy(COMPACTION_CONDITION, free_space(revision)))
}

/// Returns whether a member's disk is full. Its peers know that even if it can't be queried.
pub(super) fn is_full(cluster: &Cluster, member: &MemberReport) -> bool {
    cluster.diagnostics().any(|(_, diagnostics)| diagnostics.full_members.contains(&member.member.id))
}

/// Returns whether a lack of disk space explains why a member serves no requests.
pub(super) fn is_out_of_service(cluster: &Cluster, member: &MemberReport) -> bool {
    let sits_out = is_full(cluster, member)
        && member.diagnostics().is_none_or(|diagnostics| !diagnostics.out_of_service.is_empty());
    sits_out || refused_snapshot(cluster, member).is_some()
}

/// Returns whether the database is large enough that shrinking it could end a shortage on its disk.
fn has_large_database(member: &MemberReport) -> bool {
    let database_bytes = member.status().map_or(0, |status| status.db_size.unsigned_abs());
    member.diagnostics().is_some_and(|diagnostics| database_bytes > diagnostics.disk_reserved_bytes)
}

/// Reports a cluster that rejects writes because no majority has room for them.
fn exhausted(cluster: &Cluster) -> Option<Advice> {
    let (reporter, _) = cluster.diagnostics().find(|(_, diagnostics)| diagnostics.space_exhausted)?;
    let Some(names) = labels(cluster.members.iter().filter(|member| is_full(cluster, member))) else {
        let problem = "live data takes all the room that a majority has, so large puts fail: delete keys, or give the \
                       members more disk space (or memory, with that engine)";
        return Some(Advice::new(Check::NoSpace, problem, cluster.status_of_all()));
    };

    let problem =
        format!("no majority has disk space, so writes fail: they resume once you free some on {names}");
    let advice = Advice::new(Check::NoSpace, problem, cluster.status_of_all());
    if !has_large_database(reporter) {
        return Some(advice);
    }
    Some(advice.with_remedy(COMPACTION_CONDITION, free_space(cluster.revision())))
}

/// Reports a member with a full disk. It suggests no compaction, which a member that is out of service can't receive.
fn full_disk(cluster: &Cluster, member: &MemberReport) -> Option<Advice> {
    if !is_full(cluster, member) {
        return None;
    }

    let effect = match member.diagnostics().filter(|diagnostics| !diagnostics.out_of_service.is_empty()) {
        Some(diagnostics) => {
            format!(", so it has served no clients since {}", text::time(diagnostics.out_of_service_since_ms))
        }
        None => String::new(),
    };
    let action = match member.status() {
        Ok(status) if !has_large_database(member) => format!(
            "its database takes only {}, so find and delete the other files there",
            text::size(status.db_size.unsigned_abs())
        ),
        _ if member.diagnostics().is_some_and(|diagnostics| diagnostics.repairs > 0) => {
            "enlarge it, or move other files away, such as the `damaged-*` and `set-aside-*` copies that repairs keep".into()
        }
        _ => "enlarge it, or delete other files there".into(),
    };
    let problem =
        format!("the disk of {} is full{effect}: {action}; it then recovers by itself", member.label());
    Some(Advice::new(Check::DiskFull, problem, FirstStep::Status(member.endpoint())))
}

/// Returns the snapshot for which a member has no space. The sender's report counts only if the member can't be
/// queried, as while it starts.
pub(super) fn refused_snapshot<'a>(
    cluster: &'a Cluster,
    member: &'a MemberReport,
) -> Option<&'a RefusedSnapshot> {
    let diagnostics = member.diagnostics().or_else(|| cluster.leader()?.diagnostics())?;
    let refused = diagnostics.refused_snapshots.iter().find(|refused| refused.receiver == member.member.id);
    refused.filter(|_| cluster.is_running(member))
}

fn refuses_snapshot(cluster: &Cluster, member: &MemberReport) -> Option<Advice> {
    let refused = refused_snapshot(cluster, member)?;
    let problem = format!(
        "{} has had no room for the leader's snapshot since {} (it needs {} free, and has {}): enlarge its disk, or \
         delete other files there; it then recovers by itself",
        member.label(),
        text::time(refused.since_ms),
        text::size(refused.needed_bytes),
        text::size(refused.free_bytes)
    );
    Some(Advice::new(Check::DiskFull, problem, FirstStep::Status(member.endpoint())))
}

/// Warns of a disk that is too small for a snapshot, before the member needs one.
fn no_room_for_snapshot(cluster: &Cluster, member: &MemberReport) -> Option<Advice> {
    let shortfall_bytes = member.diagnostics()?.snapshot_shortfall_bytes;
    if shortfall_bytes == 0 || cluster.members.len() == 1 {
        return None;
    }

    let problem = format!(
        "the disk of {} needs {} more to hold a snapshot beside its database, so the member may not recover from \
         damage or a long outage: enlarge it, or delete keys or other files",
        member.label(),
        text::size(shortfall_bytes)
    );
    Some(Advice::new(Check::Disk, problem, FirstStep::Status(member.endpoint())))
}

fn low_disk(member: &MemberReport) -> Option<Advice> {
    let diagnostics = member.diagnostics()?;
    // A disk is full when only the reserve is free, so the advice comes earlier, at a multiple of it.
    let has_enough_space = diagnostics.disk_free_bytes / DISK_RESERVES_MIN >= diagnostics.disk_reserved_bytes;
    if has_enough_space {
        return None;
    }

    let problem = format!(
        "the disk of {} has {} left, and counts as full at {}: free some space, or enlarge it",
        member.label(),
        text::size(diagnostics.disk_free_bytes),
        text::size(diagnostics.disk_reserved_bytes)
    );
    Some(Advice::new(Check::Disk, problem, FirstStep::Status(member.endpoint())))
}

fn near_limits(member: &MemberReport, diagnostics: &Diagnostics) -> Vec<Advice> {
    let label = member.label();
    let mut all = Vec::new();
    if diagnostics.memory_full {
        let problem = format!(
            "keys and leases fill the memory of {label}, so it rejects new ones: delete some, or raise \
             --max-memory-bytes"
        );
        all.push(Advice::new(Check::MemoryFull, problem, FirstStep::Top).about(member));
    }

    for usage in diagnostics.limits.iter().filter(|usage| usage.percent >= LIMIT_PERCENT) {
        let problem = format!(
            "{label} uses {} % of its limit for {}: find the client that takes most, or raise {}",
            usage.percent, usage.name, usage.flag
        );
        all.push(Advice::new(Check::Limit, problem, FirstStep::Top).about(member).with_item(&usage.name));
    }
    all
}

fn fragmented(member: &MemberReport, status: &StatusResponse) -> Option<Advice> {
    let unused = status.db_size.saturating_sub(status.db_size_in_use);
    let is_mostly_unused = unused > status.db_size / 2;
    if status.db_size < DEFRAGMENT_BYTES_MIN || !is_mostly_unused {
        return None;
    }

    let unused = text::size(unused.unsigned_abs());
    let problem = format!("{unused} of the database of {} are unused: defragment it", member.label());
    let command = format!("folkmoot defrag --endpoints {}", folkmoot_text::shell_word(&member.endpoint()));
    let advice =
        Advice::new(Check::Fragmentation, problem, FirstStep::Status(member.endpoint())).about(member);
    Some(advice.with_remedy("If its disk may be busy for a while", command))
}

/// Reports a history of more than [`HISTORY_MAX`] revisions. Needs a hash, whose response has the compacted revision.
fn long_history(cluster: &Cluster) -> Option<Advice> {
    let revision = cluster.revision();
    let compacted = hashes(cluster).map(|hash| hash.compact_revision).max()?;
    let history = revision.saturating_sub(compacted);
    if history <= HISTORY_MAX {
        return None;
    }

    let problem = format!(
        "the store keeps {history} revisions of history: compact it, or start the members with \
         --auto-compaction-retention"
    );
    let advice = Advice::new(Check::History, problem, cluster.status_of_all());
    Some(advice.with_remedy(COMPACTION_CONDITION, format!("folkmoot compact {revision}")))
}
