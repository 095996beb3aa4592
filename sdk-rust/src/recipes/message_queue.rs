//! A queue of messages that are delivered until they are acknowledged.
//!
//! A message is the key `<name>/items/<id>`, and its receiver holds `<name>/claims/<id>`. The order is that of the last
//! change, as in Go's `recipes.Queue`. A claim touches the message: its version counts the deliveries, and a message
//! that fails again and again does not block the others.

use bytes::Bytes;
use futures_util::StreamExt as _;

use super::acquire::AcquireOptions;
use super::claim::{Claim, ClaimInfo, Kind};
use super::fence::{FencedTxn, FencingToken};
use super::keys::{check_name, prefix};
use super::queue::HeldLock;
use super::retry::commit_with_retry;
use super::waiter::Waiter;
use crate::client::Client;
use crate::environment;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Compare, Delete, Get, Is, KeyValue, Keys, Order, Put, SortBy, Txn};
use crate::session::Session;

/// Messages that a receiver tries to claim after one read.
const CANDIDATES: i64 = 16;

/// A received message. Dropping it releases it in the background, and it is delivered again.
#[derive(Debug)]
#[must_use = "a message that is not acknowledged is delivered again"]
pub struct Message {
    /// Its content.
    pub value: Bytes,
    /// Number of this delivery, from 1.
    pub attempt: u32,
    claim: Claim,
}

impl Message {
    /// Returns the fencing token, which is greater than those of all earlier deliveries.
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

    /// Returns the message to the queue. Returns false if it was no longer held.
    pub async fn release(self) -> Result<bool> {
        self.claim.release().await
    }
}

impl Client {
    /// Appends a message to the queue. Fails with [`Ambiguous`](ErrorKind::Ambiguous) if the response was lost.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may or may not be applied.
    pub async fn enqueue(&self, name: &str, value: impl AsRef<[u8]>) -> Result<()> {
        check_name(name)?;
        self.put(format!("{name}/items/{:032x}", rand::random::<u128>()), value).await.map(drop)
    }

    /// Waits for the oldest message that no other receiver holds, also through outages.
    ///
    /// # Cancel safety
    /// Dropping the future loses no message.
    pub async fn receive(&self, name: &str) -> Result<Message> {
        self.receive_with(name, AcquireOptions::default()).await
    }

    /// As [`Client::receive`], with a TTL and a timeout.
    pub async fn receive_with(&self, name: &str, options: AcquireOptions) -> Result<Message> {
        let claim = self.claim_message(name, options).await?;
        Ok(Message { value: claim.info().value.clone(), attempt: claim.info().attempt, claim })
    }

    /// As [`Client::receive_with`], for language bindings.
    #[doc(hidden)]
    pub async fn claim_message(&self, name: &str, options: AcquireOptions) -> Result<Claim> {
        let attempt = |session: Session| async move { session.unless_lost(receive(&session, name)).await };
        self.in_private_session(name, &options, "no message received", attempt).await
    }
}

async fn receive(session: &Session, name: &str) -> Result<Claim> {
    let (client, items, claims) = (session.client(), format!("{name}/items/"), format!("{name}/claims/"));
    loop {
        let claimed = client.get(Get::prefix(&claims).keys_only()).await?;
        let oldest = Get::prefix(&items).keys_only().sort(SortBy::Mod, Order::Ascending);
        for item in client.get(oldest.limit(claimed.count + CANDIDATES)).await?.kvs {
            let key = Bytes::from([claims.as_bytes(), &item.key[items.len()..]].concat());
            if claimed.kvs.binary_search_by_key(&&key, |kv| &kv.key).is_err()
                && let Some(claim) = try_claim(session, name, key, item).await?
            {
                return Ok(claim);
            }
        }
        // The changes that made claims fail end this wait too.
        let mut changes = client.watch(Keys::prefix(prefix(name))).open_at(claimed.header.revision + 1)?;
        match changes.next().await {
            Some(Err(error)) if !matches!(error.kind(), ErrorKind::Compacted { .. }) => return Err(error),
            _ => {}
        }
    }
}

async fn try_claim(session: &Session, name: &str, key: Bytes, item: KeyValue) -> Result<Option<Claim>> {
    let claim = Txn::new()
        .when(Compare::absent(key.clone()))
        .when(Compare::mod_revision(item.key.clone(), Is::Equal, item.mod_revision))
        .and_then(Put::new(&key, environment::process()).lease(session.lease()))
        .and_then(Put::new(&item.key, "").keep_value().keep_lease());
    // The lease of the claim shows success, also that of an attempt whose response was lost.
    let txn = Txn::new().and_then(claim).and_then(Get::new(key)).and_then(Get::new(item.key));
    let response = commit_with_retry(session, &txn).await?;
    let found = |at| response.get(at)?.first();
    Ok(found(1).filter(|claim| claim.lease == session.lease()).zip(found(2)).map(|(claim, item)| {
        let attempt = u32::try_from(item.version - 1).unwrap_or(u32::MAX);
        let info = ClaimInfo { attempt, value: item.value.clone(), ..ClaimInfo::default() };
        Claim::new(Waiter::of(session, name, claim), Kind::Message { item: item.key.clone() }, info)
    }))
}

pub(super) async fn acknowledge(held: HeldLock, item: Bytes) -> Result<()> {
    let connections = held.waiter().session.connections().clone();
    let lost_before = connections.lost_responses();
    let remove = Txn::new().when(Compare::exists(item.clone())).and_then(Delete::new(item.clone()));
    let response = held.release_with(remove.or_else(Get::new(item).count_only())).await?;
    let is_gone = response.get(0).is_some_and(|item| item.count == 0);
    if response.succeeded || (is_gone && connections.lost_responses() != lost_before) {
        return Ok(());
    }
    Err(Error::new(
        ErrorKind::NotHeld,
        "message was lost before its acknowledgement, another receiver may get it",
    ))
}
