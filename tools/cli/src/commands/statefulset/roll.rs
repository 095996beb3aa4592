//! `statefulset roll`: probes the members, and replaces the pod that [`plan`] selects.
//!
//! The probes use the metrics port, which needs no credentials. So a rollout can also change TLS and authentication.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Instant;

use futures_util::future::join_all;

use super::kubernetes::{Kubernetes, Rollout};
use super::plan::{self, Health, Pod};
use super::{PAUSE, StateLog};
use crate::failure::Result;

const METRICS_PORT: u16 = 2381;

/// Time since which each pod has served in every round, by its uid.
type ServingSince = HashMap<String, Instant>;

/// Runs until the process ends.
pub async fn run(kubernetes: &Kubernetes, name: &str) -> Result<()> {
    let mut log = StateLog::default();
    let mut serving_since = ServingSince::new();
    loop {
        match round(kubernetes, name, &mut serving_since).await {
            Ok(state) => log.report(&state),
            Err(failure) => log.report(&format!("retrying: {}", failure.message())),
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Replaces at most one pod, and returns the line for the log.
async fn round(kubernetes: &Kubernetes, name: &str, serving_since: &mut ServingSince) -> Result<String> {
    // An early return leaves `serving_since` empty: a round without probes is no evidence that a pod has kept serving.
    let previous = std::mem::take(serving_since);
    let Rollout { mut pods, steady_after } = kubernetes.rollout(name).await?;
    if !pods.iter().any(|pod| pod.is_outdated) {
        return Ok("no pod is outdated".into());
    }

    let counts = join_all(pods.iter_mut().map(|pod| probe(kubernetes, pod))).await;
    let voters = voter_count(&pods, counts);

    for pod in pods.iter_mut().filter(|pod| pod.health == Health::Serving) {
        let since = previous.get(&pod.uid).copied().unwrap_or_else(Instant::now);
        serving_since.insert(pod.uid.clone(), since);
        if since.elapsed() >= steady_after {
            pod.health = Health::Steady;
        }
    }

    let Some(pod) = plan::next(&pods, voters) else {
        return Ok(format!(
            "waiting until the other voters have served for {steady_after:?}; voters={} outdated={} not-serving={}",
            voters.map_or("unknown".into(), |count| count.to_string()),
            plan::names(&pods, |pod| pod.is_outdated),
            plan::names(&pods, |pod| matches!(pod.health, Health::Down | Health::Unready)),
        ));
    };

    // An eviction respects the PodDisruptionBudget, so a node drain cannot stop another pod at the same moment. With an
    // unready pod, the budget already blocks drains. It would also block the eviction, even if that pod is no voter and
    // waits for this rollout, so the pod is deleted instead.
    if pods.iter().all(|pod| pod.is_ready) {
        kubernetes.evict(pod).await?;
    } else {
        kubernetes.delete(pod).await?;
    }
    Ok(format!("replacing an outdated pod; name={}", pod.name))
}

/// Returns the number of voters from the count that each pod has reported.
fn voter_count(pods: &[Pod], counts: Vec<Option<usize>>) -> Option<usize> {
    // A member that serves has the current member table. Among several counts, the largest is the safe one.
    let serving = pods.iter().zip(&counts).filter(|(pod, _)| pod.health == Health::Serving);
    let of_serving = serving.filter_map(|(_, count)| *count).max();
    of_serving.or_else(|| counts.into_iter().flatten().max())
}

/// Sets the health of a pod whose member responds, and returns the number of voters that it reports. Returns `None`,
/// and leaves the health unchanged, if its metrics cannot be read.
async fn probe(kubernetes: &Kubernetes, pod: &mut Pod) -> Option<usize> {
    let address = SocketAddr::new(pod.address?, METRICS_PORT);
    let (_, metrics) = kubernetes.fetch(&format!("http://{address}/metrics")).await.ok()?;
    let metrics = String::from_utf8_lossy(&metrics);
    let voters = metrics.lines().find_map(|line| line.strip_prefix("folkmoot_voters ")?.parse().ok())?;

    let response = kubernetes.fetch(&format!("http://{address}/readyz")).await;
    let serves = pod.is_ready && response.is_ok_and(|(status, _)| status.is_success());
    pod.health = if serves { Health::Serving } else { Health::Unready };
    Some(voters)
}
