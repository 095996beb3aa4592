//! The timeline, as `folkmoot-oncall` derives it.

use folkmoot_client::recipes::decode::Process;
use folkmoot_oncall::timeline::{self, Event, Query};
use serde::{Deserialize, Serialize};

use super::now_ms;
use crate::caller::Caller;
use crate::error::Result;
use crate::scan::Readable;
use crate::timeline::{Row, Rows, View};

const MS_PER_SECOND: i64 = 1000;

#[derive(Deserialize)]
pub struct List {
    /// Length of the period that ends now. The clock of a browser may be wrong, so it sends no time.
    seconds: u32,
    selector: Option<String>,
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
pub async fn list(
    caller: &Caller,
    List { seconds, selector, instance, view, readable }: List,
) -> Result<Events> {
    let since_ms = now_ms() - i64::from(seconds) * MS_PER_SECOND;
    let query = Query { since_ms, selector, limit: 0 };

    let mut rows = Rows::new(view);
    let add = |event: &Event| {
        if instance.as_ref().is_none_or(|id| is_about(event, id)) {
            rows.push(event);
        }
    };
    let gap = timeline::for_each(&caller.store()?, &readable.scope(), &query, add).await?;

    let (events, omitted) = rows.finish();
    Ok(Events { events, omitted, gap })
}
