//! A member: the program, its settings and its process.

use std::fs::File;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::str::FromStr;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use crate::{Host, Port};

/// Interval between two attempts to connect.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// Number of trailing log lines to include in an error message.
const LOG_LINES: usize = 30;

/// The kinds of programs that run as a member. Both take etcd's flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// etcd.
    Etcd,
    /// Folkmoot, run with its `serve` command.
    Folkmoot,
}

impl Kind {
    /// Returns the name that reports show and that the parser accepts.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Etcd => "etcd",
            Kind::Folkmoot => "folkmoot",
        }
    }
}

impl FromStr for Kind {
    type Err = String;

    fn from_str(text: &str) -> Result<Kind, String> {
        let kind = [Kind::Etcd, Kind::Folkmoot].into_iter().find(|kind| kind.name() == text);
        kind.ok_or_else(|| "expected folkmoot or etcd".into())
    }
}

/// A program that runs as a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Program {
    /// Its kind.
    pub kind: Kind,
    /// Path of the executable, or its name in `PATH`.
    pub path: PathBuf,
}

impl Program {
    /// Creates a `Program` from its kind and executable path.
    pub fn new(kind: Kind, path: impl Into<PathBuf>) -> Program {
        Program { kind, path: path.into() }
    }
}

/// etcd doesn't get this flag, with which 3.4.13 doesn't even write its log, and so loses data when it is killed.
const NO_FSYNC: &str = "--unsafe-no-fsync";

/// Settings of a member. Changes take effect at its next start.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The program.
    pub program: Program,
    /// Name of the member.
    pub name: String,
    /// Data directory.
    pub data_dir: PathBuf,
    /// File to which the log is appended.
    pub log: PathBuf,
    /// Address for clients.
    pub client: SocketAddr,
    /// Whether clients must use TLS, with the certificates in `flags`.
    pub tls: bool,
    /// Address for other members.
    pub peer: SocketAddr,
    /// If set, other members connect to this proxy instead of to `peer`.
    pub peer_proxy: Option<SocketAddr>,
    /// [`Settings::entry`] of all members, separated by commas.
    pub initial_cluster: String,
    /// Cluster token, which distinguishes clusters with the same members.
    pub token: String,
    /// Whether the member joins an existing cluster.
    pub joins: bool,
    /// Further flags.
    pub flags: Vec<String>,
}

impl Settings {
    /// Returns the settings for a single-member cluster. The log file is placed next to the data directory.
    pub fn new(
        program: Program,
        name: &str,
        data_dir: PathBuf,
        client: SocketAddr,
        peer: SocketAddr,
    ) -> Settings {
        Settings {
            program,
            name: name.to_owned(),
            log: data_dir.with_extension("log"),
            data_dir,
            client,
            tls: false,
            peer,
            peer_proxy: None,
            initial_cluster: format!("{name}=http://{peer}"),
            token: "etcd-cluster".into(),
            joins: false,
            flags: Vec::new(),
        }
    }

    /// Returns the URL for clients.
    pub fn client_url(&self) -> String {
        format!("{}://{}", if self.tls { "https" } else { "http" }, self.client)
    }

    /// Returns the URL that other members connect to.
    pub fn peer_url(&self) -> String {
        format!("http://{}", self.peer_proxy.unwrap_or(self.peer))
    }

    /// Returns `NAME=PEER-URL`, as in the initial cluster.
    pub fn entry(&self) -> String {
        format!("{}={}", self.name, self.peer_url())
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.program.path);
        if self.program.kind == Kind::Folkmoot {
            command.arg("serve");
        }
        // The member must not inherit `ETCD_*` environment variables that are meant for another server.
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"ETCD_"))
        {
            command.env_remove(name);
        }
        let client = self.client_url();
        command
            .args(["--name", &self.name])
            .arg("--data-dir")
            .arg(&self.data_dir)
            .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &format!("http://{}", self.peer)])
            .args(["--initial-advertise-peer-urls", &self.peer_url()])
            .args(["--initial-cluster", &self.initial_cluster, "--initial-cluster-token", &self.token])
            .args(["--initial-cluster-state", if self.joins { "existing" } else { "new" }])
            .args(self.flags.iter().filter(|flag| self.program.kind != Kind::Etcd || *flag != NO_FSYNC))
            // Ctrl-C in the terminal must reach only this program, which then ends its members.
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(Stdio::null());
        command
    }
}

/// A member with a process of its own. Dropping it kills the process.
#[derive(Debug)]
pub struct Member {
    /// Settings for the next start.
    pub settings: Settings,
    process: Option<Child>,
    /// How the last process ended.
    status: Option<ExitStatus>,
    started: Instant,
    /// Size of the log at the last start.
    log_start: usize,
    /// The client and peer ports, which stay reserved while the member is stopped.
    _ports: Option<[Port; 2]>,
}

impl Member {
    /// Creates a member with these settings, without starting it.
    pub fn new(settings: Settings) -> Member {
        Member { settings, process: None, status: None, started: Instant::now(), log_start: 0, _ports: None }
    }

    /// Creates the only member of a new cluster and reserves its ports. Does not start it.
    ///
    /// # Errors
    /// No port is free.
    pub fn alone(program: Program, name: &str, data_dir: PathBuf) -> Result<Member, String> {
        let reserve = || Port::reserve().map_err(|e| e.to_string());
        let ports = [reserve()?, reserve()?];
        let [client, peer] = [ports[0].address(), ports[1].address()];
        let mut member = Member::new(Settings::new(program, name, data_dir, client, peer));
        member._ports = Some(ports);
        Ok(member)
    }

    /// Starts the process on the existing data. Kills the previous process if it still runs.
    ///
    /// # Errors
    /// The program or its log cannot be opened.
    pub fn start(&mut self) -> Result<(), String> {
        self.start_on(Host::shared()?)
    }

    /// Starts the process in the namespace of this host.
    ///
    /// # Errors
    /// The program or its log cannot be opened.
    pub fn start_on(&mut self, host: &Host) -> Result<(), String> {
        self.kill();
        self.spawn(host).map_err(|e| {
            let Program { kind, path } = &self.settings.program;
            format!("cannot start {}: {e} path={}", kind.name(), path.display())
        })
    }

    fn spawn(&mut self, host: &Host) -> io::Result<()> {
        let log = File::options().create(true).append(true).open(&self.settings.log)?;
        self.log_start = log.metadata()?.len() as usize;
        let mut command = self.settings.command();
        command.stderr(log);
        (self.process, self.status, self.started) = (Some(host.spawn(command)?), None, Instant::now());
        Ok(())
    }

    /// Waits until the process accepts connections from clients.
    ///
    /// # Errors
    /// As [`Member::check`].
    pub fn wait_until_listening(&mut self, patience: Duration) -> Result<(), String> {
        while TcpStream::connect(self.settings.client).is_err() {
            self.check(patience)?;
            std::thread::sleep(RETRY_INTERVAL);
        }
        Ok(())
    }

    /// Checks whether it still makes sense to wait for the member. Call it between two attempts to connect.
    ///
    /// # Errors
    /// The process has ended, or was started more than `patience` ago. The message contains the end of its log.
    pub fn check(&mut self, patience: Duration) -> Result<(), String> {
        let problem = match self.exit_status() {
            Some(status) => format!("exited unexpectedly, {status}"),
            None if self.started.elapsed() > patience => format!("is not ready after={patience:?}"),
            None => return Ok(()),
        };
        let Settings { program, name, .. } = &self.settings;
        Err(format!("{} {problem} name={name}; last log lines:\n{}", program.kind.name(), self.log_tail()))
    }

    /// Returns the process id, or `None` if the process is known to have ended.
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Child::id)
    }

    /// Returns how the last process ended, or `None` while it runs.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        if let Some(process) = &mut self.process
            && let Ok(Some(status)) = process.try_wait()
        {
            (self.process, self.status) = (None, Some(status));
        }
        self.status
    }

    /// Waits until the process has ended. Returns `None` if there never was one.
    pub fn wait(&mut self) -> Option<ExitStatus> {
        if let Some(mut process) = self.process.take() {
            self.status = process.wait().ok();
        }
        self.status
    }

    /// Sends a signal. Returns false if there is no process.
    pub fn signal(&mut self, signal: Signal) -> bool {
        // Check for an exit first: once a process has been reaped, its id may be reused by another process.
        self.exit_status();
        self.process.as_ref().is_some_and(|process| kill_process(Pid::from_child(process), signal).is_ok())
    }

    /// Stops the process with SIGTERM, even if it is paused, and waits until it has ended.
    pub fn stop(&mut self) -> Option<ExitStatus> {
        self.signal(Signal::TERM);
        self.resume();
        self.wait()
    }

    /// Kills the process with SIGKILL and waits until it has ended.
    pub fn kill(&mut self) -> Option<ExitStatus> {
        self.signal(Signal::KILL);
        self.wait()
    }

    /// Pauses the process with SIGSTOP, and waits until all its threads have stopped. Returns false if there is none.
    pub fn pause(&mut self) -> bool {
        let is_sent = self.signal(Signal::STOP);
        if is_sent && let Some(process) = &self.process {
            let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            let _ = waitid(WaitId::Pid(Pid::from_child(process)), options);
        }
        is_sent
    }

    /// Continues the process with SIGCONT. Returns false if there is none.
    pub fn resume(&mut self) -> bool {
        self.signal(Signal::CONT)
    }

    /// Returns the log since the last start.
    pub fn log(&self) -> String {
        self.log_from(self.log_start)
    }

    /// Returns the last lines of the log, which may come from earlier processes.
    pub fn log_tail(&self) -> String {
        let log = self.log_from(0);
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
    }

    fn log_from(&self, start: usize) -> String {
        let log = std::fs::read(&self.settings.log).unwrap_or_default();
        String::from_utf8_lossy(log.get(start..).unwrap_or_default()).into_owned()
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.kill();
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn etcd_and_folkmoot_get_the_same_flags() {
        let words = |kind: Kind| -> Vec<String> {
            let mut member = Member::alone(Program::new(kind, "program"), "m1", "/data".into()).unwrap();
            member.settings.client = "127.0.0.1:1".parse().unwrap();
            member.settings.peer = "127.0.0.1:2".parse().unwrap();
            member.settings.initial_cluster = member.settings.entry();
            let command = member.settings.command();
            command.get_args().map(|word| word.to_string_lossy().into_owned()).collect()
        };
        let etcd = words(Kind::Etcd);
        let folkmoot = words(Kind::Folkmoot);
        assert_eq!(folkmoot[0], "serve");
        assert_eq!(folkmoot[1..], etcd);
        assert!(etcd.join(" ").contains("--initial-cluster m1=http://127.0.0.1:2"), "{etcd:?}");
    }

    fn member(path: &str, dir: &Path) -> Member {
        Member::alone(Program::new(Kind::Etcd, path), "m1", dir.join("data")).unwrap()
    }

    #[test]
    fn a_process_that_ends_early_is_reported_with_its_log() {
        let dir = tempfile::tempdir().unwrap();
        // `ls` rejects the flags of a member and exits.
        let mut member = member("/bin/ls", dir.path());
        member.start().unwrap();
        let error = member.wait_until_listening(Duration::from_secs(60)).unwrap_err();
        assert!(error.contains("etcd exited unexpectedly"), "{error}");
        assert!(error.contains("unrecognized option"), "{error}");
    }

    #[test]
    fn a_missing_program_is_reported_with_its_path() {
        let dir = tempfile::tempdir().unwrap();
        let error = member("/nonexistent/etcd", dir.path()).start().unwrap_err();
        assert!(error.contains("path=/nonexistent/etcd"), "{error}");
    }
}
