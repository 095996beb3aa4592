//! Elections: `elect`.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::time::{Duration, Instant};

use clap::Args;
use folkmoot_client::unstable::{Candidate, LeaderRun};
use folkmoot_client::{Client, ErrorKind, Get, GetResponse, KeyValue, Leader, LeaderEvent, Leadership};
use futures_util::FutureExt as _;

use super::leader_check::LeaderCheckArgs;
use super::lock::{SessionArgs, excuse_failed_release, key_of, lost, release_in_time};
use crate::child::{self, ChildArgs, Running};
use crate::context::Context;
use crate::conventions::conventions;
use crate::failure::{Failure, Result};
use crate::outages::outlast;
use crate::output::plain::Show;
use crate::output::{fields, json, plain};
use crate::signals::StopRequests;
use crate::values::duration;

/// Environment variable that passes the leader key to the child command.
const KEY_VARIABLE: &str = "FOLKMOOT_LEADER_KEY";
/// Environment variable with the fencing token, a number that grows with every leader.
const REVISION_VARIABLE: &str = "FOLKMOOT_LEADER_REV";
/// Time after which a command counts as started.
const STARTED_AFTER: Duration = Duration::from_secs(1);
/// Failures without a known outage after which a command that has never started is given up.
const START_ATTEMPTS: u32 = 5;
/// TTL of the lease that tests the store after the command has failed.
const PROBE_LEASE_TTL: Duration = Duration::from_secs(1);

/// Campaign for leadership, or observe the leaders with --listen
///
/// Waits until elected, prints the key and the value of the leadership, and leads until Ctrl-C.
///
/// With a command: runs it while leading, prints nothing itself, and exits with the command's exit code.
/// FOLKMOOT_LEADER_KEY contains the key of the leadership, and FOLKMOOT_LEADER_REV the fencing token, a
/// number that grows with every leader. The command's processes are stopped as by `folkmoot lock`.
///
/// If the leadership is lost or the command fails, folkmoot campaigns again and starts the command anew,
/// with a delay of up to 5 s. It gives up only a command that has never run for a second, after five
/// failures without a known outage. Use --once for a command that must not be repeated. Without a command,
/// a loss ends folkmoot with code 1.
///
/// With a health check, a leader that hangs is replaced: a check that keeps failing counts as a failure of the
/// command. Without a command, folkmoot campaigns once the check passes, and exits with code 1 when it fails.
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot elect scheduler host-a                  leads as host-a until Ctrl-C
  folkmoot elect scheduler host-a -- ./scheduler   runs it while leading
  folkmoot elect relay host-a --check-http http://127.0.0.1:8080/health \\
    -- ./relay                                     resigns if it hangs
  folkmoot elect -l scheduler                      prints every leader
  folkmoot elect -l scheduler -w json              as JSON, one per line")]
pub struct ElectArgs {
    /// Name of the election
    name: String,
    /// Value to publish while leading, usually the address of this candidate
    #[arg(required_unless_present = "listen", conflicts_with = "listen")]
    value: Option<OsString>,
    /// Command to run while leading, with its arguments, after --
    #[arg(last = true, conflicts_with = "listen")]
    command: Vec<OsString>,
    /// Print every leader of the election instead of campaigning
    #[arg(short, long, conflicts_with = "probe")]
    listen: bool,
    /// Run the command at most once; exit with code 1 if the leadership is lost
    #[arg(long, requires = "command")]
    once: bool,
    /// Maximum wait for each election; then exit with code 1 [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = duration, conflicts_with = "listen")]
    timeout: Option<Duration>,
    #[command(flatten)]
    session: SessionArgs,
    #[command(flatten)]
    child: ChildArgs,
    #[command(flatten)]
    check: LeaderCheckArgs,
}

impl ElectArgs {
    /// Campaigns, leads and resigns; with `--listen`, only observes. Without `--once`, a command that has failed or has
    /// lost its leadership starts again after another campaign.
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let mut stop_requests = StopRequests::listen_to_all()?;
        // Only `--listen` has no value.
        let Some(value) = self.value.clone() else {
            return tokio::select! {
                end = observe(context, &self.name) => end,
                () = stop_requests.next() => Ok(()),
            };
        };

        // A command runs only while it leads, so it cannot be checked beforehand.
        let check = self.check.build()?;
        if self.command.is_empty() {
            tokio::select! {
                healthy = check.until_healthy(self.timeout) => healthy?,
                () = stop_requests.next() => return Err(interrupted()),
            }
        }

        let repeats = !self.command.is_empty() && !self.once;
        let store = if repeats {
            // A service may start before the store.
            context.connect.lazy()?
        } else {
            tokio::select! {
                store = context.store() => store?,
                () = stop_requests.next() => return Err(interrupted()),
            }
        };

        let mut candidate =
            Candidate::new(self.session.builder(&store), &self.name, value.into_vec().into(), self.timeout);
        if conventions().campaigns_like_etcdctl {
            candidate = candidate.like_etcdctl();
        }

        // This listener receives each signal too, and ends the leadership.
        let mut stop_leading = StopRequests::listen_to_all()?;
        // Whether any run has lasted for `STARTED_AFTER`. Until then, the command gets only `START_ATTEMPTS` failures
        // that neither a loss nor an outage explains.
        let mut has_started = false;
        let mut unexplained_failures = 0;
        loop {
            let leadership = tokio::select! {
                biased;
                () = stop_requests.next() => break,
                leadership = candidate.campaign() => leadership?,
            };

            let run = LeaderRun::of(&leadership);
            let mut was_lost = false;
            let mut failed_check = None;
            let loss = async {
                let why = leadership.lost().await;
                was_lost = true;
                lost("leadership", &why)
            };
            // A failed check is not a loss: the leadership must be held until all processes have ended.
            let stop = async {
                tokio::select! {
                    () = stop_leading.next() => {}
                    reason = check.until_unhealthy() => failed_check = Some(reason),
                }
            };
            let started = Instant::now();
            let outcome = self.lead(context, &leadership, loss, stop).await;
            has_started |= started.elapsed() >= STARTED_AFTER;

            // An outage of the store stops the command just before the session is lost.
            let was_lost = was_lost || outcome.as_ref().is_err_and(|failure| *failure == child::expired());
            // An unhealthy command has failed even if it exits with 0 on SIGTERM.
            let outcome = failed_check.clone().map_or(outcome, |reason| Err(Failure::new(reason)));
            let was_stopped = stop_requests.next().now_or_never().is_some();
            let is_recorded = !was_stopped && !was_lost && !conventions().campaigns_like_etcdctl;
            let crash =
                failed_check.or_else(|| outcome.as_ref().err().and_then(crash_of)).filter(|_| is_recorded);

            // A lost session needs no resignation, and the store may be unreachable.
            let resigned = match leadership.check() {
                Ok(()) => release_in_time(context, "the leadership", resign(leadership, crash)).await,
                Err(_) => Ok(()),
            };
            let Err(failure) = outcome else { return excuse_failed_release(&self.command, resigned) };
            let is_stopped =
                was_stopped || stop_requests.next().now_or_never().is_some() || child::is_ctrl_c(&failure);
            if !repeats || is_stopped {
                return Err(failure);
            }

            // Tests the store with a write, only so that `has_met_outage` below reports a failure of it. This process
            // has not seen the command's requests, and the resignation succeeds even on a full store.
            let _ = store.lease_grant(PROBE_LEASE_TTL).await;

            let error = failure.describe();
            let is_unexplained = !was_lost && !run.has_met_outage();
            if is_unexplained {
                unexplained_failures += 1;
            }
            let has_attempts_left = has_started || unexplained_failures < START_ATTEMPTS;
            if is_unexplained && has_attempts_left {
                // The command may have met an outage that this process has missed.
                tracing::warn!(name = self.name, error, "command failed, campaigning again");
                continue;
            }

            // Accepts a loss or an outage as the reason for another campaign, and logs the decision.
            if !run.should_retry(was_lost, &error) {
                return Err(failure);
            }
        }

        // If this fails, the lease expires.
        let _ = candidate.withdraw().await;
        Err(interrupted())
    }

    /// Holds the leadership until the command ends, or `loss` or `stop` resolves.
    async fn lead(
        &self,
        context: &Context,
        leadership: &Leadership,
        loss: impl Future<Output = Failure>,
        stop: impl Future<Output = ()>,
    ) -> Result<()> {
        let session = leadership.session();
        if self.command.is_empty() {
            print_leader(context, &key_of(session.client(), leadership.key()).await?)?;
            return tokio::select! {
                failure = loss => Err(failure),
                () = stop => Ok(()),
            };
        }

        let revision = OsString::from(leadership.token().revision.to_string());
        let variables = [(KEY_VARIABLE, OsStr::from_bytes(leadership.key())), (REVISION_VARIABLE, &revision)];
        Running::run_while_held(
            &self.command,
            variables,
            session,
            &context.connect,
            loss,
            stop,
            self.child.kill_after,
        )
        .await
    }
}

/// Returns the reason that the problems and the timeline show for the end of a command; `None` for an orderly stop.
fn crash_of(failure: &Failure) -> Option<String> {
    if child::is_signalled(failure) {
        return None;
    }

    // A message may quote the command line, so only a bare exit code is shown.
    if failure.message().is_empty() {
        return Some(failure.describe());
    }
    Some("its command could not run".to_owned())
}

async fn resign(leadership: Leadership, crash: Option<String>) -> folkmoot_client::Result<bool> {
    if let Some(reason) = &crash {
        leadership.record_failure(Some(reason)).await;
    }
    leadership.resign().await
}

fn interrupted() -> Failure {
    Failure::new("interrupted while waiting to be elected")
}

/// Prints every leader. As in etcdctl, nothing is printed while there is no leader.
async fn observe(context: &Context, name: &str) -> Result<()> {
    let store = context.store().await?;
    let mut observer = store.observe(name).await?;
    loop {
        let leader = match observer.next().await? {
            LeaderEvent::Elected(leader) | LeaderEvent::Updated(leader) => leader,
            LeaderEvent::Vacant { .. } => continue,
        };

        let shows_all_fields = context.printer.is_json() || context.printer.is_fields();
        let response = if shows_all_fields { in_full(&store, leader).await? } else { as_range(leader) };
        print_leader(context, &response)?;
    }
}

fn print_leader(context: &Context, key: &GetResponse) -> Result<()> {
    context.printer.print_response(
        || plain::range(key, Show::Both, context.printer.is_hex()),
        || fields::range(key),
        || json::range(key),
    )
}

/// Reads the leader's key as of the revision in `leader`, to get the fields that [`Leader`] lacks.
async fn in_full(store: &Client, leader: Leader) -> Result<GetResponse> {
    let read = async || store.get(Get::new(leader.key.clone()).at_revision(leader.revision)).await;
    match outlast(read).await {
        // The revision may be compacted if this observer lags behind.
        Err(error) if matches!(error.kind(), ErrorKind::Compacted { .. }) => Ok(as_range(leader)),
        response => Ok(response?),
    }
}

/// Converts `leader` to a range response that contains its key, which is what etcdctl prints.
fn as_range(leader: Leader) -> GetResponse {
    let kv = KeyValue {
        key: leader.key,
        value: leader.value,
        create_revision: leader.token,
        mod_revision: leader.revision,
        ..KeyValue::default()
    };
    GetResponse { kvs: vec![kv], count: 1, ..GetResponse::default() }
}
