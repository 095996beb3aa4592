//! Joins the problems of the cluster, which its members report in their status, with those of the applications.

use std::time::Duration;

use folkmoot_client::{Client, Error, ErrorKind, Result};
use folkmoot_diagnosis::{Check, Cluster};
use folkmoot_proto::etcdserverpb::StatusResponse;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, timeout_at};

use super::{Problem, ProblemKind};

/// Time for the other endpoints to respond, after a member without a Raft leader has.
const SECOND_OPINION_TIME: Duration = Duration::from_millis(500);

/// Returns the whole list: the problems of the cluster, and then those that `applications` finds.
///
/// `query_members` runs only on etcd, whose members don't check each other. `deadline` applies to the cluster's part.
///
/// # Errors
/// `applications` fails for another reason than an outage, such as a rejected login.
pub async fn with_cluster(
    client: &Client,
    deadline: Instant,
    query_members: impl Future<Output = std::result::Result<Cluster, String>>,
    applications: impl Future<Output = Result<Vec<Problem>>>,
) -> Result<Vec<Problem>> {
    let outcome = timeout_at(deadline, of_cluster(client, query_members)).await;
    let outcome = outcome.unwrap_or_else(|_| Err("no response in time".to_owned()));
    let mut list = outcome
        .unwrap_or_else(|reason| vec![Problem::unchecked(format!("Cannot check the cluster: {reason}"))]);

    if list.iter().any(|problem| problem.kind == ProblemKind::Cluster(Check::NoQuorum)) {
        list.push(Problem::unchecked("Cannot check the applications through a member that has no quorum."));
    } else {
        list.extend(or_unchecked("Cannot check the applications", applications.await)?);
    }
    Ok(list)
}

/// Turns an outage of the store into a problem whose cause begins with `effect`.
///
/// # Errors
/// Passes all other errors on.
pub fn or_unchecked(effect: &str, outcome: Result<Vec<Problem>>) -> Result<Vec<Problem>> {
    use ErrorKind::{Ambiguous, DeadlineExceeded, StaleRead, Unavailable};
    match outcome {
        Err(error) if matches!(error.kind(), Ambiguous | DeadlineExceeded | StaleRead | Unavailable) => {
            Ok(vec![Problem::unchecked(format!("{effect}: {}", error.message()))])
        }
        outcome => outcome,
    }
}

async fn of_cluster(
    client: &Client,
    query_members: impl Future<Output = std::result::Result<Cluster, String>>,
) -> std::result::Result<Vec<Problem>, String> {
    let status = match best_status(client).await {
        // Some versions of etcd show their status only to root.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            return Err("this user may not read its status; log in as a user with the role root".to_owned());
        }
        status => status.map_err(|error| error.message().to_owned())?,
    };
    if let Some(diagnostics) = status.diagnostics {
        return Ok(diagnostics.problems.iter().map(Problem::of_cluster).collect());
    }

    let cluster = query_members.await?;
    let mut list = Vec::from_iter(cluster.untracked_problems().iter().map(Problem::of_cluster));
    for member in &cluster.members {
        if member.is_unknown
            && let Err(reason) = member.status()
        {
            list.push(Problem::unchecked(format!("Cannot check the member {}: {reason}", member.label())));
        }
    }
    Ok(list)
}

/// Returns the first status of a member that has a Raft leader, or else any. An isolated member blames all others.
async fn best_status(client: &Client) -> Result<StatusResponse> {
    let mut requests = FuturesUnordered::new();
    for endpoint in client.endpoints()? {
        requests.push(async move { client.messages().status_with_real_version(&endpoint).await });
    }

    let mut failure = Error::new(ErrorKind::Unavailable, "no endpoint is known");
    let mut best = loop {
        match requests.next().await {
            Some(Ok(status)) => break status,
            Some(Err(error)) if error.kind() == ErrorKind::PermissionDenied => return Err(error),
            Some(Err(error)) => failure = error,
            None => return Err(failure),
        }
    };

    let deadline = Instant::now() + SECOND_OPINION_TIME;
    while best.leader == 0
        && let Ok(Some(response)) = timeout_at(deadline, requests.next()).await
    {
        best = response.unwrap_or(best);
    }
    Ok(best)
}
