//! The error of a command: one line for the user and an exit code for scripts.
//!
//! Every command returns `Ok` or one [`Failure`], which only `main` prints.

use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::process::ExitCode;

use folkmoot_client::ErrorKind;
use folkmoot_text::redact;

use crate::conventions::conventions;
use crate::environment;

/// Exit code of a failure.
pub const EXIT_FAILURE: u8 = 1;
/// Exit code of wrong usage.
const EXIT_USAGE: u8 = 2;

/// Result of a command or of one of its steps.
pub type Result<T> = std::result::Result<T, Failure>;

/// Exit codes of etcdctl and etcdutl.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EtcdExit {
    Error = 1,
    BadConnection = 2,
    InvalidInput = 3,
    BadFeature = 4,
    Interrupted = 5,
    BadArguments = 128,
}

/// Exit code and message of a failed command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failure {
    exit: u8,
    /// Replaces `exit` under the names of etcd's tools.
    etcd_exit: Option<EtcdExit>,
    message: String,
}

impl Failure {
    /// Returns a failure with exit code 1. The message is one line without a full stop. Credentials in it are masked.
    pub fn new(message: impl Into<String>) -> Self {
        Self { exit: EXIT_FAILURE, etcd_exit: None, message: redact(&message.into()).into_owned() }
    }

    /// Returns a usage error, exit code 2: the command line or its input is invalid.
    pub fn usage(message: impl Into<String>) -> Self {
        Self { exit: EXIT_USAGE, etcd_exit: Some(EtcdExit::BadArguments), ..Self::new(message) }
    }

    /// Sets the exit code under the names of etcd's tools.
    pub fn with_etcd_exit(self, exit: EtcdExit) -> Self {
        Self { etcd_exit: Some(exit), ..self }
    }

    /// Like [`Failure::with_etcd_exit`], but keeps the code of a usage error.
    pub fn with_etcd_exit_unless_usage(self, exit: EtcdExit) -> Self {
        if self.is_usage() { self } else { self.with_etcd_exit(exit) }
    }

    /// Changes the exit code to 2. Used by diff-like commands, which reserve 1 for "the inputs differ".
    pub fn into_exit_code_2(self) -> Self {
        Self { exit: 2, ..self }
    }

    /// Returns a failure without a message, because the cause has been reported already or needs no report.
    pub fn silent(exit: u8) -> Self {
        Self { exit, etcd_exit: None, message: String::new() }
    }

    /// Drops the message, because it has been printed already.
    pub fn reported(self) -> Self {
        Self { message: String::new(), ..self }
    }

    /// Adds the environment of this process to the message, unless the command line is at fault.
    pub fn naming_environment(self) -> Self {
        if self.is_usage() { self } else { Self { message: environment::named_in(&self.message), ..self } }
    }

    /// The line for standard error; empty if there is nothing to print.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Returns the message, or the exit code if there is none.
    pub fn describe(&self) -> String {
        if self.message.is_empty() { format!("exit code {}", self.exit) } else { self.message.clone() }
    }

    /// Whether the command line or its input is invalid, so that a retry would fail again.
    pub fn is_usage(&self) -> bool {
        self.exit == EXIT_USAGE
    }

    /// The exit code of this process.
    pub fn exit_code(&self) -> ExitCode {
        match self.etcd_exit {
            Some(exit) if conventions().has_etcd_exit_codes => ExitCode::from(exit as u8),
            _ => ExitCode::from(self.exit),
        }
    }
}

/// Like [`clap::Error::exit`], but masks the credentials in a value that the error repeats.
pub fn exit_with(error: &clap::Error) -> ! {
    let text = error.to_string();
    let masked = redact(&text);
    if !error.use_stderr() || masked == text {
        error.exit();
    }
    let _ = io::stderr().write_all(masked.as_bytes());
    std::process::exit(error.exit_code())
}

impl From<folkmoot_client::Error> for Failure {
    /// Keeps the store's message unchanged, because users search for it. If no response arrived, appends the endpoint,
    /// plus a warning if a write may have been applied anyway.
    fn from(error: folkmoot_client::Error) -> Self {
        let mut message = error.message().to_owned();
        if conventions().has_etcd_error_texts {
            reword_like_etcdctl(&mut message, error.kind());
        }

        let Some(endpoint) = error.endpoint() else {
            // The client rejected the call before it sent a request.
            return match error.kind() {
                ErrorKind::InvalidArgument | ErrorKind::InvalidConfig => Self::usage(message),
                _ => Self::new(message),
            };
        };

        let has_no_response = matches!(
            error.kind(),
            ErrorKind::Unavailable
                | ErrorKind::DeadlineExceeded
                | ErrorKind::Ambiguous
                | ErrorKind::Cancelled
        );
        if has_no_response {
            let _ = write!(message, "; endpoint={endpoint}");
            if error.maybe_applied() {
                message.push_str("; the write may have been applied");
            }
        }
        Self::new(message)
    }
}

/// Changes a message of the client library to etcdctl's wording: no details on a denied permission, and a fixed text
/// for an unreachable store.
fn reword_like_etcdctl(message: &mut String, kind: ErrorKind) {
    match kind {
        ErrorKind::PermissionDenied => {
            if let Some(details) = message.find(" user=") {
                message.truncate(details);
            }
        }
        ErrorKind::Unavailable | ErrorKind::DeadlineExceeded if !message.starts_with("etcdserver: ") => {
            // Scripts recognise an unreachable store by this text.
            message.insert_str(0, "context deadline exceeded: ");
        }
        _ => {}
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        // The reader of standard output has closed the pipe, as `head` does: not worth a message.
        if error.kind() == io::ErrorKind::BrokenPipe {
            return Self::silent(EXIT_FAILURE);
        }
        Self::new(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_pipe_is_not_reported() {
        let failure = Failure::from(io::Error::from(io::ErrorKind::BrokenPipe));
        assert_eq!(failure.message(), "");
    }
}
