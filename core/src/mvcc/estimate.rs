//! Estimates how many bytes a transaction will read, before it enters the log.
//!
//! Every member reads the values needed by compares and by puts with `ignore_value`. The member serving the client also
//! reads the values for the response.

use super::compare::{self, branch};
use super::range::View;
use super::reader::{Reader, Snapshot};
use super::request::{PutRequest, RangeRequest, RequestOp, TxnRequest, compare_target};
use super::response::spend;
use super::store::Miss;
use super::work::{Allowance, is_free};
use crate::error::{Error, Failure};
use crate::limits::{CONDITION_KEY_BYTES, CONDITION_VALUE_BYTES, TXN_DEPTH_MAX, WORK_BYTES_MAX};

/// Least work of a put with `ignore_value`, in bytes. The value can grow before the put is applied.
const REWRITE_BYTES_MIN: usize = 32 << 10;

/// Returns whether a transaction reads only single keys, and would stay within `bytes_max` even if every value were
/// `value_bytes_max` bytes long. Nearly all transactions pass this check, which does not read the state.
pub fn reads_little(request: &TxnRequest, value_bytes_max: usize, bytes_max: usize) -> bool {
    single_reads(request).is_some_and(|count| count.saturating_mul(value_bytes_max) <= bytes_max)
}

/// Returns the number of values that both branches may read, or `None` if one of the reads covers a range.
fn single_reads(request: &TxnRequest) -> Option<usize> {
    let mut count = 0;
    for compare in &request.compare {
        if !compare.range_end.is_empty() {
            return None;
        }
        count += usize::from(compare.target == compare_target::VALUE);
    }
    for op in request.success.iter().chain(&request.failure) {
        count += match op {
            RequestOp::Range(range) if range.range_end.is_empty() => 1,
            RequestOp::Put(put) => usize::from(put.prev_kv || put.ignore_value),
            RequestOp::DeleteRange(delete) if !delete.prev_kv || delete.range_end.is_empty() => 1,
            RequestOp::Txn(inner) => single_reads(inner)?,
            RequestOp::Unset => 0,
            _ => return None,
        };
    }
    Some(count)
}

impl Reader {
    /// Returns whether a key exists now.
    pub fn has_key(&self, key: &[u8]) -> bool {
        self.shared.state.read().tree.get(key).is_some()
    }

    /// Returns the bytes of stored data that applying a put would read or rewrite now.
    pub fn put_work_bytes(&self, put: &PutRequest) -> usize {
        if !put.ignore_value && !put.prev_kv {
            return 0;
        }
        let stored = self.shared.state.read().tree.get(&put.key).map_or(0, |live| live.value_bytes as usize);
        if put.ignore_value { stored.max(REWRITE_BYTES_MIN) } else { stored }
    }

    /// Like [`Self::put_work_bytes`], for a transaction of bounded depth. Both branches count, because the conditions
    /// can change. Reads only the index, and stops counting at [`WORK_BYTES_MAX`].
    ///
    /// Ranges are read after applying. A deletion costs no more than the puts that created its keys.
    pub fn txn_work_bytes(&self, txn: &TxnRequest) -> usize {
        let mut allowance = Allowance::new(Some(WORK_BYTES_MAX));
        match self.charge_txn(txn, &mut allowance) {
            Ok(()) => WORK_BYTES_MAX - allowance.left_bytes,
            Err(_) => WORK_BYTES_MAX,
        }
    }

    fn charge_txn(&self, txn: &TxnRequest, allowance: &mut Allowance) -> Result<(), Error> {
        // Most conditions are free, and need not wait for the lock.
        for compare in txn.compare.iter().filter(|compare| !is_free(compare)) {
            allowance.charge_compare(&self.shared.state.read().tree, compare)?;
        }
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                RequestOp::Put(put) => allowance.charge(self.put_work_bytes(put))?,
                RequestOp::Txn(inner) => self.charge_txn(inner, allowance)?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Rejects a transaction that would read more than `bytes_max` from this member's latest state. A read at a past
    /// revision is estimated as if it read the current revision.
    ///
    /// # Errors
    /// `ResponseTooLarge`; `TooManyOps` if it nests too deep.
    pub fn check_txn_reads(&self, request: &TxnRequest, bytes_max: usize) -> Result<(), Failure> {
        let engine = self.engine.as_ref();
        // If the state is unreadable at the moment, accept the transaction without an estimate.
        let Ok(state) = self.state() else { return Ok(()) };
        let snapshot = Snapshot::of(&state.view(engine), i64::MAX);
        drop(state);
        match check(&snapshot.view(engine), request, 1, &mut { bytes_max }) {
            // A value that a condition reads was compacted during the check: accept the transaction without an
            // estimate.
            Ok(()) | Err(Miss::Gone) => Ok(()),
            Err(Miss::Failure(failure)) => Err(failure),
        }
    }
}

fn check(view: &View<'_>, request: &TxnRequest, depth: usize, left: &mut usize) -> Result<(), Miss> {
    if depth > TXN_DEPTH_MAX {
        return Err(Error::TooManyOps.into());
    }
    for compare in &request.compare {
        let keys_only = compare.target != compare_target::VALUE;
        let key = compare.key.clone();
        let range_end = compare.range_end.clone();
        let request = RangeRequest { key, range_end, keys_only, ..RangeRequest::default() };
        // Charge extra for each value that a compare reads, because the engine lookup blocks the apply loop.
        let lookups = if keys_only { 0 } else { view.records_examined(&request) };
        if !spend(left, lookups.saturating_mul(CONDITION_VALUE_BYTES)) {
            return Err(Error::ResponseTooLarge.into());
        }
        if keys_only {
            let walk_bytes = view.records_examined(&request).saturating_mul(CONDITION_KEY_BYTES);
            if !spend(left, walk_bytes) {
                return Err(Error::ResponseTooLarge.into());
            }
        } else {
            read(view, &request, left)?;
        }
    }
    for op in branch(request, compare::succeeds(view, request, &mut Allowance::new(None))?) {
        match op {
            RequestOp::Range(range) => read(view, &RangeRequest { revision: 0, ..range.clone() }, left)?,
            RequestOp::Put(put) if put.prev_kv || put.ignore_value => {
                read(view, &RangeRequest { key: put.key.clone(), ..RangeRequest::default() }, left)?;
            }
            RequestOp::DeleteRange(delete) if delete.prev_kv => read(view, &delete.interval(), left)?,
            RequestOp::Txn(inner) => check(view, inner, depth + 1, left)?,
            _ => {}
        }
    }
    Ok(())
}

fn read(view: &View<'_>, request: &RangeRequest, left: &mut usize) -> Result<(), Error> {
    if spend(left, view.read_bytes(request, *left)) { Ok(()) } else { Err(Error::ResponseTooLarge) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::request::DeleteRangeRequest;

    #[test]
    fn reads_little_accepts_a_few_single_keys_but_no_range() {
        let get = |range_end: &'static str| {
            RequestOp::Range(RangeRequest { range_end: range_end.into(), ..RangeRequest::default() })
        };
        let txn = |success| TxnRequest { success, ..TxnRequest::default() };
        let is_little = |request: &TxnRequest| reads_little(request, 10, 40);
        assert!(is_little(&txn(vec![get(""); 4])) && !is_little(&txn(vec![get(""); 5])));
        assert!(!is_little(&txn(vec![get("z")])));
        assert!(!is_little(&txn(vec![RequestOp::Txn(txn(vec![get("z")]))])));
        assert!(is_little(&txn(vec![RequestOp::Put(PutRequest::default()); 100])));
        let delete = DeleteRangeRequest { range_end: "z".into(), ..DeleteRangeRequest::default() };
        assert!(is_little(&txn(vec![RequestOp::DeleteRange(delete.clone())])));
        assert!(!is_little(&txn(vec![RequestOp::DeleteRange(DeleteRangeRequest {
            prev_kv: true,
            ..delete
        })])));
    }
}
