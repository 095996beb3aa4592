//! Converts between the history checker's types and the core's: requests into core commands, and core replies back into
//! history replies.

use bytes::Bytes;
use folkmoot_checkers::history::{
    self as h, CompareOp, CompareTarget, DeleteReply, Event, EventKind, KeyRange, OpReply, OpRequest,
    PutReply, RangeReply, Reply, ReplyBody, Request, TxnReply,
};
use folkmoot_core::command::Command;
use folkmoot_core::error::{Error, Failure};
use folkmoot_core::mvcc::{self, RangeResponse, ResponseOp};
use folkmoot_core::types::{KeyValue, LeaseId};
use folkmoot_core::watch::CreateRequest;
use folkmoot_core::{codec, node};
use folkmoot_proto::etcdserverpb as pb;

/// Returns the `key` and `range_end` of a range.
pub fn pair(range: &KeyRange) -> (Bytes, Bytes) {
    match range {
        KeyRange::One(key) => (key.clone(), Bytes::new()),
        KeyRange::Span(from, to) => (from.clone(), to.clone()),
        KeyRange::From(from) => (from.clone(), Bytes::from_static(b"\0")),
    }
}

/// Returns the command for a request that goes through the log.
///
/// # Panics
/// The request does not go through the log.
pub fn command(request: &Request) -> Command {
    match request {
        Request::Put(put) => codec::kv::put(&wire_put(put)),
        Request::Delete(delete) => codec::kv::delete_range(&wire_delete(delete)),
        Request::Txn(txn) => codec::kv::txn(&wire_txn(txn)),
        Request::Compact { revision } => {
            codec::kv::compact(&pb::CompactionRequest { revision: *revision, physical: false })
        }
        Request::LeaseGrant { id, ttl } => codec::lease::grant(*id, *ttl),
        Request::LeaseRevoke { id } => codec::lease::revoke(*id),
        Request::Range(_) | Request::LeaseKeepAlive { .. } | Request::LeaseTimeToLive { .. } => {
            unreachable!("not a command: {request:?}")
        }
    }
}

/// Converts a transaction to the core's type.
pub fn core_txn(txn: &h::TxnRequest) -> mvcc::TxnRequest {
    codec::kv::txn_from_wire(wire_txn(txn))
}

/// Converts a range request to the core's type.
pub fn core_range(range: &h::RangeRequest) -> mvcc::RangeRequest {
    codec::kv::range_from_wire(wire_range(range))
}

fn wire_put(put: &h::PutRequest) -> pb::PutRequest {
    pb::PutRequest {
        key: put.key.clone(),
        value: put.value.clone(),
        lease: put.lease,
        prev_kv: put.prev_kv,
        ignore_value: put.ignore_value,
        ignore_lease: put.ignore_lease,
    }
}

fn wire_delete(delete: &h::DeleteRequest) -> pb::DeleteRangeRequest {
    let (key, range_end) = pair(&delete.range);
    pb::DeleteRangeRequest { key, range_end, prev_kv: delete.prev_kv }
}

fn wire_range(range: &h::RangeRequest) -> pb::RangeRequest {
    let (key, range_end) = pair(&range.range);
    pb::RangeRequest {
        key,
        range_end,
        limit: range.limit,
        revision: range.revision,
        serializable: range.serializable,
        keys_only: range.keys_only,
        count_only: range.count_only,
        ..pb::RangeRequest::default()
    }
}

fn wire_txn(txn: &h::TxnRequest) -> pb::TxnRequest {
    let op = |op: &OpRequest| {
        let request = match op {
            OpRequest::Put(put) => pb::request_op::Request::RequestPut(wire_put(put)),
            OpRequest::Delete(delete) => pb::request_op::Request::RequestDeleteRange(wire_delete(delete)),
            OpRequest::Range(range) => pb::request_op::Request::RequestRange(wire_range(range)),
        };
        pb::RequestOp { request: Some(request) }
    };
    pb::TxnRequest {
        compare: txn.compare.iter().map(wire_compare).collect(),
        success: txn.success.iter().map(op).collect(),
        failure: txn.failure.iter().map(op).collect(),
    }
}

fn wire_compare(compare: &h::Compare) -> pb::Compare {
    use pb::compare::TargetUnion;
    let (key, range_end) = pair(&compare.range);
    let result = match compare.op {
        CompareOp::Equal => 0,
        CompareOp::Greater => 1,
        CompareOp::Less => 2,
        CompareOp::NotEqual => 3,
    };
    let (target, operand) = match &compare.target {
        CompareTarget::Version(number) => (0, TargetUnion::Version(*number)),
        CompareTarget::Create(number) => (1, TargetUnion::CreateRevision(*number)),
        CompareTarget::Mod(number) => (2, TargetUnion::ModRevision(*number)),
        CompareTarget::Value(value) => (3, TargetUnion::Value(value.clone())),
        CompareTarget::Lease(id) => (4, TargetUnion::Lease(*id)),
    };
    pb::Compare { result, target, key, range_end, target_union: Some(operand) }
}

/// Builds the core's `CreateRequest` for a watch.
pub fn create_request(watch: &h::WatchRequest, start_revision: i64, watch_id: i64) -> CreateRequest {
    let (key, range_end) = pair(&watch.range);
    CreateRequest {
        key,
        range_end,
        start_revision,
        watch_id,
        prev_kv: watch.prev_kv,
        progress_notify: true,
        fragment: watch.fragment,
        filters: [(0, watch.no_put), (1, watch.no_delete)]
            .iter()
            .filter(|(_, unwanted)| *unwanted)
            .map(|(number, _)| *number)
            .collect(),
    }
}

/// Converts a key with its value and metadata.
pub fn key_value(kv: KeyValue) -> h::KeyValue {
    h::KeyValue {
        key: kv.key,
        value: kv.value,
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        lease: LeaseId::to_wire(kv.lease),
    }
}

/// Converts an event.
pub fn event(event: &folkmoot_core::event::Event, prev: Option<&KeyValue>) -> Event {
    let kind = match event.kind {
        folkmoot_core::event::EventKind::Put => EventKind::Put,
        folkmoot_core::event::EventKind::Delete => EventKind::Delete,
    };
    Event { kind, kv: key_value(event.kv.clone()), prev_kv: prev.cloned().map(key_value) }
}

/// Converts the result of a range request.
pub fn range_reply(response: RangeResponse) -> Reply {
    Reply { revision: response.revision, body: ReplyBody::Range(range_body(response)) }
}

fn range_body(response: RangeResponse) -> RangeReply {
    RangeReply {
        kvs: response.kvs.into_iter().map(key_value).collect(),
        count: response.count,
        more: response.more,
    }
}

fn op_reply(response: ResponseOp) -> OpReply {
    match response {
        ResponseOp::Put(put) => OpReply::Put(PutReply { prev_kv: put.prev_kv.map(key_value) }),
        ResponseOp::DeleteRange(delete) => OpReply::Delete(DeleteReply {
            deleted: delete.deleted,
            prev_kvs: delete.prev_kvs.into_iter().map(key_value).collect(),
        }),
        ResponseOp::Range(range) => OpReply::Range(range_body(range)),
        ResponseOp::Txn(_) => unreachable!("no client nests transactions"),
    }
}

fn refusal(failure: Failure) -> Error {
    match failure {
        Failure::Request(error) => error,
        Failure::Fatal(fatal) => panic!("an answer cannot be completed: {fatal}"),
    }
}

/// Converts a core reply. Returns `None` for a read index reply, which only signals that the read can now run.
///
/// # Errors
/// `AppliedWithoutResponse`: the command took effect, but its answer can no longer be read.
pub fn reply(reply: node::Reply) -> Result<Option<Reply>, Error> {
    let (revision, body) = match reply {
        node::Reply::ReadIndex { .. } => return Ok(None),
        node::Reply::Put(put) => {
            (put.revision, ReplyBody::Put(PutReply { prev_kv: put.prev_kv.map(key_value) }))
        }
        node::Reply::DeleteRange(result) => {
            let delete = result.complete().map_err(refusal)?;
            let prev_kvs = delete.prev_kvs.into_iter().map(key_value).collect();
            (delete.revision, ReplyBody::Delete(DeleteReply { deleted: delete.deleted, prev_kvs }))
        }
        node::Reply::Txn(result) => {
            let txn = result.complete().map_err(refusal)?;
            let responses = txn.responses.into_iter().map(op_reply).collect();
            (txn.revision, ReplyBody::Txn(TxnReply { succeeded: txn.succeeded, responses }))
        }
        node::Reply::Compact { revision } => (revision, ReplyBody::Compact),
        node::Reply::LeaseGrant { id, ttl, revision } => {
            (revision, ReplyBody::LeaseGrant { id: id.get(), ttl })
        }
        node::Reply::LeaseRevoke { revision } => (revision, ReplyBody::LeaseRevoke),
        node::Reply::LeaseRenewed { ttl, revision, .. } => (revision, ReplyBody::LeaseKeepAlive { ttl }),
        node::Reply::LeaseTimeToLive { ttl, granted_ttl, keys, revision } => {
            (revision, ReplyBody::LeaseTimeToLive { ttl, granted_ttl, keys: keys.iter().cloned().collect() })
        }
        other => unreachable!("no client sends this request: {other:?}"),
    };
    Ok(Some(Reply { revision, body }))
}
