//! The problems of the cluster and its applications, as `folkmoot-oncall` finds them, and their dismissal.

use std::time::Duration;

use folkmoot_client::unstable::CATALOG_PREFIX;
use folkmoot_oncall::problems::{Coverage, Problem, ProblemKind, Severity, StoreScan, merge, with_cluster};
use folkmoot_oncall::{Scope, Subject, notes};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::caller::Caller;
use crate::error::{Error, Result};
use crate::key::Range;
use crate::large_registry::SCAN_TIMEOUT;
use crate::scan::Readable;

const PROBLEMS_MAX: usize = 2000;
/// Least time for the environments, after a large registry outside them has been read.
const ENVIRONMENTS_TIME_MIN: Duration = Duration::from_secs(3);
/// Together with that and [`SCAN_TIMEOUT`], this stays below the timeout of a call.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(6);

#[derive(Deserialize)]
pub struct List {
    prefix: String,
    #[serde(default)]
    without_services: bool,
    #[serde(default)]
    readable: Readable,
}

#[derive(Serialize)]
pub struct Problems {
    problems: Vec<Problem>,
    omitted: usize,
    /// Whether the next call continues the first read of a large registry.
    is_loading: bool,
}

/// Returns the problems of the subjects whose keys lie below a prefix, the most urgent first. So the page of one
/// service does not read all the others. Outside environments, the whole list includes those of all environments.
pub async fn list(caller: &Caller, List { prefix, without_services, readable }: List) -> Result<Problems> {
    // The index holds the names of the recipes and the notes of operators, of which some apply to all subjects.
    let mut ranges = readable.within(CATALOG_PREFIX.as_bytes());
    ranges.extend(readable.within(prefix.as_bytes()));
    let scope = Scope::from_ranges(Range::union(ranges).iter().map(Range::keys));

    let is_whole_list = prefix.is_empty() && !without_services;
    let coverage = if is_whole_list { Coverage::All } else { Coverage::Own };

    let store = caller.store()?;
    let mut is_loading = false;
    let applications = async {
        let deadline = Instant::now() + SCAN_TIMEOUT;
        let scan = |coverage| StoreScan::new(store.clone(), scope.clone(), coverage);
        if without_services {
            return scan(coverage).only_services(Vec::new()).problems_until(deadline).await;
        }
        let Some((own, services)) = caller.shared.large_registry.scan(&store, &scope).await? else {
            return scan(coverage).problems_until(deadline).await;
        };

        is_loading = services.is_reading();
        drop(services);
        if !is_whole_list || store.environment().is_some() {
            return Ok(own);
        }
        let deadline = deadline.max(Instant::now() + ENVIRONMENTS_TIME_MIN);
        let others = scan(Coverage::Environments).problems_until(deadline).await?;
        Ok(merge(own.iter().chain(&others)))
    };

    let mut problems = if is_whole_list {
        let query_members = async { super::cluster::facts(caller).await.map_err(|error| error.message) };
        with_cluster(&store, Instant::now() + CLUSTER_TIMEOUT, query_members, Box::pin(applications)).await?
    } else {
        applications.await?
    };

    let omitted = problems.len().saturating_sub(PROBLEMS_MAX);
    problems.truncate(PROBLEMS_MAX);
    Ok(Problems { problems, omitted, is_loading })
}

#[derive(Deserialize)]
pub struct Change {
    action: Action,
    kind: String,
    severity: Option<Severity>,
    subject: Subject,
    revision: i64,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Action {
    Dismiss,
    Restore,
}

/// Dismisses or restores a problem that the user has seen.
pub async fn change(caller: &Caller, change: Change) -> Result<()> {
    let Change { action, kind, severity, subject, revision } = change;
    let kind = ProblemKind::from_name(&kind);
    let kind = kind.ok_or_else(|| Error::invalid("unknown kind of problem, reload the page"))?;
    let severity = severity.unwrap_or(kind.severity());
    // The key of the note depends on neither the start nor the cause, so they stay empty.
    let problem = Problem { severity, ..Problem::new(kind, subject, revision, None, "") };

    let store = caller.store()?;
    match action {
        Action::Dismiss => notes::dismiss(&store, &problem).await?,
        Action::Restore => notes::restore(&store, &problem).await?,
    }
    Ok(())
}
