//! The stored state of the newest release, and of a rollout (CF-26).
//!
//! A publisher creates a state key with each release, and a reader deletes it to mark the release as stable. The store
//! assigns the revision at which a key is created, so no reader can undo that.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::ledger::{self, Failure, Head, Verdict};
use crate::kv::KeyValue;
use crate::recipes::config::namespace::{ROLLOUT_STATE, STATE};
use crate::recipes::config::rules::{self, ReleaseState};

/// A larger state key counts as empty. Readers stay below this, also with escapes.
const STATE_BYTES_MAX: usize = 12 << 10;
pub(crate) const REASON_CHARS_MAX: usize = 500;
/// A release is stable once this many instances have accepted it and exited. Workers that get a new id at each start
/// would otherwise keep it pending forever.
pub(crate) const PASSES_MAX: usize = 64;

/// Content of a state key.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Findings {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<Failure>,
    /// Whether a reader with a health check period has tried the release.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub needs_check: bool,
    /// Digests of the ids of readers that have accepted the release and exited.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub passed: BTreeSet<String>,
}

impl Findings {
    /// Decodes a state key. Any reader can write it, so damage must not stop a publisher or another reader.
    pub fn read(kv: Option<&KeyValue>) -> Self {
        let kv = kv.filter(|kv| kv.value.len() <= STATE_BYTES_MAX);
        kv.and_then(|kv| ledger::decode(kv).ok()).unwrap_or_default()
    }

    pub fn has_passed(&self, id: &str) -> bool {
        self.passed.contains(&ledger::digest(id.as_bytes()))
    }

    pub fn add_pass(&mut self, id: &str) {
        self.passed.insert(ledger::digest(id.as_bytes()));
    }

    pub fn has_enough_passes(&self) -> bool {
        self.passed.len() >= PASSES_MAX
    }
}

/// One of the two releases that a namespace can have in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Track {
    /// The release that the items hold.
    Main,
    Rollout,
}

impl Track {
    pub const ALL: [Self; 2] = [Self::Main, Self::Rollout];

    /// Returns the track of the last change of values.
    pub fn newest(head: &Head) -> Self {
        if head.rollout.as_ref().is_some_and(|rollout| rollout.release > head.release) {
            Self::Rollout
        } else {
            Self::Main
        }
    }

    pub fn key_name(self) -> &'static str {
        match self {
            Self::Main => STATE,
            Self::Rollout => ROLLOUT_STATE,
        }
    }

    pub fn release(self, head: &Head) -> Option<i64> {
        match self {
            Self::Main => Some(head.release).filter(|release| *release > 0),
            Self::Rollout => head.rollout.as_ref().map(|rollout| rollout.release),
        }
    }

    /// Returns the state of this track's release, from the head and the track's state key.
    pub fn verdict(self, head: &Head, head_revision: i64, kv: Option<&KeyValue>) -> Verdict {
        let failure = Findings::read(kv).failure;
        // A change from outside has no state key.
        if head.items.is_empty() {
            return Verdict { state: ReleaseState::Pending, failure };
        }

        let is_from_publisher = kv.is_some_and(|kv| kv.create_revision <= head_revision);
        let is_open = is_from_publisher && self.release(head) != Some(head.stable);
        Verdict { state: rules::state(is_open, failure.is_some()), failure }
    }
}
