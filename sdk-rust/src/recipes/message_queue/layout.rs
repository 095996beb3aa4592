//! The keys of a queue, and the record of a message's attempts.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::error::Result;
use crate::kv::{Get, KeyValue, Put};
use crate::recipes::keys::check_stored_name;

/// A prefix whose keys end with the id of a message.
#[derive(Clone, Debug)]
pub(super) struct Folder(String);

impl Folder {
    pub fn key(&self, id: &[u8]) -> Bytes {
        [self.0.as_bytes(), id].concat().into()
    }

    /// Returns the id in a key of this folder.
    pub fn id(&self, kv: &KeyValue) -> Bytes {
        kv.key.slice(self.0.len().min(kv.key.len())..)
    }

    pub fn get(&self, id: &[u8]) -> Get {
        Get::new(self.key(id))
    }

    pub fn all(&self) -> Get {
        Get::prefix(&self.0)
    }
}

/// The keys below the name of a queue.
#[derive(Clone, Debug)]
pub(super) struct QueueKeys {
    pub name: String,
    /// The values of the messages.
    pub items: Folder,
    /// The receivers, each on its lease.
    pub claims: Folder,
    /// The [`Attempts`] of each message that has been delivered.
    pub attempts: Folder,
    /// The values of the dead letters.
    pub dead: Folder,
    /// The [`Attempts`] of the dead letters.
    pub dead_attempts: Folder,
}

impl QueueKeys {
    pub fn of(name: &str) -> Result<Self> {
        check_stored_name(name)?;
        let folder = |folder| Folder(format!("{name}/{folder}/"));
        Ok(Self {
            name: name.to_owned(),
            items: folder("items"),
            claims: folder("claims"),
            attempts: folder("attempts"),
            dead: folder("dead"),
            dead_attempts: folder("dead-attempts"),
        })
    }
}

pub(super) fn new_id() -> Bytes {
    format!("{:032x}", rand::random::<u128>()).into()
}

/// The deliveries of a message. Times are in milliseconds since 1970, on the clock of the last receiver.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Attempts {
    /// Earliest time of the next delivery. It is the first field of the JSON, so the store can sort by it.
    pub due_ms: i64,
    pub count: u32,
    /// Time of the first delivery.
    pub since_ms: i64,
    /// The last error that a consumer has reported.
    pub error: Option<String>,
}

impl Attempts {
    /// Parses the stored attempts of a message.
    ///
    /// A damaged record counts as no attempt, so that its message is delivered.
    pub fn parse(kv: &KeyValue) -> Self {
        serde_json::from_slice(&kv.value).unwrap_or_default()
    }

    pub fn put(&self, key: Bytes) -> Put {
        Put::new(key, serde_json::to_vec(self).expect("a record consists of numbers and text"))
    }
}
