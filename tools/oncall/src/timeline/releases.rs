//! The events of configuration. They name items, and never contain a value. Performs no I/O.

use std::collections::BTreeMap;

use bytes::Bytes;
use folkmoot_client::KeyValue;
use folkmoot_client::recipes::config::{Release, ReleaseKind};
use folkmoot_client::unstable::KeyChange;
use folkmoot_client::unstable::decode::ConfigKey;

use super::event::{Event, EventKind, detail, with_detail};
use crate::scope::Scope;
use crate::subject::{Subject, SubjectKind};

/// Most paths that a sentence lists.
const PATHS_MAX: usize = 3;

/// The changes of one namespace in one revision.
#[derive(Default)]
struct Touched<'a> {
    /// Whether the head has changed too, as with a release or the deletion of the namespace.
    has_head: bool,
    paths: Vec<&'a str>,
    /// The change of any one item. All have the same time and author.
    item: Option<&'a KeyChange>,
}

/// Returns the events of configuration among the changes of one revision.
pub(super) fn events(scope: &Scope, changes: &[KeyChange]) -> Vec<Event> {
    let mut events = Vec::new();
    let mut namespaces: BTreeMap<&str, Touched<'_>> = BTreeMap::new();
    for change in changes {
        let Some((namespace, key)) = str::from_utf8(&change.key).ok().and_then(ConfigKey::parse) else {
            continue;
        };
        let config = Subject::new(SubjectKind::Config, namespace);
        let touched = namespaces.entry(namespace).or_default();
        match key {
            ConfigKey::Head => {
                touched.has_head = true;
                if change.value.is_none() {
                    let text = format!("Configuration {namespace} was deleted");
                    events.push(Event::of(change, EventKind::ConfigDeleted, &config, &text));
                }
            }
            // Two values that were cut may differ behind the cut.
            ConfigKey::Item(path) if change.value != change.previous || change.is_truncated => {
                touched.paths.push(path);
                touched.item = Some(change);
            }
            ConfigKey::Item(_) => {}
            ConfigKey::Release(number) => events.extend(release(&config, number, change)),
            ConfigKey::Report => events.extend(rejection(&config, change)),
        }
    }

    for (namespace, touched) in namespaces {
        // The release or the deletion has its own event.
        if touched.has_head {
            continue;
        }
        let Some(change) = touched.item else { continue };
        let config = Subject::new(SubjectKind::Config, namespace);
        // A user who may read only the items cannot see whether a release has changed them.
        let how = if scope.covers(&ConfigKey::head(namespace)) { " outside a release" } else { "" };
        let text = format!("Items of {config} were changed{how}: {}", list(&touched.paths));
        events.push(Event::of(change, EventKind::ItemsChanged, &config, &text));
    }
    events
}

/// Wraps a value for the decoders, which take a whole key.
fn stored(value: &Bytes) -> KeyValue {
    KeyValue { value: value.clone(), ..KeyValue::default() }
}

fn release(config: &Subject, number: i64, change: &KeyChange) -> Option<Event> {
    let value = change.value.as_ref()?;
    if change.previous.is_some() && ConfigKey::is_purged(&stored(value)) {
        return None;
    }
    let release = format!("Release {number} of {config}");
    if change.is_truncated {
        let text = format!("{release} was written, with a record that is too large to describe");
        return Some(Event::of(change, EventKind::ReleasePublished, config, &text));
    }
    let Some(Release { kind, target, author, message, paths, .. }) =
        ConfigKey::release(number, &stored(value))
    else {
        return Some(Event::damaged(change, config));
    };

    let target = detail(&target);
    let (kind, action) = match kind {
        ReleaseKind::Publish => (EventKind::ReleasePublished, "was published".to_owned()),
        ReleaseKind::Schema => (EventKind::ReleasePublished, "changed the schema".to_owned()),
        ReleaseKind::Rollback => (EventKind::ReleaseRolledBack, format!("rolled back to release {target}")),
        ReleaseKind::Rollout => (EventKind::RolloutStarted, format!("was rolled out to {target}")),
        ReleaseKind::Promote => (EventKind::RolloutPromoted, "promoted the rollout".to_owned()),
        ReleaseKind::Abort => (EventKind::RolloutAborted, "aborted the rollout".to_owned()),
        // The next publisher writes this record. The changes themselves were events when they happened.
        ReleaseKind::Outside => return None,
    };
    let items = if paths.is_empty() { String::new() } else { format!(" ({})", list(&paths)) };
    let event = Event::of(change, kind, config, &with_detail(format!("{release} {action}{items}"), &message));

    // As in the list of releases, the stated author counts only without a login.
    let is_stated = change.revision_meta.user.is_empty() && !author.is_empty();
    Some(if is_stated { event.by(&author) } else { event })
}

fn rejection(config: &Subject, change: &KeyChange) -> Option<Event> {
    let decode = |value: &Option<Bytes>| ConfigKey::rejection(&stored(value.as_ref()?));
    let rejection = decode(&change.value)?;
    // A reader repeats its rejection while it returns to the earlier values.
    if decode(&change.previous).is_some_and(|earlier| earlier.revision == rejection.revision) {
        return None;
    }

    // The release in the report may be the rejected one, if the reader has tried it.
    let text = format!("Reader {} rejected the newest values of {config}", detail(&rejection.reader));
    let text = with_detail(text, &crate::rejection::describe_rejection(&rejection.reason));
    Some(Event::of(change, EventKind::ReleaseRejected, config, &text).about(&rejection.reader).bad())
}

/// Lists the first paths, and counts the others.
fn list(paths: &[impl AsRef<str>]) -> String {
    let first: Vec<_> = paths.iter().take(PATHS_MAX).map(|path| detail(path.as_ref())).collect();
    let first = detail(&first.join(", "));
    match paths.len().saturating_sub(PATHS_MAX) {
        0 => first,
        others => format!("{first} and {others} more"),
    }
}
