//! The words in which an empty member reports its wait.

use std::time::Duration;

use folkmoot_core::cluster::auto::Standing;
use folkmoot_core::types::ClusterId;

use super::backups::{Choice, Listing, restore_command};
use super::rules::{Awaited, Evidence, Founder, UNDECIDED};
use crate::member::peer::Response;

/// Returns the state and the advice. They contain no address or path, because health checks need no login.
pub fn summary(awaited: &Awaited) -> String {
    let event = match awaited {
        Awaited::Silence => "a moment, in which members with data can connect",
        Awaited::Description => "a member that may have data to describe its cluster",
        Awaited::Destination(_) => {
            "the destination of its backups, which may hold the data of this cluster: check --backup-to"
        }
        Awaited::BackupsOf(name) => &format!(
            "{name}, which has found backups that this member does not see, or cannot list its own: start it if it \
             is down, see its log, and check that all members have the same --backup-to, and have mounted it"
        ),
        Awaited::Operator => {
            "a restore of its backups: if a member still has data, start it; otherwise run the logged command on one \
             member, or start all with --restore-if-empty; to start empty instead, add the logged flag"
        }
        Awaited::Adoption => {
            "a restore of its backups, which members with other names or hosts wrote: if their cluster still exists, \
             give this one another --backup-to; otherwise run the logged command on one member; to start empty \
             instead, add the logged flag"
        }
        Awaited::Choice => {
            "a choice between histories of its backups, because each may have writes of its own: if a member still \
             has data, start it; otherwise run one of the logged commands on one member"
        }
        Awaited::Restorer(name) => &format!(
            "{name} to restore the newest backup; see its log, and check that it has --restore-if-empty; if it has \
             logged the creation of a new cluster, as without its backups, move its data directory away and restart it"
        ),
        Awaited::Directory => "the restore or import into its data directory; repeat it if it has failed",
        Awaited::InitialMembers => {
            "all initial members to report that they are empty, or for an existing cluster; if one is gone for good, \
             and none has data, remove it from --initial-cluster"
        }
        Awaited::Witnesses => {
            "all initial members to respond, before it copies restored or imported data: start them; if those that \
             are down have lost their data, start this member once with --initial-cluster-state=new"
        }
        Awaited::Addition => {
            "the existing cluster to add this member; that needs a quorum, room within --max-learners, and a member \
             with --initial-cluster-state=auto, the same token, and this one in its --initial-cluster; a member \
             that an operator removed needs `member add --learner`; if the \
             majority is lost for good, restart one member that has data with --force-new-cluster"
        }
    };
    format!("member has no data, waiting for {event}")
}

/// Logs the summary, with the evidence and the commands.
pub fn log(founder: &Founder<'_>, awaited: &Awaited, evidence: &Evidence<'_>, waited: Duration) {
    let cluster_id = founder.new.identity.cluster_id;
    let mut members =
        Vec::from_iter(evidence.responses.iter().map(|response| describe(response, cluster_id)));
    members.sort();
    let diallers = evidence.diallers.iter();
    members.extend(diallers.map(|dialler| format!("{} connects from {}", dialler.member, dialler.address)));

    let error = if let Awaited::Destination(error) = awaited { Some(error) } else { None };
    let warn = |choice: Option<&Choice>, consent: Option<&String>| {
        tracing::warn!(
            waited = format!("{}s", waited.as_secs()),
            members = members.join("; "),
            error,
            data = choice.map(|choice| &choice.summary),
            restore = choice.map(|choice| restore_command(founder.config, founder.cluster, &choice.name)),
            abandon = consent.map(|consent| format!("--abandon-history={consent}")),
            "{}",
            summary(awaited)
        );
    };

    match (awaited, &evidence.backups) {
        (
            Awaited::Operator | Awaited::Adoption | Awaited::Choice | Awaited::BackupsOf(_),
            Listing::Found { choices, consent },
        ) => {
            for choice in choices {
                warn(Some(choice), Some(consent));
            }
        }
        _ => warn(None, None),
    }
}

/// Returns `name: state` for one member's response, or for the errors of reaching it.
fn describe((member, response): &Response<'_>, cluster_id: ClusterId) -> String {
    let state = match response {
        Err(error) => &Vec::from_iter(error.tried.iter().map(|(_, error)| error.to_string())).join(", "),
        Ok(info) => match info.standing {
            Standing::Used if info.members.is_empty() => "is receiving data",
            Standing::Used if info.leader.is_some() => "has data and a leader",
            Standing::Used => "has data, but no leader",
            _ if info.cluster_id != cluster_id => "has another --initial-cluster or --initial-cluster-token",
            UNDECIDED => "is empty and waits, see its log",
            Standing::Blank(_) => "is empty",
            Standing::Replacing { .. } => "waits for an existing cluster",
        },
    };
    format!("{}: {state}", member.name)
}
