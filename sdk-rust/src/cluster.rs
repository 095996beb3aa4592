//! Cluster membership.

use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::etcdserverpb::cluster_client::ClusterClient;
use tonic::transport::Channel;

use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::messages::Messages;
use crate::transport::CallOptions;

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct Member {
    /// Id of the member.
    pub id: u64,
    /// Name of the member; empty until it has started.
    pub name: String,
    /// URLs at which the other members reach it.
    pub peer_urls: Vec<String>,
    /// URLs at which clients reach it; empty until it has started.
    pub client_urls: Vec<String>,
    /// Whether it is a learner, which replicates the log but does not vote.
    pub is_learner: bool,
}

impl From<pb::Member> for Member {
    fn from(member: pb::Member) -> Self {
        Self {
            id: member.id,
            name: member.name,
            peer_urls: member.peer_urls,
            client_urls: member.client_urls,
            is_learner: member.is_learner,
        }
    }
}

fn members_from_wire(members: Vec<pb::Member>) -> Vec<Member> {
    members.into_iter().map(Member::from).collect()
}

fn stub(channel: Channel) -> ClusterClient<Channel> {
    ClusterClient::new(channel)
}

/// Error message for a membership change that was rejected because too few members are connected. Nothing was applied,
/// although the gRPC status code alone does not guarantee that.
const UNHEALTHY: &str = "etcdserver: unhealthy cluster";

/// gRPC response metadata key under which Folkmoot lists the members that it considered unhealthy. etcd does not
/// send it.
const UNHEALTHY_REASON: &str = "folkmoot-unhealthy-reason";

/// Reports a change that was rejected as [`UNHEALTHY`] as `Unavailable`, with the reason if there is one.
fn unhealthy_as_unavailable(error: Error) -> Error {
    if error.message() != UNHEALTHY {
        return error;
    }

    let status = std::error::Error::source(&error).and_then(|source| source.downcast_ref::<tonic::Status>());
    let reason = status.and_then(|status| status.metadata().get(UNHEALTHY_REASON)?.to_str().ok());
    let message = reason.map(|reason| format!("{UNHEALTHY}: {reason}"));

    let error = error.with_kind(ErrorKind::Unavailable);
    match message {
        Some(message) => error.with_message(message),
        None => error,
    }
}

impl Client {
    /// Returns all members, using a linearizable read.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn members(&self) -> Result<Vec<Member>> {
        let message = pb::MemberListRequest { linearizable: true };
        Ok(members_from_wire(self.messages().member_list(message).await?.members))
    }

    /// Adds a member to the cluster. Returns the new member and the updated member list. Start the new member
    /// afterwards.
    ///
    /// # Errors
    /// [`AlreadyExists`](crate::ErrorKind::AlreadyExists) if a member has one of these peer URLs;
    /// [`Unavailable`](crate::ErrorKind::Unavailable) if too few members are connected for the change: nothing was
    /// applied.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may or may not be applied.
    pub async fn member_add(&self, peer_urls: Vec<String>, learner: bool) -> Result<(Member, Vec<Member>)> {
        let message = pb::MemberAddRequest { peer_urls, is_learner: learner, is_observer: false };
        let response = self.messages().member_add(message).await?;
        let member =
            response.member.ok_or_else(|| Error::internal("response does not contain the added member"))?;
        Ok((member.into(), members_from_wire(response.members)))
    }

    /// Removes a member permanently, and returns the remaining ones.
    ///
    /// # Errors
    /// [`NotFound`](crate::ErrorKind::NotFound) if there is no such member;
    /// [`Unavailable`](crate::ErrorKind::Unavailable) as for [`Client::member_add`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may or may not be applied.
    pub async fn member_remove(&self, id: u64) -> Result<Vec<Member>> {
        Ok(members_from_wire(self.messages().member_remove(pb::MemberRemoveRequest { id }).await?.members))
    }

    /// Sets the peer URLs of a member, and returns all members.
    ///
    /// # Errors
    /// [`NotFound`](crate::ErrorKind::NotFound) if there is no such member;
    /// [`Unavailable`](crate::ErrorKind::Unavailable) as for [`Client::member_add`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may or may not be applied.
    pub async fn member_update(&self, id: u64, peer_urls: Vec<String>) -> Result<Vec<Member>> {
        let message = pb::MemberUpdateRequest { id, peer_urls };
        Ok(members_from_wire(self.messages().member_update(message).await?.members))
    }

    /// Promotes a learner to a voting member, and returns all members.
    ///
    /// # Errors
    /// [`FailedPrecondition`](crate::ErrorKind::FailedPrecondition) if the member is not a learner or lags behind the
    /// leader; [`NotFound`](crate::ErrorKind::NotFound) if there is no such member;
    /// [`Unavailable`](crate::ErrorKind::Unavailable) as for [`Client::member_add`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may or may not be applied.
    pub async fn member_promote(&self, id: u64) -> Result<Vec<Member>> {
        Ok(members_from_wire(self.messages().member_promote(pb::MemberPromoteRequest { id }).await?.members))
    }
}

impl Messages {
    /// See [`Client::members`].
    pub async fn member_list(&self, message: pb::MemberListRequest) -> Result<pb::MemberListResponse> {
        let rpc = |channel, request| async move { stub(channel).member_list(request).await };
        self.connections()?.unary(CallOptions::read(), message, rpc).await
    }

    /// See [`Client::member_add`].
    pub async fn member_add(&self, message: pb::MemberAddRequest) -> Result<pb::MemberAddResponse> {
        let rpc = |channel, request| async move { stub(channel).member_add(request).await };
        self.connections()?.unary(CallOptions::once(), message, rpc).await.map_err(unhealthy_as_unavailable)
    }

    /// See [`Client::member_remove`].
    pub async fn member_remove(&self, message: pb::MemberRemoveRequest) -> Result<pb::MemberRemoveResponse> {
        let rpc = |channel, request| async move { stub(channel).member_remove(request).await };
        self.connections()?.unary(CallOptions::once(), message, rpc).await.map_err(unhealthy_as_unavailable)
    }

    /// See [`Client::member_update`].
    pub async fn member_update(&self, message: pb::MemberUpdateRequest) -> Result<pb::MemberUpdateResponse> {
        let rpc = |channel, request| async move { stub(channel).member_update(request).await };
        self.connections()?.unary(CallOptions::once(), message, rpc).await.map_err(unhealthy_as_unavailable)
    }

    /// See [`Client::member_promote`].
    pub async fn member_promote(
        &self,
        message: pb::MemberPromoteRequest,
    ) -> Result<pb::MemberPromoteResponse> {
        let rpc = |channel, request| async move { stub(channel).member_promote(request).await };
        self.connections()?.unary(CallOptions::once(), message, rpc).await.map_err(unhealthy_as_unavailable)
    }
}
