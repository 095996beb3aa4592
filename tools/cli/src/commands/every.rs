//! Scheduled jobs: `every`.

use std::ffi::OsString;
use std::time::Duration;

use clap::{Args, ValueEnum};
use folkmoot_client::unstable::{Claim, Claims};
use folkmoot_client::{JobOptions, MissedTicks, Session};
use futures_util::FutureExt as _;

use super::job::rfc_3339;
use super::lock::{excuse_failed_release, lost, release_in_time};
use crate::child::{self, ChildArgs, Running};
use crate::context::Context;
use crate::failure::{Failure, Result};
use crate::signals::StopRequests;
use crate::values::{duration, duration_or_zero};

/// Run a command on a schedule, on one machine at a time
///
/// The command runs once for each tick, however many machines run this line.
///
/// Runs until Ctrl-C. Runs never overlap. A failed run is recorded and logged, and the job continues.
///
/// FOLKMOOT_TICK contains the scheduled time in UTC (RFC 3339), FOLKMOOT_ATTEMPT the attempt from 1,
/// FOLKMOOT_LOCK_KEY the key of the claim, and FOLKMOOT_LOCK_REV its fencing token.
///
/// The command's processes receive SIGTERM, and later SIGKILL, when the command exits, the claim is
/// lost, the time limit is reached, or the grace after a signal has passed. If folkmoot is killed, paused or
/// cut off from the store, they are killed before the TTL ends.
///
/// `folkmoot job` shows the runs, and pauses or starts a job.
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot every cleanup 10m -- ./cleanup.sh       at :00, :10, :20 and so on
  folkmoot every report '30 6 * * 1-5' --time-zone Asia/Tokyo -- ./report.sh
  folkmoot every billing 1h --missed all --repeat -- ./bill.sh
                                                   leaves out no hour
  folkmoot every sync 5m --time-limit 4m -- ./sync.sh
                                                   stops a run that hangs")]
pub struct EveryArgs {
    /// Name of the job
    name: String,
    /// Interval such as 30s or 1h30m, or a cron expression with 5 fields (Debian) or 6 (Spring)
    schedule: String,
    /// Command to run for each tick, with its arguments
    #[arg(trailing_var_arg = true, required = true)]
    command: Vec<OsString>,
    /// Time zone of a cron expression, such as Europe/Berlin [default: UTC]
    #[arg(long, value_name = "ZONE")]
    time_zone: Option<String>,
    /// Handling of ticks that passed during a run or an outage
    #[arg(long, value_enum, default_value = "latest")]
    missed: Missed,
    /// Run a tick again if its run was interrupted, or failed during an outage of the store
    #[arg(long)]
    repeat: bool,
    /// Run a failed tick again, up to this many times; later ticks wait
    #[arg(long, value_name = "N", default_value_t = 0)]
    retries: u32,
    /// Delay before the first retry; it doubles up to 5m
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = duration_or_zero)]
    retry_delay: Duration,
    /// Time until another replica takes over if this process stops responding: 30s, 1m, or seconds
    #[arg(long, value_name = "TTL", default_value_t = Session::DEFAULT_TTL.as_secs(),
        value_parser = clap::value_parser!(u64).range(5..=86_400))]
    ttl: u64,
    /// Stop a run after this time, and record it as failed [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    time_limit: Option<Duration>,
    /// Time for which a run may continue after a signal to folkmoot; a second signal ends it
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration_or_zero)]
    grace: Duration,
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
        let options = JobOptions {
            time_zone: self.time_zone.clone(),
            missed: match self.missed {
                Missed::Latest => MissedTicks::Latest,
                Missed::All => MissedTicks::All,
                Missed::Skip => MissedTicks::Skip,
            },
            repeat: self.repeat,
            ttl: Some(Duration::from_secs(self.ttl)),
            time_limit: self.time_limit,
            grace: Some(self.grace),
            retries: self.retries,
            retry_delay: Some(self.retry_delay),
        };

        let mut claims =
            context.connect.lazy()?.job(&self.name, &self.schedule, options, self.child.kill_after)?;
        let outcome = self.run_ticks(context, &mut claims).await;
        let left = release_in_time(context, "the job", claims.leave().map(Ok)).await;
        outcome.and(excuse_failed_release(&self.command, left))
    }

    /// Claims one tick after the other, runs the command for it and records the result, until a stop request.
    async fn run_ticks(&self, context: &Context, claims: &mut Claims) -> Result<()> {
        // Both receive each signal: one stops the command, the other this loop.
        let mut stop_command = StopRequests::listen_to_all()?;
        let mut stop_job = StopRequests::listen_to_all()?;
        loop {
            let (claim, is_last) = tokio::select! {
                biased;
                () = stop_job.next() => (claims.claim_in_flight().await, true),
                claim = claims.claim() => (Some(claim?), false),
            };
            let Some(claim) = claim else { return Ok(()) };

            let mut was_cut_off = false;
            // After a signal, the command may continue until the grace has passed or a second signal arrives.
            let stop = async {
                stop_command.next().await;
                tokio::select! {
                    () = claims.drain() => {}
                    () = stop_command.next() => {}
                }
                was_cut_off = true;
            };
            let failure = self.run_command(context, &claim, stop).await.err();

            let is_stopped = is_last
                || stop_job.next().now_or_never().is_some()
                || failure.as_ref().is_some_and(child::is_ctrl_c);
            // A service manager may send its signal to the command too, which then fails.
            let failed_by_stop = is_stopped && failure.as_ref().is_some_and(child::is_signalled);
            let has_expired = failure == Some(child::expired());
            if was_cut_off || failed_by_stop || has_expired {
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

    /// Runs the command for one tick, until it exits, the claim is lost, or `stop` resolves.
    async fn run_command(
        &self,
        context: &Context,
        claim: &Claim,
        stop: impl Future<Output = ()>,
    ) -> Result<()> {
        let tick = claim.info();
        let token = claim.token();
        let variables = [
            ("FOLKMOOT_TICK", rfc_3339(tick.time_ms)),
            ("FOLKMOOT_ATTEMPT", tick.attempt.to_string()),
            ("FOLKMOOT_LOCK_KEY", String::from_utf8_lossy(&token.key).into_owned()),
            ("FOLKMOOT_LOCK_REV", token.revision.to_string()),
        ];
        let variables = variables.iter().map(|(name, value)| (*name, value.as_ref()));

        let loss = async { lost("claim", &claim.lost().await) };
        let kill_after = self.child.kill_after;
        Running::run_while_held(
            &self.command,
            variables,
            claim.session(),
            &context.connect,
            loss,
            stop,
            kill_after,
        )
        .await
    }
}
