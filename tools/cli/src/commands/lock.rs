//! Locks: `lock`.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

use clap::Args;
use folkmoot_client::unstable::{Acceptance, LockMode};
use folkmoot_client::{Client, Error, Get, GetResponse, Guard, Session, SessionBuilder};

use crate::child::{ChildArgs, Running};
use crate::context::Context;
use crate::conventions::conventions;
use crate::failure::{Failure, Result};
use crate::outages::Retries;
use crate::output::plain::Show;
use crate::output::{fields, json, note, plain};
use crate::signals::StopRequests;
use crate::values::duration;

/// Environment variables that pass the lock's key to the child command. The second is the name that etcdctl uses.
const KEY_VARIABLES: [&str; 2] = ["FOLKMOOT_LOCK_KEY", "ETCD_LOCK_KEY"];
/// Environment variables that pass the fencing token (the lock key's create revision) to the child command. The token
/// grows with every holder, so the protected resource can reject a former holder that is unaware of having lost the
/// lock.
const REVISION_VARIABLES: [&str; 2] = ["FOLKMOOT_LOCK_REV", "ETCD_LOCK_REV"];

/// Acquire a lock, and hold it until Ctrl-C or while a command runs
///
/// Without a command: prints the key of the lock, and holds the lock until Ctrl-C.
///
/// With a command: runs it while holding the lock, and exits with the command's exit code.
/// FOLKMOOT_LOCK_KEY contains the key of the lock, and FOLKMOOT_LOCK_REV the fencing token, a number that
/// grows with every holder.
///
/// The wait outlasts outages of the store, until --timeout. Under the name etcdctl, it ends with its session.
///
/// The lock is released after all processes of the command have ended: its process group and, on Linux, all
/// other descendants, including daemons. They receive SIGTERM, and later SIGKILL, when the command exits, the
/// lock is lost, or folkmoot receives a signal. If folkmoot is killed, paused or cut off from the store, they
/// are killed before the TTL ends. If folkmoot is killed, the lock is released as soon as they have ended.
///
/// Under the name folkmoot, `lock list` lists the holders, and a verb such as list, status or release is the
/// name of a lock only after --: `folkmoot lock -- release ./release.sh`.
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot lock deploy                             holds it until Ctrl-C
  folkmoot lock deploy ./deploy.sh --all           runs while holding the lock
  folkmoot lock --try deploy ./deploy.sh           fails if the lock is held
  folkmoot lock --timeout 1m deploy ./deploy.sh    waits at most a minute
  folkmoot lock --limit 3 downloads ./fetch.sh     at most three run at a time
  folkmoot lock --read schema ./export.sh          runs beside other readers
  folkmoot lock --write schema ./migrate.sh        alone, after the readers
  folkmoot lock --ttl 5s deploy sh -c 'echo $FOLKMOOT_LOCK_REV'
                                                   free 5 s after a power cut")]
pub struct LockArgs {
    /// Name of the lock
    name: String,
    /// Command to run while holding the lock, with its arguments
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<OsString>,
    #[command(flatten)]
    session: SessionArgs,
    /// Maximum wait for the lock; then exit with code 1 [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = duration, conflicts_with = "no_wait")]
    timeout: Option<Duration>,
    /// Exit with code 1 instead of waiting if the lock is held
    #[arg(id = "no_wait", long = "try")]
    no_wait: bool,
    /// Admit up to N holders at a time; if contenders differ, the smallest limit applies (experimental)
    #[arg(long, group = "mode", value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
    /// Share the lock with other readers; wait for earlier writers (experimental)
    #[arg(long, group = "mode")]
    read: bool,
    /// Exclude readers and other writers (experimental)
    #[arg(long, group = "mode")]
    write: bool,
    #[command(flatten)]
    child: ChildArgs,
}

/// Options of the session that holds a lock or a leadership.
#[derive(Args)]
pub struct SessionArgs {
    /// Time until the lock or leadership is freed if this process stops responding: seconds, or under the name
    /// folkmoot also 30s or 1m
    #[arg(long, value_name = "TTL", default_value_t = conventions().session_ttl.as_secs(),
        value_parser = clap::value_parser!(u64).range(1..=86_400))]
    ttl: u64,
    /// Free it about 1 s after the connection closes; a faulty proxy can then cause two holders (experimental)
    #[arg(long)]
    bind_lease: bool,
}

impl SessionArgs {
    /// Returns the settings of a session. A TTL below the library's minimum is allowed, because the user has chosen it.
    pub fn builder(&self, store: &Client) -> SessionBuilder {
        let session = store.session().ttl(Duration::from_secs(self.ttl)).allow_short_ttl();
        if self.bind_lease { session.bind(true) } else { session }
    }
}

impl LockArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let mut stop_requests = StopRequests::listen_to_all()?;
        let mut last_session = None;
        let acquired = tokio::select! {
            acquired = self.acquire_in_time(context, &mut last_session) => acquired,
            () = stop_requests.next() => Err(interrupted()),
        };
        let Some(session) = last_session else { return acquired.map(drop) };

        let outcome = match acquired {
            Ok(guard) => self.hold(context, &session, guard, &mut stop_requests).await,
            Err(failure) => Err(failure),
        };
        // Revoking the lease also deletes the lock's key, even if unlocking failed or was skipped by an early return.
        let closed = session.close().await.map_err(Failure::from);
        outcome.and_then(|()| excuse_failed_release(&self.command, closed))
    }

    /// Connects, and waits for the lock until `--timeout`. The caller closes `last_session`, also after a cancellation.
    async fn acquire_in_time(&self, context: &Context, last_session: &mut Option<Session>) -> Result<Guard> {
        let store = context.store().await?;
        let acquire = self.acquire(&store, last_session);

        let Some(timeout) = self.timeout else { return acquire.await };
        match tokio::time::timeout(timeout, acquire).await {
            Ok(acquired) => acquired,
            Err(_) => Err(Failure::new(format!("lock not acquired in time; timeout={timeout:?}"))),
        }
    }

    /// Joins the queue, and again in a new session after each loss or outage (M-13). `Client::lock` does the same, but
    /// has neither short TTLs nor a session for the watchdog.
    async fn acquire(&self, store: &Client, last_session: &mut Option<Session>) -> Result<Guard> {
        let may_retry = conventions().outlasts_outages && !self.no_wait;
        let acceptance = Acceptance::default();
        let mut retries = Retries::default();
        loop {
            let attempt = match self.session.builder(store).open().await {
                Ok(session) => self.lock(last_session.insert(session)).await,
                Err(error) => Err(error),
            };
            match attempt {
                Err(error) if may_retry && acceptance.outlasts(&error) => {
                    retries.pause("wait for the lock was interrupted", &error).await;
                }
                attempt => return Ok(attempt?),
            }

            if let Some(session) = last_session.take() {
                // If this fails, the lease expires.
                let _ = session.close().await;
            }
        }
    }

    /// Holds the lock until the command ends, a stop request arrives or it is lost, and releases it.
    async fn hold(
        &self,
        context: &Context,
        session: &Session,
        guard: Guard,
        stop_requests: &mut StopRequests,
    ) -> Result<()> {
        let outcome = if self.command.is_empty() {
            // An early return leaves the release to the end of the session.
            print_key(context, session, &guard).await?;
            tokio::select! {
                why = guard.lost() => Err(lost("lock", &why)),
                () = stop_requests.next() => Ok(()),
            }
        } else {
            self.run_command(context, session, &guard, stop_requests.next()).await
        };

        // A lost lock needs no unlocking, and the server may be unreachable.
        if guard.check().is_ok() {
            let released = release_in_time(context, "the lock", guard.unlock()).await;
            return outcome.and(excuse_failed_release(&self.command, released));
        }
        outcome
    }

    /// Runs the command with the lock's key and fencing token in its environment. Stops it when `stop` resolves, when
    /// the lock is lost, and shortly before the session would expire. The caller unlocks.
    async fn run_command(
        &self,
        context: &Context,
        session: &Session,
        guard: &Guard,
        stop: impl Future<Output = ()>,
    ) -> Result<()> {
        let revision = OsString::from(guard.token().revision.to_string());
        let key_variables = KEY_VARIABLES.map(|name| (name, OsStr::from_bytes(guard.key())));
        let revision_variables = REVISION_VARIABLES.map(|name| (name, revision.as_os_str()));
        let variables = key_variables.into_iter().chain(revision_variables);

        let loss = async { lost("lock", &guard.lost().await) };
        let kill_after = self.child.kill_after;
        Running::run_while_held(&self.command, variables, session, &context.connect, loss, stop, kill_after)
            .await
    }

    /// Acquires the lock in the mode of the flags. With `--try`, it does not wait.
    async fn lock(&self, session: &Session) -> folkmoot_client::Result<Guard> {
        let mode = match self.limit {
            Some(limit) => LockMode::Semaphore { limit },
            None if self.read => LockMode::Read,
            None if self.write => LockMode::Write,
            None => LockMode::Exclusive,
        };
        let mut mutex = session.mutex(&self.name).mode(mode);
        if conventions().lock_has_empty_value {
            mutex = mutex.owner("").unrecorded();
        }

        if self.no_wait { mutex.try_lock().await } else { mutex.lock().await }
    }
}

async fn print_key(context: &Context, session: &Session, guard: &Guard) -> Result<()> {
    let held = key_of(session.client(), guard.key()).await?;
    let show = if conventions().lock_has_empty_value { Show::Both } else { Show::Key };
    context.printer.print_response(
        || plain::range(&held, show, context.printer.is_hex()),
        || fields::range(&held),
        || json::range(&held),
    )
}

fn interrupted() -> Failure {
    Failure::new("interrupted while waiting for the lock")
}

/// Returns the failure for a lock or leadership that was lost.
pub fn lost(what: &str, why: &Error) -> Failure {
    Failure::new(format!("the {what} was lost: {}", why.message()))
}

/// Releases a lock, leadership or registration, but waits no longer than `--command-timeout`. After a timeout, the
/// release still happens when the lease ends.
pub async fn release_in_time<T>(
    context: &Context,
    what: &str,
    release: impl Future<Output = std::result::Result<T, Error>>,
) -> Result<()> {
    let timeout = context.connect.command_timeout;
    match tokio::time::timeout(timeout, release).await {
        Ok(released) => Ok(released.map(drop)?),
        Err(_) => Err(Failure::new(format!("{what} was not released in time; command_timeout={timeout:?}"))),
    }
}

/// Turns a failed release after a command into a warning, so that a script doesn't repeat work that has succeeded.
/// Without a command, and as in etcdctl, it remains a failure.
pub fn excuse_failed_release(command: &[OsString], released: Result<()>) -> Result<()> {
    match released {
        Err(failure) if !command.is_empty() && conventions().outlasts_outages => {
            note(&format!("release failed, others may have to wait for the TTL: {}", failure.describe()));
            Ok(())
        }
        released => released,
    }
}

/// Reads the key of a held lock or leadership.
pub async fn key_of(store: &Client, key: &[u8]) -> Result<GetResponse> {
    let response = store.get(Get::new(key)).await?;
    if response.kvs.is_empty() {
        return Err(Failure::new(format!(
            "lost right after it was acquired: the key was deleted; key={}",
            key.escape_ascii()
        )));
    }
    Ok(response)
}
