//! The states of the releases that one reader receives. Performs no I/O.

use crate::recipes::config::namespace::key_of;
use crate::recipes::config::releases::ledger::{Failure, Rollout};
use crate::recipes::config::releases::states::{Findings, Track};
use crate::recipes::config::rules::ReleaseState;

/// The release that a reader receives from one namespace.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Status {
    pub namespace: String,
    pub track: Track,
    pub rollout: Option<Rollout>,
    pub release: i64,
    /// A plain put counts as stable, because it has no release to fall back to.
    pub state: ReleaseState,
    pub findings: Findings,
    /// The stable release, if it is another one.
    pub fallback: Option<i64>,
    pub head_revision: i64,
    /// Revision of the last put of the head or an item; 0 for an empty namespace.
    pub changed_at: i64,
}

impl Status {
    pub fn state_key(&self) -> String {
        key_of(&self.namespace, self.track.key_name())
    }
}

/// One status for each namespace with releases, ending with the reader's own. A passive reader has none.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Statuses(pub Vec<Status>);

impl Statuses {
    /// Returns the failure that stops the configuration `version`, and the namespace that stores it.
    pub fn failure(&self, version: &str) -> Option<(&str, &Failure)> {
        self.0.iter().find_map(|status| {
            let failure = status.findings.failure.as_ref()?;
            let applies = status.state == ReleaseState::Failed || failure.version == version;
            applies.then_some((status.namespace.as_str(), failure))
        })
    }

    /// Returns the worst state of the releases in the configuration `version`.
    pub fn state(&self, version: &str) -> ReleaseState {
        match self.failure(version) {
            Some(_) => ReleaseState::Failed,
            None if self.pending().next().is_some() => ReleaseState::Pending,
            None => ReleaseState::Stable,
        }
    }

    /// Drops the other findings. If each made all readers report again, they would lose their places in the queue.
    pub fn with_failures_only(mut self) -> Self {
        for status in &mut self.0 {
            status.findings = Findings { failure: status.findings.failure.take(), ..Findings::default() };
        }
        self
    }

    pub fn pending(&self) -> impl Iterator<Item = &Status> {
        self.0.iter().filter(|status| status.state == ReleaseState::Pending)
    }

    /// Returns the namespace that has changed last; `None` if all are empty.
    pub fn latest(&self) -> Option<&Status> {
        self.0.iter().filter(|status| status.changed_at > 0).max_by_key(|status| status.changed_at)
    }

    pub fn changed_at(&self) -> Vec<i64> {
        self.0.iter().map(|status| status.changed_at).collect()
    }
}
