//! One member: its process, its directory, and any unexpected exits.

use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;

use folkmoot_harness::{Member as Process, Settings};
use rustix::process::Signal;

use crate::network::{Network, NodeIndex};

/// State of a member's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The process runs.
    Running,
    /// The process is paused by SIGSTOP.
    Paused,
    /// There is no process: it was never started, or this program stopped it.
    Stopped,
    /// The process has ended by itself.
    Ended(ExitStatus),
}

/// The member at one index of a cluster.
pub struct Member {
    node: NodeIndex,
    /// The member's process. When the member is replaced, the new one gets a different name.
    pub process: Process,
    /// Whether the member has joined its cluster. Until then, an exit is not a failure: the member may be unable to
    /// reach its peers, and is simply restarted.
    pub joined: bool,
    /// Directory for the data of this member and its later replacements; it may be a mount point.
    pub home: PathBuf,
    state: State,
    /// Whether an exit is expected, because the process received SIGTERM or the member was removed.
    may_end: bool,
    /// Whether the disk is full, in which case exits are expected. Unlike `may_end`, this is not reset by a restart.
    disk_full: bool,
    /// Exit statuses of unexpected exits.
    unwanted_ends: Vec<ExitStatus>,
}

impl Member {
    /// Creates a member without starting it. The parent of its data directory is created.
    pub fn new(node: NodeIndex, settings: Settings) -> io::Result<Member> {
        let home = settings.data_dir.parent().map(PathBuf::from).unwrap_or_default();
        std::fs::create_dir(&home)?;
        Ok(Member {
            node,
            process: Process::new(settings),
            joined: true,
            home,
            state: State::Stopped,
            may_end: false,
            disk_full: false,
            unwanted_ends: Vec::new(),
        })
    }

    /// Starts the process, unless it is already running or paused.
    pub fn start(&mut self, network: &Network) -> Result<(), String> {
        if matches!(self.state(), State::Running | State::Paused) {
            return Ok(());
        }
        network.start(self.node, &mut self.process)?;
        (self.state, self.may_end) = (State::Running, false);
        Ok(())
    }

    /// Returns the current state of the process, and records any unexpected exit.
    pub fn state(&mut self) -> State {
        if matches!(self.state, State::Running | State::Paused)
            && let Some(status) = self.process.exit_status()
        {
            self.state = State::Ended(status);
            if !self.may_end && !self.disk_full && self.joined {
                self.unwanted_ends.push(status);
            }
        }
        self.state
    }

    /// Treats an exit of the process as expected, until the member is next started.
    pub fn may_end(&mut self) {
        self.may_end = true;
    }

    /// Marks the disk as full or not. While it is full, exits count as expected, even across restarts.
    pub fn disk_full(&mut self, full: bool) {
        // If the process has already exited, record that before the setting changes.
        self.state();
        self.disk_full = full;
    }

    /// Returns the statuses of all unexpected exits.
    pub fn unwanted_ends(&mut self) -> Vec<ExitStatus> {
        self.state();
        self.unwanted_ends.clone()
    }

    /// Kills the process with SIGKILL and waits until it has ended.
    pub fn kill(&mut self) {
        // If the process has already exited by itself, record that first.
        self.state();
        self.process.kill();
        self.state = State::Stopped;
    }

    /// Sends SIGTERM. When the process has ended, the caller must call `kill`, so that the state is
    /// `Stopped` and not `Ended`.
    pub fn terminate(&mut self) {
        self.may_end();
        self.process.signal(Signal::TERM);
    }

    /// Pauses the process with SIGSTOP.
    pub fn pause(&mut self) {
        if self.state() == State::Running && self.process.pause() {
            self.state = State::Paused;
        }
    }

    /// Continues the process with SIGCONT. Returns false if it was not paused.
    pub fn resume(&mut self) -> bool {
        let resumed = self.state() == State::Paused && self.process.resume();
        if resumed {
            self.state = State::Running;
        }
        resumed
    }

    /// Deletes the data of this member.
    pub fn wipe(&mut self) -> io::Result<()> {
        match std::fs::remove_dir_all(&self.process.settings.data_dir) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
            _ => Ok(()),
        }
    }
}
