//! Decides how long a reader waits for more changes (CF-5). Performs no I/O.
//!
//! A release is one transaction, so nothing of it can follow. Plain puts may belong together, and a burst of releases
//! must not cause a callback for each.

use std::time::Duration;

use tokio::time::Instant;

use crate::recipes::config::namespace::{HEAD, is_state_key, key_of};
use crate::view::ViewEvent;

const PERIOD: Duration = Duration::from_millis(50);
/// Changes that keep arriving are delivered after this many periods.
const PERIODS_MAX: u32 = 10;

/// The reason for an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// A publisher has written the head of a namespace, with all that belongs to it.
    Release,
    /// A reader has recorded the state of a release.
    State,
    /// Plain writes or an outage, after which more may follow.
    Other,
}

impl Cause {
    pub fn of(event: &ViewEvent, namespaces: &[String]) -> Self {
        let ViewEvent::Change(change) = event else { return Self::Other };
        if change.resync {
            return Self::Other;
        }

        for namespace in namespaces {
            let head = key_of(namespace, HEAD);
            if change.put.iter().any(|kv| kv.key == head) {
                return Self::Release;
            }
            if change.put.iter().chain(&change.gone).all(|kv| is_state_key(namespace, &kv.key)) {
                return Self::State;
            }
        }
        Self::Other
    }
}

pub(crate) struct Debounce {
    /// The period that the application has chosen. Releases wait for it too.
    chosen: Option<Duration>,
    changed_at: Option<Instant>,
    /// Whether the only undelivered change is a release that came after a quiet period.
    is_due: bool,
}

impl Debounce {
    pub fn new(chosen: Option<Duration>) -> Self {
        Self { chosen, changed_at: None, is_due: false }
    }

    fn period(&self) -> Duration {
        self.chosen.unwrap_or(PERIOD)
    }

    /// Starts to collect the changes of one delivery. Returns the time after which it takes no more.
    pub fn begin(&mut self, now: Instant) -> Instant {
        self.is_due = false;
        now + self.period() * PERIODS_MAX
    }

    /// Records an event, and returns how long to wait for the next one.
    pub fn record(&mut self, cause: Cause, now: Instant) -> Duration {
        if cause != Cause::State {
            let was_quiet = self.changed_at.is_none_or(|at| now - at >= PERIOD);
            self.is_due = cause == Cause::Release && was_quiet && self.chosen.is_none();
            self.changed_at = Some(now);
        }
        if self.is_due { Duration::ZERO } else { self.period() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::KeyValue;
    use crate::table::Change;

    /// Plays events such as `release`, pauses in milliseconds such as `+50`, and `begin` for a new delivery. Returns
    /// the last wait.
    fn wait_ms(chosen: Option<Duration>, script: &str) -> u128 {
        let mut debounce = Debounce::new(chosen);
        let mut now = Instant::now();
        let mut wait = Duration::MAX;
        for word in script.split(' ') {
            match word {
                "release" => wait = debounce.record(Cause::Release, now),
                "state" => wait = debounce.record(Cause::State, now),
                "put" => wait = debounce.record(Cause::Other, now),
                "begin" => _ = debounce.begin(now),
                pause => now += Duration::from_millis(pause.parse().unwrap()),
            }
        }
        wait.as_millis()
    }

    #[test]
    fn cf_5_only_a_release_after_a_quiet_period_does_not_wait() {
        for (script, expected) in [
            ("release", 0),
            ("release state", 0),
            ("release +50 begin release", 0),
            ("release +40 begin state +10 release", 0),
            ("put +50 begin release", 0),
            ("put", 50),
            ("release begin state", 50),
            ("release put", 50),
            ("put +49 release", 50),
            ("release release", 50),
            ("release +49 begin release", 50),
            ("release +49 begin release +49 release +49 begin release", 50),
        ] {
            assert_eq!(wait_ms(None, script), expected, "{script}");
        }
        assert_eq!(wait_ms(Some(Duration::from_secs(2)), "release"), 2000);
    }

    #[test]
    fn cf_5_a_release_is_a_revision_that_puts_a_head() {
        let cause = |keys: &[&str], resync| {
            let record = |key| KeyValue { key: format!("config/{key}").into(), ..KeyValue::default() };
            let change = Change { put: keys.iter().map(record).collect(), resync, ..Change::default() };
            Cause::of(&ViewEvent::Change(change), &["base".to_owned(), "app".to_owned()])
        };

        assert_eq!(cause(&["app/items/a", "app/head"], false), Cause::Release);
        assert_eq!(cause(&["base/head", "base/head.state"], false), Cause::Release);
        assert_eq!(cause(&["app/head.state.rollout"], false), Cause::State);
        assert_eq!(cause(&["app/items/head"], false), Cause::Other);
        assert_eq!(cause(&["app/head"], true), Cause::Other);
        assert_eq!(Cause::of(&ViewEvent::Fresh, &[]), Cause::Other);
    }
}
