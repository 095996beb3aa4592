//! Transactions.

use std::collections::BTreeMap;

use folkmoot_core::codec;
use folkmoot_core::event::EventKind;
use folkmoot_core::mvcc::validate;
use folkmoot_core::node::Reply;
use folkmoot_proto::etcdserverpb as pb;
use pb::compare::TargetUnion;
use pb::request_op::Request;

use crate::input::Input;
use crate::member::{Member, STEPS_MAX};

/// Checks that a rejected transaction changes nothing. Responses and the state hash must not depend on restarts, or on
/// which member the client is connected to. The keys at each revision must match a replay of the events.
pub fn txn(data: &[u8]) {
    let mut input = Input(data);
    // `reference` applies the same commands as `member`, but never writes its rows to the engine and never restarts.
    let mut member = Member::new();
    let mut reference = Member::new();
    for member in [&mut member, &mut reference] {
        member.apply(&codec::lease::grant(1, 10)).unwrap();
    }
    reference.has_client = input.flag();
    for _ in 0..STEPS_MAX {
        match input.byte() % 8 {
            _ if input.is_empty() => break,
            0..5 => apply(&mut member, &mut reference, transaction(&mut input, 0)),
            5 => member.store(),
            6 => member.restart(),
            _ => {
                let revision = input.number(16);
                assert_eq!(member.compact(revision), reference.compact(revision));
            }
        }
        assert_eq!(member.machine.applied(), reference.machine.applied());
    }

    let mut keys = BTreeMap::new();
    for batch in &member.history {
        for event in &batch.events {
            let before = keys.remove(&event.kv.key);
            if event.kind == EventKind::Put {
                keys.insert(&event.kv.key, &event.kv);
                let expected = before.map_or((1, batch.revision), |kv| (kv.version + 1, kv.create_revision));
                assert_eq!((event.kv.version, event.kv.create_revision), expected);
            }
        }
        if batch.revision >= member.compact_revision() {
            assert!(member.keys_at(batch.revision).iter().eq(keys.values().copied()), "{batch:?}");
        }
    }
}

fn apply(member: &mut Member, reference: &mut Member, request: pb::TxnRequest) {
    let command = codec::kv::txn(&request);
    let request = codec::kv::txn_from_wire(request);
    // The server proposes only transactions that pass this check.
    if validate::check_txn(&request, 12).is_err() {
        return;
    }
    let complete = |reply| match reply {
        Reply::Txn(result) => result.complete().unwrap(),
        other => panic!("wrong response: {other:?}"),
    };
    let state = |member: &Member| (member.revision(), member.machine.rows_bytes(), member.keys_at(0));
    let before = state(member);
    let response = member.apply(&command).map(complete);
    let expected = reference.apply(&command);
    if reference.has_client {
        assert_eq!(response, expected.map(complete));
    }
    if response.is_err() || validate::is_read_only(&request) {
        assert_eq!(state(member), before, "{request:?}");
    }
    if validate::is_read_only(&request) {
        assert_eq!(member.machine.store().reader().txn_read_only(&request), response.map_err(Into::into));
    }
}

fn transaction(input: &mut Input<'_>, depth: usize) -> pb::TxnRequest {
    let counts = input.byte();
    pb::TxnRequest {
        success: (0..counts & 3).map(|_| operation(input, depth)).collect(),
        compare: (0..counts >> 2 & 3).map(|_| compare(input)).collect(),
        failure: (0..counts >> 4 & 3).map(|_| operation(input, depth)).collect(),
    }
}

fn compare(input: &mut Input<'_>) -> pb::Compare {
    let target_union = match input.byte() % 6 {
        0 => Some(TargetUnion::Version(input.number(4))),
        1 => Some(TargetUnion::CreateRevision(input.number(16))),
        2 => Some(TargetUnion::ModRevision(input.number(16))),
        3 => Some(TargetUnion::Value(input.value())),
        4 => Some(TargetUnion::Lease(input.number(3))),
        _ => None,
    };
    let result = input.number(4) as i32;
    let target = input.number(5) as i32;
    pb::Compare { result, target, key: input.key(), range_end: input.range_end(), target_union }
}

fn operation(input: &mut Input<'_>, depth: usize) -> pb::RequestOp {
    let request = match input.byte() % 8 {
        0..3 => Request::RequestPut(put(input)),
        3 => Request::RequestDeleteRange(delete(input)),
        4 | 5 => Request::RequestRange(range(input)),
        _ if depth < 4 => Request::RequestTxn(transaction(input, depth + 1)),
        _ => return pb::RequestOp { request: None },
    };
    pb::RequestOp { request: Some(request) }
}

pub fn put(input: &mut Input<'_>) -> pb::PutRequest {
    let key = input.key();
    let value = input.value();
    let lease = input.number(3);
    let prev_kv = input.flag();
    let ignore_value = input.rarely();
    let ignore_lease = input.rarely();
    pb::PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease }
}

pub fn delete(input: &mut Input<'_>) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: input.key(), range_end: input.range_end(), prev_kv: input.flag() }
}

fn range(input: &mut Input<'_>) -> pb::RangeRequest {
    let mut range = pb::RangeRequest { key: input.key(), range_end: input.range_end(), ..Default::default() };
    for _ in 0..input.byte() % 6 {
        match input.byte() % 10 {
            0 => range.revision = input.number(16),
            1 => range.limit = input.number(4),
            2 => range.sort_order = input.number(3) as i32,
            3 => range.sort_target = input.number(5) as i32,
            4 => range.keys_only = true,
            5 => range.count_only = true,
            6 => range.min_mod_revision = input.number(16),
            7 => range.max_mod_revision = input.number(16),
            8 => range.min_create_revision = input.number(16),
            _ => range.max_create_revision = input.number(16),
        }
    }
    range
}
