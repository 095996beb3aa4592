//! A client's copy of the head of a queue, which decides the next message to claim. Performs no I/O.
//!
//! The copy begins with one read, and follows the changes after it. It may lag, because the conditions of a claim decide
//! who gets a message. But it never lends a message twice, nor before it has seen this client's last claim of it: the
//! receivers share a lease, and so couldn't tell their claims apart.

use std::collections::{BTreeSet, HashMap, HashSet};

use bytes::Bytes;

use super::layout::{Attempts, QueueKeys};
use crate::kv::{Event, EventKind, GetResponse, KeyValue};

/// A copy that has grown by this much since its read is dropped. The next read fetches only the oldest messages.
const GROWTH_BYTES_MAX: usize = 8 << 20;
/// The memory of an entry, without its texts.
const ENTRY_BYTES: usize = 256;

/// A message, as the copy knows it.
#[derive(Clone, Debug)]
pub(super) struct Candidate {
    pub id: Bytes,
    /// Revision of its arrival, or of its last attempt.
    position: i64,
    pub attempts: Attempts,
    /// Revision of `attempts`; 0 for a new message.
    pub attempts_revision: i64,
    /// Revision at which the copy has last learned something about it.
    seen: i64,
}

impl Candidate {
    fn new(id: Bytes, item: &KeyValue, seen: i64) -> Self {
        Self { id, position: item.mod_revision, attempts: Attempts::default(), attempts_revision: 0, seen }
    }

    fn attempted(id: Bytes, record: &KeyValue, seen: i64) -> Self {
        let revision = record.mod_revision;
        Self { id, position: revision, attempts: Attempts::parse(record), attempts_revision: revision, seen }
    }

    fn bytes(&self) -> usize {
        let texts = [&self.attempts.error, &self.attempts.receiver];
        ENTRY_BYTES + self.id.len() + texts.into_iter().flatten().map(String::len).sum::<usize>()
    }
}

/// The keys of a queue at one revision.
pub(super) struct Snapshot {
    pub claims: GetResponse,
    /// All keys of attempts, without their values.
    pub attempted: GetResponse,
    /// The oldest messages, without their values.
    pub oldest: GetResponse,
    /// The attempts that are due soonest.
    pub soonest: GetResponse,
}

/// The next step of a receiver.
#[derive(Debug)]
pub(super) enum Next {
    /// Claim this message, and report the outcome to [`Head::settle`].
    Claim(Candidate),
    /// The copy can't tell, until the queue is read again.
    Read,
    /// Wait for a change, or until a failed message is due.
    Wait { due_ms: Option<i64> },
}

/// What a receiver has done with a message that it has borrowed.
#[derive(Clone, Copy, Debug)]
pub(super) enum Outcome {
    /// It was cancelled, or has met an error.
    Unused,
    Claimed {
        revision: i64,
    },
    /// Another receiver was faster, or the message is gone.
    Missed,
    /// The message fits into no request.
    Skipped,
}

/// Ids in the order of a revision or a time.
type Sorted = BTreeSet<(i64, Bytes)>;

/// The part of the copy that a read replaces.
#[derive(Debug, Default)]
struct Window {
    messages: HashMap<Bytes, Candidate>,
    claimed: HashSet<Bytes>,
    /// The free messages without an attempt, by position.
    new: Sorted,
    /// The free failed messages that are due, by position.
    due: Sorted,
    /// The other free failed messages, by the time at which they are due.
    delayed: Sorted,
    /// The position after which new messages were left unread.
    unread_after: Option<i64>,
    /// The earliest time at which a failed message that was left unread is due.
    unread_due_ms: Option<i64>,
    bytes: usize,
    bytes_max: usize,
    /// Whether a missed message was dropped, in the expectation that a change explains the miss.
    has_missed: bool,
}

impl Window {
    fn withhold(&mut self, id: &Bytes) {
        let Some(message) = self.messages.get(id) else { return };
        let by_position = (message.position, id.clone());
        self.new.remove(&by_position);
        self.due.remove(&by_position);
        self.delayed.remove(&(message.attempts.due_ms, id.clone()));
    }

    /// Lists a message as free, unless it has a claim. Returns whether it is listed.
    fn offer(&mut self, id: &Bytes) -> bool {
        let Some(message) = self.messages.get(id).filter(|_| !self.claimed.contains(id)) else {
            return false;
        };
        match message.attempts_revision {
            0 => self.new.insert((message.position, id.clone())),
            _ => self.delayed.insert((message.attempts.due_ms, id.clone())),
        };
        true
    }

    fn insert(&mut self, message: Candidate) {
        self.remove(&message.id);
        self.bytes += message.bytes();
        self.messages.insert(message.id.clone(), message);
    }

    fn remove(&mut self, id: &Bytes) {
        self.withhold(id);
        self.bytes -= self.messages.remove(id).map_or(0, |message| message.bytes());
    }

    fn set_claimed(&mut self, id: &Bytes, is_claimed: bool) {
        self.withhold(id);
        if is_claimed && self.claimed.insert(id.clone()) {
            self.bytes += ENTRY_BYTES + id.len();
        } else if !is_claimed && self.claimed.remove(id) {
            self.bytes -= ENTRY_BYTES + id.len();
        }
    }

    /// Applies one change, and returns the id of its message. `deleted` has the messages that the same revision deletes.
    fn apply(&mut self, keys: &QueueKeys, event: &Event, deleted: &HashSet<Bytes>) -> Change {
        let kv = &event.kv;
        let is_put = event.kind == EventKind::Put;
        if let Some(id) = keys.items.owned_id(kv) {
            let is_attempted = self.messages.get(&id).is_some_and(|message| message.attempts_revision != 0);
            match is_put {
                // A message that is written again moves to the end of the queue.
                true if !event.is_create() => return Change::Unclear,
                // Attempts can outlive their message. The next receiver deletes them.
                _ if is_attempted => {}
                true if self.unread_after.is_some() => {}
                true => self.insert(Candidate::new(id.clone(), kv, kv.mod_revision)),
                false => self.remove(&id),
            }
            return Change::Of(id);
        }

        if let Some(id) = keys.attempts.owned_id(kv) {
            match is_put {
                true => self.insert(Candidate::attempted(id.clone(), kv, kv.mod_revision)),
                false if deleted.contains(&id) => self.remove(&id),
                // An operator's retry returns the message to the position of its arrival.
                false => return Change::Unclear,
            }
            return Change::Of(id);
        }

        let Some(id) = keys.claims.owned_id(kv) else { return Change::Unrelated };
        self.set_claimed(&id, is_put);
        let is_known = self.messages.contains_key(&id) || deleted.contains(&id);
        if is_put || is_known || self.unread_due_ms.is_some() { Change::Of(id) } else { Change::Unclear }
    }

    fn next(&mut self, now_ms: i64) -> Next {
        while self.delayed.first().is_some_and(|(due_ms, _)| *due_ms <= now_ms) {
            let Some((_, id)) = self.delayed.pop_first() else { break };
            self.due.insert((self.messages[&id].position, id));
        }

        let first = self.new.first().into_iter().chain(self.due.first()).min();
        let may_miss_new =
            self.unread_after.is_some_and(|last| first.is_none_or(|(position, _)| *position > last));
        let may_miss_failed =
            self.due.is_empty() && self.unread_due_ms.is_some_and(|due_ms| due_ms <= now_ms);
        if may_miss_new || may_miss_failed {
            return Next::Read;
        }

        let Some((_, id)) = first.cloned() else {
            let soonest = self.delayed.first().map(|(due_ms, _)| *due_ms);
            return Next::Wait { due_ms: soonest.into_iter().chain(self.unread_due_ms).min() };
        };
        self.withhold(&id);
        let message = self.messages[&id].clone();
        Next::Claim(Candidate { attempts: message.attempts.clone().without_claim(), ..message })
    }
}

/// The effect of one event on a [`Window`].
enum Change {
    Of(Bytes),
    Unrelated,
    /// Only a read can tell.
    Unclear,
}

/// The oldest messages of a queue, and those that this client's receivers have borrowed.
#[derive(Debug, Default)]
pub(super) struct Head {
    /// `None` while a read is needed.
    window: Option<Window>,
    revision: i64,
    /// The messages that no further receiver may get: borrowed, unconfirmed and skipped ones.
    lent: HashSet<Bytes>,
    /// This client's claims that the copy has not seen yet, by revision.
    unconfirmed: Sorted,
    skipped: HashSet<Bytes>,
    has_news: bool,
}

impl Head {
    /// Returns whether the copy follows the changes, and so needs no read.
    pub fn is_current(&self) -> bool {
        self.window.is_some()
    }

    /// Returns the number of messages that a read may find free, although no receiver can get them.
    pub fn lent(&self) -> usize {
        self.lent.len()
    }

    /// Returns whether a waiting receiver has had a reason to ask again, since the last call.
    pub fn take_news(&mut self) -> bool {
        std::mem::take(&mut self.has_news)
    }

    /// Drops the copy, so that the next receiver asks for a read.
    pub fn forget(&mut self) {
        self.window = None;
        self.has_news = true;
    }

    /// Drops the copy if it has no free message, but has dropped a missed one. Another client's writes can make a claim
    /// fail and leave the message free.
    pub fn forget_if_doubtful(&mut self) {
        let is_doubtful =
            |window: &Window| window.has_missed && window.new.is_empty() && window.due.is_empty();
        if self.window.as_ref().is_some_and(is_doubtful) {
            self.forget();
        }
    }

    /// Replaces the copy with the result of a read.
    pub fn replace(&mut self, keys: &QueueKeys, snapshot: &Snapshot) {
        let Snapshot { claims, attempted, oldest, soonest } = snapshot;
        let revision = claims.header.revision;
        let mut window = Window::default();
        for id in claims.kvs.iter().filter_map(|kv| keys.claims.owned_id(kv)) {
            window.set_claimed(&id, true);
        }

        let attempted: HashSet<_> = attempted.kvs.iter().map(|kv| keys.attempts.id(kv)).collect();
        for kv in &oldest.kvs {
            if let Some(id) = keys.items.owned_id(kv).filter(|id| !attempted.contains(id)) {
                window.insert(Candidate::new(id, kv, revision));
            }
        }
        for kv in &soonest.kvs {
            if let Some(id) = keys.attempts.owned_id(kv) {
                window.insert(Candidate::attempted(id, kv, revision));
            }
        }

        window.unread_after = oldest.kvs.last().filter(|_| oldest.more).map(|kv| kv.mod_revision);
        // The latest of the times, because a damaged record can be out of order.
        let last_due_ms = window.messages.values().map(|message| message.attempts.due_ms).max();
        window.unread_due_ms = last_due_ms.filter(|_| soonest.more);
        window.bytes_max = window.bytes + GROWTH_BYTES_MAX;

        let ids: Vec<_> = window.messages.keys().cloned().collect();
        self.window = Some(window);
        self.has_news = true;
        self.advance(revision);
        ids.iter().for_each(|id| self.offer(id));
    }

    /// Applies the changes of one revision.
    pub fn apply(&mut self, keys: &QueueKeys, revision: i64, events: &[Event]) {
        let Some(window) = &mut self.window else { return };
        let deletions = events.iter().filter(|event| event.kind == EventKind::Delete);
        let deleted: HashSet<_> = deletions.filter_map(|event| keys.items.owned_id(&event.kv)).collect();

        let mut changed = Vec::new();
        for event in events {
            match window.apply(keys, event, &deleted) {
                Change::Of(id) => changed.push(id),
                Change::Unrelated => {}
                Change::Unclear => return self.forget(),
            }
        }
        if window.bytes > window.bytes_max {
            return self.forget();
        }

        for id in &changed {
            if let Some(message) = window.messages.get_mut(id) {
                message.seen = revision;
            }
        }
        for id in deleted.iter().filter(|id| self.skipped.remove(*id)) {
            self.lent.remove(id);
        }
        self.advance(revision);
        changed.iter().for_each(|id| self.offer(id));
    }

    /// Lends the oldest message that is due and free.
    pub fn next(&mut self, now_ms: i64) -> Next {
        let next = self.window.as_mut().map_or(Next::Read, |window| window.next(now_ms));
        match &next {
            Next::Claim(message) => {
                self.lent.insert(message.id.clone());
            }
            Next::Read => self.window = None,
            Next::Wait { .. } => {}
        }
        next
    }

    /// Takes a lent message back.
    pub fn settle(&mut self, message: &Candidate, outcome: Outcome) {
        let id = &message.id;
        match outcome {
            Outcome::Claimed { revision } if revision > self.revision => {
                self.unconfirmed.insert((revision, id.clone()));
                return;
            }
            Outcome::Skipped => {
                self.skipped.insert(id.clone());
                return;
            }
            // The change that explains the miss is still on its way, and brings the message back if it still exists.
            Outcome::Missed => {
                if let Some(window) = &mut self.window
                    && window.messages.get(id).is_some_and(|known| known.seen == message.seen)
                {
                    window.remove(id);
                    window.has_missed = true;
                }
            }
            Outcome::Claimed { .. } | Outcome::Unused => {}
        }
        self.lent.remove(id);
        self.offer(id);
    }

    fn advance(&mut self, revision: i64) {
        self.revision = revision;
        while self.unconfirmed.first().is_some_and(|(claimed, _)| *claimed <= revision) {
            let Some((_, id)) = self.unconfirmed.pop_first() else { break };
            self.lent.remove(&id);
            self.offer(&id);
        }
    }

    fn offer(&mut self, id: &Bytes) {
        if let Some(window) = self.window.as_mut().filter(|_| !self.lent.contains(id)) {
            // A message that was due is sorted in again.
            window.withhold(id);
            self.has_news |= window.offer(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn empty_head(keys: &QueueKeys) -> Head {
        let none = GetResponse::default;
        let mut head = Head::default();
        head.replace(keys, &Snapshot { claims: none(), attempted: none(), oldest: none(), soonest: none() });
        head
    }

    fn create(head: &mut Head, keys: &QueueKeys, key: Bytes, revision: i64) {
        let kv = KeyValue {
            key,
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            ..KeyValue::default()
        };
        head.apply(keys, revision, &[Event { kind: EventKind::Put, kv, prev: None }]);
    }

    #[test]
    fn q_10_the_copy_of_a_growing_queue_is_dropped_at_its_limit() {
        let keys = QueueKeys::of("q").unwrap();
        let mut head = empty_head(&keys);

        for revision in 1..=(GROWTH_BYTES_MAX / ENTRY_BYTES) as i64 {
            create(&mut head, &keys, keys.items.key(&revision.to_be_bytes()), revision);
        }

        assert!(matches!(head.next(0), Next::Read));
    }

    #[test]
    fn q_1_a_read_that_predates_an_own_claim_does_not_lend_its_message_again() {
        let keys = QueueKeys::of("q").unwrap();
        let mut head = empty_head(&keys);
        create(&mut head, &keys, keys.items.key(b"a"), 2);
        let Next::Claim(message) = head.next(0) else { panic!("the message is free") };
        head.settle(&message, Outcome::Claimed { revision: 3 });

        let none = GetResponse::default;
        let item = KeyValue { key: keys.items.key(b"a"), mod_revision: 2, ..KeyValue::default() };
        let oldest = GetResponse { kvs: vec![item], ..none() };
        head.replace(&keys, &Snapshot { claims: none(), attempted: none(), oldest, soonest: none() });
        assert!(matches!(head.next(0), Next::Wait { .. }));

        create(&mut head, &keys, keys.claims.key(b"a"), 3);
        assert!(matches!(head.next(0), Next::Wait { .. }));
        assert_eq!(head.lent(), 0);
    }
}
