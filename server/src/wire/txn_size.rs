//! Counts a transaction's operations before decoding it, so that a small request cannot exhaust memory. An empty
//! operation takes two bytes on the wire but a hundred times as many once decoded.

use folkmoot_core::limits::TXN_DEPTH_MAX;
use folkmoot_proto::etcdserverpb::TxnRequest;
use folkmoot_proto::etcdserverpb::request_op::Request;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// The total number of operations, across all branches and nesting levels, is limited to `--max-txn-ops` times this
/// factor.
const TOTAL_FACTOR: usize = 64;
/// Size of an empty operation on the wire.
const OP_BYTES_MIN: usize = 2;

/// Returns whether an encoded `TxnRequest` has too many conditions and operations. `ops_max` is `--max-txn-ops`.
pub fn has_too_many_ops(encoded: &[u8], ops_max: usize) -> bool {
    let mut ops_left = ops_max.saturating_mul(TOTAL_FACTOR);
    let may_have_too_many = encoded.len() / OP_BYTES_MIN > ops_left;
    // A short request needs no count. The outermost transaction has depth 1.
    may_have_too_many && count(encoded, 1, &mut ops_left).is_none()
}

/// Returns the memory of a decoded transaction without its keys and values, in bytes.
pub fn decoded_bytes(txn: &TxnRequest) -> usize {
    let ops = txn.success.iter().chain(&txn.failure).map(|op| match &op.request {
        Some(Request::RequestTxn(inner)) => size_of_val(op) + decoded_bytes(inner),
        _ => size_of_val(op),
    });
    size_of_val(&txn.compare[..]) + ops.sum::<usize>()
}

/// Subtracts the number of operations from `left`. Returns `None` if `left` runs out or the nesting is too deep.
fn count(txn: &[u8], depth: usize, left: &mut usize) -> Option<()> {
    // Field numbers in `TxnRequest` and `RequestOp`.
    const COMPARE: u32 = 1;
    const REQUEST_TXN: u32 = 4;

    for (number, op) in messages_in(txn) {
        if depth > TXN_DEPTH_MAX {
            return None;
        }
        *left = left.checked_sub(1)?;
        if number == COMPARE {
            continue;
        }

        for (kind, inner) in messages_in(op) {
            if kind == REQUEST_TXN {
                count(inner, depth + 1, left)?;
            }
        }
    }
    Some(())
}

/// Returns the field number and content of each length-delimited field. Stops at the first invalid field, leaving the
/// decoder to report it.
fn messages_in(mut message: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    std::iter::from_fn(move || {
        while !message.is_empty() {
            let (number, wire_type) = decode_key(&mut message).ok()?;
            if wire_type == WireType::LengthDelimited {
                let length = usize::try_from(decode_varint(&mut message).ok()?).ok()?;
                // Include a field whose length is wrong, because the decoder parses its content before rejecting it.
                let content = message.split_off(..length.min(message.len()))?;
                return Some((number, content));
            }
            skip_field(wire_type, number, &mut message, DecodeContext::default()).ok()?;
        }
        None
    })
}

#[cfg(test)]
mod tests {
    use folkmoot_proto::etcdserverpb::{PutRequest, RequestOp};
    use prost::Message as _;

    use super::*;

    #[test]
    fn nested_operations_are_counted_and_value_bytes_are_not() {
        let txn =
            |request, count| TxnRequest { failure: vec![RequestOp { request }; count], ..Default::default() };
        let too_many = |txn: TxnRequest| has_too_many_ops(&txn.encode_to_vec(), 128);
        let value = txn(None, 10_000).encode_to_vec().into();
        assert!(!too_many(txn(Some(Request::RequestPut(PutRequest { value, ..Default::default() })), 10)));
        assert!(too_many(txn(None, 10_000)));
        assert!(too_many(txn(Some(Request::RequestTxn(txn(None, 100))), 100)));
    }
}
