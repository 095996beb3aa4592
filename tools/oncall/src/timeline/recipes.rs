//! The jobs, queues and elections that the index names at one revision, and the events of leaders.

use std::collections::BTreeMap;

use bytes::Bytes;
use folkmoot_client::unstable::decode::{DeadLetter, JobKey, candidate_key, stalled_since_ms};
use folkmoot_client::unstable::{KeyChange, Pages};
use folkmoot_client::{Client, Keys, Result};

use super::event::{Event, EventKind};
use super::lookups::{KeyAt, Lookups, read_candidates, read_leases};
use super::selection::Selection;
use crate::ending;
use crate::subject::{Subject, SubjectKind};

/// Most recipes of a timeline. Each is a range of every request, and a watch of a follower.
pub(super) const RECIPES_MAX: usize = 10_000;
/// Total length of their names. A request has each name twice, and must stay below the store's limit.
const NAMES_BYTES_MAX: usize = 512 << 10;
const PAGE_KEYS: usize = 1000;

#[derive(Clone, Debug)]
struct Leader {
    lease: i64,
    /// The value that it had at its election; its lease if that could not be read.
    name: String,
    /// The reason that it has left in its record, if its work has failed.
    failure: Option<String>,
}

/// The selected recipes. An election has its leader, until that ends.
#[derive(Clone, Debug, Default)]
pub(super) struct Recipes {
    known: BTreeMap<Subject, Option<Leader>>,
    names_bytes: usize,
    /// Whether a recipe was left out at a limit.
    pub has_overflowed: bool,
}

impl Recipes {
    /// Reads the index as it was at `revision`.
    pub async fn read(client: &Client, selection: &Selection, revision: i64) -> Result<Self> {
        let mut recipes = Self::default();
        let mut records = Vec::new();
        for range in &selection.index {
            let mut pages = Pages::of_keys(client, range.clone(), revision, PAGE_KEYS);
            while let Some(page) = pages.next().await? {
                for kv in &page.kvs {
                    let Some(subject) = selection.recipe(&kv.key) else { continue };
                    if recipes.add(&subject) && subject.kind == SubjectKind::Election {
                        records.push((Bytes::copy_from_slice(&kv.key), revision));
                    }
                }

                if recipes.has_overflowed {
                    break;
                }
            }
        }

        recipes.read_leaders(client, selection, records, revision).await?;
        Ok(recipes)
    }

    /// Adds the leaders at `revision` to the elections that have these `records` in the index.
    async fn read_leaders(
        &mut self,
        client: &Client,
        selection: &Selection,
        records: Vec<KeyAt>,
        revision: i64,
    ) -> Result<()> {
        // A list of keys omits their leases.
        let leases = read_leases(client, records).await?;
        let elections =
            leases.into_iter().filter_map(|((key, _), lease)| Some((selection.recipe(&key)?, lease)));
        let elections = Vec::from_iter(elections);

        // A record outlasts a leader that resigns and keeps its session, so only the candidate's key proves a leader.
        let keys =
            elections.iter().map(|(election, lease)| (candidate_key(&election.name, *lease), revision));
        let keys: Vec<_> = keys.collect();
        let candidates = read_candidates(client, keys).await?;
        for (election, lease) in elections {
            if let Some(value) = candidates.get(&(candidate_key(&election.name, lease), revision)) {
                self.known.insert(election, Some(Leader { lease, name: value.clone(), failure: None }));
            }
        }
        Ok(())
    }

    /// Adds a recipe, unless a limit is reached. Returns whether it is known now.
    fn add(&mut self, subject: &Subject) -> bool {
        if self.known.contains_key(subject) {
            return true;
        }
        if self.known.len() >= RECIPES_MAX || self.names_bytes + subject.name.len() > NAMES_BYTES_MAX {
            self.has_overflowed = true;
            return false;
        }

        self.names_bytes += subject.name.len();
        self.known.insert(subject.clone(), None);
        true
    }

    /// Returns the recipe with this kind and name, if the index has it.
    pub fn find(&self, kind: SubjectKind, name: &str) -> Option<Subject> {
        Some(Subject::new(kind, name)).filter(|subject| self.known.contains_key(subject))
    }

    /// Returns all ranges whose changes can be events.
    pub fn ranges(&self, selection: &Selection) -> Vec<Keys> {
        let of_recipes = self.known.keys().filter_map(|subject| match subject.kind {
            SubjectKind::Job => Some(JobKey::range(&subject.name)),
            SubjectKind::Queue => DeadLetter::range(&subject.name),
            _ => subject.prefix().map(Keys::prefix),
        });
        selection.index.iter().chain(&selection.records).cloned().chain(of_recipes).collect()
    }

    /// Returns these recipes and the ones that `changes` record; `None` if they record no new one.
    pub fn with_new(&self, selection: &Selection, changes: &[KeyChange]) -> Option<Self> {
        let puts = changes.iter().filter(|change| change.value.is_some());
        let recorded = puts.filter_map(|change| selection.recipe(&change.key));

        let mut wider = None;
        for subject in recorded.filter(|subject| !self.known.contains_key(subject)) {
            wider.get_or_insert_with(|| self.clone()).add(&subject);
        }
        wider
    }

    /// Applies a change in the index. Returns the event of a leader, if it is one.
    pub fn apply(&mut self, subject: &Subject, change: &KeyChange, lookups: &Lookups) -> Option<Event> {
        if change.value.is_none() {
            let leader = self.known.remove(subject)?;
            self.names_bytes -= subject.name.len();
            return leader.map(|leader| leader_ended(subject, &leader, change));
        }
        if !self.add(subject) || subject.kind != SubjectKind::Election {
            return None;
        }

        // A leader repeats its put if the response is lost, and adds a reason if its work fails.
        let current = self.known.get_mut(subject)?;
        let failure = ending::failure_of_leader(change.value.as_deref());
        if let Some(leader) = current.as_mut().filter(|leader| leader.lease == change.lease) {
            leader.failure = failure;
            return stall_changed(subject, leader, change);
        }
        // A leader that has ended may still report or clear its stall. That is no election.
        let is_clearing = current.is_none() && is_stalled(&change.previous);
        let value = lookups.candidates.get(&(candidate_key(&subject.name, change.lease), change.revision));
        if value.is_none() && (is_clearing || is_stalled(&change.value)) {
            return None;
        }

        let name = value.cloned().unwrap_or_else(|| format!("{:x}", change.lease));
        let text = format!("Candidate {name} became the leader of {subject}");
        let event = Event::of(change, EventKind::LeaderElected, subject, &text).about(&name);
        *current = Some(Leader { lease: change.lease, name, failure });
        Some(event)
    }

    /// Returns the end of a leader, if `change` deletes its key.
    pub fn end_leader(&mut self, key: &str, change: &KeyChange) -> Option<Event> {
        if change.value.is_some() {
            return None;
        }
        let (name, _lease) = key.rsplit_once('/')?;
        let subject = Subject::new(SubjectKind::Election, name);
        let current = self.known.get_mut(&subject)?;
        let leader = current.take_if(|leader| candidate_key(name, leader.lease) == change.key)?;
        Some(leader_ended(&subject, &leader, change))
    }
}

fn is_stalled(record: &Option<Bytes>) -> bool {
    record.as_deref().and_then(stalled_since_ms).is_some()
}

/// Returns the start or the end of a stall, if this change of the leader's record is one.
fn stall_changed(election: &Subject, leader: &Leader, change: &KeyChange) -> Option<Event> {
    let name = &leader.name;
    match (is_stalled(&change.previous), is_stalled(&change.value)) {
        (false, true) => {
            let text = format!("Leader {name} of {election} stalled: its event loop is blocked");
            Some(Event::of(change, EventKind::LeaderStalled, election, &text).about(name).bad())
        }
        (true, false) if leader.failure.is_none() => {
            let text = format!("Leader {name} of {election} is running again");
            Some(Event::of(change, EventKind::LeaderRecovered, election, &text).about(name))
        }
        _ => None,
    }
}

fn leader_ended(election: &Subject, leader: &Leader, deletion: &KeyChange) -> Event {
    let name = &leader.name;
    if let Some(reason) = &leader.failure {
        let text = format!("Leader {name} of {election} failed: {reason}");
        return Event::of(deletion, EventKind::LeaderLost, election, &text).about(name).bad();
    }
    if deletion.revision_meta.is_expiry {
        let text = format!("Leader {name} of {election} was lost: its lease expired");
        return Event::of(deletion, EventKind::LeaderLost, election, &text).about(name).bad();
    }

    // Without revision metadata, an expiry looks the same as a resignation.
    let verb = if deletion.revision_meta.time_ms.is_some() { "resigned" } else { "is gone" };
    let text = format!("Leader {name} of {election} {verb}");
    Event::of(deletion, EventKind::LeaderResigned, election, &text).about(name)
}
