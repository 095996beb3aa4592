//! The operator's view of scheduled jobs: `job`.

use clap::{Args, Subcommand};
use folkmoot_admin::jobs;
use folkmoot_client::unstable::jobs::JobStatus;
use folkmoot_client::{Client, ErrorKind, JobRun, RecipeKind, RunState, ticks_after};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use super::catalog::recipe_names;
use crate::context::Context;
use crate::environment;
use crate::failure::{Failure, Result};
use crate::output::list::{Cell, toned};
use crate::output::style::Tone;
use crate::output::{list, note, note_with_environment, plain};

/// Inspect, pause and start scheduled jobs, and preview a schedule
///
/// The jobs themselves run in `folkmoot every`, or in `every` of an SDK.
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot job list
  folkmoot job runs report                         the last 20 runs
  folkmoot job next '0 0 9 1-7 * MON'              the next five first Mondays")]
pub struct JobArgs {
    #[command(subcommand)]
    command: JobCommand,
    /// Prefix that the job's clients add to all keys
    #[arg(long, global = true, value_name = "PREFIX", default_value = "", hide_default_value = true)]
    key_prefix: String,
}

#[derive(Subcommand)]
enum JobCommand {
    /// List the jobs with their replicas and their last run, also those without replicas
    #[command(after_help = "Examples:\n  folkmoot job list\n  folkmoot job list billing/ -w json")]
    List {
        /// Only names with this prefix
        #[arg(default_value = "", hide_default_value = true)]
        prefix: String,
    },
    /// Print the last 20 runs, newest first; exit with code 1 if there is none
    ///
    /// SKIPPED counts the ticks that were skipped just before a run.
    #[command(after_help = "Examples:\n  folkmoot job runs report\n  folkmoot job runs report -w json")]
    Runs(Named),
    Next(NextArgs),
    Run(RunArgs),
    /// Let no further tick start; a running tick continues
    #[command(after_help = "Examples:\n  folkmoot job pause report")]
    Pause(Named),
    /// End a pause; its ticks count as missed, so by default the latest runs now
    #[command(after_help = "Examples:\n  folkmoot job resume report")]
    Resume(Named),
    /// Delete the runs and the name of a job that has no replicas
    #[command(after_help = "Examples:\n  folkmoot job delete report")]
    Delete(Named),
}

#[derive(Args)]
struct Named {
    /// Name of the job
    name: String,
}

/// Request one extra run, also of a paused job; it starts after a running tick
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot job run report
  folkmoot job run report --tick 2027-01-04T03:00Z makes up for a failed night")]
struct RunArgs {
    /// Name of the job
    name: String,
    /// Run this past tick again, as `job runs` prints it [default: the current time]
    #[arg(long, value_name = "TIME", value_parser = super::history::time)]
    tick: Option<i64>,
}

/// Print the next ticks of a schedule in UTC (RFC 3339); needs no store
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot job next 90m
  folkmoot job next '30 6 * * MON-FRI' --time-zone Europe/Berlin")]
struct NextArgs {
    /// Interval such as 30s or 1h30m, or a cron expression with 5 fields (Debian) or 6 (Spring)
    schedule: String,
    /// Time zone of a cron expression, such as Europe/Berlin [default: UTC]
    #[arg(long, value_name = "ZONE")]
    time_zone: Option<String>,
    /// Number of ticks
    #[arg(long, value_name = "N", default_value_t = 5)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    limit: u16,
    /// Start after this time, such as '2027-03-27 06:00' or 2027-03-27T00:00Z (experimental) [default: now]
    #[arg(long, value_name = "TIME", value_parser = super::history::time)]
    after: Option<i64>,
}

impl JobArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let store = async { context.store().await.map(|store| store.namespace(&self.key_prefix)) };
        let print_change = |name: &str, change: &str| {
            context
                .printer
                .print(|| plain::lines([format!("Job {name} {change}")]), || json!({ change: name }))
        };

        match &self.command {
            JobCommand::Next(args) => args.print(context),
            JobCommand::List { prefix } => print_jobs(context, &store.await?, prefix).await,
            JobCommand::Runs(Named { name }) => print_runs(context, &store.await?, name).await,
            JobCommand::Run(RunArgs { name, tick }) => {
                match tick {
                    Some(tick_ms) => jobs::request_tick(&store.await?, name, *tick_ms).await?,
                    None => jobs::request_run(&store.await?, name).await?,
                }
                print_change(name, "requested")
            }
            JobCommand::Pause(Named { name }) => {
                jobs::pause(&store.await?, name).await?;
                print_change(name, "paused")
            }
            JobCommand::Resume(Named { name }) => {
                jobs::resume(&store.await?, name).await?;
                print_change(name, "resumed")
            }
            JobCommand::Delete(Named { name }) => {
                jobs::delete(&store.await?, name).await?;
                print_change(name, "deleted")
            }
        }
    }
}

impl NextArgs {
    fn print(&self, context: &Context) -> Result<()> {
        let after_ms = self.after.unwrap_or_else(|| Timestamp::now().as_millisecond());
        let ticks = ticks_after(&self.schedule, self.time_zone.as_deref(), after_ms)?;
        let ticks: Vec<_> = ticks.take(self.limit.into()).map(rfc_3339).collect();
        context.printer.print(|| plain::lines(&ticks), || json!(ticks))
    }
}

async fn print_jobs(context: &Context, store: &Client, prefix: &str) -> Result<()> {
    let mut jobs = Vec::new();
    for name in recipe_names(store, prefix, RecipeKind::Job).await? {
        match store.job_status(&name).await {
            Ok(Some(status)) => jobs.push((name, status)),
            Ok(None) => {}
            // One damaged or forbidden job must not hide the others.
            Err(error) if matches!(error.kind(), ErrorKind::Conflict | ErrorKind::PermissionDenied) => {
                note(&format!("job is not listed: {}; name={name:?}", error.message()));
            }
            Err(error) => return Err(error.into()),
        }
    }
    if jobs.is_empty() {
        note_with_environment("no job found; check --environment, and --key-prefix for a client with one");
    }

    context.printer.print_list(
        ["NAME", "SCHEDULE", "STATE", "REPLICAS", "LAST RUN", "RESULT"],
        jobs.iter().map(job_row),
        || jobs.iter().map(job_document).collect(),
    )
}

pub(super) fn job_row((name, job): &(String, JobStatus)) -> [Cell; 6] {
    const STATE: usize = 2;
    const RESULT: usize = 5;
    let last = job.runs.first();
    let row = [
        name.clone(),
        job.schedule.clone().unwrap_or_default(),
        job_state(job).to_owned(),
        job.replicas.to_string(),
        list::time(last.map(|run| run.started_ms)),
        last.map_or("", run_state).to_owned(),
    ];
    let is_idle = job.is_paused || job.replicas == 0;
    toned(row, &[(STATE, Tone::Warning.when(is_idle)), (RESULT, last.map(run_tone).unwrap_or_default())])
}

pub(super) fn job_document((name, job): &(String, JobStatus)) -> Value {
    json!({
        "name": name, "schedule": job.schedule, "state": job_state(job), "replicas": job.replicas,
        "last_run": job.runs.first().map(run_document),
    })
}

fn run_tone(run: &JobRun) -> Tone {
    match run.state {
        RunState::Running => Tone::Plain,
        RunState::Succeeded => Tone::Good,
        RunState::Failed => Tone::Bad,
        RunState::Interrupted => Tone::Warning,
    }
}

async fn print_runs(context: &Context, store: &Client, name: &str) -> Result<()> {
    let runs = store.job_status(name).await?.map(|job| job.runs).unwrap_or_default();
    if runs.is_empty() {
        return Err(Failure::new(format!(
            "job has not run yet, `folkmoot job list{}` shows all jobs; name={name:?}",
            environment::flag()
        )));
    }

    let row = |run: &JobRun| {
        [
            rfc_3339(run.tick_ms),
            run.attempt.to_string(),
            run_state(run).to_owned(),
            run.runner.clone(),
            list::time(Some(run.started_ms)),
            duration_ms(run).map(|ms| format!("{:#}", SignedDuration::from_millis(ms))).unwrap_or_default(),
            run.skipped.to_string(),
            run.error.clone().unwrap_or_default(),
        ]
    };
    let titles = ["TICK", "ATTEMPT", "STATE", "RUNNER", "STARTED", "DURATION", "SKIPPED", "ERROR"];
    let state_column = 2;
    let rows = runs.iter().map(|run| toned(row(run), &[(state_column, run_tone(run))]));
    context.printer.print_list(titles, rows, || runs.iter().map(run_document).collect())
}

fn job_state(job: &JobStatus) -> &'static str {
    if job.is_paused {
        "paused"
    } else if job.replicas == 0 {
        "no-replicas"
    } else if job.runs.first().is_some_and(|run| run.state == RunState::Running) {
        "running"
    } else if job.is_requested {
        "requested"
    } else {
        "idle"
    }
}

fn run_state(run: &JobRun) -> &'static str {
    match run.state {
        RunState::Running => "running",
        RunState::Succeeded => "succeeded",
        RunState::Failed => "failed",
        RunState::Interrupted => "interrupted",
    }
}

/// Returns the length of a run, or its length so far. Returns `None` for an interrupted run, whose end is unknown.
fn duration_ms(run: &JobRun) -> Option<i64> {
    let ended_ms = match run.ended_ms {
        Some(ended_ms) => ended_ms,
        None if run.state == RunState::Running => Timestamp::now().as_millisecond(),
        None => return None,
    };
    Some(ended_ms.saturating_sub(run.started_ms).max(0))
}

fn run_document(run: &JobRun) -> Value {
    let mut document = json!(run);
    document["duration_ms"] = json!(duration_ms(run));
    document
}

/// Formats milliseconds since 1970 in UTC.
pub(super) fn rfc_3339(time_ms: i64) -> String {
    Timestamp::from_millisecond(time_ms).map(|time| time.to_string()).unwrap_or_default()
}
