//! Fits many writes into one transaction of the store. Performs no I/O.

use folkmoot_client::{Compare, Op, Txn};

/// The store's default for `--max-txn-ops`. Each level of a nested transaction uses as much of it as it has conditions
/// or operations, whichever is more, and leaves the rest to the next level.
const WIDTH_MAX: usize = 128;

/// Returns a transaction that applies all writes if all conditions hold.
pub fn nest(conditions: Vec<Compare>, mut writes: Vec<Op>) -> Txn {
    let groups = conditions.len().max(WIDTH_MAX / 2);
    if writes.len() > groups {
        let group = |writes: &[Op]| Op::from(writes.iter().cloned().fold(Txn::new(), Txn::and_then));
        writes = writes.chunks(writes.len().div_ceil(groups)).map(group).collect();
    }

    let guarded = conditions.into_iter().fold(Txn::new(), Txn::when);
    writes.into_iter().fold(guarded, Txn::and_then)
}
