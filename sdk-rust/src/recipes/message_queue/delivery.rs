//! Ends the delivery of a message: acknowledges it, gives it back, or moves it to the dead letters.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::layout::{Attempts, QueueKeys, new_id};
use super::reader::Tenure;
use crate::error::{Error, ErrorKind, Result};
use crate::isolation::Permit;
use crate::kv::{Compare, Delete, Is, Put, Txn};
use crate::outage::is_outage;
use crate::recipes::batcher::Batcher;
use crate::recipes::claim::for_store;
use crate::recipes::retry::commit_with_retry;
use crate::recipes::time_limit::{Supervisor, TimeLimit};
use crate::recipes::wait_queue::HeldLock;
use crate::recipes::waiter::Waiter;
use crate::session::Session;

/// The reason for which the work wants no further attempt, once it has said so.
pub(crate) type Rejection = Arc<OnceLock<String>>;

/// A held message.
#[derive(Debug)]
pub(crate) struct Delivery {
    attempt: Box<Attempt>,
    pub supervisor: Supervisor,
    pub rejection: Rejection,
    _tenure: Box<Tenure>,
}

impl Delivery {
    /// Starts the time limit. The permit lasts as long as the claim, so work that ignores its limit holds up no other.
    pub(super) fn start(
        receiver: &Waiter,
        tenure: Tenure,
        attempt: Attempt,
        limit: Option<TimeLimit>,
        permit: Option<Permit>,
    ) -> Self {
        let stuck = attempt.clone();
        let holder = receiver.clone();
        let abandon = move |error| {
            drop(permit);
            stuck.give_back(HeldLock::without_gate(holder), Some(error))
        };
        let supervisor = Supervisor::start(receiver, limit, async {}, abandon);
        Self {
            attempt: Box::new(attempt),
            supervisor,
            rejection: Rejection::default(),
            _tenure: Box::new(tenure),
        }
    }

    /// Gives the message back without an error. Returns whether it was still held.
    pub async fn release(self, held: HeldLock) -> Result<bool> {
        let overdue = self.supervisor.end().err();
        self.attempt.give_back(held, overdue.map(|overdue| overdue.message().to_owned())).await
    }

    /// Ends the delivery after its work, which has failed if there is an `error`.
    pub async fn end(self, held: HeldLock, error: Option<String>) -> Result<()> {
        match (self.supervisor.end(), self.rejection.get(), error) {
            // Work that is stopped may return normally, or with an error that hides the reason.
            (Err(overdue), ..) => {
                self.attempt.give_back(held, Some(overdue.message().to_owned())).await?;
                Err(overdue)
            }
            (_, Some(reason), _) => self.attempt.reject(held, reason.clone()).await,
            (_, None, Some(error)) => self.attempt.give_back(held, Some(error)).await.map(drop),
            (_, None, None) => self.attempt.acknowledge(held).await,
        }
    }
}

/// One attempt at a message.
#[derive(Clone, Debug)]
pub(super) struct Attempt {
    pub keys: QueueKeys,
    pub batcher: Batcher,
    pub id: Bytes,
    pub record: Attempts,
    /// Delay after this attempt.
    pub delay_ms: i64,
}

impl Attempt {
    /// Removes the message, if it is still held.
    async fn acknowledge(self, held: HeldLock) -> Result<()> {
        let Self { keys, id, batcher, .. } = &self;
        let connections = held.waiter().session.connections().clone();
        let lost_before = connections.lost_responses();

        // The claim of a purged message ends too.
        let unclaim = Txn::new().when(held.waiter().fence()).and_then(Delete::new(keys.claims.key(id)));
        let remove = Txn::new()
            .when(Compare::exists(keys.items.key(id)))
            .and_then(Delete::new(keys.items.key(id)))
            .and_then(Delete::new(keys.attempts.key(id)))
            .or_else(keys.items.get(id).count_only())
            .or_else(unclaim);
        // A user who may claim messages but not delete them keeps its session, so that can't end the retries.
        let refusal_max = held.waiter().session.ttl();
        let response = held.release_through(Some(batcher), remove, refusal_max).await?;

        // The message is read only if the transaction failed. If it is gone after a lost response, an earlier attempt
        // of this call has most likely deleted it.
        let is_gone = response.get(0).is_some_and(|item| item.count == 0);
        let has_lost_response = connections.lost_responses() != lost_before;
        if response.succeeded || (is_gone && has_lost_response) {
            return Ok(());
        }
        Err(self.lost_before("acknowledgement"))
    }

    /// Starts the delay anew, records the error of the work, and releases. Returns whether the message was still held.
    async fn give_back(self, mut held: HeldLock, error: Option<String>) -> Result<bool> {
        let Self { keys, id, record, delay_ms, .. } = self;
        let mut record = record.ended();
        record.due_ms = held.waiter().session.client().corrected_now_ms().saturating_add(delay_ms);
        if let Some(error) = error {
            tracing::warn!(name = keys.name, id = %id.escape_ascii(), attempt = record.count, error, "message failed");
            record.error = Some(for_store(&error));
        }

        // If a full store refuses this, the delay counts from the claim.
        held.put_before_release(keys.store_attempts(&id, &record));
        held.release().await
    }

    /// Moves the message to the dead letters, if it is still held. If the store refuses that, it has only failed.
    async fn reject(self, held: HeldLock, reason: String) -> Result<()> {
        let waiter = held.waiter();
        let connections = waiter.session.connections().clone();
        let lost_before = connections.lost_responses();

        let record = Attempts { error: Some(for_store(&reason)), ..self.record.clone().ended() };
        let if_held = Txn::new().when(waiter.fence());
        let moved = set_aside(&waiter.session, &self.keys, &self.id, &record, if_held).await?;
        if moved == Move::Impossible {
            return self.give_back(held, Some(reason)).await.map(drop);
        }

        held.release().await?;
        let is_lost = moved == Move::Outdated && connections.lost_responses() == lost_before;
        if is_lost { Err(self.lost_before("rejection")) } else { Ok(()) }
    }

    fn lost_before(&self, step: &str) -> Error {
        let text = format!("message was lost before its {step}, another receiver may get it");
        tracing::warn!(name = self.keys.name, id = %self.id.escape_ascii(), "{text}");
        Error::new(ErrorKind::NotHeld, text)
    }
}

/// The outcome of [`set_aside`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Move {
    Done,
    /// A condition has failed.
    Outdated,
    /// The message is gone, or the store refuses its copy.
    Impossible,
}

/// Moves a message to the dead letters, in a transaction that begins with the conditions of `txn`.
pub(super) async fn set_aside(
    session: &Session,
    keys: &QueueKeys,
    id: &Bytes,
    attempts: &Attempts,
    txn: Txn,
) -> Result<Move> {
    let reads = Txn::new().and_then(keys.items.get(id)).and_then(keys.dead.get(id).keys_only());
    let found = commit_with_retry(session, &reads).await?;
    let key_read_by = |operation| found.get(operation)?.first();
    let Some(item) = key_read_by(0) else { return Ok(Move::Impossible) };
    // Another producer may use an id twice.
    let dead_id = if key_read_by(1).is_none() { id.clone() } else { new_id().into() };

    let txn = txn
        .when(Compare::mod_revision(item.key.clone(), Is::Equal, item.mod_revision))
        .and_then(Put::new(keys.dead.key(&dead_id), &item.value).lease(item.lease))
        .and_then(attempts.put(keys.dead_attempts.key(&dead_id)).lease(item.lease))
        .and_then(Delete::new(item.key.clone()))
        .and_then(Delete::new(keys.attempts.key(id)));

    let name = &keys.name;
    match commit_with_retry(session, &txn).await {
        Ok(response) if response.succeeded => {
            let text = "message became a dead letter, see `folkmoot queue show`";
            tracing::error!(name, id = %dead_id.escape_ascii(), attempts = attempts.count, "{text}");
            Ok(Move::Done)
        }
        Ok(_) => Ok(Move::Outdated),
        // The copy may exceed a quota or the largest request, or lack permission for the producer's lease.
        Err(error)
            if is_too_large(&error)
                || matches!(error.kind(), ErrorKind::ResourceExhausted | ErrorKind::PermissionDenied) =>
        {
            tracing::error!(error = error.as_field(), name, id = %id.escape_ascii(), "dead letter was not stored, the message stays");
            Ok(Move::Impossible)
        }
        Err(error) => Err(error),
    }
}

/// Returns whether the error is one that an oversized request or response causes, and that a retry would repeat.
pub(super) fn is_too_large(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidArgument | ErrorKind::ResourceExhausted) && !is_outage(error)
}
