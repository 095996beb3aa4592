//! A queue of messages that are delivered until they are acknowledged.
//!
//! A message is the key `<name>/items/<id>`, which no delivery changes. The order is that of the last change, as in Go's
//! `recipes.Queue`. All other state lies beside that prefix; see [`layout::QueueKeys`].

pub(super) mod decode;
mod delivery;
mod head;
pub(crate) mod layout;
mod policy;
mod reader;
mod receiver;
pub(super) mod state;

use std::convert::Infallible;
use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;

pub(crate) use self::delivery::{Delivery, Rejection};
use self::layout::QueueKeys;
use self::policy::Policy;
pub(crate) use self::reader::Readers;
use self::reader::Share;
pub(crate) use self::receiver::Consumer;
use self::receiver::Receiver;
use super::acquire::in_time;
use super::catalog;
use super::claim::{Claim, ClaimInfo};
use super::claim_loop::{Claims, Source};
use super::fence::{FencedTxn, FencingToken};
use super::waiter::Waiter;
use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::outage::{Acceptance, RetryLog};
use crate::runtime;

const GRACE_DEFAULT: Duration = Duration::from_secs(10);

/// Options of [`Client::receive_with`] and [`Client::consume_with`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct ReceiveOptions {
    /// How long a message stays held without contact with the store; 15 s by default, at least 5 s.
    pub ttl: Option<Duration>,
    /// Longest wait for a message; unlimited by default.
    pub timeout: Option<Duration>,
    /// Delay after the first failed delivery; 1 s by default, at most a day. It doubles with each further one, until it
    /// has reached 5 minutes.
    pub retry_delay: Option<Duration>,
    /// Number of failed attempts after which a message becomes a dead letter; by default 25, which take 83 minutes.
    pub max_attempts: Option<u32>,
    /// Longest time for one message; unlimited by default. The work is then stopped, and the attempt has failed.
    pub time_limit: Option<Duration>,
    /// Time for which the work may continue when its consumer stops; 10 s by default. In Rust, only
    /// [`Client::consume_until`] can wait.
    pub grace: Option<Duration>,
}

/// A message in the work of [`Client::consume`], whose result decides about the acknowledgement.
#[derive(Clone, Debug)]
pub struct ConsumedMessage {
    /// The id that [`Client::enqueue`] has returned.
    pub id: String,
    /// Its content.
    pub value: Bytes,
    /// Number of this delivery, from 1.
    pub attempt: u32,
    waiter: Waiter,
    rejection: Rejection,
}

impl ConsumedMessage {
    /// Returns the fencing token, which is greater than those of this message's earlier deliveries.
    pub fn token(&self) -> FencingToken {
        self.waiter.token()
    }

    /// Starts a transaction that is applied only while this consumer holds the message.
    pub fn txn(&self) -> FencedTxn {
        FencedTxn::new(&self.waiter, ErrorKind::NotHeld)
    }

    /// Makes the message a dead letter when the work returns, whatever its result. `reason` is recorded as its error.
    pub fn reject(self, reason: impl Display) {
        let _ = self.rejection.set(reason.to_string());
    }
}

/// A received message. Dropping it releases it in the background, and it is delivered again.
#[derive(Debug)]
#[must_use = "a message that is not acknowledged is delivered again"]
pub struct Message {
    /// The id that [`Client::enqueue`] has returned.
    pub id: String,
    /// Its content.
    pub value: Bytes,
    /// Number of this delivery, from 1.
    pub attempt: u32,
    claim: Claim,
}

impl Message {
    /// Returns the fencing token, which is greater than those of this message's earlier deliveries.
    pub fn token(&self) -> FencingToken {
        self.claim.token()
    }

    /// Starts a transaction that is applied only while this receiver holds the message.
    pub fn txn(&self) -> FencedTxn {
        self.claim.txn()
    }

    /// Waits until the message is lost, and returns the reason.
    pub async fn lost(&self) -> Error {
        self.claim.lost().await
    }

    /// Removes the message from the queue. Fails with [`NotHeld`](ErrorKind::NotHeld) or
    /// [`SessionLost`](ErrorKind::SessionLost) after a loss.
    ///
    /// # Cancel safety
    /// If the future is dropped after its first poll, the call continues in the background.
    pub async fn ack(self) -> Result<()> {
        self.claim.finish(None).await
    }

    /// Makes the message a dead letter at once, with `reason` as its error. Fails and cancels as [`Message::ack`] does.
    pub async fn reject(self, reason: impl Display) -> Result<()> {
        self.claim.reject(reason.to_string());
        self.claim.finish(None).await
    }

    /// Returns the message to the queue, which delivers it again after a delay. Returns false if it was no longer held.
    pub async fn release(self) -> Result<bool> {
        self.claim.release().await
    }
}

impl Client {
    /// Appends a message to the queue, and returns its id. Fails with [`Ambiguous`](ErrorKind::Ambiguous) if the
    /// outcome stays unknown.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may or may not be applied.
    pub async fn enqueue(&self, name: &str, value: impl AsRef<[u8]>) -> Result<String> {
        super::keys::check_name(name)?;
        let id = layout::new_id();
        let put = self.put(QueueKeys::of(name)?.items.key(id.as_bytes()), value);
        let (stored, ()) = futures_util::future::join(put, catalog::record_queue(self, name)).await;
        stored.map(|_| id)
    }

    /// Waits for the oldest message that is due and that no other receiver holds, also through outages.
    ///
    /// # Cancel safety
    /// Dropping the future loses no message.
    pub async fn receive(&self, name: &str) -> Result<Message> {
        self.receive_with(name, ReceiveOptions::default()).await
    }

    /// As [`Client::receive`], with options.
    pub async fn receive_with(&self, name: &str, options: ReceiveOptions) -> Result<Message> {
        let claim = self.claim_message(name, options).await?;
        let ClaimInfo { id, value, attempt, .. } = claim.info().clone();
        Ok(Message { id, value, attempt, claim })
    }

    /// Runs `work` for one message after the other, also through outages, until the future is dropped.
    ///
    /// If `work` succeeds, the message is acknowledged. An error is logged and recorded, and the message is delivered
    /// again after a delay. If the message is lost, `work` is dropped.
    ///
    /// # Cancel safety
    /// Dropping the future loses no message.
    pub async fn consume<E: Display, F: Future<Output = Result<(), E>>>(
        &self,
        name: &str,
        work: impl FnMut(ConsumedMessage) -> F,
    ) -> Result<Infallible> {
        self.consume_with(name, ReceiveOptions::default(), work).await
    }

    /// As [`Client::consume`], with options. The timeout applies to the wait for each message.
    pub async fn consume_with<E: Display, F: Future<Output = Result<(), E>>>(
        &self,
        name: &str,
        options: ReceiveOptions,
        work: impl FnMut(ConsumedMessage) -> F,
    ) -> Result<Infallible> {
        self.consume_until(name, options, std::future::pending(), work).await
    }

    /// As [`Client::consume_with`], until `stop` resolves; returns its output. Running work then has
    /// [`ReceiveOptions::grace`] to end. If it needs longer, its message returns to the queue and has lost no attempt.
    pub async fn consume_until<T, E: Display, F: Future<Output = Result<(), E>>>(
        &self,
        name: &str,
        options: ReceiveOptions,
        stop: impl Future<Output = T>,
        mut work: impl FnMut(ConsumedMessage) -> F,
    ) -> Result<T> {
        let start = |claim: &Claim| {
            let ClaimInfo { id, value, attempt, .. } = claim.info().clone();
            let waiter = claim.held.waiter().clone();
            work(ConsumedMessage {
                id,
                value,
                attempt,
                waiter,
                rejection: claim.rejection().unwrap_or_default(),
            })
        };
        self.consumer(name, options)?.serve(stop, start).await
    }

    /// Returns the messages of [`Client::consume`], for language bindings.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn consumer(&self, name: &str, options: ReceiveOptions) -> Result<Claims> {
        Policy::of(&options)?;
        let grace = options.grace.unwrap_or(GRACE_DEFAULT);
        Claims::new(self, name, Source::Queue(options, Consumer::default()), grace)
    }

    /// As [`Client::receive_with`], for language bindings.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn claim_message(&self, name: &str, options: ReceiveOptions) -> Result<Claim> {
        self.next_message(name, options, None).await
    }

    /// Waits for a message and claims it. A single call has no `consumer`.
    pub(super) async fn next_message(
        &self,
        name: &str,
        options: ReceiveOptions,
        consumer: Option<&Consumer>,
    ) -> Result<Claim> {
        let keys = &QueueKeys::of(name)?;
        let policy = Policy::of(&options)?;
        let connections = self.connections()?;
        // Declared before the wait, so that a cancellation starts its cleanup before this is dropped.
        let _owed = connections.owe_cleanup();

        let attempt = || async {
            let share = &Share::of(self, keys, options.ttl)?;
            let batcher = &share.batcher().await?;
            let receiver = Receiver { share, batcher, keys, policy, consumer };
            batcher.session().unless_lost(receiver.receive()).await
        };

        let single_call = Acceptance::default();
        let acceptance = consumer.map_or(&single_call, |consumer| &consumer.acceptance);
        let attempts = async {
            let mut backoff = Backoff::default();
            let mut retry_log = RetryLog::default();
            loop {
                match attempt().await {
                    Err(error) if acceptance.outlasts(&error) => {
                        retry_log.failed(name, "wait was interrupted", &error);
                        backoff.wait_after(&error).await;
                    }
                    result => return result.inspect(|_| acceptance.record()),
                }
            }
        };
        runtime::within(&connections.handle, in_time(options.timeout, "no message received", attempts)).await
    }
}
