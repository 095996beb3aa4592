//! The `Cluster` service: lists and changes the members.

use std::time::{SystemTime, UNIX_EPOCH};

use folkmoot_core::auth::{Call, Caller};
use folkmoot_core::cluster::Member;
use folkmoot_core::codec;
use folkmoot_core::command::Command;
use folkmoot_core::error::Error;
use folkmoot_core::node::Reply;
use folkmoot_core::types::MemberId;
use folkmoot_peer::{MemberInfo, PeerUrl};
use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::etcdserverpb::cluster_server;
use tonic::{Request, Response, Status};

use super::Answer;
use super::checks::{caller_of, check_cluster_rows};
use crate::config::{ServiceUrl, identity};
use crate::member::NodeHandle;
use crate::wire::{CallError, status};

/// gRPC metadata key that lists the unhealthy voters when a membership change is refused.
const UNHEALTHY_REASON: &str = "folkmoot-unhealthy-reason";

/// The `Cluster` service.
pub struct Cluster {
    node: NodeHandle,
}

impl Cluster {
    /// Creates the service on this member.
    pub fn new(node: NodeHandle) -> Self {
        Self { node }
    }

    /// Proposes a membership change and returns the resulting members.
    async fn change(&self, caller: &Caller, command: Command) -> Result<Vec<Member>, Status> {
        match self.node.propose(caller, command).await.map_err(|error| self.explained(error))? {
            Reply::Members(members) => Ok(members),
            other => unreachable!("unexpected reply to a membership change: {other:?}"),
        }
    }

    /// Converts an error to a status. For `Unhealthy` it adds the reason, because the cluster may look healthy from
    /// outside. The reason goes into gRPC metadata, because the error message must match etcd's.
    fn explained(&self, error: CallError) -> Status {
        let is_unhealthy = matches!(error, CallError::Request(Error::Unhealthy));
        let mut status = status(error);
        let reason = self.node.status().unhealthy_reason();
        if is_unhealthy
            && !reason.is_empty()
            && let Ok(reason) = reason.parse()
        {
            status.metadata_mut().insert(UNHEALTHY_REASON, reason);
        }
        status
    }

    /// Returns a header without a revision, as in etcd's `Cluster` service.
    fn header(&self) -> Option<pb::ResponseHeader> {
        self.node.header(0)
    }
}

/// Checks and sorts peer URLs. Like etcd, it accepts only scheme, host and port. Rejects URLs that peers cannot dial,
/// because the member would become unreachable after its next disconnect.
fn peer_urls(texts: &[String]) -> Result<Vec<String>, Error> {
    if texts.is_empty() || texts.len() > MemberInfo::URLS_MAX {
        return Err(Error::MemberBadUrls);
    }

    let mut urls = Vec::new();
    for text in texts {
        let url = ServiceUrl::parse(text).map_err(|_| Error::MemberBadUrls)?.to_string();
        PeerUrl::parse(&url).map_err(|_| Error::MemberBadUrls)?;
        urls.push(url);
    }

    let bytes: usize = urls.iter().map(String::len).sum();
    if bytes > MemberInfo::TEXT_BYTES_MAX {
        return Err(Error::MemberBadUrls);
    }
    urls.sort();
    Ok(urls)
}

fn to_wire(members: &[Member]) -> Vec<pb::Member> {
    members.iter().map(codec::cluster::member_to_wire).collect()
}

#[tonic::async_trait]
impl cluster_server::Cluster for Cluster {
    async fn member_add(&self, request: Request<pb::MemberAddRequest>) -> Answer<pb::MemberAddResponse> {
        let caller = caller_of(&request);
        let request = request.into_inner();
        let urls = peer_urls(&request.peer_urls).map_err(status)?;
        check_cluster_rows("members", self.node.status().members().len())?;

        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let member = Member {
            id: identity::of_added_member(&urls, now),
            peer_urls: urls,
            learner: request.is_learner || request.is_observer,
            observer: request.is_observer,
            ..Member::default()
        };

        let members = self.change(&caller, codec::cluster::member_add(&member)).await?;
        Ok(Response::new(pb::MemberAddResponse {
            header: self.header(),
            member: Some(codec::cluster::member_to_wire(&member)),
            members: to_wire(&members),
        }))
    }

    async fn member_remove(
        &self,
        request: Request<pb::MemberRemoveRequest>,
    ) -> Answer<pb::MemberRemoveResponse> {
        let caller = caller_of(&request);
        let id = MemberId(request.into_inner().id);
        let members = self.change(&caller, codec::cluster::member_remove_for_good(id)).await?;
        Ok(Response::new(pb::MemberRemoveResponse { header: self.header(), members: to_wire(&members) }))
    }

    async fn member_update(
        &self,
        request: Request<pb::MemberUpdateRequest>,
    ) -> Answer<pb::MemberUpdateResponse> {
        let caller = caller_of(&request);
        // Unlike etcd, Folkmoot validates the URLs here: a URL that cannot be dialed would cut the member off.
        let request = request.into_inner();
        let urls = peer_urls(&request.peer_urls).map_err(status)?;
        let members = self.change(&caller, codec::cluster::member_update(MemberId(request.id), urls)).await?;
        Ok(Response::new(pb::MemberUpdateResponse { header: self.header(), members: to_wire(&members) }))
    }

    async fn member_list(&self, request: Request<pb::MemberListRequest>) -> Answer<pb::MemberListResponse> {
        let caller = caller_of(&request);
        if request.into_inner().linearizable {
            self.node.read_index().await.map_err(status)?;
        }
        self.node.authenticator().check("MemberList", &caller, &Call::Inspect).map_err(status)?;
        let members = self.node.status().members();
        Ok(Response::new(pb::MemberListResponse { header: self.header(), members: to_wire(&members) }))
    }

    async fn member_promote(
        &self,
        request: Request<pb::MemberPromoteRequest>,
    ) -> Answer<pb::MemberPromoteResponse> {
        let caller = caller_of(&request);
        let id = MemberId(request.into_inner().id);
        let members = self.change(&caller, codec::cluster::member_promote(id)).await?;
        Ok(Response::new(pb::MemberPromoteResponse { header: self.header(), members: to_wire(&members) }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_urls_are_checked_as_etcd_does_and_sorted() {
        let urls =
            |texts: &[&str]| peer_urls(&texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>());
        assert_eq!(
            urls(&["http://b:2", "http://a:1"]),
            Ok(vec!["http://a:1".to_owned(), "http://b:2".to_owned()])
        );
        for bad in [&[][..], &["http://a"], &["ftp://a:1"], &["a:1"], &["http://a:1/path"], &["http://a:x"]] {
            assert_eq!(urls(bad), Err(Error::MemberBadUrls), "{bad:?}");
        }
    }
}
