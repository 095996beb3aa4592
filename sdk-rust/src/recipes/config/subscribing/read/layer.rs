//! One namespace, as one reader receives it.

use folkmoot_formats::tree::Items;

use super::status::Status;
use crate::client::Client;
use crate::error::{ErrorKind, Result};
use crate::recipes::config::namespace::{
    HEAD, STAGED, is_plain, is_state_key, items_of, items_prefix, key_of, live_keys,
};
use crate::recipes::config::releases::ledger::{self, Head};
use crate::recipes::config::releases::report::Identity;
use crate::recipes::config::releases::states::{Findings, Track};
use crate::recipes::config::rules::{self, ReleaseState};
use crate::view::PrefixView;

/// Starts to follow a namespace. A role that may read only the items takes no part in rollouts.
pub(crate) async fn open(client: &Client, namespace: &str) -> Result<PrefixView> {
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

/// The content of one namespace.
pub(crate) struct Layer {
    pub items: Items,
    /// `None` for a prefix of plain keys.
    pub status: Option<Status>,
    pub retries: i64,
}

/// Returns what a reader receives. A damaged head must not stop an application, so it counts as missing.
pub(crate) fn read(namespace: &str, view: &PrefixView, identity: Option<&Identity>) -> Layer {
    let mut items = items_of(namespace, view.values());
    if is_plain(namespace) {
        return Layer { items: without_folders(&items), status: None, retries: 0 };
    }

    let get = |name| view.get(key_of(namespace, name).as_bytes());
    let head: Head = get(HEAD).and_then(|kv| ledger::decode(kv).ok()).unwrap_or_default();
    let head_revision = get(HEAD).map_or(0, |kv| kv.mod_revision);
    let is_released = head.items == ledger::items_digest(&items);

    let mut track = Track::Main;
    if let Some(rollout) = &head.rollout
        && let Some(identity) = identity
        && rollout.selects(namespace, &identity.id, &identity.labels)
        && let Some(Ok(staged)) = get(STAGED).map(ledger::decode_values)
    {
        track = Track::Rollout;
        items = ledger::changed(items, &staged);
    }

    let state_of = |track: Track| track.verdict(&head, head_revision, get(track.key_name())).state;
    let release = track.release(&head).unwrap_or(0);
    let stable = rules::stable_release(head.stable, head.release, state_of(Track::Main));
    let state = if is_released { state_of(track) } else { ReleaseState::Stable };
    let changes = view.values().filter(|kv| !is_state_key(namespace, &kv.key));
    let status = Status {
        namespace: namespace.to_owned(),
        track,
        rollout: head.rollout.clone(),
        release,
        state,
        findings: Findings::read(get(track.key_name())),
        fallback: (state != ReleaseState::Stable && stable > 0).then_some(stable),
        is_main_newer: track != Track::newest(&head)
            && track == Track::Rollout
            && head.release != head.stable,
        head_revision,
        changed_at: changes.map(|kv| kv.mod_revision).max().unwrap_or(0),
    };
    Layer { items, status: Some(status), retries: head.retries }
}

/// Returns whether the namespace's schema marks a secret, or the reader cannot tell because the head is unreadable.
pub(crate) fn may_have_secrets(namespace: &str, view: &PrefixView) -> bool {
    if is_plain(namespace) {
        // Such a prefix can cover the items of a namespace.
        return namespace.starts_with("config/");
    }
    match view.get(key_of(namespace, HEAD).as_bytes()) {
        Some(kv) => ledger::decode::<Head>(kv).ok().is_none_or(|head| head.has_secrets),
        None => *view.keys() != live_keys(namespace),
    }
}

/// Returns the path of each item from [`read`], and the revision that has written its value.
pub(crate) fn writes(namespace: &str, view: &PrefixView, items: &Items) -> Vec<(String, Option<i64>)> {
    let prefix = items_prefix(namespace);
    let staged = view.get(key_of(namespace, STAGED).as_bytes());
    let writes = items.iter().map(|(path, value)| {
        let main = view.get(format!("{prefix}{path}").as_bytes()).filter(|kv| kv.value == value);
        (path.clone(), main.or(staged).map(|kv| kv.mod_revision))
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
