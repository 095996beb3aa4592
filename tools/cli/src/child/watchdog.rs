//! The parent of a command. It adopts the command's orphans, and kills all of its processes when `folkmoot` cannot,
//! because that was killed or is paused.
//!
//! The watchdog is this binary under another name, and its argument is the descriptor of a socket. From that it reads a
//! line with a [`Launch`], a line with a [`Release`], and then numbers of four bytes: how many more milliseconds the
//! command may run. The end of the input ends the command at once. It writes a line with [`Started`], and then one for
//! each [`Report`].

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write as _};
use std::os::fd::{AsFd as _, AsRawFd as _, FromRawFd as _, RawFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::time::{Duration, Instant};

use folkmoot_client::unstable::decode::{ElectionRecord, recorded_recipe};
use folkmoot_client::{Client, Compare, Is, Put, RecipeKind, Session};
use rustix::io::{Errno, FdFlags, fcntl_setfd};
use rustix::process::{Pid, WaitOptions, getpid, wait};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, Lines};

use super::POLL_INTERVAL;
use super::tree::ProcessTree;
use crate::client::ConnectOptions;
use crate::failure::{Failure, Result};
use crate::os;

/// The name lacks "folkmoot", so that `pkill -9 -f folkmoot` spares the watchdog.
pub const NAME: &str = "command-watchdog";

/// systemd signals all processes of a unit, and a command may signal its parent. Neither must end the watchdog.
const IGNORED_SIGNALS: [libc::c_int; 7] =
    [libc::SIGHUP, libc::SIGINT, libc::SIGQUIT, libc::SIGTERM, libc::SIGUSR1, libc::SIGUSR2, libc::SIGALRM];

/// The command to start. As the watchdog's own arguments and variables, they would affect it, and match `pkill -f`.
#[derive(Serialize, Deserialize)]
pub(super) struct Launch {
    pub program: OsString,
    pub arguments: Vec<OsString>,
    pub removed_variables: Vec<String>,
    pub added_variables: Vec<(String, OsString)>,
    /// How long the command may run unless it is given more time; `None` for no limit.
    pub time: Option<Duration>,
}

/// The process id of the command, or why it could not start.
type Started = std::result::Result<i32, String>;

/// A change in the state of the command.
#[derive(Serialize, Deserialize)]
pub(super) enum Report {
    /// Job control has stopped it with this signal.
    Stopped(i32),
    /// It has ended with this wait status.
    Exited(i32),
    /// The watchdog has no child left. On Linux, this proves that all descendants have ended.
    AllEnded,
}

/// A lease that the watchdog revokes after it has killed the command. It contains credentials, so it must not be passed as
/// an argument or a variable.
#[derive(Serialize, Deserialize)]
struct Release {
    lease: i64,
    ttl: Duration,
    connect: ConnectOptions,
    environment: String,
    /// The password file may name another user by the time of the release, so the lease needs its owner's secret (S-17).
    client_secret: u128,
    /// The holder of the lease, as `instance:pid`.
    process: String,
}

impl Release {
    fn revoke(self) -> Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let store = runtime.block_on(self.connect.store_with_secret(self.client_secret))?;
        let store = store.in_environment(&self.environment)?;
        // The release matters more than its explanation.
        let _ = runtime.block_on(record_crash(&store, self.lease, &self.process));
        runtime.block_on(store.lease_revoke(self.lease))?;
        Ok(())
    }
}

/// Leaves a reason in the record of an election that `lease` leads. The revocation would look like a resignation.
async fn record_crash(store: &Client, lease: i64, process: &str) -> folkmoot_client::Result<()> {
    let with_keys = true;
    let Some(state) = store.lease_ttl(lease, with_keys).await? else { return Ok(()) };
    for key in state.keys {
        if let Some((_, RecipeKind::Election)) = recorded_recipe(&key) {
            let is_own = Compare::lease(key.clone(), Is::Equal, lease);
            let record = ElectionRecord::encode("its process was killed or has stalled", process);
            let reason = Put::new(key, record).lease(lease);
            store.txn().when(is_own).and_then(reason).commit().await?;
        }
    }
    Ok(())
}

/// A running watchdog. Dropping it kills the command, unless it was dismissed.
pub(super) struct Watchdog {
    process: Child,
    reports: Lines<tokio::io::BufReader<tokio::net::UnixStream>>,
}

impl Watchdog {
    /// Starts a watchdog, and waits until it has started the command in a new process group. With `held`, the command
    /// and that session end together.
    pub fn start(
        launch: &Launch,
        stdin: Stdio,
        held: Option<(&Session, &ConnectOptions)>,
    ) -> io::Result<(Self, ProcessTree)> {
        let (socket, other_end) = UnixStream::pair()?;
        let mut process = spawn_watchdog(other_end, stdin)?;

        let release = held.map(|(session, connect)| Release {
            lease: session.lease(),
            ttl: session.ttl(),
            connect: connect.clone(),
            environment: session.client().environment().unwrap_or_default().to_owned(),
            client_secret: session.client().secret(),
            process: session.client().process(),
        });
        let group = request_start(&socket, launch, release).inspect_err(|_| end(&mut process))?;
        let tree = ProcessTree::new(group, Pid::from_child(&process));

        socket.set_nonblocking(true)?;
        let reports = tokio::io::BufReader::new(tokio::net::UnixStream::from_std(socket)?).lines();
        Ok((Self { process, reports }, tree))
    }

    /// Takes the pipe to the command's standard input, if it has one.
    pub fn take_stdin(&mut self) -> Option<ChildStdin> {
        self.process.stdin.take()
    }

    /// Returns a function that lets the command run for a time from now.
    pub fn time_extender(&mut self) -> io::Result<impl FnMut(Duration) + use<>> {
        let socket = self.reports.get_ref().get_ref().as_fd();
        let mut socket = UnixStream::from(socket.try_clone_to_owned()?);
        // An error means that the watchdog has ended. The caller enforces the same deadline.
        Ok(move |time| drop(socket.write_all(&encode(time))))
    }

    /// Waits for the next report. Returns `None` if the watchdog has ended.
    ///
    /// # Cancel safety
    /// May be dropped and called again.
    pub async fn next_report(&mut self) -> Option<Report> {
        let line = self.reports.next_line().await.ok()??;
        serde_json::from_str(&line).ok()
    }

    /// Ends the watchdog, and leaves the command's processes alone.
    pub fn dismiss(&mut self) {
        end(&mut self.process);
    }
}

fn end(process: &mut Child) {
    let _ = process.kill().and_then(|()| process.wait());
}

/// Starts the watchdog's process. It passes its standard streams on to the command.
fn spawn_watchdog(socket: UnixStream, stdin: Stdio) -> io::Result<Child> {
    let mut command = Command::new(os::own_program()?);
    command.arg0(NAME).arg(socket.as_raw_fd().to_string()).process_group(0).stdin(stdin);

    let inherit_socket = move || Ok(fcntl_setfd(&socket, FdFlags::empty())?);
    // SAFETY: the closure only makes a system call, and neither allocates nor locks.
    unsafe { command.pre_exec(inherit_socket) }.spawn()
}

/// Has the watchdog start the command, and returns the id of its process and group.
fn request_start(mut socket: &UnixStream, launch: &Launch, release: Option<Release>) -> io::Result<Pid> {
    write_line(socket, launch)?;
    // JSON cannot hold a path that is not UTF-8. The lease then lasts for its TTL.
    writeln!(socket, "{}", serde_json::to_string(&release).unwrap_or_else(|_| "null".into()))?;

    // A larger buffer could swallow the first report.
    let started: Started = read_line(&mut BufReader::with_capacity(1, socket))?;
    let id = started.map_err(io::Error::other)?;
    Pid::from_raw(id).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

fn write_line(mut socket: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    writeln!(socket, "{}", serde_json::to_string(message)?)
}

fn read_line<T: DeserializeOwned>(input: &mut impl BufRead) -> io::Result<T> {
    let line = input.lines().next().ok_or_else(|| io::Error::other("its watchdog has ended"))??;
    Ok(serde_json::from_str(&line)?)
}

/// Encodes a time in milliseconds.
fn encode(time: Duration) -> [u8; 4] {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX).to_ne_bytes()
}

fn read_time(input: &mut impl Read) -> io::Result<Duration> {
    let mut milliseconds = [0; 4];
    input.read_exact(&mut milliseconds)?;
    Ok(Duration::from_millis(u32::from_ne_bytes(milliseconds).into()))
}

/// Runs this process as a watchdog: starts the command, kills its processes when `folkmoot` ends or stops extending their
/// time, and then revokes the lease.
pub fn run() -> Result<()> {
    let socket = inherited_socket()?;
    let mut input = BufReader::new(&socket);
    let launch: Launch = read_line(&mut input)?;
    let release: Option<Release> = read_line(&mut input)?;

    // Whatever can fail comes before the start, so that the command never runs unguarded.
    let reports = socket.try_clone()?;
    let (start_reaper, command_id) = std::sync::mpsc::channel();
    let reaper = std::thread::Builder::new().spawn(move || command_id.recv().map(|id| reap(id, &reports)))?;

    let group = start_command(&launch);
    let started: Started = group.as_ref().map(|id| id.as_raw_nonzero().get()).map_err(ToString::to_string);
    // If `folkmoot` has ended, the next read fails too.
    let _ = write_line(&socket, &started);
    let Ok(group) = group else { return Ok(()) };
    let _ = start_reaper.send(group);
    close_standard_streams();

    // Each time is the timeout for reading the next one. A socket rejects a timeout of zero, which also ends the loop.
    let mut allowed = launch.time;
    while socket.set_read_timeout(allowed).is_ok()
        && let Ok(time) = read_time(&mut input)
    {
        allowed = Some(time);
    }

    // A process of another user outlives the signal. The lease is no longer renewed, so it then expires by itself.
    let patience = release.as_ref().map_or(Session::DEFAULT_TTL, |release| release.ttl);
    let tree = ProcessTree::new(group, getpid());
    let first_kill = Instant::now();
    while first_kill.elapsed() < patience {
        tree.kill();
        if reaper.is_finished() && !os::is_group_running(group) {
            return release.map_or(Ok(()), Release::revoke);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Takes over the socket that the argument names, and keeps it from the command.
fn inherited_socket() -> Result<UnixStream> {
    let descriptor = std::env::args_os().nth(1).and_then(|word| word.to_str()?.parse::<RawFd>().ok());
    // SAFETY: the call only sets a flag, and fails unless the descriptor is open.
    let close_on_exec = |descriptor| unsafe { libc::fcntl(descriptor, libc::F_SETFD, libc::FD_CLOEXEC) };
    match descriptor {
        // SAFETY: the descriptor is open, and nothing else in this process uses it.
        Some(descriptor) if close_on_exec(descriptor) == 0 => {
            Ok(unsafe { UnixStream::from_raw_fd(descriptor) })
        }
        _ => Err(Failure::usage("only folkmoot itself starts a watchdog")),
    }
}

/// Starts the command in a new process group, with the signal settings that this process has inherited.
fn start_command(launch: &Launch) -> io::Result<Pid> {
    let mut command = Command::new(&launch.program);
    for name in &launch.removed_variables {
        command.env_remove(name);
    }
    command.args(&launch.arguments).envs(launch.added_variables.iter().cloned()).process_group(0);

    os::adopt_orphans();
    // SAFETY: no handler is installed. The closure only makes system calls, and neither allocates nor locks.
    unsafe {
        // While SIGCHLD is ignored, the system discards exit statuses.
        libc::signal(libc::SIGCHLD, libc::SIG_DFL);
        let inherited = IGNORED_SIGNALS.map(|signal| (signal, libc::signal(signal, libc::SIG_IGN)));
        command.pre_exec(move || {
            for (signal, action) in inherited {
                libc::signal(signal, action);
            }
            Ok(())
        });
    }
    command.spawn().map(|child| Pid::from_child(&child))
}

/// Leaves the standard streams to the command, so that the other end of a pipe never waits for the watchdog.
fn close_standard_streams() {
    let Ok(null) = File::options().read(true).write(true).open("/dev/null") else { return };
    for stream in [libc::STDIN_FILENO, libc::STDOUT_FILENO, libc::STDERR_FILENO] {
        // SAFETY: both descriptors stay open.
        unsafe { libc::dup2(null.as_raw_fd(), stream) };
    }
}

/// Waits for all children, including adopted ones, and reports on the command. Goes on after `folkmoot` has ended.
fn reap(command: Pid, reports: &UnixStream) {
    loop {
        match wait(WaitOptions::UNTRACED) {
            Ok(Some((id, status))) if id == command => {
                let report =
                    status.stopping_signal().map_or(Report::Exited(status.as_raw()), Report::Stopped);
                let _ = write_line(reports, &report);
            }
            Ok(_) | Err(Errno::INTR) => {}
            Err(_) => break,
        }
    }
    let _ = write_line(reports, &Report::AllEnded);
}
