//! The parts of the HTTP API that differ with `--on-demand`.

use http::StatusCode;
use serde_json::{Value, json};

use crate::catalog::{Hold, Namespace};
use crate::error::{Error, Result};
use crate::limits::Account;

const NO_LISTS: &str = "an agent with --on-demand does not list all services or nodes, name a service or use an agent without the flag";

/// Waits until the service of a request is in the view, and keeps it there. Refuses a request for all services.
pub async fn hold(namespace: &Namespace, service: Option<&str>, account: &Account) -> Result<Option<Hold>> {
    if namespace.demand.is_none() {
        return Ok(None);
    }
    let name = service.ok_or_else(|| Error::new(StatusCode::NOT_IMPLEMENTED, NO_LISTS))?;

    let tenant = account.tenant();
    let hold = namespace.hold(name, |demand| demand.queue(tenant, "http", name));
    let hold =
        hold.ok_or_else(|| Error::invalid("invalid service name, use at most 255 bytes and no slash"))?;
    if !namespace.wait_for_read(&hold).await {
        return Err(namespace.unread(name));
    }
    Ok(Some(hold))
}

/// Returns the body of `/followed`.
pub fn describe(namespace: &Namespace) -> Result<Value> {
    let view = namespace.view.borrow();
    if !view.is_on_demand {
        return Err(Error::not_found("this agent follows all services, see /v1/catalog/services"));
    }

    let rows = view.followed.iter().map(|(name, followed)| {
        let is_stale = view.stale_since_for(Some(name)).is_some();
        json!({
            "name": name,
            "instances": followed.is_read.then(|| view.service(name).map_or(0, |service| service.entries.len())),
            "watches": Vec::from_iter(followed.sources.keys()),
            "partial": followed.is_partial(),
            "stale_seconds": is_stale.then(|| view.age(Some(name)).as_secs()),
            "error": followed.failure.as_deref().or(is_stale.then_some("not connected to the store")),
        })
    });
    Ok(rows.collect())
}
