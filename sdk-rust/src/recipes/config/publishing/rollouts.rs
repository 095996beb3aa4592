//! Keeps a publication during a rollout from changing more than it names. Performs no I/O.

use std::collections::BTreeMap;

use folkmoot_formats::tree::Items;

use crate::recipes::config::releases::history::Snapshot;
use crate::recipes::config::releases::ledger::{self, ReleaseKind};
use crate::recipes::config::secrets::masking::Placed;

/// A single value: its path, and the profiles of its document.
type Place = (String, String);

/// Returns the single values that differ, each with its text in `new`.
fn changed_values(old: &Items, new: &Items) -> BTreeMap<Place, Option<String>> {
    let paths = ledger::difference(old, new).into_keys();
    let mut changed = BTreeMap::new();
    for path in paths {
        let [before, after] = [old, new].map(|items| {
            let leaves = items.get(&path).map(|text| Placed::all_leaves(&path, text)).unwrap_or_default();
            BTreeMap::from_iter(
                leaves.into_iter().map(|leaf| ((leaf.place.pointer, leaf.on_profile), leaf.text)),
            )
        });
        for place in before.keys().chain(after.keys()).filter(|place| before.get(place) != after.get(place)) {
            changed.insert(place.clone(), after.get(place).cloned());
        }
    }
    changed
}

/// Returns whether two sets of items have the same values.
pub(super) fn have_same_values(one: &Items, other: &Items) -> bool {
    changed_values(one, other).is_empty()
}

/// Returns whether the readers of the rollout differ from the others in the same way, once a change has given them the
/// items `staged` and the others the items `main`.
pub(super) fn is_intact(snapshot: &Snapshot, main: &Items, staged: &Items) -> bool {
    changed_values(&snapshot.items, &snapshot.items_with_staged()) == changed_values(main, staged)
}

/// Returns a staged item that a plain put has changed during the rollout. Its staged text lacks that change.
pub(super) fn overwritten_item(snapshot: &Snapshot) -> Option<&str> {
    let later = snapshot.ledger.0.range(snapshot.head.rollout.as_ref()?.release..);
    let puts = later.filter(|(_, record)| record.kind == ReleaseKind::Outside);
    let mut paths = puts.flat_map(|(_, record)| record.changes.keys());
    paths.find(|path| snapshot.staged.contains_key(*path)).map(String::as_str)
}
