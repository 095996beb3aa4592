//! Converts KV requests and responses to and from their wire (protobuf) messages, and encodes and decodes the KV
//! commands in the log.
//!
//! Decoding copies no keys or values: they are slices of the command's bytes. The decoder rejects messages nested
//! about a hundred levels deep, which bounds the recursion of the conversions.

use bytes::Bytes;
use folkmoot_proto::etcdserverpb as pb;
use prost::Message as _;
use prost::encoding::{encoded_len_varint, key_len};

use super::event::key_value_to_wire;
use crate::command::{Command, Kind};
use crate::error::Fatal;
use crate::mvcc::{
    Compare, CompareOperand, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, RequestOp, ResponseOp, TxnRequest, TxnResponse,
};
use crate::types::KeyValue;
use crate::varint::get_uv;

fn unreadable(what: &str) -> Fatal {
    Fatal::Entry(format!("{what} command cannot be decoded"))
}

/// Encodes a put as a command.
pub fn put(request: &pb::PutRequest) -> Command {
    Command::new(Kind::Put, request.encode_to_vec())
}

/// Encodes a deletion as a command.
pub fn delete_range(request: &pb::DeleteRangeRequest) -> Command {
    Command::new(Kind::DeleteRange, request.encode_to_vec())
}

/// Encodes a transaction as a command.
pub fn txn(request: &pb::TxnRequest) -> Command {
    Command::new(Kind::Txn, request.encode_to_vec())
}

/// Encodes a compaction as a command.
pub fn compact(request: &pb::CompactionRequest) -> Command {
    Command::new(Kind::Compact, request.encode_to_vec())
}

/// Decodes a put.
pub fn decode_put(body: Bytes) -> Result<PutRequest, Fatal> {
    pb::PutRequest::decode(body).map(put_from_wire).map_err(|_| unreadable("put"))
}

/// Returns the key of an encoded put without decoding the rest; `None` unless the key is the first field. Encoders write
/// it first, but need not, and a later field may replace it. The result is therefore only a hint.
pub fn peek_put_key(body: &[u8]) -> Option<&[u8]> {
    /// Field number 1 with the wire type "length-delimited".
    const KEY_TAG: u8 = 0x0a;
    let mut rest = body.strip_prefix(&[KEY_TAG])?;
    let length = usize::try_from(get_uv(&mut rest)?).ok()?;
    rest.get(..length)
}

/// Decodes a deletion.
pub fn decode_delete_range(body: Bytes) -> Result<DeleteRangeRequest, Fatal> {
    pb::DeleteRangeRequest::decode(body).map(delete_range_from_wire).map_err(|_| unreadable("delete range"))
}

/// Decodes a transaction.
pub fn decode_txn(body: Bytes) -> Result<TxnRequest, Fatal> {
    pb::TxnRequest::decode(body).map(txn_from_wire).map_err(|_| unreadable("txn"))
}

/// Decodes the revision of a compaction. The request's `physical` flag matters only to the member that accepted it.
pub fn decode_compact(body: Bytes) -> Result<i64, Fatal> {
    Ok(pb::CompactionRequest::decode(body).map_err(|_| unreadable("compaction"))?.revision)
}

/// Converts a range request from the wire.
pub fn range_from_wire(request: pb::RangeRequest) -> RangeRequest {
    RangeRequest {
        key: request.key,
        range_end: request.range_end,
        limit: request.limit,
        revision: request.revision,
        sort_order: request.sort_order,
        sort_target: request.sort_target,
        serializable: request.serializable,
        keys_only: request.keys_only,
        count_only: request.count_only,
        min_mod_revision: request.min_mod_revision,
        max_mod_revision: request.max_mod_revision,
        min_create_revision: request.min_create_revision,
        max_create_revision: request.max_create_revision,
    }
}

/// Converts a put request from the wire.
pub fn put_from_wire(request: pb::PutRequest) -> PutRequest {
    PutRequest {
        key: request.key,
        value: request.value,
        lease: request.lease,
        prev_kv: request.prev_kv,
        ignore_value: request.ignore_value,
        ignore_lease: request.ignore_lease,
    }
}

/// Converts a deletion request from the wire.
pub fn delete_range_from_wire(request: pb::DeleteRangeRequest) -> DeleteRangeRequest {
    DeleteRangeRequest { key: request.key, range_end: request.range_end, prev_kv: request.prev_kv }
}

/// Converts a transaction from the wire.
pub fn txn_from_wire(request: pb::TxnRequest) -> TxnRequest {
    TxnRequest {
        compare: request.compare.into_iter().map(compare_from_wire).collect(),
        success: request.success.into_iter().map(op_from_wire).collect(),
        failure: request.failure.into_iter().map(op_from_wire).collect(),
    }
}

fn compare_from_wire(compare: pb::Compare) -> Compare {
    use pb::compare::TargetUnion;
    Compare {
        result: compare.result,
        target: compare.target,
        key: compare.key,
        range_end: compare.range_end,
        operand: match compare.target_union {
            None => CompareOperand::Unset,
            Some(TargetUnion::Version(number)) => CompareOperand::Version(number),
            Some(TargetUnion::CreateRevision(number)) => CompareOperand::CreateRevision(number),
            Some(TargetUnion::ModRevision(number)) => CompareOperand::ModRevision(number),
            Some(TargetUnion::Value(value)) => CompareOperand::Value(value),
            Some(TargetUnion::Lease(number)) => CompareOperand::Lease(number),
        },
    }
}

fn op_from_wire(op: pb::RequestOp) -> RequestOp {
    use pb::request_op::Request;
    match op.request {
        None => RequestOp::Unset,
        Some(Request::RequestRange(request)) => RequestOp::Range(range_from_wire(request)),
        Some(Request::RequestPut(request)) => RequestOp::Put(put_from_wire(request)),
        Some(Request::RequestDeleteRange(request)) => RequestOp::DeleteRange(delete_range_from_wire(request)),
        Some(Request::RequestTxn(request)) => RequestOp::Txn(txn_from_wire(request)),
    }
}

/// Converts a range response to the wire; the header gets the response's revision.
pub fn range_to_wire(response: RangeResponse, header: pb::ResponseHeader) -> pb::RangeResponse {
    pb::RangeResponse {
        header: Some(pb::ResponseHeader { revision: response.revision, ..header }),
        kvs: response.kvs.into_iter().map(key_value_to_wire).collect(),
        more: response.more,
        count: response.count,
    }
}

/// Wraps records in a range response with no other fields set, to be sent as one chunk of a larger response.
pub fn records_to_wire(kvs: Vec<KeyValue>) -> pb::RangeResponse {
    pb::RangeResponse { kvs: kvs.into_iter().map(key_value_to_wire).collect(), ..Default::default() }
}

/// Returns the encoded size in bytes of a record within a range response. Pass `kv` with its key and value left empty,
/// and give their real sizes in `key_bytes` and `value_bytes`.
pub fn record_wire_bytes(kv: KeyValue, [key_bytes, value_bytes]: [usize; 2]) -> usize {
    const KVS: u32 = 2;
    const KEY: u32 = 1;
    const VALUE: u32 = 5;
    let field = |tag, bytes: usize| key_len(tag) + encoded_len_varint(bytes as u64) + bytes;
    let unless_empty = |tag, bytes| if bytes == 0 { 0 } else { field(tag, bytes) };
    let numbers = key_value_to_wire(kv).encoded_len();
    field(KVS, numbers + unless_empty(KEY, key_bytes) + unless_empty(VALUE, value_bytes))
}

/// Converts a put response to the wire; the header gets the response's revision.
pub fn put_to_wire(response: PutResponse, header: pb::ResponseHeader) -> pb::PutResponse {
    pb::PutResponse {
        header: Some(pb::ResponseHeader { revision: response.revision, ..header }),
        prev_kv: response.prev_kv.map(key_value_to_wire),
    }
}

/// Converts a deletion response to the wire; the header gets the response's revision.
pub fn delete_range_to_wire(
    response: DeleteRangeResponse,
    header: pb::ResponseHeader,
) -> pb::DeleteRangeResponse {
    pb::DeleteRangeResponse {
        header: Some(pb::ResponseHeader { revision: response.revision, ..header }),
        deleted: response.deleted,
        prev_kvs: response.prev_kvs.into_iter().map(key_value_to_wire).collect(),
    }
}

/// Converts a transaction response to the wire; the header gets the response's revision. The header of each inner
/// response contains only a revision, which is 0 for a nested transaction.
pub fn txn_to_wire(response: TxnResponse, header: pb::ResponseHeader) -> pb::TxnResponse {
    pb::TxnResponse {
        header: Some(pb::ResponseHeader { revision: response.revision, ..header }),
        succeeded: response.succeeded,
        responses: response.responses.into_iter().map(response_op_to_wire).collect(),
    }
}

fn response_op_to_wire(response: ResponseOp) -> pb::ResponseOp {
    use pb::response_op::Response;
    let none = pb::ResponseHeader::default();
    let response = match response {
        ResponseOp::Range(response) => Response::ResponseRange(range_to_wire(response, none)),
        ResponseOp::Put(response) => Response::ResponsePut(put_to_wire(response, none)),
        ResponseOp::DeleteRange(response) => {
            Response::ResponseDeleteRange(delete_range_to_wire(response, none))
        }
        ResponseOp::Txn(response) => Response::ResponseTxn(txn_to_wire(response, none)),
    };
    pb::ResponseOp { response: Some(response) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_of_a_put_is_found_unless_it_is_incomplete() {
        let key = Bytes::from(vec![7; 200]);
        let body = put(&pb::PutRequest { key: key.clone(), value: "v".into(), ..Default::default() }).body;
        for end in 0..=body.len() {
            assert_eq!(peek_put_key(&body[..end]), (end >= 203).then_some(&key[..]), "{end}");
        }
        assert_eq!(peek_put_key(&body[203..]), None, "the value is no key");
    }

    fn nested(depth: usize) -> pb::TxnRequest {
        let mut request = pb::TxnRequest::default();
        for _ in 0..depth {
            let inner = pb::request_op::Request::RequestTxn(request);
            request = pb::TxnRequest {
                success: vec![pb::RequestOp { request: Some(inner) }],
                ..pb::TxnRequest::default()
            };
        }
        request
    }

    #[test]
    fn a_record_has_the_estimated_size_in_a_response() {
        for (value_bytes, lease) in [(0, 0), (1, 7), (127, -1), (128, 0), (70_000, i64::MAX)] {
            let without = KeyValue {
                key: Bytes::new(),
                create_revision: 2,
                mod_revision: 300,
                version: 1,
                lease: crate::types::LeaseId::from_wire(lease),
                value: Bytes::new(),
            };
            let key = Bytes::from_static(b"key");
            let value = vec![7; value_bytes].into();
            let with = KeyValue { key, value, ..without.clone() };
            assert_eq!(
                record_wire_bytes(without, [3, value_bytes]),
                records_to_wire(vec![with]).encoded_len()
            );
        }
    }

    #[test]
    fn a_put_is_read_without_copying_its_bytes() {
        let request = pb::PutRequest {
            key: Bytes::from_static(b"key"),
            value: Bytes::from_static(b"some value"),
            lease: 7,
            prev_kv: true,
            ignore_value: true,
            ignore_lease: true,
        };
        let body = put(&request).body;
        let inside = body.as_ptr_range();
        let read = decode_put(body.clone()).unwrap();
        assert!(inside.contains(&read.key.as_ptr()) && inside.contains(&read.value.as_ptr()));
        assert_eq!((&read.key[..], &read.value[..], read.lease), (&b"key"[..], &b"some value"[..], 7));
        assert!(read.prev_kv && read.ignore_value && read.ignore_lease);
    }

    #[test]
    fn unknown_enum_values_survive_the_conversion() {
        let range = pb::RangeRequest { sort_order: 9, sort_target: -1, ..pb::RangeRequest::default() };
        let read = range_from_wire(range);
        assert_eq!((read.sort_order, read.sort_target), (9, -1));
        let compare = pb::Compare { result: 17, target: 5, ..pb::Compare::default() };
        let request = pb::TxnRequest {
            compare: vec![compare],
            success: vec![pb::RequestOp { request: None }],
            failure: Vec::new(),
        };
        let read = decode_txn(txn(&request).body).unwrap();
        assert_eq!((read.compare[0].result, read.compare[0].target), (17, 5));
        assert_eq!(read.compare[0].operand, CompareOperand::Unset);
        assert_eq!(read.success, [RequestOp::Unset]);
    }

    #[test]
    fn a_compare_with_a_range_end_has_it_in_field_64() {
        let compare = pb::Compare { range_end: Bytes::from_static(b"z"), ..pb::Compare::default() };
        assert_eq!(compare.encode_to_vec(), b"\x82\x04\x01z");
    }

    #[test]
    fn a_txn_that_nests_too_deep_is_refused_by_the_decoder() {
        assert!(decode_txn(txn(&nested(20)).body).is_ok());
        assert!(decode_txn(txn(&nested(200)).body).is_err());
    }

    #[test]
    fn invalid_protobuf_is_refused() {
        let body = Bytes::from_static(b"\xff\xff\xff");
        assert!(decode_put(body.clone()).is_err());
        assert!(decode_delete_range(body.clone()).is_err());
        assert!(decode_txn(body.clone()).is_err());
        assert!(decode_compact(body).is_err());
    }

    #[test]
    fn nested_responses_have_only_a_revision_in_their_header() {
        let header = pb::ResponseHeader { cluster_id: 1, member_id: 2, revision: 0, raft_term: 3 };
        let inner = TxnResponse { revision: 0, succeeded: true, responses: Vec::new() };
        let put = PutResponse { revision: 8, prev_kv: None };
        let response = TxnResponse {
            revision: 8,
            succeeded: true,
            responses: vec![ResponseOp::Put(put), ResponseOp::Txn(inner)],
        };
        let wire = txn_to_wire(response, header);
        assert_eq!(wire.header, Some(pb::ResponseHeader { revision: 8, ..header }));
        let only_revision = pb::ResponseHeader { revision: 8, ..pb::ResponseHeader::default() };
        match wire.responses[0].response.clone().unwrap() {
            pb::response_op::Response::ResponsePut(put) => assert_eq!(put.header, Some(only_revision)),
            other => panic!("{other:?}"),
        }
        match wire.responses[1].response.clone().unwrap() {
            pb::response_op::Response::ResponseTxn(inner) => {
                assert_eq!(inner.header, Some(pb::ResponseHeader::default()));
            }
            other => panic!("{other:?}"),
        }
    }
}
