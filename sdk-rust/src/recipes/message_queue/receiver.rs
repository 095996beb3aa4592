//! Claims the next message.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{oneshot, watch};

use super::delivery::{Attempt, Delivery, Move, is_too_large, set_aside};
use super::head::{Candidate, Outcome};
use super::layout::{Attempts, QueueKeys};
use super::policy::{Policy, Treatment};
use super::reader::{Loan, Share, Tenure};
use crate::error::{Error, Result};
use crate::kv::{Compare, Delete, Is, Put, Txn};
use crate::outage::Acceptance;
use crate::recipes::batcher::Batcher;
use crate::recipes::claim::{Claim, ClaimInfo, Kind};
use crate::recipes::retry::commit_with_retry;
use crate::recipes::wait_queue::HeldLock;
use crate::recipes::waiter::Waiter;
use crate::trace;

/// What a consumer keeps from one message to the next.
#[derive(Debug, Default)]
pub(crate) struct Consumer {
    pub acceptance: Acceptance,
    /// Has a receiver for each claim whose outcome is unknown.
    pub claims_in_flight: watch::Sender<()>,
}

/// A successful claim.
struct Claimed {
    held: HeldLock,
    tenure: Tenure,
    value: Bytes,
}

/// One wait for a message.
pub(super) struct Receiver<'a> {
    pub share: &'a Share,
    pub batcher: &'a Batcher,
    pub keys: &'a QueueKeys,
    pub policy: Policy,
    /// `None` for a single call.
    pub consumer: Option<&'a Consumer>,
}

impl Receiver<'_> {
    /// Waits for the oldest message that is due and free, and claims it.
    pub async fn receive(self) -> Result<Claim> {
        // An idle consumer outlasts a refusal. A single call must report that it may read, but not claim (C-17).
        let on_idle = || {
            if let Some(consumer) = self.consumer {
                consumer.acceptance.record();
            }
        };

        loop {
            let loan = Arc::new(self.share.next(on_idle).await?);
            match self.take(&loan).await {
                Ok(Some(claim)) => return Ok(claim),
                // Another receiver was faster, or the message is gone or became a dead letter.
                Ok(None) => {}
                // One huge key of another producer must not end all receivers.
                Err(error) if is_too_large(&error) => {
                    let id_bytes = loan.message.id.len();
                    tracing::error!(
                        error = error.as_field(),
                        name = self.keys.name,
                        id_bytes,
                        "message is skipped"
                    );
                    loan.record(Outcome::Skipped);
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Claims a message, or makes it a dead letter if it has used up its attempts. Returns `None` if it was not
    /// claimed.
    async fn take(&self, loan: &Arc<Loan>) -> Result<Option<Claim>> {
        let Self { keys, policy, consumer, .. } = *self;
        let session = self.batcher.session();
        let candidate = &loan.message;
        let treatment = policy.treatment(&candidate.attempts, consumer.is_some());
        if treatment == Treatment::SetAside {
            let condition = self.if_untouched(candidate);
            // The claim deletes the attempts of a message that is gone, and delivers one that cannot be moved.
            if set_aside(session, keys, &candidate.id, &candidate.attempts, condition).await?
                != Move::Impossible
            {
                loan.record(Outcome::Missed);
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
        let Some(Claimed { held, tenure, value }) = self.try_claim(loan, &attempt).await? else {
            return Ok(None);
        };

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
        let delivery = Delivery::start(&waiter, tenure, attempt, policy.time_limit, permit);
        let mut claim = Claim::new(waiter, Kind::Message(delivery), info);
        claim.held.put_before_release(if_dropped);
        Ok(Some(claim))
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
        let client = self.batcher.session().client();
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
        Attempt {
            keys: self.keys.clone(),
            batcher: self.batcher.clone(),
            id: candidate.id.clone(),
            record,
            delay_ms,
        }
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
    async fn try_claim(&self, loan: &Arc<Loan>, attempt: &Attempt) -> Result<Option<Claimed>> {
        let Self { batcher, keys, consumer, .. } = *self;
        let session = batcher.session();
        let candidate = &loan.message;
        let id = &candidate.id;
        let claim = self
            .if_untouched(candidate)
            .when(Compare::exists(keys.items.key(id)))
            .and_then(attempt.record.put(keys.attempts.key(id)))
            .and_then(Put::new(keys.claims.key(id), session.client().process()).lease(session.lease()));
        // The lease of the claim shows success, also that of an attempt whose response was lost. No other receiver on
        // this lease can have the message, because of the loan.
        let txn = Txn::new().and_then(claim).and_then(keys.claims.get(id)).and_then(keys.items.get(id));
        let if_dropped = self.interruption(candidate, attempt);
        let claiming = commit_claim(batcher.clone(), keys.clone(), loan.clone(), txn, if_dropped);

        let in_flight = consumer.map(|consumer| consumer.claims_in_flight.subscribe());
        let (deliver, delivered) = oneshot::channel();
        session.connections().spawn_cleanup(trace::inherit(async move {
            if let Err(Ok(Some(Claimed { held, .. }))) = deliver.send(claiming.await) {
                let _ = held.release().await;
            }
            drop(in_flight);
        }));
        delivered.await.unwrap_or_else(|_| Err(Error::internal("claim of a message ended without a result")))
    }
}

/// Commits the transaction of [`Receiver::try_claim`]. `if_dropped` precedes the release of the claim.
async fn commit_claim(
    batcher: Batcher,
    keys: QueueKeys,
    loan: Arc<Loan>,
    txn: Txn,
    if_dropped: Txn,
) -> Result<Option<Claimed>> {
    let session = batcher.session();
    let response = batcher.commit(&txn).await?;

    // Operation 0 is the nested claim, 1 reads the claim's key, and 2 the message.
    let key_read_by = |operation| response.get(operation)?.first();
    let item = key_read_by(2);
    let Some(claim) = key_read_by(1).filter(|claim| claim.lease == session.lease()) else {
        // Another client may have removed the message, and left its attempts.
        let id = &loan.message.id;
        if item.is_none() && loan.message.attempts_revision != 0 {
            let is_gone = Compare::absent(keys.items.key(id));
            batcher.commit(&Txn::new().when(is_gone).and_then(Delete::new(keys.attempts.key(id)))).await?;
        }
        loan.record(Outcome::Missed);
        return Ok(None);
    };

    // The response has the messages of other receivers too, which a slice of it would keep in memory.
    let holder = Waiter::of(session, &keys.name, &claim.detached());
    let tenure = loan.claimed_by(&holder);
    let mut held = HeldLock::without_gate(holder);
    held.put_before_release(if_dropped);
    // Without its message, the claim is dropped, which releases it.
    Ok(item.map(|item| Claimed { held, tenure, value: Bytes::copy_from_slice(&item.value) }))
}
