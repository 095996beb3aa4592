//! Turns the effect of Consul's operations into one transaction of the store. Performs no I/O.

use std::ops::Range;

use bytes::Bytes;
use folkmoot_client::{Compare, Delete, Keys, Op, OpResponse, Put, Txn, TxnResponse};

use super::layout::{Entry, Folder, Meta, RESERVED, encode};
use super::operations::Effect;
use super::snapshot::Snapshot;
use crate::consul::nesting::nest;

/// Returns a transaction that applies `effect` if all conditions hold.
pub fn transaction(snapshot: &Snapshot, effect: &Effect, conditions: Vec<Compare>) -> Txn {
    let mut writes = Vec::new();
    for (name, entry) in &effect.keys {
        let is_unchanged = conditions.contains(&snapshot.unchanged(Folder::Values, name));
        writes.extend(write_entry(snapshot, name, entry.as_ref(), is_unchanged));
    }
    for tree in &effect.deleted_trees {
        writes.extend(delete_tree(tree, effect));
    }
    nest(conditions, writes, RESERVED)
}

/// Returns whether a transaction has made a new revision. A deletion of nothing makes none.
pub fn has_changed(response: &TxnResponse) -> bool {
    response.responses.iter().any(|response| match response {
        OpResponse::Get(_) => false,
        OpResponse::Put(_) => true,
        OpResponse::Delete(deletion) => deletion.deleted > 0,
        OpResponse::Txn(nested) => has_changed(nested),
    })
}

/// `is_unchanged` says that the conditions require the key to be as in the snapshot.
fn write_entry(snapshot: &Snapshot, name: &str, entry: Option<&Entry>, is_unchanged: bool) -> Vec<Op> {
    let value = entry.map(|entry| entry.value.to_vec());
    let meta = entry.map(|entry| &entry.meta).filter(|meta| **meta != Meta::default());
    let lock = entry.and_then(|entry| entry.lock.as_ref());
    let records =
        [(Folder::Values, value), (Folder::Meta, meta.map(encode)), (Folder::Locks, lock.map(encode))];

    let write = |(folder, content): (Folder, Option<Vec<u8>>)| match content {
        Some(content) => Some(Put::new(folder.key(name), content).into()),
        // The conditions of a write always cover the lock. The other records may have appeared since the snapshot.
        None if (is_unchanged || folder == Folder::Locks) && snapshot.record(folder, name).is_none() => None,
        None => Some(Delete::new(folder.key(name)).into()),
    };
    records.into_iter().filter_map(write).collect()
}

/// Deletes a tree around the keys that the transaction writes, because the store rejects overlapping operations.
fn delete_tree(tree: &str, effect: &Effect) -> Vec<Op> {
    let mut deletions = Vec::new();
    for folder in Folder::OF_ENTRY {
        let written = effect.keys.keys().filter(|name| name.starts_with(tree));
        let ranges = ranges_around(&folder.key(tree), written.map(|name| folder.key(name)));
        deletions.extend(ranges.into_iter().map(|range| Op::from(Delete::new(range))));
    }
    deletions
}

/// Returns the keys with a prefix in order, except the `spared` ones. A prefix of values also spares the reserved
/// folder.
pub fn ranges_around(prefix: &str, spared: impl Iterator<Item = String>) -> Vec<Keys> {
    let mut gaps: Vec<Range<Bytes>> =
        spared.map(|key| key.clone().into()..format!("{key}\0").into()).collect();
    if RESERVED.starts_with(prefix) {
        let (start, end) = Keys::prefix(RESERVED).bounds();
        gaps.push(start..end);
    }
    gaps.sort_by_key(|gap| gap.start.clone());

    let (mut start, end) = Keys::prefix(prefix).bounds();
    let mut ranges = Vec::new();
    for gap in gaps {
        if start < gap.start {
            ranges.push(Keys::range(start..gap.start));
        }
        start = gap.end;
    }
    ranges.push(Keys::range(start..end));
    ranges
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn ranges_cover_each_value_of_a_tree_once_except_the_spared_ones(
            tree in r"|a|a/|\.|\.folkmoot",
            ends in prop::collection::btree_set("[-ab]{0,2}", 0..6),
            key in r"(a|a/|\.|\.folkmoot|\.folkmoot/|-|b)[-ab]{0,2}",
        ) {
            let spared: Vec<_> = ends.iter().map(|end| format!("{tree}{end}")).collect();
            let ranges = ranges_around(&tree, spared.iter().cloned());
            let covering = ranges.iter().map(Keys::bounds).filter(|(start, end)| {
                *start <= key && (*end == "\0" || *end > key)
            });

            let is_wanted = key.starts_with(&tree) && !key.starts_with(RESERVED) && !spared.contains(&key);
            prop_assert_eq!(covering.count(), usize::from(is_wanted));
        }
    }
}
