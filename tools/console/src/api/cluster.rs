//! Members, their load, and changes of the cluster. Ids are hexadecimal texts, as on the command line.

use std::time::Duration;

use bytes::Bytes;
use folkmoot_client::{Client, ErrorKind};
use folkmoot_diagnosis::{Cluster, MemberReport};
use folkmoot_proto::etcdserverpb::{Member, MemberListRequest, StatusResponse};
use futures_util::future::join_all;
use futures_util::{Stream, StreamExt as _, stream};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Nothing, short};
use crate::caller::{CONNECT_TIMEOUT, Caller, OWN_MEMBER};
use crate::error::{Error, Result};
use crate::metrics;

const CONCURRENT_MEMBERS: usize = 5;
const CLIENTS_MAX: usize = 200;
/// Time after which a silent member is probed. The SDK would retry a refused connection until its timeout.
const PROBE_AFTER: Duration = Duration::from_millis(100);

/// A member that responds.
#[derive(Clone)]
struct Reached {
    client: Client,
    endpoint: String,
    status: StatusResponse,
}

impl Reached {
    fn id(&self) -> u64 {
        self.status.header.map_or(0, |header| header.member_id)
    }
}

/// Requests the status of the member at one endpoint. Fails early if the endpoint refuses connections.
async fn reach(caller: &Caller, endpoint: &str) -> Result<Reached> {
    let client = caller.client(&[endpoint.to_owned()])?;
    let endpoint = client.endpoints()?.pop().unwrap_or_default();
    let messages = client.messages();

    // The SDK retries a refused connection until its timeout. A plain connection attempt reports the refusal at once.
    // If that attempt succeeds, the wait for the status continues.
    let probe = async {
        tokio::time::sleep(PROBE_AFTER).await;
        folkmoot_client::unstable::dial(&endpoint, caller.tls(&endpoint), CONNECT_TIMEOUT).await
    };
    let status = tokio::select! {
        status = messages.status_with_real_version(&endpoint) => status?,
        Err(error) = probe, if endpoint != OWN_MEMBER => return Err(error.into()),
        () = tokio::time::sleep(CONNECT_TIMEOUT) => {
            return Err(Error::new(ErrorKind::Unavailable, "no response in time"));
        }
    };
    Ok(Reached { client, endpoint, status })
}

/// Finds a way to a member: among `configured`, the results for the console's own endpoints, or else through its client
/// URLs. These come second, because they may not be reachable from here.
async fn reach_member(caller: &Caller, member: &Member, configured: &[Result<Reached>]) -> Result<Reached> {
    if let Some(reached) = configured.iter().flatten().find(|reached| reached.id() == member.id) {
        return Ok(reached.clone());
    }

    let mut last_error = Error::new(ErrorKind::Unavailable, "not started yet");
    for url in &member.client_urls {
        last_error = match reach(caller, url).await {
            Ok(reached) if reached.id() == member.id => return Ok(reached),
            Ok(_) => Error::invalid(format!("client URL leads to another member url={url}")),
            Err(error) => error,
        };
    }
    Err(last_error)
}

/// Requests the status of all members. Works without a leader.
async fn members(caller: &Caller) -> Result<Vec<(Member, Result<Reached>)>> {
    let store = caller.cluster()?;
    let mut members = store.messages().member_list(MemberListRequest { linearizable: false }).await?.members;
    // A member has no name until it has started. Those come last.
    members.sort_by_key(|member| (member.name.is_empty(), member.name.clone()));

    let configured = &join_all(store.endpoints()?.iter().map(|endpoint| reach(caller, endpoint))).await;
    let members = stream::iter(members).map(|member| async move {
        let reached = reach_member(caller, &member, configured).await;
        (member, reached)
    });
    Ok(members.buffered(CONCURRENT_MEMBERS).collect().await)
}

/// Returns the members that respond.
fn responding(members: &[(Member, Result<Reached>)]) -> impl Iterator<Item = &Reached> {
    members.iter().filter_map(|(_, reached)| reached.as_ref().ok())
}

/// Classifies the result of [`reach`]. A failure with a certificate does not show that the member is down.
fn report_of((member, reached): (Member, Result<Reached>)) -> MemberReport {
    let is_unknown = reached
        .as_ref()
        .is_err_and(|error| !error.is(ErrorKind::Unavailable) || error.message.contains("certificate"));
    let status = reached.map(|reached| reached.status).map_err(|error| error.message);
    MemberReport { is_unknown, ..MemberReport::new(member, status) }
}

/// Returns the facts about all members, as the console finds them.
pub(super) async fn facts(caller: &Caller) -> Result<Cluster> {
    let members = members(caller).await?;
    Ok(Cluster::new(members.into_iter().map(report_of).collect()))
}

fn hex(id: u64) -> String {
    format!("{id:x}")
}

fn describe(report: &MemberReport) -> Value {
    let member = &report.member;
    let state = match report.status() {
        Ok(_) => "up",
        Err(_) if report.is_unknown => "unknown",
        Err(_) => "down",
    };
    let reason = report.status().err().unwrap_or_default();

    let status = report.status().ok().map(|status| {
        json!({
            "version": status.version, "leader": hex(status.leader), "term": status.raft_term,
            "index": status.raft_index, "applied_index": status.raft_applied_index,
            "revision": status.header.map_or(0, |header| header.revision),
            "size_bytes": status.db_size, "quota_bytes": status.db_size_quota,
            "disk_free_bytes": report.diagnostics().map(|diagnostics| diagnostics.disk_free_bytes),
            "disk_reserved_bytes": report.diagnostics().map(|diagnostics| diagnostics.disk_reserved_bytes),
        })
    });
    let role = match member {
        Member { is_observer: true, .. } => "observer",
        Member { is_learner: true, .. } => "learner",
        _ => "voter",
    };

    json!({
        "id": hex(member.id), "name": short(member.name.as_bytes()), "zone": member.zone, "role": role,
        "client_urls": member.client_urls, "peer_urls": member.peer_urls,
        "state": state, "reason": reason, "status": status,
    })
}

/// Succeeds if the cluster has a quorum, and the console can reach it.
pub async fn ping(caller: &Caller, _: Nothing) -> Result<()> {
    let store = caller.cluster()?;
    let messages = store.messages();
    match tokio::time::timeout(
        CONNECT_TIMEOUT,
        messages.member_list(MemberListRequest { linearizable: true }),
    )
    .await
    {
        Ok(response) => Ok(response.map(drop)?),
        Err(_) => Err(Error::new(ErrorKind::Unavailable, "no majority of the members has responded")),
    }
}

/// Returns the members with their state, and the active alarms.
pub async fn status(caller: &Caller, _: Nothing) -> Result<Value> {
    let cluster = facts(caller).await?;
    let alarms = cluster.alarms();

    let alarms = alarms
        .iter()
        .map(|alarm| json!({ "member": hex(alarm.member_id), "kind": alarm.alarm().as_str_name() }));
    Ok(json!({
        "members": Value::from_iter(cluster.members.iter().map(describe)),
        "alarms": Value::from_iter(alarms),
    }))
}

#[derive(Deserialize)]
pub struct Activity {
    /// Needs the role `root`.
    with_clients: bool,
}

/// Returns the counters of each member that responds, and of its clients.
pub async fn activity(caller: &Caller, Activity { with_clients }: Activity) -> Result<Vec<Value>> {
    let mut activities = Vec::new();
    for (member, reached) in members(caller).await? {
        let Ok(Reached { client, endpoint, .. }) = reached else { continue };

        let counters = metrics::read(caller, &endpoint).await;
        // With a duration of zero, `top` returns the clients since the member's start.
        let top = if with_clients { client.top(&endpoint, Duration::ZERO).await.ok() } else { None };
        let clients = top.as_ref().map(|top| &top.clients[..top.clients.len().min(CLIENTS_MAX)]);
        activities.push(json!({ "member": hex(member.id), "counters": counters, "clients": clients }));
    }
    Ok(activities)
}

#[derive(Deserialize)]
#[serde(tag = "action", rename_all = "snake_case")]
pub enum Change {
    /// Adds a learner, so that a mistyped URL cannot cost the quorum.
    Add {
        peer_url: String,
    },
    Promote {
        id: String,
    },
    Remove {
        id: String,
    },
    MoveLeader {
        id: String,
    },
    Disarm,
}

pub async fn change(caller: &Caller, change: Change) -> Result<()> {
    let store = caller.cluster()?;
    let parse = |id: String| {
        u64::from_str_radix(&id, 16).map_err(|_| Error::invalid("member id must be hexadecimal"))
    };

    match change {
        Change::Add { peer_url } => {
            let is_learner = true;
            store.member_add(vec![peer_url], is_learner).await?;
        }
        Change::Promote { id } => drop(store.member_promote(parse(id)?).await?),
        Change::Remove { id } => drop(store.member_remove(parse(id)?).await?),
        Change::MoveLeader { id } => {
            let members = members(caller).await?;
            let Some(leader) = responding(&members).find(|reached| reached.status.leader == reached.id())
            else {
                let text = "console cannot reach the leader, open the leader's own console";
                return Err(Error::new(ErrorKind::FailedPrecondition, text));
            };
            leader.client.move_leader(&leader.endpoint, parse(id)?).await?;
        }
        Change::Disarm => {
            for alarm in store.alarms().await? {
                store.alarm_disarm(alarm).await?;
            }
        }
    }
    Ok(())
}

/// Returns the pieces of a backup from the voter with the highest applied index. In a tie, the member that embeds the
/// console is preferred.
pub async fn snapshot(
    caller: &Caller,
) -> Result<impl Stream<Item = folkmoot_client::Result<Bytes>> + Send + Unpin + use<>> {
    let members = members(caller).await?;
    let voters = responding(&members).filter(|reached| !reached.status.is_learner);
    let newest =
        voters.max_by_key(|reached| (reached.status.raft_applied_index, reached.endpoint == OWN_MEMBER));
    let newest = newest.ok_or_else(|| Error::new(ErrorKind::Unavailable, "no voter responds"))?;
    Ok(newest.client.snapshot(&newest.endpoint).await?)
}
