//! Finds the changed values that no reader uses (CF-12). Performs no I/O.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::recipes::config::releases::report::Unused;
use crate::recipes::config::secrets::masking::{ItemChange, Secrets};

/// Returns the paths that neither of two readers uses.
pub(super) fn intersection(one: &Unused, other: &Unused) -> Unused {
    if one == other {
        return one.clone();
    }

    let covers = |unused: &Unused, path: &str| unused.paths().any(|parent| below(path, parent).is_some());
    let common = one.paths().chain(other.paths()).filter(|path| covers(one, path) && covers(other, path));
    Unused::new(BTreeSet::from_iter(common.cloned()))
}

/// Returns the unused paths at which `changes` add or change a value.
pub(super) fn changed<'a>(unused: &'a Unused, changes: &[ItemChange]) -> BTreeSet<&'a String> {
    let mut paths = BTreeSet::new();
    for change in changes {
        let documents = |text: &Option<String>| {
            let parsed =
                text.as_ref().and_then(|text| Secrets::default().documents(&change.path, text.as_bytes()));
            parsed.unwrap_or_default()
        };
        let before = documents(&change.before);
        let after = documents(&change.after);

        for path in unused.paths() {
            let old = Vec::from_iter(before.iter().filter_map(|tree| find(tree, path)));
            let new = Vec::from_iter(after.iter().filter_map(|tree| find(tree, path)));
            if !new.is_empty() && new != old {
                paths.insert(path);
            }
        }
    }
    paths
}

/// Returns the rest of `path` after `parent`, which is empty if they are equal.
fn below<'a>(path: &'a str, parent: &str) -> Option<&'a str> {
    let rest = path.strip_prefix(parent)?;
    if rest.is_empty() { Some(rest) } else { rest.strip_prefix('.') }
}

/// Returns the value at a reported path, in which a dot may also be part of a key.
fn find<'a>(tree: &'a Value, path: &str) -> Option<&'a Value> {
    match tree {
        _ if path.is_empty() => Some(tree),
        Value::Object(members) => members.iter().find_map(|(key, value)| find(value, below(path, key)?)),
        Value::Array(elements) => {
            let (index, rest) = path.split_once('.').unwrap_or((path, ""));
            find(elements.get(index.parse::<usize>().ok()?)?, rest)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::{select, subsequence};
    use serde_json::json;

    use super::*;

    const LEAVES: [&str; 5] = ["db.pool", "db.pools.0.size", "db.pools.1.size", "dbx", "log.level"];
    const PARENTS: [&str; 3] = ["db", "db.pools", "db.pools.1"];

    fn item(changed_leaf: &str) -> String {
        let [pool, first, second, dbx, level] = LEAVES.map(|leaf| leaf == changed_leaf);
        let db = json!({ "pool": pool, "pools": [{ "size": first }, { "size": second }] });
        json!({ "db": db, "dbx": dbx, "log.level": level }).to_string()
    }

    proptest! {
        #[test]
        fn cf_12_a_changed_value_is_named_exactly_if_no_reader_has_a_field_for_it(
            leaf in select(LEAVES.to_vec()),
            readers in vec(subsequence([&LEAVES[..], &PARENTS].concat(), 0..6), 1..4),
        ) {
            let change = ItemChange { path: "_.json".into(), before: Some(item("")), after: Some(item(leaf)) };
            let reports = readers.iter().map(|paths| Unused::new(paths.iter().map(ToString::to_string)));

            let common = reports.reduce(|one, other| intersection(&one, &other)).unwrap();
            let named = changed(&common, &[change]);

            let holds_leaf = |path: &str| format!("{leaf}.").starts_with(&format!("{path}."));
            let is_unused = readers.iter().all(|paths| paths.iter().any(|path| holds_leaf(path)));
            prop_assert_eq!(!named.is_empty(), is_unused);
            prop_assert!(named.iter().all(|path| holds_leaf(path)));
        }
    }
}
