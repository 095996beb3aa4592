//! Test helpers that run a member as a child process and run CLI commands against it. Tests wait for log lines and
//! output instead of sleeping.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, ExitStatus, Output, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use folkmoot_harness::{Kind, Member, Program};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

const FOLKMOOT: &str = env!("CARGO_BIN_EXE_folkmoot");
const SERVING: &str = "serving client traffic insecurely; this is strongly discouraged!";
/// Timeout for events that must happen, with a wide margin.
pub const HANG_TIMEOUT: Duration = Duration::from_secs(60);

/// A child process that is killed when the test ends, even by a panic.
pub struct Process(Child);

impl Process {
    pub fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.0.id() as i32).expect("a valid pid");
        kill_process(pid, signal).expect("the child exists");
    }

    /// Waits for the process to exit.
    pub fn wait(&mut self) -> ExitStatus {
        self.0.wait().expect("waiting for the child")
    }

    /// Returns standard output, line by line.
    pub fn lines(&mut self) -> Lines {
        Lines(BufReader::new(self.0.stdout.take().expect("is piped, and taken once")))
    }

    /// Reads standard error to its end.
    pub fn errors(&mut self) -> String {
        let mut text = String::new();
        self.0.stderr.take().expect("is piped, and taken once").read_to_string(&mut text).expect("is text");
        text
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Lines of standard output of a running command.
pub struct Lines(BufReader<ChildStdout>);

impl Lines {
    /// Waits for the next line; returns an empty string at EOF.
    pub fn next(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).expect("is text");
        line.trim_end().to_owned()
    }
}

/// The server implementations that the commands are tested against.
pub const STORES: [Kind; 2] = [Kind::Folkmoot, Kind::Etcd];

/// Creates a member without starting it.
pub fn member(name: &str, data_dir: PathBuf) -> Member {
    Member::alone(Program::new(Kind::Folkmoot, FOLKMOOT), name, data_dir).expect("there are free ports")
}

/// Creates a member of this kind without starting it.
pub fn member_as(kind: Kind, data_dir: PathBuf) -> Member {
    let path = if kind == Kind::Folkmoot { FOLKMOOT } else { "etcd" };
    Member::alone(Program::new(kind, path), "default", data_dir).expect("there are free ports")
}

/// Waits until a member serves clients.
pub fn wait_until_it_serves(member: &mut Member) {
    while !member.log().contains(SERVING) {
        member.check(HANG_TIMEOUT).unwrap_or_else(|error| panic!("{error}"));
        thread::sleep(Duration::from_millis(10));
    }
}

/// On a busy machine, a sync or a password hash at the default cost can take longer than a command waits.
const SERVER_FLAGS: [&str; 2] = ["--unsafe-no-fsync", "--bcrypt-cost=4"];

/// A single member with a data directory of its own.
pub struct Server {
    pub member: Member,
    endpoint: String,
    pub folder: TempDir,
}

impl Server {
    /// Starts the member and waits until it serves.
    pub fn start() -> Self {
        Self::start_in(tempfile::tempdir().expect("a temporary directory"))
    }

    /// Starts the member with the data directory `data` in this folder.
    pub fn start_in(folder: TempDir) -> Self {
        let mut member = member("default", folder.path().join("data"));
        member.settings.flags.extend(SERVER_FLAGS.map(String::from));
        let mut server = Self { endpoint: member.settings.client.to_string(), member, folder };
        server.restart();
        server
    }

    /// Starts a store of this kind.
    pub fn start_as(kind: Kind) -> Self {
        if kind == Kind::Folkmoot {
            return Self::start();
        }
        let folder = tempfile::tempdir().expect("a temporary directory");
        let mut member = member_as(kind, folder.path().join("data"));
        member.settings.flags.extend(SERVER_FLAGS.map(String::from));
        member.start().expect("etcd starts");
        let server = Self { endpoint: member.settings.client.to_string(), member, folder };
        eventually("etcd", || server.run(["endpoint", "health"]).status.success());
        server
    }

    /// Kills the member, as in a crash, and restarts it with the same data and address.
    pub fn restart(&mut self) {
        self.member.start().expect("the binary was built");
        wait_until_it_serves(&mut self.member);
    }

    /// Returns the client address.
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// Returns a command that connects to this member.
    pub fn command<I: IntoIterator<Item = S>, S: AsRef<OsStr>>(&self, arguments: I) -> Command {
        folkmoot_at(&self.endpoint, arguments)
    }

    /// Runs a command to its end.
    pub fn run<const N: usize>(&self, arguments: [&str; N]) -> Output {
        run(&mut self.command(arguments), "")
    }

    /// Runs a command with `input` on its standard input.
    pub fn run_with<const N: usize>(&self, arguments: [&str; N], input: &str) -> Output {
        run(&mut self.command(arguments), input)
    }

    /// Runs a command, which must succeed, and returns its output.
    pub fn text<const N: usize>(&self, arguments: [&str; N]) -> String {
        text(&self.run(arguments))
    }

    /// Runs a command with `-w json` and returns the document.
    pub fn json<const N: usize>(&self, arguments: [&str; N]) -> Value {
        let mut command = self.command(arguments);
        serde_json::from_str(&text(&run(command.args(["-w", "json"]), ""))).expect("is one document")
    }

    /// Starts a command without waiting for it to exit.
    pub fn spawn<const N: usize>(&self, arguments: [&str; N]) -> Process {
        spawn(&mut self.command(arguments))
    }
}

/// Returns a `folkmoot` command whose environment contains only `PATH`.
pub fn folkmoot<I: IntoIterator<Item = S>, S: AsRef<OsStr>>(arguments: I) -> Command {
    let mut command = Command::new(FOLKMOOT);
    command.env_clear().args(arguments);
    if let Some(path) = std::env::var_os("PATH") {
        command.env("PATH", path);
    }
    command
}

/// Returns a `folkmoot` command for running members, which waits for them on a busy machine.
pub fn folkmoot_at<I: IntoIterator<Item = S>, S: AsRef<OsStr>>(endpoints: &str, arguments: I) -> Command {
    let mut command = folkmoot(arguments);
    command.env("FOLKMOOT_ENDPOINTS", endpoints);
    for name in ["FOLKMOOT_COMMAND_TIMEOUT", "FOLKMOOT_DIAL_TIMEOUT"] {
        command.env(name, format!("{HANG_TIMEOUT:?}"));
    }
    command
}

/// Returns an `etcdctl` command for this endpoint.
pub fn etcdctl<I: IntoIterator<Item = S>, S: AsRef<OsStr>>(endpoint: &str, arguments: I) -> Command {
    let mut command = Command::new("etcdctl");
    command.env("ETCDCTL_API", "3").env("ETCDCTL_ENDPOINTS", endpoint).args(arguments);
    for name in ["ETCDCTL_COMMAND_TIMEOUT", "ETCDCTL_DIAL_TIMEOUT"] {
        command.env(name, format!("{HANG_TIMEOUT:?}"));
    }
    command
}

/// Sends an HTTP request, and reads until the member closes the connection.
pub fn exchange(address: SocketAddr, request: &str) -> std::io::Result<String> {
    let mut connection = TcpStream::connect(address)?;
    connection.set_read_timeout(Some(HANG_TIMEOUT))?;
    connection.write_all(request.as_bytes())?;
    let mut response = String::new();
    connection.read_to_string(&mut response)?;
    Ok(response)
}

/// Calls a method of the JSON gateway, and returns the body of the response.
pub fn post(address: SocketAddr, method: &str, token: &str, body: &Value) -> Value {
    let body = body.to_string();
    let token = if token.is_empty() { String::new() } else { format!("Authorization: {token}\r\n") };
    let request =
        format!("POST /v3/{method} HTTP/1.0\r\n{token}Content-Length: {}\r\n\r\n{body}", body.len());
    let response = exchange(address, &request).expect("a response");
    serde_json::from_str(response.split_once("\r\n\r\n").expect("has a body").1).expect("is JSON")
}

/// Polls until `look` returns true; panics after [`HANG_TIMEOUT`].
pub fn eventually(what: &str, mut look: impl FnMut() -> bool) {
    let until = Instant::now() + HANG_TIMEOUT;
    while !look() {
        assert!(Instant::now() < until, "timed out waiting for {what}");
        thread::sleep(Duration::from_millis(10));
    }
}

/// Starts a command without waiting for it to exit.
pub fn spawn(command: &mut Command) -> Process {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    Process(command.spawn().expect("the binary was built"))
}

/// Starts a command whose standard error goes to a file, because an unread pipe would fill up and block the command.
pub fn spawn_with_log(command: &mut Command, log: &Path) -> Process {
    let log = File::create(log).expect("the log file is created");
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
    Process(command.spawn().expect("the binary was built"))
}

/// Runs a command to its end.
pub fn run(command: &mut Command, input: &str) -> Output {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("the binary was built");
    let mut stdin = child.stdin.take().expect("is piped");
    // The command may exit without reading its input.
    let _ = stdin.write_all(input.as_bytes());
    drop(stdin);
    child.wait_with_output().expect("waiting for the child")
}

/// Returns the output of a command, which must have succeeded.
pub fn text(output: &Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout.clone()).expect("is text")
}

/// Returns the message of a command, which must have failed with this exit code.
pub fn failure(output: &Output, code: i32) -> String {
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    let text = String::from_utf8(output.stderr.clone()).expect("is text");
    assert!(code != 1 || text.lines().count() == 1, "expected one line: {text}");
    text.trim_end().to_owned()
}
