//! The names for which a view can answer: all of them, or on demand those that were read. Performs no I/O.

use std::collections::BTreeMap;
use std::time::SystemTime;

use folkmoot_client::recipes::registry::{Health, Instance};
use folkmoot_client::unstable::registry::spellings;

use super::View;
use super::checkpoint::Checkpoint;
use crate::error::Result;

/// The registry's limit for the name of a service.
const NAME_BYTES_MAX: usize = 255;

/// The state of a name that is followed on demand.
#[derive(Debug, Default)]
pub(crate) struct Followed {
    /// Whether the view has its instances, from the store or from the cache.
    pub is_read: bool,
    pub stale_since: Option<SystemTime>,
    /// The error of the last attempt to read it.
    pub failure: Option<String>,
    /// Whether the last search has found a key, which need not be a valid record.
    pub(super) has_keys: bool,
    pub(super) lacks_spellings: bool,
    /// By spelling.
    pub sources: BTreeMap<String, Source>,
}

/// The watched records of one spelling, as of their last change in the view.
#[derive(Clone, Debug, Default)]
pub(crate) struct Source {
    /// Zero while only a checkpoint vouches for the records.
    pub(super) revision: i64,
    /// Size of the keys and values.
    pub(super) bytes: usize,
    pub(super) is_partial: bool,
    pub(super) checkpoint: Option<Checkpoint>,
}

impl Followed {
    pub fn is_partial(&self) -> bool {
        self.lacks_spellings || self.sources.values().any(|source| source.is_partial)
    }
}

/// Returns whether the registry accepts this name for a service.
pub(crate) fn is_service_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains('/')
}

/// Returns whether this instance is registered, and every interface sends calls to it.
pub(super) fn is_usable(instance: &Instance) -> bool {
    instance.health == Health::Up && instance.weight != 0 && !instance.is_expired
}

impl View {
    pub(super) fn usable_instances(&self, name: &str) -> impl Iterator<Item = &Instance> + use<'_> {
        self.entries_of(Some(name)).map(|entry| &entry.instance).filter(|instance| is_usable(instance))
    }

    /// Fails if the service is registered only in another spelling.
    pub(crate) fn check_spelling(&self, service: &str) -> Result<()> {
        let registered =
            self.entries_of(Some(service)).map(|entry| &entry.instance).filter(|one| !one.is_expired);
        Ok(spellings::check_new(service, registered.map(|one| &one.service))?)
    }

    pub(crate) fn followed(&self, name: &str) -> Option<&Followed> {
        self.followed.get(&name.to_ascii_lowercase())
    }

    pub(super) fn followed_mut(&mut self, name: &str) -> &mut Followed {
        self.followed.entry(name.to_ascii_lowercase()).or_default()
    }

    pub(super) fn source(&self, spelling: &str) -> Option<&Source> {
        self.followed(spelling)?.sources.get(spelling)
    }

    /// Returns whether the instances of a service, or its absence, came from the store or from the cache.
    pub(crate) fn has_read(&self, name: &str) -> bool {
        self.is_ready && (!self.is_on_demand || self.followed(name).is_some_and(|followed| followed.is_read))
    }

    /// Returns whether a query for a service may be answered. On demand, only a current view denies a name.
    pub(crate) fn can_answer(&self, name: &str) -> bool {
        let is_in_doubt =
            self.is_on_demand && self.service(name).is_none() && self.stale_since_for(Some(name)).is_some();
        self.has_read(name) && !is_in_doubt
    }

    /// Returns since when one service, or any that is served, has not followed the store.
    pub(crate) fn stale_since_for(&self, name: Option<&str>) -> Option<SystemTime> {
        let of_services = match name {
            Some(name) => self.followed(name).and_then(|followed| followed.stale_since),
            None => self.followed.values().filter(|one| one.is_read).filter_map(|one| one.stale_since).min(),
        };
        of_services.into_iter().chain(self.stale_since).min()
    }

    /// Drops a followed name, which is in lower case, and its instances.
    pub(super) fn forget(&mut self, name: &str) {
        if let Some(service) = self.services.remove(name) {
            self.nodes_of_instances.take();
            self.bytes -= service.bytes;
            self.empty_services -= usize::from(service.entries.is_empty());
            // The service may be gone at its next read, which its clients must see as a change.
            self.absent_index = self.absent_index.max(service.index + 1);
        }
        self.followed.remove(name);
    }
}
