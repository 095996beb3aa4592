//! Tells a namespace or a key that was deleted from one that a replaced store lacks (CF-28). Performs no I/O.

use std::collections::BTreeMap;

use crate::client::Client;

/// A state of the store, as one client sees it.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs)]
pub struct Position {
    /// 0 if it is unknown.
    pub cluster_id: u64,
    /// Changes whenever the client finds the store replaced or restored.
    pub epoch: u64,
    pub revision: i64,
}

impl Position {
    /// Returns the position of the response that a client has just received.
    pub fn of(client: &Client, revision: i64) -> Self {
        Self { cluster_id: client.cluster_id(), epoch: client.store_epoch(), revision }
    }

    fn follows(self, earlier: Self) -> bool {
        let is_same_cluster = [0, self.cluster_id].contains(&earlier.cluster_id);
        is_same_cluster && self.epoch == earlier.epoch && self.revision >= earlier.revision
    }
}

/// What a reader knows of a namespace that has existed.
#[derive(Clone, Copy, Debug)]
enum Sighting {
    Exists(Position),
    Missing,
}

/// The namespaces that have existed, and that nobody has deleted since.
#[derive(Debug, Default)]
pub struct Sightings(BTreeMap<String, Sighting>);

impl Sightings {
    /// Records that a namespace exists.
    pub fn record(&mut self, namespace: &str, position: Position) {
        self.0.insert(namespace.to_owned(), Sighting::Exists(position));
    }

    /// Records that a namespace has vanished together with its store.
    #[cfg(feature = "config")]
    pub(crate) fn record_missing(&mut self, namespace: &str) {
        self.0.insert(namespace.to_owned(), Sighting::Missing);
    }

    /// Records whether a namespace exists. Returns whether it has vanished together with its store.
    pub fn is_missing(&mut self, namespace: &str, exists: bool, position: Position) -> bool {
        match self.0.get_mut(namespace) {
            _ if exists => self.record(namespace, position),
            Some(Sighting::Exists(earlier)) if position.follows(*earlier) => _ = self.0.remove(namespace),
            Some(sighting) => *sighting = Sighting::Missing,
            None => {}
        }
        matches!(self.0.get(namespace), Some(Sighting::Missing))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cf_28_only_a_namespace_that_has_vanished_with_its_store_is_missing() {
        let at = |cluster_id, epoch, revision| Position { cluster_id, epoch, revision };
        for (later, expected) in
            [(at(1, 0, 9), false), (at(2, 0, 9), true), (at(1, 1, 9), true), (at(1, 0, 4), true)]
        {
            let mut sightings = Sightings::default();
            sightings.record("app", at(1, 0, 5));
            assert!(!sightings.is_missing("other", false, later));
            assert_eq!(sightings.is_missing("app", false, later), expected, "{later:?}");
            // Other writes to the new store change nothing.
            assert_eq!(sightings.is_missing("app", false, Position { revision: 99, ..later }), expected);

            assert!(!sightings.is_missing("app", true, later));
            assert!(!sightings.is_missing("app", false, later));
        }
    }
}
