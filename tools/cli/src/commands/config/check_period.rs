//! Decides whether a command of `config exec` works: by its uptime, and by its health check.

use std::time::Duration;

use clap::Args;
use folkmoot_agent::checks::{self, Probe, Report, Schedule, Targets};
use folkmoot_client::recipes::registry::Health;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::child::CredentialArgs;
use crate::commands::health_check::HealthCheckArgs;
use crate::failure::Result;
use crate::output::note;
use crate::values::{duration, duration_or_zero};

/// Shorter than for the registry, so that a check which begins to fail does so within the health check period.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Assumed time until a health check passes.
const START_TYPICAL: Duration = Duration::from_secs(10);

/// Whether the command works, or else the reason.
pub(super) type Verdict = std::result::Result<(), String>;

#[derive(Args)]
#[command(next_help_heading = "Health check period (a release is rejected unless the command passes it)")]
#[command(mut_arg("check_http", |arg| arg.value_name("URL").help("Up on status 2xx")))]
#[command(mut_arg("check_command", |arg| arg.help("Up on exit status 0; split at spaces, and run without a shell")))]
#[command(mut_arg("check_interval", |arg| arg.help("Time between two checks, at least 1s [default: 1s]")))]
#[command(mut_arg("check_failures", |arg| arg.help("Failures in a row after which the command is down [default: 3]")))]
#[command(mut_arg("check_successes", |arg| arg.help("Successes in a row after which the command is up again [default: 1]")))]
pub(super) struct CheckPeriodArgs {
    /// Time for which the command must run; with a health check, for which it must stay up
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration_or_zero)]
    min_uptime: Duration,
    /// Time from the start within which the health check must first succeed
    #[arg(long, requires = "probe", value_name = "DURATION", default_value = "60s", value_parser = duration)]
    start_timeout: Duration,
    #[command(flatten)]
    check: HealthCheckArgs,
}

impl CheckPeriodArgs {
    /// Returns the rules of a health check period. A health check that is a command runs without the withheld
    /// credentials.
    ///
    /// # Errors
    /// A usage error if the health check is malformed.
    pub fn rules(&self, credentials: CredentialArgs) -> Result<Rules> {
        let mut probe = self.check.absolute_probe()?;
        if let Some(Probe::Command(words)) = &mut probe {
            // Prepends `env -u NAME ...` to the command.
            let mut without_credentials = vec!["env".to_owned()];
            for name in credentials.withheld() {
                without_credentials.extend(["-u".to_owned(), name]);
            }
            words.splice(..0, without_credentials);
        }

        // A command that exits with 1 during a slow start is degraded, and one success must still pass the health check
        // period.
        let defaults = Schedule { interval: CHECK_INTERVAL, successes: 1, ..Schedule::default() };
        let schedule = self.check.schedule(defaults);

        let limit = if probe.is_none() {
            self.min_uptime
        } else if self.min_uptime.is_zero() {
            self.start_timeout
        } else {
            let one_check = schedule.timeout.saturating_add(CHECK_INTERVAL);
            self.start_timeout.saturating_add(self.min_uptime).saturating_add(one_check)
        };
        Ok(Rules { min_uptime: self.min_uptime, start_timeout: self.start_timeout, limit, probe, schedule })
    }
}

/// The conditions under which a command works.
#[derive(Clone)]
pub(super) struct Rules {
    min_uptime: Duration,
    start_timeout: Duration,
    /// Longest time until the first verdict.
    pub limit: Duration,
    probe: Option<Probe>,
    schedule: Schedule,
}

/// The last result of a health check.
struct CheckState {
    /// After the thresholds.
    status: Health,
    /// Degraded is not enough, because most commands fail with the exit status 1.
    is_up: bool,
    has_been_up: bool,
    /// Whether the latest check has found the command up, whatever the thresholds make of it.
    has_passed: bool,
    /// Whether that check has also begun after the command had stayed up for the minimum uptime.
    has_passed_after_uptime: bool,
    /// The description of the last result that has left the command down.
    output: Option<String>,
}

impl CheckState {
    fn record(&mut self, report: &Report) {
        self.status = report.status;
        self.has_passed = report.has_passed;
        self.is_up = report.status == Health::Up;
        self.has_been_up |= self.is_up;
        if let Some(output) = report.output.filter(|_| !self.is_up) {
            self.output = Some(output.to_owned());
        }
    }

    fn failure(&self) -> String {
        match &self.output {
            Some(output) if !self.is_up => format!("health check failed: {output}"),
            Some(output) => format!("health check failed: no whole period in good health after: {output}"),
            None => "health check failed: no success in time".to_owned(),
        }
    }

    /// Logs that the command has gone down before the end of its period.
    fn note_interruption(&self) {
        note(&format!("the health check period starts over once the command recovers; {}", self.failure()));
    }
}

/// Waits until the state of a health check meets a condition.
async fn until(state: &watch::Sender<CheckState>, condition: fn(&CheckState) -> bool) {
    // `state` is the sender, so the wait cannot fail.
    let _ = state.subscribe().wait_for(condition).await;
}

impl Rules {
    /// Returns the usual duration of a health check period.
    pub fn typical(&self) -> Duration {
        if self.probe.is_none() {
            return self.min_uptime;
        }
        let until_healthy = START_TYPICAL.min(self.start_timeout);
        until_healthy.saturating_add(self.min_uptime)
    }

    /// Begins the health check period of a command that has just started. Results of earlier checks do not count for
    /// it.
    pub fn begin(&self) -> CheckPeriod {
        let (verdict, verdicts) = watch::channel(None);
        let is_up = self.probe.is_none();
        let has_been_up = is_up && self.min_uptime.is_zero();
        let (check_sender, check_receiver) = watch::channel(CheckState {
            status: Health::Starting,
            is_up,
            has_been_up,
            has_passed: is_up,
            has_passed_after_uptime: is_up,
            output: None,
        });
        let check = check_receiver.clone();

        let rules = self.clone();
        let mut task = JoinSet::new();
        task.spawn(async move {
            tokio::join!(rules.check(&check_sender), rules.evaluate(check_receiver, &verdict));
        });
        CheckPeriod { verdicts, check, _task: task }
    }

    /// Runs the health check for ever, and publishes each result in `state`. Returns at once if there is no check.
    async fn check(&self, state: &watch::Sender<CheckState>) {
        let Some(probe) = &self.probe else { return };
        loop {
            // A check that is slow or hangs describes an earlier moment, so a new one begins when the uptime is reached.
            if !self.min_uptime.is_zero() {
                let status = state.borrow().status;
                let record = |report: Report| state.send_modify(|state| state.record(&report));
                tokio::select! {
                    never = checks::run(probe, self.schedule, &Targets::Any, status, record) => match never {},
                    () = self.until_uptime(state) => {}
                }
            }

            let status = state.borrow().status;
            let mut has_ended_period = false;
            let record = |report: Report| {
                has_ended_period |= report.has_passed;
                state.send_modify(|state| {
                    state.record(&report);
                    state.has_passed_after_uptime = report.has_passed;
                });
            };
            // A command that goes down needs a whole new period.
            tokio::select! {
                never = checks::run(probe, self.schedule, &Targets::Any, status, record) => match never {},
                () = until(state, |state| !state.is_up), if !self.min_uptime.is_zero() => {}
            }
            if !has_ended_period {
                state.borrow().note_interruption();
            }
        }
    }

    /// Waits until the command has been up for the minimum uptime without a break.
    async fn until_uptime(&self, state: &watch::Sender<CheckState>) {
        loop {
            // The uptime counts from a success, or else a slow start would use it up.
            until(state, |state| state.is_up).await;
            let uptime = async {
                sleep(self.min_uptime).await;
                // The checks that follow count their failures from zero, so a series of failures must end first.
                until(state, |state| state.has_passed).await;
            };
            tokio::select! {
                biased;
                () = until(state, |state| !state.is_up) => {}
                () = uptime => return,
            }
            state.borrow().note_interruption();
        }
    }

    /// Sends the first verdict once the command has passed, or has missed the start timeout or the limit. Then sends a
    /// verdict each time the command stops working or recovers.
    async fn evaluate(
        &self,
        mut check: watch::Receiver<CheckState>,
        verdict: &watch::Sender<Option<Verdict>>,
    ) {
        let passes = |state: &CheckState| state.is_up && state.has_passed_after_uptime;
        let mut works = if self.probe.is_none() {
            sleep(self.min_uptime).await;
            true
        } else {
            let began = Instant::now();
            let has_started =
                timeout(self.start_timeout, check.wait_for(|state| state.has_been_up)).await.is_ok();
            let rest = self.limit.saturating_sub(began.elapsed());
            has_started && timeout(rest, check.wait_for(passes)).await.is_ok()
        };

        loop {
            let outcome = if works { Ok(()) } else { Err(check.borrow().failure()) };
            verdict.send_replace(Some(outcome));

            // `is_up` follows the thresholds, so a single failed check need not end a good verdict.
            let has_changed = |state: &CheckState| if works { !state.is_up } else { passes(state) };
            if check.wait_for(has_changed).await.is_err() {
                return;
            }
            works = !works;
        }
    }
}

/// The verdicts about one start of the command. The health check continues after the first, until this is dropped.
pub(super) struct CheckPeriod {
    verdicts: watch::Receiver<Option<Verdict>>,
    check: watch::Receiver<CheckState>,
    _task: JoinSet<()>,
}

impl CheckPeriod {
    /// Returns whether the first verdict has been reached.
    pub fn is_decided(&self) -> bool {
        self.verdicts.borrow().is_some()
    }

    /// Returns whether the health check has passed since the start, or the period demands nothing.
    pub fn has_been_healthy(&self) -> bool {
        self.check.borrow().has_been_up
    }

    /// Makes [`Self::next`] return the last verdict again, if there is one.
    pub fn repeat(&mut self) {
        self.verdicts.mark_changed();
    }

    /// Waits for the first verdict, or for its change. May be dropped and called again.
    pub async fn next(&mut self) -> Verdict {
        while self.verdicts.changed().await.is_ok() {
            if let Some(verdict) = self.verdicts.borrow_and_update().clone() {
                return verdict;
            }
        }
        std::future::pending().await
    }
}
