//! The health check of `elect` (E-9).

use std::time::Duration;

use clap::Args;
use folkmoot_agent::checks::{self, Probe, Report, Schedule, Targets};
use folkmoot_client::recipes::registry::Health;
use tokio::sync::watch;
use tokio::time::timeout;

use super::health_check::HealthCheckArgs;
use crate::failure::{Failure, Result};
use crate::output::note;
use crate::values::duration;

#[derive(Args)]
#[command(next_help_heading = "Health check (the leader resigns when it fails)")]
#[command(mut_arg("check_http", |arg| arg.value_name("URL").help("Up on status 2xx")))]
#[command(mut_arg("check_command", |arg| arg.help("Up on exit status 0; split at spaces, and run without a shell")))]
#[command(mut_arg("check_failures", |arg| arg.help("Failures in a row after which the leader resigns [default: 3]")))]
#[command(mut_arg("check_successes", |arg| arg.help("Successes in a row that complete a start [default: 1]")))]
pub(super) struct LeaderCheckArgs {
    /// Time from the election within which the health check must first succeed
    #[arg(long, requires = "probe", value_name = "DURATION", default_value = "60s", value_parser = duration)]
    start_timeout: Duration,
    #[command(flatten)]
    check: HealthCheckArgs,
}

impl LeaderCheckArgs {
    /// Returns the check, or a usage error if it is malformed.
    pub fn build(&self) -> Result<LeaderCheck> {
        let schedule = self.check.schedule(Schedule { successes: 1, ..Schedule::default() });
        Ok(LeaderCheck { probe: self.check.absolute_probe()?, schedule, start_timeout: self.start_timeout })
    }
}

/// A health check. Without a probe, it always passes.
pub(super) struct LeaderCheck {
    probe: Option<Probe>,
    schedule: Schedule,
    start_timeout: Duration,
}

/// The latest results in a row. Degraded is a failure, because most commands fail with the exit status 1.
#[derive(Default)]
struct Streak {
    successes: u32,
    failures: u32,
    /// The reason of the last failure, which may be published.
    reason: Option<String>,
}

impl Streak {
    fn record(&mut self, report: &Report) {
        if report.has_passed {
            self.successes = self.successes.saturating_add(1);
            self.failures = 0;
        } else {
            self.successes = 0;
            self.failures = self.failures.saturating_add(1);
            self.reason = Some(report.reason.to_owned());
        }
    }
}

impl LeaderCheck {
    /// Waits until the check passes, for at most `limit`.
    pub async fn until_healthy(&self, limit: Option<Duration>) -> Result<()> {
        let Some(probe) = &self.probe else { return Ok(()) };
        let (sender, mut streak) = watch::channel(Streak::default());
        let start = self.starts_within(limit.unwrap_or(Duration::MAX), &mut streak);
        if self.probe_during(probe, &sender, start).await {
            return Ok(());
        }
        Err(Failure::new(describe(&sender)))
    }

    /// Waits until a new leader has missed its start timeout, or has started and then failed. Returns the reason.
    pub async fn until_unhealthy(&self) -> String {
        let Some(probe) = &self.probe else { return std::future::pending().await };
        let (sender, mut streak) = watch::channel(Streak::default());
        let failure = async {
            if self.starts_within(self.start_timeout, &mut streak).await {
                // The sender outlives the wait, so it cannot fail.
                let _ = streak.wait_for(|streak| streak.failures >= self.schedule.failures).await;
            }
        };
        self.probe_during(probe, &sender, failure).await;
        describe(&sender)
    }

    async fn starts_within(&self, limit: Duration, streak: &mut watch::Receiver<Streak>) -> bool {
        let started = streak.wait_for(|streak| streak.successes >= self.schedule.successes);
        timeout(limit, started).await.is_ok()
    }

    /// Records the results of `probe` in `streak`, until `wait` ends.
    async fn probe_during<T>(
        &self,
        probe: &Probe,
        streak: &watch::Sender<Streak>,
        wait: impl Future<Output = T>,
    ) -> T {
        let record = |report: Report| {
            streak.send_modify(|streak| streak.record(&report));
            if let Some(output) = report.output.filter(|_| !report.has_passed) {
                note(&format!("health check: {output}"));
            }
        };
        tokio::select! {
            biased;
            done = wait => done,
            never = checks::run(probe, self.schedule, &Targets::Any, Health::Starting, record) => match never {},
        }
    }
}

fn describe(streak: &watch::Sender<Streak>) -> String {
    format!("health check failed: {}", streak.borrow().reason.as_deref().unwrap_or("no success in time"))
}
