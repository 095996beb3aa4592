//! The settings of `serve`, named as in etcd. A single table drives the flags, the environment variables, the
//! configuration file, the help text and `docs/reference/server-settings.md`.
//!
//! No error shows a secret of the cluster file.

mod chosen;
mod cluster_defaults;
pub mod cluster_file;
mod file;
pub mod line;
#[cfg(test)]
mod page;
mod table;
#[cfg(test)]
mod tests;
mod value;

use clap::{Arg, ArgAction};
use folkmoot_server::config::Config;

pub use chosen::{ResolvedConfig, SettingValue, check_file, choose, config_of};
pub use cluster_defaults::{CLUSTER_FILE, add_audit_log, names_cluster_file};
pub use table::SETTINGS;

/// The result of applying a value. The error gives only the reason; the caller adds the value and the setting's name.
type Outcome = Result<(), String>;

/// Help placeholder for a boolean setting. As in Go, its flag takes a value only after an equals sign.
const SWITCH: &str = "true|false";
/// Help placeholder for a duration. In the configuration file, a number without a unit means nanoseconds.
const DURATION: &str = "DURATION";
/// Group for the settings of older etcd versions. It is hidden from the help.
const FORMER: &str = "Former settings";
/// Prefix that some flags had before etcd 3.6.
const EXPERIMENTAL: &str = "experimental-";
/// Prefixes of the environment variables.
pub const VARIABLE_PREFIXES: [&str; 2] = ["ETCD_", "FOLKMOOT_"];

/// One setting.
pub struct Setting {
    /// Name of the flag, without dashes.
    pub flag: &'static str,
    /// Placeholder for the value in the help.
    value: &'static str,
    /// Default value as the help shows it; empty to show none.
    default: &'static str,
    help: &'static str,
    group: &'static str,
    /// Dotted path in the configuration file; empty if it is the same as the flag name.
    file: &'static str,
    /// Differences from etcd; empty if there is none.
    differs: &'static str,
    /// Whether [`Self::differs`] is logged when the setting is used.
    has_warning: bool,
    set: fn(&mut Config, &str) -> Outcome,
}

impl Setting {
    /// Returns whether a value is the default, as the help spells it.
    pub fn is_default(&self, value: &str) -> bool {
        self.default == value
    }

    /// Returns the setting for `flag`. Also accepts the `experimental-` prefix used before etcd 3.6.
    pub fn find(flag: &str) -> Option<&'static Self> {
        let by_name = |name: &str| SETTINGS.iter().find(|setting| setting.flag == name);
        by_name(flag).or_else(|| by_name(flag.strip_prefix(EXPERIMENTAL)?))
    }

    /// Returns the setting of an environment variable, such as `ETCD_DATA_DIR`.
    pub fn find_variable(name: &str) -> Option<&'static Self> {
        let name = VARIABLE_PREFIXES.iter().find_map(|prefix| name.strip_prefix(prefix))?;
        Self::find(&name.to_ascii_lowercase().replace('_', "-"))
    }

    /// Returns whether the flag needs no value.
    pub fn is_switch(&self) -> bool {
        self.value == SWITCH
    }

    /// Returns whether the value is a comma-separated list.
    fn is_list(&self) -> bool {
        self.value.ends_with(",...")
    }

    /// Returns the path in the configuration file, with dots.
    fn path(&self) -> &'static str {
        if self.file.is_empty() { self.flag } else { self.file }
    }

    /// Returns the flag as a clap argument, for the help and completion scripts.
    pub fn argument(&self) -> Arg {
        let help = match self.default {
            "" => self.help.to_owned(),
            default => format!("{} [default: {default}]", self.help),
        };
        let note = if self.has_warning { format!(" ({})", self.differs) } else { String::new() };

        Arg::new(self.flag)
            .long(self.flag)
            .value_name(self.value)
            .help(help + &note)
            .help_heading(self.group)
            .hide(self.group == FORMER)
            .action(ArgAction::Set)
            .num_args(if self.is_switch() { 0..=1 } else { 1..=1 })
            .require_equals(self.is_switch())
    }
}
