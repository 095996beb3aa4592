//! Rules that find problems in the members' responses, and suggest a command for each problem.

use std::collections::BTreeSet;

use folkmoot_proto::etcdserverpb::{AlarmMember, AlarmType, HashKvResponse, StatusResponse};

use super::members::MemberReport;
use crate::output::plain;

/// Database size, in percent of the quota, at which a problem is reported.
const QUOTA_PERCENT: i64 = 80;
/// Smallest database that is worth defragmenting.
const DEFRAGMENT_BYTES_MIN: i64 = 100 << 20;
/// Maximum lag of a healthy member, in log entries. A leader keeps about this many entries in memory.
const LAG_MAX: u64 = 5_000;
/// A history longer than this many revisions suggests that the cluster is not compacted regularly.
const HISTORY_MAX: i64 = 1_000_000;

/// A problem, and the command that solves it or helps to diagnose it.
#[derive(Debug, PartialEq, Eq)]
pub struct Advice {
    /// The problem, and what to do.
    pub problem: String,
    /// The command to type.
    pub command: String,
}

fn advice(problem: impl Into<String>, command: impl Into<String>) -> Advice {
    Advice { problem: problem.into(), command: command.into() }
}

/// Returns the highest Raft log index that any member reports.
pub fn last_index(members: &[MemberReport]) -> u64 {
    let statuses = members.iter().filter_map(|member| member.status().ok());
    statuses.map(|status| status.raft_index).max().unwrap_or(0)
}

/// Returns all problems, the most urgent ones first.
pub fn of(members: &[MemberReport], revision: i64, alarms: &[AlarmMember]) -> Vec<Advice> {
    let mut all = Vec::new();
    all.extend(no_quorum(members));
    let can_commit = all.is_empty();
    all.extend(members.iter().filter_map(|member| silent(member, can_commit)));
    all.extend(alarms.iter().map(|alarm| alarmed(members, revision, alarm)));
    all.extend(different(members, revision));
    let last = last_index(members);
    for member in members {
        let Ok(status) = member.status() else { continue };
        all.extend(lagging(member, status, last));
        all.extend(nearly_full(member, status, revision));
        all.extend(fragmented(member, status));
        all.extend(failing_backups(member, status));
    }
    if can_commit {
        all.extend(topology(members));
    }
    all.extend(versions(members));
    all.extend(long_history(members, revision));
    all.extend(members.iter().filter_map(without_hash));
    all
}

/// Counts the voters, too, because members report a leader for some time after it has lost its majority.
fn no_quorum(members: &[MemberReport]) -> Option<Advice> {
    let voters = || members.iter().filter(|member| !member.member.is_learner && !member.member.is_observer);
    let (responding, count) =
        (voters().filter(|voter| voter.is_unknown || voter.status().is_ok()).count(), voters().count());
    let leaders = members.iter().filter_map(|member| member.status().ok()).map(|status| status.leader);
    let problem = if 2 * responding <= count {
        format!(
            "only {responding} of {count} voters respond, and without a majority the cluster has no leader and \
             accepts no writes: start the others; if they are lost for good, restart the member with the highest \
             Raft index with --force-new-cluster"
        )
    } else if leaders.max() == Some(0) {
        "the cluster has no leader and accepts no writes: check the connections between the members".into()
    } else {
        return None;
    };
    Some(advice(problem, "folkmoot endpoint status --cluster -w table"))
}

fn silent(member: &MemberReport, can_commit: bool) -> Option<Advice> {
    let reason = member.status().err().filter(|_| !member.is_unknown)?;
    let (label, id) = (member.label(), member.member.id);
    if !can_commit {
        return Some(advice(
            format!("{label} does not respond ({reason}): start it, and keep its data directory"),
            "folkmoot endpoint status --cluster -w table",
        ));
    }
    let remove = format!("folkmoot member remove {id:x}");
    Some(match member.member.name.is_empty() {
        true => {
            advice(format!("member {label} was added, but never started: start it, or remove it"), remove)
        }
        false => advice(
            format!("{label} does not respond ({reason}): start it; if its disk is lost, replace it"),
            remove,
        ),
    })
}

fn alarmed(members: &[MemberReport], revision: i64, alarm: &AlarmMember) -> Advice {
    let member = members.iter().find(|member| member.member.id == alarm.member_id);
    let label = member.map_or_else(|| format!("{:x}", alarm.member_id), MemberReport::label);
    match alarm.alarm() {
        AlarmType::Nospace => advice(
            format!("{label} has no space left, so writes fail: free some, then clear the alarm"),
            format!("{}; folkmoot alarm disarm", free_space(revision)),
        ),
        AlarmType::Corrupt if alarm.member_id == folkmoot_server::etcd::FENCE => advice(
            "the store is fenced for a move, so writes fail: finish the move; only to cancel it, clear the alarm",
            "folkmoot alarm disarm",
        ),
        AlarmType::Corrupt => advice(
            format!(
                "{label} is corrupt, so writes fail: clear the alarm, and the member copies the leader's state; \
                 replace a member of etcd first"
            ),
            "folkmoot alarm disarm",
        ),
        AlarmType::None => {
            advice(format!("{label} has the alarm {}", plain::alarm_kind(alarm)), "folkmoot alarm list")
        }
    }
}

/// Returns the member's `HashKV` response, if the hash was requested and the call succeeded.
fn hash(member: &MemberReport) -> Option<&HashKvResponse> {
    member.hash.as_ref()?.as_ref().ok()
}

/// Reports a problem if the members' hashes or key counts differ. Two hashes are comparable only if both members have
/// the same compacted revision.
fn different(members: &[MemberReport], revision: i64) -> Option<Advice> {
    let hashes: BTreeSet<_> =
        members.iter().filter_map(hash).map(|hash| (hash.compact_revision, hash.hash)).collect();
    let compacted: BTreeSet<_> = hashes.iter().map(|(compact_revision, _)| compact_revision).collect();
    let keys: BTreeSet<_> = members.iter().filter_map(|member| member.keys.as_ref().ok()).collect();
    (hashes.len() > compacted.len() || keys.len() > 1).then(|| {
        advice(
            format!(
                "members have different keys at revision {revision}: compare them again, and replace the one \
                 that differs from the majority"
            ),
            format!("folkmoot endpoint hashkv --cluster --rev {revision}"),
        )
    })
}

fn lagging(member: &MemberReport, status: &StatusResponse, last: u64) -> Option<Advice> {
    let lag = last.saturating_sub(status.raft_applied_index);
    (lag > LAG_MAX).then(|| {
        advice(
            format!("{} lags {lag} log entries behind: check its disk and its network", member.label()),
            format!("folkmoot endpoint health --endpoints {}", member.endpoint()),
        )
    })
}

fn nearly_full(member: &MemberReport, status: &StatusResponse, revision: i64) -> Option<Advice> {
    let (used, quota) = (status.db_size, status.db_size_quota);
    // Older versions of etcd do not report their quota.
    let percent = if quota > 0 { used.saturating_mul(100) / quota } else { 0 };
    (percent >= QUOTA_PERCENT).then(|| {
        advice(
            format!(
                "the database of {} uses {percent} % of its quota: free some space, or raise \
                 --quota-backend-bytes",
                member.label()
            ),
            free_space(revision),
        )
    })
}

/// Returns the commands that remove the history before `revision` from the disks. On a large store, each of them takes
/// longer than the default timeout.
fn free_space(revision: i64) -> String {
    const TIMEOUT: &str = "--command-timeout 10m";
    format!("folkmoot compact {revision} --physical {TIMEOUT}; folkmoot defrag --cluster {TIMEOUT}")
}

fn fragmented(member: &MemberReport, status: &StatusResponse) -> Option<Advice> {
    let unused = status.db_size - status.db_size_in_use;
    (status.db_size >= DEFRAGMENT_BYTES_MIN && unused > status.db_size / 2).then(|| {
        let unused = plain::size(unused.unsigned_abs());
        advice(
            format!("{unused} of the database of {} are unused: defragment it", member.label()),
            format!("folkmoot defrag --endpoints {}", member.endpoint()),
        )
    })
}

fn failing_backups(member: &MemberReport, status: &StatusResponse) -> Option<Advice> {
    let problem =
        format!("backups fail: repair the destination; the log of {} has the reason", member.label());
    status.backup?.failing.then(|| advice(problem, "folkmoot backup now"))
}

/// Checks the number of voters, and whether learners can be promoted.
fn topology(members: &[MemberReport]) -> Vec<Advice> {
    let last = last_index(members);
    let mut all = Vec::new();
    for member in members.iter().filter(|member| member.member.is_learner) {
        if member.status().is_ok_and(|status| last.saturating_sub(status.raft_applied_index) <= LAG_MAX) {
            all.push(advice(
                format!("{} is a learner and has caught up: promote it to a voter", member.label()),
                format!("folkmoot member promote {:x}", member.member.id),
            ));
        }
    }
    if members.iter().filter(|member| !member.member.is_learner && !member.member.is_observer).count() == 2 {
        all.push(advice(
            "with two voters, the cluster stops if either of them fails: add a third one",
            "folkmoot member add NAME --peer-urls http://HOST:2380 --learner",
        ));
    }
    all
}

fn versions(members: &[MemberReport]) -> Option<Advice> {
    let versions: BTreeSet<&str> =
        members.iter().filter_map(|member| Some(member.status().ok()?.version.as_str())).collect();
    (versions.len() > 1).then(|| {
        let versions = Vec::from_iter(versions).join(", ");
        advice(
            format!("members run different versions ({versions}): finish the upgrade"),
            "folkmoot endpoint status --cluster -w table",
        )
    })
}

fn long_history(members: &[MemberReport], revision: i64) -> Option<Advice> {
    let compacted = members.iter().filter_map(hash).map(|hash| hash.compact_revision).max()?;
    let history = revision - compacted;
    (history > HISTORY_MAX).then(|| {
        advice(
            format!(
                "the store keeps {history} revisions of history: compact it, or start the members with \
                 --auto-compaction-retention"
            ),
            format!("folkmoot compact {revision}"),
        )
    })
}

fn without_hash(member: &MemberReport) -> Option<Advice> {
    let reason = member.hash.as_ref()?.as_ref().err()?;
    Some(advice(
        format!("the hash of {} is unknown ({reason}): allow more time, or use --no-hash", member.label()),
        "folkmoot inspect --command-timeout 5m",
    ))
}

#[cfg(test)]
mod tests {
    use folkmoot_proto::etcdserverpb::ResponseHeader;

    use super::*;

    fn status(member_id: u64) -> StatusResponse {
        StatusResponse {
            header: Some(ResponseHeader { member_id, revision: 10, ..ResponseHeader::default() }),
            version: "3.7.0".into(),
            leader: 1,
            raft_index: 9_000,
            raft_applied_index: 9_000,
            db_size: 1 << 30,
            db_size_in_use: 1 << 30,
            db_size_quota: 2 << 30,
            ..StatusResponse::default()
        }
    }

    /// Three healthy members.
    fn cluster() -> Vec<MemberReport> {
        let mut members: Vec<_> =
            (1..=3).map(|id| MemberReport::with_status(&format!("m{id}"), Ok(status(id)))).collect();
        for member in &mut members {
            (member.keys, member.hash) = (Ok(5), Some(Ok(HashKvResponse { hash: 7, ..Default::default() })));
        }
        members
    }

    fn problems(members: &[MemberReport], alarms: &[AlarmMember]) -> Vec<Advice> {
        of(members, 10, alarms)
    }

    /// Applies `change` to the status of the second member, and returns the one piece of advice that results.
    fn only(change: impl FnOnce(&mut StatusResponse)) -> Advice {
        let mut members = cluster();
        let mut status = status(2);
        change(&mut status);
        let healthy = std::mem::replace(&mut members[1], MemberReport::with_status("m2", Ok(status)));
        (members[1].keys, members[1].hash) = (healthy.keys, healthy.hash);
        let mut found = problems(&members, &[]);
        assert_eq!(found.len(), 1, "{found:?}");
        found.remove(0)
    }

    #[test]
    fn a_healthy_cluster_needs_no_attention() {
        let found = problems(&cluster(), &[]);
        assert!(found.is_empty(), "{found:?}");
    }

    #[test]
    fn a_member_that_does_not_respond_can_be_replaced() {
        let mut members = cluster();
        members[2] = MemberReport::with_status("m3", Err("connection refused".into()));
        let found = problems(&members, &[]);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].problem.starts_with("m3 does not respond (connection refused)"), "{found:?}");
        assert_eq!(found[0].command, "folkmoot member remove 9");
    }

    #[test]
    fn no_change_of_members_is_advised_without_a_quorum() {
        for (count, down) in (2..=5).flat_map(|count| (1..count).map(move |down| (count, down))) {
            for leader in [0, 1] {
                let report = |id| {
                    let status = (id > down).then(|| StatusResponse { leader, ..status(id) });
                    MemberReport::with_status("m", status.ok_or_else(String::new))
                };
                let mut members: Vec<_> = (1..=count + 1).map(report).collect();
                members.last_mut().expect("is not empty").member.is_learner = true;
                let found = format!("{:?}", problems(&members, &[]));
                let has_majority = 2 * down < count;
                assert_eq!(found.contains("folkmoot member"), has_majority && leader != 0, "{found}");
                assert_eq!(found.contains("--force-new-cluster"), !has_majority, "{found}");
            }
        }
    }

    #[test]
    fn members_with_different_hashes_are_reported() {
        let mut members = cluster();
        members[0].hash = Some(Ok(HashKvResponse { hash: 8, ..Default::default() }));
        let found = problems(&members, &[]);
        assert_eq!(found.len(), 1, "{found:?}");
        assert_eq!(found[0].command, "folkmoot endpoint hashkv --cluster --rev 10");
        // Members compacted at different revisions are expected to have different hashes, so this is not a problem.
        members[0].hash = Some(Ok(HashKvResponse { hash: 8, compact_revision: 3, ..Default::default() }));
        assert!(problems(&members, &[]).is_empty());
    }

    #[test]
    fn quota_fragmentation_lag_and_version_problems_are_reported() {
        let full = only(|status| (status.db_size, status.db_size_in_use) = (7 << 28, 7 << 28));
        assert!(full.problem.contains("uses 87 % of its quota"), "{full:?}");
        assert_eq!(only(|status| status.db_size_in_use = 1).command, "folkmoot defrag --endpoints m2:2379");
        assert!(only(|status| status.raft_applied_index = 1).problem.contains("lags 8999 log entries"));
        assert!(only(|status| status.version = "3.6.0".into()).problem.contains("(3.6.0, 3.7.0)"));
    }

    #[test]
    fn an_alarm_names_its_member() {
        let alarm = AlarmMember { member_id: 2, alarm: AlarmType::Nospace.into() };
        let found = problems(&cluster(), &[alarm]);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].problem.starts_with("m2 has no space left"), "{found:?}");
        assert!(found[0].command.contains("folkmoot alarm disarm"), "{found:?}");
    }
}
