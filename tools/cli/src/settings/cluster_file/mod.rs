//! The cluster file: the members, keys and settings of a cluster (decision 101, `docs/reference/cluster-file.md`).

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use folkmoot_server::config::{BackupUrl, ClusterListing, FILE_TOKEN_PREFIX};
use serde::Deserialize;

pub use self::address::{Address, parse_host};
pub use self::edit::{Editor, new_text};
pub use self::secrets::Secrets;
use self::secrets::StoredSecrets;
use super::file::SettingValues;

mod address;
mod edit;
mod secrets;
#[cfg(test)]
mod tests;

/// The number of the file's format. Any change of its fields needs a new one.
const FORMAT: u32 = 1;
const FILE_BYTES_MAX: usize = 1 << 20;
/// The value of `backup-to` that declines backups.
const NO_BACKUPS: &str = "none";
const NAME_BYTES_MAX: usize = 63;
/// Settings that the file derives from its other parts, or that are meant for one member.
const NOT_SHARED: [&str; 9] = [
    "name",
    "advertise-client-urls",
    "initial-advertise-peer-urls",
    "initial-cluster",
    "initial-cluster-token",
    "backup-to",
    "force-new-cluster",
    "cluster-file",
    "config-file",
];

/// The addresses of members, by name.
pub type Members = BTreeMap<String, Address>;

/// The checked content of a cluster file.
pub struct ClusterFile {
    pub voters: Members,
    pub observers: Members,
    /// `None` if backups were declined.
    pub backup_to: Option<String>,
    pub settings: SettingValues,
    pub secrets: Secrets,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct Stored {
    #[serde(rename = "format")]
    _format: u32,
    members: Option<Members>,
    observers: Option<Members>,
    backup_to: Option<String>,
    #[serde(default)]
    settings: SettingValues,
    secrets: StoredSecrets,
}

/// The only field that all formats have.
#[derive(Deserialize)]
struct Header {
    format: u32,
}

impl ClusterFile {
    /// Reads and checks a file.
    ///
    /// # Errors
    /// The message has the cause, the remedy and the path, but no secret.
    pub fn read(path: &Path) -> Result<Self, String> {
        Self::parse(&read_text(path)?).map_err(|reason| unusable(path, &reason))
    }

    fn parse(text: &str) -> Result<Self, String> {
        let Header { format } = from_yaml(text)?;
        if format != FORMAT {
            return Err(format!(
                "it has the format {format}, but this release reads {FORMAT}: upgrade Folkmoot"
            ));
        }

        let stored: Stored = from_yaml(text)?;
        let backup_to = match stored.backup_to {
            None => {
                return Err(format!(
                    "backup-to is not set: give it a URL, or `{NO_BACKUPS}` to decline backups"
                ));
            }
            Some(text) => Some(text).filter(|text| text != NO_BACKUPS),
        };
        let file = Self {
            voters: stored.members.unwrap_or_default(),
            observers: stored.observers.unwrap_or_default(),
            backup_to,
            settings: stored.settings,
            secrets: stored.secrets.check()?,
        };
        file.check()?;
        Ok(file)
    }

    fn check(&self) -> Result<(), String> {
        if self.voters.is_empty() {
            return Err("it lists no member: add a line such as `m1: 10.0.0.1` below members".into());
        }
        check_members(self.members())?;

        if let Some(url) = &self.backup_to {
            url.parse::<BackupUrl>().map_err(|reason| format!("invalid backup-to: {reason}"))?;
        }
        match self.settings.0.iter().find(|given| NOT_SHARED.contains(&given.setting.flag)) {
            Some(given) => {
                Err(format!("settings can't have {}: remove it, or pass it as a flag", given.source))
            }
            None => Ok(()),
        }
    }

    /// Iterates over the voters and the observers.
    pub fn members(&self) -> impl Iterator<Item = (&String, &Address)> {
        self.voters.iter().chain(&self.observers)
    }

    /// Returns the address of a voter or an observer.
    pub fn address_of(&self, name: &str) -> Option<&Address> {
        self.voters.get(name).or_else(|| self.observers.get(name))
    }

    /// Returns the names of all members, for a message.
    pub fn names(&self) -> String {
        Vec::from_iter(self.members().map(|(name, _)| name.as_str())).join(",")
    }

    /// Returns the client URLs of the voters.
    pub fn endpoints(&self) -> Vec<String> {
        self.voters.values().map(Address::client_url).collect()
    }

    pub fn listing(&self) -> ClusterListing {
        let voters = self.voters.iter().map(|(name, address)| format!("{name}={}", address.peer_url()));
        let token = format!("{FILE_TOKEN_PREFIX}{}", self.secrets.id);
        let observers = self.observers.keys().cloned().collect();
        ClusterListing {
            token,
            voters: Vec::from_iter(voters).join(","),
            observers,
            lineage: self.secrets.lineage(),
        }
    }
}

/// Checks that members have valid names, and share neither a name nor a port.
pub fn check_members<'a>(members: impl IntoIterator<Item = (&'a String, &'a Address)>) -> Result<(), String> {
    let mut names = BTreeSet::new();
    let mut urls = BTreeMap::new();
    for (name, address) in members {
        let is_valid = name.len() <= NAME_BYTES_MAX
            && name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        if !is_valid {
            return Err(format!(
                "invalid member name, use up to {NAME_BYTES_MAX} letters, digits, '-', '_' and '.', and begin with a \
                 letter or digit; name={name:?}"
            ));
        }
        if !names.insert(name) {
            return Err(format!(
                "two members have the same name: give each its own, or first run `folkmoot cluster remove`; name={name}"
            ));
        }

        for url in [address.client_url(), address.peer_url()] {
            if let Some(other) = urls.insert(url.clone(), name) {
                return Err(format!(
                    "{other} and {name} have the same address, give each its own; url={url}"
                ));
            }
        }
    }
    Ok(())
}

fn read_text(path: &Path) -> Result<String, String> {
    folkmoot_text::read_file(path, FILE_BYTES_MAX).map_err(|error| {
        format!(
            "cannot read the cluster file: {error}; copy it from the machine that ran `folkmoot cluster init`, and \
             let this account own it; path={}",
            path.display()
        )
    })
}

fn unusable(path: &Path, reason: &str) -> String {
    format!("cannot use the cluster file: {reason}; path={}", path.display())
}

fn from_yaml<T: for<'de> Deserialize<'de>>(text: &str) -> Result<T, String> {
    serde_saphyr::from_str(text).map_err(|error| {
        let line = error.location().map_or(0, |location| location.line() as usize);
        // The parser's message may quote a part of a key.
        let lines = Vec::from_iter(text.lines());
        let is_in =
            |key: &str| edit::section(&lines, key).is_some_and(|part| part.contains(&line.wrapping_sub(1)));
        let is_in_editable_part = edit::section(&lines, "secrets").is_some_and(|secrets| {
            line <= secrets.start || ["members", "observers", "settings"].into_iter().any(is_in)
        });
        if !is_in_editable_part {
            return format!(
                "it is incomplete or damaged near line {line}: copy it again from another member"
            );
        }
        let reason = error.without_snippet().render_with_formatter(&serde_saphyr::UserMessageFormatter);
        format!("{}: correct it, or copy the file again from another member", reason.replace('\n', " "))
    })
}
