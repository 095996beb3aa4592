//! The timeline: `events`.

use std::ffi::{OsStr, OsString};
use std::fs::{File, TryLockError};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::{ArgGroup, Args};
use folkmoot_client::Client;
use folkmoot_oncall::Scope;
use folkmoot_oncall::timeline::{self, Event, Follower, Position, Query, Start};
use jiff::Timestamp;
use serde_json::json;
use tempfile::NamedTempFile;
use tokio::time::{sleep, timeout};

use super::history::time;
use super::problem::{in_environment, selector};
use crate::child::{ChildArgs, CredentialArgs, Running, check_program};
use crate::context::Context;
use crate::failure::{Failure, Result};
use crate::outages::outlast;
use crate::output::{list, note, plain};
use crate::signals::StopRequests;
use crate::values::duration;

const DEFAULT_PERIOD: Duration = Duration::from_secs(3600);
/// The pause before the second attempt of a command. It doubles after each further one.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// Interval at which a position without new events is saved, so that a compaction does not overtake it.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);
/// The pause between two attempts to reach the store at the start. A start that takes longer has waited for it.
const START_PAUSE: Duration = Duration::from_secs(1);
const NEEDS_TIMES: &str = "store is etcd or an older Folkmoot, which records no times; \
    only --follow works there, without --since and --state-file";

/// Show what has happened to services, jobs and members
///
/// Prints the events of the last hour, oldest first. Times are local, and ! marks a failure or a loss. With
/// -w json, each event is one line. Events remain until a compaction. On etcd, only --follow works.
///
/// With a command: runs it for each new event, one at a time and in order. The command receives the event as
/// JSON on standard input, and its fields in FOLKMOOT_EVENT_KIND, _TEXT, _SUBJECT, _SUBJECT_KIND, _INSTANCE,
/// _AUTHOR, _TIME, _REVISION and _IS_BAD. An event for which all attempts fail is written to standard error.
#[derive(Args)]
#[command(group = ArgGroup::new("following").args(["follow", "command"]).multiple(true))]
#[command(after_help = "\
Examples:
  folkmoot events --since 10m
  folkmoot events payments --follow                one subject, from now on
  folkmoot events job: --bad --since 1d            the failures of all jobs
  folkmoot events --bad --state-file events.json -- ./notify.sh
                                                   continues after a restart")]
pub struct EventsArgs {
    /// Only this subject: NAME, NAMESPACE/SERVICE, KIND:NAME, or KIND: for all of a kind
    #[arg(value_parser = subject)]
    subject: Option<String>,
    /// Command to run for each event, with its arguments, after --; implies --follow
    #[arg(last = true)]
    command: Vec<OsString>,
    /// Start of the period: a duration such as 10m, or a time; 1h by default, and now with --follow
    #[arg(long, value_name = "WHEN", value_parser = since)]
    since: Option<i64>,
    /// Print new events until Ctrl-C
    #[arg(short, long)]
    follow: bool,
    /// Only failures and losses
    #[arg(long)]
    bad: bool,
    /// Number of events, of which the newest are kept; 0 for up to 100,000
    #[arg(long, value_name = "N", default_value_t = 1000, conflicts_with = "following")]
    limit: usize,
    /// Save the position in this file, and continue there if it exists; FILE.lock keeps a second process out
    #[arg(long, value_name = "FILE", requires = "following")]
    state_file: Option<PathBuf>,
    /// Time after which an attempt of the command is stopped, and has failed
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    timeout: Duration,
    /// Number of attempts of the command for each event; 0 retries until it succeeds (experimental)
    #[arg(long, value_name = "N", default_value_t = 5)]
    attempts: u32,
    /// Prefix that the clients add to all keys
    #[arg(long, value_name = "PREFIX", default_value = "", hide_default_value = true)]
    key_prefix: String,
    #[command(flatten)]
    child: ChildArgs,
    #[command(flatten)]
    credentials: CredentialArgs,
}

/// Parses a selector that can have events.
fn subject(text: &str) -> std::result::Result<String, String> {
    if matches!(text.split_once(':'), Some(("lock" | "shards", _))) {
        return Err("locks and shards have no events, see folkmoot locks".to_owned());
    }
    selector(text)
}

/// Parses a duration before now, or a time, into milliseconds since 1970.
fn since(text: &str) -> std::result::Result<i64, &'static str> {
    let start_ms = duration(text).map(before_now).or_else(|_| time(text));
    start_ms.map_err(|_| "expected a duration such as 10m or 2d, or a time such as '2026-12-24 18:00'")
}

fn before_now(period: Duration) -> i64 {
    let period_ms = i64::try_from(period.as_millis()).unwrap_or(i64::MAX);
    Timestamp::now().as_millisecond().saturating_sub(period_ms).max(0)
}

/// The result of all attempts of the command for one event.
enum Delivery {
    Done,
    /// The last attempt has failed for this reason.
    Failed(String),
    /// A stop request has ended the attempts.
    Stopped {
        is_done: bool,
    },
}

impl EventsArgs {
    pub(super) fn is_long_running(&self) -> bool {
        self.follow || !self.command.is_empty()
    }

    pub(super) async fn run(self, context: &Context) -> Result<()> {
        if let Some(program) = self.command.first() {
            check_program(program)?;
        }
        if self.is_long_running() {
            let store = context.connect.lazy()?.namespace(&self.key_prefix);
            return self.follow_events(context, &store).await;
        }

        let store = context.store().await?.namespace(&self.key_prefix);
        let scope = Scope::of(&store).await?;
        self.print_period(context, &store, &scope).await
    }

    fn is_wanted(&self, event: &Event) -> bool {
        event.is_bad || !self.bad
    }

    async fn print_period(&self, context: &Context, store: &Client, scope: &Scope) -> Result<()> {
        let since_ms = self.since.unwrap_or_else(|| before_now(DEFAULT_PERIOD));
        let query = Query { since_ms, selectors: Vec::from_iter(self.subject.clone()), limit: self.limit };
        let found = timeline::read_matching(store, scope, &query, |event| self.is_wanted(event)).await?;
        if found.is_unsupported {
            return Err(Failure::new(NEEDS_TIMES));
        }

        for event in &found.events {
            print(context, event)?;
        }
        if found.events.is_empty() {
            let of_subject = self.subject.as_ref().map(|text| format!(" of {text:?}")).unwrap_or_default();
            let environment = in_environment(store);
            note(&format!("no events{of_subject}{environment} since {}", list::time(Some(since_ms))));
        }
        if found.omitted > 0 {
            note(&format!(
                "older events are omitted, raise --limit or name a subject; omitted={}",
                found.omitted
            ));
        }
        if let Some(gap) = &found.gap {
            note(gap);
        }
        Ok(())
    }

    /// Returns a follower as soon as the store is available.
    async fn wait_for_follower(&self, store: &Client, start: Start) -> Result<Follower> {
        let started_ms = Timestamp::now().as_millisecond();
        let mut has_reported = false;
        loop {
            match self.follower(store, start, started_ms).await {
                Ok(follower) => {
                    if has_reported {
                        note("store is available, events begin");
                    }
                    return Ok(follower);
                }
                Err(error) if error.is_unsupported_by_store() => return Err(Failure::new(NEEDS_TIMES)),
                Err(error) if !timeline::is_transient(&error) => return Err(error.into()),
                Err(error) if !has_reported => {
                    note(&format!("store is unavailable, waiting for it: {error}"));
                    has_reported = true;
                }
                Err(_) => {}
            }
            sleep(START_PAUSE).await;
        }
    }

    /// Makes one attempt to create a follower. `started_ms` is the time of the first attempt.
    async fn follower(
        &self,
        store: &Client,
        start: Start,
        started_ms: i64,
    ) -> folkmoot_client::Result<Follower> {
        store.verify().await?;
        let scope = Scope::of(store).await?;
        let follower = Follower::new(store, &scope, self.subject.as_deref(), start).await?;

        // Other clients may have reached the store before this one. etcd, which has no position, cannot go back.
        let has_waited = started_ms <= before_now(START_PAUSE);
        if start == Start::Now && has_waited && follower.position().is_some() {
            return Follower::new(store, &scope, self.subject.as_deref(), Start::Since(started_ms)).await;
        }
        Ok(follower)
    }

    /// Prints and delivers events until a stop request. Fails at the end if an event was not delivered.
    async fn follow_events(&self, context: &Context, store: &Client) -> Result<()> {
        let mut state = StateFile::open(self.state_file.as_deref())?;
        // A restart repeats the flags, so the saved position takes precedence over --since.
        let start = state.saved.map(Start::At).or(self.since.map(Start::Since)).unwrap_or(Start::Now);
        let mut stop_requests = StopRequests::listen_to_all()?;
        let mut follower = tokio::select! {
            follower = self.wait_for_follower(store, start) => follower?,
            () = stop_requests.next() => return Ok(()),
        };
        state.save(&follower)?;

        let mut undelivered = 0;
        loop {
            let next = tokio::select! {
                biased;
                () = stop_requests.next() => break,
                next = outlast(async || follower.next().await) => next?,
            };
            let Some(event) = next.filter(|event| self.is_wanted(event)) else {
                if state.saved_at.elapsed() >= SAVE_INTERVAL {
                    state.save(&follower)?;
                }
                continue;
            };

            print(context, &event)?;
            let delivery = self.deliver(&event, &mut stop_requests).await?;
            if let Delivery::Failed(reason) = &delivery {
                undelivered += 1;
                note(&format!("event was not delivered: {reason}; event={}", json!(event)));
            }

            // The saved position stays before an event whose attempts were cut short, so that a restart repeats it.
            if let Delivery::Stopped { is_done: false } = delivery {
                note(&format!("stopped before this event was delivered; event={}", json!(event)));
                return outcome(undelivered);
            }
            state.save(&follower)?;
            if let Delivery::Stopped { .. } = delivery {
                break;
            }
        }

        state.save(&follower)?;
        outcome(undelivered)
    }

    /// Runs the command for an event until it succeeds, or has used up its attempts.
    async fn deliver(&self, event: &Event, stop_requests: &mut StopRequests) -> Result<Delivery> {
        if self.command.is_empty() {
            return Ok(Delivery::Done);
        }

        let mut pause = FIRST_PAUSE;
        let mut attempt = 1;
        loop {
            // Attempts count from 1, so `--attempts 0` has no last one.
            let is_last = attempt == self.attempts;
            let reason = match self.attempt(event, stop_requests).await? {
                Delivery::Failed(reason) if !is_last => reason,
                delivery => return Ok(delivery),
            };

            note(&format!("{reason}, retrying in {pause:?}; attempt={attempt}"));
            tokio::select! {
                () = sleep(pause) => {}
                () = stop_requests.next() => return Ok(Delivery::Stopped { is_done: false }),
            }
            pause = (2 * pause).min(PAUSE_MAX);
            attempt = attempt.saturating_add(1);
        }
    }

    /// Runs the command once for an event.
    async fn attempt(&self, event: &Event, stop_requests: &mut StopRequests) -> Result<Delivery> {
        let variables = variables(event);
        let variables = variables.iter().map(|(name, value)| (*name, OsStr::new(value)));
        let input = format!("{}\n", json!(event)).into();
        let mut running = Running::start_with_input(&self.command, variables, self.credentials, input)?;

        let ended = tokio::select! {
            ended = timeout(self.timeout, running.wait()) => ended,
            () = stop_requests.next() => return self.finish_before_stop(&mut running).await,
        };
        let Ok(status) = ended else {
            running.stop(self.child.kill_after).await?;
            return Ok(Delivery::Failed(format!("command exceeded --timeout={:?}", self.timeout)));
        };

        let status = status?;
        if status.success() {
            return Ok(Delivery::Done);
        }
        Ok(Delivery::Failed(format!("command failed with {status}")))
    }

    /// Gives the command time to finish after a stop request, so that a restart need not repeat its event.
    async fn finish_before_stop(&self, running: &mut Running) -> Result<Delivery> {
        let kill_after = self.child.kill_after;
        if let Ok(status) = timeout(kill_after, running.wait()).await {
            return Ok(Delivery::Stopped { is_done: status?.success() });
        }
        running.stop(kill_after).await?;
        Ok(Delivery::Stopped { is_done: false })
    }
}

fn outcome(undelivered: u64) -> Result<()> {
    match undelivered {
        0 => Ok(()),
        _ => Err(Failure::new(format!("some events were not delivered, see above; count={undelivered}"))),
    }
}

fn print(context: &Context, event: &Event) -> Result<()> {
    context.printer.print(|| plain::lines([line(event)]), || json!(event))
}

fn line(event: &Event) -> String {
    // etcd records no times, but its events are printed as they arrive.
    let time_ms = event.time_ms.unwrap_or_else(|| Timestamp::now().as_millisecond());
    let mark = if event.is_bad { '!' } else { ' ' };
    let author = if event.author.is_empty() { String::new() } else { format!("  [{}]", event.author) };
    format!("{} {mark} {}{author}", list::time(Some(time_ms)), event.text)
}

fn variables(event: &Event) -> [(&'static str, String); 9] {
    let time = event.time_ms.and_then(|time_ms| Timestamp::from_millisecond(time_ms).ok());
    [
        ("FOLKMOOT_EVENT_KIND", event.kind.name().to_owned()),
        ("FOLKMOOT_EVENT_TEXT", event.text.clone()),
        ("FOLKMOOT_EVENT_SUBJECT", event.subject.full_name()),
        ("FOLKMOOT_EVENT_SUBJECT_KIND", event.subject.kind.name().to_owned()),
        ("FOLKMOOT_EVENT_INSTANCE", event.instance.clone().unwrap_or_default()),
        ("FOLKMOOT_EVENT_AUTHOR", event.author.clone()),
        ("FOLKMOOT_EVENT_TIME", time.map(|time| time.to_string()).unwrap_or_default()),
        ("FOLKMOOT_EVENT_REVISION", event.revision.to_string()),
        ("FOLKMOOT_EVENT_IS_BAD", event.is_bad.to_string()),
    ]
}

/// The file of `--state-file`. Without a path, it saves nothing.
struct StateFile<'a> {
    path: Option<&'a Path>,
    saved: Option<Position>,
    saved_at: Instant,
    /// Keeps a second process out, which would deliver each event again.
    _lock: Option<File>,
}

impl<'a> StateFile<'a> {
    fn open(path: Option<&'a Path>) -> Result<Self> {
        let lock = path.map(lock_beside).transpose()?;
        let mut state = Self { path, saved: None, saved_at: Instant::now(), _lock: lock };
        let Some(path) = path else { return Ok(state) };

        let failed = |why: String| Failure::new(format!("{why}; file={}", path.display()));
        match std::fs::read(path) {
            Ok(content) => {
                let damaged =
                    |_| failed("state file holds no position, delete it or choose another".to_owned());
                state.saved = Some(serde_json::from_slice(&content).map_err(damaged)?);
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(failed(format!("cannot read the state file: {error}"))),
        }
        Ok(state)
    }

    fn save(&mut self, follower: &Follower) -> Result<()> {
        let Some(path) = self.path else { return Ok(()) };
        let position = follower.position().ok_or_else(|| Failure::new(NEEDS_TIMES))?;
        if self.saved == Some(position) {
            return Ok(());
        }

        let failed =
            |error| Failure::new(format!("cannot write the state file: {error}; file={}", path.display()));
        replace(path, &position).map_err(failed)?;
        self.saved = Some(position);
        self.saved_at = Instant::now();
        Ok(())
    }
}

/// Locks `PATH.lock` until the result is dropped. A lock on the state file itself would end when that is replaced.
fn lock_beside(path: &Path) -> Result<File> {
    let mut lock_path = path.as_os_str().to_owned();
    lock_path.push(".lock");

    let failed = |why: String| Failure::new(format!("{why}; file={}", path.display()));
    let cannot_lock = |error: io::Error| failed(format!("cannot lock the state file: {error}"));
    let file = File::options().create(true).append(true).open(lock_path).map_err(cannot_lock)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => {
            Err(failed("another process uses the state file, stop it or choose another file".to_owned()))
        }
        Err(TryLockError::Error(error)) => Err(cannot_lock(error)),
    }
}

/// Replaces the file in one step, so that a crash leaves the old position or the new one.
fn replace(path: &Path, position: &Position) -> io::Result<()> {
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut file = NamedTempFile::new_in(folder)?;
    file.write_all(format!("{}\n", json!(position)).as_bytes())?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    Ok(())
}
