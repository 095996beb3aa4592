//! Turns the changes of one revision into events. Performs no I/O.

use folkmoot_client::unstable::KeyChange;
use folkmoot_client::unstable::decode::{DeadLetter, JobKey};

use super::event::{Event, EventKind};
use super::lookups::Lookups;
use super::recipes::Recipes;
use super::selection::Selection;
use super::{hosts, instances, jobs, releases};
use crate::notes;
use crate::subject::SubjectKind;

/// Returns the selected events of one revision, and advances `recipes` to it.
pub(super) fn revision(
    selection: &Selection,
    recipes: &mut Recipes,
    lookups: &Lookups,
    changes: &[KeyChange],
) -> Vec<Event> {
    // No recipe writes a key that is not text.
    let with_keys = changes.iter().filter_map(|change| Some((str::from_utf8(&change.key).ok()?, change)));
    let changed_jobs = jobs::with_changed_record(changes);

    let mut events = releases::events(&selection.scope, changes);
    for (key, change) in with_keys {
        if let Some((name, job_key)) = JobKey::parse(key)
            && let Some(job) = recipes.find(SubjectKind::Job, name)
        {
            events.extend(jobs::event(&job, job_key, change, changed_jobs.contains(name), lookups));
        } else if let Some((name, id)) = DeadLetter::names(key)
            && let Some(queue) = recipes.find(SubjectKind::Queue, name)
        {
            events.push(jobs::dead_letter(&queue, id, change));
        } else if let Some(event) = recipes.end_leader(key, change) {
            events.push(event);
        } else if let Some((subject, id)) = instances::parse_key(key)
            && selection.selects(&subject)
        {
            match subject.kind {
                SubjectKind::Host => events.extend(hosts::event(&subject, change)),
                _ => events.extend(instances::events(&subject, id, change)),
            }
        } else if let Some((subject, text)) = notes::describe(change) {
            events.push(Event::of(change, EventKind::NoteChanged, &subject, &text));
        }
    }

    // The index comes last, so that a recipe that is deleted as a whole still has its last events.
    for change in changes {
        if let Some(subject) = selection.recipe(&change.key) {
            events.extend(recipes.apply(&subject, change, lookups));
        }
    }

    events.retain(|event| selection.selects(&event.subject));
    events
}
