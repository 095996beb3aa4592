//! Selects and claims the next message.

use std::collections::HashSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use tokio::sync::{oneshot, watch};

use super::delivery::{Attempt, Delivery, Move, is_too_large, set_aside};
use super::layout::{Attempts, QueueKeys};
use super::policy::{Policy, Treatment};
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Compare, Is, Keys, Order, Put, SortBy, Txn};
use crate::outage::Acceptance;
use crate::recipes::claim::{Claim, ClaimInfo, Kind};
use crate::recipes::keys::prefix;
use crate::recipes::retry::commit_with_retry;
use crate::recipes::wait_queue::HeldLock;
use crate::recipes::waiter::Waiter;
use crate::session::Session;
use crate::trace;

/// New messages, and as many failed ones, that a receiver tries to claim after one read.
const CANDIDATES: i64 = 16;
/// The wall clock can be set, so a receiver reads it at least this often while a message is not due.
const SLEEP_MAX_MS: i64 = 60_000;

/// What a consumer keeps from one message to the next.
#[derive(Debug, Default)]
pub(crate) struct Consumer {
    pub acceptance: Acceptance,
    /// Has a receiver for each claim whose outcome is unknown.
    pub claims_in_flight: watch::Sender<()>,
}

/// A message that is due, and had no receiver when it was read.
struct Candidate {
    id: Bytes,
    /// Revision of its arrival, or of its last attempt.
    position: i64,
    attempts: Attempts,
    /// Revision of `attempts`; 0 for a new message.
    attempts_revision: i64,
}

/// The head of a queue.
struct Head {
    candidates: Vec<Candidate>,
    /// Earliest time at which a further message is due.
    next_due_ms: Option<i64>,
    revision: i64,
}

/// One wait for a message.
pub(super) struct Receiver<'a> {
    pub session: &'a Session,
    pub keys: &'a QueueKeys,
    pub policy: Policy,
    /// `None` for a single call.
    pub consumer: Option<&'a Consumer>,
}

impl Receiver<'_> {
    /// Claims the oldest message that is due and free. If there is none, waits for a change and reads the queue again.
    pub async fn receive(self) -> Result<Claim> {
        let mut skipped = HashSet::new();
        'read: loop {
            let head = self.read_head(&skipped).await?;
            for candidate in &head.candidates {
                match self.take(candidate).await {
                    Ok(Some(claim)) => return Ok(claim),
                    // Another receiver was faster, or the message is gone or became a dead letter.
                    Ok(None) => {}
                    // One huge key of another producer must not end all receivers.
                    Err(error) if is_too_large(&error) => {
                        tracing::error!(
                            error = error.as_field(),
                            name = self.keys.name,
                            id_bytes = candidate.id.len(),
                            "message is skipped"
                        );
                        skipped.insert(candidate.id.clone());
                        continue 'read;
                    }
                    Err(error) => return Err(error),
                }
            }

            // An idle consumer outlasts a refusal. A single call must report that it may read, but not claim (C-17).
            if let Some(consumer) = self.consumer {
                consumer.acceptance.record();
            }
            self.wait_for_change(&head).await?;
        }
    }

    /// Claims a message, or makes it a dead letter if it has used up its attempts. Returns `None` if it was not
    /// claimed.
    async fn take(&self, candidate: &Candidate) -> Result<Option<Claim>> {
        let Self { session, keys, policy, consumer } = *self;
        let treatment = policy.treatment(&candidate.attempts, consumer.is_some());
        if treatment == Treatment::SetAside {
            let condition = self.if_untouched(candidate);
            // The claim deletes the attempts of a message that is gone, and delivers one that cannot be moved.
            if set_aside(session, keys, &candidate.id, &candidate.attempts, condition).await?
                != Move::Impossible
            {
                return Ok(None);
            }
        }

        let state = session.client().process_state()?;
        let is_isolated = treatment == Treatment::Isolate;
        let permit = match consumer {
            Some(_) => Some(state.isolation.admit(is_isolated).await),
            None => None,
        };
        let mut attempt = self.next_attempt(candidate);
        let Some((held, value)) = self.try_claim(candidate, &attempt).await? else { return Ok(None) };

        // After the claim, so that only one process has to wait. A crash during the wait is not this message's.
        if is_isolated {
            let id = candidate.id.escape_ascii();
            tracing::warn!(name = keys.name, %id, "message was held in a crash, no other starts until it has ended");
            state.isolation.drain().await;
            attempt.record.is_isolated = true;
            let mark = keys.store_attempts(&candidate.id, &attempt.record);
            if !commit_with_retry(session, &Txn::new().when(held.waiter().fence()).and_then(mark))
                .await?
                .succeeded
            {
                return Ok(None);
            }
        }

        let id = String::from_utf8_lossy(&candidate.id).into_owned();
        let info = ClaimInfo { attempt: attempt.record.count, id, value, ..ClaimInfo::default() };
        let if_dropped = match consumer {
            Some(_) => self.interruption(candidate, &attempt),
            None => keys.store_attempts(&candidate.id, &attempt.record.clone().ended()),
        };
        let waiter = held.into_waiter();
        let delivery = Delivery::start(&waiter, attempt, policy.time_limit, permit);
        let mut claim = Claim::new(waiter, Kind::Message(delivery), info);
        claim.held.put_before_release(if_dropped);
        Ok(Some(claim))
    }

    /// Reads the oldest new messages and the failed ones that are due soonest. Leaves out claimed and `skipped` ones.
    async fn read_head(&self, skipped: &HashSet<Bytes>) -> Result<Head> {
        let QueueKeys { items, claims, attempts, .. } = self.keys;
        let client = self.session.client();

        let [claimed, attempted] =
            client.get_together([claims.all().keys_only(), attempts.all().keys_only()]).await?;
        // Claimed, skipped and attempted messages are filtered out below, so read that many more.
        let limit = claimed.count + skipped.len() as i64 + CANDIDATES;
        let oldest = items.all().keys_only().sort(SortBy::Mod, Order::Ascending);
        // The JSON of the attempts begins with `due_ms`, so sorting by value sorts by that time.
        let soonest = attempts.all().sort(SortBy::Value, Order::Ascending);
        let [oldest, soonest] =
            client.get_together([oldest.limit(attempted.count + limit), soonest.limit(limit)]).await?;

        let claimed_ids: HashSet<_> = claimed.kvs.iter().map(|kv| claims.id(kv)).collect();
        let attempted_ids: HashSet<_> = attempted.kvs.iter().map(|kv| attempts.id(kv)).collect();
        let new_messages =
            oldest.kvs.iter().filter(|kv| !attempted_ids.contains(&items.id(kv))).map(|kv| Candidate {
                id: items.id(kv),
                position: kv.mod_revision,
                attempts: Attempts::default(),
                attempts_revision: 0,
            });
        let failed_messages = soonest.kvs.iter().map(|kv| Candidate {
            id: attempts.id(kv),
            position: kv.mod_revision,
            attempts: Attempts::parse(kv).without_claim(),
            attempts_revision: kv.mod_revision,
        });

        let now = client.checked_now_ms(prefix(&self.keys.name).as_ref()).await?;
        let free = new_messages
            .chain(failed_messages)
            .filter(|message| !claimed_ids.contains(&message.id) && !skipped.contains(&message.id));
        let (mut candidates, not_due): (Vec<_>, Vec<_>) =
            free.partition(|message| message.attempts.due_ms <= now);

        candidates.sort_by_key(|message| message.position);
        let next_due_ms = not_due.iter().map(|message| message.attempts.due_ms).min();
        Ok(Head { candidates, next_due_ms, revision: claimed.header.revision })
    }

    /// Waits until the queue has changed since `head` was read, or until the next message is due. The changes that made
    /// claims fail end this wait too.
    async fn wait_for_change(&self, head: &Head) -> Result<()> {
        let queue = Keys::prefix(prefix(&self.keys.name));
        let mut changes = self.session.client().watch(queue).open_at(head.revision + 1)?;
        let until_due = match head.next_due_ms {
            Some(due_ms) => {
                let now = self.session.client().corrected_now_ms();
                let left_ms = due_ms.saturating_sub(now).clamp(0, SLEEP_MAX_MS);
                Duration::from_millis(left_ms.unsigned_abs())
            }
            None => Duration::MAX,
        };

        match tokio::time::timeout(until_due, changes.next()).await {
            // A compaction may hide a change, so it ends the wait as a change or the timeout does.
            Ok(Some(Err(error))) if !matches!(error.kind(), ErrorKind::Compacted { .. }) => Err(error),
            _ => Ok(()),
        }
    }

    /// Starts a transaction that applies only if no other receiver has touched the message since it was read.
    fn if_untouched(&self, candidate: &Candidate) -> Txn {
        let attempts = self.keys.attempts.key(&candidate.id);
        let is_unclaimed = Compare::absent(self.keys.claims.key(&candidate.id));
        let has_no_new_attempt = Compare::mod_revision(attempts, Is::Equal, candidate.attempts_revision);
        Txn::new().when(is_unclaimed).when(has_no_new_attempt)
    }

    /// Returns the attempt that a claim begins. It already has the delay, because a receiver that dies cannot store it.
    fn next_attempt(&self, candidate: &Candidate) -> Attempt {
        let client = self.session.client();
        let earlier = &candidate.attempts;
        let now = client.corrected_now_ms();
        let delay_ms = self.policy.delay_ms(earlier.counted().saturating_add(1));
        let record = Attempts {
            due_ms: now.saturating_add(delay_ms),
            count: earlier.count.saturating_add(1),
            since_ms: if earlier.count == 0 { now } else { earlier.since_ms },
            receiver: Some(client.process()),
            is_isolated: false,
            ..earlier.clone()
        };
        Attempt { keys: self.keys.clone(), id: candidate.id.clone(), record, delay_ms }
    }

    /// Returns the write that takes an attempt back. The delivery keeps its number, because its work may have begun.
    fn interruption(&self, candidate: &Candidate, attempt: &Attempt) -> Txn {
        let earlier = candidate.attempts.clone();
        let Attempts { count, since_ms, .. } = attempt.record;
        let record = Attempts { count, since_ms, stops: earlier.stops.saturating_add(1), ..earlier };
        self.keys.store_attempts(&candidate.id, &record)
    }

    /// Claims a message, and returns its value. Returns `None` if another receiver was faster, or the message is gone.
    ///
    /// # Cancel safety
    /// A task finishes the claim, and takes the attempt back if the future was dropped.
    async fn try_claim(&self, candidate: &Candidate, attempt: &Attempt) -> Result<Option<(HeldLock, Bytes)>> {
        let Self { session, keys, consumer, .. } = *self;
        let id = &candidate.id;
        let put_claim = Put::new(keys.claims.key(id), session.client().process()).lease(session.lease());
        let writes = keys.store_attempts(id, &attempt.record).and_then(put_claim);
        let claim = self.if_untouched(candidate).and_then(writes);
        // The lease of the claim shows success, also that of an attempt whose response was lost.
        let txn = Txn::new().and_then(claim).and_then(keys.claims.get(id)).and_then(keys.items.get(id));
        let claiming =
            commit_claim(session.clone(), keys.name.clone(), txn, self.interruption(candidate, attempt));

        let in_flight = consumer.map(|consumer| consumer.claims_in_flight.subscribe());
        let (deliver, delivered) = oneshot::channel();
        session.connections().spawn_cleanup(trace::inherit(async move {
            if let Err(Ok(Some((held, _)))) = deliver.send(claiming.await) {
                let _ = held.release().await;
            }
            drop(in_flight);
        }));
        delivered.await.unwrap_or_else(|_| Err(Error::internal("claim of a message ended without a result")))
    }
}

/// Commits the transaction of [`Receiver::try_claim`]. `if_dropped` precedes the release of the claim.
async fn commit_claim(
    session: Session,
    name: String,
    txn: Txn,
    if_dropped: Txn,
) -> Result<Option<(HeldLock, Bytes)>> {
    let response = commit_with_retry(&session, &txn).await?;

    // Operation 0 is the nested claim, 1 reads the claim's key, and 2 the message.
    let key_read_by = |operation| response.get(operation)?.first();
    let Some(claim) = key_read_by(1).filter(|claim| claim.lease == session.lease()) else { return Ok(None) };
    let Some(item) = key_read_by(2) else { return Ok(None) };

    let mut held = HeldLock::without_gate(Waiter::of(&session, &name, claim));
    held.put_before_release(if_dropped);
    Ok(Some((held, item.value.clone())))
}
