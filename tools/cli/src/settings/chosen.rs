//! Combines flags, environment variables and the configuration file.

use std::collections::HashMap;
use std::path::Path;

use folkmoot_server::config::{Config, REQUEST_BYTES_MAX};
use folkmoot_text::parse_duration;

use super::cluster_defaults::{self, CLUSTER_FILE};
use super::cluster_file::ClusterFile;
use super::value::without_unit;
use super::{EXPERIMENTAL, SETTINGS, Setting, VARIABLE_PREFIXES, file};
use crate::conventions::conventions;
use crate::globals::is_client_variable;

/// Environment variables used by etcd's tooling. They are not server settings, and are ignored without a warning.
const IGNORED_VARIABLES: [&str; 3] = ["ETCD_UNSUPPORTED_ARCH", "ETCD_VERIFY", "ETCD_VERSION"];
const CONFIG_FILE: &str = "config-file";

/// The value of each setting that has one, by flag.
pub(super) type Chosen = HashMap<&'static str, SettingValue>;

/// A value and its origin.
#[derive(Clone, Debug)]
pub struct SettingValue {
    /// The flag, variable or key as it was written, for messages.
    pub source: String,
    /// The setting.
    pub setting: &'static Setting,
    /// The value.
    pub value: String,
}

impl std::fmt::Debug for Setting {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.flag)
    }
}

/// The resulting configuration, plus any warnings for the operator.
#[derive(Debug)]
pub struct ResolvedConfig {
    /// The configuration. The server checks that its values are consistent with each other.
    pub config: Config,
    /// Path of the configuration file, if there is one.
    pub file: Option<String>,
    /// Settings that are deprecated or have no effect, with an explanation.
    pub warnings: Vec<(String, String)>,
    /// Environment variables that begin with `ETCD_` or `FOLKMOOT_` but match no setting, in alphabetical order.
    pub unknown_variables: Vec<String>,
    /// The values that `config` was built from, by flag.
    values: Chosen,
}

impl ResolvedConfig {
    /// Returns the value in effect for `flag` as it was written; `None` if the setting has its default.
    pub fn value(&self, flag: &str) -> Option<&str> {
        self.values.get(flag).map(|given| given.value.as_str())
    }
}

/// Builds the configuration from the configuration file if one is given, and otherwise from flags and environment
/// variables.
///
/// # Errors
/// A value is invalid, a setting is given twice, or the file cannot be read. The message names the setting.
pub fn choose(
    flags: Vec<SettingValue>,
    environment: Vec<(String, String)>,
) -> Result<ResolvedConfig, String> {
    let (mut variables, unknown_variables) = read_variables(environment);
    if flags.iter().any(|given| given.setting.flag == CLUSTER_FILE) {
        variables.retain(|given| !cluster_defaults::is_optional_file(given));
    }

    // The last `--config-file` wins. As in etcd, it takes precedence over its environment variable.
    let is_file = |given: &&SettingValue| given.setting.flag == CONFIG_FILE && !given.value.is_empty();
    if let Some(file) = flags.iter().rev().chain(&variables).find(is_file) {
        let chosen = read_file(Path::new(&file.value))?;
        let names_file =
            |given: &SettingValue| cluster_defaults::names_cluster_file(given.setting, &given.value);
        if chosen.config.cluster_file.is_none() && flags.iter().chain(&variables).any(names_file) {
            let reason = "--cluster-file has no effect beside a configuration file: move the settings into the \
                          cluster file, or set cluster-file in the configuration file";
            return Err(reason.into());
        }
        return Ok(ResolvedConfig { file: Some(file.value.clone()), unknown_variables, ..chosen });
    }

    let chosen = apply(flags.into_iter().chain(variables).collect())?;
    Ok(ResolvedConfig { unknown_variables, ..chosen })
}

/// Returns the configuration of a member with these flags, without their dashes, and with no variables.
pub fn config_of(flags: impl IntoIterator<Item = (&'static str, String)>) -> Result<Config, String> {
    let given = |(flag, value)| SettingValue {
        source: format!("--{flag}"),
        setting: Setting::find(flag).expect("is in the table"),
        value,
    };
    apply(flags.into_iter().map(given).collect()).map(|chosen| chosen.config)
}

fn read_file(path: &Path) -> Result<ResolvedConfig, String> {
    const FILE_BYTES_MAX: usize = 4 << 20;
    let with_path = |reason: String| format!("{reason}; path={}", path.display());
    let text = folkmoot_text::read_file(path, FILE_BYTES_MAX)
        .map_err(|error| with_path(format!("cannot read the configuration file: {error}")))?;
    let values = file::read(&text).map_err(with_path)?;
    apply(values).map_err(with_path)
}

/// Fails if a start would refuse the settings in a configuration file.
pub fn check_file(path: &Path) -> Result<(), String> {
    read_file(path)?.config.validate().map(drop).map_err(|error| error.to_string())
}

/// Returns the environment variables that match a setting, and the names of any unrecognized `ETCD_*` or `FOLKMOOT_*`
/// variables.
fn read_variables(environment: Vec<(String, String)>) -> (Vec<SettingValue>, Vec<String>) {
    let mut variables = Vec::new();
    let mut unknown = Vec::new();
    for (name, value) in environment {
        if !VARIABLE_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
            continue;
        }
        match Setting::find_variable(&name) {
            // As in etcd, an empty variable counts as unset.
            Some(_) if value.is_empty() => {}
            Some(setting) => variables.push(SettingValue { source: name, setting, value }),
            None if IGNORED_VARIABLES.contains(&name.as_str()) || is_client_variable(&name) => {}
            None => unknown.push(name),
        }
    }

    unknown.sort();
    (variables, unknown)
}

/// Builds the configuration from the defaults and `values`, and from the cluster file if they name one.
fn apply(values: Vec<SettingValue>) -> Result<ResolvedConfig, String> {
    let mut chosen = by_flag(values)?;
    let given = chosen.get(CLUSTER_FILE).map(|given| given.value.clone()).unwrap_or_default();
    let Some(path) = cluster_defaults::path_in(&given) else { return build(chosen) };

    let file = ClusterFile::read(path)?;
    cluster_defaults::add(&file, &mut chosen)?;
    let mut resolved = build(chosen)?;
    cluster_defaults::add_secrets(&file, path, &mut resolved.config);
    resolved
        .warnings
        .extend(cluster_defaults::mode_warning(path).map(|text| ("--cluster-file".into(), text)));
    Ok(resolved)
}

/// Fails if one of `values` is invalid by itself.
pub(super) fn check_values(values: Vec<SettingValue>) -> Result<(), String> {
    let config = build(by_flag(values)?)?.config;
    let retention = config.auto_compaction_retention.trim();
    if retention.parse::<i64>().is_err() && parse_duration(retention).is_none() {
        return Err(format!(
            "invalid auto-compaction-retention, use a number or a duration such as 24h: {retention:?}"
        ));
    }
    Ok(())
}

fn by_flag(values: Vec<SettingValue>) -> Result<Chosen, String> {
    let mut chosen = Chosen::new();
    for given in values {
        if let Some(other) = chosen.get(given.setting.flag) {
            check_repetition(other, &given)?;
        }
        chosen.insert(given.setting.flag, given);
    }
    Ok(chosen)
}

/// Applies the values in the order of [`SETTINGS`].
fn build(chosen: Chosen) -> Result<ResolvedConfig, String> {
    let mut config = Config::default();
    let mut warnings = Vec::new();
    for given in SETTINGS.iter().filter_map(|setting| chosen.get(setting.flag)) {
        let SettingValue { source, setting, value } = given;
        if setting.value.ends_with("URL,...") || setting.value == "HOST:PORT,..." {
            folkmoot_text::check_addresses(value)
                .map_err(|reason| format!("invalid value for {source}: {reason}"))?;
        }
        without_unit(setting.value, value)
            .and_then(|plain| (setting.set)(&mut config, &plain))
            .map_err(|reason| format!("invalid value \"{value}\" for {source}: {reason}"))?;

        if setting.has_warning {
            warnings.push((source.clone(), setting.differs.to_owned()));
        } else if has_former_name(source) {
            warnings.push((source.clone(), format!("deprecated: use --{}", setting.flag)));
        }
    }

    let data_dir = chosen.get("data-dir");
    if data_dir.is_none_or(|given| given.value.is_empty()) {
        config.data_dir = conventions().default_data_dir(&config.name);
        if let Some(given) = data_dir {
            warnings.push((given.source.clone(), format!("is empty: using {}", config.data_dir.display())));
        }
    }

    for (flag, warning) in adapt(&mut config) {
        if let Some(given) = chosen.get(flag) {
            warnings.push((given.source.clone(), warning));
        }
    }
    Ok(ResolvedConfig { config, file: None, warnings, unknown_variables: Vec::new(), values: chosen })
}

/// Returns whether a flag, variable or key has the prefix that it had before etcd 3.6.
fn has_former_name(source: &str) -> bool {
    source.to_ascii_lowercase().replace('_', "-").contains(EXPERIMENTAL)
}

/// Replaces values that etcd starts with, but that a member cannot use. Returns each changed flag with a warning.
fn adapt(config: &mut Config) -> Vec<(&'static str, String)> {
    let mut changed = Vec::new();
    if config.max_request_bytes > REQUEST_BYTES_MAX {
        config.max_request_bytes = REQUEST_BYTES_MAX;
        changed.push(("max-request-bytes", format!("lowered to the maximum of {REQUEST_BYTES_MAX} bytes")));
    }

    let retention = &mut config.auto_compaction_retention;
    let is_duration = retention.parse::<i64>().is_err() && parse_duration(retention).is_some();
    // etcd takes the nanoseconds of the duration as a number of revisions, which no store reaches.
    if config.auto_compaction_mode == "revision" && is_duration {
        *retention = "0".into();
        let warning =
            "a duration disables compaction in the mode revision: give a number, or use the mode periodic";
        changed.push(("auto-compaction-retention", warning.into()));
    }
    changed
}

/// Rejects a setting that is given twice, unless the same flag is repeated: then the last value wins.
fn check_repetition(earlier: &SettingValue, later: &SettingValue) -> Result<(), String> {
    if earlier.source == later.source {
        return Ok(());
    }

    let is_flag = |given: &SettingValue| given.source.starts_with("--");
    if is_flag(earlier) && !is_flag(later) {
        return Err(format!(
            "conflicting environment variable is shadowed by corresponding command-line flag (either unset \
             environment variable or disable flag): {}",
            later.source
        ));
    }
    Err(format!("{} and {} are the same setting: use one of them", earlier.source, later.source))
}
