//! Describes requests and responses for log lines, in etcd's notation. A description contains keys, but never values.

use std::fmt::Write as _;

use folkmoot_proto::etcdserverpb as pb;
use pb::request_op::Request as Op;
use prost::Message as _;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

use super::method::Method;

/// Length in bytes at which a request description is truncated.
const CONTENT_BYTES_MAX: usize = 1024;
/// Bytes of a key that are logged.
const KEY_BYTES_MAX: usize = 128;
/// Placeholder for a count that is not available for this call, as in etcd.
pub const UNKNOWN: i64 = -1;

/// Returns the number of keys that a request writes.
pub fn request_count(method: Method) -> i64 {
    match method {
        Method::Put => 1,
        Method::Range | Method::DeleteRange => 0,
        _ => UNKNOWN,
    }
}

/// Returns the number of keys that a range matched or a delete removed.
pub fn response_count(method: Method, response: &[u8]) -> i64 {
    // Field numbers in `RangeResponse` and `DeleteRangeResponse`.
    const COUNT: u32 = 4;
    const DELETED: u32 = 2;

    match method {
        Method::Range => number_field(response, COUNT),
        Method::DeleteRange => number_field(response, DELETED),
        _ => UNKNOWN,
    }
}

/// Returns the integer field `number` of an encoded message without decoding the rest, which may be long.
fn number_field(mut message: &[u8], number: u32) -> i64 {
    while !message.is_empty() {
        let Ok((tag, wire_type)) = decode_key(&mut message) else { return UNKNOWN };
        if tag == number && wire_type == WireType::Varint {
            return decode_varint(&mut message).map_or(UNKNOWN, |number| number as i64);
        }
        if skip_field(wire_type, tag, &mut message, DecodeContext::default()).is_err() {
            return UNKNOWN;
        }
    }
    // Protobuf omits a field whose value is 0.
    0
}

/// Describes a request in etcd's notation. Returns an empty string for unsupported request types.
pub fn content(method: Method, encoded: &[u8]) -> String {
    let mut text = String::new();
    // An undecodable request has no description.
    let _ = push_request(&mut text, method, encoded);
    text.trim_end().to_owned()
}

fn push_request(text: &mut String, method: Method, encoded: &[u8]) -> Result<(), prost::DecodeError> {
    match method {
        Method::Put => push_put(text, &pb::PutRequest::decode(encoded)?),
        Method::Range | Method::RangeStream => push_range(text, &pb::RangeRequest::decode(encoded)?),
        Method::DeleteRange => {
            let delete = pb::DeleteRangeRequest::decode(encoded)?;
            push_keys(text, &delete.key, &delete.range_end);
        }
        Method::Txn => push_txn(text, &pb::TxnRequest::decode(encoded)?),
        _ => {}
    }
    Ok(())
}

fn push_keys(text: &mut String, key: &[u8], range_end: &[u8]) {
    for (name, key) in [("key", key), ("range_end", range_end)] {
        if !key.is_empty() {
            let shown = key[..key.len().min(KEY_BYTES_MAX)].escape_ascii();
            let cut = if key.len() > KEY_BYTES_MAX { "..." } else { "" };
            let _ = write!(text, "{name}:\"{shown}{cut}\" ");
        }
    }
}

fn push_put(text: &mut String, put: &pb::PutRequest) {
    push_keys(text, &put.key, &[]);
    let _ = write!(text, "value_size:{} ", put.value.len());
}

fn push_range(text: &mut String, range: &pb::RangeRequest) {
    push_keys(text, &range.key, &range.range_end);
    for (name, number) in [("limit", range.limit), ("revision", range.revision)] {
        if number != 0 {
            let _ = write!(text, "{name}:{number} ");
        }
    }
}

fn push_txn(text: &mut String, txn: &pb::TxnRequest) {
    text.push_str("compare:<");
    for compare in &txn.compare {
        if text.len() < CONTENT_BYTES_MAX {
            push_keys(text, &compare.key, &compare.range_end);
        }
    }

    for (name, ops) in [("success", &txn.success), ("failure", &txn.failure)] {
        let _ = write!(text, "> {name}:<");
        for op in ops {
            if text.len() >= CONTENT_BYTES_MAX {
                text.push_str("...");
                break;
            }
            if let Some(op) = &op.request {
                push_op(text, op);
            }
        }
    }
    text.push('>');
}

fn push_op(text: &mut String, op: &Op) {
    match op {
        Op::RequestPut(put) => {
            text.push_str("put ");
            push_put(text, put);
        }
        Op::RequestRange(range) => {
            text.push_str("range ");
            push_range(text, range);
        }
        Op::RequestDeleteRange(delete) => {
            text.push_str("delete_range ");
            push_keys(text, &delete.key, &delete.range_end);
        }
        Op::RequestTxn(inner) => push_txn(text, inner),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &'static str, value: &'static str) -> pb::PutRequest {
        pb::PutRequest { key: key.into(), value: value.into(), ..Default::default() }
    }

    #[test]
    fn a_request_is_described_without_its_values() {
        let text = content(Method::Put, &put("a\u{0}\"", "secret").encode_to_vec());
        assert_eq!(text, r#"key:"a\x00\"" value_size:6"#);
        let range =
            pb::RangeRequest { key: "a".into(), range_end: "b".into(), limit: 3, ..Default::default() };
        assert_eq!(content(Method::Range, &range.encode_to_vec()), r#"key:"a" range_end:"b" limit:3"#);
        let compare = pb::Compare {
            key: "c".into(),
            target_union: Some(pb::compare::TargetUnion::Value("secret".into())),
            ..Default::default()
        };
        let txn = pb::TxnRequest {
            compare: vec![compare],
            success: vec![pb::RequestOp { request: Some(Op::RequestPut(put("d", "secret"))) }],
            failure: vec![],
        };
        let text = content(Method::Txn, &txn.encode_to_vec());
        assert_eq!(text, r#"compare:<key:"c" > success:<put key:"d" value_size:6 > failure:<>"#);
    }

    #[test]
    fn a_description_is_bounded() {
        let ops = vec![pb::RequestOp { request: Some(Op::RequestPut(put("key", "value"))) }; 1000];
        let inner = pb::TxnRequest { success: ops.clone(), failure: ops, ..Default::default() };
        let nested = pb::RequestOp { request: Some(Op::RequestTxn(inner)) };
        let txn = pb::TxnRequest { success: vec![nested; 100], ..Default::default() };
        assert!(content(Method::Txn, &txn.encode_to_vec()).len() < 2 * CONTENT_BYTES_MAX);
        let long = pb::DeleteRangeRequest { key: vec![b'k'; 100_000].into(), ..Default::default() };
        assert!(content(Method::DeleteRange, &long.encode_to_vec()).len() < 2 * KEY_BYTES_MAX);
    }

    #[test]
    fn the_count_of_a_response_is_found_after_its_keys() {
        let kv = folkmoot_proto::mvccpb::KeyValue { key: "k".into(), ..Default::default() };
        let response = pb::RangeResponse { kvs: vec![kv; 3], count: 70_000, more: true, header: None };
        assert_eq!(response_count(Method::Range, &response.encode_to_vec()), 70_000);
        assert_eq!(response_count(Method::DeleteRange, &[]), 0);
        assert_eq!(response_count(Method::Range, b"\xff\xff"), UNKNOWN);
    }
}
