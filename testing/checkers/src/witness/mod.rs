//! Replays all changes in the order of their revisions and compares the replies with the reference [`Model`].
//!
//! Every reply contains a revision, so there is no need to search for a valid order of writes: each reply must match
//! what the model returns at that revision. Only writes of unknown outcome and lease expiries have no known revision.
//! If the store's committed changes (the ground truth) were recorded, [`candidates`] finds their revisions by matching
//! against those changes. Otherwise [`holes`] infers the missing changes from what clients observed.

mod candidates;
mod holes;
mod matching;
mod replies;

use std::collections::HashMap;

use bytes::Bytes;

use crate::context::{Context, claimed};
use crate::display::{List, Text};
use crate::history::{Change, Event, LeaseId, Nanos, Operation, Refusal, Revision};
use crate::model::{Model, Plan};
use crate::{Report, Rule};
use candidates::{Candidates, same_changes};
use holes::ObservedChanges;
use matching::Matching;
use replies::ReplyQueue;

/// All changes in order, each with its cause.
#[derive(Debug, Default)]
pub struct Timeline {
    changes: Vec<Resolved>,
    /// For each key, the revisions that changed it and the index of its event within each revision.
    by_key: HashMap<Bytes, Vec<(Revision, u32)>>,
    /// Whether the changes of some revisions are not fully known.
    has_unknown: bool,
}

/// Changes of one revision.
#[derive(Clone, Debug)]
pub struct Resolved {
    /// The changes, each with its `prev_kv`.
    pub events: Vec<Event>,
    /// Time of the change, if recorded.
    pub at: Option<Nanos>,
    /// Cause of the change.
    pub cause: Cause,
    /// Whether `events` is complete. Otherwise it contains only the observed changes.
    pub known: bool,
    /// Whether the events' `prev_kv` values are known for certain.
    pub prev_known: bool,
}

/// Cause of a change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    /// The operation with this index.
    Operation(usize),
    /// The end of a lease; no operation explains the change.
    LeaseEnd(LeaseId),
    /// Several causes are possible.
    Several,
    /// No cause is known.
    Nothing,
}

impl Timeline {
    /// Returns the last revision.
    pub fn last(&self) -> Revision {
        i64::try_from(self.changes.len()).unwrap_or(i64::MAX - 1) + 1
    }

    /// Returns the changes at `revision`, or `None` unless it is between 2 and [`Self::last`].
    pub fn get(&self, revision: Revision) -> Option<&Resolved> {
        self.changes.get(usize::try_from(revision.checked_sub(2)?).ok()?)
    }

    /// Returns all revisions from 2 on.
    pub fn iter(&self) -> impl Iterator<Item = (Revision, &Resolved)> {
        (2..).zip(&self.changes)
    }

    /// Returns the changes of one key from revision `from` on.
    pub fn of_key_from(&self, key: &[u8], from: Revision) -> impl Iterator<Item = (Revision, &Event)> {
        let places = self.by_key.get(key).map_or(&[][..], Vec::as_slice);
        let first = places.partition_point(|(revision, _)| *revision < from);
        places[first..].iter().filter_map(|(revision, index)| {
            Some((*revision, self.get(*revision)?.events.get(*index as usize)?))
        })
    }

    /// Returns all keys that were ever changed.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.by_key.keys()
    }

    /// Returns the last change of `key` at or before `revision`.
    pub fn key_at(&self, key: &[u8], revision: Revision) -> Option<(Revision, &Event)> {
        let places = self.by_key.get(key)?;
        let count = places.partition_point(|(changed, _)| *changed <= revision);
        let (changed, index) = *places.get(count.checked_sub(1)?)?;
        Some((changed, self.get(changed)?.events.get(index as usize)?))
    }

    /// Whether the changes of some revisions are not fully known.
    pub fn has_unknown(&self) -> bool {
        self.has_unknown
    }

    /// Describes a change and its cause.
    pub fn describe(&self, revision: Revision, context: &Context) -> String {
        let Some(resolved) = self.get(revision) else { return format!("revision {revision}") };
        let events = List(&resolved.events);
        match resolved.cause {
            Cause::Operation(index) => {
                format!("revision {revision} {events} by {}", context.history.operations[index])
            }
            Cause::LeaseEnd(lease) => format!("revision {revision} {events} by the end of lease {lease:x}"),
            Cause::Several | Cause::Nothing => format!("revision {revision} {events}"),
        }
    }

    fn push(&mut self, resolved: Resolved) {
        self.has_unknown |= !resolved.known;
        self.changes.push(resolved);
    }

    /// Builds the index by key, after all causes are determined.
    fn index(&mut self) {
        for (revision, resolved) in (2..).zip(&self.changes) {
            for (index, event) in (0..).zip(&resolved.events) {
                self.by_key.entry(event.kv.key.clone()).or_default().push((revision, index));
            }
        }
    }
}

/// State of the replay.
struct Replay<'a> {
    context: &'a Context<'a>,
    report: &'a mut Report,
    model: Model,
    timeline: Timeline,
    /// `truth[revision - 2]` is the change committed at `revision`, if the ground truth was recorded.
    truth: Vec<Option<&'a Change>>,
    /// `claims[revision - 2]` is the index of the operation that was acknowledged as writing `revision`.
    claims: Vec<Option<u32>>,
    candidates: Candidates<'a>,
    /// Rejected writes; collected on first use, because most histories do not need them.
    refused: Option<Candidates<'a>>,
    matching: Matching,
    evidence: ObservedChanges,
    /// Indexed by operation. Set once an operation of unknown outcome has been identified as the cause of a change.
    placed: Vec<bool>,
}

/// Replays the history and reports each reply or change that differs from the model.
pub fn replay(context: &Context, report: &mut Report) -> Timeline {
    let revisions = usize::try_from(context.last - 1).unwrap_or(0);
    let truth = place_truth(context, revisions, report);
    let claims = place_claims(context, revisions, report);
    let evidence = if context.history.truth.is_some() {
        ObservedChanges::default()
    } else {
        ObservedChanges::collect(context, |revision| {
            usize::try_from(revision - 2).is_ok_and(|index| claims.get(index).is_some_and(Option::is_none))
        })
    };
    let mut replay = Replay {
        context,
        report,
        model: Model::new(),
        timeline: Timeline::default(),
        truth,
        claims,
        candidates: Candidates::unknown(context),
        refused: None,
        matching: Matching::default(),
        evidence,
        placed: vec![false; context.history.operations.len()],
    };
    let mut reply_queue = ReplyQueue::schedule(context, replay.report);
    reply_queue.check(1, &mut replay);
    for revision in 2..=context.last {
        replay.step(revision);
        reply_queue.check(revision, &mut replay);
    }
    replay.settle();
    let mut timeline = replay.timeline;
    timeline.index();
    timeline
}

fn place_truth<'a>(context: &Context<'a>, revisions: usize, report: &mut Report) -> Vec<Option<&'a Change>> {
    let mut places = vec![None; revisions];
    let mut next = 2;
    for change in context.history.truth.iter().flatten() {
        if change.revision != next {
            report.add(Rule::RevisionSequence, || {
                format!(
                    "committed changes go from revision {} to revision {}: {change}; each command that changes the \
                     store must create the next revision",
                    next - 1,
                    change.revision
                )
            });
        }
        let of_others = change.events.iter().any(|event| event.revision() != change.revision);
        if change.events.is_empty() || of_others {
            report.add(Rule::RevisionSequence, || {
                format!("a committed change is empty or contains events of another revision: {change}")
            });
        }
        next = change.revision.saturating_add(1);
        let place = usize::try_from(change.revision - 2).ok().and_then(|index| places.get_mut(index));
        if let Some(place) = place {
            place.get_or_insert(change);
        }
    }
    places
}

fn place_claims(context: &Context, revisions: usize, report: &mut Report) -> Vec<Option<u32>> {
    let mut places: Vec<Option<u32>> = vec![None; revisions];
    let operations = &context.history.operations;
    for (number, operation, reply) in context.answered() {
        let Some(revision) = claimed(reply) else { continue };
        let Some(place) = usize::try_from(revision - 2).ok().and_then(|index| places.get_mut(index)) else {
            // Beyond the last revision: reported by the real-time check.
            continue;
        };
        match place {
            None => *place = u32::try_from(number).ok(),
            Some(first) => report.add(Rule::RevisionClaimedTwice, || {
                format!(
                    "two acknowledged writes claim revision {revision}: {}; and {operation}",
                    operations[*first as usize]
                )
            }),
        }
    }
    places
}

impl<'a> Replay<'a> {
    fn step(&mut self, revision: Revision) {
        let index = self.timeline.changes.len();
        let truth = self.truth.get(index).copied().flatten();
        let claim = self.claims.get(index).copied().flatten();
        let resolved = match (claim, truth) {
            (Some(number), _) => self.step_claimed(number as usize, truth, revision),
            (None, Some(change)) => self.step_found(change, revision),
            (None, None) if self.context.history.truth.is_some() => unknown_change(),
            (None, None) => self.step_hole(revision),
        };
        self.timeline.push(resolved);
    }

    /// Applies `events` to the model and fills in their `prev_kv`.
    fn apply(&mut self, events: &mut [Event]) {
        for event in events.iter_mut() {
            event.prev_kv = self.model.get(&event.kv.key).cloned();
            self.model.apply(std::slice::from_ref(event));
        }
    }

    /// Resolves a revision that an acknowledged write accounts for.
    fn step_claimed(&mut self, number: usize, truth: Option<&Change>, revision: Revision) -> Resolved {
        let operation = &self.context.history.operations[number];
        let Some(reply) = operation.reply() else { return unknown_change() };
        if self.model.has_uncertain_keys() && self.resolve_uncertain(operation, reply) {
            return self.step_uncertain(number, operation, reply, revision);
        }
        let mut known = true;
        let mut events = match self.plan(operation, revision) {
            Ok(plan) => {
                if replies::differs(&operation.request, &plan.body, &reply.body) {
                    replies::report_difference(self, operation, &plan.body, revision);
                }
                plan.events
            }
            Err(refusal) => {
                self.report.add(Rule::WrongReply, || {
                    format!("a correct store rejects this request ({refusal}): {operation}")
                });
                known = false;
                Vec::new()
            }
        };
        if let Some(change) = truth {
            if known && !same_changes(&events, &change.events) {
                self.report_torn(operation, &events, change);
            }
            events = change.events.clone();
            known = true;
        }
        self.apply(&mut events);
        let at = truth.and_then(|change| change.at);
        Resolved { events, at, cause: Cause::Operation(number), known, prev_known: true }
    }

    fn plan(&self, operation: &Operation, revision: Revision) -> Result<Plan, Refusal> {
        self.model.plan(&operation.request, revision)
    }

    /// Resolves a committed change that no acknowledged write accounts for.
    fn step_found(&mut self, change: &'a Change, revision: Revision) -> Resolved {
        let found = self.candidates.explain(&change.events, |operation, number| {
            self.context.observed.floor(operation.invoked) < revision
                && change.at.is_none_or(|at| operation.invoked <= at)
                && !self.placed[number]
                && self.plan(operation, revision).is_ok_and(|plan| same_changes(&plan.events, &change.events))
        });
        let lease = self.lease_ended_by(&change.events, revision);
        let cause = match (found.len(), lease) {
            (0, Some(lease)) => Cause::LeaseEnd(lease),
            (0, None) => {
                self.report_unexplained(change, revision);
                Cause::Nothing
            }
            (_, Some(_)) => Cause::Several,
            (_, None) => {
                self.matching.add(revision, found);
                Cause::Several
            }
        };
        let mut events = change.events.clone();
        self.apply(&mut events);
        Resolved { events, at: change.at, cause, known: true, prev_known: true }
    }

    /// Returns the lease whose end causes exactly these changes.
    fn lease_ended_by(&self, events: &[Event], revision: Revision) -> Option<LeaseId> {
        let lease = self.model.get(&events.first()?.kv.key)?.lease;
        (lease != 0 && same_changes(&self.model.plan_lease_end(lease, revision), events)).then_some(lease)
    }

    /// Matches the still unexplained changes to operations of unknown outcome, using each operation at most once.
    fn settle(&mut self) {
        for (revision, candidates, operation) in self.matching.solve() {
            match operation {
                Some(number) => {
                    let place = usize::try_from(revision - 2)
                        .ok()
                        .and_then(|index| self.timeline.changes.get_mut(index));
                    if let Some(resolved) = place {
                        resolved.cause = Cause::Operation(number);
                    }
                }
                None => {
                    let context = self.context;
                    let timeline = &self.timeline;
                    self.report.add(Rule::UnexplainedChange, || {
                        format!(
                            "{} is explained only by operations with unknown outcome that also have to explain other \
                             changes: one of them took effect twice, for example {}",
                            timeline.describe(revision, context),
                            candidates
                                .first()
                                .map_or_else(String::new, |number| context.history.operations[*number as usize].to_string())
                        )
                    });
                }
            }
        }
    }

    fn report_torn(&mut self, operation: &Operation, expected: &[Event], change: &Change) {
        let partly = change.events.iter().any(|event| {
            expected.iter().any(|other| other.kind == event.kind && other.kv.key == event.kv.key)
        });
        if partly {
            self.report.add(Rule::TornChange, || {
                format!(
                    "an acknowledged write should have committed {}, but {change} was committed: {operation}",
                    List(expected)
                )
            });
        } else {
            self.report.add(Rule::LostWrite, || {
                format!(
                    "an acknowledged write is not in the committed changes; its revision has another change: \
                     {change}; write: {operation}"
                )
            });
        }
    }

    fn report_unexplained(&mut self, change: &Change, revision: Revision) {
        let context = self.context;
        let model = &self.model;
        let refused = self.refused.get_or_insert_with(|| Candidates::refused(context));
        let refused = refused.explain(&change.events, |operation, _| {
            model
                .plan(&operation.request, revision)
                .is_ok_and(|plan| same_changes(&plan.events, &change.events))
        });
        if let Some(number) = refused.first() {
            let operation = &context.history.operations[*number as usize];
            self.report.add(Rule::RefusedTookEffect, || {
                format!(
                    "a rejected operation took effect: {change} was committed, and only this explains it: {operation}"
                )
            });
            return;
        }
        self.report.add(Rule::UnexplainedChange, || {
            let before: Vec<String> = change
                .events
                .iter()
                .take(4)
                .map(|event| match model.get(&event.kv.key) {
                    Some(kv) => format!("previously {kv}"),
                    None => "previously absent".into(),
                })
                .collect();
            let first = change.events.first().and_then(|event| model.get(&event.kv.key));
            let leased = first.and_then(|kv| Some((kv.lease, model.keys_of(kv.lease)?)));
            let lease = leased.map_or_else(String::new, |(lease, keys)| {
                let keys: Vec<String> = keys.iter().take(6).map(|key| Text(key).to_string()).collect();
                format!(" (lease {lease:x} had {})", keys.join(" "))
            });
            format!(
                "unexplained change: {change} ({}); no acknowledged operation has this revision, no operation with \
                 unknown outcome causes this change, and it is not the end of a lease with all of its keys in \
                 order{lease}",
                before.join(", ")
            )
        });
    }
}

fn unknown_change() -> Resolved {
    Resolved { events: Vec::new(), at: None, cause: Cause::Nothing, known: false, prev_known: false }
}
