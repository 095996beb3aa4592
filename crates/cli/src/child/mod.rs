//! Child processes of commands such as `lock`, `elect` and `watch`: start, signals and exit code.
//!
//! A child runs in a process group of its own, and stopping it ends the whole group. A process that leaves the group,
//! as with `setsid`, is not tracked.

mod credentials;
mod terminal;
pub mod watchdog;

use std::ffi::{OsStr, OsString};
use std::future::Future;
use std::io::{self, IsTerminal as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use folkmoot_client::Session;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::AsyncWriteExt as _;
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

pub use self::credentials::CredentialArgs;
use self::terminal::Terminal;
use self::watchdog::Watchdog;
use crate::client::ConnectOptions;
use crate::conventions::conventions;
use crate::failure::{EXIT_FAILURE, Failure, Result};
use crate::named_contexts::NAME_VARIABLE;
use crate::os;
use crate::output::note;
use crate::values::duration;

/// Interval for checking the state of a process group, whose changes the system does not report.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A shell adds the number of the signal that has ended a command to this exit code.
const EXIT_BY_SIGNAL: i32 = 128;
/// A command receives SIGTERM at most this fraction of the TTL before its session would expire.
const GRACE_TTL_DIVISOR: u32 = 10;
/// The remaining time of a session is checked again after this fraction of it.
const RECHECK_DIVISOR: u32 = 8;

/// The arguments of [`pass_on_context`].
static CONTEXT: OnceLock<InheritedContext> = OnceLock::new();

struct InheritedContext {
    name: String,
    withheld: Vec<String>,
}

/// Selects a named context for all children of this process, so that they write to the cluster that holds their lock.
/// They do not receive the variables `withheld`, which may describe another cluster.
pub fn pass_on_context(name: String, withheld: Vec<String>) {
    CONTEXT.get_or_init(|| InheritedContext { name, withheld });
}

/// Options of commands that run a child process.
#[derive(Args, Clone, Debug)]
pub struct ChildArgs {
    /// Time from SIGTERM until SIGKILL when the command is stopped
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration)]
    pub kill_after: Duration,
}

/// Fails unless `program` is an executable file. For a command that runs only later, perhaps unattended.
pub fn check_program(program: &OsStr) -> Result<()> {
    const EXECUTE_BITS: u32 = 0o111;
    let is_executable = |path: &Path| {
        path.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & EXECUTE_BITS != 0)
    };

    let is_found = if program.as_encoded_bytes().contains(&b'/') {
        is_executable(Path::new(program))
    } else {
        // Without the variable, the system searches folders of its own choice.
        std::env::var_os("PATH").is_none_or(|folders| {
            std::env::split_paths(&folders).any(|folder| is_executable(&folder.join(program)))
        })
    };
    if is_found {
        return Ok(());
    }
    Err(Failure::new(format!(
        "cannot run command: no such executable file, check its path and its mode; command={}",
        program.to_string_lossy()
    )))
}

/// A running child process. Dropping it kills its process group.
pub struct Running {
    group: Group,
    watchdog: Watchdog,
}

impl Running {
    /// Starts the command with `variables` added to the environment of this process.
    ///
    /// # Errors
    /// Fails if the program does not exist or cannot be run; an empty command is a usage error.
    pub fn start<'a>(
        command: &[OsString],
        variables: impl IntoIterator<Item = (&'a str, &'a OsStr)>,
    ) -> Result<Self> {
        Self::spawn(command, variables, &[], Stdio::inherit(), None)
    }

    /// Starts the command like [`Running::start`], without the variables that `credentials` withholds.
    ///
    /// # Errors
    /// As [`Running::start`].
    pub fn start_withholding<'a>(
        command: &[OsString],
        variables: impl IntoIterator<Item = (&'a str, &'a OsStr)>,
        credentials: CredentialArgs,
    ) -> Result<Self> {
        Self::spawn(command, variables, &credentials.withheld(), Stdio::inherit(), None)
    }

    /// Starts the command like [`Running::start_withholding`], with `input` on its standard input.
    ///
    /// # Errors
    /// As [`Running::start`].
    pub fn start_with_input<'a>(
        command: &[OsString],
        variables: impl IntoIterator<Item = (&'a str, &'a OsStr)>,
        credentials: CredentialArgs,
        input: Bytes,
    ) -> Result<Self> {
        let held_session = None;
        let mut running =
            Self::spawn(command, variables, &credentials.withheld(), Stdio::piped(), held_session)?;
        let stdin = running.group.leader.stdin.take();

        // Write in a separate task, because the child may not read its input right away. It is not an error if the
        // child exits without reading it.
        tokio::spawn(async move {
            if let Some(mut stdin) = stdin {
                let _ = stdin.write_all(&input).await;
            }
        });
        Ok(running)
    }

    /// Starts the command in a new process group under a watchdog, without the `withheld` variables. With `held`, the
    /// watchdog kills the group when that session would expire.
    fn spawn<'a>(
        command: &[OsString],
        variables: impl IntoIterator<Item = (&'a str, &'a OsStr)>,
        withheld: &[String],
        stdin: Stdio,
        held: Option<(&Session, &ConnectOptions)>,
    ) -> Result<Self> {
        let Some((program, arguments)) = command.split_first() else {
            return Err(Failure::usage("no command after --"));
        };

        let failed = |error: io::Error| {
            Failure::new(format!("cannot run command: {error}; command={}", program.to_string_lossy()))
        };

        let mut command = Command::new(program);
        for name in withheld {
            command.env_remove(name);
        }
        if let Some(context) = CONTEXT.get() {
            command.env(NAME_VARIABLE, &context.name);
            for name in &context.withheld {
                command.env_remove(name);
            }
        }
        command.args(arguments).envs(variables).stdin(stdin);

        let mut watchdog = Watchdog::guard(command.as_std_mut(), held).map_err(failed)?;
        let leader = command.spawn().inspect_err(|_| watchdog.dismiss()).map_err(failed)?;
        let id = leader.id().and_then(|id| Pid::from_raw(id.cast_signed())).expect("was not waited for");
        Ok(Self { group: Group { leader, id, terminal: Terminal::open(id) }, watchdog })
    }

    /// Waits for the child to exit. Processes that it has left in the background continue.
    ///
    /// # Cancel safety
    /// May be dropped and called again.
    pub async fn wait(&mut self) -> Result<ExitStatus> {
        self.group.wait_for_leader().await.inspect(|_| self.watchdog.dismiss())
    }

    /// Sends SIGTERM to the process group, and SIGKILL after `kill_after`. Returns when the group has ended.
    pub async fn stop(&mut self, kill_after: Duration) -> Result<ExitStatus> {
        self.group.stop(kill_after).await.inspect(|_| self.watchdog.dismiss())
    }

    /// Runs the child under a lock or leadership of `session`, and returns when its process group has ended (M-12).
    ///
    /// The group is stopped when the child exits, when `stop` or `lost` resolves, and shortly before the
    /// session would expire. The exit code is converted by [`outcome`].
    /// If this process is killed, the watchdog uses `connect` to revoke the lease.
    pub async fn run_while_held<'a>(
        command: &[OsString],
        variables: impl IntoIterator<Item = (&'a str, &'a OsStr)>,
        session: &Session,
        connect: &ConnectOptions,
        lost: impl Future<Output = Failure>,
        stop: impl Future<Output = ()>,
        kill_after: Duration,
    ) -> Result<()> {
        let Self { mut group, mut watchdog } =
            Self::spawn(command, variables, &[], Stdio::inherit(), Some((session, connect)))?;

        // Another program of a pipeline may need the terminal. The child then gets it only on demand.
        if io::stdin().is_terminal()
            && io::stdout().is_terminal()
            && let Some(terminal) = &group.terminal
        {
            terminal.lend();
        }

        // Stops the group in order: SIGTERM arrives `grace` before the session would expire.
        let run = async {
            let grace = kill_after.min(session.ttl() / GRACE_TTL_DIVISOR);
            let ignore_time_left = drop;
            let mut has_succeeded = false;
            let failure = tokio::select! {
                biased;
                failure = lost => Some(failure),
                () = until_remaining(session, grace, ignore_time_left) => Some(expired()),
                () = stop => None,
                status = group.wait_for_leader() => {
                    has_succeeded = status?.success();
                    None
                }
            };

            if has_succeeded && os::is_group_running(group.id) {
                note("stopping the command's background processes; start a daemon with setsid");
            }
            let status = group.stop(kill_after).await?;
            match failure {
                Some(failure) => Err(failure),
                None => outcome(status),
            }
        };

        // Meanwhile, each renewal of the session extends the watchdog's deadline. At the expiry, the group is killed at
        // once.
        let result = tokio::select! {
            result = run => result,
            () = until_remaining(session, Duration::ZERO, |time| watchdog.allow(time)) => {
                group.stop(Duration::ZERO).await.and(Err(expired()))
            }
        };

        watchdog.dismiss();
        result
    }
}

/// Returns the failure of a command that was stopped shortly before its session would expire.
pub fn expired() -> Failure {
    Failure::new("command stopped, because the session was not renewed in time")
}

/// Returns whether one of the signals that stop a service has ended the command.
pub fn is_signalled(failure: &Failure) -> bool {
    [Signal::HUP, Signal::INT, Signal::TERM].iter().any(|signal| *failure == ended_by(*signal))
}

/// Returns the failure that [`outcome`] returns for a command that `signal` has ended.
fn ended_by(signal: Signal) -> Failure {
    Failure::silent((EXIT_BY_SIGNAL + signal.as_raw()) as u8)
}

/// Returns whether Ctrl-C has ended the command. While the command has the terminal, only it receives that signal.
pub fn is_ctrl_c(failure: &Failure) -> bool {
    *failure == ended_by(Signal::INT) && io::stdin().is_terminal()
}

/// Waits until the session has only `least` left. Meanwhile calls `report` repeatedly with the time until then, each
/// time well before the time of the previous call has passed.
async fn until_remaining(session: &Session, least: Duration, mut report: impl FnMut(Duration)) {
    loop {
        let time = session.remaining().saturating_sub(least);
        if time.is_zero() {
            return;
        }
        report(time);
        sleep(time / RECHECK_DIVISOR).await;
    }
}

/// The process group of a child.
struct Group {
    leader: Child,
    id: Pid,
    terminal: Option<Terminal>,
}

impl Group {
    /// Waits for the child itself to exit. Meanwhile, lends it the terminal whenever job control has stopped it.
    async fn wait_for_leader(&mut self) -> Result<ExitStatus> {
        loop {
            tokio::select! {
                status = self.leader.wait() => return Ok(status?),
                () = sleep(POLL_INTERVAL), if self.terminal.is_some() => {
                    if let Some(terminal) = &self.terminal {
                        terminal.handle_stop();
                    }
                }
            }
        }
    }

    /// Waits until all processes of the group have ended, and returns the exit status of the child.
    async fn wait(&mut self) -> Result<ExitStatus> {
        let status = self.wait_for_leader().await?;
        while os::is_group_running(self.id) {
            sleep(POLL_INTERVAL).await;
        }
        Ok(status)
    }

    /// Sends SIGTERM, and SIGKILL after `kill_after`. Returns the exit status of the child once the group has ended.
    async fn stop(&mut self, kill_after: Duration) -> Result<ExitStatus> {
        // Signalling fails if the group has ended, or belongs to another user. Waiting is right in both cases.
        let _ = kill_process_group(self.id, Signal::TERM);
        // A stopped process runs its handler for SIGTERM only after it was continued.
        let _ = kill_process_group(self.id, Signal::CONT);
        let _ = timeout(kill_after, self.wait()).await;

        // Also after a successful wait, which can miss a process that was just started.
        let _ = kill_process_group(self.id, Signal::KILL);
        self.wait().await
    }
}

/// Converts the child's exit status into this process's result: the same exit code or, as in a shell, 128 plus the
/// signal number.
pub fn outcome(status: ExitStatus) -> Result<()> {
    let code = match (status.code(), status.signal()) {
        (Some(0), _) => return Ok(()),
        (Some(code), _) => code,
        (None, Some(signal)) => EXIT_BY_SIGNAL + signal,
        (None, None) => EXIT_FAILURE.into(),
    };

    if conventions().reports_child_status {
        note(&format!("Error: exit status {code}"));
    }
    Err(Failure::silent(u8::try_from(code).unwrap_or(EXIT_FAILURE)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exit_code_of_the_child_is_propagated() {
        assert_eq!(outcome(ExitStatus::from_raw(0)), Ok(()));
        assert_eq!(outcome(ExitStatus::from_raw(3 << 8)), Err(Failure::silent(3)));
        assert_eq!(outcome(ExitStatus::from_raw(15)), Err(Failure::silent(143)));
    }
}
