//! Checks that the cluster commits, and that it would still do so after the loss of a member.

use std::collections::BTreeSet;

use super::{Advice, Check, Cluster, FirstStep, MemberReport, Stray, labels};
use crate::text;

/// Maximum lag of a healthy member, in log entries. A leader keeps about this many entries in memory.
const LAG_MAX: u64 = 5_000;

pub(super) fn check(cluster: &Cluster) -> Vec<Advice> {
    let mut all = Vec::from_iter(no_quorum(cluster));
    let can_commit = all.is_empty();

    for member in &cluster.members {
        all.extend(disconnected(cluster, member));
        if super::space::is_out_of_service(cluster, member) {
            continue;
        }
        if let Some(advice) = disk_stalled(cluster, member).or_else(|| catching_up(cluster, member)) {
            all.push(advice);
            continue;
        }
        if member.is_quarantined() {
            continue;
        }

        all.extend(silent(cluster, member));
        if can_commit {
            all.extend(stalled(cluster, member).or_else(|| learner(member)));
        }
    }

    if can_commit {
        all.extend(two_voters(cluster));
    }
    all.extend(versions(cluster));
    all.extend(cluster.strays.iter().filter_map(|endpoint| stray(cluster, endpoint)));
    all
}

/// Reports a cluster that commits nothing. A voter counts as responding if it could not be queried from here, or if it
/// responds to its peers.
fn no_quorum(cluster: &Cluster) -> Option<Advice> {
    // A commit proves a quorum, even if most members cannot be reached from here.
    if cluster.members.iter().any(MemberReport::commits) {
        return None;
    }

    // Members report a leader for some time after it has lost its majority, so the voters are counted first.
    let voters = || cluster.members.iter().filter(|member| member.is_voter());
    let count = voters().count();
    let responds = |voter: &MemberReport| voter.is_unknown || cluster.is_running(voter);
    let responding = voters().filter(|voter| responds(voter)).count();
    let has_majority = 2 * responding > count;
    if !has_majority {
        let problem = format!(
            "only {responding} of {count} voters respond, and without a majority the cluster has no leader and \
             accepts no writes: start the others"
        );
        let condition = "Only if they are lost for good, restart the member with the highest Raft index; \
                         writes that it lacks are lost";
        let advice = Advice::new(Check::NoQuorum, problem, cluster.status_of_all());
        return Some(advice.with_remedy(condition, "folkmoot serve ITS_USUAL_FLAGS --force-new-cluster"));
    }

    // A member without a leader reports the id 0.
    let symptom = if cluster.statuses().map(|(_, status)| status.leader).max() == Some(0) {
        "the cluster has no leader and accepts no writes".into()
    } else if !cluster.has_majority(|voter| responds(voter) && disk_stalled(cluster, voter).is_none()) {
        // The Raft leader stays, so without a test request this is the only sign.
        "the cluster accepts no writes".into()
    } else {
        let reason = cluster.members.iter().find_map(probe_failure)?;
        format!("no member commits a request ({reason})")
    };

    // Guess only if the known obstacles don't explain it.
    let problem = if cluster.has_majority(|voter| obstacle(cluster, voter).is_none()) {
        format!("{symptom}: check the connections between the members, and their disks")
    } else {
        let causes =
            voters().filter_map(|voter| Some(format!("{} {}", voter.label(), obstacle(cluster, voter)?)));
        let causes = Vec::from_iter(causes).join(" and ");
        format!("{symptom}, because {causes}: follow the advice for each of them")
    };
    Some(Advice::new(Check::NoQuorum, problem, cluster.status_of_all()))
}

/// Returns the known state that can keep a voter from taking part in commits.
fn obstacle(cluster: &Cluster, voter: &MemberReport) -> Option<&'static str> {
    if voter.is_quarantined() {
        Some("is damaged")
    } else if super::space::is_full(cluster, voter) {
        Some("has a full disk")
    } else if disk_stalled(cluster, voter).is_some() {
        Some("has a stalled disk")
    } else if voter.is_waiting {
        Some("is waiting to start")
    } else if catching_up(cluster, voter).is_some() {
        Some("has not caught up")
    } else if !voter.is_unknown && !cluster.is_running(voter) {
        Some("does not respond")
    } else {
        None
    }
}

/// Returns why the test request through a member has failed; `None` if it has passed or was not sent.
fn probe_failure(member: &MemberReport) -> Option<&String> {
    member.probe.as_ref()?.as_ref().err()
}

/// Reports a member whose log write hangs, unless it's waiting for space.
fn disk_stalled(cluster: &Cluster, member: &MemberReport) -> Option<Advice> {
    let since_ms = member.diagnostics()?.disk_stalled_since_ms;
    if since_ms == 0 || member.commits() || super::space::is_full(cluster, member) {
        return None;
    }

    let problem = format!(
        "{} has been waiting for a write to its disk since {}: check its volume and the kernel's log",
        member.label(),
        text::time(since_ms)
    );
    Some(Advice::new(Check::DiskStalled, problem, FirstStep::Inspect).about(member))
}

/// Reports a member that is receiving a snapshot, or is working through the log. Both only need time.
fn catching_up(cluster: &Cluster, member: &MemberReport) -> Option<Advice> {
    let label = member.label();
    let problem = if let Some(transfer) = cluster.snapshot_to(member) {
        let activity =
            if transfer.bytes < transfer.total_bytes { "receiving" } else { "receiving or verifying" };
        format!(
            "{label} is {activity} a snapshot ({} of {}, {} %, since {}): wait, and keep it and the leader running",
            text::size(transfer.bytes),
            text::size(transfer.total_bytes),
            transfer.bytes.saturating_mul(100) / transfer.total_bytes.max(1),
            text::time(transfer.started_time_ms)
        )
    } else if member.is_advancing
        && !member.commits()
        && let Some(lag) = excessive_lag(cluster, member)
    {
        format!(
            "{label} lags {lag} log entries behind, and is applying them: wait, and check its disk and its network if \
             the lag grows"
        )
    } else {
        // Damage and a full disk, two other reasons to be out of service, have their own advice.
        let diagnostics = member
            .diagnostics()
            .filter(|diagnostics| !diagnostics.out_of_service.is_empty() && !diagnostics.corrupt)?;
        let since = text::time(diagnostics.out_of_service_since_ms);
        format!("{label} has been out of service since {since}, and returns once it has caught up: wait")
    };
    Some(Advice::new(Check::CatchingUp, problem, FirstStep::Inspect).about(member))
}

/// Reports a member that does not respond, unless it merely could not be queried from here.
fn silent(cluster: &Cluster, member: &MemberReport) -> Option<Advice> {
    if member.is_unknown {
        return None;
    }
    let reason = member.status().err()?;

    let label = member.label();
    if member.is_waiting {
        let problem = format!(
            "{label} is running, but can't serve yet ({reason}): it continues by itself once that is resolved; if it's \
             waiting for its disk, free some space or make it writable"
        );
        return Some(Advice::new(Check::MemberWaiting, problem, FirstStep::Inspect).about(member));
    }
    if cluster.is_running(member) {
        let problem = format!(
            "{label} does not respond ({reason}), but is connected to its peers: if its log shows that it's starting \
             or catching up, wait; otherwise check its client URL"
        );
        return Some(
            Advice::new(Check::MemberDown, problem, FirstStep::Status(member.endpoint())).about(member),
        );
    }

    // A member publishes its name at its first start.
    let advice = if member.member.name.is_empty() {
        let problem = format!("member {label} was added, but never started: start it");
        Advice::new(Check::MemberDown, problem, FirstStep::MemberList).about(member)
    } else {
        let problem = format!(
            "{label} does not respond ({reason}): read its log; if it is down, start it with its data directory"
        );
        Advice::new(Check::MemberDown, problem, FirstStep::Status(member.endpoint())).about(member)
    };

    let condition = format!("Only if {label} is lost for good, remove it; it cannot return afterwards");
    Some(advice.with_remedy(condition, format!("folkmoot member remove {:x}", member.member.id)))
}

/// Reports a responding member that has no leader, lags far behind, or has failed the test request.
fn stalled(cluster: &Cluster, member: &MemberReport) -> Option<Advice> {
    // The statuses are from different moments. A member that has applied the probe has caught up with all of them.
    if member.commits() {
        return None;
    }

    let status = member.status().ok()?;
    let symptom = if status.leader == 0 {
        "has no leader".into()
    } else if let Some(lag) = excessive_lag(cluster, member) {
        format!("lags {lag} log entries behind")
    } else {
        format!("commits no request ({})", probe_failure(member)?)
    };

    let problem = format!("{} {symptom}: check its disk and its network", member.label());
    Some(Advice::new(Check::MemberStalled, problem, FirstStep::Health(member.endpoint())).about(member))
}

/// Returns the number of log entries that `member` lacks, if that is more than a healthy member may lag.
pub(super) fn excessive_lag(cluster: &Cluster, member: &MemberReport) -> Option<u64> {
    let applied_index = member.status().ok()?.raft_applied_index;
    let lag = cluster.last_index().saturating_sub(applied_index);
    (lag > LAG_MAX).then_some(lag)
}

/// Reports the responding peers to which `member` cannot connect.
///
/// Two followers need their connection only after the leader has failed, so nothing else reveals its loss.
fn disconnected(cluster: &Cluster, member: &MemberReport) -> Option<Advice> {
    let ids = &member.diagnostics()?.disconnected_peers;
    let responding = cluster.statuses().map(|(peer, _)| peer);
    // A missing connection between two observers is not reported.
    let needed = responding.filter(|peer| !(peer.member.is_observer && member.member.is_observer));
    let names = labels(needed.filter(|peer| ids.contains(&peer.member.id)))?;

    let problem = format!(
        "{} cannot connect to {names}: check peer URLs, firewalls and peer certificates; its log has the reason",
        member.label()
    );
    Some(Advice::new(Check::PeersDisconnected, problem, FirstStep::MemberList).about(member))
}

/// Reports a responding, intact learner as ready for promotion. The caller has checked that it is not stalled.
fn learner(member: &MemberReport) -> Option<Advice> {
    let is_intact = member.diagnostics().is_none_or(super::data::is_intact);
    if !member.member.is_learner || member.status().is_err() || !is_intact {
        return None;
    }
    let problem = format!("{} is a learner and has caught up: promote it to a voter", member.label());
    let command = format!("folkmoot member promote {:x}", member.member.id);
    let advice = Advice::new(Check::Learner, problem, FirstStep::MemberList).about(member);
    Some(advice.with_remedy("If it is meant to vote", command))
}

fn two_voters(cluster: &Cluster) -> Option<Advice> {
    if cluster.members.iter().filter(|member| member.is_voter()).count() != 2 {
        return None;
    }
    if let Some(learner) = cluster.members.iter().find(|member| member.member.is_learner) {
        let problem = format!(
            "with two voters, the cluster stops if either of them fails: keep both running until {} is promoted",
            learner.label()
        );
        return Some(Advice::new(Check::TwoVoters, problem, FirstStep::MemberList));
    }

    let problem = "with two voters, the cluster stops if either of them fails: add a third one";
    let command = "folkmoot member add NAME --peer-urls http://HOST:2380 --learner";
    let advice = Advice::new(Check::TwoVoters, problem, FirstStep::MemberList);
    Some(advice.with_remedy("Once its machine is ready", command))
}

fn versions(cluster: &Cluster) -> Option<Advice> {
    let versions: BTreeSet<&str> = cluster.statuses().map(|(_, status)| status.version.as_str()).collect();
    if versions.len() <= 1 {
        return None;
    }

    let versions = Vec::from_iter(versions).join(", ");
    let problem = format!("members run different versions ({versions}): finish the upgrade");
    Some(Advice::new(Check::Versions, problem, cluster.status_of_all()))
}

/// Reports an endpoint of the command line at which no member of this cluster responds.
fn stray(cluster: &Cluster, stray: &Stray) -> Option<Advice> {
    match stray {
        Stray::Foreign { endpoint } => {
            let problem = format!(
                "{endpoint} is not a member of the cluster shown, so clients of these endpoints see different data: \
                 correct --endpoints, or find out which cluster has your data"
            );
            Some(Advice::new(Check::OtherCluster, problem, FirstStep::Status(endpoint.clone())))
        }
        // The endpoint probably belongs to the member that is reported as down.
        Stray::Silent { .. } if cluster.members.iter().any(|member| member.status().is_err()) => None,
        Stray::Silent { endpoint, reason } => {
            let problem = format!(
                "{endpoint} was not checked ({reason}), but all members respond: correct --endpoints"
            );
            Some(Advice::new(Check::Unchecked, problem, FirstStep::MemberList))
        }
    }
}
