//! The instance id of a command, which its child processes inherit (C-20).
//!
//! Credentials are never hashed into it.

use std::ffi::OsString;

use crate::failure::Result;

/// These stay out of the id, because they are secret or change while the instance stays the same.
const IGNORED_FLAGS: [&str; 5] = ["--user", "--password", "--auth-jwt-token", "--endpoints", "--version"];

/// Returns the arguments from which the id is generated.
pub fn program_arguments() -> Vec<String> {
    without_ignored_flags(
        crate::conventions::original_arguments()
            .iter()
            .skip(1)
            .map(|argument| argument.to_string_lossy().into_owned()),
    )
}

/// Returns the name and the value of the variable that passes the id on.
///
/// It isn't `FOLKMOOT_INSTANCE_ID`, which would make two servers below one wrapper conflict in the registry.
pub fn variable() -> Result<(String, OsString)> {
    let id = folkmoot_client::unstable::default_instance_id(program_arguments())?;
    Ok(("FOLKMOOT_DEFAULT_INSTANCE_ID".into(), id.into()))
}

fn without_ignored_flags(mut arguments: impl Iterator<Item = String>) -> Vec<String> {
    let mut kept = Vec::new();
    while let Some(argument) = arguments.next() {
        match argument.split_once('=') {
            Some((flag, _)) if IGNORED_FLAGS.contains(&flag) => {}
            None if IGNORED_FLAGS.contains(&argument.as_str()) => drop(arguments.next()),
            _ => kept.push(argument),
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn c_20_credentials_do_not_affect_the_id() {
        let line = "--user kim:a=b lock --password=c --ttl=5 m --auth-jwt-token d";
        assert_eq!(without_ignored_flags(line.split(' ').map(str::to_owned)), ["lock", "--ttl=5", "m"]);
    }
}
