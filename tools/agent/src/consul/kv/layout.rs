//! The keys and records in which the store keeps Consul's keys, locks and sessions (decision 71). Performs no I/O.

use std::time::Duration;

use bytes::Bytes;
use folkmoot_client::KeyValue;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::metrics::DAMAGED_KV_RECORDS;

/// The folder of all records other than values. Consul's API neither shows nor changes it.
pub const RESERVED: &str = ".folkmoot/";
/// The records that every writing agent follows: locks, sessions and nodes.
pub const LIVE: &str = ".folkmoot/live/";
/// The check that fails when the agent of a node is gone.
pub const NODE_CHECK: &str = "serfHealth";
pub const LOCK_DELAY_DEFAULT: Duration = Duration::from_secs(15);
/// Consul accepts a longer delay, and applies this one.
const LOCK_DELAY_MAX: Duration = Duration::from_secs(60);
/// A transaction of the store repeats a key several times, and must fit into one request.
const KEY_BYTES_MAX: usize = 4 << 10;
/// Estimated memory of a record, without its key and its value.
const RECORD_BYTES: usize = 128;

/// A kind of record. Each has a folder below `--kv-prefix`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Folder {
    /// The raw value of a key. Each change of its [`Meta`] or [`Lock`] also writes it, so its revision guards all three.
    Values,
    Meta,
    Locks,
    /// An empty record with a lease, which forbids locking a key.
    Delays,
    Sessions,
    /// An empty record with a lease, which the agent of a node renews while the node has sessions.
    Nodes,
}

impl Folder {
    /// The folders whose records make up an [`Entry`].
    pub const OF_ENTRY: [Self; 3] = [Self::Values, Self::Meta, Self::Locks];

    /// Returns the key of a record, relative to `--kv-prefix`.
    pub fn key(self, name: &str) -> String {
        format!("{}{name}", self.path())
    }

    /// Returns the name in a key of this folder.
    pub fn name(self, key: &[u8]) -> Option<&str> {
        str::from_utf8(key).ok()?.strip_prefix(self.path())
    }

    fn path(self) -> &'static str {
        match self {
            Self::Values => "",
            Self::Meta => ".folkmoot/meta/",
            Self::Delays => ".folkmoot/delays/",
            Self::Locks => ".folkmoot/live/locks/",
            Self::Sessions => ".folkmoot/live/sessions/",
            Self::Nodes => ".folkmoot/live/nodes/",
        }
    }
}

pub fn is_reserved(key: &[u8]) -> bool {
    key.starts_with(RESERVED.as_bytes())
}

/// Fails unless Consul's API may write a key with this name.
pub fn check_name(key: &str) -> Result<()> {
    if is_reserved(key.as_bytes()) {
        return Err(Error::invalid(format!("this folder is reserved, choose another key folder={RESERVED}")));
    }
    // Decoding replaces invalid bytes, so that different keys would become one.
    if key.len() > KEY_BYTES_MAX || key.contains([char::REPLACEMENT_CHARACTER, '\0']) {
        return Err(Error::invalid(format!(
            "invalid key, expected UTF-8 without a zero byte limit_bytes={KEY_BYTES_MAX}"
        )));
    }
    Ok(())
}

/// Returns whether the record of a node, or its absence, shows that the node has been away since a revision.
pub fn has_left_since(node: Option<&KeyValue>, revision: i64) -> bool {
    node.is_none_or(|record| record.create_revision > revision)
}

/// Returns the estimated memory of a record.
pub fn record_bytes(record: &KeyValue) -> usize {
    RECORD_BYTES + record.key.len() + record.value.len()
}

pub fn encode(record: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(record).expect("a record has no map")
}

/// Decodes a record. Reports a damaged one, and returns `None` for it.
pub fn decode<T: DeserializeOwned>(record: &KeyValue) -> Option<T> {
    let decoded = serde_json::from_slice(&record.value).ok();
    if decoded.is_none() && DAMAGED_KV_RECORDS.is_worth_a_log_line() {
        let key = format!("{:.200}", record.key_text());
        tracing::warn!(key, "damaged record below --kv-prefix, delete it");
    }
    decoded
}

/// The numbers of a key. The record is absent while both are 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Meta {
    pub flags: u64,
    pub lock_index: u64,
}

/// The effect of the end of a session on the keys that it holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Behavior {
    #[default]
    Release,
    Delete,
}

/// The holder of a key. It repeats the settings of the session, because they apply when that is gone.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Lock {
    pub session: String,
    pub node: String,
    pub behavior: Behavior,
    delay: Duration,
    pub share: u64,
}

impl Lock {
    /// Decodes a record. A damaged one counts as the lock of an ended session, so the key is freed after a delay.
    pub fn decode(record: &KeyValue) -> Self {
        decode(record).unwrap_or_else(|| Self { delay: LOCK_DELAY_DEFAULT, ..Self::default() })
    }

    pub fn delay(&self) -> Duration {
        self.delay.min(LOCK_DELAY_MAX)
    }
}

/// A session. It lives exactly as long as its record, which never changes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Session {
    pub name: String,
    pub node: String,
    pub behavior: Behavior,
    pub lock_delay: Duration,
    /// As the client has written it; empty without a TTL.
    pub ttl: String,
    /// The ids of checks, in the three fields that Consul has for them.
    pub checks: Vec<String>,
    pub node_checks: Vec<String>,
    pub service_checks: Vec<String>,
    /// A hash of the creator. The session and its locks count towards that share.
    pub share: u64,
    /// The write scopes of the token that created the session. They decide which other tokens may use it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub write_prefixes: Vec<String>,
}

impl Session {
    pub fn lock(&self, id: &str) -> Lock {
        Lock {
            session: id.to_owned(),
            node: self.node.clone(),
            behavior: self.behavior,
            delay: self.lock_delay,
            share: self.share,
        }
    }

    fn all_checks(&self) -> impl Iterator<Item = &String> {
        self.checks.iter().chain(&self.node_checks).chain(&self.service_checks)
    }

    /// Returns whether the session ends with the agent of its node.
    pub fn needs_node(&self) -> bool {
        self.all_checks().any(|check| check == NODE_CHECK)
    }

    /// Returns the checks that the agent of the node runs.
    pub fn agent_checks(&self) -> impl Iterator<Item = &String> {
        self.all_checks().filter(|check| *check != NODE_CHECK)
    }
}

/// A key as Consul's API shows it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Entry {
    pub value: Bytes,
    pub meta: Meta,
    pub lock: Option<Lock>,
    pub create_index: u64,
    pub modify_index: u64,
}

impl Entry {
    /// Joins a value with its other records, which `find` returns by their keys.
    pub fn assemble<'a>(name: &str, value: &KeyValue, find: impl Fn(&str) -> Option<&'a KeyValue>) -> Self {
        // A client of the store may have deleted only the value. The other records do not apply to its successor.
        let record = |folder: Folder| {
            find(&folder.key(name)).filter(|record| record.mod_revision >= value.create_revision)
        };
        Self {
            value: value.value.clone(),
            meta: record(Folder::Meta).and_then(decode).unwrap_or_default(),
            lock: record(Folder::Locks).map(Lock::decode),
            create_index: value.create_revision.unsigned_abs(),
            modify_index: value.mod_revision.unsigned_abs(),
        }
    }

    pub fn holder(&self) -> Option<&str> {
        self.lock.as_ref().map(|lock| lock.session.as_str())
    }
}
