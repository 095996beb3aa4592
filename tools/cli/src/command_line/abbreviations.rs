//! The abbreviations of etcdctl and etcdutl 3.7, such as `user del`.
//!
//! They depend only on the commands of the real tools, so no command of Folkmoot can make one ambiguous.

use crate::conventions::conventions;

/// Commands with their subcommands, including those that Folkmoot lacks.
type Commands = &'static [(&'static str, &'static [&'static str])];

const ETCDCTL: Commands = &[
    ("alarm", &["disarm", "list"]),
    ("auth", &["disable", "enable", "status"]),
    ("check", &["datascale", "perf"]),
    ("compaction", &[]),
    ("completion", &[]),
    ("defrag", &[]),
    ("del", &[]),
    ("downgrade", &["cancel", "enable", "validate"]),
    ("elect", &[]),
    ("endpoint", &["hashkv", "health", "status"]),
    ("get", &[]),
    ("help", &[]),
    ("lease", &["grant", "keep-alive", "list", "revoke", "timetolive"]),
    ("lock", &[]),
    ("make-mirror", &[]),
    ("member", &["add", "list", "promote", "remove", "update"]),
    ("move-leader", &[]),
    ("options", &[]),
    ("put", &[]),
    ("role", &["add", "delete", "get", "grant-permission", "list", "revoke-permission"]),
    ("snapshot", &["save"]),
    ("txn", &[]),
    ("user", &["add", "delete", "get", "grant-role", "list", "passwd", "revoke-role"]),
    ("version", &[]),
    ("watch", &[]),
];

const ETCDUTL: Commands = &[
    ("completion", &[]),
    ("defrag", &[]),
    ("hashkv", &[]),
    ("help", &[]),
    ("migrate", &[]),
    ("snapshot", &["restore", "status"]),
    ("version", &[]),
];

/// Returns the name of the only command of the real tool that begins with `word`. `group` is the command before it.
pub(super) fn expand(group: Option<&str>, word: &str) -> Option<&'static str> {
    let commands = if conventions().has_only_offline_commands { ETCDUTL } else { ETCDCTL };
    let mut names = match group {
        None => commands.iter().map(|(name, _)| *name).collect(),
        Some(group) => commands.iter().find(|(name, _)| *name == group)?.1.to_vec(),
    };

    names.retain(|name| name.starts_with(word));
    match names[..] {
        [name] if !word.is_empty() => Some(name),
        _ => None,
    }
}
