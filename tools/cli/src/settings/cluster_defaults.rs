//! The defaults that `--cluster-file` supplies. Flags and variables override its `settings`, and those the rest.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;

use folkmoot_server::config::{self, ClusterListing, Config, Password, Secret};

use super::chosen::Chosen;
use super::cluster_file::ClusterFile;
use super::{Setting, SettingValue};

pub const CLUSTER_FILE: &str = "cluster-file";
/// Before the path, this means that the file need not exist, as in a systemd unit.
const OPTIONAL_MARK: char = '-';
const AUDIT_LOG: &str = "audit.log";
const OTHERS_MODE_BITS: u32 = 0o006;

const SAFE_DEFAULTS: [(&str, &str); 4] = [
    ("initial-cluster-state", "auto"),
    ("peer-client-cert-auth", "true"),
    ("auto-compaction-retention", "24h"),
    // Growing from one member to seven adds six learners at once.
    ("max-learners", "6"),
];

/// Returns the path in a value of `--cluster-file`; `None` if it is empty, or names an optional file that doesn't exist.
pub fn path_in(value: &str) -> Option<&Path> {
    match value.strip_prefix(OPTIONAL_MARK).map(Path::new) {
        // A file that can't be checked may exist.
        Some(path) => path.try_exists().unwrap_or(true).then_some(path),
        None => (!value.is_empty()).then(|| Path::new(value)),
    }
}

/// Returns whether this value of a setting makes the member use a cluster file.
pub fn names_cluster_file(setting: &Setting, value: &str) -> bool {
    setting.flag == CLUSTER_FILE && path_in(value).is_some()
}

/// Returns whether `given` only offers a cluster file, as the systemd unit does. A flag may replace such a value.
pub fn is_optional_file(given: &SettingValue) -> bool {
    given.setting.flag == CLUSTER_FILE && given.value.starts_with(OPTIONAL_MARK)
}

/// Adds the file's value for each setting that `chosen` lacks.
///
/// # Errors
/// It is unclear which member this is, or a setting contradicts the file.
pub fn add(file: &ClusterFile, chosen: &mut Chosen) -> Result<(), String> {
    let given_name = chosen.get("name").map(|given| given.value.clone());
    let name = given_name.map_or_else(|| local_name(file), Ok)?;
    let ClusterListing { token, mut voters, .. } = file.listing();
    // The token is how the data records its file.
    if let Some(other) = chosen.get("initial-cluster-token").filter(|given| given.value != token) {
        return Err(format!(
            "the cluster file supplies the cluster's token: remove {}, or start without the file",
            other.source
        ));
    }

    let mut defaults = Vec::from(SAFE_DEFAULTS.map(|(flag, value)| (flag, value.to_owned())));
    match file.address_of(&name) {
        Some(address) => {
            if file.observers.contains_key(&name) {
                voters += &format!(",{name}={}", address.peer_url());
            }
            defaults.extend([
                ("listen-client-urls", address.for_listening().client_url()),
                ("listen-peer-urls", address.for_listening().peer_url()),
                ("advertise-client-urls", address.client_url()),
                ("initial-advertise-peer-urls", address.peer_url()),
            ]);
        }
        // The command that `member add` prints has the addresses as flags.
        None if chosen.contains_key("initial-cluster") => {}
        None => {
            return Err(format!(
                "the cluster file has no such member: correct --name, or run `folkmoot cluster add` and copy the \
                 file here; name={name:?} members={}",
                file.names()
            ));
        }
    }
    defaults.extend([("name", name), ("initial-cluster", voters), ("initial-cluster-token", token)]);
    defaults.extend(file.backup_to.clone().map(|url| ("backup-to", url)));

    for given in &file.settings.0 {
        let source = format!("{} in the cluster file", given.source);
        chosen.entry(given.setting.flag).or_insert(SettingValue { source, ..given.clone() });
    }
    // The default is a duration, so it can't serve as a number of revisions.
    let counts_revisions = chosen.get("auto-compaction-mode").is_some_and(|given| given.value == "revision");
    if counts_revisions && !chosen.contains_key("auto-compaction-retention") {
        return Err("--auto-compaction-mode=revision needs a number: set --auto-compaction-retention".into());
    }
    for (flag, value) in defaults {
        let setting = Setting::find(flag).expect("is in the table");
        chosen.entry(flag).or_insert(SettingValue {
            source: format!("{flag} of the cluster file"),
            setting,
            value,
        });
    }
    Ok(())
}

/// Returns the name of the only member whose address is on this machine.
fn local_name(file: &ClusterFile) -> Result<String, String> {
    let local = Vec::from_iter(file.members().filter(|(_, address)| address.is_local()));
    let problem = match local[..] {
        [(name, _)] => return Ok(name.clone()),
        [] => "no member of the cluster file has an address of this machine",
        _ => "several members of the cluster file have an address of this machine",
    };
    Err(format!("{problem}: say which one this is with --name; members={}", file.names()))
}

/// Gives a member the file's secrets, wherever its settings name no others.
pub fn add_secrets(file: &ClusterFile, path: &Path, config: &mut Config) {
    let secrets = &file.secrets;
    config.issue_certificates(&secrets.ca);
    config.backups.keys = secrets.backup_keys.iter().cloned().map(Secret::new).collect();
    if config.auth_file.is_none() {
        config.root_password = Some(Password::Text(Secret::new(secrets.root_password.clone())));
    }

    let read = |path: &Path| {
        let file = ClusterFile::read(path)?;
        super::chosen::check_values(file.settings.0.clone())?;
        Ok(file.listing())
    };
    let ca = Arc::clone(&secrets.ca);
    config.cluster_file = Some(config::ClusterFile { path: path.into(), ca, listing: file.listing(), read });
}

/// Returns a warning if every account can read or change the file.
pub fn mode_warning(path: &Path) -> Option<String> {
    let is_open =
        path.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & OTHERS_MODE_BITS != 0);
    is_open.then(|| {
        format!("every account has access to the cluster's keys: run `chmod 600 {}`", path.display())
    })
}

/// Enables the audit log, unless a setting decides that. Call it once the data directory is final.
pub fn add_audit_log(chosen: &mut super::ResolvedConfig) {
    if chosen.config.cluster_file.is_some() && chosen.value("audit-log").is_none() {
        chosen.config.audit_log = Some(chosen.config.data_dir.join(AUDIT_LOG));
    }
}
