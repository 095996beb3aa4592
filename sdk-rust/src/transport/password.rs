//! Where the password of a login comes from (C-12, C-19).
//!
//! Errors leave out the path, the command and its output, because any of them may be the password itself (C-11).

use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use crate::error::{Error, ErrorKind, Result};

/// Limit of a password file, and of a password command's output.
const BYTES_MAX: usize = 4 << 20;
const CHUNK_BYTES: usize = 16 << 10;
/// Wait for the end of the output after the exit. A daemon that the command has started may keep the pipe open.
const OUTPUT_GRACE: Duration = Duration::from_secs(1);
/// Time limit of a password command, unless the request timeout is longer.
pub(super) const COMMAND_TIMEOUT_MIN: Duration = Duration::from_secs(10);
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Is set for a password command. One that calls `folkmoot` would otherwise start itself again and again.
const NESTING_VARIABLE: &str = "FOLKMOOT_IN_PASSWORD_COMMAND";

/// Returns the password for one login. It may block, and runs to its end even if the login is cancelled.
/// The argument is an earlier password that a member has not accepted, and that the source should replace.
pub type PasswordSource = Arc<dyn Fn(Option<&str>) -> Result<String> + Send + Sync>;

/// A password, or the way to get it for each login.
#[derive(Clone)]
pub(crate) enum Password {
    Text(String),
    /// The first line of this file.
    File(PathBuf),
    /// The first line that this shell command prints.
    Command(String),
    Source(PasswordSource),
}

impl Password {
    /// Returns whether a missing or refused password may soon be replaced without a person's help.
    pub fn rotates(&self) -> bool {
        matches!(self, Self::File(_) | Self::Command(_))
    }

    /// Returns whether [`Password::read`] may block for seconds.
    pub fn is_slow(&self) -> bool {
        matches!(self, Self::Command(_) | Self::Source(_))
    }

    /// Returns the current password. A command is killed after `timeout`.
    pub fn read(&self, timeout: Duration) -> Result<String> {
        let failed = |message| Error::new(ErrorKind::AuthFailed, message);
        match self {
            Self::Text(text) => Ok(text.clone()),
            Self::Source(source) => source(None),
            Self::File(path) => File::open(path)
                .and_then(first_line)
                .map_err(|error| failed(format!("cannot read the password file: {error}"))),
            Self::Command(line) => run(line, timeout).map_err(|error| {
                failed(format!("the password command failed, run it yourself to see its messages: {error}"))
            }),
        }
    }
}

/// Reads `input` to its end, and returns the first line.
fn first_line(input: impl Read) -> io::Result<String> {
    Ok(folkmoot_text::read(input, BYTES_MAX)?.lines().next().unwrap_or_default().to_owned())
}

// tokio's processes would install a handler for SIGCHLD, which belongs to the application.
fn run(line: &str, timeout: Duration) -> io::Result<String> {
    if std::env::var_os(NESTING_VARIABLE).is_some() {
        return Err(io::Error::other("a password command cannot use another one"));
    }

    let mut command = shell(line);
    command.env(NESTING_VARIABLE, "1").stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.spawn()?;
    let (status, password) = finish(&mut child, timeout).inspect_err(|_| kill(child))?;

    if !status.success() {
        return Err(io::Error::other(status.to_string()));
    }
    if password.is_empty() {
        return Err(io::Error::other("it printed no password"));
    }
    Ok(password)
}

/// Waits for the exit of a command, and for the first line of its output.
fn finish(child: &mut Child, timeout: Duration) -> io::Result<(ExitStatus, String)> {
    let started = Instant::now();
    let chunks = read_on_thread(child.stdout.take().expect("standard output is a pipe"))?;
    let mut output = Vec::new();
    let mut exit = None;

    while output.len() <= BYTES_MAX {
        let chunk = chunks.recv_timeout(EXIT_POLL_INTERVAL);
        let is_closed = chunk == Err(RecvTimeoutError::Disconnected);
        output.extend(chunk.unwrap_or_default());

        if exit.is_none() {
            // An application that reaps all its children takes the status. The member still checks the password.
            let status = child.try_wait().unwrap_or_else(|_| Some(ExitStatus::default()));
            exit = status.map(|status| (status, Instant::now()));
        }
        match exit {
            Some((status, at)) if is_closed || at.elapsed() >= OUTPUT_GRACE => {
                return Ok((status, first_line(output.as_slice())?));
            }
            None if started.elapsed() >= timeout => {
                return Err(io::Error::other(format!("timed out after {timeout:?}")));
            }
            None if is_closed => std::thread::sleep(EXIT_POLL_INTERVAL),
            _ => {}
        }
    }
    Err(io::Error::other(format!("output exceeds {} MiB", BYTES_MAX >> 20)))
}

/// Returns the chunks of `input`. The thread waits until each is taken.
fn read_on_thread(mut input: impl Read + Send + 'static) -> io::Result<Receiver<Vec<u8>>> {
    let (sender, receiver) = mpsc::sync_channel(0);
    std::thread::Builder::new().spawn(move || {
        let mut buffer = [0; CHUNK_BYTES];
        loop {
            match input.read(&mut buffer) {
                Ok(length @ 1..) if sender.send(buffer[..length].to_vec()).is_ok() => {}
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                _ => return,
            }
        }
    })?;
    Ok(receiver)
}

/// Kills a command, on Unix with all processes of its pipeline.
fn kill(mut child: Child) {
    #[cfg(unix)]
    {
        use rustix::process::{Pid, Signal, kill_process_group};
        let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
    }
    let _ = child.kill().and_then(|()| child.wait());
}

#[cfg(unix)]
fn shell(line: &str) -> Command {
    use std::os::unix::process::CommandExt as _;
    let mut command = Command::new("/bin/sh");
    command.args(["-c", line]).process_group(0);
    command
}

#[cfg(windows)]
fn shell(line: &str) -> Command {
    use std::os::windows::process::CommandExt as _;
    let mut command = Command::new("cmd");
    command.raw_arg(format!("/d /s /c \"{line}\""));
    command
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    const HANG_TIMEOUT: Duration = Duration::from_secs(60);

    #[test]
    fn c_19_a_failed_command_names_its_cause_and_no_secret() {
        let short = Duration::from_millis(100);
        for (line, timeout, cause) in [
            ("echo canary; echo canary >&2; exit 3", HANG_TIMEOUT, "exit status: 3"),
            ("canary", HANG_TIMEOUT, "exit status: 127"),
            ("echo; echo canary", HANG_TIMEOUT, "printed no password"),
            ("cat", HANG_TIMEOUT, "printed no password"),
            ("yes canary", HANG_TIMEOUT, "exceeds 4 MiB"),
            (r"printf 'canary\377'", HANG_TIMEOUT, "UTF-8"),
            ("echo canary; sleep 600 | cat", short, "timed out"),
            ("echo canary; exec sleep 600 >&-", short, "timed out"),
        ] {
            let error = format!("{:?}", Password::Command(line.into()).read(timeout).unwrap_err());
            assert!(error.contains(cause) && !error.contains("canary"), "{line}: {error}");
        }
    }

    #[test]
    fn c_19_the_whole_pipeline_of_a_command_is_killed() {
        let mut child =
            shell("(echo; sleep 60; echo survived) & wait").stdout(Stdio::piped()).spawn().unwrap();
        let mut output = child.stdout.take().unwrap();
        output.read_exact(&mut [0]).unwrap();

        kill(child);

        assert_eq!(first_line(output).unwrap(), "");
    }

    #[test]
    fn c_19_a_daemon_may_keep_the_output_open() {
        let command = Password::Command("echo secret; while echo; do sleep 0.1; done &".into());
        assert_eq!(command.read(HANG_TIMEOUT).unwrap(), "secret");
    }

    #[test]
    fn an_endless_password_file_is_refused() {
        let error = Password::File("/dev/zero".into()).read(HANG_TIMEOUT).unwrap_err();
        assert!(error.message().contains("exceeds 4 MiB"), "{error}");
    }
}
