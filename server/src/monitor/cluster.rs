//! Checks the cluster each second, for the list of problems (decision 87).
//!
//! The Raft leader runs the checks, and the other members copy its list. A member that doesn't hear from a leader runs
//! them itself. Nothing is written to the store, because that fails without a quorum or disk space.

use std::collections::VecDeque;
use std::time::Duration;

use folkmoot_core::cluster::{Alarm, Member};
use folkmoot_core::codec::cluster::member_to_wire;
use folkmoot_diagnosis::{Check, Cluster, MemberReport};
use folkmoot_proto::etcdserverpb::{ClusterProblem, StatusResponse};

use crate::api::Maintenance;
use crate::config::problems::{ProblemCount, ProblemMetrics};
use crate::limits::{WorkLength, in_background};
use crate::member::NodeHandle;

const INTERVAL: Duration = Duration::from_secs(1);
/// The statuses are from different moments, so lag is measured against the commit index of this many rounds ago.
const LAG_ROUNDS: usize = 10;

const _: () = assert!(folkmoot_diagnosis::FENCE == Alarm::FENCE.member.0);

/// Keeps this member's status and its list of problems current, until the runtime stops.
pub async fn check_cluster(node: NodeHandle) {
    let mut commit_indexes = VecDeque::from([0; LAG_ROUNDS]);
    loop {
        commit_indexes.push_back(node.status().committed());
        let settled_index = commit_indexes.pop_front().unwrap_or(0);

        // A round reads files.
        let node = node.clone();
        in_background(WorkLength::Short, move || run_round(&node, settled_index)).await;
        tokio::time::sleep(INTERVAL).await;
    }
}

fn run_round(node: &NodeHandle, settled_index: u64) {
    let members = node.status().members();
    let statuses = node.peers().statuses();
    let mut own = Maintenance::new(node.clone()).full_status();

    if statuses.of_leader(node.status().leader()).is_none() {
        let this = members.iter().find(|member| member.id == node.member_id());
        let name =
            this.map(|member| member.name.as_str()).filter(|name| !name.is_empty()).unwrap_or("this member");
        let reports = members.iter().map(|member| report(node, name, member, &own, settled_index));
        let cluster = Cluster::new(reports.collect());
        let diagnostics = own.diagnostics.get_or_insert_default();
        diagnostics.problems = cluster.track(name, diagnostics.time_ms);
    }

    statuses.set_own(own);
    for member in members.iter() {
        if member.id != node.member_id() && node.peers().connected(member.id).is_some() {
            node.peers().send_status(member.id);
        }
    }
}

fn report(
    node: &NodeHandle,
    own_name: &str,
    member: &Member,
    own: &StatusResponse,
    settled_index: u64,
) -> MemberReport {
    let status = if member.id == node.member_id() {
        Ok(own.clone())
    } else if node.peers().connected(member.id).is_none() {
        Err(format!("no peer connection from {own_name}"))
    } else {
        node.peers().statuses().of(member.id).ok_or_else(|| "it sends no status".to_owned())
    };
    let status = status.map(|status| StatusResponse { raft_index: settled_index, ..status });
    MemberReport::new(member_to_wire(member), status)
}

/// Adds the open problems of the cluster to the series of `folkmoot_problems`.
pub(super) fn count(problems: &[ClusterProblem], detail: ProblemMetrics, counts: &mut Vec<ProblemCount>) {
    for problem in problems.iter().filter(|problem| problem.open) {
        let subject = match detail {
            ProblemMetrics::Off => return,
            ProblemMetrics::Kinds => String::new(),
            ProblemMetrics::Subjects => problem.member.replace(char::is_control, " "),
        };
        let check = Check::of(problem);
        let kind = check.name();
        let severity = if check.is_critical() { "critical" } else { "warning" };
        let subject_kind = "store";

        let existing = counts.iter_mut().find(|series| {
            let is_same_subject = series.subject_kind == subject_kind && series.subject == subject;
            series.environment.is_empty() && series.kind == kind && is_same_subject
        });
        match existing {
            Some(series) => series.count += 1,
            None => counts.push(ProblemCount {
                environment: String::new(),
                kind,
                severity,
                subject_kind,
                subject,
                count: 1,
            }),
        }
    }
}
