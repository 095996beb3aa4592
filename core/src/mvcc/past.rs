//! Serves reads at past revisions. A read merges the versions in the engine with those still waiting in memory to be
//! written, so its result does not depend on how far the storage thread has got.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use super::content::Content;
use super::index::Live;
use super::range::View;
use super::rows::{self, IdxRow, Version};
use crate::error::Fatal;
use crate::event::Event;
use crate::types::{KeyRange, LeaseId};

/// The keys of a range at an earlier revision.
pub(super) struct Past {
    /// Number of keys in the range.
    pub count: usize,
    /// Records of the first keys, in key order.
    pub records: Vec<Live>,
}

impl Past {
    fn push(&mut self, wanted: usize, live: impl FnOnce() -> Live) {
        self.count += 1;
        if self.records.len() < wanted {
            self.records.push(live());
        }
    }
}

impl View<'_> {
    /// Counts the keys in a range at main revision `at`, and returns the records of the first `wanted` of them. The
    /// caller must check afterwards that `at` was not compacted meanwhile.
    ///
    /// If the caller has the `count` already, the scan ends after the wanted keys.
    pub fn past(&self, keys: &KeyRange, at: i64, wanted: usize, count: Option<usize>) -> Result<Past, Fatal> {
        let mut newer = self.unstored_versions(keys, at).into_iter().peekable();
        let mut past = Past { count: 0, records: Vec::new() };
        rows::newest_versions(self.engine, keys, at, &mut |key, row| {
            while let Some((_, version)) = newer.next_if(|(newer_key, _)| *newer_key < key) {
                push_unstored(&mut past, wanted, version);
            }
            match newer.next_if(|(newer_key, _)| *newer_key == key) {
                Some((_, version)) => push_unstored(&mut past, wanted, version),
                None if row.tombstone => {}
                None => past.push(wanted, || stored(key, row)),
            }
            let is_complete = count.is_some() && past.records.len() == wanted;
            if is_complete { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        for (_, version) in newer {
            push_unstored(&mut past, wanted, version);
        }
        past.count = count.unwrap_or(past.count);
        Ok(past)
    }

    /// Returns the newest unstored version of each key at or below main revision `at`.
    pub fn unstored_versions(&self, keys: &KeyRange, at: i64) -> BTreeMap<&[u8], &Event> {
        if at <= self.stored_revision {
            return BTreeMap::new();
        }
        self.unstored
            .iter()
            .take_while(|batch| batch.revision <= at)
            .flat_map(|batch| &batch.events)
            .filter(|event| keys.contains(&event.kv.key))
            .map(|event| (event.kv.key.as_ref(), event))
            .collect()
    }
}

fn push_unstored(past: &mut Past, wanted: usize, event: &Event) {
    let version = Version::of(event);
    if version.tombstone {
        return;
    }
    past.push(wanted, || Live {
        content: Content::new(version.key, version.value),
        create_revision: version.create_revision,
        mod_main: version.revision.main,
        version: version.version,
        lease: LeaseId::to_wire(version.lease),
        mod_sub: version.revision.sub,
        value_bytes: version.value_bytes(),
    });
}

/// Returns the record of a version in the engine.
pub(super) fn stored(key: &[u8], row: IdxRow) -> Live {
    Live {
        content: Content::of_key(key),
        create_revision: row.create_revision,
        mod_main: row.revision.main,
        version: row.version,
        lease: LeaseId::to_wire(row.lease),
        mod_sub: row.revision.sub,
        value_bytes: row.value_bytes,
    }
}
