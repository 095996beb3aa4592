//! Tests the checkers by planting errors (mutations) in a recorded history.
//!
//! A mutation changes a finished history to look as if the store had a particular bug. It returns a description of the
//! change, or `None` if the history contains nothing that it can be applied to.

use bytes::Bytes;
use folkmoot_checkers::history as h;
use folkmoot_checkers::{LeaseSettings, Rule};
use rand::RngExt;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;

use super::{Evidence, calm};
use crate::load::TTL_SECONDS_MIN;

/// A kind of mutation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mutation {
    /// An acknowledged write was lost, and its revision was reused by another write.
    LostWrite,
    /// A linearizable read returns an earlier result.
    StaleRead,
    /// A linearizable read reports the current revision but returns stale data.
    StaleContent,
    /// A failed compare-and-swap reports success.
    WrongSwap,
    /// A watch omits an event.
    DropEvent,
    /// A watch delivers an event twice.
    DuplicateEvent,
    /// A watch delivers two messages in the wrong order.
    SwapEvents,
    /// Progress is announced before the events that it covers.
    EarlyProgress,
    /// A lease expires before its TTL.
    EarlyLease,
    /// A lease exists long after its TTL.
    LateLease,
    /// Two clients hold one lock.
    DoubleLock,
    /// A resource accepts an older fencing token than before.
    OldToken,
    /// One member reports a different hash.
    OtherHash,
}

impl Mutation {
    /// All kinds.
    pub const ALL: [Mutation; 13] = [
        Mutation::LostWrite,
        Mutation::StaleRead,
        Mutation::StaleContent,
        Mutation::WrongSwap,
        Mutation::DropEvent,
        Mutation::DuplicateEvent,
        Mutation::SwapEvents,
        Mutation::EarlyProgress,
        Mutation::EarlyLease,
        Mutation::LateLease,
        Mutation::DoubleLock,
        Mutation::OldToken,
        Mutation::OtherHash,
    ];

    /// Applies the mutation to the evidence.
    pub fn apply(
        self,
        evidence: &mut Evidence,
        leases: &LeaseSettings,
        rng: &mut ChaCha8Rng,
    ) -> Option<String> {
        let history = &mut evidence.history;
        match self {
            Mutation::LostWrite => lost_write(history, rng),
            Mutation::StaleRead => stale_read(history, rng, false),
            Mutation::StaleContent => stale_read(history, rng, true),
            Mutation::WrongSwap => wrong_swap(history, rng),
            Mutation::DropEvent => drop_event(history, rng),
            Mutation::DuplicateEvent => duplicate_event(history, rng),
            Mutation::SwapEvents => swap_events(history, rng),
            Mutation::EarlyProgress => early_progress(history, rng),
            Mutation::EarlyLease => early_lease(history, rng),
            Mutation::LateLease => late_lease(history, leases, rng),
            Mutation::DoubleLock => double_lock(history, rng),
            Mutation::OldToken => old_token(history),
            Mutation::OtherHash => other_hash(evidence),
        }
    }

    /// Returns the rules that the mutated history may break. The checkers must report at least one of them.
    pub fn breaks(self) -> &'static [Rule] {
        match self {
            Mutation::LostWrite => &[Rule::LostWrite, Rule::TornChange, Rule::RevisionClaimedTwice],
            Mutation::StaleRead => &[Rule::StaleRevision],
            Mutation::StaleContent => &[Rule::WrongReply],
            Mutation::WrongSwap => &[Rule::RevisionClaimedTwice, Rule::TornChange, Rule::WrongReply],
            Mutation::DropEvent => &[Rule::WatchGap, Rule::WatchTorn],
            Mutation::DuplicateEvent => &[Rule::WatchDuplicate],
            Mutation::SwapEvents => &[Rule::WatchOrder, Rule::WatchGap],
            Mutation::EarlyProgress => &[Rule::WatchProgress],
            Mutation::EarlyLease => &[Rule::LeaseEarly],
            Mutation::LateLease => &[Rule::LeaseLate],
            Mutation::DoubleLock => &[Rule::LockExclusion],
            Mutation::OldToken => &[Rule::FenceOrder],
            Mutation::OtherHash => &[Rule::StateHash],
        }
    }
}

fn pick<T: Copy>(all: &[T], rng: &mut ChaCha8Rng) -> Option<T> {
    all.choose(rng).copied()
}

/// Returns the indexes of the calls that match a condition.
fn operations(history: &h::History, which: impl Fn(&h::Operation) -> bool) -> Vec<usize> {
    (0..history.operations.len()).filter(|index| which(&history.operations[*index])).collect()
}

/// Changes the value of an acknowledged put. The committed value at that revision then no longer matches, as if the
/// store had lost the write and reused its revision.
fn lost_write(history: &mut h::History, rng: &mut ChaCha8Rng) -> Option<String> {
    let put = |operation: &h::Operation| {
        matches!(operation.request, h::Request::Put(h::PutRequest { lease: 0, .. }))
            && operation.reply().is_some()
    };
    let index = pick(&operations(history, put), rng)?;
    let operation = &mut history.operations[index];
    let h::Request::Put(put) = &mut operation.request else { return None };
    put.value = Bytes::from_static(b"lost");
    Some(format!("the store lost {operation}"))
}

/// Gives a read the result of an earlier identical read. That result was already outdated when the later read was sent.
/// With `content_only` the read keeps its revision.
fn stale_read(history: &mut h::History, rng: &mut ChaCha8Rng, content_only: bool) -> Option<String> {
    let reads = operations(history, |operation| {
        let current = |read: &h::RangeRequest| !read.serializable && read.revision == 0 && !read.count_only;
        matches!(&operation.request, h::Request::Range(read) if current(read)) && operation.reply().is_some()
    });
    let known_by = |at: h::Nanos| {
        let before = history.operations.iter().filter(|other| other.completed.is_some_and(|done| done < at));
        before.filter_map(|other| Some(other.reply()?.revision)).max().unwrap_or(0)
    };
    for _ in 0..1000 {
        let older = pick(&reads, rng)?;
        let newer = pick(&reads, rng)?;
        let old = &history.operations[older];
        let new = &history.operations[newer];
        let (Some(old_reply), Some(new_reply)) = (old.reply(), new.reply()) else { continue };
        if old.request != new.request
            || old_reply.body == new_reply.body
            || old_reply.revision >= known_by(new.invoked)
            || old_reply.revision >= new_reply.revision
        {
            continue;
        }
        let revision = if content_only { new_reply.revision } else { old_reply.revision };
        let reply = h::Reply { revision, body: old_reply.body.clone() };
        history.operations[newer].outcome = h::Outcome::Ok(reply);
        return Some(format!("stale: {}", history.operations[newer]));
    }
    None
}

fn wrong_swap(history: &mut h::History, rng: &mut ChaCha8Rng) -> Option<String> {
    let failed = operations(history, |operation| {
        let compares = matches!(&operation.request, h::Request::Txn(txn) if !txn.compare.is_empty());
        let body = operation.reply().map(|reply| &reply.body);
        compares && matches!(body, Some(h::ReplyBody::Txn(txn)) if !txn.succeeded)
    });
    let index = pick(&failed, rng)?;
    let h::Outcome::Ok(h::Reply { body: h::ReplyBody::Txn(txn), .. }) =
        &mut history.operations[index].outcome
    else {
        return None;
    };
    txn.succeeded = true;
    txn.responses = vec![h::OpReply::Put(h::PutReply::default())];
    Some(format!("failed, but reported as succeeded: {}", history.operations[index]))
}

/// Picks an event message between two other event messages. Returns the indexes of its watch and of the message.
fn events_of(history: &h::History, rng: &mut ChaCha8Rng) -> Option<(usize, usize)> {
    let is_events = |message: &h::WatchMessage| matches!(message, h::WatchMessage::Events { .. });
    let mut places = Vec::new();
    for (watch, record) in history.watches.iter().enumerate() {
        let threes = record.messages.windows(3).enumerate();
        let middles = threes.filter(|(_, three)| three.iter().all(is_events)).map(|(first, _)| first + 1);
        places.extend(middles.map(|message| (watch, message)));
    }
    pick(&places, rng)
}

fn events_at(history: &mut h::History, (watch, message): (usize, usize)) -> Option<&mut Vec<h::Event>> {
    match &mut history.watches[watch].messages[message] {
        h::WatchMessage::Events { events, .. } => Some(events),
        _ => None,
    }
}

fn drop_event(history: &mut h::History, rng: &mut ChaCha8Rng) -> Option<String> {
    let place = events_of(history, rng)?;
    let events = events_at(history, place)?;
    let event = events.remove(rng.random_range(0..events.len()));
    Some(format!("watch {} did not receive {event:?}", place.0))
}

fn duplicate_event(history: &mut h::History, rng: &mut ChaCha8Rng) -> Option<String> {
    let place = events_of(history, rng)?;
    let events = events_at(history, place)?;
    let index = rng.random_range(0..events.len());
    let event = events[index].clone();
    events.insert(index, event.clone());
    Some(format!("watch {} received {event:?} twice", place.0))
}

fn swap_events(history: &mut h::History, rng: &mut ChaCha8Rng) -> Option<String> {
    let (watch, message) = events_of(history, rng)?;
    history.watches[watch].messages.swap(message, message + 1);
    Some(format!("watch {watch} received message {} too early", message + 1))
}

fn early_progress(history: &mut h::History, rng: &mut ChaCha8Rng) -> Option<String> {
    let place = events_of(history, rng)?;
    let revision = events_at(history, place)?.last()?.revision();
    let messages = &mut history.watches[place.0].messages;
    let at = messages[place.1].at();
    messages.insert(place.1, h::WatchMessage::Progress { at, revision });
    Some(format!("watch {} received progress at revision {revision} before its events", place.0))
}

/// Adds a TTL query that finds a lease gone one nanosecond after its grant.
fn early_lease(history: &mut h::History, rng: &mut ChaCha8Rng) -> Option<String> {
    let granted = operations(history, |operation| {
        matches!(operation.request, h::Request::LeaseGrant { .. }) && operation.reply().is_some()
    });
    let grant = history.operations[pick(&granted, rng)?].clone();
    let h::Request::LeaseGrant { id, .. } = grant.request else { return None };
    let requested = grant.completed? + 1;
    add_time_to_live(history, &grant, requested, (-1, 0))?;
    Some(format!("lease {id:x} was gone one nanosecond after it was granted"))
}

/// Adds a TTL query that finds a lease still alive at the end of the fault-free (calm) period, when it should have
/// expired.
fn late_lease(history: &mut h::History, leases: &LeaseSettings, rng: &mut ChaCha8Rng) -> Option<String> {
    let grant = pick(&calm::abandoned(history, leases), rng)?.clone();
    let requested = leases.live.last()?.to;
    add_time_to_live(history, &grant, requested, (1, TTL_SECONDS_MIN))?;
    Some(format!("lease still exists at the end of the calm period: {grant}"))
}

/// Adds a TTL query with an invented answer.
fn add_time_to_live(
    history: &mut h::History,
    grant: &h::Operation,
    requested: h::Nanos,
    (ttl, granted_ttl): (i64, i64),
) -> Option<()> {
    let h::Reply { revision, body: h::ReplyBody::LeaseGrant { id, .. } } = *grant.reply()? else {
        return None;
    };
    let body = h::ReplyBody::LeaseTimeToLive { ttl, granted_ttl, keys: Vec::new() };
    history.operations.push(h::Operation {
        invoked: requested,
        completed: Some(requested + 1),
        request: h::Request::LeaseTimeToLive { id, keys: false },
        outcome: h::Outcome::Ok(h::Reply { revision, body }),
        ..grant.clone()
    });
    Some(())
}

fn double_lock(history: &mut h::History, rng: &mut ChaCha8Rng) -> Option<String> {
    let hold = history.holds.choose(rng)?.clone();
    let second = h::LockHold { client: hold.client + 1000, token: hold.token + 1, ..hold };
    let text = format!("client {} holds the lock of client {}", second.client, hold.client);
    history.holds.push(second);
    Some(text)
}

fn old_token(history: &mut h::History) -> Option<String> {
    let resource = history.fence_uses.first()?.resource.clone();
    let older = history.fence_uses.first()?.clone();
    let newer = history.fence_uses.iter().rev().find(|used| used.resource == resource && used.accepted)?;
    if newer.token <= older.token {
        return None;
    }
    let again = h::FenceUse { at: newer.at + 1, accepted: true, ..older };
    let text = format!("the resource accepted token {} after token {}", again.token, newer.token);
    history.fence_uses.push(again);
    Some(text)
}

fn other_hash(evidence: &mut Evidence) -> Option<String> {
    let (member, _) = *evidence.hashes.last()?;
    evidence.hashes.last_mut()?.1 ^= 1;
    Some(format!("member {member:x} has another hash"))
}
