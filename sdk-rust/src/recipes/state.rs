//! Summaries of the stored keys of recipes, for the list of problems. Not a stable API.
//!
//! A summary names its reads and parses their responses. So a caller can read many recipes in one transaction, and the
//! formats of the records stay in this crate.

#[cfg(feature = "config")]
pub use super::config::releases::summary::{ConfigState, ReleaseFailure};
pub use super::holders::{Admission, LockState};
pub use super::job::state::{FailureStreak, JobState, OverrunStreak, Ticks};
pub use super::message_queue::state::QueueState;
pub use super::shards::ShardsState;
use crate::error::{Error, Result};
use crate::kv::{Get, GetResponse, KeyValue};

/// Most characters that a summary keeps of a stored text.
const TEXT_CHARS_MAX: usize = 300;

/// The summary of one recipe at one revision.
pub trait RecipeState: Sized {
    /// Returns the reads, which belong into one transaction. Fails if the name is invalid.
    fn reads(name: &str) -> Result<Vec<Get>>;

    /// Summarises the responses to [`Self::reads`]. A damaged record is no error; see [`Self::damage`].
    fn parse(name: &str, responses: &[&GetResponse]) -> Result<Self>;

    /// Returns a key whose value is not a record of this recipe.
    fn damage(&self) -> Option<&KeyAt> {
        None
    }

    /// Returns the bytes of its keys and texts.
    fn heap_bytes(&self) -> usize;
}

/// One change of a key. It holds a copy of the key, because a slice would keep the whole response alive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct KeyAt {
    pub key: Vec<u8>,
    pub revision: i64,
}

impl KeyAt {
    pub(super) fn created(kv: &KeyValue) -> Self {
        Self { key: kv.key.to_vec(), revision: kv.create_revision }
    }

    pub(super) fn modified(kv: &KeyValue) -> Self {
        Self { key: kv.key.to_vec(), revision: kv.mod_revision }
    }
}

/// Returns the bytes of the keys that are present.
pub(super) fn key_bytes<const N: usize>(keys: [&Option<KeyAt>; N]) -> usize {
    keys.into_iter().flatten().map(|change| change.key.len()).sum()
}

/// Returns one response for each of `N` reads.
pub(super) fn exactly<'a, const N: usize>(responses: &[&'a GetResponse]) -> Result<[&'a GetResponse; N]> {
    responses.try_into().map_err(|_| Error::internal("response to a read is missing"))
}

/// Returns the start of a stored text.
pub(super) fn excerpt(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).collect()
}
