//! Describes the cluster and the time that restored data comes from.

use std::collections::BTreeSet;
use std::fmt;

use folkmoot_core::cluster::rows;
use folkmoot_core::env::{Engine as _, Family, MemoryEngine, WriteBatch};
use folkmoot_core::mvcc::copy::Change;

use super::catalogue::time;

/// Further members are not named.
const MEMBERS_MAX: usize = 16;
/// Length at which a member's label is cut.
const LABEL_BYTES_MAX: usize = 100;

/// The origin of a backup, as far as it records one. Times are in milliseconds since 1970.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Provenance {
    /// Id of the cluster. A snapshot in etcd's format has none.
    pub cluster_id: Option<u64>,
    /// Its members, as `NAME@HOST`.
    pub members: BTreeSet<String>,
    /// Revision of the data, before any bump.
    pub revision: i64,
    /// Time up to which the data has all writes. Only scheduled backups record it.
    pub as_of_ms: Option<i64>,
    /// Time of the newest write that has one.
    pub last_write_ms: Option<i64>,
    /// Time at which the file was modified, which may be that of a copy.
    pub file_modified_ms: Option<i64>,
}

impl Provenance {
    /// Takes note of a row of an archive. A malformed row is skipped, because it only lacks a description.
    pub(crate) fn add_row(&mut self, family: Family, key: &[u8], row: &[u8]) {
        match family {
            Family::Rev => {
                if let Ok(change) = Change::decode(key, row) {
                    self.add_change(&change);
                }
            }
            Family::Sys => {
                // `rows::load` reads from an engine, so give it one that has only this row.
                let table = MemoryEngine::new();
                let mut batch = WriteBatch::new();
                batch.put(family, key, row);
                if table.write(&batch).is_ok()
                    && let Ok((members, ..)) = rows::load(&table)
                {
                    for member in members.iter() {
                        self.add_member(&member.name, &member.peer_urls);
                    }
                }
            }
            Family::Idx | Family::Lease | Family::Meta => {}
        }
    }

    pub(super) fn add_change(&mut self, change: &Change<'_>) {
        if let Some(time_ms) = change.time_ms() {
            self.last_write_ms = Some(time_ms.cast_signed());
        }
    }

    /// Takes note of a member in the JSON of etcd's bucket `members`.
    pub(crate) fn add_etcd_member(&mut self, json: &[u8]) {
        let Ok(member) = serde_json::from_slice::<serde_json::Value>(json) else { return };
        let url = member["peerURLs"][0].as_str().map(String::from);
        self.add_member(member["name"].as_str().unwrap_or_default(), url.as_slice());
    }

    fn add_member(&mut self, name: &str, peer_urls: &[String]) {
        if self.members.len() < MEMBERS_MAX {
            self.members.insert(label(name, peer_urls));
        }
    }
}

impl fmt::Display for Provenance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.cluster_id {
            Some(id) => write!(f, "cluster {id:x}")?,
            None => write!(f, "a cluster with an unrecorded id")?,
        }
        if !self.members.is_empty() {
            write!(f, " ({})", Vec::from_iter(self.members.iter().cloned()).join(","))?;
        }
        write!(f, ", revision {}", self.revision)?;

        if let Some(as_of_ms) = self.as_of_ms {
            write!(f, ", as of {}", time(as_of_ms))?;
        }
        match (self.last_write_ms, self.file_modified_ms) {
            (Some(write_ms), _) => write!(f, ", last write at {}", time(write_ms)),
            (None, Some(file_ms)) => write!(f, ", no time recorded, file modified at {}", time(file_ms)),
            (None, None) => Ok(()),
        }
    }
}

/// Returns `NAME@HOST`. The host distinguishes clusters whose members have the same names, as those of one chart do.
pub(super) fn label(name: &str, peer_urls: &[String]) -> String {
    let url = peer_urls.first().and_then(|url| url.parse::<http::Uri>().ok());
    let host = url.as_ref().and_then(http::Uri::host).unwrap_or_default();
    let text = format!("{name}@{host}");
    text.chars().map(|letter| if is_safe(letter) { letter } else { '_' }).take(LABEL_BYTES_MAX).collect()
}

/// Returns whether a character needs no escape in a terminal, a file name and a key of S3.
pub(super) fn is_safe(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || "-._@,".contains(letter)
}
