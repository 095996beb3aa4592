//! Checks disks, quotas, memory and the other limits. The thresholds are those of the alerts.

use folkmoot_proto::etcdserverpb::{StatusResponse, Vitals};

use super::data::hashes;
use super::{Advice, Check, Cluster, FirstStep, MemberReport};
use crate::commands::inspect::advice::shell_word;
use crate::output::plain;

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
    for (member, status) in cluster.statuses() {
        all.extend(near_quota(member, status, cluster.revision()));
        all.extend(fragmented(member, status));
    }
    for (member, vitals) in cluster.vitals() {
        all.extend(low_disk(member, vitals));
        all.extend(near_limits(member, vitals));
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
    let advice = Advice::new(Check::Quota, problem, FirstStep::Status(member.endpoint()));
    Some(advice.with_remedy(COMPACTION_CONDITION, free_space(revision)))
}

fn low_disk(member: &MemberReport, vitals: &Vitals) -> Option<Advice> {
    // Writes stop when only the reserve is free, so the advice comes earlier, at a multiple of it.
    let has_enough_space = vitals.disk_free_bytes / DISK_RESERVES_MIN >= vitals.disk_reserved_bytes;
    if has_enough_space {
        return None;
    }

    let problem = format!(
        "the disk of {} has {} left, and writes stop at {}: free some space, or enlarge it",
        member.label(),
        plain::size(vitals.disk_free_bytes),
        plain::size(vitals.disk_reserved_bytes)
    );
    Some(Advice::new(Check::Disk, problem, FirstStep::Status(member.endpoint())))
}

fn near_limits(member: &MemberReport, vitals: &Vitals) -> Vec<Advice> {
    let label = member.label();
    let mut all = Vec::new();
    if vitals.memory_full {
        let problem = format!(
            "keys and leases fill the memory of {label}, so it rejects new ones: delete some, or raise \
             --max-memory-bytes"
        );
        all.push(Advice::new(Check::MemoryFull, problem, FirstStep::Top));
    }

    for usage in vitals.limits.iter().filter(|usage| usage.percent >= LIMIT_PERCENT) {
        let problem = format!(
            "{label} uses {} % of its limit for {}: find the client that takes most, or raise {}",
            usage.percent, usage.name, usage.flag
        );
        all.push(Advice::new(Check::Limit, problem, FirstStep::Top));
    }
    all
}

fn fragmented(member: &MemberReport, status: &StatusResponse) -> Option<Advice> {
    let unused = status.db_size.saturating_sub(status.db_size_in_use);
    let is_mostly_unused = unused > status.db_size / 2;
    if status.db_size < DEFRAGMENT_BYTES_MIN || !is_mostly_unused {
        return None;
    }

    let unused = plain::size(unused.unsigned_abs());
    let problem = format!("{unused} of the database of {} are unused: defragment it", member.label());
    let command = format!("folkmoot defrag --endpoints {}", shell_word(&member.endpoint()));
    let advice = Advice::new(Check::Fragmentation, problem, FirstStep::Status(member.endpoint()));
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
