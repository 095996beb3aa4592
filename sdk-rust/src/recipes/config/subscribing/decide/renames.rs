//! Recognizes a mistyped name, which would silently leave a field with its default (CF-12). Performs no I/O.

use std::collections::BTreeSet;

use serde_json::Value;

use super::loaded::Loaded;
use crate::error::{Error, ErrorKind, Result};

/// Fails if `new` drops a value that the model has read in `old`, and adds one for which the model has no field.
pub(crate) fn check<T>(old: &Loaded<T>, new: &Loaded<T>) -> Result<()> {
    let mut ignored =
        new.unused.paths().filter(|path| !old.unused.paths().any(|before| before == *path)).peekable();
    if ignored.peek().is_none() {
        return Ok(());
    }

    let [before, after] = [old, new].map(|loaded| paths_in(&loaded.tree));
    let is_within = |path: &str, parent: &str| {
        path.strip_prefix(parent).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    };
    let added = ignored.find(|path| after.contains(*path) && !before.contains(*path));
    let is_read = |path: &&String| {
        let is_ignored = |path: &String| old.unused.paths().any(|unused| is_within(path, unused));
        // An object counts by the values within it.
        !is_ignored(path)
            && before.range(format!("{path}.")..).next().is_none_or(|next| !is_within(next, path))
    };

    let Some((added, removed)) = added.zip(before.difference(&after).find(is_read)) else { return Ok(()) };
    let why = "the release removes a value in use, and adds one that the model has no field for; correct the name, or run \
               config retry if that is meant";
    Err(Error::new(ErrorKind::Rejected, format!("{why} removed={removed:?} added={added:?}")))
}

/// Returns the dotted path of each key. A list counts as one value.
fn paths_in(tree: &Value) -> BTreeSet<String> {
    let mut paths = BTreeSet::new();
    let mut pending = vec![(String::new(), tree)];
    while let Some((prefix, value)) = pending.pop() {
        for (key, inner) in value.as_object().into_iter().flatten() {
            paths.insert(format!("{prefix}{key}"));
            pending.push((format!("{prefix}{key}."), inner));
        }
    }
    paths
}
