//! The words in which an empty member reports its wait.

use std::time::Duration;

use folkmoot_core::cluster::auto::Standing;
use folkmoot_core::types::MemberId;
use folkmoot_peer::{BackupReport, ClusterInfo, DialError};

use super::backups::{Choice, Listing, restore_command};
use super::rules::{Awaited, EmptyMember, Evidence, LOST_DATA};
use crate::member::peer;

/// Returns the state and the advice. They contain no address or path, because health checks need no login.
pub fn summary(member: &EmptyMember<'_>, awaited: &Awaited, evidence: &Evidence<'_>) -> String {
    let event = match awaited {
        Awaited::Members(ids) => &awaited_members(member, ids, evidence),
        Awaited::Destination => {
            "the destination of its backups, which may hold the data of this cluster: check --backup-to"
        }
        Awaited::Operator => awaited_decision(&evidence.backups),
        Awaited::Directory => "the restore or import into its data directory; repeat it if it has failed",
        Awaited::Addition if is_listed_observer(member) => {
            "the existing cluster to add this observer: run `cluster remove`, and then `cluster add --observer`"
        }
        Awaited::Addition => {
            "the existing cluster to add this member; that needs a quorum, room within --max-learners, and a member \
             with --initial-cluster-state=auto, the same token, and this one in its --initial-cluster; otherwise, or \
             if an operator removed it, run `member add --learner`; if the majority is lost for good, restart one \
             member that has data with --force-new-cluster"
        }
    };
    format!("member has no data, waiting for {event}")
}

fn is_listed_observer(member: &EmptyMember<'_>) -> bool {
    member
        .config
        .cluster_file
        .as_ref()
        .is_some_and(|file| file.listing.observers.contains(&member.config.name))
}

/// Names the members with these `ids`, each with its state.
fn awaited_members(member: &EmptyMember<'_>, ids: &[MemberId], evidence: &Evidence<'_>) -> String {
    let mut names = Vec::new();
    for (other, response) in evidence.responses.iter().filter(|(other, _)| ids.contains(&other.id)) {
        let state = match response {
            Ok(info) => describe(member, info, evidence),
            Err(error) if error.tried.iter().any(|(_, error)| matches!(error, DialError::Tls { .. })) => {
                "fails the TLS handshake, as with another cluster's --cluster-file or CA"
            }
            Err(_) => "does not answer",
        };
        names.push(format!("{} ({state})", other.name));
    }
    names.sort();

    let if_gone = if evidence.known().any(peer::has_data) {
        "start this member once with --initial-cluster-state=new"
    } else if member.config.cluster_file.is_some() {
        "remove it from the cluster file on all members, and restart them"
    } else {
        "remove it from --initial-cluster on all members"
    };
    format!(
        "{}: start all initial members with their volumes and the same cluster and backup flags, and see their logs; \
         only if one is gone for good with its data, {if_gone}",
        names.join(", ")
    )
}

/// Describes the operator's options beside these backups.
fn awaited_decision(backups: &Listing) -> &'static str {
    match backups {
        Listing::Found { choices, .. } if choices.len() > 1 => {
            "a choice between histories of its backups, because each may have writes of its own: if a member still \
             has data, start it; otherwise run one of the logged commands on one member"
        }
        Listing::Found { choices, .. } if choices.iter().any(|choice| !choice.is_own) => {
            "a restore of its backups, which members with other names or hosts wrote: if their cluster still exists, \
             list its members in --initial-cluster to join it, or give this one another --backup-to; otherwise run \
             the logged command on one member; to start empty instead, add the logged flag"
        }
        _ => {
            "a restore of its backups: if a member still has data, start it; if one fails the TLS handshake, it's \
             running, so check this member's certificates or cluster file; otherwise run the logged command on one \
             member, or start all with --restore-if-empty; to start empty instead, add the logged flag"
        }
    }
}

/// Logs the summary, with the evidence and the commands.
pub fn log(member: &EmptyMember<'_>, awaited: &Awaited, evidence: &Evidence<'_>, waited: Duration) {
    let mut members = Vec::new();
    for (other, response) in &evidence.responses {
        let state = match response {
            Ok(info) => describe(member, info, evidence),
            Err(error) => &Vec::from_iter(error.tried.iter().map(|(_, error)| error.to_string())).join(", "),
        };
        members.push(format!("{}: {state}", other.name));
    }
    members.sort();

    let error = if let Listing::Unknown(error) = &evidence.backups { Some(error) } else { None };
    let warn = |choice: Option<&Choice>, consent: Option<&String>| {
        tracing::warn!(
            waited = format!("{}s", waited.as_secs()),
            members = members.join("; "),
            error,
            data = choice.map(|choice| &choice.summary),
            restore = choice.map(|choice| restore_command(member.config, member.cluster, &choice.name)),
            abandon = consent.map(|consent| format!("--abandon-history={consent}")),
            "{}",
            summary(member, awaited, evidence)
        );
    };

    // No restore is suggested beside a member that may have newer data, unless the summary states that condition.
    let is_empty = |info: &ClusterInfo| info.standing != Standing::Used;
    let are_all_empty = evidence.responses.iter().all(|(_, response)| response.as_ref().is_ok_and(is_empty));
    match &evidence.backups {
        Listing::Found { choices, consent } if *awaited == Awaited::Operator || are_all_empty => {
            for choice in choices {
                warn(Some(choice), Some(consent));
            }
        }
        _ => warn(None, None),
    }
}

/// Returns the state that another member has reported in `info`.
fn describe(member: &EmptyMember<'_>, info: &ClusterInfo, evidence: &Evidence<'_>) -> &'static str {
    match (info.standing, &info.backups) {
        (Standing::Used, _) if info.members.is_empty() => "is receiving data",
        (Standing::Used, _) if info.leader.is_some() => "has data and a leader",
        (Standing::Used, _) => "has data, but no leader",
        _ if info.cluster_id != member.new.identity.cluster_id => {
            "has another --initial-cluster or --initial-cluster-token"
        }
        (_, BackupReport::Unlisted) => "cannot list its backups",
        (_, BackupReport::Found(_)) if info.backups == evidence.backups.report() => "can restore the backups",
        (_, BackupReport::Found(_)) => "sees backups that this member does not",
        (LOST_DATA | Standing::Replacing { .. }, _) => "waits for an existing cluster",
        (Standing::Blank(_), _) => "is empty",
    }
}
