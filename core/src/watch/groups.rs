//! Groups of watchers: one for each distinct key range and combination of filters.
//!
//! An event is matched with groups, not with watchers, so a million watchers of one key cost one match. Single keys
//! are found in a hash table, ranges in a search tree.
//!
//! Backpressure limits only work that produces output. So a lookup never visits groups that filter the event out, and
//! publishing marks a group without live watchers as *dormant*, which excludes it from further lookups.

use std::hash::{BuildHasher, Hasher};

use bytes::Bytes;
use hashbrown::HashMap;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::event::EventKind;
use crate::types::KeyRange;

use super::intervals::{End, Intervals};
use super::watchers::Variant;

/// Index of a group; reused after its last watcher has left.
pub(super) type GroupIndex = u32;

/// The watchers of one range with the same filters.
pub(super) struct Group {
    pub(super) range: KeyRange,
    /// Ascending number that is never reused. It distinguishes the group from a later one at the same index.
    pub(super) serial: u64,
    /// The group's watchers that are caught up, in no particular order.
    pub(super) live: Vec<u32>,
    members_count: u32,
    filters: u8,
    dormant: bool,
}

/// The groups with the same filters.
struct Index {
    exact: HashMap<Bytes, GroupIndex, SeededHash>,
    /// Ranges of the groups that are not dormant, and of those that are.
    ranges: [Intervals; 2],
}

/// All groups, by key range; see the module.
pub(super) struct Groups {
    groups: Vec<Option<Group>>,
    free: Vec<GroupIndex>,
    by_filters: [Index; 4],
    next_serial: u64,
}

fn end_of(range: &KeyRange) -> Option<End> {
    match range {
        KeyRange::One(_) => None,
        KeyRange::Span(_, to) => Some(End::Before(to.clone())),
        KeyRange::From(_) => Some(End::Open),
    }
}

impl Groups {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            groups: Vec::new(),
            free: Vec::new(),
            by_filters: std::array::from_fn(|_| Index {
                exact: HashMap::with_hasher(SeededHash(seed)),
                ranges: [Intervals::new(seed), Intervals::new(seed)],
            }),
            next_serial: 0,
        }
    }

    pub(super) fn get(&self, at: GroupIndex) -> &Group {
        self.groups[at as usize].as_ref().expect("a group lives as long as its watchers")
    }

    pub(super) fn get_mut(&mut self, at: GroupIndex) -> &mut Group {
        self.groups[at as usize].as_mut().expect("a group lives as long as its watchers")
    }

    /// Returns the number of groups.
    pub(super) fn count(&self) -> usize {
        self.groups.len() - self.free.len()
    }

    /// Returns the serial of the next new group. All existing groups have smaller ones.
    pub(super) fn next_serial(&self) -> u64 {
        self.next_serial
    }

    /// Adds a watcher to the group for `range`, creating the group if needed. The range must not be empty.
    pub(super) fn join(&mut self, range: KeyRange, variant: Variant) -> GroupIndex {
        let filters = variant.filters();
        let index = &mut self.by_filters[usize::from(filters)];
        let end = end_of(&range);
        let known = match &end {
            None => index.exact.get(range.start()).copied(),
            Some(end) => index.ranges.iter().find_map(|ranges| ranges.get(range.start(), end)),
        };
        let at = known.unwrap_or_else(|| {
            let group = Group {
                range: range.clone(),
                serial: self.next_serial,
                live: Vec::new(),
                members_count: 0,
                filters,
                dormant: false,
            };
            self.next_serial += 1;
            let at = match self.free.pop() {
                Some(at) => {
                    self.groups[at as usize] = Some(group);
                    at
                }
                None => {
                    self.groups.push(Some(group));
                    (self.groups.len() - 1) as GroupIndex
                }
            };
            match end {
                None => {
                    index.exact.insert(range.start().clone(), at);
                }
                Some(end) => index.ranges[0].insert(range.start().clone(), end, at),
            }
            at
        });
        self.get_mut(at).members_count += 1;
        at
    }

    /// Removes a watcher from its group, and deletes the group if it was the last one. The caller must already have
    /// removed the watcher from `live`.
    pub(super) fn leave(&mut self, at: GroupIndex) {
        let group = self.get_mut(at);
        group.members_count -= 1;
        if group.members_count > 0 {
            return;
        }
        assert!(group.live.is_empty(), "a live watcher left its group twice");
        let Group { range, filters, dormant, .. } = self.groups[at as usize].take().expect("found above");
        let index = &mut self.by_filters[usize::from(filters)];
        match end_of(&range) {
            None => {
                index.exact.remove(range.start());
            }
            Some(end) => index.ranges[usize::from(dormant)].remove(range.start(), &end),
        }
        self.free.push(at);
    }

    /// Marks a group as dormant if it has no live watchers, and removes the mark otherwise. Returns the mark.
    pub(super) fn update_dormant(&mut self, at: GroupIndex) -> bool {
        let group = self.groups[at as usize].as_mut().expect("a group lives as long as its watchers");
        let dormant = group.live.is_empty();
        if std::mem::replace(&mut group.dormant, dormant) != dormant
            && let Some(end) = end_of(&group.range)
        {
            let ranges = &mut self.by_filters[usize::from(group.filters)].ranges;
            ranges[usize::from(!dormant)].remove(group.range.start(), &end);
            ranges[usize::from(dormant)].insert(group.range.start().clone(), end, at);
        }
        dormant
    }

    /// Adds the groups that want an event to `out`, except dormant ranges. May stop once `out` has more than
    /// `count_max`.
    pub(super) fn watching(&self, key: &Bytes, kind: EventKind, count_max: usize, out: &mut Vec<GroupIndex>) {
        for filters in Variant::filters_passing(kind) {
            let index = &self.by_filters[usize::from(filters)];
            out.extend(index.exact.get(key));
            index.ranges[0].containing(key, count_max, out);
        }
    }

    /// Adds the dormant ranges that [`Groups::watching`] leaves out.
    pub(super) fn dormant(&self, key: &Bytes, kind: EventKind, count_max: usize, out: &mut Vec<GroupIndex>) {
        for filters in Variant::filters_passing(kind) {
            self.by_filters[usize::from(filters)].ranges[1].containing(key, count_max, out);
        }
    }
}

/// Hashes with a seed, so that clients cannot choose keys that collide.
#[derive(Clone)]
struct SeededHash(u64);

struct SeededHasher(u64);

impl BuildHasher for SeededHash {
    type Hasher = SeededHasher;

    fn build_hasher(&self) -> SeededHasher {
        SeededHasher(self.0)
    }
}

impl Hasher for SeededHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = xxh3_64_with_seed(bytes, self.0);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    #[test]
    fn watchers_of_the_same_range_are_one_group_until_the_last_one_leaves() {
        let mut groups = Groups::new(1);
        let variant = Variant { no_put: false, no_delete: false, prev_kv: false };
        let one = groups.join(KeyRange::One(bytes("a")), variant);
        assert_eq!(groups.join(KeyRange::One(bytes("a")), variant), one);
        let span = groups.join(KeyRange::Span(bytes("a"), bytes("b")), variant);
        let all = groups.join(KeyRange::From(bytes("a")), variant);
        let mut found = Vec::new();
        groups.watching(&bytes("a"), EventKind::Put, usize::MAX, &mut found);
        found.sort_unstable();
        assert_eq!(found, [one, span, all]);
        groups.leave(one);
        assert_eq!(groups.count(), 3);
        let serial = groups.get(one).serial;
        groups.leave(one);
        assert_eq!(groups.count(), 2);
        let other = groups.join(KeyRange::One(bytes("z")), variant);
        assert_eq!(other, one, "the group id is reused");
        assert_ne!(groups.get(other).serial, serial);
        groups.leave(span);
        found.clear();
        groups.watching(&bytes("a"), EventKind::Put, usize::MAX, &mut found);
        assert_eq!(found, [all]);
    }
}
