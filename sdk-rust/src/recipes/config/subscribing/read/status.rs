//! The states of the releases that one reader receives. Performs no I/O.

use crate::recipes::config::namespace::key_of;
use crate::recipes::config::releases::ledger::{Failure, Rollout};
use crate::recipes::config::releases::report::Identity;
use crate::recipes::config::releases::states::{Findings, Track};
use crate::recipes::config::rules::ReleaseState;

/// The release that a reader receives from one namespace.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Status {
    pub namespace: String,
    pub track: Track,
    pub rollout: Option<Rollout>,
    pub release: i64,
    /// A plain put counts as stable, because it has no release to fall back to.
    pub state: ReleaseState,
    pub findings: Findings,
    /// The stable release, if it is another one.
    pub fallback: Option<i64>,
    /// Whether the reader is in a rollout, and a release for all readers has followed that.
    pub is_main_newer: bool,
    pub head_revision: i64,
    /// Revision of the last put of the head or an item; 0 for an empty namespace.
    pub changed_at: i64,
}

impl Status {
    pub fn state_key(&self) -> String {
        key_of(&self.namespace, self.track.key_name())
    }

    /// Returns whether the running rollout selects a reader.
    pub fn is_selected(&self, reader: &Identity) -> bool {
        self.rollout
            .as_ref()
            .is_some_and(|rollout| rollout.selects(&self.namespace, &reader.id, &reader.labels))
    }

    /// Returns the failure that stops the configuration `version`.
    pub fn failure(&self, version: &str) -> Option<&Failure> {
        let applies = |failure: &&Failure| self.state == ReleaseState::Failed || failure.version == version;
        self.findings.failure.as_ref().filter(applies)
    }
}

/// One status for each namespace with releases, ending with the reader's own. A passive reader has none.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Statuses(pub Vec<Status>);

impl Statuses {
    /// Returns the failure that stops the configuration `version`, and the namespace that stores it.
    pub fn failure(&self, version: &str) -> Option<(&str, &Failure)> {
        self.0.iter().find_map(|status| Some((status.namespace.as_str(), status.failure(version)?)))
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

    /// Returns the releases for all readers whose failure stops the configuration `version`.
    pub fn failed(&self, version: &str) -> impl Iterator<Item = &Status> {
        self.0.iter().filter(move |status| status.track == Track::Main && status.failure(version).is_some())
    }

    /// Returns the namespace that has changed last; `None` if all are empty.
    pub fn latest(&self) -> Option<&Status> {
        self.0.iter().filter(|status| status.changed_at > 0).max_by_key(|status| status.changed_at)
    }

    pub fn changed_at(&self) -> Vec<i64> {
        self.0.iter().map(|status| status.changed_at).collect()
    }
}
