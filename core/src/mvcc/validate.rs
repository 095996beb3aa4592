//! Validates requests before they enter the log, and computes their cost against the space quota. The checks read no
//! state, and run in the same order as in etcd.
//!
//! The recursion is never deeper than [`TXN_DEPTH_MAX`], and the duplicate check costs O(operations × depth × log
//! operations), however the operations are nested.

use std::collections::{BTreeMap, BTreeSet};

use super::request::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use crate::error::Error;
use crate::limits::TXN_DEPTH_MAX;

/// Fixed quota cost of a put in bytes, on top of its key and value, as in etcd.
const KEY_COST_BYTES: u64 = 256;

/// Checks the key and the sort options of a range.
pub fn check_range(request: &RangeRequest) -> Result<(), Error> {
    if request.key.is_empty() {
        return Err(Error::EmptyKey);
    }
    if !(0..=2).contains(&request.sort_order) || !(0..=4).contains(&request.sort_target) {
        return Err(Error::InvalidSortOption);
    }
    Ok(())
}

/// Checks that a put has a key, and does not combine a value with `ignore_value` or a lease with `ignore_lease`.
pub fn check_put(request: &PutRequest) -> Result<(), Error> {
    if request.key.is_empty() {
        return Err(Error::EmptyKey);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(Error::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(Error::LeaseProvided);
    }
    Ok(())
}

/// Checks that a deletion has a key.
pub fn check_delete_range(request: &DeleteRangeRequest) -> Result<(), Error> {
    if request.key.is_empty() { Err(Error::EmptyKey) } else { Ok(()) }
}

/// Checks a transaction with all operations nested in it. `ops_max` is `--max-txn-ops`.
pub fn check_txn(request: &TxnRequest, ops_max: usize) -> Result<(), Error> {
    check_txn_at(request, ops_max, 1)?;
    Touched::of(&request.success)?;
    Touched::of(&request.failure)?;
    Ok(())
}

fn check_txn_at(request: &TxnRequest, ops_max: usize, depth: usize) -> Result<(), Error> {
    let widest = request.compare.len().max(request.success.len()).max(request.failure.len());
    if widest > ops_max || depth > TXN_DEPTH_MAX {
        return Err(Error::TooManyOps);
    }
    if request.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(Error::EmptyKey);
    }
    for op in request.success.iter().chain(&request.failure) {
        match op {
            RequestOp::Unset => return Err(Error::KeyNotFound),
            RequestOp::Range(range) => check_range(range)?,
            RequestOp::Put(put) => check_put(put)?,
            RequestOp::DeleteRange(delete) => check_delete_range(delete)?,
            // A nested transaction gets only the part of the operation limit that this level leaves unused.
            RequestOp::Txn(inner) => check_txn_at(inner, ops_max - widest, depth + 1)?,
        }
    }
    Ok(())
}

/// Keys that a list of operations, including nested ones, may put and delete.
#[derive(Default)]
struct Touched<'a> {
    puts: BTreeSet<&'a [u8]>,
    deleted_keys: BTreeSet<&'a [u8]>,
    /// Disjoint ranges, start to end.
    deleted_spans: BTreeMap<&'a [u8], &'a [u8]>,
}

impl<'a> Touched<'a> {
    /// Collects the keys that `ops` touch and rejects duplicates, following etcd's order-dependent rules. A put in a
    /// nested transaction is checked against this level's deletions, and against the puts and deletions of *earlier*
    /// nested transactions. A put at this level is checked against all other writes. The caller must already have
    /// checked the nesting depth.
    fn of(ops: &'a [RequestOp]) -> Result<Self, Error> {
        let mut touched = Self::default();
        for op in ops {
            if let RequestOp::DeleteRange(delete) = op {
                touched.delete(delete);
            }
        }
        for op in ops {
            if let RequestOp::Txn(inner) = op {
                let then = Self::of(&inner.success)?;
                let otherwise = Self::of(&inner.failure)?;
                for &key in &then.puts {
                    touched.put(key)?;
                }
                // Only one of the two branches runs, so both may put the same key.
                for &key in &otherwise.puts {
                    if then.puts.contains(key) {
                        touched.refuse_deleted(key)?;
                    } else {
                        touched.put(key)?;
                    }
                }
                touched.take_deletions(then);
                touched.take_deletions(otherwise);
            }
        }
        for op in ops {
            if let RequestOp::Put(put) = op {
                touched.put(&put.key)?;
            }
        }
        Ok(touched)
    }

    fn put(&mut self, key: &'a [u8]) -> Result<(), Error> {
        self.refuse_deleted(key)?;
        if self.puts.insert(key) { Ok(()) } else { Err(Error::DuplicateKey) }
    }

    fn refuse_deleted(&self, key: &[u8]) -> Result<(), Error> {
        let span = self.deleted_spans.range(..=key).next_back();
        if self.deleted_keys.contains(key) || span.is_some_and(|(_, end)| key < *end) {
            return Err(Error::DuplicateKey);
        }
        Ok(())
    }

    fn delete(&mut self, request: &'a DeleteRangeRequest) {
        if request.range_end.is_empty() {
            self.deleted_keys.insert(&request.key);
        } else {
            self.delete_span(&request.key, &request.range_end);
        }
    }

    /// Adds a deleted range. etcd takes `range_end` literally here. An end of one zero byte, which means "every key
    /// from here", therefore gives an inverted range that conflicts with no put.
    fn delete_span(&mut self, mut start: &'a [u8], mut end: &'a [u8]) {
        if end <= start {
            return;
        }
        while let Some((&other_start, &other_end)) = self.deleted_spans.range(..=end).next_back() {
            if other_end < start {
                break;
            }
            self.deleted_spans.remove(other_start);
            start = start.min(other_start);
            end = end.max(other_end);
        }
        self.deleted_spans.insert(start, end);
    }

    fn take_deletions(&mut self, other: Self) {
        self.deleted_keys.extend(other.deleted_keys);
        for (start, end) in other.deleted_spans {
            self.delete_span(start, end);
        }
    }
}

/// Returns whether a transaction only reads: every operation of both branches is a range. As in etcd, an inner
/// transaction makes it a write, even if the inner transaction only reads.
pub fn is_read_only(request: &TxnRequest) -> bool {
    request.success.iter().chain(&request.failure).all(|op| matches!(op, RequestOp::Range(_)))
}

/// Returns whether every range of a read-only transaction is serializable. As in etcd, this is also true if it has no
/// operations: a transaction of conditions alone may read stale state.
pub fn is_serializable(request: &TxnRequest) -> bool {
    request
        .success
        .iter()
        .chain(&request.failure)
        .all(|op| matches!(op, RequestOp::Range(range) if range.serializable))
}

/// Returns the bytes that the quota charges for a put.
pub fn quota_cost_put(request: &PutRequest) -> u64 {
    KEY_COST_BYTES + request.key.len() as u64 + request.value.len() as u64
}

/// Returns the bytes that the quota charges for a transaction: those of its more expensive branch,
/// 0 if it puts nothing.
pub fn quota_cost_txn(request: &TxnRequest) -> u64 {
    quota_cost_txn_at(request, 1)
}

fn quota_cost_txn_at(request: &TxnRequest, depth: usize) -> u64 {
    // The quota is checked before the request is validated. Validation will reject a request that nests this deep.
    if depth > TXN_DEPTH_MAX {
        return 0;
    }
    let branch = |ops: &[RequestOp]| {
        ops.iter().fold(0u64, |sum, op| {
            sum.saturating_add(match op {
                RequestOp::Put(put) => quota_cost_put(put),
                RequestOp::Txn(inner) => quota_cost_txn_at(inner, depth + 1),
                _ => 0,
            })
        })
    };
    branch(&request.success).max(branch(&request.failure))
}
