//! Turns the effect of Consul's operations into one transaction of the store. Performs no I/O.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use folkmoot_client::{Compare, Delete, Is, Keys, Op, OpResponse, Put, Txn, TxnResponse};

use super::layout::{Entry, Folder, Meta, RESERVED, encode};
use super::operations::{Effect, Operation, Verb};
use super::snapshot::Snapshot;

/// The store allows 128 conditions or operations, summed over the levels of nested transactions. 64 keys and these
/// sessions leave room for three levels.
pub const SESSIONS_MAX: usize = 32;
/// A longer transaction has room for only one condition for each key.
const OVERWRITES_MAX: usize = 24;
const OPERATIONS_PER_LEVEL: usize = 8;

/// Returns a transaction that applies `effect`, unless a record on which it depends has changed since the snapshot.
pub fn transaction(snapshot: &Snapshot, operations: &[Operation], effect: &Effect) -> Txn {
    let mut writes = Vec::new();
    for (name, entry) in &effect.keys {
        writes.extend(write_entry(snapshot, name, entry.as_ref()));
    }
    for tree in &effect.deleted_trees {
        writes.extend(delete_tree(tree, effect));
    }
    conditions(snapshot, operations, effect).into_iter().fold(nest(writes), Txn::when)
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

/// Returns whether an operation writes its key whatever its value and its index are. It must then not lose a race
/// against other values, or a distant agent could never write a busy key.
fn overwrites(operation: &Operation, operations: &[Operation], effect: &Effect) -> bool {
    let uses_of_key = operations.iter().filter(|other| other.key == operation.key).count();
    matches!(operation.verb, Verb::Set | Verb::Delete | Verb::Lock | Verb::Unlock)
        && uses_of_key == 1
        && effect.keys.contains_key(&operation.key)
        && operations.len() <= OVERWRITES_MAX
}

/// Returns the conditions that a key has at most got other values since the snapshot.
fn unchanged_but_for_value(snapshot: &Snapshot, name: &str) -> [Compare; 3] {
    let created = snapshot.record(Folder::Values, name).map_or(0, |value| value.create_revision);
    let same_content = |folder: Folder| match snapshot.record(folder, name) {
        Some(record) if record.mod_revision >= created => {
            Compare::value(folder.key(name), Is::Equal, &record.value)
        }
        // A record that is older than its key would become valid with the same content.
        _ => snapshot.unchanged(folder, name),
    };
    [
        Compare::create_revision(name, Is::Equal, created),
        same_content(Folder::Meta),
        same_content(Folder::Locks),
    ]
}

fn conditions(snapshot: &Snapshot, operations: &[Operation], effect: &Effect) -> Vec<Compare> {
    let mut conditions = Vec::new();
    let mut records = BTreeSet::new();
    for operation in operations.iter().filter(|operation| !operation.verb.is_of_tree()) {
        if overwrites(operation, operations, effect) {
            conditions.extend(unchanged_but_for_value(snapshot, &operation.key));
        } else {
            records.insert((Folder::Values, &operation.key));
        }

        let needs_session = matches!(operation.verb, Verb::Lock | Verb::Unlock | Verb::CheckSession);
        if needs_session {
            records.insert((Folder::Sessions, &operation.session));
        }
    }

    conditions.extend(records.into_iter().map(|(folder, name)| snapshot.unchanged(folder, name)));

    // A key can look unchanged although another session has locked it and ended meanwhile.
    // One range stands for the delays of all locked keys, because the number of conditions is limited.
    let locks = operations.iter().filter(|operation| operation.verb == Verb::Lock);
    let delays: BTreeSet<_> = locks.map(|lock| Folder::Delays.key(&lock.key)).collect();
    if let (Some(first), Some(last)) = (delays.first(), delays.last()) {
        let range = Keys::range(first.clone()..=last.clone());
        conditions.push(Compare::mod_revision(range, Is::Less, snapshot.revision + 1));
    }
    conditions
}

fn write_entry(snapshot: &Snapshot, name: &str, entry: Option<&Entry>) -> Vec<Op> {
    let value = entry.map(|entry| entry.value.to_vec());
    let meta = entry.map(|entry| &entry.meta).filter(|meta| **meta != Meta::default());
    let lock = entry.and_then(|entry| entry.lock.as_ref());
    let records =
        [(Folder::Values, value), (Folder::Meta, meta.map(encode)), (Folder::Locks, lock.map(encode))];

    let write = |(folder, content): (Folder, Option<Vec<u8>>)| match content {
        Some(content) => Some(Put::new(folder.key(name), content).into()),
        None => snapshot.record(folder, name).map(|_| Delete::new(folder.key(name)).into()),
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

/// Puts operations into nested transactions, so that no level is long.
fn nest(mut operations: Vec<Op>) -> Txn {
    let group = |operations: &[Op]| operations.iter().cloned().fold(Txn::new(), Txn::and_then);
    while operations.len() > OPERATIONS_PER_LEVEL {
        operations = operations.chunks(OPERATIONS_PER_LEVEL).map(|chunk| group(chunk).into()).collect();
    }
    group(&operations)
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
