//! Settings of scheduled backups.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use super::validate::refuse;
use super::{ConfigError, Secret};

/// Settings of scheduled backups.
#[derive(Clone, Debug)]
pub struct Backups {
    /// `--backup-to`, a [`BackupUrl`]; empty for no backups.
    pub to: String,
    /// `--backup-interval`: time between full backups.
    pub interval: Duration,
    /// `--backup-changes-interval`: time between change files; zero for none.
    pub changes_interval: Duration,
    /// `--backup-keep`.
    pub keep: Retention,
    /// `--backup-key-file`.
    pub key_file: Option<PathBuf>,
    /// The keys of `--cluster-file`, newest first. The first key encrypts, unless there is a `key_file`.
    pub keys: Vec<Secret>,
    /// `--restore-if-empty`: whether a cluster of empty members restores the newest history.
    pub restore_if_empty: bool,
    /// `--abandon-history`: an empty cluster may start beside the backups that this value names; empty for none.
    pub abandoned_history: String,
}

impl Default for Backups {
    fn default() -> Self {
        Self {
            to: String::new(),
            interval: Duration::from_secs(3600),
            changes_interval: Duration::from_secs(10),
            keep: "24h,7d,4w".parse().expect("is valid"),
            key_file: None,
            keys: Vec::new(),
            restore_if_empty: false,
            abandoned_history: String::new(),
        }
    }
}

impl Backups {
    /// Returns the destination, if there is one.
    ///
    /// # Errors
    /// The URL is invalid, or is missing for `--restore-if-empty`.
    pub fn url(&self) -> Result<Option<BackupUrl>, ConfigError> {
        if self.restore_if_empty && self.to.is_empty() {
            return refuse("--restore-if-empty has no backups to restore: set --backup-to".to_owned());
        }
        if self.to.is_empty() {
            return Ok(None);
        }

        let url = self.to.parse().map_err(|reason| ConfigError(format!("invalid --backup-to: {reason}")))?;
        Ok(Some(url))
    }
}

/// A place for backups.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BackupUrl {
    /// `file:///dir`.
    Directory(PathBuf),
    /// `s3://bucket/prefix`.
    S3 {
        /// Name of the bucket.
        bucket: String,
        /// Folder in the bucket; may be empty.
        prefix: String,
    },
}

impl FromStr for BackupUrl {
    /// Does not repeat the text, which may contain credentials.
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if let Some(path) = text.strip_prefix("file://").filter(|path| path.starts_with('/')) {
            return Ok(Self::Directory(path.into()));
        }

        let rest = text.strip_prefix("s3://").ok_or("expected file:///DIRECTORY or s3://BUCKET/PREFIX")?;
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_name = bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
        if bucket.is_empty() || !is_name || prefix.contains(['?', '@']) {
            return Err("expected s3://BUCKET/PREFIX; set endpoint and credentials in the variables \
                        AWS_ENDPOINT_URL, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY");
        }
        Ok(Self::S3 { bucket: bucket.into(), prefix: prefix.into() })
    }
}

/// The backups to keep.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Retention {
    /// Every moment of this period stays restorable.
    pub(crate) all: Period,
    /// One full backup stays for each unit of these periods.
    pub(crate) thinned: Vec<Period>,
}

const UNIT_SECONDS: [(char, i64); 5] = [('s', 1), ('m', 60), ('h', 3600), ('d', 86_400), ('w', 604_800)];

/// A number of units of time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Period {
    pub count: u32,
    /// `None` if the period counts full backups.
    pub unit_ms: Option<i64>,
}

impl Period {
    /// Parses a positive number with an optional unit, such as `24h` or `5`.
    fn parse(text: &str) -> Option<Self> {
        let positive = |count: &str| count.parse().ok().filter(|count| *count > 0);

        for (unit, seconds) in UNIT_SECONDS {
            if let Some(count) = text.strip_suffix(unit) {
                return Some(Self { count: positive(count)?, unit_ms: Some(seconds * 1000) });
            }
        }
        Some(Self { count: positive(text)?, unit_ms: None })
    }
}

impl fmt::Display for Period {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match UNIT_SECONDS.iter().find(|(_, seconds)| self.unit_ms == Some(seconds * 1000)) {
            Some((unit, _)) => write!(f, "{}{unit}", self.count),
            None => write!(f, "{}", self.count),
        }
    }
}

impl fmt::Display for Retention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.all)?;
        self.thinned.iter().try_for_each(|period| write!(f, ",{period}"))
    }
}

impl FromStr for Retention {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let periods: Option<Vec<_>> = text.split(',').map(str::trim).map(Period::parse).collect();
        let mut periods = periods.ok_or("expected periods such as 24h,7d,4w, or a number of full backups")?;
        Ok(Self { all: periods.remove(0), thinned: periods })
    }
}
