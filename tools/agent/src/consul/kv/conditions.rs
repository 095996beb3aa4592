//! Chooses the conditions of a transaction of the store. Performs no I/O.
//!
//! A request must not keep losing against changes that decide neither its refusals nor its effect. Otherwise a distant
//! agent could never use a busy key.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use folkmoot_client::{Compare, Is, Keys};

use super::layout::Folder;
use super::operations::{Effect, Operation, Verb};
use super::snapshot::Snapshot;

/// Bounds the size of a request. A transaction exceeds this number only with one condition for each key and session.
const CONDITIONS_MAX: usize = 104;

/// The part of a snapshot that must still be true at the commit.
#[derive(Clone, Copy, PartialEq)]
pub enum Guard {
    /// All named keys, so that the snapshot also yields the rows of the response.
    Rows,
    /// Only the facts that decide the refusals and the effect.
    Effect,
}

pub fn conditions(
    snapshot: &Snapshot,
    operations: &[Operation],
    effect: &Effect,
    guard: Guard,
) -> Vec<Compare> {
    let mut conditions = same_sessions(snapshot, operations);
    conditions.extend(no_new_delay(snapshot, operations));

    let of_keys = operations.iter().filter(|operation| !operation.verb.is_of_tree());
    let names: BTreeSet<_> = of_keys.map(|operation| operation.key.as_str()).collect();
    let has_room = conditions.len() + names.len() <= CONDITIONS_MAX;
    let mut spare = CONDITIONS_MAX.saturating_sub(conditions.len() + names.len());

    // Each key has room for one condition. The spare ones go to the keys that have changed last.
    let mut names = Vec::from_iter(names);
    names.sort_by_key(|name| Reverse(snapshot.modified_at(Folder::Values, name)));
    for name in names {
        if guard == Guard::Effect && has_room {
            let narrow = same_effect(snapshot, name, operations, effect);
            if let Some(left) = (spare + 1).checked_sub(narrow.len()) {
                spare = left;
                conditions.extend(narrow);
                continue;
            }
        }
        conditions.push(snapshot.unchanged(Folder::Values, name));
    }
    conditions
}

fn same_sessions(snapshot: &Snapshot, operations: &[Operation]) -> Vec<Compare> {
    let needs_session =
        |operation: &&Operation| matches!(operation.verb, Verb::Lock | Verb::Unlock | Verb::CheckSession);
    let ids: BTreeSet<_> =
        operations.iter().filter(needs_session).map(|operation| &operation.session).collect();
    ids.into_iter().map(|id| snapshot.unchanged(Folder::Sessions, id)).collect()
}

/// A key can look unchanged although another session has locked it and ended meanwhile. One range stands for the delays
/// of all locked keys, because the number of conditions is limited.
fn no_new_delay(snapshot: &Snapshot, operations: &[Operation]) -> Option<Compare> {
    let locks = operations.iter().filter(|operation| operation.verb == Verb::Lock);
    let delays: BTreeSet<_> = locks.map(|lock| Folder::Delays.key(&lock.key)).collect();
    let range = Keys::range(delays.first()?.clone()..=delays.last()?.clone());
    Some(Compare::mod_revision(range, Is::Less, snapshot.revision + 1))
}

/// Returns the conditions under which the operations on one key succeed, and have the same effect.
fn same_effect(snapshot: &Snapshot, name: &str, operations: &[Operation], effect: &Effect) -> Vec<Compare> {
    // After the deletion of its tree, no operation sees the stored key.
    let deletes_tree =
        |operation: &Operation| operation.verb == Verb::DeleteTree && name.starts_with(&operation.key);
    let earlier = operations.iter().take_while(|operation| !deletes_tree(operation));
    let verbs: Vec<_> =
        earlier.filter(|operation| operation.key == name).map(|operation| operation.verb).collect();

    let uses = |wanted: &[Verb]| verbs.iter().any(|verb| wanted.contains(verb));
    if uses(&[Verb::Cas, Verb::DeleteCas, Verb::CheckIndex]) {
        return vec![snapshot.unchanged(Folder::Values, name)];
    }

    // A write that would change nothing is left out, so it depends on all that it would have written.
    let is_written = effect.keys.contains_key(name);
    let writes = is_written || verbs.iter().any(|verb| verb.is_write());
    let is_left_out = writes && !is_written && !effect.is_in_deleted_tree(name);
    let needs_holder = writes || uses(&[Verb::CheckSession]);
    let needs_meta = is_left_out || uses(&[Verb::Lock, Verb::Unlock]);
    let needs_existence = is_left_out || uses(&[Verb::Get, Verb::CheckSession, Verb::CheckNotExists]);

    let value = snapshot.record(Folder::Values, name);
    let created = value.map_or(0, |value| value.create_revision);
    let mut conditions = Vec::new();
    let mut has_record = false;
    for (folder, is_needed) in [(Folder::Locks, needs_holder), (Folder::Meta, needs_meta)] {
        match snapshot.record(folder, name) {
            _ if !is_needed => {}
            Some(record) if value.is_some() && record.mod_revision >= created => {
                has_record = true;
                conditions.push(Compare::value(folder.key(name), Is::Equal, &record.value));
            }
            // A record that is older than its key would become valid with the same content.
            _ => conditions.push(snapshot.unchanged(folder, name)),
        }
    }

    if has_record {
        // The records would not apply to a successor of the key.
        conditions.push(Compare::create_revision(name, Is::Equal, created));
    } else if needs_existence {
        conditions.push(if value.is_some() { Compare::exists(name) } else { Compare::absent(name) });
    }
    if is_left_out && let Some(value) = value {
        conditions.push(Compare::value(name, Is::Equal, &value.value));
    }
    if needs_holder && let Some(lock) = snapshot.entry(name).and_then(|entry| entry.lock) {
        conditions.push(snapshot.unchanged(Folder::Sessions, &lock.session));
    }
    conditions
}
