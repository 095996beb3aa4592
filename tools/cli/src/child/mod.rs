//! Child processes of commands such as `lock`, `elect` and `watch`: start, signals and exit code.
//!
//! A child runs in a process group of its own, below a [`watchdog`]. Stopping it ends the whole group and, on Linux, also
//! the descendants that have left the group, as `setsid` and `timeout` do.
//!
//! A lock's command never outlives its session.

mod credentials;
mod terminal;
mod tree;
pub mod watchdog;

use std::ffi::{OsStr, OsString};
use std::future::Future;
use std::io::{self, IsTerminal as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use folkmoot_client::Session;
use rustix::process::Signal;
use tokio::io::AsyncWriteExt as _;
use tokio::process::ChildStdin;
use tokio::time::{sleep, timeout};

pub use self::credentials::CredentialArgs;
use self::terminal::Terminal;
use self::tree::{Adoption, ProcessTree};
use self::watchdog::{Launch, Report, Watchdog};
use crate::client::ConnectOptions;
use crate::conventions::conventions;
use crate::failure::{EXIT_FAILURE, Failure, Result};
use crate::instance_id;
use crate::named_contexts::NAME_VARIABLE;
use crate::output::note;
use crate::signals::StopRequests;
use crate::values::duration;

/// Interval for checking the processes of a command that is being stopped, whose changes the system does not report.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A process that still runs this long after SIGKILL belongs to another user, or is stuck in the kernel.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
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
    /// Time from SIGTERM until SIGKILL when the command is stopped (experimental)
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

/// A running child process. Dropping it kills all its processes.
pub struct Running {
    watchdog: Watchdog,
    tree: ProcessTree,
    terminal: Option<Terminal>,
    /// Set once the child itself has exited.
    status: Option<ExitStatus>,
    /// Whether the watchdog still has children to report on.
    expects_reports: bool,
    /// Whether a process has outlasted [`KILL_TIMEOUT`].
    has_survivors: bool,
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
        let stdin = running.watchdog.take_stdin().map(ChildStdin::from_std).transpose()?;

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
    /// watchdog kills its processes when that session would expire.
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

        let mut launch = Launch {
            program: program.clone(),
            arguments: arguments.to_vec(),
            removed_variables: withheld.to_vec(),
            added_variables: vec![instance_id::variable()?],
            time: held.map(|(session, _)| session.remaining()),
        };
        if let Some(context) = CONTEXT.get() {
            launch.added_variables.push((NAME_VARIABLE.into(), context.name.clone().into()));
            launch.removed_variables.extend_from_slice(&context.withheld);
        }
        launch.added_variables.extend(variables.into_iter().map(|(name, value)| (name.into(), value.into())));

        let adoption = held.is_some().then(Adoption::prepare);
        let (watchdog, mut tree) = Watchdog::start(&launch, stdin, held).map_err(failed)?;
        tree.adoption = adoption;

        let terminal = Terminal::open(tree.group);
        Ok(Self { watchdog, tree, terminal, status: None, expects_reports: true, has_survivors: false })
    }

    /// Waits for the child to exit. Processes that it has left in the background continue.
    ///
    /// # Cancel safety
    /// May be dropped and called again.
    pub async fn wait(&mut self) -> Result<ExitStatus> {
        let status = self.wait_for_child().await;
        self.dismiss_watchdog();
        Ok(status)
    }

    /// Sends SIGTERM to the child's processes, and SIGKILL after `kill_after`. Returns when all have ended.
    ///
    /// # Errors
    /// Fails if a process survives SIGKILL.
    pub async fn stop(&mut self, kill_after: Duration) -> Result<ExitStatus> {
        self.end_processes(kill_after).await;
        if self.has_survivors {
            return Err(not_stopped());
        }
        self.wait().await
    }

    /// Sends the signals of [`Running::stop`], and names the processes that survive them, once.
    async fn end_processes(&mut self, kill_after: Duration) {
        if self.has_survivors {
            self.tree.kill();
            return;
        }

        let _ = timeout(kill_after, self.signal_until_ended(ProcessTree::terminate)).await;
        // Also after a successful wait, which can miss a new process if the watchdog can't adopt it.
        let killed = timeout(KILL_TIMEOUT, self.signal_until_ended(|tree| tree.kill())).await;

        self.has_survivors = killed.is_err();
        if self.has_survivors {
            let ids: Vec<_> =
                self.tree.processes().iter().map(|process| process.id.as_raw_nonzero()).collect();
            let group = self.tree.group.as_raw_nonzero();
            note(&format!("cannot kill some processes, end them as their user; pids={ids:?} group={group}"));
        }
    }

    /// Waits for the processes that have survived SIGKILL. Fails when `lost` resolves, or on another stop request.
    async fn wait_for_survivors(&mut self, lost: impl Future<Output = Failure>) -> Result<()> {
        let mut stop_requests = StopRequests::listen()?;
        note("waiting for them to end; send SIGINT or SIGTERM to release anyway");
        tokio::select! {
            () = self.wait_for_all() => Ok(()),
            failure = lost => Err(failure),
            () = stop_requests.next() => Err(not_stopped()),
        }
    }

    /// Calls `signal` again and again, until all processes have ended.
    async fn signal_until_ended(&mut self, signal: impl Fn(&mut ProcessTree)) {
        loop {
            signal(&mut self.tree);
            if timeout(POLL_INTERVAL, self.wait_for_all()).await.is_ok() {
                return;
            }
        }
    }

    async fn wait_for_all(&mut self) {
        while self.expects_reports {
            self.handle_report().await;
        }
        while self.tree.is_running() {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits for the child itself to exit.
    async fn wait_for_child(&mut self) -> ExitStatus {
        loop {
            match self.status {
                Some(status) => return status,
                None => self.handle_report().await,
            }
        }
    }

    /// Waits for the watchdog's next report. Lends the terminal to a child that job control has stopped.
    async fn handle_report(&mut self) {
        match self.watchdog.next_report().await {
            Some(Report::Stopped(signal)) => {
                if let Some(terminal) = &self.terminal {
                    terminal.handle_stop(signal);
                }
            }
            Some(Report::Exited(status)) => {
                self.status.get_or_insert(ExitStatus::from_raw(status));
            }
            Some(Report::AllEnded) => self.expects_reports = false,
            None => {
                note("killing the command, because its watchdog has ended");
                self.dismiss_watchdog();
                self.tree.kill();
                self.status.get_or_insert(ExitStatus::from_raw(Signal::KILL.as_raw()));
            }
        }
    }

    fn dismiss_watchdog(&mut self) {
        self.watchdog.dismiss();
        self.tree.watchdog = None;
        self.expects_reports = false;
    }

    /// Runs the child under a lock, leadership or claim of `session`, and returns when all its processes have ended
    /// (M-12).
    ///
    /// They are stopped when the child exits, when `stop` or `lost` resolves, and shortly before the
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
        let mut running = Self::spawn(command, variables, &[], Stdio::inherit(), Some((session, connect)))?;
        let extend_time = running.watchdog.time_extender()?;

        // Another program of a pipeline may need the terminal. The child then gets it only on demand.
        if io::stdin().is_terminal()
            && io::stdout().is_terminal()
            && let Some(terminal) = &running.terminal
        {
            terminal.lend();
        }

        // Stops the command in order: SIGTERM arrives `grace` before the session would expire.
        let run = async {
            let grace = kill_after.min(session.ttl() / GRACE_TTL_DIVISOR);
            let ignore_time_left = drop;
            let mut lost = pin!(lost);
            let mut is_lost = false;
            let mut has_succeeded = false;
            let failure = tokio::select! {
                biased;
                failure = &mut lost => {
                    is_lost = true;
                    Some(failure)
                }
                () = until_remaining(session, grace, ignore_time_left) => Some(expired()),
                () = stop => None,
                status = running.wait_for_child() => {
                    has_succeeded = status.success();
                    None
                }
            };

            if has_succeeded && running.tree.is_running() {
                note("stopping the command's background processes; start a daemon through a service manager");
            }
            running.end_processes(kill_after).await;
            if running.has_survivors && !is_lost {
                running.wait_for_survivors(lost).await?;
            }

            match failure {
                Some(failure) => Err(failure),
                None => outcome(running.wait_for_child().await),
            }
        };

        // Meanwhile, each renewal of the session extends the watchdog's deadline. At the expiry, the command is killed
        // at once.
        let result = tokio::select! {
            result = run => result,
            () = until_remaining(session, Duration::ZERO, extend_time) => {
                running.end_processes(Duration::ZERO).await;
                Err(expired())
            }
        };
        running.dismiss_watchdog();
        result
    }
}

fn not_stopped() -> Failure {
    Failure::new("some processes of the command are still running")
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
