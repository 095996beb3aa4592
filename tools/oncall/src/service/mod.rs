//! One service with all that belongs to it, and the map of all services.
//!
//! Nothing is stored for this except the callees in each instance's record.
//!
//! Retiring a service deletes nothing that a process uses.

mod health_history;
mod map;
mod parts;
mod retirement;

use folkmoot_client::recipes::registry::{Health, Instance};
use folkmoot_client::unstable::CATALOG_PREFIX;
use folkmoot_client::unstable::decode::{ElectionRecord, Process};
use folkmoot_client::unstable::jobs::JobStatus;
use folkmoot_client::unstable::registry::HealthCounts;
use folkmoot_client::{Client, Error, Result};
use futures_util::{StreamExt as _, stream};
use serde::Serialize;
use tokio::time::Instant;

pub use self::health_history::{HealthHistory, Sample};
pub use self::map::{Call, Node, ServiceMap};
use self::parts::CONCURRENT_READS;
pub use self::parts::Parts;
pub use self::retirement::{Removal, Retirement};
use crate::problem::one_short_line;
use crate::problems::{Coverage, Problem, ProblemKind, StoreScan};
use crate::scope::Scope;
use crate::search::attempt;
use crate::subject::{Subject, SubjectKind};

/// The state of one service.
#[derive(Debug)]
pub struct Summary {
    /// What belongs to it. Its gaps include those of the other fields.
    pub parts: Parts,
    /// The problems of the service and of its parts, the most urgent first.
    pub problems: Vec<Problem>,
    /// Its jobs, each with only its last run.
    pub jobs: Vec<(String, JobStatus)>,
    /// Its elections.
    pub elections: Vec<Election>,
    /// The services that call it.
    pub callers: Vec<Node>,
    /// The services that it calls.
    pub callees: Vec<Node>,
}

/// An election and its leader.
#[derive(Debug, Serialize)]
pub struct Election {
    /// Its name.
    pub name: String,
    /// The leader's process, or else the value that it has proclaimed; `None` without a leader.
    pub leader: Option<String>,
}

/// Returns the service that people mean by `NAME` or `NAMESPACE/NAME`.
///
/// # Errors
/// `InvalidArgument` if the name would select other keys than those of one service.
pub fn named(default_namespace: &str, text: &str) -> Result<Subject> {
    let (namespace, name) = text.split_once('/').unwrap_or((default_namespace, text));
    let is_segment = |part: &str| !part.is_empty() && !part.contains('/');
    if !is_segment(namespace) || !is_segment(name) {
        let text = "expected a service such as orders or west/orders";
        return Err(Error::invalid(format!("{text} namespace={namespace:?} service={name:?}")));
    }
    if Subject::namespace_of_hosts(namespace).is_some() {
        return Err(Error::invalid(format!(
            "this namespace has hosts and no services namespace={namespace:?}"
        )));
    }
    Ok(Subject::service(namespace, name))
}

/// Counts a healthy instance with the weight 0 as drained, because it gets no calls.
fn health_for_callers(instance: &Instance) -> Health {
    match instance.health {
        Health::Up | Health::Degraded if !instance.takes_calls() => Health::Draining,
        health => health,
    }
}

impl Summary {
    /// Reads the keys in `scope` until `deadline`.
    ///
    /// # Errors
    /// Fails only if the store is unreachable, or rejects the login.
    pub async fn read(client: &Client, scope: &Scope, service: &Subject, deadline: Instant) -> Result<Self> {
        let own = async {
            let mut parts = Parts::find(client, scope, service, deadline).await?;
            let mut jobs = Vec::new();
            let mut elections = Vec::new();
            let subjects = parts.subjects(std::slice::from_ref(service));
            let (problems, of_jobs, of_elections) = tokio::try_join!(
                Box::pin(problems_of(client, scope, &subjects, deadline)),
                attempt("Jobs", deadline, read_jobs(client, parts.names(SubjectKind::Job), &mut jobs)),
                attempt(
                    "Leaders",
                    deadline,
                    read_elections(client, parts.names(SubjectKind::Election), &mut elections)
                ),
            )?;
            parts.gaps.extend(of_jobs.into_iter().chain(of_elections));
            Ok::<_, Error>(Self {
                parts,
                problems,
                jobs,
                elections,
                callers: Vec::new(),
                callees: Vec::new(),
            })
        };

        let (mut summary, map) = tokio::try_join!(Box::pin(own), ServiceMap::read(client, scope, deadline))?;
        summary.callers = map.callers_of(service);
        summary.callees = map.callees_of(service);
        summary.parts.gaps.extend(map.gaps);
        if !scope.covers("") {
            summary
                .parts
                .gaps
                .push("Settings, jobs and problems that you may not read are left out.".to_owned());
        }
        Ok(summary)
    }

    /// Returns whether the store knows nothing of the service.
    pub fn is_empty(&self) -> bool {
        let Parts { health, configs, recipes, .. } = &self.parts;
        let has_parts = *health != HealthCounts::default() || !configs.is_empty() || !recipes.is_empty();
        let has_problems = self.problems.iter().any(|problem| problem.kind != ProblemKind::Unchecked);
        !has_parts && !has_problems && self.callers.is_empty()
    }
}

/// Scans only the keys of these subjects, and the index with their notes.
async fn problems_of(
    client: &Client,
    scope: &Scope,
    subjects: &[Subject],
    deadline: Instant,
) -> Result<Vec<Problem>> {
    let prefixes = subjects.iter().filter_map(Subject::prefix).chain([CATALOG_PREFIX.to_owned()]);
    let scope = Scope::from_ranges(prefixes.flat_map(|prefix| scope.within(&prefix)));

    let mut problems = StoreScan::new(client.clone(), scope, Coverage::Own).problems_until(deadline).await?;
    let effects =
        Vec::from_iter(problems.iter_mut().flat_map(|problem| std::mem::take(&mut problem.effects)));
    problems.extend(effects);
    problems.retain(|problem| problem.kind == ProblemKind::Unchecked || subjects.contains(&problem.subject));
    Ok(problems)
}

async fn read_jobs(client: &Client, names: Vec<String>, found: &mut Vec<(String, JobStatus)>) -> Result<()> {
    let read = |name: String| async move { (client.job_status(&name).await, name) };
    let mut jobs = stream::iter(names).map(read).buffered(CONCURRENT_READS);

    // One damaged job doesn't hide the others.
    let mut outcome = Ok(());
    while let Some((status, name)) = jobs.next().await {
        match status {
            Ok(Some(mut status)) => {
                status.runs.truncate(1);
                found.push((name, status));
            }
            other => outcome = outcome.and(other.map(drop)),
        }
    }
    outcome
}

async fn read_elections(client: &Client, names: Vec<String>, found: &mut Vec<Election>) -> Result<()> {
    for name in names {
        let leader = match client.leader(&name).await? {
            Some(leader) => {
                let record = client.get(format!("{CATALOG_PREFIX}{name}/election")).await?;
                let process = record.first().and_then(|record| ElectionRecord::parse(&record.value).process);
                let proclaimed = || one_short_line(&String::from_utf8_lossy(&leader.value));
                Some(process.as_ref().map_or_else(proclaimed, Process::to_string))
            }
            None => None,
        };
        found.push(Election { name, leader });
    }
    Ok(())
}
