//! A server under measurement, with a data directory of its own.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use folkmoot_harness::{Kind, Member as Process};
use folkmoot_proto::etcdserverpb as pb;
use prost::Message;
use rustix::process::Signal;
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use super::Side;
use crate::payload::{KEY_PREFIX, key};
use crate::wire::{Access, CallError, UnaryChannel, frame};

/// Interval between checks of a starting or ending process.
const POLL: Duration = Duration::from_millis(2);
/// Longest wait for a process to end after a signal.
const STOP_MAX: Duration = Duration::from_secs(60);
/// Timeout of a single call.
const PROBE_MAX: Duration = Duration::from_secs(5);
/// A pause longer than two of etcd's 100 ms backend commit intervals.
const REST: Duration = Duration::from_millis(250);
/// Memory has settled when the last samples differ by at most this fraction.
const SETTLED_SHARE: f64 = 0.01;
const SETTLED_WINDOW: usize = 8;
const SETTLE_STEP: Duration = Duration::from_millis(250);
const SETTLE_STEPS_MAX: usize = 80;

/// A failure of a server under measurement.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ServerError(pub String);

/// Program and flags of all members of a cluster.
#[derive(Debug, Clone)]
pub struct Program {
    /// Whether the program is etcd or Folkmoot.
    pub side: Side,
    /// Path of the executable.
    pub path: PathBuf,
    /// Directory in which the data directories are created.
    pub work_dir: PathBuf,
    /// Additional flags.
    pub flags: Vec<String>,
}

/// A server with a data directory of its own.
#[derive(Debug)]
pub struct Member {
    /// The process and its settings.
    pub process: Process,
    /// TLS settings and token for setup and status calls, which are not part of the measured load.
    pub(super) access: Access,
    /// The member's temporary directory, removed after the process has exited.
    pub(super) dir: TempDir,
}

impl Member {
    /// Creates a server with an empty data directory; does not start it.
    pub fn new(name: &str, program: &Program) -> Result<Self, ServerError> {
        let work_dir = &program.work_dir;
        let dir =
            tempfile::Builder::new().prefix("folkmoot-bench-").tempdir_in(work_dir).map_err(|error| {
                let path = work_dir.display();
                ServerError(format!("cannot make a data directory, change --work-dir: {error} path={path}"))
            })?;
        let kind = match program.side {
            Side::Etcd => Kind::Etcd,
            Side::Folkmoot => Kind::Folkmoot,
        };
        let executable = folkmoot_harness::Program::new(kind, &program.path);
        let process = Process::alone(executable, name, dir.path().join("data"));
        let mut process = process.map_err(ServerError)?;
        process.settings.flags.clone_from(&program.flags);
        Ok(Self { process, access: Access::default(), dir })
    }

    /// Returns the client address as `host:port`.
    pub fn endpoint(&self) -> String {
        self.process.settings.client.to_string()
    }

    /// Returns the process id, or `None` while the server is down.
    pub fn pid(&self) -> Option<u32> {
        self.process.pid()
    }

    /// Starts the process.
    pub fn start(&mut self, initial_cluster: &str) -> Result<(), ServerError> {
        initial_cluster.clone_into(&mut self.process.settings.initial_cluster);
        self.process.start().map_err(ServerError)
    }

    /// Waits until the server serves a linearizable read.
    pub async fn serving(&mut self, wait_max: Duration) -> Result<(), ServerError> {
        let read = pb::RangeRequest { key: key(KEY_PREFIX, 0), ..Default::default() };
        while self.call::<()>("/etcdserverpb.KV/Range", &read).await.is_err() {
            self.process.check(wait_max).map_err(ServerError)?;
            sleep(POLL).await;
        }
        Ok(())
    }

    /// Sends a signal.
    pub fn signal(&mut self, signal: Signal) -> Result<(), ServerError> {
        if self.process.signal(signal) { Ok(()) } else { Err(self.not_running()) }
    }

    /// Waits until the process has ended after a signal.
    pub async fn exited(&mut self) -> Result<(), ServerError> {
        let began = Instant::now();
        while self.process.exit_status().is_none() {
            if began.elapsed() > STOP_MAX {
                return Err(self.slow("exit", STOP_MAX));
            }
            sleep(POLL).await;
        }
        Ok(())
    }

    /// Returns the server's response to `Maintenance.Status`.
    pub async fn status(&self) -> Result<pb::StatusResponse, ServerError> {
        self.call("/etcdserverpb.Maintenance/Status", &pb::StatusRequest::default()).await
    }

    /// Makes the server release the write buffer left over from a burst of writes.
    ///
    /// After a burst, etcd 3.4 copies its write buffer on every read, until a backend commit that writes no key clears
    /// the buffer. Granting and revoking a lease triggers two such commits, because etcd commits every 100 ms if
    /// anything is pending. For fairness, Folkmoot receives the same calls.
    pub async fn rest(&self) -> Result<(), ServerError> {
        let grant = pb::LeaseGrantRequest { ttl: 60, id: 0 };
        let lease: pb::LeaseGrantResponse = self.call("/etcdserverpb.Lease/LeaseGrant", &grant).await?;
        sleep(REST).await;
        let revoke = pb::LeaseRevokeRequest { id: lease.id };
        let _: pb::LeaseRevokeResponse = self.call("/etcdserverpb.Lease/LeaseRevoke", &revoke).await?;
        sleep(REST).await;
        Ok(())
    }

    /// Sends one unary call and returns the decoded response.
    pub async fn call<A: Message + Default>(
        &self,
        method: &'static str,
        request: &impl Message,
    ) -> Result<A, ServerError> {
        let endpoint = self.endpoint();
        let call = async {
            let channel = UnaryChannel::connect(&endpoint, method, &self.access).await?;
            let response = channel.call(frame(request)).await?;
            Ok::<_, CallError>(A::decode(response)?)
        };
        match timeout(PROBE_MAX, call).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) => Err(ServerError(format!("{error} method={method}"))),
            Err(_) => Err(self.slow("respond", PROBE_MAX)),
        }
    }

    /// Waits up to 20 seconds for the process's memory usage to settle, and returns that usage.
    pub async fn settled_memory(&self) -> Result<crate::procfs::Memory, ServerError> {
        let pid = self.pid().ok_or_else(|| self.not_running())?;
        let mut seen = Vec::new();
        loop {
            let memory = crate::procfs::memory(pid).map_err(|error| ServerError(error.to_string()))?;
            seen.push(memory.rss_bytes);
            if settled(&seen) || seen.len() >= SETTLE_STEPS_MAX {
                return Ok(memory);
            }
            sleep(SETTLE_STEP).await;
        }
    }

    fn not_running(&self) -> ServerError {
        ServerError(format!("{} is not running", self.process.settings.program.kind.name()))
    }

    fn slow(&self, what: &str, after: Duration) -> ServerError {
        let kind = self.process.settings.program.kind;
        let log = self.process.log_tail();
        let kind = kind.name();
        ServerError(format!("{kind} did not {what} in time, after={after:?}; last log lines:\n{log}"))
    }
}

fn settled(seen: &[u64]) -> bool {
    let Some(from) = seen.len().checked_sub(SETTLED_WINDOW) else {
        return false;
    };
    let last = &seen[from..];
    let lowest = last.iter().copied().min().unwrap_or(0) as f64;
    let highest = last.iter().copied().max().unwrap_or(0) as f64;
    highest - lowest <= highest * SETTLED_SHARE
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_has_settled_when_the_last_samples_are_alike() {
        assert!(!settled(&[100; 7]));
        assert!(settled(&[100; 8]));
        assert!(settled(&[1, 2, 1000, 1001, 1000, 1002, 1000, 1001, 1000, 1000]));
        assert!(!settled(&[1000, 1000, 1000, 1000, 1000, 1000, 1000, 1100]));
    }

    #[test]
    fn dropping_a_server_removes_its_directory() {
        let work_dir = tempfile::tempdir().unwrap();
        let path = "/bin/ls".into();
        let flags = Vec::new();
        let program = Program { side: Side::Etcd, path, work_dir: work_dir.path().to_owned(), flags };
        let server = Member::new("m1", &program).unwrap();
        assert_eq!(work_dir.path().read_dir().unwrap().count(), 1);
        drop(server);
        assert_eq!(work_dir.path().read_dir().unwrap().count(), 0);
    }
}
