//! Scheduled jobs: `every`.

use std::ffi::OsString;
use std::io::{self, IsTerminal as _};
use std::time::Duration;

use clap::{Args, ValueEnum};
use folkmoot_client::{Claim, Claims, JobOptions, MissedTicks, RunState};
use folkmoot_server::config::{LogFormat, LogLevel};
use futures_util::FutureExt as _;
use jiff::Timestamp;
use serde_json::json;

use super::Context;
use super::lock::{lost, release_in_time};
use crate::child::{self, ChildArgs, Running};
use crate::failure::{Failure, Result};
use crate::output::list;
use crate::signals::StopRequests;

/// Exit code of a command that Ctrl-C has ended.
const EXIT_INTERRUPTED: u8 = 130;

/// Run a command once for each tick of a schedule, however many machines run this line
///
/// Runs until Ctrl-C. Runs never overlap. A failed run is recorded and logged, and the job continues.
///
/// FOLKMOOT_TICK contains the scheduled time in UTC (RFC 3339), FOLKMOOT_ATTEMPT the attempt from 1,
/// FOLKMOOT_LOCK_KEY the key of the claim, and FOLKMOOT_LOCK_REV its fencing token.
///
/// The command's process group receives SIGTERM, and later SIGKILL, when the command exits, the claim is
/// lost, or folkmoot receives a signal. If folkmoot is killed, paused or cut off from the store, the group
/// is killed before the TTL ends.
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot every cleanup 10m -- ./cleanup.sh       at :00, :10, :20 and so on
  folkmoot every report '30 6 * * 1-5' --time-zone Asia/Tokyo -- ./report.sh
  folkmoot every billing 1h --missed all --repeat -- ./bill.sh
                                                   leaves out no hour
  folkmoot every report --last                     prints the last run")]
pub struct EveryArgs {
    /// Name of the job
    name: String,
    /// Interval such as 30s or 1h30m, or a cron expression with 5 or 6 fields
    #[arg(required_unless_present = "last")]
    schedule: Option<String>,
    /// Command to run for each tick, with its arguments
    #[arg(trailing_var_arg = true, required_unless_present = "last")]
    command: Vec<OsString>,
    /// Time zone of a cron expression, such as Europe/Berlin [default: UTC]
    #[arg(long, value_name = "ZONE")]
    time_zone: Option<String>,
    /// Handling of ticks that passed during a run or an outage
    #[arg(long, value_enum, default_value = "latest")]
    missed: Missed,
    /// Run a tick again if its run was interrupted; a failed run is never repeated
    #[arg(long)]
    repeat: bool,
    /// Session TTL: seconds until another replica takes over if this process stops responding
    #[arg(long, value_name = "SECONDS", default_value_t = 10,
        value_parser = clap::value_parser!(u64).range(5..=86_400))]
    ttl: u64,
    /// Print the last run and its result; exit with code 1 if there is none
    #[arg(long, conflicts_with_all = ["schedule", "command", "time_zone", "missed", "repeat", "ttl"])]
    last: bool,
    #[command(flatten)]
    child: ChildArgs,
}

#[derive(Clone, Copy, ValueEnum)]
enum Missed {
    /// Run the most recent one
    Latest,
    /// Run each of them, in order
    All,
    /// Run the most recent one only if it is at most 10 s late
    Skip,
}

impl EveryArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let Some(schedule) = &self.schedule else { return self.print_last_run(context).await };
        // The library reports failed runs, outages and differing schedules only in its log.
        let (log_level, log_format) = (LogLevel::Warn, LogFormat::Console);
        let log = folkmoot_server::Config { log_level, log_format, ..Default::default() };
        folkmoot_server::log::init(&log).map_err(Failure::new)?;
        let options = JobOptions {
            time_zone: self.time_zone.clone(),
            missed: match self.missed {
                Missed::Latest => MissedTicks::Latest,
                Missed::All => MissedTicks::All,
                Missed::Skip => MissedTicks::Skip,
            },
            repeat: self.repeat,
            ttl: Some(Duration::from_secs(self.ttl)),
        };
        let mut claims = context.store().await?.job(&self.name, schedule, options)?;
        let outcome = self.run_ticks(context, &mut claims).await;
        outcome.and(release_in_time(context, "the job", claims.leave().map(Ok)).await)
    }

    async fn run_ticks(&self, context: &Context, claims: &mut Claims) -> Result<()> {
        // Both receive each signal: one stops the command, the other this loop.
        let (mut stop_command, mut stop_job) =
            (StopRequests::listen_to_all()?, StopRequests::listen_to_all()?);
        loop {
            let claim = tokio::select! {
                biased;
                () = stop_job.next() => return Ok(()),
                claim = claims.claim() => claim?,
            };
            let failure = self.run_command(context, &claim, &mut stop_command).await.err();
            // While the command has the terminal, Ctrl-C reaches only the command.
            let is_stopped = stop_job.next().now_or_never().is_some()
                || failure == Some(Failure::silent(EXIT_INTERRUPTED)) && io::stdin().is_terminal();
            if is_stopped || failure == Some(child::expired()) {
                tracing::warn!(
                    name = self.name,
                    tick = rfc_3339(claim.info().time_ms),
                    "run was interrupted"
                );
                // If the release fails, the lease expires.
                let _ = release_in_time(context, "the claim", claim.release()).await;
            } else {
                claim.finish(failure.as_ref().map(Failure::describe)).await?;
            }
            if is_stopped {
                return Ok(());
            }
        }
    }

    async fn run_command(
        &self,
        context: &Context,
        claim: &Claim,
        stop_requests: &mut StopRequests,
    ) -> Result<()> {
        let (tick, token) = (claim.info(), claim.token());
        let variables = [
            ("FOLKMOOT_TICK", rfc_3339(tick.time_ms)),
            ("FOLKMOOT_ATTEMPT", tick.attempt.to_string()),
            ("FOLKMOOT_LOCK_KEY", String::from_utf8_lossy(&token.key).into_owned()),
            ("FOLKMOOT_LOCK_REV", token.revision.to_string()),
        ];
        let variables = variables.iter().map(|(name, value)| (*name, value.as_ref()));
        let lost = async { lost("claim", &claim.lost().await) };
        let kill_after = self.child.kill_after;
        Running::run_while_held(
            &self.command,
            variables,
            claim.session(),
            &context.connect,
            lost,
            stop_requests,
            kill_after,
        )
        .await
    }

    async fn print_last_run(&self, context: &Context) -> Result<()> {
        let Some(run) = context.store().await?.last_run(&self.name).await? else {
            return Err(Failure::new(format!(
                "job has not run yet, `folkmoot locks` lists the scheduled jobs; name={:?}",
                self.name
            )));
        };
        let state = match run.state {
            RunState::Running => "running",
            RunState::Succeeded => "succeeded",
            RunState::Failed => "failed",
            RunState::Interrupted => "interrupted",
        };
        let row = [
            rfc_3339(run.tick_ms),
            run.attempt.to_string(),
            state.to_owned(),
            run.runner.clone(),
            list::time(Some(run.started_ms)),
            list::time(run.ended_ms),
            run.error.clone().unwrap_or_default(),
        ];
        context.printer.print(
            || list::draw(["TICK", "ATTEMPT", "STATE", "RUNNER", "STARTED", "ENDED", "ERROR"], [row]),
            || {
                json!({
                    "tick_ms": run.tick_ms, "attempt": run.attempt, "state": state, "runner": run.runner,
                    "started_ms": run.started_ms, "ended_ms": run.ended_ms, "error": run.error,
                })
            },
        )
    }
}

fn rfc_3339(time_ms: i64) -> String {
    Timestamp::from_millisecond(time_ms).map(|time| time.to_string()).unwrap_or_default()
}
