//! The events of a period ([`read`]), and new events as they happen ([`Follower`]).
//!
//! No event is stored. Each follows from the changes of one revision, so all readers derive the same events in the same
//! order. Only the events of members come from elsewhere: from the memory of each member.
//!
//! Only keys that the caller may read are read.

mod event;
mod follower;
mod history;
mod hosts;
mod instances;
mod jobs;
mod lookups;
mod members;
mod recipes;
mod releases;
mod selection;
#[cfg(test)]
mod tests;
mod translate;
mod watches;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use folkmoot_client::{Client, Result};
use serde::Serialize;

pub use self::event::{Event, EventKind};
pub use self::follower::{Follower, Position, Start, is_transient};
use self::history::History;
use self::members::Members;
use self::selection::Selection;
use crate::scope::Scope;

/// Most events that [`read`] returns.
pub const EVENTS_MAX: usize = 100_000;
/// Time after which [`read`] requests no further page.
const READ_TIME_MAX: Duration = Duration::from_secs(30);
/// Most sentences in [`Events::gap`].
const GAPS_MAX: usize = 8;

/// The events to read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Query {
    /// Start of the period, in milliseconds since 1970. It ends now.
    pub since_ms: i64,
    /// Each selects subjects as [`Subject::is_selected_by`](crate::Subject::is_selected_by) does; none for all.
    pub selectors: Vec<String>,
    /// Number of events, of which the newest are kept. 0 and larger numbers stand for [`EVENTS_MAX`].
    pub limit: usize,
}

/// The events of a period.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Events {
    /// The newest events, oldest first.
    pub events: Vec<Event>,
    /// Number of older events of the period, beyond the limit.
    pub omitted: usize,
    /// Sentences that explain why further events are missing, such as after a compaction.
    pub gap: Option<String>,
    /// Whether the store records no times, as etcd. There are no events then, and `gap` explains that.
    pub is_unsupported: bool,
}

/// Reads the events of a period, from the keys within `scope`.
///
/// # Errors
/// Fails if the store is unreachable, or denies a range of `scope`.
pub async fn read(client: &Client, scope: &Scope, query: &Query) -> Result<Events> {
    read_matching(client, scope, query, |_| true).await
}

/// As [`read`], but passes every event to `visit`, oldest first and without a limit. Returns [`Events::gap`].
pub async fn for_each(
    client: &Client,
    scope: &Scope,
    query: &Query,
    mut visit: impl FnMut(&Event),
) -> Result<Option<String>> {
    let keep_none = |event: &Event| {
        visit(event);
        false
    };
    Ok(read_matching(client, scope, query, keep_none).await?.gap)
}

/// As [`read`], but only the events that `is_wanted` accepts count.
pub async fn read_matching(
    client: &Client,
    scope: &Scope,
    query: &Query,
    is_wanted: impl FnMut(&Event) -> bool,
) -> Result<Events> {
    let deadline = Instant::now() + READ_TIME_MAX;
    let selection = Selection::any_of(scope, query.selectors.clone());
    let mut members = Members::new(client, &selection, query.since_ms);
    let mut history = match History::since(client, selection, query.since_ms).await {
        Err(error) if error.is_unsupported_by_store() => {
            let gap = "This store records no times, because it is etcd or an older Folkmoot.".to_owned();
            return Ok(Events { gap: Some(gap), is_unsupported: true, ..Events::default() });
        }
        history => history?,
    };

    let mut newest = Newest::new(query.limit, is_wanted);
    let silent_members = members.poll().await;
    if silent_members > 0 {
        let text = format!(
            "Events of members may be missing, because {silent_members} did not respond: see `folkmoot inspect`"
        );
        newest.push(Event::gap(&text));
    }

    loop {
        let step = history.advance().await?;
        for (event, _) in step.events {
            while let Some(earlier) = members.pop_before(&event) {
                newest.push(earlier);
            }
            newest.push(event);
        }

        if !step.more {
            break;
        }
        if Instant::now() > deadline {
            newest.push(Event::gap("The newest events are missing, because the period is too long to read"));
            break;
        }
    }

    while let Some(event) = members.pop() {
        newest.push(event);
    }
    Ok(newest.into_events())
}

/// Keeps the newest of the wanted events, and the reasons of all gaps.
struct Newest<F> {
    limit: usize,
    is_wanted: F,
    events: VecDeque<Event>,
    omitted: usize,
    gaps: Vec<String>,
}

impl<F: FnMut(&Event) -> bool> Newest<F> {
    fn new(limit: usize, is_wanted: F) -> Self {
        let limit = if limit == 0 { EVENTS_MAX } else { limit.min(EVENTS_MAX) };
        Self { limit, is_wanted, events: VecDeque::new(), omitted: 0, gaps: Vec::new() }
    }

    fn push(&mut self, event: Event) {
        if event.kind == EventKind::Gap {
            if self.gaps.len() < GAPS_MAX && !self.gaps.contains(&event.text) {
                self.gaps.push(event.text);
            }
            return;
        }
        if !(self.is_wanted)(&event) {
            return;
        }

        if self.events.len() == self.limit {
            self.events.pop_front();
            self.omitted += 1;
        }
        self.events.push_back(event);
    }

    fn into_events(self) -> Events {
        let gap = (!self.gaps.is_empty()).then(|| self.gaps.join(" "));
        Events { events: self.events.into(), omitted: self.omitted, gap, is_unsupported: false }
    }
}
