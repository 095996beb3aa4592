//! Defaults from the environment variables that the command line reads too (C-12).

use std::ffi::OsString;
use std::time::Duration;

use crate::error::{Error, Result};
use crate::identity::InstanceId;
use crate::transport::options::{BindLeases, KEEP_EXPIRED_MAX};
use crate::transport::password::Password;
use crate::transport::tls::Tls;

/// Returns the variable `FOLKMOOT_<name>`. An empty one counts as unset.
pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(format!("FOLKMOOT_{name}")).ok().filter(|text| !text.is_empty())
}

/// Like [`variable`], but replaces bytes that aren't UTF-8, so that they make a value invalid, and not unset.
pub(crate) fn lossy_variable(name: &str) -> Option<String> {
    let value = std::env::var_os(format!("FOLKMOOT_{name}")).filter(|value| !value.is_empty())?;
    Some(value.to_string_lossy().into_owned())
}

/// Returns `FOLKMOOT_ENVIRONMENT`, or the empty name if it is unset. Bytes that aren't UTF-8 make it invalid, and not unset.
pub(crate) fn name() -> Result<String> {
    let name = lossy_variable("ENVIRONMENT").unwrap_or_default();
    match crate::environments::prefix_of(&name) {
        Ok(_) => Ok(name),
        Err(error) => Err(Error::invalid(format!("FOLKMOOT_ENVIRONMENT: {}", error.message()))),
    }
}

/// Returns the name of this machine.
pub fn host() -> String {
    #[cfg(unix)]
    let name = {
        let mut name = [0u8; 256];
        // SAFETY: the call writes at most the given length, which leaves the last zero.
        unsafe { libc::gethostname(name.as_mut_ptr().cast(), name.len() - 1) };
        std::ffi::CStr::from_bytes_until_nul(&name).ok().map(|name| name.to_string_lossy().into_owned())
    };
    #[cfg(not(unix))]
    let name = std::env::var("COMPUTERNAME").ok();

    name.filter(|name| !name.is_empty()).unwrap_or_else(|| "localhost".to_owned())
}

/// Returns the instance id of this process. `arguments` replaces its command line.
pub(crate) fn instance_id(option: Option<String>, arguments: Option<Vec<String>>) -> Result<InstanceId> {
    let text = |raw: OsString| raw.to_string_lossy().into_owned();
    let arguments = arguments.unwrap_or_else(|| std::env::args_os().map(text).collect());
    InstanceId::resolve(option, &host(), &arguments, |name| std::env::var_os(name).map(text))
}

/// Returns the instance id that a client gets with these [program arguments](crate::ClientBuilder::program_arguments).
pub fn default_instance_id(arguments: Vec<String>) -> Result<String> {
    Ok(instance_id(None, Some(arguments))?.text)
}

/// Returns the author of a release. `user` is the login at the store.
#[cfg(feature = "config")]
pub(crate) fn author(user: Option<String>) -> String {
    let user = user.or_else(|| ["USER", "USERNAME"].iter().find_map(|name| std::env::var(name).ok()));
    match (variable("AUTHOR"), user) {
        (Some(author), _) => author,
        (None, Some(user)) => format!("{user}@{}", host()),
        (None, None) => host(),
    }
}

/// Parses `FOLKMOOT_BIND_LEASES`; `None` if it is unset.
pub(crate) fn bind_leases() -> Result<Option<BindLeases>> {
    match variable("BIND_LEASES").as_deref() {
        None => Ok(None),
        Some("none") => Ok(Some(BindLeases::None)),
        Some("registrations") => Ok(Some(BindLeases::Registrations)),
        Some("all") => Ok(Some(BindLeases::All)),
        Some(other) => Err(Error::invalid(format!(
            "invalid FOLKMOOT_BIND_LEASES, expected none, registrations or all value={other:?}"
        ))),
    }
}

/// Parses `FOLKMOOT_PASSIVE`, with the spellings of Go's `ParseBool`.
pub(crate) fn passive(variable: impl Fn(&str) -> Option<String>) -> Result<bool> {
    match variable("PASSIVE").as_deref() {
        None | Some("0" | "f" | "F" | "false" | "False" | "FALSE") => Ok(false),
        Some("1" | "t" | "T" | "true" | "True" | "TRUE") => Ok(true),
        Some(other) => {
            Err(Error::invalid(format!("invalid FOLKMOOT_PASSIVE, expected 1 or 0 value={other:?}")))
        }
    }
}

/// Parses `FOLKMOOT_MAX_VIEW_BYTES`; `None` if it is unset.
pub(crate) fn view_bytes_max() -> Result<Option<usize>> {
    const BYTES_MIN: usize = 1 << 20;
    let Some(text) = variable("MAX_VIEW_BYTES") else { return Ok(None) };
    match text.parse::<usize>() {
        Ok(bytes) if bytes >= BYTES_MIN => Ok(Some(bytes)),
        _ => Err(Error::invalid(format!(
            "invalid FOLKMOOT_MAX_VIEW_BYTES, expected a number from {BYTES_MIN} value={text:?}"
        ))),
    }
}

/// Parses `FOLKMOOT_KEEP_EXPIRED_SECONDS`.
pub(crate) fn keep_expired() -> Result<Duration> {
    let Some(text) = variable("KEEP_EXPIRED_SECONDS") else { return Ok(KEEP_EXPIRED_MAX) };
    let seconds_max = KEEP_EXPIRED_MAX.as_secs();
    match text.parse() {
        Ok(seconds) if seconds <= seconds_max => Ok(Duration::from_secs(seconds)),
        _ => Err(Error::invalid(format!(
            "invalid FOLKMOOT_KEEP_EXPIRED_SECONDS, expected a number from 0 to {seconds_max} value={text:?}"
        ))),
    }
}

/// Returns the TLS options of the environment; `None` if no variable selects TLS. `variable` takes a name without
/// `FOLKMOOT_`.
pub(crate) fn tls(variable: impl Fn(&str) -> Option<String>) -> Result<Option<Tls>> {
    // Setting `INSECURE_TRANSPORT` to false requires TLS, even without a file of authorities.
    let is_required = matches!(
        variable("INSECURE_TRANSPORT").as_deref(),
        Some("0" | "f" | "F" | "false" | "False" | "FALSE")
    );
    let tls = match variable("CACERT") {
        Some(authorities) => Some(Tls::from_files(authorities)),
        None if is_required => Some(Tls::system()),
        None => None,
    };

    match (variable("CERT"), variable("KEY")) {
        (Some(certificate), Some(key)) => Ok(Some(tls.unwrap_or_default().identity(certificate, key))),
        (None, None) => Ok(tls),
        _ => Err(Error::invalid("client certificate is incomplete, set both FOLKMOOT_CERT and FOLKMOOT_KEY")),
    }
}

/// Returns the user and the password of the environment; `None` if neither is set. Fails if only one of them is.
pub(crate) fn credentials(variable: impl Fn(&str) -> Option<String>) -> Result<Option<(String, Password)>> {
    let file = variable("PASSWORD_FILE").map(|path| Password::File(path.into()));
    let command = variable("PASSWORD_COMMAND").map(Password::Command);
    if file.is_some() && command.is_some() {
        return Err(Error::invalid(
            "FOLKMOOT_PASSWORD_FILE and FOLKMOOT_PASSWORD_COMMAND are both set, unset one",
        ));
    }

    let password = variable("PASSWORD").map(Password::Text).or(file).or(command);
    let Some(user) = variable("USER") else {
        return match password {
            Some(_) => Err(Error::invalid("password given without a user, set FOLKMOOT_USER")),
            None => Ok(None),
        };
    };

    // `name:password` takes precedence over a file or a command, but not over a password in its own variable.
    match (user.split_once(':'), password) {
        (Some((name, password)), None | Some(Password::File(_) | Password::Command(_))) => {
            Ok(Some((name.to_owned(), Password::Text(password.to_owned()))))
        }
        (_, Some(password)) => Ok(Some((user, password))),
        (None, None) => Err(Error::invalid(
            "FOLKMOOT_USER has no password, set FOLKMOOT_PASSWORD, FOLKMOOT_PASSWORD_FILE or FOLKMOOT_PASSWORD_COMMAND",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from(line: &str) -> impl Fn(&str) -> Option<String> {
        move |name| {
            line.split(' ').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('=')).map(str::to_owned)
        }
    }

    #[test]
    fn c_12_variables_mean_the_same_as_on_the_command_line() {
        for line in [
            "USER=kim:a:b",
            "USER=kim PASSWORD=a:b",
            "USER=kim PASSWORD=a:b PASSWORD_FILE=missing",
            "USER=kim:a:b PASSWORD_COMMAND=false",
            "USER=kim PASSWORD_COMMAND=echo\ta:b",
        ] {
            let (name, password) = credentials(from(line)).unwrap().unwrap();
            assert_eq!((&*name, &*password.read(Duration::from_secs(60)).unwrap()), ("kim", "a:b"));
        }
        for line in [
            "USER=kim",
            "PASSWORD=a",
            "PASSWORD_FILE=a",
            "USER=kim PASSWORD_FILE=a PASSWORD_COMMAND=b",
            "CERT=a",
            "KEY=a",
        ] {
            assert!(credentials(from(line)).is_err() || tls(from(line)).is_err(), "{line}");
        }
        for line in ["CACERT=a", "CERT=a KEY=b", "INSECURE_TRANSPORT=false"] {
            assert!(tls(from(line)).unwrap().is_some(), "{line}");
        }
        assert!(tls(from("")).unwrap().is_none());
    }
}
