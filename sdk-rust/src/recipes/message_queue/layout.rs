//! The keys of a queue, and the record of a message's attempts.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::error::Result;
use crate::kv::{Compare, Delete, Get, KeyValue, Keys, Put, Txn};
use crate::recipes::keys::check_stored_name;

/// A prefix whose keys end with the id of a message.
#[derive(Clone, Debug)]
pub struct Folder(String);

impl Folder {
    /// Returns the key for a message.
    pub fn key(&self, id: &[u8]) -> Bytes {
        [self.0.as_bytes(), id].concat().into()
    }

    /// Returns the id in a key of this folder.
    pub fn id(&self, kv: &KeyValue) -> Bytes {
        kv.key.slice(self.0.len().min(kv.key.len())..)
    }

    /// Returns the id if the key is in this folder. It is a copy, which doesn't keep the whole response alive.
    pub fn owned_id(&self, kv: &KeyValue) -> Option<Bytes> {
        kv.key.strip_prefix(self.0.as_bytes()).map(Bytes::copy_from_slice)
    }

    /// Reads the key for a message.
    pub fn get(&self, id: &[u8]) -> Get {
        Get::new(self.key(id))
    }

    /// Returns the range of its keys.
    pub fn range(&self) -> Keys {
        Keys::prefix(&self.0)
    }

    /// Reads all its keys.
    pub fn all(&self) -> Get {
        Get::new(self.range())
    }
}

/// The keys below the name of a queue.
#[derive(Clone, Debug)]
pub struct QueueKeys {
    /// The name of the queue.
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
    /// Returns the keys of a queue, or an error for an invalid name.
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

    /// Stores the attempts of a message, or deletes them if another client has removed the message.
    pub fn store_attempts(&self, id: &[u8], attempts: &Attempts) -> Txn {
        Txn::new()
            .when(Compare::exists(self.items.key(id)))
            .and_then(attempts.put(self.attempts.key(id)))
            .or_else(Delete::new(self.attempts.key(id)))
    }
}

/// Returns an id for a new message.
pub fn new_id() -> String {
    format!("{:032x}", crate::unique::number())
}

/// The deliveries of a message. Times are in milliseconds since 1970, on the clock of the last receiver.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Attempts {
    /// Earliest time of the next delivery. It is the first field of the JSON, so the store can sort by it.
    pub due_ms: i64,
    /// Number of deliveries.
    pub count: u32,
    /// Time of the first delivery.
    pub since_ms: i64,
    /// Why the last attempt has failed.
    pub error: Option<String>,
    /// The deliveries that a consumer has given up because it stops. They are no attempts.
    #[serde(default)]
    pub stops: u32,
    /// The process that holds the message. If it outlasts the claim, that process has crashed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receiver: Option<String>,
    /// The attempts in a row that have ended in a crash.
    #[serde(default)]
    pub crashes: u32,
    /// Whether the last attempt was the only work of its client.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_isolated: bool,
}

impl Attempts {
    /// Parses the stored attempts of a message.
    ///
    /// A damaged record counts as no attempt, so that its message is delivered.
    pub fn parse(kv: &KeyValue) -> Self {
        serde_json::from_slice(&kv.value).unwrap_or_default()
    }

    /// Returns the number of deliveries that count towards the limit.
    pub fn counted(&self) -> u32 {
        self.count.saturating_sub(self.stops)
    }

    /// Returns the record as it stands when its claim is gone.
    pub fn without_claim(mut self) -> Self {
        if let Some(process) = self.receiver.take() {
            let work = if self.is_isolated { "this message and no other" } else { "this message" };
            self.error =
                Some(format!("process died or lost the store while it handled {work} process={process}"));
            self.crashes = self.crashes.saturating_add(1);
        }
        self
    }

    /// Returns the record of an attempt that the receiver has ended itself.
    pub fn ended(self) -> Self {
        Self { receiver: None, crashes: 0, is_isolated: false, ..self }
    }

    /// Returns the write that stores the record.
    pub fn put(&self, key: Bytes) -> Put {
        Put::new(key, serde_json::to_vec(self).expect("a record consists of numbers and text"))
    }
}
