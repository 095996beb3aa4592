//! The part of a running member in `--initial-cluster-state auto`. [`auto`] makes the decisions.

use std::collections::BTreeSet;
use std::time::Duration;

use folkmoot_core::auth::Caller;
use folkmoot_core::cluster::Member;
use folkmoot_core::cluster::auto::{self, Change};
use folkmoot_core::codec::cluster::{member_add, member_promote, member_remove};
use folkmoot_peer::{PeerTls, fetch_cluster};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use crate::config::{InitialCluster, identity};
use crate::member::NodeHandle;

/// Pause between two checks of a member, and between two requests for a promotion.
const PAUSE: Duration = Duration::from_millis(500);
/// Timeout for each URL.
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);

/// Replaces the initial members that come back without data. Runs until its runtime stops.
pub async fn replace_lost_members(node: NodeHandle, tls: PeerTls) {
    let new_cluster = match node.settings().new_cluster() {
        Ok(new_cluster) => new_cluster,
        Err(error) => {
            tracing::warn!(%error, "this member will not replace lost members");
            return;
        }
    };

    let mut watched = BTreeSet::from([new_cluster.identity.member_id]);
    let mut tasks = FuturesUnordered::new();
    loop {
        for initial in new_cluster.members.iter().cloned().chain(listed_voters(&node)) {
            if watched.insert(initial.id) {
                tasks.push(keep_replacing(&node, &tls, initial));
            }
        }
        tokio::select! {
            Some(()) = tasks.next() => {}
            () = tokio::time::sleep(PAUSE) => {}
        }
    }
}

/// Returns the voters of the cluster file, which may have grown since the start.
fn listed_voters(node: &NodeHandle) -> Vec<Member> {
    let listed = node.counters().next_start.listed_voters.lock().clone();
    let Some(Ok(cluster)) = listed.as_deref().map(InitialCluster::parse) else { return Vec::new() };
    identity::initial_members(&cluster, &node.settings().config.initial_cluster_token)
}

/// Replaces the member at the URLs of `initial` each time that it comes back without data; never returns. Logs a
/// repeated failure or bar only once.
async fn keep_replacing(node: &NodeHandle, tls: &PeerTls, initial: Member) {
    let mut last_failure = None;
    let mut last_barred = None;
    loop {
        tokio::time::sleep(PAUSE).await;
        let Some(change) = next_change(node, tls, &initial).await else { continue };
        if let Change::Add(member) = &change
            && is_barred(node, member)
        {
            if last_barred != Some(member.id) {
                tracing::warn!(
                    "a member that an operator removed waits to join: stop it, or admit it with \
                     `folkmoot member add {} --peer-urls {} --learner`",
                    initial.name,
                    initial.peer_urls.join(",")
                );
            }
            last_barred = Some(member.id);
            continue;
        }

        let command = match &change {
            Change::Remove(id) => member_remove(*id),
            Change::Add(member) => member_add(member),
        };

        let failure = node.propose(&Caller::Member, command).await.err();
        match &failure {
            None => log_done(&initial.name, &change),
            // Another member may have been faster.
            Some(error) if failure != last_failure => {
                tracing::info!(name = initial.name, ?error, "step of a replacement failed, checking again");
            }
            // This failure is already logged.
            Some(_) => {}
        }
        last_failure = failure;
    }
}

fn log_done(name: &str, change: &Change) {
    match change {
        Change::Remove(id) => {
            tracing::warn!(name, "member-id" = %id, "removed a member that has lost its data")
        }
        Change::Add(member) => {
            tracing::warn!(name, "member-id" = %member.id, "added an empty member as a learner")
        }
    }
}

/// Returns whether an operator has removed a member at these URLs, so that only an operator may add one there. Call it
/// after reading the member table: a removal in between would otherwise leave a place without its bar.
fn is_barred(node: &NodeHandle, member: &Member) -> bool {
    node.status().barred_urls().iter().any(|url| member.peer_urls.contains(url))
}

/// Returns the next step in replacing the member at the URLs of `initial`. Returns `None` if no step is due, that
/// member is connected, there is no leader, or a query fails.
async fn next_change(node: &NodeHandle, tls: &PeerTls, initial: &Member) -> Option<Change> {
    let listed_id = auto::member_at(&node.status().members(), initial).map(|member| member.id);
    if node.status().leader().is_none() || listed_id.is_some_and(|id| node.peers().connected(id).is_some()) {
        return None;
    }

    // A stale table could list a member that has moved to other URLs.
    node.read_index().await.ok()?;
    let members = node.status().members();
    let standing = fetch_cluster(tls, &initial.peer_urls, FETCH_TIMEOUT).await.ok()?.standing;
    auto::replace(&members, initial, standing)
}

/// Requests the promotion of this member until it is no longer a learner.
pub async fn become_voter(node: &NodeHandle) {
    while auto::wants_promotion(&node.status().members(), node.member_id()) {
        if let Err(error) = node.propose(&Caller::Member, member_promote(node.member_id())).await {
            tracing::info!(?error, "this learner is not promoted yet, retrying");
            tokio::time::sleep(PAUSE).await;
        }
    }
}
