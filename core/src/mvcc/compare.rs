//! Conditions of transactions. Absent keys and unknown enum values give the same results as in etcd.

use std::cmp::Ordering;

use bytes::Bytes;

use super::index::Live;
use super::range::View;
use super::request::{Compare, CompareOperand, RequestOp, TxnRequest, compare_result, compare_target};
use super::store::Miss;
use super::work::Allowance;
use crate::error::Error;
use crate::limits::TXN_DEPTH_MAX;
use crate::types::KeyRange;

/// Records which branches a transaction takes (`true` means `success`). There is one item for the outer transaction and
/// one for each inner transaction that will run, in the order in which they are visited.
pub(super) type Path = Vec<bool>;

/// Evaluates the conditions of a transaction and of all inner transactions that will run, against the state before the
/// outer transaction starts. Inner conditions do not see the changes of outer operations.
pub(super) fn choose(view: &View<'_>, request: &TxnRequest, allowance: &mut Allowance) -> Result<Path, Miss> {
    let mut path = Vec::new();
    choose_at(view, request, 1, allowance, &mut path)?;
    Ok(path)
}

fn choose_at(
    view: &View<'_>,
    request: &TxnRequest,
    depth: usize,
    allowance: &mut Allowance,
    path: &mut Path,
) -> Result<(), Miss> {
    if depth > TXN_DEPTH_MAX {
        return Err(Error::TooManyOps.into());
    }
    let succeeded = succeeds(view, request, allowance)?;
    path.push(succeeded);
    for op in branch(request, succeeded) {
        if let RequestOp::Txn(inner) = op {
            choose_at(view, inner, depth + 1, allowance, path)?;
        }
    }
    Ok(())
}

/// Returns whether all of the transaction's own conditions hold. Nested transactions are not evaluated.
pub(super) fn succeeds(
    view: &View<'_>,
    request: &TxnRequest,
    allowance: &mut Allowance,
) -> Result<bool, Miss> {
    for compare in &request.compare {
        allowance.charge_compare(view.tree, compare)?;
        if !holds(view, compare)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns the operations of a branch.
pub(super) fn branch(request: &TxnRequest, succeeded: bool) -> &[RequestOp] {
    if succeeded { &request.success } else { &request.failure }
}

fn holds(view: &View<'_>, compare: &Compare) -> Result<bool, Miss> {
    let keys = KeyRange::from_wire(compare.key.clone(), compare.range_end.clone());
    let mut absent = true;
    for live in view.tree.range(&keys) {
        absent = false;
        if !satisfies(compare, order(view, compare, live)?) {
            return Ok(false);
        }
    }
    if absent {
        // An operand cannot express "no value". A condition on the value of an absent key is therefore always false, as
        // in etcd.
        return Ok(compare.target != compare_target::VALUE
            && satisfies(compare, order_of_numbers(compare, &KeyMetadata::default())));
    }
    Ok(true)
}

#[derive(Default)]
struct KeyMetadata {
    version: i64,
    create_revision: i64,
    mod_revision: i64,
    lease: i64,
}

fn order(view: &View<'_>, compare: &Compare, live: &Live) -> Result<Ordering, Miss> {
    if compare.target == compare_target::VALUE {
        let empty = Bytes::new();
        let given = match &compare.operand {
            CompareOperand::Value(value) => value,
            _ => &empty,
        };
        return Ok(view.value(live)?.cmp(given));
    }
    let numbers = KeyMetadata {
        version: live.version,
        create_revision: live.create_revision,
        mod_revision: live.mod_main,
        lease: live.lease,
    };
    Ok(order_of_numbers(compare, &numbers))
}

/// Compares the key's version, revision or lease with the operand. An operand whose kind does not match the target
/// counts as 0.
fn order_of_numbers(compare: &Compare, own: &KeyMetadata) -> Ordering {
    let (own, given) = match (compare.target, &compare.operand) {
        (compare_target::VERSION, CompareOperand::Version(given)) => (own.version, *given),
        (compare_target::VERSION, _) => (own.version, 0),
        (compare_target::CREATE, CompareOperand::CreateRevision(given)) => (own.create_revision, *given),
        (compare_target::CREATE, _) => (own.create_revision, 0),
        (compare_target::MOD, CompareOperand::ModRevision(given)) => (own.mod_revision, *given),
        (compare_target::MOD, _) => (own.mod_revision, 0),
        (compare_target::LEASE, CompareOperand::Lease(given)) => (own.lease, *given),
        (compare_target::LEASE, _) => (own.lease, 0),
        // An unknown target compares equal.
        _ => (0, 0),
    };
    own.cmp(&given)
}

fn satisfies(compare: &Compare, order: Ordering) -> bool {
    match compare.result {
        compare_result::EQUAL => order.is_eq(),
        compare_result::GREATER => order.is_gt(),
        compare_result::LESS => order.is_lt(),
        compare_result::NOT_EQUAL => order.is_ne(),
        // An unknown comparison operator evaluates to true.
        _ => true,
    }
}
