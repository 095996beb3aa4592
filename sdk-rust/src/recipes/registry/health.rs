//! The health that a worker reports, which the application or its health check sets.

use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::instance::Health;
use super::reason::{HealthReport, HealthSetter};
use crate::clock::now_ms;
use crate::error::Result;
use crate::runtime;

pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// Consecutive results of a kind that change the health.
pub(crate) const FAILURES_MIN: u32 = 3;
pub(crate) const SUCCESSES_MIN: u32 = 2;

/// The health to write to the worker's entry in the record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DesiredHealth {
    pub report: HealthReport,
    /// Start of this health, in milliseconds since 1970.
    pub since_ms: i64,
}

impl DesiredHealth {
    /// Returns the health with which a process registers its instance.
    pub fn initial(report: HealthReport) -> Self {
        Self { report: report.set_by(HealthSetter::Process), since_ms: now_ms() }
    }

    /// Replaces the report. The start stays if only the reason changes.
    pub fn set(&mut self, report: HealthReport, by: HealthSetter) {
        if report.health != self.report.health {
            self.since_ms = now_ms();
        }
        self.report = report.set_by(by);
    }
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

/// Waits for the result of one check. A timeout or a panic counts as `Down`.
pub(crate) async fn result_of(check: impl Future<Output: Into<HealthReport>>) -> HealthReport {
    let report = match tokio::time::timeout(CHECK_TIMEOUT, AssertUnwindSafe(check).catch_unwind()).await {
        Ok(Ok(result)) => result.into(),
        Ok(Err(_)) => Health::Down.because("check panicked"),
        Err(_) => Health::Down.because(format!("timed out after {CHECK_TIMEOUT:?}")),
    };
    report.set_by(HealthSetter::Check)
}

/// Runs `check` on the caller's runtime, or else on a thread of its own. It must not delay the renewal of leases.
pub(crate) fn spawn_check(
    caller: Option<Handle>,
    check: impl Future<Output = ()> + Send + 'static,
) -> Result<()> {
    match caller {
        Some(handle) => drop(handle.spawn(check)),
        None => {
            let handle = runtime::private()?;
            handle.clone().spawn_blocking(move || handle.block_on(check));
        }
    }
    Ok(())
}

/// Applies the verdict of a health check. Draining and maintenance were set on purpose, so they stay.
pub(super) fn report(desired: &watch::Sender<DesiredHealth>, verdict: HealthReport) {
    let verdict = verdict.set_by(HealthSetter::Check);
    desired.send_if_modified(|shown| {
        let changes = !shown.report.health.is_paused() && shown.report != verdict;
        if changes {
            shown.set(verdict, HealthSetter::Check);
        }
        changes
    });
}

/// Runs the health check at intervals until the registration ends.
pub(super) async fn run_checks<F, H>(check: F, health: Arc<watch::Sender<DesiredHealth>>)
where
    F: Fn() -> H + Send + 'static,
    H: Future<Output: Into<HealthReport>> + Send + 'static,
{
    let mut hysteresis = Hysteresis { shown: health.borrow().report.health, bad: 0, good: 0 };
    while !health.is_closed() {
        let result = result_of(check()).await;

        // If the process has changed the health meanwhile, start counting results again.
        let shown = health.borrow().report.health;
        if shown != hysteresis.shown {
            hysteresis = Hysteresis { shown, bad: 0, good: 0 };
        }
        // A result that confirms the health may have a new reason.
        if hysteresis.on(result.health).is_some() || result.health == shown {
            report(&health, result);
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
