//! Replaces a member: removes it from the cluster, deletes its data, and adds a new member in its place.
//!
//! Every step is retried until it is known to have taken effect. A removal or addition can succeed even though its
//! response is lost, so each retry checks for that. Data is deleted only once the removal is confirmed, because Raft
//! does not tolerate a member that forgets its vote or its log. Operators must follow the same rule.

use std::time::Duration;

use folkmoot_proto::etcdserverpb as pb;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::{Cluster, POLL_INTERVAL};
use crate::network::NodeIndex;
use crate::wire::{self, within};

/// Timeout of one call.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause after a refused call.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// How a member is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replacement {
    /// Whether the old member is killed before its removal, as if its machine were lost.
    pub dead: bool,
    /// Whether the new member joins as a learner and is promoted.
    pub learner: bool,
}

impl Cluster {
    /// Replaces a member and waits until the new one is a voter and answers.
    pub async fn replace(
        &self,
        node: NodeIndex,
        how: Replacement,
        time_limit: Duration,
        note: impl Fn(&str),
    ) -> Result<(), String> {
        let deadline = Instant::now() + time_limit;
        let old = self.name(node);
        let id = self.id(node);
        if how.dead {
            self.kill(node);
        }
        // A member stops when it learns of its removal.
        self.may_end(node);
        self.remove(node, id, deadline).await.map_err(|e| format!("cannot remove member name={old}: {e}"))?;
        self.kill(node);
        note(&format!("{old} removed"));
        let added = self.admit(node, id, how.learner, deadline).await;
        let (id, initial_cluster) = added.map_err(|e| format!("cannot replace member name={old}: {e}"))?;
        let name = {
            let mut member = self.member(node);
            member.wipe().map_err(|e| format!("cannot wipe member name={old}: {e}"))?;
            member.joined = false;
            let settings = &mut member.process.settings;
            settings.name = format!("m{}-{id:x}", node + 1);
            settings.data_dir.set_file_name(&settings.name);
            settings.initial_cluster = format!("{initial_cluster}{}", settings.entry());
            settings.joins = true;
            settings.name.clone()
        };
        self.set_id(node, id);
        let role = if how.learner { "learner" } else { "voter" };
        note(&format!("{name} added as {role}, data of {old} deleted"));
        let promoted = async {
            if how.learner {
                self.promote(node, id, deadline).await?;
                note(&format!("{name} promoted"));
            }
            Ok(())
        };
        tokio::try_join!(promoted, self.join(node, deadline))?;
        note(&format!("{name} joined"));
        Ok(())
    }

    /// Starts a member and waits until it responds. Like a supervisor, restarts it whenever it exits in the meantime.
    async fn join(&self, node: NodeIndex, deadline: Instant) -> Result<(), String> {
        loop {
            self.start_member(node)?;
            let left = deadline.saturating_duration_since(Instant::now());
            match self.ready(node, left).await {
                Ok(()) => break,
                Err(problem) if Instant::now() > deadline => return Err(problem),
                Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
        self.member(node).joined = true;
        Ok(())
    }

    fn peer_url(&self, node: NodeIndex) -> String {
        format!("http://{}", self.peer_address(node))
    }

    /// Sends a request to the other running members in turn, until one succeeds or returns an error that `settled`
    /// accepts as success.
    async fn call_others<T>(
        &self,
        node: NodeIndex,
        deadline: Instant,
        mut call: impl AsyncFnMut(
            pb::cluster_client::ClusterClient<tonic::transport::Channel>,
        ) -> Result<T, Status>,
        mut settled: impl FnMut(&Status) -> Option<T>,
    ) -> Result<T, String> {
        let mut problem = Status::unavailable("no other member runs");
        loop {
            for other in self.nodes().filter(|other| *other != node) {
                if !self.is_running(other) {
                    continue;
                }
                match call(wire::members(self.client_address(other))).await {
                    Ok(response) => return Ok(response),
                    Err(status) => match settled(&status) {
                        Some(response) => return Ok(response),
                        None => problem = status,
                    },
                }
                if Instant::now() > deadline {
                    return Err(problem.message().to_owned());
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            if Instant::now() > deadline {
                return Err(problem.message().to_owned());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn remove(&self, node: NodeIndex, id: u64, deadline: Instant) -> Result<(), String> {
        let call = async |mut client: pb::cluster_client::ClusterClient<_>| {
            within(CALL_TIMEOUT, client.member_remove(pb::MemberRemoveRequest { id })).await.map(|_| ())
        };
        // `NotFound` means that an earlier attempt succeeded but its response was lost.
        let gone = |status: &Status| (status.code() == Code::NotFound).then_some(());
        self.call_others(node, deadline, call, gone).await
    }

    /// Adds a new member. Returns its id, and the other members as a list of `name=url,` entries.
    async fn admit(
        &self,
        node: NodeIndex,
        old: u64,
        learner: bool,
        deadline: Instant,
    ) -> Result<(u64, String), String> {
        let url = self.peer_url(node);
        let call = async |mut client: pb::cluster_client::ClusterClient<tonic::transport::Channel>| {
            // An earlier attempt may have succeeded even though its response was lost.
            let list = client.member_list(pb::MemberListRequest { linearizable: true });
            let members = within(CALL_TIMEOUT, list).await?.members;
            match members.iter().find(|member| member.peer_urls.contains(&url)) {
                Some(found) if found.id == old => {
                    return Err(Status::unavailable("the member list still contains the removed member"));
                }
                Some(found) => return Ok((found.id, members)),
                None => {}
            }
            let add = pb::MemberAddRequest {
                peer_urls: vec![url.clone()],
                is_learner: learner,
                is_observer: false,
            };
            let added = within(CALL_TIMEOUT, client.member_add(add)).await?;
            Ok((added.member.map_or(0, |member| member.id), added.members))
        };
        let (id, members) = self.call_others(node, deadline, call, |_| None).await?;
        let others = members.iter().filter(|member| member.id != id);
        let part = |member: &pb::Member| {
            member.peer_urls.iter().map(|url| format!("{}={url},", member.name)).collect::<String>()
        };
        Ok((id, others.map(part).collect()))
    }

    async fn promote(&self, node: NodeIndex, id: u64, deadline: Instant) -> Result<(), String> {
        let call = async |mut client: pb::cluster_client::ClusterClient<_>| {
            within(CALL_TIMEOUT, client.member_promote(pb::MemberPromoteRequest { id })).await.map(|_| ())
        };
        // If the member is already a voter, an earlier attempt succeeded but its response was lost.
        let voter =
            |status: &Status| status.message().ends_with("can only promote a learner member").then_some(());
        let problem = |e| format!("cannot promote member name={}: {e}", self.name(node));
        self.call_others(node, deadline, call, voter).await.map_err(problem)
    }
}
