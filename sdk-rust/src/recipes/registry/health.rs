//! The health status of a registered instance, and the precedence among its three sources: the instance's own process,
//! its health check, and an operator.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::instance::Health;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// Consecutive results of a kind that change the health.
const FAILURES_MIN: u32 = 3;
const SUCCESSES_MIN: u32 = 2;

/// The health status to write to the instance's registry record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DesiredHealth {
    pub health: Health,
    pub by: HealthSetter,
    /// The last verdict of the health check. It applies again when an operator ends a drain.
    pub checked: Option<Health>,
}

/// The party that set a health status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HealthSetter {
    /// The process itself.
    Process,
    /// The health check.
    Check,
    /// An operator, who changed the record in the store.
    Operator,
}

/// Reports a health change only after several consecutive good results, or several consecutive bad ones.
#[derive(Debug)]
struct Hysteresis {
    shown: Health,
    bad: u32,
    good: u32,
}

impl Hysteresis {
    /// Counts the result of one check. Returns the new health if enough consecutive results confirm a change.
    fn on(&mut self, result: Health) -> Option<Health> {
        if result == Health::Up {
            self.bad = 0;
            self.good += 1;
        } else {
            self.good = 0;
            self.bad += 1;
        }

        let is_confirmed = self.good >= SUCCESSES_MIN || self.bad >= FAILURES_MIN;
        if result == self.shown || !is_confirmed {
            return None;
        }
        self.shown = result;
        Some(result)
    }
}

/// Waits for the result of one check. A timeout counts as `Down`.
pub(super) async fn result_of(check: impl Future<Output = Health>) -> Health {
    tokio::time::timeout(CHECK_TIMEOUT, check).await.unwrap_or(Health::Down)
}

/// Applies the verdict of a health check. Draining and maintenance were set on purpose, so they stay.
pub(super) fn report(desired: &watch::Sender<DesiredHealth>, health: Health) {
    desired.send_if_modified(|shown| {
        let is_deliberate = matches!(shown.health, Health::Draining | Health::Maintenance);
        let changes = !is_deliberate && shown.health != health;
        if changes {
            shown.health = health;
            shown.by = HealthSetter::Check;
        }
        shown.checked = Some(health);
        changes
    });
}

/// Runs the health check at intervals until the registration ends.
pub(super) async fn run_checks<F, H>(check: F, health: Arc<watch::Sender<DesiredHealth>>)
where
    F: Fn() -> H + Send + 'static,
    H: Future<Output = Health> + Send + 'static,
{
    let mut hysteresis = Hysteresis { shown: health.borrow().health, bad: 0, good: 0 };
    while !health.is_closed() {
        let result = result_of(check()).await;

        // If the process or an operator has changed the health meanwhile, start counting results again.
        let shown = health.borrow().health;
        if shown != hysteresis.shown {
            hysteresis = Hysteresis { shown, bad: 0, good: 0 };
        }
        if let Some(change) = hysteresis.on(result) {
            report(&health, change);
        }

        tokio::select! {
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
            () = health.closed() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn r_3_health_changes_after_three_failed_or_two_passed_checks() {
        let mut health = Hysteresis { shown: Health::Up, bad: 0, good: 0 };
        let mut on = |results: &[Health]| results.iter().map(|result| health.on(*result)).collect::<Vec<_>>();
        use Health::{Down, Up};
        assert_eq!(on(&[Down, Down, Up, Down, Down]), [None; 5]);
        assert_eq!(on(&[Down]), [Some(Down)]);
        assert_eq!(on(&[Up, Up, Up]), [None, Some(Up), None]);
    }
}
