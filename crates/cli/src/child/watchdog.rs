//! A process that kills a command's process group when `folkmoot` cannot, because it was killed or is paused.
//!
//! The watchdog is this binary under another name. It reads a line with a [`Release`] from its standard input, and then
//! numbers of four bytes: the id of the group, and how many more milliseconds the group may run. The end of the input
//! ends the group at once.

use std::io::{self, BufRead as _, BufReader, Read, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use folkmoot_client::recipes::decode::recorded_recipe;
use folkmoot_client::{Client, Compare, Is, Put, RecipeKind, Session};
use rustix::process::{Pid, Signal, getpid, kill_process_group};
use serde::{Deserialize, Serialize};

use super::POLL_INTERVAL;
use crate::client::ConnectOptions;
use crate::failure::Result;
use crate::os;

/// The name lacks "folkmoot", so that `pkill -9 -f folkmoot` spares the watchdog.
pub const NAME: &str = "command-watchdog";

/// A lease that the watchdog revokes after it has killed the group. It contains credentials, so it must not be passed as
/// an argument or a variable.
#[derive(Serialize, Deserialize)]
struct Release {
    lease: i64,
    ttl: Duration,
    connect: ConnectOptions,
}

impl Release {
    /// Revokes the lease once the group has ended. A process of another user may outlive the signal and the TTL.
    fn after(self, group: Pid) -> Result<()> {
        let killed = Instant::now();
        while os::is_group_running(group) {
            // The lease is no longer renewed, so it has expired by now.
            if killed.elapsed() > self.ttl {
                return Ok(());
            }
            std::thread::sleep(POLL_INTERVAL);
        }

        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let store = runtime.block_on(self.connect.store())?;
        // The release matters more than its explanation.
        let _ = runtime.block_on(record_crash(&store, self.lease));
        runtime.block_on(store.lease_revoke(self.lease))?;
        Ok(())
    }
}

/// Leaves a reason in the record of an election that `lease` leads. The revocation would look like a resignation.
async fn record_crash(store: &Client, lease: i64) -> folkmoot_client::Result<()> {
    let with_keys = true;
    let Some(state) = store.lease_ttl(lease, with_keys).await? else { return Ok(()) };
    for key in state.keys {
        if let Some((_, RecipeKind::Election)) = recorded_recipe(&key) {
            let is_own = Compare::lease(key.clone(), Is::Equal, lease);
            let reason = Put::new(key, "its process was killed or has stalled").lease(lease);
            store.txn().when(is_own).and_then(reason).commit().await?;
        }
    }
    Ok(())
}

/// A running watchdog. Dropping it kills the group, unless it was dismissed.
pub(super) struct Watchdog {
    process: Child,
    socket: UnixStream,
}

impl Watchdog {
    /// Starts a watchdog, and prepares `command` to run in a new process group under it. With `held`, the group
    /// and that session end together.
    ///
    /// The watchdog reads from a socket: a line with the lease to revoke, the id of the group, and then each time that
    /// the group may still run.
    pub fn guard(command: &mut Command, held: Option<(&Session, &ConnectOptions)>) -> io::Result<Self> {
        let (mut socket, input) = UnixStream::pair()?;
        let process = Command::new(os::own_program()?)
            .arg0(NAME)
            .process_group(0)
            .stdin(OwnedFd::from(input))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;

        let release = held.map(|(session, connect)| Release {
            lease: session.lease(),
            ttl: session.ttl(),
            connect: connect.clone(),
        });
        // JSON cannot hold a path that is not UTF-8. The lease then lasts for its TTL.
        writeln!(socket, "{}", serde_json::to_string(&release).unwrap_or_default())?;
        socket.set_nonblocking(true)?;

        let time = held.map(|(session, _)| session.remaining());
        // The child reports its id itself, so that it never runs unguarded.
        let mut output = socket.try_clone()?;
        let report = move || {
            output.write_all(&getpid().as_raw_nonzero().get().to_ne_bytes())?;
            if let Some(time) = time {
                output.write_all(&encode(time))?;
            }
            Ok(())
        };
        // SAFETY: the closure only makes system calls, and neither allocates nor locks.
        unsafe { command.process_group(0).pre_exec(report) };
        Ok(Self { process, socket })
    }

    /// Lets the group run for `time` from now.
    pub fn allow(&mut self, time: Duration) {
        // An error means that the watchdog has ended. The caller enforces the same deadline.
        let _ = self.socket.write_all(&encode(time));
    }

    /// Ends the watchdog, and leaves the group alone.
    pub fn dismiss(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}

/// Encodes a time in milliseconds. It is at least 1, because a socket rejects a timeout of zero.
fn encode(time: Duration) -> [u8; 4] {
    let milliseconds = i32::try_from(time.as_millis()).unwrap_or(i32::MAX);
    milliseconds.max(1).to_ne_bytes()
}

fn read_number(input: &mut impl Read) -> io::Result<i32> {
    let mut number = [0; 4];
    input.read_exact(&mut number)?;
    Ok(i32::from_ne_bytes(number))
}

/// Runs this process as a watchdog: kills a process group when the parent ends or stops extending the group's time, and
/// then revokes the lease. The input is a line with a [`Release`], the id of the group, and then times in milliseconds.
pub fn run() -> Result<()> {
    // systemd signals all processes of a unit, and the command may take its time to exit.
    // SAFETY: ignoring a signal installs no handler.
    unsafe { libc::signal(libc::SIGTERM, libc::SIG_IGN) };

    let input = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut reader = BufReader::new(&input);
    let mut release = String::new();
    reader.read_line(&mut release)?;
    let group =
        Pid::from_raw(read_number(&mut reader)?).ok_or(io::Error::from(io::ErrorKind::InvalidInput))?;

    // Each number is the timeout for reading the next one. The loop ends at a timeout, or at the end of the input.
    while let Ok(milliseconds) = read_number(&mut reader) {
        let allowed = Duration::from_millis(milliseconds.unsigned_abs().into());
        if input.set_read_timeout(Some(allowed)).is_err() {
            break;
        }
    }

    // Signalling fails if the group has ended, or belongs to another user. The release handles both cases.
    let _ = kill_process_group(group, Signal::KILL);
    match serde_json::from_str::<Release>(&release) {
        Ok(release) => release.after(group),
        // The command holds no lease.
        Err(_) => Ok(()),
    }
}
