//! The timeline, as `folkmoot-oncall` derives it.

use folkmoot_oncall::timeline::{self, Event, Events, Query};
use serde::Deserialize;

use super::now_ms;
use crate::caller::Caller;
use crate::error::Result;
use crate::scan::Readable;

const EVENTS_MAX: usize = 1000;
const MS_PER_SECOND: i64 = 1000;

#[derive(Deserialize)]
pub struct List {
    /// Length of the period that ends now. The clock of a browser may be wrong, so it sends no time.
    seconds: u32,
    selector: Option<String>,
    /// Only the events of this instance.
    instance: Option<String>,
    #[serde(default)]
    readable: Readable,
}

/// Returns the newest events of a period, the oldest of them first.
pub async fn list(caller: &Caller, List { seconds, selector, instance, readable }: List) -> Result<Events> {
    let since_ms = now_ms() - i64::from(seconds) * MS_PER_SECOND;
    let query = Query { since_ms, selector, limit: EVENTS_MAX };
    let is_wanted = |event: &Event| instance.is_none() || event.instance == instance;
    Ok(timeline::read_matching(&caller.store()?, &readable.scope(), &query, is_wanted).await?)
}
