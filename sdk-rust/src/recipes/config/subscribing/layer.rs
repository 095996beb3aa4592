//! One namespace, as one reader receives it.

use crate::client::Client;
use crate::error::{ErrorKind, Result};
use crate::recipes::config::formats::tree::Items;
use crate::recipes::config::namespace::{HEAD, STAGED, is_plain, items_of, items_prefix, key_of, live_keys};
use crate::recipes::config::releases::ledger::{self, Head};
use crate::recipes::config::releases::report::Identity;
use crate::view::PrefixView;

/// Starts to follow a namespace. A role that may read only the items takes no part in rollouts.
pub(super) async fn open(client: &Client, namespace: &str) -> Result<PrefixView> {
    // A plain namespace is a prefix of ordinary keys: it has only items, and no releases or rollouts.
    if !is_plain(namespace) {
        match PrefixView::of_keys(client, live_keys(namespace)).await {
            // Follow only the items, below.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
            view => return view,
        }
    }
    PrefixView::open(client, items_prefix(namespace)).await
}

/// Returns the release that a reader receives, or 0, and its items. A damaged head must not stop a program, so it
/// counts as missing.
pub(super) fn read(namespace: &str, view: &PrefixView, identity: Option<&Identity>) -> (i64, Items) {
    let items = items_of(namespace, view.values());
    if is_plain(namespace) {
        return (0, without_folders(&items));
    }

    let get = |name| view.get(key_of(namespace, name).as_bytes());
    let head: Head = get(HEAD).and_then(|kv| ledger::decode(kv).ok()).unwrap_or_default();
    if let Some(rollout) = head.rollout
        && let Some(identity) = identity
        && rollout.selects(namespace, &identity.id, &identity.labels)
        && let Some(Ok(staged)) = get(STAGED).map(ledger::decode_values)
    {
        return (rollout.release, ledger::changed(items, &staged));
    }
    (head.release, items)
}

/// Returns the path of each item from [`read`], and the revision that has written its value.
pub(super) fn writes(namespace: &str, view: &PrefixView, items: &Items) -> Vec<(String, Option<i64>)> {
    let prefix = items_prefix(namespace);
    let staged = view.get(key_of(namespace, STAGED).as_bytes());
    let writes = items.iter().map(|(path, value)| {
        let stable = view.get(format!("{prefix}{path}").as_bytes()).filter(|kv| kv.value == value);
        (path.clone(), stable.or(staged).map(|kv| kv.mod_revision))
    });
    writes.collect()
}

/// Drops the keys with which other tools mark a folder.
fn without_folders(items: &Items) -> Items {
    let has_children = |folder: String| {
        items.range(folder.clone()..).next().is_some_and(|(path, _)| path.starts_with(&folder))
    };
    let is_folder = |path: &str, value: &[u8]| {
        path.is_empty() || path.ends_with('/') || (value.is_empty() && has_children(format!("{path}/")))
    };

    let kept = items.iter().filter(|(path, value)| !is_folder(path, value));
    kept.map(|(path, value)| (path.clone(), value.clone())).collect()
}
