//! Fits many conditions and writes into one transaction of the store. Performs no I/O.

use folkmoot_client::{Compare, Error, ErrorKind, Get, Op, Txn};

/// Half of the store's default for `--max-txn-ops`. Each level of a nested transaction uses as much of that as it has
/// conditions or operations, whichever is more.
const WIDTH: usize = 64;

/// Returns a transaction that applies all writes if all conditions hold, and otherwise none. It has room for 4,096 of
/// each. The client must be allowed to read `any_key`.
///
/// If one of the first 64 conditions is false, the transaction doesn't succeed. A later one makes the store return an
/// error, which [`is_conflict`] recognises.
pub fn nest(mut conditions: Vec<Compare>, writes: Vec<Op>, any_key: &str) -> Txn {
    let nested_conditions = conditions.split_off(conditions.len().min(WIDTH));
    let mut outer = conditions.into_iter().fold(Txn::new(), Txn::when);
    if nested_conditions.is_empty() && writes.len() <= WIDTH {
        return writes.into_iter().fold(outer, Txn::and_then);
    }

    // A false condition would only skip its own group. But the store checks all branches that it has chosen before it
    // writes, so an impossible read in one of them rejects the whole transaction.
    let abort = Op::from(Get::new(any_key).at_revision(i64::MAX));
    let groups = nested_conditions.len().max(writes.len()).div_ceil(WIDTH);
    let mut conditions = nested_conditions.into_iter();
    let mut writes = writes.into_iter();
    for _ in 0..groups {
        let guarded = conditions.by_ref().take(WIDTH).fold(Txn::new(), Txn::when);
        let group = writes.by_ref().take(WIDTH).fold(guarded, Txn::and_then);
        outer = outer.and_then(group.or_else(abort.clone()));
    }
    outer
}

/// Returns whether the store has rejected a transaction from [`nest`] for a false condition. Nothing was written then.
pub fn is_conflict(error: &Error) -> bool {
    error.kind() == ErrorKind::InvalidArgument && error.message().contains("future revision")
}
