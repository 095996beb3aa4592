//! The timeline, as `folkmoot-oncall` derives it.

use std::collections::VecDeque;

use folkmoot_client::unstable::decode::Process;
use folkmoot_oncall::timeline::{self, Event, Query};
use serde::{Deserialize, Serialize};

use super::now_ms;
use crate::caller::Caller;
use crate::error::Result;
use crate::scan::Readable;
use crate::timeline::{Row, Rows, View};

const MS_PER_SECOND: i64 = 1000;
const RELEASES_MAX: usize = 200;

#[derive(Deserialize)]
pub struct List {
    /// Length of the period. It ends now by default, because a browser's clock may be wrong.
    seconds: u32,
    /// The bounds of a fixed period, in milliseconds since 1970.
    since_ms: Option<i64>,
    until_ms: Option<i64>,
    /// Whether the releases of all configurations join the events of the selected subject.
    #[serde(default)]
    with_releases: bool,
    selector: Option<String>,
    /// Further selectors, for the page of a service.
    #[serde(default)]
    also: Vec<String>,
    /// Only the events of this instance.
    instance: Option<String>,
    #[serde(flatten)]
    view: View,
    #[serde(default)]
    readable: Readable,
}

#[derive(Serialize)]
pub struct Events {
    events: Vec<Row>,
    omitted: usize,
    gap: Option<String>,
    until_ms: i64,
}

/// Returns whether an event names the instance, or one of its registrations or processes.
fn is_about(event: &Event, id: &str) -> bool {
    let Some(named) = &event.instance else { return false };
    // The id of a registration may be an address, which looks like a process.
    let process = Process::parse(named.as_bytes()).filter(|_| !event.subject.kind.has_namespace());
    named == id
        || event.registered_by.as_deref() == Some(id)
        || process.is_some_and(|process| process.instance == id)
}

/// Returns the newest events of a period, the oldest of them first.
pub async fn list(caller: &Caller, list: List) -> Result<Events> {
    let List { seconds, since_ms, until_ms, with_releases, selector, also, instance, view, readable } = list;
    let (store, scope) = (caller.store()?, readable.scope());
    let end_ms = until_ms.unwrap_or_else(now_ms);
    let since_ms = since_ms.unwrap_or(end_ms.saturating_sub(i64::from(seconds) * MS_PER_SECOND));
    let is_in_period = |event: &Event| until_ms.is_none() || event.time_ms <= until_ms;

    let mut releases = VecDeque::<Event>::new();
    if let Some(selector) = selector.as_ref().filter(|_| with_releases) {
        let query = Query { since_ms, selectors: vec!["config:".to_owned()], limit: RELEASES_MAX };
        let is_wanted = |event: &Event| {
            event.kind.is_release() && is_in_period(event) && !event.subject.is_selected_by(selector)
        };
        releases = timeline::read_matching(&store, &scope, &query, is_wanted).await?.events.into();
    }

    let mut rows = Rows::new(view);
    let add = |event: &Event| {
        let earlier = releases.partition_point(|release| release.time_ms <= event.time_ms);
        releases.drain(..earlier).for_each(|release| rows.push(&release));
        if is_in_period(event) && instance.as_ref().is_none_or(|id| is_about(event, id)) {
            rows.push(event);
        }
    };
    let selectors = selector.into_iter().chain(also).collect();
    let gap = timeline::for_each(&store, &scope, &Query { since_ms, selectors, limit: 0 }, add).await?;
    releases.iter().for_each(|release| rows.push(release));

    let (events, omitted) = rows.finish();
    Ok(Events { events, omitted, gap, until_ms: end_ms })
}
