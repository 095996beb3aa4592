//! The rules for pending, stable and failed releases (CF-4, CF-22, CF-26). Performs no I/O.
//!
//! ```text
//!                   ┌─ every reader has accepted it ─▶ stable
//! publish ─▶ pending                                     ▲ every live reader runs it
//!               ▲   └─ a working reader rejects it ──▶ failed
//!               └───────────── config retry ─────────────┘
//! ```
//!
//! `search` explores these rules exhaustively, and the Go SDK follows them through `release_rules.json`.
//!
//! The stable release never moves back.

#[cfg(test)]
mod search;

use serde::{Deserialize, Serialize};

/// What the readers have found out about a release.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Enum))]
#[serde(rename_all = "lowercase")]
pub enum ReleaseState {
    /// No reader has rejected it, and not all have accepted it. It stays so if it is replaced first.
    #[default]
    Pending,
    /// Every reader has accepted it. New processes fall back to the last stable release.
    Stable,
    /// A reader has rejected it, so the others don't try it.
    Failed,
}

/// Returns the state of the newest release. It `is_open` while the state key that its publisher created still exists.
pub(crate) fn state(is_open: bool, has_failure: bool) -> ReleaseState {
    match (is_open, has_failure) {
        (false, _) => ReleaseState::Stable,
        (true, false) => ReleaseState::Pending,
        (true, true) => ReleaseState::Failed,
    }
}

/// Returns the stable release, given the `newest` one with its state, and the one that was stable `before` it.
pub(crate) fn stable_release(before: i64, newest: i64, state: ReleaseState) -> i64 {
    if state == ReleaseState::Stable { newest } else { before }
}

/// Values with which a process can start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Choice {
    Newest,
    /// An earlier release that all live readers run.
    Running,
    Stable,
    Cache,
    /// The release that was stable before the stable one.
    Previous,
}

/// What a starting process knows about the newest release.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Start {
    pub state: ReleaseState,
    /// Whether an earlier process of this instance has accepted it.
    pub has_passed: bool,
    /// Whether the cache has other values.
    pub has_other_cache: bool,
    /// Whether all live readers, at least one, run it in good health.
    pub is_running: bool,
}

impl Start {
    /// Returns whether the newest release is a change for this instance, which needs a slot in a batch.
    pub fn needs_slot(self) -> bool {
        !self.has_passed && (self.state != ReleaseState::Stable || self.has_other_cache)
    }

    /// Returns the order in which the process tries values until some work. It skips those that are missing.
    pub fn order(self, is_batch_full: bool) -> &'static [Choice] {
        use Choice::{Cache, Newest, Previous, Running, Stable};
        let is_held_back = self.state == ReleaseState::Failed || (self.needs_slot() && is_batch_full);
        if is_held_back && !self.is_running {
            &[Running, Stable, Cache, Newest, Previous]
        } else {
            &[Newest, Stable, Cache, Previous]
        }
    }
}

/// Returns whether a running process may try the newest release.
pub(crate) fn may_try(state: ReleaseState, has_worked: bool) -> bool {
    state != ReleaseState::Failed || !has_worked
}

/// The result of the newest release in a process that has worked. The failures of others prove nothing about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Outcome {
    /// Its health check period begins.
    Checking,
    Accepted,
    /// It is invalid, or has failed during the health check period.
    Rejected,
    /// It has failed after the health check period.
    FailedLater,
}

/// What a reader knows when it has tried the newest release.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Evidence {
    pub state: ReleaseState,
    pub outcome: Outcome,
    /// Whether another reader has yet to accept it.
    pub is_awaited: bool,
    /// Whether this process is exiting, which ends its report.
    pub is_leaving: bool,
    /// Whether this reader has a health check period.
    pub has_check: bool,
    /// Whether the state key says that a reader with such a period has tried it.
    pub needs_check: bool,
    /// Whether the release is that of a rollout, whose readers are too few to clear a failure.
    pub is_rollout: bool,
}

/// A reader's change of the state key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Decision {
    MarkStable,
    /// Leaves that to readers with a health check period, even if the release kills them and their reports expire.
    RequireCheck,
    /// Fails a pending release. A stable one keeps its state, but the readers that still lack it don't try it.
    RecordFailure,
    /// Keeps the acceptance for the instance's next process, which would otherwise take a slot again.
    RecordPass,
}

impl Evidence {
    /// Returns the change that this evidence calls for.
    pub fn decide(self) -> Option<Decision> {
        use ReleaseState::{Failed, Pending, Stable};
        let is_conclusive = !self.is_awaited && (self.has_check || !self.needs_check);

        match (self.state, self.outcome) {
            (Failed, Outcome::Accepted) if is_conclusive && !self.is_rollout => Some(Decision::MarkStable),
            (Failed, _) | (Stable, Outcome::Checking | Outcome::Accepted) => None,
            (Pending, Outcome::Checking) => (!self.needs_check).then_some(Decision::RequireCheck),
            (Pending, Outcome::Accepted) if is_conclusive => Some(Decision::MarkStable),
            (Pending, Outcome::Accepted) => self.is_leaving.then_some(Decision::RecordPass),
            // A crash long after a release has reached everybody is not its fault.
            (Stable, Outcome::FailedLater) if !self.is_awaited => None,
            (_, Outcome::Rejected | Outcome::FailedLater) => Some(Decision::RecordFailure),
        }
    }
}
