//! Tests the checkers with the histories of simulated clusters. A correct history must pass, also without ground truth.
//! After a corruption of any relevant detail, the checkers must report the rule that it breaks.

#![allow(clippy::print_stdout)] // Prints counts with `--nocapture`.

use bytes::Bytes;
use folkmoot_checkers::Rule::{self, *};
use folkmoot_checkers::history::*;
use folkmoot_checkers::{Counts, Settings, check};
use folkmoot_sim::plan::Profile;
use folkmoot_sim::run::history_of;
use folkmoot_sim::time::SEC;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

/// Number of simulated clusters for each test.
const SEEDS: u64 = 24;
/// Each mutation must be possible in at least this many of their histories.
const MUTATED_MIN: usize = 6;

/// Changes one detail of a history. Returns `None` if the history does not contain such a detail.
type Mutation = fn(&mut History, &mut ChaCha8Rng) -> Option<()>;

/// A mutation with its name, and the rules of which the checkers must report at least one.
type Fault = (&'static str, Mutation, &'static [Rule]);

/// Faults that the observations of clients usually reveal, even without ground truth.
const VISIBLE_FAULTS: &[Fault] = &[
    ("value in an answer", value_in_reply, &[WrongReply]),
    ("key left out of an answer", key_left_out, &[WrongReply]),
    ("count", count, &[WrongReply]),
    ("revision of a write", write_revision, &[RevisionClaimedTwice, LostWrite, TornChange]),
    ("stale revision of a read", stale_read, &[StaleRevision]),
    ("condition's outcome", succeeded, &[WrongReply, Recording]),
    ("applied write marked as refused", refused, &[RefusedTookEffect]),
    ("writes against real time", against_time, &[StaleRevision]),
    ("current read refused as compacted", false_compaction, &[WrongRefusal]),
    ("event left out", event_left_out, &[WatchGap, WatchTorn, WatchProgress]),
    ("event repeated", event_repeated, &[WatchDuplicate, WatchOrder]),
    ("events swapped", events_swapped, &[WatchOrder]),
    ("event's value", event_value, &[WatchWrongEvent]),
    ("event's previous key", event_prev, &[WatchPrevKv]),
    ("lease expired early", lease_gone, &[LeaseEarly]),
    ("lease renewed after its end", renewed_after_end, &[LeaseAfterEnd]),
    ("lock held with another token", lock_token, &[LockExclusion]),
    ("old fencing token accepted", fence_token, &[FenceOrder]),
];

/// Faults in the ground truth, or in relation to it.
const HIDDEN_FAULTS: &[Fault] = &[
    ("future revision in a reply", future, &[FutureRevision, LostWrite]),
    ("reply before the effect", early_reply, &[OutsideInterval]),
    ("change left out", change_left_out, &[RevisionSequence]),
    ("change repeated", change_repeated, &[RevisionSequence]),
    ("changes swapped", changes_swapped, &[RevisionSequence]),
    ("last write forgotten", last_forgotten, &[LostWrite]),
    ("part of a change forgotten", change_torn, &[TornChange, UnexplainedChange]),
    ("progress ahead", progress_ahead, &[WatchProgress]),
];

fn pick<T>(mut items: Vec<T>, rng: &mut ChaCha8Rng) -> Option<T> {
    if items.is_empty() { None } else { Some(items.swap_remove(rng.random_range(0..items.len()))) }
}

fn replies(history: &mut History) -> impl Iterator<Item = (&Request, Nanos, &mut Reply)> {
    history.operations.iter_mut().filter_map(|operation| match &mut operation.outcome {
        Outcome::Ok(reply) => Some((&operation.request, operation.invoked, reply)),
        _ => None,
    })
}

fn ranges(history: &mut History) -> Vec<&mut RangeReply> {
    let whole = |request: &Request| matches!(request, Request::Range(range) if !range.keys_only);
    replies(history)
        .filter_map(|(request, _, reply)| match &mut reply.body {
            ReplyBody::Range(response) if whole(request) && !response.kvs.is_empty() => Some(response),
            _ => None,
        })
        .collect()
}

fn value_in_reply(history: &mut History, rng: &mut ChaCha8Rng) -> Option<()> {
    let reply = pick(ranges(history), rng)?;
    let index = rng.random_range(0..reply.kvs.len());
    let kv = &mut reply.kvs[index];
    match rng.random_range(0..4) {
        0 => kv.value = Bytes::from_static(b"nobody wrote this"),
        1 => kv.version += 1,
        2 => kv.mod_revision -= 1,
        _ => kv.lease += 1,
    }
    Some(())
}

fn key_left_out(history: &mut History, rng: &mut ChaCha8Rng) -> Option<()> {
    let reply = pick(ranges(history), rng)?;
    let index = rng.random_range(0..reply.kvs.len());
    reply.kvs.remove(index);
    if !reply.more {
        reply.count -= 1;
    }
    Some(())
}

fn count(history: &mut History, rng: &mut ChaCha8Rng) -> Option<()> {
    pick(ranges(history), rng)?.count += 1;
    Some(())
}

fn writes(history: &History) -> Vec<usize> {
    let is_put = |operation: &Operation| {
        matches!(&operation.request, Request::Put(put) if !put.ignore_value) && operation.reply().is_some()
    };
    (0..history.operations.len()).filter(|index| is_put(&history.operations[*index])).collect()
}

fn write_revision(history: &mut History, rng: &mut ChaCha8Rng) -> Option<()> {
    let number = pick(writes(history), rng)?;
    let Outcome::Ok(reply) = &mut history.operations[number].outcome else { return None };
    reply.revision += if rng.random_bool(0.5) { 1 } else { -1 };
    Some(())
}

fn stale_read(history: &mut History, rng: &mut ChaCha8Rng) -> Option<()> {
    let seen: Vec<(Nanos, Revision)> = history
        .operations
        .iter()
        .filter_map(|operation| Some((operation.completed?, operation.reply()?.revision)))
        .collect();
    let floor = |at| seen.iter().filter(|(seen, _)| *seen < at).map(|(_, revision)| *revision).max();
    let reads = replies(history)
        .filter(|(request, ..)| matches!(request, Request::Range(range) if !range.serializable))
        .filter_map(|(_, invoked, reply)| Some((floor(invoked).filter(|floor| *floor > 1)?, reply)))
        .collect();
    let (floor, reply) = pick(reads, rng)?;
    reply.revision = floor - 1;
    Some(())
}

fn future(history: &mut History, rng: &mut ChaCha8Rng) -> Option<()> {
    let last = history.truth.as_ref()?.last()?.revision;
    pick(replies(history).collect(), rng)?.2.revision = last + 1;
    Some(())
}

fn change_left_out(history: &mut History, rng: &mut ChaCha8Rng) -> Option<()> {
    let truth = history.truth.as_mut()?;
    let index = rng.random_range(0..truth.len() - 1);
    truth.remove(index);
    Some(())
}

fn change_repeated(history: &mut History, rng: &mut ChaCha8Rng) -> Option<()> {
    let truth = history.truth.as_mut()?;
    let index = rng.random_range(0..truth.len());
    truth.insert(index, truth[index].clone());
    Some(())
}

fn changes_swapped(history: &mut History, rng: &mut ChaCha8Rng) -> Option<()> {
    let truth = history.truth.as_mut()?;
    let index = rng.random_range(1..truth.len());
    truth.swap(index - 1, index);
    Some(())
}

fn last_forgotten(history: &mut History, _: &mut ChaCha8Rng) -> Option<()> {
    let replies = writes(history).into_iter().filter_map(|number| history.operations[number].reply());
    let last = replies.map(|reply| reply.revision).max()?;
    history.truth.as_mut()?.retain(|change| change.revision < last);
    Some(())
}

fn early_reply(history: &mut History, rng: &mut ChaCha8Rng) -> Option<()> {
    let number = pick(writes(history), rng)?;
    let operation = &mut history.operations[number];
    operation.completed = Some(operation.invoked + 1);
    Some(())
}

fn false_compaction(history: &mut History, rng: &mut ChaCha8Rng) -> Option<()> {
    let is_current = |request: &Request| matches!(request, Request::Range(range) if range.revision == 0);
    let reads = history.operations.iter_mut().filter(|operation| is_current(&operation.request));
    let read: &mut Operation = pick(reads.collect(), rng)?;
    read.outcome = Outcome::Refused(Refusal::Compacted);
    Some(())
}

fn change_torn(history: &mut History, rng: &mut ChaCha8Rng) -> Option<()> {
    let many = history.truth.as_mut()?.iter_mut().filter(|change| change.events.len() > 1).collect();
    pick::<&mut Change>(many, rng)?.events.pop().map(|_| ())
}

fn succeeded(history: &mut History, rng: &mut ChaCha8Rng) -> Option<()> {
    let txns = replies(history)
        .filter_map(|(_, _, reply)| match &mut reply.body {
            ReplyBody::Txn(response) => Some(response),
            _ => None,
        })
        .collect();
    let response: &mut TxnReply = pick(txns, rng)?;
    response.succeeded = !response.succeeded;
    Some(())
}

fn refused(history: &mut History, rng: &mut ChaCha8Rng) -> Option<()> {
    let number = pick(writes(history), rng)?;
    history.operations[number].outcome = Outcome::Refused(Refusal::Other("overloaded".into()));
    Some(())
}

fn against_time(history: &mut History, rng: &mut ChaCha8Rng) -> Option<()> {
    let writes = writes(history);
    let a = pick(writes.clone(), rng)?;
    let b = pick(writes, rng)?;
    let revision = |number: usize| history.operations[number].reply().map(|reply| reply.revision);
    let (older, newer) = if revision(a) < revision(b) { (a, b) } else { (b, a) };
    let after = history.operations[newer].completed?;
    if older == newer {
        return None;
    }
    history.operations[older].invoked = after + 1;
    history.operations[older].completed = Some(after + 2);
    Some(())
}

/// Returns the messages that hold more than `least` events. Only considers watches that have `drained_to` set, and only
/// messages after the watch's last resume.
fn messages(history: &mut History, least: usize) -> Vec<&mut Vec<Event>> {
    let drained = history.watches.iter_mut().filter(|watch| watch.drained_to.is_some());
    drained
        .flat_map(|watch| {
            let resumed =
                watch.messages.iter().rposition(|message| matches!(message, WatchMessage::Resumed { .. }));
            watch.messages.iter_mut().skip(resumed.unwrap_or(0))
        })
        .filter_map(|message| match message {
            WatchMessage::Events { events, .. } if events.len() > least => Some(events),
            _ => None,
        })
        .collect()
}

fn event_left_out(history: &mut History, rng: &mut ChaCha8Rng) -> Option<()> {
    let events = pick(messages(history, 0), rng)?;
    let index = rng.random_range(0..events.len());
    events.remove(index);
    Some(())
}

fn event_repeated(history: &mut History, rng: &mut ChaCha8Rng) -> Option<()> {
    let events = pick(messages(history, 0), rng)?;
    let from = rng.random_range(0..events.len());
    let to = rng.random_range(0..=events.len());
    let event = events[from].clone();
    events.insert(to, event);
    Some(())
}

fn events_swapped(history: &mut History, rng: &mut ChaCha8Rng) -> Option<()> {
    let events = pick(messages(history, 1), rng)?;
    let index = rng.random_range(1..events.len());
    events.swap(index - 1, index);
    Some(())
}

fn event_value(history: &mut History, rng: &mut ChaCha8Rng) -> Option<()> {
    let events = pick(messages(history, 0), rng)?;
    let index = rng.random_range(0..events.len());
    let event = &mut events[index];
    match event.kind {
        EventKind::Put => event.kv.value = Bytes::from_static(b"nobody wrote this"),
        EventKind::Delete => event.kv.version = 1,
    }
    Some(())
}

fn event_prev(history: &mut History, rng: &mut ChaCha8Rng) -> Option<()> {
    let all = messages(history, 0);
    let prevs = all.into_iter().flatten().filter_map(|event| event.prev_kv.as_mut()).collect();
    let prev: &mut KeyValue = pick(prevs, rng)?;
    prev.value = Bytes::from_static(b"nobody wrote this");
    Some(())
}

fn progress_ahead(history: &mut History, rng: &mut ChaCha8Rng) -> Option<()> {
    let last = history.truth.as_ref()?.last()?.revision;
    let all = history.watches.iter_mut().flat_map(|watch| &mut watch.messages);
    let progress = all
        .filter_map(|message| match message {
            WatchMessage::Progress { revision, .. } => Some(revision),
            _ => None,
        })
        .collect();
    *pick::<&mut Revision>(progress, rng)? = last + 1;
    Some(())
}

fn lease_gone(history: &mut History, rng: &mut ChaCha8Rng) -> Option<()> {
    let revoked: Vec<LeaseId> = history
        .operations
        .iter()
        .filter_map(|operation| match operation.request {
            Request::LeaseRevoke { id } => Some(id),
            _ => None,
        })
        .collect();
    // Leases that were not revoked: id, time of the grant, and earliest possible end.
    let granted: Vec<(LeaseId, Nanos, Nanos)> = history
        .operations
        .iter()
        .filter_map(|operation| match operation.reply()?.body {
            ReplyBody::LeaseGrant { id, ttl } if !revoked.contains(&id) => {
                // The checkers may have to allow for a clock that runs twice as fast.
                Some((id, operation.completed?, operation.invoked + ttl as Nanos * SEC / 2))
            }
            _ => None,
        })
        .collect();
    let renewals = history
        .operations
        .iter_mut()
        .filter(|operation| {
            let Request::LeaseKeepAlive { id } = operation.request else { return false };
            granted.iter().any(|(lease, from, until)| {
                *lease == id && *from < operation.invoked && operation.completed.is_some_and(|by| by < *until)
            })
        })
        .filter_map(|operation| match &mut operation.outcome {
            Outcome::Ok(Reply { body: ReplyBody::LeaseKeepAlive { ttl }, .. }) => Some(ttl),
            _ => None,
        })
        .collect();
    *pick::<&mut i64>(renewals, rng)? = 0;
    Some(())
}

fn renewed_after_end(history: &mut History, rng: &mut ChaCha8Rng) -> Option<()> {
    let is_revocation = |operation: &&Operation| {
        matches!(operation.reply(), Some(Reply { body: ReplyBody::LeaseRevoke, .. }))
    };
    let revocation = pick(history.operations.iter().filter(is_revocation).collect(), rng)?;
    let Request::LeaseRevoke { id } = revocation.request else { return None };
    let revoked = revocation.completed?;
    let reply = Reply { revision: revocation.reply()?.revision, body: ReplyBody::LeaseKeepAlive { ttl: 2 } };

    let renewal = Operation {
        invoked: revoked + 1,
        completed: Some(revoked + 2),
        request: Request::LeaseKeepAlive { id },
        outcome: Outcome::Ok(reply),
        ..revocation.clone()
    };
    history.operations.push(renewal);
    Some(())
}

fn lock_token(history: &mut History, rng: &mut ChaCha8Rng) -> Option<()> {
    pick::<&mut LockHold>(history.holds.iter_mut().collect(), rng)?.token -= 1;
    Some(())
}

fn fence_token(history: &mut History, rng: &mut ChaCha8Rng) -> Option<()> {
    let accepted = pick(history.fence_uses.iter().filter(|used| used.accepted).collect(), rng)?;
    let stale = FenceUse { token: accepted.token - 1, ..accepted.clone() };
    history.fence_uses.push(stale);
    Some(())
}

fn correct_histories() -> impl Iterator<Item = (u64, History, Settings)> {
    (0..SEEDS).map(|seed| {
        let (history, settings) =
            history_of(seed, Profile::Quick).unwrap_or_else(|finding| panic!("seed {seed}: {finding:?}"));
        (seed, history, settings)
    })
}

#[test]
fn a_correct_history_passes_without_ground_truth() {
    let mut counts = Counts::default();
    for (seed, mut history, settings) in correct_histories() {
        history.truth = None;
        // Watches reveal most changes. Without them, the checkers must derive the effects of unknown outcomes.
        for watches in [history.watches.len(), 1, 0] {
            history.watches.truncate(watches);
            let report = check(&history, &settings);
            assert!(report.is_ok(), "seed {seed} with {watches} watches\n{report}");
            counts.add(&report.counts);
        }
    }
    println!("{counts:?}");
    assert!(counts.unknown_took_effect > 0 && counts.lease_ends > 0 && counts.holds > 0);
    assert!(counts.doubtful_revisions * 5 < counts.revisions);
}

#[test]
fn every_mutation_of_a_correct_history_is_reported() {
    let faults: Vec<&Fault> = VISIBLE_FAULTS.iter().chain(HIDDEN_FAULTS).collect();
    let mut mutated = vec![0; faults.len()];
    let mut found_without_truth = vec![0; faults.len()];
    let mut failures = Vec::new();

    for (seed, correct, settings) in correct_histories() {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        for (index, (name, mutation, rules)) in faults.iter().enumerate() {
            let mut history = correct.clone();
            if mutation(&mut history, &mut rng).is_none() || history == correct {
                continue;
            }
            mutated[index] += 1;
            let report = check(&history, &settings);
            if !rules.iter().any(|rule| report.has(*rule)) {
                failures.push(format!("seed {seed}: {name} is not reported as one of {rules:?}: {report}"));
            }
            if index < VISIBLE_FAULTS.len() {
                history.truth = None;
                found_without_truth[index] += usize::from(!check(&history, &settings).is_ok());
            }
        }
    }

    for (index, (name, ..)) in faults.iter().enumerate() {
        let counts =
            format!("{name}: mutated={} without_truth={}", mutated[index], found_without_truth[index]);
        println!("{counts}");
        let is_often_missed = index < VISIBLE_FAULTS.len() && found_without_truth[index] * 2 < mutated[index];
        if mutated[index] < MUTATED_MIN || is_often_missed {
            failures.push(counts);
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
