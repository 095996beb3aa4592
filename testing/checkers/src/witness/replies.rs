//! Compares each reply with what the reference model returns at the reply's revision.

use bytes::Bytes;

use super::Replay;
use super::candidates::depends_on;
use crate::context::{Context, branch_of, claimed};
use crate::display::Text;
use crate::history::{
    KeyRange, KeyValue, LeaseId, OpReply, OpRequest, Operation, RangeReply, RangeRequest, Reply, ReplyBody,
    Request, Revision,
};
use crate::{Report, Rule};

/// Queue of replies that are checked when the replay reaches their revision. It holds operations that changed nothing,
/// and historical reads.
pub struct ReplyQueue {
    /// Ordered by descending revision, so that the next one is at the end.
    todo: Vec<(Revision, u32, Part)>,
}

/// Part of a reply to check.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    /// Everything except reads at an old revision.
    Whole,
    /// A range request at an old revision.
    Past,
    /// A range at an old revision inside a transaction, with its index.
    PastIn(u16),
}

impl ReplyQueue {
    /// Determines the revision at which each reply is checked.
    pub fn schedule(context: &Context, report: &mut Report) -> Self {
        let mut todo = Vec::new();
        for (number, operation, reply) in context.answered() {
            let Ok(number) = u32::try_from(number) else { break };
            if reply.revision < 1 || reply.revision > context.last {
                // Reported by the real-time check.
                continue;
            }
            let mut past = |range: &RangeRequest, part: Part| {
                if range.revision > reply.revision {
                    report.add(Rule::FutureRevision, || {
                        format!("a read at a future revision was answered: {operation}")
                    });
                } else if range.revision > 0 {
                    todo.push((range.revision, number, part));
                }
                range.revision > 0
            };
            match (&operation.request, &reply.body) {
                (Request::Range(range), _) if past(range, Part::Past) => continue,
                (Request::Txn(txn), ReplyBody::Txn(response)) => {
                    for (place, op) in (0..).zip(branch_of(txn, response)) {
                        if let OpRequest::Range(range) = op {
                            past(range, Part::PastIn(place));
                        }
                    }
                }
                (Request::LeaseKeepAlive { .. } | Request::LeaseTimeToLive { .. }, _)
                | (Request::Compact { .. } | Request::LeaseGrant { .. }, _) => continue,
                _ => {}
            }
            if claimed(reply).is_none() {
                todo.push((reply.revision, number, Part::Whole));
            }
        }
        todo.sort_unstable_by(|a, b| b.cmp(a));
        Self { todo }
    }

    /// Checks the replies that are due at `revision`, which was just applied.
    pub fn check(&mut self, revision: Revision, replay: &mut Replay) {
        while let Some((_, number, part)) = self.todo.pop_if(|(due, ..)| *due <= revision) {
            let operation = &replay.context.history.operations[number as usize];
            let Some(reply) = operation.reply() else { continue };
            match (part, &operation.request, &reply.body) {
                (Part::Past, Request::Range(range), ReplyBody::Range(response)) => {
                    past(replay, operation, range, response, revision);
                }
                (Part::PastIn(place), Request::Txn(txn), ReplyBody::Txn(response)) => {
                    let op = branch_of(txn, response).get(usize::from(place));
                    if let (Some(OpRequest::Range(range)), Some(OpReply::Range(response))) =
                        (op, response.responses.get(usize::from(place)))
                    {
                        past(replay, operation, range, response, revision);
                    }
                }
                (_, Request::LeaseRevoke { id }, _) => revoked(replay, operation, *id, revision),
                _ => whole(replay, operation, reply, revision),
            }
        }
    }
}

fn whole(replay: &mut Replay, operation: &Operation, reply: &Reply, revision: Revision) {
    if replay.model.has_uncertain_keys() && replay.resolve_uncertain(operation, reply) {
        return;
    }
    match replay.model.plan(&operation.request, revision + 1) {
        Ok(plan) => {
            if differs(&operation.request, &plan.body, &reply.body) {
                report_difference(replay, operation, &plan.body, revision);
            }
        }
        Err(refusal) => replay.report.add(Rule::WrongReply, || {
            format!("a correct store rejects this request ({refusal}): {operation}")
        }),
    }
}

fn past(
    replay: &mut Replay,
    operation: &Operation,
    request: &RangeRequest,
    reply: &RangeReply,
    revision: Revision,
) {
    if replay.model.has_uncertain_keys() && replay.resolve_uncertain_range(request, reply) {
        return;
    }
    let expected = replay.model.read(request);
    if expected != *reply {
        report_difference(replay, operation, &ReplyBody::Range(expected), revision);
    }
}

fn revoked(replay: &mut Replay, operation: &Operation, lease: LeaseId, revision: Revision) {
    let Some(keys) = replay.model.keys_of(lease) else { return };
    if replay.model.has_uncertain_keys() || !granted_once(replay.context, lease) {
        return;
    }
    replay.report.add(Rule::WrongReply, || {
        let keys: Vec<String> = keys.iter().take(6).map(|key| Text(key).to_string()).collect();
        format!(
            "a lease was revoked, but at the response's revision {revision} it still has the keys {}: {operation}",
            keys.join(" ")
        )
    });
}

/// Whether at most one grant requested or returned this lease id. A reused id can have keys again after the first lease
/// has ended.
fn granted_once(context: &Context, lease: LeaseId) -> bool {
    let grants =
        context.operations().filter(|(_, operation)| match (&operation.request, operation.reply()) {
            (Request::LeaseGrant { .. }, Some(Reply { body: ReplyBody::LeaseGrant { id, .. }, .. })) => {
                *id == lease
            }
            (Request::LeaseGrant { id, .. }, _) => *id == lease,
            _ => false,
        });
    grants.take(2).count() < 2
}

/// Whether two replies differ. Reads at an old revision inside a transaction are ignored, because they are checked
/// separately.
pub fn differs(request: &Request, expected: &ReplyBody, actual: &ReplyBody) -> bool {
    let (Request::Txn(txn), ReplyBody::Txn(expected), ReplyBody::Txn(actual)) = (request, expected, actual)
    else {
        return expected != actual;
    };
    if expected.succeeded != actual.succeeded || expected.responses.len() != actual.responses.len() {
        return true;
    }
    let replies = expected.responses.iter().zip(&actual.responses);
    branch_of(txn, actual).iter().zip(replies).any(|(op, (expected, actual))| {
        !matches!(op, OpRequest::Range(range) if range.revision > 0) && expected != actual
    })
}

/// Reports a reply that differs from the model. The report includes the latest change to the first mismatching key.
pub fn report_difference(
    replay: &mut Replay,
    operation: &Operation,
    expected: &ReplyBody,
    revision: Revision,
) {
    let context = replay.context;
    let timeline = &replay.timeline;
    replay.report.add(Rule::WrongReply, || {
        let actual = operation.reply().map(|reply| &reply.body);
        let key = first_difference(expected, actual)
            .or_else(|| depends_on(&operation.request).into_iter().map(|range| range.start().clone()).next());
        let history = key.and_then(|key| {
            // Search linearly: the index by key is only built after the replay.
            let changed = (2..=revision).rev().find(|revision| {
                timeline
                    .get(*revision)
                    .is_some_and(|resolved| resolved.events.iter().any(|event| event.kv.key == key))
            });
            Some(format!("; the last change of {} is {}", Text(&key), timeline.describe(changed?, context)))
        });
        format!(
            "wrong response at revision {revision}. Expected: {expected}. Got: {operation}{}",
            history.unwrap_or_default()
        )
    });
}

fn first_difference(expected: &ReplyBody, actual: Option<&ReplyBody>) -> Option<Bytes> {
    let expected = kvs_of(expected);
    let actual = kvs_of(actual?);
    let differing = expected.iter().find(|kv| !actual.contains(kv));
    differing.or_else(|| actual.iter().find(|kv| !expected.contains(kv))).map(|kv| kv.key.clone())
}

/// Returns all keys in a reply.
pub fn kvs_of(body: &ReplyBody) -> Vec<&KeyValue> {
    fn of_put(put: &crate::history::PutReply) -> Vec<&KeyValue> {
        put.prev_kv.iter().collect()
    }
    match body {
        ReplyBody::Put(put) => of_put(put),
        ReplyBody::Delete(delete) => delete.prev_kvs.iter().collect(),
        ReplyBody::Range(range) => range.kvs.iter().collect(),
        ReplyBody::Txn(txn) => txn
            .responses
            .iter()
            .flat_map(|response| match response {
                OpReply::Put(put) => of_put(put),
                OpReply::Delete(delete) => delete.prev_kvs.iter().collect(),
                OpReply::Range(range) => range.kvs.iter().collect(),
            })
            .collect(),
        _ => Vec::new(),
    }
}

impl Replay<'_> {
    /// Uses a reply to learn the state of uncertain keys, which are keys that an unobserved write may have changed.
    /// Returns true if the reply still depends on uncertain keys and therefore cannot be checked.
    pub(super) fn resolve_uncertain(&mut self, operation: &Operation, reply: &Reply) -> bool {
        match (&operation.request, &reply.body) {
            (Request::Range(range), ReplyBody::Range(response)) => {
                return self.resolve_uncertain_range(range, response);
            }
            (Request::Put(put), ReplyBody::Put(response)) if put.prev_kv => {
                self.learn(&KeyRange::One(put.key.clone()), response.prev_kv.as_slice());
            }
            (Request::Delete(delete), ReplyBody::Delete(response)) if delete.prev_kv => {
                self.learn(&delete.range, &response.prev_kvs);
            }
            _ => {}
        }
        depends_on(&operation.request).iter().any(|range| self.model.uncertain_keys(range).next().is_some())
    }

    /// Like [`Self::resolve_uncertain`], for one range.
    pub(super) fn resolve_uncertain_range(&mut self, request: &RangeRequest, reply: &RangeReply) -> bool {
        if !request.keys_only && !request.count_only {
            if reply.more {
                for kv in &reply.kvs {
                    self.learn(&KeyRange::One(kv.key.clone()), std::slice::from_ref(kv));
                }
            } else {
                self.learn(&request.range, &reply.kvs);
            }
        }
        self.model.uncertain_keys(&request.range).next().is_some()
    }

    /// Resolves the uncertain keys in `range` from `kvs`, which must list every key that exists in the range.
    fn learn(&mut self, range: &KeyRange, kvs: &[KeyValue]) {
        let uncertain_keys: Vec<Bytes> = self.model.uncertain_keys(range).cloned().collect();
        for key in uncertain_keys {
            self.model.set(&key, kvs.iter().find(|kv| kv.key == key).cloned());
        }
    }
}
