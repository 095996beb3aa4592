//! Queries each member directly for its status, key count, hash and clients.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use folkmoot_client::{Client, ClientActivity, ErrorKind, Get, Keys};
use folkmoot_diagnosis::{Cluster, MemberReport, Stray};
use folkmoot_proto::etcdserverpb::{
    AlarmRequest, HashKvRequest, Member, MemberListRequest, MemberListResponse, StatusResponse,
};
use futures_util::FutureExt as _;
use futures_util::future::{LocalBoxFuture, Shared, join_all, select_ok};
use tokio::time::Instant;

use super::waiting::{self, Obstacle};
use super::{before, reason};
use crate::commands::endpoint::{Scope, endpoints};
use crate::context::Context;
use crate::failure::{Failure, Result};

type Contact = std::result::Result<ReachableMember, Unreached>;

/// A request for the status at one of `--endpoints`.
type Attempt<'a> = Shared<LocalBoxFuture<'a, Contact>>;

/// Time for which `--endpoints` alone are tried for a member, before the URLs that it advertises.
const HEAD_START: Duration = Duration::from_millis(250);
/// Time after which a member that is behind is asked again how far it has come.
const ADVANCE_WITHIN: Duration = Duration::from_millis(500);

/// A connection to each member that responds, by its id.
pub struct Connections(BTreeMap<u64, Client>);

impl Connections {
    /// Returns a client for this member alone, if it has responded and serves clients.
    pub fn to(&self, member: &MemberReport) -> Option<&Client> {
        self.0.get(&member.member.id).filter(|_| !member.is_quarantined())
    }
}

/// The busiest clients of each member, in the members' order. Empty on etcd, or if the user lacks the role `root`.
pub type Activities = Vec<Vec<ClientActivity>>;

/// A member that responds.
#[derive(Clone)]
struct ReachableMember {
    endpoint: String,
    status: StatusResponse,
    client: Client,
}

/// The reason why an endpoint returns no status.
#[derive(Clone)]
struct Unreached {
    failure: Failure,
    /// Whether the reason comes from a process that is waiting there.
    is_waiting: bool,
}

impl From<Failure> for Unreached {
    fn from(failure: Failure) -> Self {
        Self { failure, is_waiting: false }
    }
}

/// Requests the member list and the status of all members. All requests overlap, so hanging members delay the result
/// only until `deadline`, and take no time from the others.
///
/// # Errors
/// No endpoint returns the member list, or an endpoint is invalid.
pub async fn reach(context: &Context, deadline: Instant) -> Result<(Cluster, Connections)> {
    let given = before(deadline, endpoints(context, Scope::Given)).await?;
    let attempts: Vec<Attempt<'_>> =
        given.iter().map(|endpoint| connect(context, endpoint, deadline).boxed_local().shared()).collect();

    let requests = attempts.iter().map(|attempt| member_list(attempt.clone(), deadline).boxed_local());
    let list = match first_success(requests.collect()).await {
        Some(Ok(list)) => list,
        Some(Err(failure)) => return Err(nothing_checked(context, &attempts, &failure)),
        None => return Err(Failure::usage("no endpoint given: set --endpoints")),
    };

    let cluster_id = list.header.unwrap_or_default().cluster_id;
    let members = list.members.into_iter().map(async |member| {
        let reached = reach_member(context, cluster_id, &member, &attempts, deadline).await;
        let is_waiting = reached.as_ref().is_err_and(|unreached| unreached.is_waiting);
        let reached_at = reached.as_ref().ok().map(|reached| reached.endpoint.clone());
        let connection = reached.as_ref().ok().map(|reached| (member.id, reached.client.clone()));
        let status = reached.map(|reached| reached.status).map_err(|unreached| reason(unreached.failure));
        (MemberReport { is_waiting, reached_at, ..MemberReport::new(member, status) }, connection)
    });
    let (members, responses) = tokio::join!(join_all(members), join_all(attempts.clone()));

    let (members, connections): (Vec<_>, Vec<_>) = members.into_iter().unzip();
    let connections = Connections(connections.into_iter().flatten().collect());
    let mut cluster = Cluster::new(members);
    for (endpoint, response) in given.iter().cloned().zip(responses) {
        match response.map_err(|unreached| unreached.failure) {
            // An endpoint of a listed member is no stray.
            Ok(reached) if cluster.members.iter().any(|report| reached.is(cluster_id, &report.member)) => {}
            Ok(_) => cluster.strays.push(Stray::Foreign { endpoint }),
            Err(failure) if failure.is_usage() => return Err(failure),
            Err(failure) => cluster.strays.push(Stray::Silent { endpoint, reason: reason(failure) }),
        }
    }
    Ok((cluster, connections))
}

/// Explains why no endpoint has returned the member list. `last` is the failure that came last.
fn nothing_checked(context: &Context, attempts: &[Attempt<'_>], last: &Failure) -> Failure {
    let failures = || attempts.iter().filter_map(|attempt| Some(&attempt.peek()?.as_ref().err()?.failure));
    if let Some(usage) = failures().find(|failure| failure.is_usage()) {
        return usage.clone();
    }

    let needs = match context.connect.credentials {
        Some(_) => "check the password, and that a majority runs, which a login needs",
        None => "check that a majority runs",
    };
    let reasons = BTreeSet::from_iter(failures().chain([last]).map(Failure::message));
    let endpoints = context.connect.endpoints.join(",");
    Failure::new(format!(
        "no member returns its status ({}), so nothing was checked: {needs}; endpoints={endpoints}",
        Vec::from_iter(reasons).join("; ")
    ))
}

async fn member_list(attempt: Attempt<'_>, deadline: Instant) -> Result<MemberListResponse> {
    let reached = attempt.await.map_err(|unreached| unreached.failure)?;
    let client = reached.client;
    // A serializable read also works without a leader.
    before(deadline, client.messages().member_list(MemberListRequest { linearizable: false })).await
}

/// Returns the first success, or else the last failure; `None` without requests.
async fn first_success<T, E>(
    requests: Vec<LocalBoxFuture<'_, std::result::Result<T, E>>>,
) -> Option<std::result::Result<T, E>> {
    if requests.is_empty() {
        return None;
    }
    Some(select_ok(requests).await.map(|(value, _)| value))
}

/// Returns a connection to `member`, from the `attempts` at `--endpoints` or else from its client URLs. Prefers the
/// endpoints of the command line: the URLs that a member advertises may not be reachable from here.
async fn reach_member(
    context: &Context,
    cluster_id: u64,
    member: &Member,
    attempts: &[Attempt<'_>],
    deadline: Instant,
) -> Contact {
    // Members that all advertise localhost or one load balancer would otherwise respond for each other.
    let identify = |response: Contact| match response? {
        reached if reached.is(cluster_id, member) => Ok(reached),
        reached => {
            let problem = format!("client URL leads to another member url={}", reached.endpoint);
            Err(Unreached::from(Failure::new(problem)))
        }
    };
    let given = attempts.iter().map(|attempt| attempt.clone().map(identify).boxed_local());
    let given = first_success(given.collect()).shared();
    // The given endpoints get a head start. Afterwards, they race with the advertised URLs.
    if let Ok(Some(Ok(reached))) = tokio::time::timeout(HEAD_START, given.clone()).await {
        return Ok(reached);
    }

    let advertised =
        member.client_urls.iter().map(|url| connect(context, url, deadline).map(identify).boxed_local());
    let advertised = first_success(advertised.collect()).shared();
    tokio::select! {
        Some(Ok(reached)) = given => Ok(reached),
        Some(Ok(reached)) = advertised.clone() => Ok(reached),
        // Both have failed. The shared future returns its failure again.
        else => advertised.await.unwrap_or_else(|| Err(Failure::new("no client URL published").into())),
    }
}

/// Requests the status at `endpoint`. Fails with the reason of a member that waits there.
async fn connect(context: &Context, endpoint: &str, deadline: Instant) -> Contact {
    // The client retries a waiting member until the deadline, so this query can't come after its failure.
    let waits = async {
        tokio::time::sleep(HEAD_START).await;
        match waiting::obstacle(&context.connect, endpoint).await? {
            Obstacle::Starting(reason) => Some(reason),
            // Its status says more, but with a hung disk it never learns of the login that this needs.
            Obstacle::OutOfService(reason) => {
                tokio::time::sleep_until(deadline - HEAD_START).await;
                Some(reason)
            }
        }
    };
    tokio::select! {
        reached = before(deadline, request_status(context, endpoint)) => Ok(reached?),
        Some(reason) = waits => Err(Unreached { failure: Failure::new(reason), is_waiting: true }),
        Some(reached) = status_out_of_service(context, endpoint) => Ok(reached),
    }
}

/// Returns the status of a member that is out of service. The login has to go through the other `--endpoints`.
async fn status_out_of_service(context: &Context, endpoint: &str) -> Option<ReachableMember> {
    context.connect.credentials.as_ref()?;
    tokio::time::sleep(HEAD_START).await;

    let mut options = context.connect.clone();
    options.endpoints.retain(|given| given != endpoint);
    if options.endpoints.is_empty() {
        return None;
    }
    options.endpoints.push(endpoint.to_owned());

    let client = options.store().await.ok()?;
    let status = client.messages().status_with_real_version(endpoint).await.ok()?;
    let is_out = !status.diagnostics.as_ref()?.out_of_service.is_empty();
    is_out.then(|| ReachableMember { endpoint: endpoint.to_owned(), status, client })
}

async fn request_status(context: &Context, endpoint: &str) -> Result<ReachableMember> {
    let client = context.member(endpoint).await?;
    let status = client.messages().status_with_real_version(endpoint).await?;
    Ok(ReachableMember { endpoint: endpoint.to_owned(), status, client })
}

impl ReachableMember {
    /// Returns whether the status came from this member of this cluster.
    fn is(&self, cluster_id: u64, member: &Member) -> bool {
        self.status
            .header
            .is_some_and(|header| header.cluster_id == cluster_id && header.member_id == member.id)
    }
}

/// Probes every reachable member, and queries its key count at `revision` and its busiest clients. If `with_hash` is
/// set, also requests the hash of its history up to `revision`.
pub async fn examine(
    cluster: &mut Cluster,
    connections: &Connections,
    revision: i64,
    with_hash: bool,
    deadline: Instant,
) -> Activities {
    let behind = Vec::from_iter(cluster.members.iter().map(|member| cluster.is_behind(member)));
    let examinations = cluster.members.iter_mut().zip(behind).map(|(member, is_behind)| async move {
        let Some(client) = connections.0.get(&member.member.id).cloned() else { return Vec::new() };
        let Ok(status) = member.status.clone() else { return Vec::new() };
        let reached = ReachableMember { endpoint: member.endpoint(), status, client };

        let watched = is_behind.then(|| reached.clone());
        let (is_advancing, clients) = tokio::join!(
            advances(watched, deadline),
            read_state(member, &reached, revision, with_hash, deadline)
        );
        member.is_advancing = is_advancing;
        clients
    });
    join_all(examinations).await
}

/// Updates the status of the members that have found damage since they reported it.
pub async fn look_for_new_damage(cluster: &mut Cluster, connections: &Connections, deadline: Instant) {
    let requests = cluster.members.iter_mut().map(|member| async move {
        let endpoint = &member.endpoint();
        let Some(client) = connections.0.get(&member.member.id) else { return };
        let Ok(status) = &mut member.status else {
            return;
        };
        let Ok(later) = before(deadline, client.messages().status_with_real_version(endpoint)).await else {
            return;
        };
        if later
            .diagnostics
            .as_ref()
            .is_some_and(|diagnostics| diagnostics.damage.is_some() || diagnostics.repairs > 0)
        {
            status.diagnostics = later.diagnostics;
        }
    });
    join_all(requests).await;
}

/// Returns whether a member applies more of the log within [`ADVANCE_WITHIN`].
async fn advances(member: Option<ReachableMember>, deadline: Instant) -> bool {
    let Some(ReachableMember { endpoint, status, client }) = member else { return false };
    let later = async {
        tokio::time::sleep(ADVANCE_WITHIN).await;
        client.messages().status_with_real_version(&endpoint).await
    };
    before(deadline, later).await.is_ok_and(|later| later.raft_applied_index > status.raft_applied_index)
}

/// Lists the alarms. This changes nothing, but takes the way of a write: through the logs of a majority, and apply.
async fn probe(client: &Client) -> folkmoot_client::Result<()> {
    let messages = client.messages();
    match messages.alarm(AlarmRequest::default()).await {
        // For a user who may not list alarms, a linearizable read still proves the quorum.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            messages.member_list(MemberListRequest { linearizable: true }).await.map(drop)
        }
        result => result.map(drop),
    }
}

/// Fills in `probe`, `keys` and `hash`, and returns the busiest clients.
async fn read_state(
    member: &mut MemberReport,
    reached: &ReachableMember,
    revision: i64,
    with_hash: bool,
    deadline: Instant,
) -> Vec<ClientActivity> {
    if member.is_quarantined() {
        member.keys = Err("damaged".into());
        return Vec::new();
    }

    let ReachableMember { endpoint, status, client } = reached;
    let all = Get::new(Keys::all()).count_only().serializable().at_revision(revision);
    let keys = before(deadline, client.get(all).into_future());
    let clients = before(deadline, client.top(endpoint, Duration::ZERO));

    // A learner serves neither call, and the client would repeat them until the deadline.
    let hash = async {
        if !with_hash || status.is_learner {
            return None;
        }
        Some(before(deadline, client.messages().hash_kv(endpoint, HashKvRequest { revision })).await)
    };
    let probe = async {
        if status.is_learner {
            return None;
        }
        Some(before(deadline, probe(client)).await)
    };

    let (probe, keys, hash, clients) = tokio::join!(probe, keys, hash, clients);
    member.probe = probe.map(|probe| probe.map_err(reason));
    member.keys = keys.map(|response| response.count).map_err(reason);
    member.hash = hash.map(|hash| hash.map_err(reason));
    clients.unwrap_or_default().clients
}
