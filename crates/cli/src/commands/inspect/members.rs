//! Queries each member directly for its status, key count, hash and clients.

use std::collections::HashMap;
use std::time::Duration;

use folkmoot_client::{Client, ClientActivity, Get, Keys};
use folkmoot_console::MemberState;
use folkmoot_proto::etcdserverpb::{HashKvRequest, HashKvResponse, Member, StatusResponse};
use futures_util::future::join_all;

use super::reason;
use crate::commands::Context;
use crate::commands::endpoint::endpoints;
use crate::failure::{Failure, Result};

type Finding<T> = std::result::Result<T, String>;

/// A member and its responses.
pub struct MemberReport {
    /// Its entry in the member list.
    pub member: Member,
    /// The connection, or the reason why there is none.
    reached: Finding<ReachableMember>,
    /// Number of keys at the revision at which all members are compared.
    pub keys: Finding<i64>,
    /// Hash of the history up to that revision. `None` if it was not requested.
    pub hash: Option<Finding<HashKvResponse>>,
    /// Its busiest clients. Empty if the member runs etcd, or if the user lacks the role `root`.
    pub clients: Vec<ClientActivity>,
    /// Whether it could not be queried from here, and so must not count as failed.
    pub is_unknown: bool,
}

/// A member that responds.
struct ReachableMember {
    endpoint: String,
    status: StatusResponse,
    /// `None` if the status comes from elsewhere.
    client: Option<Client>,
}

impl MemberReport {
    fn new(member: Member, reached: Finding<ReachableMember>) -> Self {
        Self {
            member,
            reached,
            keys: Err("not requested".into()),
            hash: None,
            clients: Vec::new(),
            is_unknown: false,
        }
    }

    /// Converts a finding of the console.
    pub fn of_state(member: Member, state: MemberState) -> Self {
        let (is_unknown, endpoint) = (matches!(state, MemberState::Unknown(_)), member.client_urls.join(","));
        let reached = match state {
            MemberState::Up(status) => Ok(ReachableMember { endpoint, status, client: None }),
            MemberState::Down(reason) | MemberState::Unknown(reason) => Err(reason),
        };
        Self { is_unknown, ..Self::new(member, reached) }
    }

    /// Returns the status of the member, or the reason why it does not respond.
    pub fn status(&self) -> std::result::Result<&StatusResponse, &str> {
        self.reached.as_ref().map(|reached| &reached.status).map_err(String::as_str)
    }

    /// Returns the endpoint at which the member responded, or else the URLs that it advertises.
    pub fn endpoint(&self) -> String {
        match &self.reached {
            Ok(reached) => reached.endpoint.clone(),
            Err(_) => self.member.client_urls.join(","),
        }
    }

    /// Returns the name, or the id of a member that has not published a name yet.
    pub fn label(&self) -> String {
        match self.member.name.as_str() {
            "" => format!("{:x}", self.member.id),
            name => name.to_owned(),
        }
    }
}

/// Requests the status of all members. Endpoints given on the command line are tried first: the URLs that a member
/// advertises may not be reachable from here.
pub async fn reach(context: &Context, members: Vec<Member>) -> Result<Vec<MemberReport>> {
    let given = endpoints(context, false).await?;
    let responses = join_all(given.iter().map(|endpoint| connect(context, endpoint))).await;
    let mut known: HashMap<u64, ReachableMember> = responses
        .into_iter()
        .flatten()
        .map(|reached| (reached.status.header.map_or(0, |header| header.member_id), reached))
        .collect();
    let members = members.into_iter().map(|member| {
        let known = known.remove(&member.id);
        async move {
            let reached = match known {
                Some(reached) => Ok(reached),
                None => connect_to_any(context, &member.client_urls).await.map_err(reason),
            };
            MemberReport::new(member, reached)
        }
    });
    Ok(join_all(members).await)
}

async fn connect_to_any(context: &Context, urls: &[String]) -> Result<ReachableMember> {
    let mut last = Failure::new("no client URL published");
    for url in urls {
        match connect(context, url).await {
            Ok(reached) => return Ok(reached),
            Err(failure) => last = failure,
        }
    }
    Err(last)
}

async fn connect(context: &Context, endpoint: &str) -> Result<ReachableMember> {
    let client = context.member(endpoint).await?;
    let status = client.messages().status_with_real_version(endpoint).await?;
    Ok(ReachableMember { endpoint: endpoint.to_owned(), status, client: Some(client) })
}

/// Queries every reachable member for its key count at `revision` and its busiest clients. If `with_hash` is set, also
/// requests the hash of its history up to `revision`.
pub async fn compare(members: &mut [MemberReport], revision: i64, with_hash: bool) {
    join_all(members.iter_mut().map(|member| member.read_state(revision, with_hash))).await;
}

impl MemberReport {
    async fn read_state(&mut self, revision: i64, with_hash: bool) {
        let Ok(ReachableMember { endpoint, status, client: Some(client) }) = &self.reached else { return };
        let all = Get::new(Keys::all()).count_only().serializable().at_revision(revision);
        let keys = async { client.get(all).await.map(|response| response.count) };
        let hash = async {
            // A learner does not serve this call, and the client would repeat it until the timeout.
            if !with_hash || status.is_learner {
                return None;
            }
            Some(client.messages().hash_kv(endpoint, HashKvRequest { revision }).await)
        };
        let clients = client.top(endpoint, Duration::ZERO);
        let (keys, hash, clients) = tokio::join!(keys, hash, clients);
        self.clients = clients.unwrap_or_default().clients;
        self.keys = keys.map_err(|error| reason(error.into()));
        self.hash = hash.map(|hash| hash.map_err(|error| reason(error.into())));
    }

    /// Returns the report of a member with this status.
    #[cfg(test)]
    pub fn with_status(name: &str, status: Finding<StatusResponse>) -> Self {
        let id = status.as_ref().ok().and_then(|status| status.header).map_or(9, |header| header.member_id);
        let member = Member { id, name: name.into(), ..Member::default() };
        let reached =
            status.map(|status| ReachableMember { endpoint: format!("{name}:2379"), status, client: None });
        Self::new(member, reached)
    }
}
