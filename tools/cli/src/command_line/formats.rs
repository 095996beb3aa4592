//! The output formats of each command. A format that a command lacks is refused before the command has any effect.
//!
//! Every command has `simple` and `json`. Only the flag is checked: its variable applies to all commands of a shell,
//! so it is a preference.

use clap::ArgMatches;
use clap::error::ErrorKind;

/// The commands whose results have columns.
const WITH_TABLE: [&str; 28] = [
    "alarm list",
    "backup list",
    "config history",
    "config list",
    "config readers",
    "config settings",
    "context list",
    "endpoint",
    "environment list",
    "history",
    "inspect",
    "instance show",
    "job list",
    "job runs",
    "lease list",
    "locks",
    "member list",
    "problem list",
    "queue list",
    "queue show",
    "registry list",
    "registry show",
    "role list",
    "snapshot status",
    "status",
    "token list",
    "top",
    "user list",
];

/// The commands for which etcdctl prints fields.
const WITH_FIELDS: [&str; 19] = [
    "alarm",
    "auth status",
    "delete",
    "elect",
    "endpoint",
    "get",
    "lease",
    "lock",
    "member list",
    "put",
    "role",
    "snapshot status",
    "txn",
    "user add",
    "user delete",
    "user grant-role",
    "user passwd",
    "user revoke-role",
    "watch",
];

/// Fails if `--write-out` names a format that the selected command lacks.
pub fn check(matches: &ArgMatches) -> Result<(), clap::Error> {
    // The lines of standard input have no such flag.
    let given = matches.try_get_raw("write_out").ok().flatten().and_then(Iterator::last);
    let Some(format) = given.and_then(|format| format.to_str()) else { return Ok(()) };

    let commands = std::iter::successors(matches.subcommand(), |(_, inner)| inner.subcommand());
    let names: Vec<&str> = commands.map(|(name, _)| name).collect();
    let formats = formats_of(&names);
    if formats.contains(&format) {
        return Ok(());
    }

    let command = names.join(" ");
    let text = format!("`{command}` cannot print the format {format}, use one of: {}\n", formats.join(", "));
    Err(clap::Error::raw(ErrorKind::InvalidValue, text))
}

/// Returns the formats of a command, given its name and those of its subcommands.
fn formats_of(names: &[&str]) -> Vec<&'static str> {
    // An entry also stands for the commands below it.
    let is_selected = |entry: &&str| names.starts_with(&Vec::from_iter(entry.split(' ')));

    let mut formats = vec!["simple", "json"];
    if WITH_TABLE.iter().any(is_selected) {
        formats.push("table");
    }
    if WITH_FIELDS.iter().any(is_selected) {
        formats.push("fields");
    }
    formats
}
