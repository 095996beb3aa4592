//! The rule for log lines about outages (C-15): an outage logs its start and its end, and its retries log nothing.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::is_outage;
use crate::error::{Error, ErrorKind};

/// Shortest outage that is logged. A lost connection or a quick election is no news.
const LOGGED_AFTER: Duration = Duration::from_secs(1);
/// Failures that lie further apart do not add up to an outage: the client was idle between them.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(60);

/// Logs when the store stops serving one client, and when it serves it again.
///
/// Requests and streams report here. An outage starts once each member has failed since the last response that needed a
/// leader, so the failure of a single member is none.
#[derive(Debug, Default)]
pub(crate) struct OutageLog(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    last_served: Option<Instant>,
    last_failed: Option<Instant>,
    /// The time since which each member fails, by its index.
    failing: HashMap<usize, Instant>,
    /// The start of the outage, once it is logged.
    logged_start: Option<Instant>,
}

impl OutageLog {
    /// Records that the member `index`, one of `members`, has failed a request after the time `waited`.
    pub fn failed(&self, index: usize, members: &[usize], waited: Duration, cause: &Error) {
        let now = Instant::now();
        let mut state = self.0.lock();
        if state.logged_start.is_some() {
            return;
        }

        let sent = now.checked_sub(waited).unwrap_or(now);
        let previous_failure = state.last_failed.replace(now);
        if previous_failure.is_some_and(|before| before + FORGOTTEN_AFTER < sent) {
            state.failing.clear();
        }
        // One slow request among others that succeed is no outage.
        let since = state.last_served.map_or(sent, |served| served.max(sent));
        state.failing.entry(index).or_insert(since);

        // `None` while any member has not failed. Otherwise the outage began when the last one did.
        let starts: Option<Vec<Instant>> =
            members.iter().map(|member| state.failing.get(member).copied()).collect();
        if let Some(start) = starts.and_then(|starts| starts.into_iter().max())
            && now - start >= LOGGED_AFTER
        {
            state.logged_start = Some(start);
            tracing::warn!(error = cause.as_field(), "store unavailable, retrying");
        }
    }

    /// Records a response that only a member with a leader can give.
    pub fn served(&self) {
        let now = Instant::now();
        let mut state = self.0.lock();
        state.last_served = Some(now);
        state.failing.clear();

        if let Some(start) = state.logged_start.take() {
            // Whole milliseconds, for the log line.
            let duration = Duration::from_millis((now - start).as_millis() as u64);
            // A warning too, so that no filter shows the start of an outage without its end.
            tracing::warn!(?duration, "store available again");
        }
    }
}

/// Returns whether this error needs no log line: it follows from an outage, a lost session or a close.
pub(crate) fn is_explained(error: &Error) -> bool {
    match error.kind() {
        ErrorKind::SessionLost | ErrorKind::Closed => true,
        // A store that is full or refuses the client responds, and needs an operator.
        ErrorKind::ResourceExhausted | ErrorKind::AuthFailed => false,
        _ => is_outage(error),
    }
}

/// Logs the failures of one loop that retries. A cause other than an outage is a warning, once until the loop succeeds.
#[derive(Debug, Default)]
pub struct RetryLog {
    logged: Vec<ErrorKind>,
}

impl RetryLog {
    /// Logs that an attempt of the recipe `name` has failed. `fact` begins the line.
    pub fn failed(&mut self, name: &str, fact: &str, error: &Error) {
        if is_explained(error) || self.logged.iter().any(|kind| kind.code() == error.code()) {
            tracing::debug!(%error, name, "{fact}, will retry");
        } else {
            self.logged.push(error.kind());
            tracing::warn!(error = error.as_field(), name, "{fact}, will retry");
        }
    }

    /// Makes the next failure a warning again.
    pub fn succeeded(&mut self) {
        self.logged.clear();
    }
}
