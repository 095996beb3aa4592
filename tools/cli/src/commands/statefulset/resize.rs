//! `statefulset resize`: changes the member table before Kubernetes changes the number of pods.
//!
//! A pod that stops afterwards is no voter any more. The leader checks each change for its quorum.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use folkmoot_proto::etcdserverpb::{Member, MemberAddRequest, MemberListRequest, MemberRemoveRequest};

use super::kubernetes::Kubernetes;
use super::{PAUSE, StateLog};
use crate::context::Context;
use crate::failure::{Failure, Result};
use crate::output::note;

/// Annotation of the StatefulSet with its `--initial-cluster`. Unlike `replicas`, `kubectl scale` does not change it.
const CLUSTER_ANNOTATION: &str = "folkmoot/cluster";
/// Time for all attempts. It is below Helm's timeout, so that no member is removed after the upgrade has failed.
const TIMEOUT: Duration = Duration::from_secs(90);

/// Peer URLs by the name of their pod.
type Peers<'a> = BTreeMap<&'a str, &'a str>;

/// Changes the members to those of `initial_cluster`. Without a change it needs no quorum, so that an upgrade can fix a
/// cluster.
pub async fn run(
    context: &Context,
    kubernetes: &Kubernetes,
    name: &str,
    initial_cluster: &str,
    keep_voters: bool,
) -> Result<()> {
    let wanted = parse(initial_cluster)?;
    let start = Instant::now();
    let mut log = StateLog::default();
    loop {
        match attempt(context, kubernetes, name, &wanted, keep_voters).await {
            Err(failure) if !failure.is_usage() && start.elapsed() < TIMEOUT => {
                log.report(&format!("retrying: {}", failure.message()));
            }
            result => return result,
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Removes and adds members until they match `wanted`. Skips the changes that an earlier attempt has made.
async fn attempt(
    context: &Context,
    kubernetes: &Kubernetes,
    name: &str,
    wanted: &Peers<'_>,
    keep_voters: bool,
) -> Result<()> {
    // Argo CD also runs this hook before the installation.
    let Some(set) = kubernetes.statefulset(name).await? else {
        return check_claims(kubernetes, name, wanted.len() as u64).await;
    };

    let annotation = &set["metadata"]["annotations"][CLUSTER_ANNOTATION];
    let installed = parse(annotation.as_str().unwrap_or_default())?;
    if installed == *wanted {
        return Ok(());
    }
    // Members change only at the end of the list, so the shorter list must be the beginning of the longer one.
    if installed.iter().zip(wanted).any(|(old, new)| old != new) {
        return Err(Failure::usage(
            "names and URLs of members cannot change: keep clusterDomain, or restore into a new installation",
        ));
    }

    let cluster = context.store().await?.messages();
    let members = cluster.member_list(MemberListRequest { linearizable: true }).await?.members;

    let mut surplus = installed.values().skip(wanted.len()).filter_map(|url| member_at(&members, url));
    // Learners do not count for the quorum. So a growth whose pods never started can be undone with a member down.
    if surplus.any(|member| !member.is_learner) {
        if keep_voters {
            return Err(Failure::usage(format!(
                "a rollback removes no voter and deletes no volume of one: roll back to the revision that grew the \
                 cluster, then upgrade to the earlier values with --set replicas={}",
                installed.len()
            )));
        }

        // Without this check, a shrink could stop halfway, or leave a cluster that can spare no voter.
        for (pod, url) in installed.iter().take(wanted.len()) {
            check_voter(context, member_at(&members, url)).await.map_err(|failure| {
                Failure::new(format!(
                    "a member that stays does not serve, fix it first: {}; name={pod}",
                    failure.message()
                ))
            })?;
        }
    }

    for (pod, url) in installed.iter().skip(wanted.len()).rev() {
        if let Some(member) = member_at(&members, url) {
            cluster.member_remove(MemberRemoveRequest { id: member.id }).await?;
        }
        // A later pod of this name could not start on the data of a removed member.
        kubernetes.delete_claim(pod).await?;
        note(&format!("removed a member and its volume claim; name={pod}"));
    }

    // After an earlier shrink, the members admit no pod at these URLs by themselves.
    for (pod, url) in wanted.iter().skip(installed.len()) {
        if member_at(&members, url).is_none() {
            let peer_urls = vec![(*url).to_owned()];
            cluster.member_add(MemberAddRequest { peer_urls, is_learner: true, is_observer: false }).await?;
            note(&format!("added a learner; name={pod}"));
        }
    }
    Ok(())
}

/// Fails if the volume claims of an earlier installation need more than `replicas` pods. Volumes outlive their
/// StatefulSet, and their members still count for the quorum.
async fn check_claims(kubernetes: &Kubernetes, name: &str, replicas: u64) -> Result<()> {
    let needed = kubernetes.pods_for_claims(name, replicas).await?;
    if needed > replicas {
        return Err(Failure::usage(format!(
            "volumes of a larger cluster remain: install with at least {needed} replicas, and shrink afterwards"
        )));
    }
    Ok(())
}

/// Checks that `member` is a voter that answers a linearizable request.
async fn check_voter(context: &Context, member: Option<&Member>) -> Result<()> {
    let url = match member {
        Some(member) if !member.is_learner => member.client_urls.first(),
        _ => None,
    };
    let url = url.ok_or_else(|| Failure::new("it is no voter"))?;

    let client = context.member(url).await?;
    client.messages().member_list(MemberListRequest { linearizable: true }).await?;
    Ok(())
}

fn member_at<'a>(members: &'a [Member], url: &str) -> Option<&'a Member> {
    members.iter().find(|member| member.peer_urls.iter().any(|known| known == url))
}

fn parse(text: &str) -> Result<Peers<'_>> {
    let peers: Option<_> = text.split(',').map(|pair| pair.split_once('=')).collect();
    peers.ok_or_else(|| {
        Failure::usage(format!(
            "expected NAME=URL,... in --initial-cluster and in the annotation {CLUSTER_ANNOTATION}; value={text:?}"
        ))
    })
}
