//! The members of the store, in the form of Consul's `operator` endpoints. Fields without a source are left out.

use std::time::Duration;

use folkmoot_client::{Member, MemberStatus};
use futures_util::future::join_all;
use http::StatusCode;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::response::{Response, document};
use super::{Api, STEP_TIME_MAX};
use crate::error::{Error, Result};
use crate::limits::{Account, Width};

/// Reads of the cluster's status in progress. They have their own queue, because a silent member makes each one slow.
pub(super) const STATUS_READS: Width = Width { subject: 2, tenant: 2, all: 4 };
const STATUS_TIME_MAX: Duration = Duration::from_secs(2);
/// The default of Consul's `MaxTrailingLogs`.
const TRAILING_ENTRIES_MAX: u64 = 250;

struct ClusterStatus {
    members: Vec<Member>,
    statuses: Vec<MemberStatus>,
    silent_endpoints: usize,
}

impl ClusterStatus {
    fn status(&self, member: &Member) -> Option<&MemberStatus> {
        self.statuses.iter().find(|status| status.header.member_id == member.id)
    }

    /// Returns the most advanced status that names a leader.
    fn newest(&self) -> Option<&MemberStatus> {
        let led = self.statuses.iter().filter(|status| status.leader != 0);
        led.max_by_key(|status| (status.raft_term, status.raft_index))
    }

    fn is_healthy(&self, member: &Member) -> bool {
        self.status(member).zip(self.newest()).is_some_and(|(own, newest)| {
            own.errors.is_empty()
                && own.leader == newest.leader
                && own.raft_term == newest.raft_term
                && newest.raft_index.saturating_sub(own.raft_index) <= TRAILING_ENTRIES_MAX
        })
    }

    fn row(&self, member: &Member, name_field: &str) -> Value {
        let url = member.peer_urls.first().map_or("", String::as_str);
        json!({
            "ID": format!("{:x}", member.id),
            name_field: member.name,
            "Address": url.split_once("://").map_or(url, |(_, address)| address),
            "Leader": self.newest().is_some_and(|status| status.leader == member.id),
            "Voter": !member.is_learner,
        })
    }

    fn health_row(&self, member: &Member) -> Value {
        let mut row = self.row(member, "Name");
        row["Healthy"] = json!(self.is_healthy(member));
        if let Some(status) = self.status(member) {
            row["LastTerm"] = json!(status.raft_term);
            row["LastIndex"] = json!(status.raft_index);
        }
        row
    }
}

impl Api {
    pub(super) async fn raft_configuration(&self, account: &Account) -> Result<Response> {
        let overview = self.cluster_status(account).await?;
        let servers: Vec<_> = overview.members.iter().map(|member| overview.row(member, "Node")).collect();
        // Consul also reports the index 0.
        Ok(document(&json!({"Servers": servers, "Index": 0}), account))
    }

    pub(super) async fn store_health(&self, account: &Account) -> Result<Response> {
        let overview = self.cluster_status(account).await?;
        let members = &overview.members;
        let unheard = members.iter().filter(|member| overview.status(member).is_none()).count();
        if unheard > overview.silent_endpoints {
            return Err(Error::internal(format!(
                "health unknown, list every member in the agent's --endpoints unheard_members={unheard}"
            )));
        }

        let voters = || members.iter().filter(|member| !member.is_learner);
        let quorum = voters().count() / 2 + 1;
        let tolerance = voters().filter(|member| overview.is_healthy(member)).count().saturating_sub(quorum);
        let is_healthy = members.iter().all(|member| overview.is_healthy(member));
        let servers: Vec<_> = members.iter().map(|member| overview.health_row(member)).collect();

        let health = json!({"Healthy": is_healthy, "FailureTolerance": tolerance, "Servers": servers});
        let mut response = document(&health, account);
        if !is_healthy {
            *response.status_mut() = StatusCode::TOO_MANY_REQUESTS;
        }
        Ok(response)
    }

    /// Lists the members, which needs a quorum. Contacts only the agent's endpoints, and no address from the store.
    async fn cluster_status(&self, account: &Account) -> Result<ClusterStatus> {
        let status = |endpoint: String| async move {
            timeout(STATUS_TIME_MAX, self.client.status(&endpoint)).await.ok()?.ok()
        };
        let overview = async {
            let _permit = self.status_reads.acquire(&account.tenant(), "").await;
            let members = self.client.members().await?;
            let answers = join_all(self.client.endpoints()?.into_iter().map(status)).await;

            let silent_endpoints = answers.iter().filter(|answer| answer.is_none()).count();
            if silent_endpoints == answers.len() {
                return Err(Error::unavailable(
                    "no member reported its status, check the agent's permissions in the store",
                ));
            }
            Ok(ClusterStatus { members, statuses: answers.into_iter().flatten().collect(), silent_endpoints })
        };
        timeout(STEP_TIME_MAX, overview)
            .await
            .map_err(|_| Error::unavailable("store unreachable or busy, try folkmoot endpoint health"))?
    }
}
