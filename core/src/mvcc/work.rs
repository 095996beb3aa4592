//! Counts the *work* of a command: the stored data that its conditions read, and that its puts rewrite, in bytes.
//!
//! A small command can cause much work, and the state can change after a member has estimated it. So the log entry
//! states an allowance, and each member counts again before the command's first write. The count uses only the live
//! keys and their sizes, so all members reach the same result.
//!
//! Three things are no work. Ranges are read after applying. A deletion, and a put that returns the value which it
//! replaces, cost no more than the puts that wrote these keys. See `docs/decisions/0049-work-and-history.md`.

use super::index::Tree;
use super::request::{Compare, PutRequest, RequestOp, TxnRequest, compare_target};
use super::response::spend;
use crate::error::Error;
use crate::limits::{CONDITION_KEY_BYTES, CONDITION_VALUE_BYTES};
use crate::types::KeyRange;

/// The work that a command may still do.
pub(super) struct Allowance {
    pub left_bytes: usize,
}

impl Allowance {
    /// Creates an allowance; `None` is no limit.
    pub fn new(bytes: Option<usize>) -> Self {
        Self { left_bytes: bytes.unwrap_or(usize::MAX) }
    }

    /// Charges for a condition before it is evaluated.
    pub fn charge_compare(&mut self, tree: &Tree, compare: &Compare) -> Result<(), Error> {
        if is_free(compare) {
            return Ok(());
        }
        let keys = KeyRange::from_wire(compare.key.clone(), compare.range_end.clone());
        let key_count = tree.count(&keys);
        if compare.target != compare_target::VALUE {
            return self.charge(key_count * CONDITION_KEY_BYTES);
        }

        // The first charge bounds the walk for the second.
        self.charge(key_count * CONDITION_VALUE_BYTES)?;
        self.charge(tree.range(&keys).map(|live| live.value_bytes as usize).sum())
    }

    /// Charges for the stored value that a put rewrites.
    pub fn charge_put(&mut self, tree: &Tree, put: &PutRequest) -> Result<(), Error> {
        if !put.ignore_value {
            return Ok(());
        }
        self.charge(tree.get(&put.key).map_or(0, |live| live.value_bytes as usize))
    }

    /// Subtracts `bytes`. If they exceed the rest, leaves nothing and returns `ResponseTooLarge`.
    pub fn charge(&mut self, bytes: usize) -> Result<(), Error> {
        if spend(&mut self.left_bytes, bytes) { Ok(()) } else { Err(Error::ResponseTooLarge) }
    }
}

/// Returns whether a condition needs only one look-up in the index.
pub(super) fn is_free(compare: &Compare) -> bool {
    compare.target != compare_target::VALUE && compare.range_end.is_empty()
}

/// Returns whether any state can make a transaction do work. The transaction must have a bounded depth.
pub fn needs_allowance(txn: &TxnRequest) -> bool {
    let can_work = |op: &RequestOp| match op {
        RequestOp::Put(put) => put.ignore_value,
        RequestOp::Txn(inner) => needs_allowance(inner),
        RequestOp::Range(_) | RequestOp::DeleteRange(_) | RequestOp::Unset => false,
    };
    !txn.compare.iter().all(is_free) || txn.success.iter().chain(&txn.failure).any(can_work)
}
