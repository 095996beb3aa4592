//! The environment variables that stand in for the flags of client commands.

use std::env;

use crate::conventions::conventions;
use crate::failure::{Failure, Result};

/// Prefixes of the environment variables that stand in for flags. If a variable is set under both prefixes, the first
/// prefix wins.
pub const VARIABLE_PREFIXES: [&str; 2] = ["FOLKMOOT_", "ETCDCTL_"];

/// Returns the variable that stands in for a flag. An empty variable counts as unset.
pub fn from_environment(name: &str) -> Option<String> {
    if !conventions().reads_variables {
        return None;
    }
    let read = |prefix| env::var(format!("{prefix}{name}")).ok().filter(|text| !text.is_empty());
    VARIABLE_PREFIXES.into_iter().find_map(read)
}

/// Returns the flag's value if it is `given`, or else its variable: `variable` looks up `name`, and `read` parses the
/// text. An empty variable counts as unset. An invalid one is a usage error, but zero or false under the names of
/// etcd's tools.
pub fn flag_or_variable<T: Default>(
    given: Option<T>,
    name: &str,
    variable: impl Fn(&str) -> Option<String>,
    read: impl Fn(&str) -> std::result::Result<T, String>,
) -> Result<Option<T>> {
    if given.is_some() {
        return Ok(given);
    }
    let Some(text) = variable(name).filter(|text| !text.is_empty()) else {
        return Ok(None);
    };

    match read(&text) {
        Ok(value) => Ok(Some(value)),
        Err(_) if conventions().ignores_invalid_variables => Ok(Some(T::default())),
        Err(reason) => {
            Err(Failure::usage(format!("invalid environment variable: {reason}; {name}={text:?}")))
        }
    }
}
