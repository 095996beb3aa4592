//! The summary of a queue, for the list of problems. It contains no message.

use bytes::Bytes;

use super::layout::{Folder, QueueKeys};
use crate::error::Result;
use crate::kv::{Get, GetResponse, Order, SortBy};
use crate::recipes::state::{KeyAt, RecipeState, exactly, key_bytes};

/// The summary of a queue.
#[derive(Clone, Debug, Default)]
pub struct QueueState {
    /// Number of messages that are neither acknowledged nor dead.
    pub messages: u64,
    /// Number of messages that a receiver holds.
    pub held: u64,
    /// Number of dead letters.
    pub dead: u64,
    /// The arrival of the oldest message.
    pub oldest: Option<KeyAt>,
    /// Id of that message.
    pub oldest_id: Vec<u8>,
    /// The arrival of the oldest dead letter.
    pub oldest_dead: Option<KeyAt>,
    /// The arrival of the newest dead letter.
    pub newest_dead: Option<KeyAt>,
    /// Id of the newest dead letter.
    pub newest_dead_id: Vec<u8>,
}

impl QueueState {
    /// Returns the key that names the process which holds a message. Fails if `name` is invalid.
    pub fn claim_key(name: &str, id: &[u8]) -> Result<Bytes> {
        Ok(QueueKeys::of(name)?.claims.key(id))
    }
}

impl RecipeState for QueueState {
    fn reads(name: &str) -> Result<Vec<Get>> {
        let keys = QueueKeys::of(name)?;
        let first = |folder: &Folder, order| folder.all().keys_only().sort(SortBy::Mod, order).limit(1);
        Ok(vec![
            first(&keys.items, Order::Ascending),
            keys.claims.all().count_only(),
            first(&keys.dead, Order::Ascending),
            first(&keys.dead, Order::Descending),
        ])
    }

    fn parse(name: &str, responses: &[&GetResponse]) -> Result<Self> {
        let keys = QueueKeys::of(name)?;
        let [items, claims, oldest_dead, newest_dead] = exactly(responses)?;
        Ok(Self {
            messages: items.count.unsigned_abs(),
            held: claims.count.unsigned_abs(),
            dead: oldest_dead.count.unsigned_abs(),
            oldest: items.first().map(KeyAt::modified),
            oldest_id: items.first().map(|kv| keys.items.id(kv).to_vec()).unwrap_or_default(),
            oldest_dead: oldest_dead.first().map(KeyAt::modified),
            newest_dead: newest_dead.first().map(KeyAt::modified),
            newest_dead_id: newest_dead.first().map(|kv| keys.dead.id(kv).to_vec()).unwrap_or_default(),
        })
    }

    fn heap_bytes(&self) -> usize {
        let id_bytes = self.oldest_id.len() + self.newest_dead_id.len();
        id_bytes + key_bytes([&self.oldest, &self.oldest_dead, &self.newest_dead])
    }
}
