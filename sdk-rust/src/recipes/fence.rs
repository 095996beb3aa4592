//! Fencing stops a paused process from doing harm after it has lost its lock or leadership. This module provides tokens
//! that increase with each new holder, and transactions that succeed only for the current holder.

use bytes::Bytes;

use super::waiter::Waiter;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Compare, Delete, Keys, Put, Txn, TxnResponse};

/// A number that grows with each holder of a lock or leadership.
///
/// A resource outside the store can use it to reject requests of former holders. It prints and serializes as its
/// revision. Tokens of the same cluster are ordered by their revisions.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct FencingToken {
    /// Id of the cluster. After a restore from a backup, token values may be reused under a different cluster id.
    pub cluster_id: u64,
    /// The token's value. A resource should store the highest value it has seen and reject requests with a lower one.
    pub revision: i64,
    /// The holder's key in the store. Its create revision is `revision`.
    pub key: Bytes,
}

impl std::fmt::Display for FencingToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.revision.fmt(f)
    }
}

impl serde::Serialize for FencingToken {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_i64(self.revision)
    }
}

/// A transaction that is applied only while the lock or leadership is held.
#[derive(Debug)]
#[must_use = "a transaction does nothing until it is committed"]
pub struct FencedTxn {
    waiter: Waiter,
    txn: Txn,
    kind: ErrorKind,
}

impl FencedTxn {
    /// Starts a transaction that requires the key of `waiter`. `kind` is that of the error if the key is gone.
    pub(crate) fn new(waiter: &Waiter, kind: ErrorKind) -> Self {
        Self { waiter: waiter.clone(), txn: Txn::new(), kind }
    }

    /// Replaces all conditions and operations, for language bindings.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn with(mut self, txn: Txn) -> Self {
        self.txn = txn;
        self
    }

    /// Adds a condition.
    pub fn when(mut self, compare: Compare) -> Self {
        self.txn = self.txn.when(compare);
        self
    }

    /// Adds an operation that is applied if all conditions hold.
    pub fn and_then(mut self, op: impl Into<crate::kv::Op>) -> Self {
        self.txn = self.txn.and_then(op);
        self
    }

    /// Adds an operation that is applied if a condition added with [`FencedTxn::when`] does not hold.
    pub fn or_else(mut self, op: impl Into<crate::kv::Op>) -> Self {
        self.txn = self.txn.or_else(op);
        self
    }

    /// Stores a value if all conditions hold.
    pub fn put(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        self.and_then(Put::new(key, value))
    }

    /// Deletes keys if all conditions hold.
    pub fn delete(self, keys: impl Into<Keys>) -> Self {
        self.and_then(Delete::new(keys))
    }

    /// Commits the transaction if the lock or leadership is still held.
    ///
    /// # Errors
    /// - [`SessionLost`](crate::ErrorKind::SessionLost) or [`Closed`](crate::ErrorKind::Closed): the session is over,
    ///   and nothing was sent.
    /// - [`NotHeld`](crate::ErrorKind::NotHeld) or [`NotLeader`](crate::ErrorKind::NotLeader): the lock or leadership
    ///   was lost, and the store did not apply the transaction.
    /// - [`Ambiguous`](crate::ErrorKind::Ambiguous): the outcome is unknown, so the transaction may have been applied.
    /// - [`DeadlineExceeded`](crate::ErrorKind::DeadlineExceeded): the same, after the request timeout. This also
    ///   happens if this process is paused during the call.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may or may not be applied.
    pub async fn commit(self) -> Result<TxnResponse> {
        self.waiter.check()?;

        let client = self.waiter.session.client();
        let fence = Txn::new().when(self.waiter.fence());
        // If the caller has conditions, nest its transaction, so that the response shows whether the fencing condition
        // or one of the caller's conditions failed.
        let nested = !self.txn.compare.is_empty() || !self.txn.failure.is_empty();
        let txn = if nested { fence.and_then(self.txn) } else { Txn { success: self.txn.success, ..fence } };

        let response = client.commit(txn).await?;
        if !response.succeeded {
            let text = format!(
                "transaction rejected, fencing token is no longer valid token={}",
                self.waiter.created
            );
            return Err(Error::new(self.kind, text));
        }

        if !nested {
            return Ok(response);
        }
        match response.responses.into_iter().next() {
            Some(crate::kv::OpResponse::Txn(inner)) => Ok(TxnResponse { header: response.header, ..inner }),
            _ => Err(Error::internal("response to the nested transaction is missing")),
        }
    }
}
