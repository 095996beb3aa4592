//! Decoders of single keys, with which the timeline turns changes into events. The formats stay with their recipes.

use bytes::Bytes;

use super::catalog::{self, CATALOG_PREFIX, RecipeKind};
pub use super::catalog::{ElectionRecord, stalled_since_ms};
#[cfg(feature = "config")]
pub use super::config::releases::decode::{ConfigKey, ReportedRejection};
pub use super::declarations::layout::declared_by;
pub use super::job::decode::JobKey;
use super::keys;
pub use super::message_queue::decode::DeadLetter;
pub use crate::identity::Process;

/// Returns the recipe that a key of the index records.
pub fn recorded_recipe(key: &[u8]) -> Option<(String, RecipeKind)> {
    if !key.starts_with(CATALOG_PREFIX.as_bytes()) {
        return None;
    }
    catalog::parse(key).filter(|(name, _)| keys::check_stored_name(name).is_ok())
}

/// Returns the key of the candidate with this lease.
pub fn candidate_key(election: &str, lease: i64) -> Bytes {
    keys::key_of(election, lease)
}
