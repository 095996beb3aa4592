//! Members of one cluster, each in a process of its own.

use std::process::ExitStatus;
use std::rc::Rc;
use std::thread;
use std::time::{Duration, Instant};

use folkmoot_harness::{FAST_ELECTION_MS, Member as Process, STEADY_ELECTION_MS};
use serde_json::Value;
use tempfile::TempDir;

use crate::support::{self, HANG_TIMEOUT};

/// Polls until there is a result; panics after [`HANG_TIMEOUT`].
pub fn eventually<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let until = Instant::now() + HANG_TIMEOUT;
    loop {
        if let Some(seen) = look() {
            return seen;
        }
        assert!(Instant::now() < until, "timed out waiting for {what}");
        thread::sleep(Duration::from_millis(20));
    }
}

/// Runs a command against these endpoints, asserts that it succeeds, and returns its output.
pub fn run_text<const N: usize>(endpoints: &str, arguments: [&str; N]) -> String {
    support::text(&support::run(&mut support::folkmoot_at(endpoints, arguments), ""))
}

/// Runs a command with `-w json` and returns the document.
pub fn run_json<const N: usize>(endpoints: &str, arguments: [&str; N]) -> Value {
    let mut command = support::folkmoot_at(endpoints, arguments);
    command.args(["-w", "json"]);
    serde_json::from_str(&support::text(&support::run(&mut command, ""))).expect("is one document")
}

/// A member, and the directory with the data of its cluster.
pub struct Member {
    pub process: Process,
    folder: Rc<TempDir>,
}

impl Member {
    /// Returns a member that is alone in its cluster.
    fn new(name: &str, token: &str, folder: &Rc<TempDir>) -> Self {
        let mut process = support::member(name, folder.path().join(format!("{token}-{name}")));
        token.clone_into(&mut process.settings.token);
        // Disable the strict check, which rejects membership changes until the members have been connected for five
        // seconds.
        let flags = ["--strict-reconfig-check=false", "--heartbeat-interval=50"];
        process.settings.flags = flags.map(str::to_owned).into();
        process.settings.flags.push(format!("--election-timeout={STEADY_ELECTION_MS}"));
        // These tests simulate no power failures, and a slow sync would depose the leader.
        process.settings.flags.push("--unsafe-no-fsync".to_owned());
        Self { process, folder: Rc::clone(folder) }
    }

    /// Returns the log since the last start.
    pub fn log(&self) -> String {
        self.process.log()
    }

    /// Starts the process without waiting.
    pub fn spawn(&mut self) {
        self.process.start().expect("the binary was built");
    }

    pub fn wait_until_it_serves(&mut self) {
        support::wait_until_it_serves(&mut self.process);
    }

    pub fn start(&mut self) {
        self.spawn();
        self.wait_until_it_serves();
    }

    /// Waits for the process to exit.
    pub fn wait(&mut self) -> ExitStatus {
        self.process.wait().expect("was started")
    }

    /// Returns the client address.
    pub fn endpoint(&self) -> String {
        self.process.settings.client.to_string()
    }

    pub fn status(&self) -> Value {
        run_json(&self.endpoint(), ["endpoint", "status"])[0]["Status"].clone()
    }

    /// Returns the member id in hexadecimal.
    pub fn id(&self) -> String {
        format!("{:x}", self.status()["header"]["member_id"].as_u64().expect("is a number"))
    }
}

/// The members of one cluster.
pub struct Members(pub Vec<Member>);

impl Members {
    /// Returns the members of a new cluster, named m0, m1 and so on, without starting them.
    pub fn prepare(count: usize, token: &str) -> Self {
        let folder = Rc::new(tempfile::tempdir().expect("a temporary directory"));
        let members = (0..count).map(|at| Member::new(&format!("m{at}"), token, &folder));
        let mut members = Self(members.collect());
        let initial_cluster = members.initial_cluster();
        for member in &mut members.0 {
            member.process.settings.initial_cluster.clone_from(&initial_cluster);
        }
        members
    }

    /// Starts a new cluster.
    pub fn start(count: usize, token: &str) -> Self {
        Self::prepare(count, token).started()
    }

    /// Starts a new cluster for a test of elections.
    pub fn start_with_fast_elections(count: usize, token: &str) -> Self {
        let mut members = Self::prepare(count, token);
        for member in &mut members.0 {
            let flags = &mut member.process.settings.flags;
            flags.retain(|flag| !flag.starts_with("--election-timeout"));
            flags.push(format!("--election-timeout={FAST_ELECTION_MS}"));
        }
        members.started()
    }

    /// Starts a new cluster that reuses the addresses of `other`, which must have been killed.
    pub fn start_at(other: &Self, token: &str) -> Self {
        let member = |old: &Member| {
            let mut settings = old.process.settings.clone();
            settings.data_dir.set_file_name(format!("{token}-{}", settings.name));
            settings.log = settings.data_dir.with_extension("log");
            token.clone_into(&mut settings.token);
            Member { process: Process::new(settings), folder: Rc::clone(&old.folder) }
        };
        Self(other.0.iter().map(member).collect()).started()
    }

    /// Starts all members and waits until they serve.
    pub fn started(mut self) -> Self {
        self.0.iter_mut().for_each(Member::spawn);
        self.0.iter_mut().for_each(Member::wait_until_it_serves);
        self
    }

    fn initial_cluster(&self) -> String {
        let entries: Vec<String> = self.0.iter().map(|member| member.process.settings.entry()).collect();
        entries.join(",")
    }

    /// Returns an unstarted member that is configured to join this cluster after `member add`.
    pub fn joiner(&self, name: &str) -> Member {
        let mut member = Member::new(name, &self.0[0].process.settings.token, &self.0[0].folder);
        let settings = &mut member.process.settings;
        settings.initial_cluster = format!("{},{}", self.initial_cluster(), settings.entry());
        settings.joins = true;
        member
    }

    /// Returns the client addresses of all members, separated by commas.
    pub fn endpoints(&self) -> String {
        self.0.iter().map(Member::endpoint).collect::<Vec<_>>().join(",")
    }

    /// Waits until all members report the same leader; returns its index.
    pub fn leader(&self) -> usize {
        eventually("a leader", || {
            let statuses: Vec<Value> = self.0.iter().map(Member::status).collect();
            let leader = &statuses[0]["leader"];
            let agreed = statuses.iter().all(|status| status["leader"] == *leader);
            let place = statuses.iter().position(|status| status["header"]["member_id"] == *leader);
            place.filter(|_| agreed)
        })
    }
}
