//! The page of one service, and the map of all, as `folkmoot-oncall` finds them.

use folkmoot_oncall::service::{self, HealthHistory, ServiceMap, Summary};
use folkmoot_oncall::timeline::{self, Query};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{jobs, now_ms};
use crate::caller::Caller;
use crate::error::Result;
use crate::large_registry::SCAN_TIMEOUT;
use crate::scan::Readable;

const MS_PER_HOUR: i64 = 3_600_000;
const RELEASES_MAX: usize = 200;
/// A gateway may call more services than a page can show.
const NEIGHBOURS_MAX: usize = 1000;

#[derive(Deserialize)]
pub struct Get {
    namespace: String,
    service: String,
    #[serde(default)]
    readable: Readable,
}

/// Returns all that belongs to a service, except its instances.
pub async fn get(caller: &Caller, Get { namespace, service, readable }: Get) -> Result<Value> {
    let service = service::named(&namespace, &service)?;
    let deadline = Instant::now() + SCAN_TIMEOUT;
    let Summary { mut parts, problems, jobs, elections, mut callers, mut callees } =
        Summary::read(&caller.store()?, &readable.scope(), &service, deadline).await?;

    if callers.len().max(callees.len()) > NEIGHBOURS_MAX {
        parts.gaps.push(format!("Only the first {NEIGHBOURS_MAX} callers and callees are shown."));
        callers.truncate(NEIGHBOURS_MAX);
        callees.truncate(NEIGHBOURS_MAX);
    }
    let jobs = Vec::from_iter(
        jobs.into_iter().map(|(name, job)| json!({ "name": name, "state": jobs::describe(job) })),
    );
    Ok(json!({
        "subjects": parts.subjects(&[service]), "problems": problems, "jobs": jobs, "elections": elections,
        "callers": callers, "callees": callees, "gaps": parts.gaps,
    }))
}

#[derive(Deserialize)]
pub struct History {
    namespace: String,
    service: String,
    hours: u16,
    /// The configurations whose releases are marked.
    configs: Vec<String>,
    #[serde(default)]
    readable: Readable,
}

/// Returns the health of a service's instances over time, and its releases. The `health` is null on etcd.
pub async fn history(
    caller: &Caller,
    History { namespace, service, hours, configs, readable }: History,
) -> Result<Value> {
    let store = caller.store()?;
    let service = service::named(&namespace, &service)?;
    let now_ms = now_ms();
    let since_ms = now_ms - i64::from(hours) * MS_PER_HOUR;

    let health = match HealthHistory::read(&store, &service, since_ms, now_ms).await {
        Err(error) if error.is_unsupported_by_store() => {
            return Ok(json!({ "health": null, "releases": [] }));
        }
        health => health?,
    };
    let mut releases = Vec::new();
    if !configs.is_empty() {
        let selectors = configs.iter().map(|name| format!("config:{name}")).collect();
        let query = Query { since_ms, selectors, limit: RELEASES_MAX };
        releases =
            timeline::read_matching(&store, &readable.scope(), &query, |event| event.kind.is_release())
                .await?
                .events;
    }
    Ok(json!({ "health": health, "releases": releases }))
}

#[derive(Deserialize)]
pub struct Map {
    #[serde(default)]
    readable: Readable,
}

pub async fn map(caller: &Caller, Map { readable }: Map) -> Result<ServiceMap> {
    Ok(ServiceMap::read(&caller.store()?, &readable.scope(), Instant::now() + SCAN_TIMEOUT).await?)
}
