//! Checks the alarms, and that each member has the same data.

use std::collections::BTreeSet;

use folkmoot_proto::etcdserverpb::damage_status::Repair;
use folkmoot_proto::etcdserverpb::{AlarmMember, AlarmType, Diagnostics, HashKvResponse};

use super::quorum::excessive_lag;
use super::space::{COMPACTION_CONDITION, free_space, refused_snapshot};
use super::{Advice, Check, Cluster, FirstStep, MemberReport};
use crate::text;

/// A repair is reported for a day, as by the alert.
const REPAIR_REPORTED_MS: i64 = 24 * 3600 * 1000;
const DISARM: &str = "folkmoot alarm disarm";

pub(super) fn check(cluster: &Cluster) -> Vec<Advice> {
    let mut all: Vec<_> = cluster.alarms().iter().map(|alarm| alarmed(cluster, alarm)).collect();
    all.extend(different(cluster));
    // A member that is still behind lacks the revision of the hash, and has a report of its own.
    let up_to_date = cluster.members.iter().filter(|member| member.commits() || !cluster.is_behind(member));
    all.extend(up_to_date.filter_map(without_hash));
    all.extend(cluster.members.iter().filter_map(|member| damaged(cluster, member)));

    for (member, diagnostics) in cluster.diagnostics() {
        let label = member.label();
        if diagnostics.repairs > 0
            && diagnostics.time_ms.saturating_sub(diagnostics.repaired_time_ms) < REPAIR_REPORTED_MS
        {
            let time = text::time(diagnostics.repaired_time_ms);
            let problem = format!(
                "{label} repaired damaged data at {time}: check its disk, and replace the member if that is failing"
            );
            all.push(Advice::new(Check::Repaired, problem, cluster.status_of_all()).about(member));
        }
        if diagnostics.damage.is_some() {
            // Its report explains the rest.
            continue;
        }

        if diagnostics.scrub.as_ref().is_some_and(|scrub| scrub.overdue) {
            let problem = format!(
                "the scrub of {label} has run for more than two days, so damage may go unnoticed: check its disk, and \
                 that a majority is intact"
            );
            all.push(Advice::new(Check::ScrubOverdue, problem, cluster.status_of_all()).about(member));
        }
        if diagnostics.corrupt {
            let problem =
                format!("the state of {label} differs from the others, so it serves no client: read its log");
            all.push(Advice::new(Check::DataDiffers, problem, cluster.status_of_all()).about(member));
        }
        if diagnostics.data_missing {
            let problem = format!(
                "files in the data directory of {label} are missing, so it cannot start again: keep it running, \
                 put them back, and save a snapshot"
            );
            let intact = cluster
                .diagnostics()
                .find(|(_, diagnostics)| !diagnostics.data_missing && !diagnostics.corrupt);
            let source = intact.map_or(member, |(other, _)| other);
            all.push(
                Advice::new(Check::DataMissing, problem, FirstStep::Snapshot(source.endpoint()))
                    .about(member),
            );
        }
    }
    all
}

/// Reports a member that has found damage, with the state of its repair.
fn damaged(cluster: &Cluster, member: &MemberReport) -> Option<Advice> {
    let diagnostics = member.diagnostics()?;
    let damage = diagnostics.damage.as_ref()?;
    let label = member.label();

    let (mut action, first_step) = way_to_repair(cluster, damage.repair());
    if damage.repair() == Repair::Running && refused_snapshot(cluster, member).is_some() {
        action = "its repair is waiting for disk space";
    }

    let since = text::time(damage.since_ms);
    let last_pass = match diagnostics.scrub.as_ref().map_or(0, |scrub| scrub.passed_time_ms) {
        0 => "has never passed".to_owned(),
        time_ms => format!("last passed at {}", text::time(time_ms)),
    };
    let problem = format!(
        "found damage on {label} at {since} ({}), and its scrub {last_pass}; {action}",
        damage.description
    );

    let has_intact_majority = cluster.has_majority(|voter| voter.diagnostics().is_some_and(is_intact));
    let is_contained = member.is_quarantined() && has_intact_majority;
    let check = if is_contained { Check::Quarantined } else { Check::Damaged };
    Some(Advice::new(check, problem, first_step).about(member))
}

/// Returns whether a member reports neither corruption nor damage.
pub(super) fn is_intact(diagnostics: &Diagnostics) -> bool {
    !diagnostics.corrupt && diagnostics.damage.is_none()
}

/// Returns what to do about a damaged member, which depends on the voters that are still intact.
fn way_to_repair(cluster: &Cluster, repair: Repair) -> (&'static str, FirstStep) {
    let voters = || cluster.members.iter().filter(|member| member.is_voter());
    // A restore of a member that is far behind would lose the writes that it lacks.
    let (intact, behind): (Vec<_>, Vec<_>) = voters()
        .filter(|member| member.diagnostics().is_some_and(is_intact))
        .partition(|member| excessive_lag(cluster, member).is_none());

    let action = if intact.len() > voters().count() / 2 {
        text::describe_repair(repair)
    } else if voters().any(|member| member.status().is_err()) {
        "keep it running, and start the other members first; if one runs and waits for a snapshot, see docs/concepts/scrub.md"
    } else if voters().count() == 1 {
        "the only voter is damaged, and its newest full backups may be too: follow docs/concepts/scrub.md to restore an earlier \
         one with all later writes"
    } else if !behind.is_empty() {
        "a member that could decide is far behind, so restore and remove nothing; if it does not catch up, see \
         docs/concepts/scrub.md"
    } else if intact.is_empty() {
        "every voter reports damage, but one that only differs may be intact: keep them running, and compare their \
         keys and users before you restore anything or add a member"
    } else {
        "no majority is intact, so keep it running, save a snapshot of an intact member, and restore that"
    };
    let first_step = match intact.first() {
        Some(source) => FirstStep::Snapshot(source.endpoint()),
        None => cluster.status_of_all(),
    };
    (action, first_step)
}

/// Returns the advice for an active alarm. The fence of a move is a CORRUPT alarm with a reserved member id.
fn alarmed(cluster: &Cluster, alarm: &AlarmMember) -> Advice {
    let member = cluster.members.iter().find(|member| member.member.id == alarm.member_id);
    let label = member.map_or_else(|| format!("{:x}", alarm.member_id), MemberReport::label);
    let advice = match alarm.alarm() {
        AlarmType::Nospace => {
            let problem =
                format!("{label} has no space left, so writes fail: free some, then clear the alarm");
            let command = format!("{}; {DISARM}", free_space(cluster.revision()));
            Advice::new(Check::Alarm, problem, cluster.status_of_all())
                .with_remedy(COMPACTION_CONDITION, command)
        }
        AlarmType::Corrupt if alarm.member_id == crate::member::FENCE => {
            let problem = "the store is fenced for a move, so writes fail: finish the move";
            Advice::new(Check::Alarm, problem, FirstStep::AlarmList)
                .with_remedy("Only to cancel the move", DISARM)
        }
        AlarmType::Corrupt if alarm.member_id == 0 => {
            let problem = "members differ, and no majority shows which is right, so writes fail: start all members, \
                           and compare them";
            Advice::new(Check::Alarm, problem, cluster.status_of_all())
                .with_remedy("Once the members are equal again", DISARM)
        }
        AlarmType::Corrupt => {
            let problem = format!(
                "{label} is marked corrupt, so writes fail: compare the members, because it may have the only good copy"
            );
            let condition = format!(
                "Only if the leader has your data, let it replace the state of {label}; replace a member of etcd first"
            );
            Advice::new(Check::Alarm, problem, cluster.status_of_all()).with_remedy(condition, DISARM)
        }
        AlarmType::None => {
            Advice::new(Check::Alarm, format!("{label} has an unknown alarm"), FirstStep::AlarmList)
        }
    };
    advice.with_item(format!("{label} {}", alarm.alarm().as_str_name()))
}

/// Returns the hashes that were requested and have arrived.
pub(super) fn hashes(cluster: &Cluster) -> impl Iterator<Item = &HashKvResponse> {
    cluster.members.iter().filter_map(|member| member.hash.as_ref()?.as_ref().ok())
}

/// Compares hashes and key counts. Two hashes are comparable only if both members have the same compacted revision.
fn different(cluster: &Cluster) -> Option<Advice> {
    let hashes: BTreeSet<_> = hashes(cluster).map(|hash| (hash.compact_revision, hash.hash)).collect();
    let compacted: BTreeSet<_> = hashes.iter().map(|(compact_revision, _)| compact_revision).collect();
    let keys: BTreeSet<_> = cluster.members.iter().filter_map(|member| member.keys.as_ref().ok()).collect();

    // Equal data gives one distinct hash for each distinct compacted revision.
    let hashes_differ = hashes.len() > compacted.len();
    let counts_differ = keys.len() > 1;
    if hashes_differ || counts_differ {
        let revision = cluster.revision();
        let problem = format!(
            "members have different keys at revision {revision}: compare them again, and save a snapshot of each \
             before you replace one"
        );
        return Some(Advice::new(Check::DataDiffers, problem, FirstStep::Hashes(revision)));
    }

    if compacted.len() > 1 {
        let problem = "the hashes were not compared, because a compaction has not reached all members: repeat the command";
        return Some(Advice::new(Check::Unchecked, problem, FirstStep::Inspect));
    }
    None
}

/// Reports a member whose hash was requested, but has not arrived.
fn without_hash(member: &MemberReport) -> Option<Advice> {
    let reason = member.hash.as_ref()?.as_ref().err()?;
    // The report of the damage already explains the failure.
    if member.diagnostics().is_some_and(|diagnostics| !is_intact(diagnostics)) {
        return None;
    }

    let problem = format!(
        "the hash of {} was not checked ({reason}): it needs time and the role root; --no-hash leaves it out",
        member.label()
    );
    Some(Advice::new(Check::Unchecked, problem, FirstStep::InspectLonger))
}
