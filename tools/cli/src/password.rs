//! Passwords from the terminal or from standard input. This keeps them off the command line, which other programs can
//! read.

use std::io::{self, IsTerminal as _};

use clap::Args;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};

use crate::conventions::conventions;
use crate::failure::{Failure, Result};
use crate::values::boolean;
use crate::{input, output};

/// Options of commands that set a password.
#[derive(Args, Default)]
pub struct PasswordArgs {
    /// Ask for the password twice; =false reads it from the first line of standard input [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = boolean)]
    interactive: Option<bool>,
}

impl PasswordArgs {
    /// Reads a new password for this user.
    ///
    /// # Errors
    /// Returns a usage error if no password is entered, or if the confirmation does not match.
    pub fn read(&self, user: &str) -> Result<String> {
        if self.interactive == Some(false) {
            // An empty line is an empty password, as in etcdctl. No input at all is an error: it usually means that an
            // earlier command in the pipeline failed.
            return read_line("")?.ok_or_else(|| {
                Failure::usage("password missing: pass it on standard input, followed by a line feed")
            });
        }

        let password = read_line(&format!("Password of {user}: "))?.unwrap_or_default();
        if password.is_empty() {
            return Err(Failure::usage("empty password"));
        }

        let again = read_line(&format!("Type password of {user} again for confirmation: "))?;
        if again.as_ref() != Some(&password) {
            return Err(Failure::usage("given passwords are different"));
        }
        Ok(password)
    }
}

/// Asks for the password of the user that runs the command.
///
/// # Errors
/// Returns a usage error if standard input is not a terminal.
pub fn of_user(user: &str) -> Result<String> {
    prompt_for("Password: ")?.ok_or_else(|| {
        Failure::usage(format!(
            "password missing: use --user {user}:PASSWORD, --password or FOLKMOOT_PASSWORD"
        ))
    })
}

/// Prompts for an existing password. Returns `None` if standard input is not a terminal, because piped input may be
/// meant for the command itself, such as the value of a `put`. etcdctl reads it anyway.
pub fn prompt_for(prompt: &str) -> Result<Option<String>> {
    if !io::stdin().is_terminal() && !conventions().reads_password_from_pipe {
        return Ok(None);
    }
    Ok(Some(read_line(prompt)?.unwrap_or_default()))
}

/// Prints the prompt, and reads a line from standard input without its line feed. On a terminal, the
/// input is not shown. Returns `None` at the end of the input.
fn read_line(prompt: &str) -> Result<Option<String>> {
    let echo_guard = EchoGuard::start()?;
    output::prompt(prompt)?;

    let line = input::line()?;
    if echo_guard.is_none() && !prompt.is_empty() {
        // Without a terminal, the input's line feed is not echoed, so end the prompt line here.
        output::prompt("\n")?;
    }

    let text = line.strip_suffix('\n').unwrap_or(&line);
    let text = text.strip_suffix('\r').unwrap_or(text);
    Ok((!line.is_empty()).then(|| text.to_owned()))
}

/// A guard that turns off terminal echo, and restores the saved settings when dropped.
struct EchoGuard(Termios);

impl EchoGuard {
    /// Turns off the echo. Returns `None` if standard input is not a terminal.
    fn start() -> Result<Option<Self>> {
        if !io::stdin().is_terminal() {
            return Ok(None);
        }

        let original = tcgetattr(io::stdin()).map_err(io::Error::from)?;
        let mut hidden = original.clone();
        hidden.local_modes.remove(LocalModes::ECHO);
        // The line feed is still shown, so that the next output begins on a new line.
        hidden.local_modes.insert(LocalModes::ECHONL);
        tcsetattr(io::stdin(), OptionalActions::Now, &hidden).map_err(io::Error::from)?;
        Ok(Some(Self(original)))
    }
}

impl Drop for EchoGuard {
    fn drop(&mut self) {
        // An error means that the terminal is gone, so there is nothing to restore.
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.0);
    }
}
