//! Tests of the conversion between JSON and protobuf. Every message type is checked against `prost-reflect`, an
//! independent proto3 JSON implementation. Where etcd deviates from the spec, the expected bodies and errors were
//! recorded from etcd 3.7.4.

use bytes::Bytes;
use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::framing::PREFIX_BYTES;
use proptest::prelude::*;
use prost::Message as _;
use prost_reflect::{
    DescriptorPool, DynamicMessage, Kind, MessageDescriptor, ReflectMessage as _, SerializeOptions, Value,
};

use crate::{Encoder, MessageId, Scanner, Signature, Step, decode};

fn to_json(message: MessageId, wire: &[u8]) -> String {
    let mut wire = Bytes::copy_from_slice(wire);
    let mut out = Vec::new();
    let mut encoder = Encoder::begin(message, wire.len(), &mut out);
    while encoder.step(&mut wire, &mut out).unwrap() != Step::Ended {}
    String::from_utf8(out).unwrap()
}

/// Returns a message with all fields set. `choice` selects the field that is set in each oneof.
fn filled(descriptor: MessageDescriptor, choice: usize, depth: usize) -> DynamicMessage {
    let mut message = DynamicMessage::new(descriptor.clone());
    for field in descriptor.fields() {
        let oneof = field.containing_oneof();
        let chosen = |fields: Vec<_>| fields[choice % fields.len()] == field;
        if oneof.is_some_and(|oneof| !chosen(oneof.fields().collect())) {
            continue;
        }
        let value = || match field.kind() {
            Kind::Bool => Value::Bool(true),
            Kind::Uint32 => Value::U32(u32::MAX),
            Kind::Int64 => Value::I64(i64::MIN),
            Kind::Uint64 => Value::U64(u64::MAX),
            Kind::String => Value::String("é\"\n<\\\u{1}".into()),
            Kind::Bytes => Value::Bytes(Bytes::from_static(b"\0\xff\xfe?>")),
            Kind::Enum(values) => Value::EnumNumber(values.values().last().unwrap().number()),
            Kind::Message(inner) => Value::Message(filled(inner, choice, depth - 1)),
            other => panic!("no value for {other:?}"),
        };
        if depth == 0 && matches!(field.kind(), Kind::Message(_)) {
            continue;
        }
        message
            .set_field(&field, if field.is_list() { Value::List(vec![value(), value()]) } else { value() });
    }
    message
}

fn reference_json(message: &DynamicMessage, proto_names: bool) -> String {
    let options = SerializeOptions::new().use_proto_field_name(proto_names);
    let mut out = serde_json::Serializer::new(Vec::new());
    message.serialize_with_options(&mut out, &options).unwrap();
    String::from_utf8(out.into_inner()).unwrap()
}

#[test]
fn every_message_of_every_method_is_converted_as_proto3_json_prescribes() {
    let pool = DescriptorPool::decode(folkmoot_proto::DESCRIPTOR_SET).unwrap();
    let mut count = 0;
    for method in pool.services().flat_map(|service| service.methods().collect::<Vec<_>>()) {
        let service = method.parent_service().full_name().to_owned();
        let known = Signature::of(&format!("/{service}/{}", method.name())).unwrap();
        for (id, descriptor) in [(known.request, method.input()), (known.response, method.output())] {
            for choice in 0..8 {
                let message = filled(descriptor.clone(), choice, 4);
                let text = reference_json(&message, true);
                assert_eq!(to_json(id, &message.encode_to_vec()), text);
                for text in [text, reference_json(&message, false)] {
                    let framed = decode(id, text.as_bytes()).unwrap();
                    let decoded = DynamicMessage::decode(message.descriptor(), &framed[PREFIX_BYTES..]);
                    assert_eq!(decoded.as_ref(), Ok(&message), "{text}");
                }
                count += 1;
            }
        }
    }
    assert!(count > 800, "{count}");
}

fn request_at(path: &str) -> MessageId {
    Signature::of(&format!("/etcdserverpb.{path}")).unwrap().request
}

#[test]
fn values_may_be_written_in_all_forms_that_etcd_accepts() {
    let cases = [
        ("KV/Put", r#"{"key":"YQ","lease":1e2}"#, r#"{"key":"YQ==","lease":"100"}"#),
        ("KV/Put", r#"{"key":"Pz8_-_8","lease":"1.50e1"}"#, r#"{"key":"Pz8/+/8=","lease":"15"}"#),
        ("KV/Put", r#"{"key":"Pz8\/\u002b\/8=\n\r\n\r","lease":70e-1}"#, r#"{"key":"Pz8/+/8=","lease":"7"}"#),
        ("KV/Put", r#" { "key" : "YQ==" , "prevKv" : true } "#, r#"{"key":"YQ==","prev_kv":true}"#),
        ("KV/Put", r#"{"key":null,"x":{"a":[1,"]",{"b":null}]},"value":"YQ=="}"#, r#"{"value":"YQ=="}"#),
        ("KV/Put", r#"{"key":"","lease":0,"prev_kv":false}"#, "{}"),
        ("KV/Range", r#"{"sort_order":"NOPE","sort_target":1}"#, r#"{"sort_target":"VERSION"}"#),
        (
            "Watch/Watch",
            r#"{"createRequest":{"filters":["NODELETE","NOPE",0]}}"#,
            r#"{"create_request":{"filters":[1,0]}}"#,
        ),
    ];
    for (path, text, canonical) in cases {
        let decoded = decode(request_at(path), text.trim().as_bytes()).map_err(|status| status.to_string());
        assert_eq!(decoded, Ok(decode(request_at(path), canonical.as_bytes()).unwrap()), "{text}");
    }
    // An explicit zero in a oneof must not be dropped like a default value.
    let compare = decode(request_at("KV/Txn"), br#"{"compare":[{"version":"0"}]}"#).unwrap();
    let compare = pb::TxnRequest::decode(&compare[PREFIX_BYTES..]).unwrap().compare.remove(0);
    assert_eq!(compare.target_union, Some(pb::compare::TargetUnion::Version(0)));
}

#[test]
fn invalid_values_have_etcds_error_messages() {
    let cases = [
        (
            "KV/Put",
            r#"{"key":"Zm9v","value":"%%%"}"#,
            r#"(line 1:23): invalid value for bytes field value: "%%%""#,
        ),
        (
            "KV/Put",
            r#"{"key":"Zm9v","value":"YQ="}"#,
            r#"(line 1:23): invalid value for bytes field value: "YQ=""#,
        ),
        ("KV/Put", r#"{"key":"Zm9v","value":5}"#, "(line 1:23): invalid value for bytes field value: 5"),
        (
            "KV/Put",
            r#"{"key":"Zm9v","lease":"x"}"#,
            r#"(line 1:23): invalid value for int64 field lease: "x""#,
        ),
        (
            "KV/Put",
            r#"{"key":"Zm9v","lease":" 1"}"#,
            r#"(line 1:23): invalid value for int64 field lease: " 1""#,
        ),
        ("KV/Put", r#"{"key":"Zm9v","lease":1.5}"#, "(line 1:23): invalid value for int64 field lease: 1.5"),
        (
            "KV/Put",
            r#"{"key":"Zm9v","lease":"99999999999999999999"}"#,
            r#"(line 1:23): invalid value for int64 field lease: "99999999999999999999""#,
        ),
        ("KV/Put", r#"{"prev_kv":"true"}"#, r#"(line 1:12): invalid value for bool field prevKv: "true""#),
        ("KV/Put", r#"{"prevKv":true,"prev_kv":true}"#, r#"(line 1:16): duplicate field "prev_kv""#),
        ("KV/Range", r#"{"sort_order":true}"#, "(line 1:15): invalid value for enum field sortOrder: true"),
        ("KV/Range", "{\n\"é\":1, \"limit\":{}}", "(line 2:16): invalid value for int64 field limit: {"),
        ("KV/Txn", r#"{"success":{}}"#, "syntax error (line 1:12): unexpected token {"),
        ("KV/Txn", r#"{"success":[null]}"#, "syntax error (line 1:13): unexpected token null"),
        ("KV/Put", "\"x\"", "syntax error (line 1:1): unexpected token \"x\""),
        (
            "KV/Txn",
            r#"{"success":[{"request_put":{"key":"YQ=="},"request_range":{"key":"YQ=="}}]}"#,
            "(line 1:43): error parsing \"request_range\", oneof etcdserverpb.RequestOp.request is already set",
        ),
    ];
    for (path, text, error) in cases {
        let status = decode(request_at(path), text.as_bytes()).unwrap_err();
        assert_eq!(
            (status.code(), status.message()),
            (tonic::Code::InvalidArgument, &*format!("proto: {error}"))
        );
    }
    let status = decode(request_at("KV/Put"), b"{\"key\":\"\xff\"}").unwrap_err();
    assert_eq!(status.message(), "proto: syntax error (line 1:8): invalid UTF-8 in string");
    let nested = format!("{}{}", r#"{"success":[{"request_txn":"#.repeat(200), "}]}".repeat(200));
    let status = decode(request_at("KV/Txn"), nested.as_bytes()).unwrap_err();
    assert_eq!(status.message(), "etcdserver: too many operations in txn request");
}

#[test]
fn a_response_has_the_form_that_etcd_gives_it() {
    let header = |revision| Some(pb::ResponseHeader { revision, ..Default::default() });
    let op = |response| pb::ResponseOp { response: Some(response) };
    let put = pb::PutResponse { header: header(6), prev_kv: None };
    let txn = pb::TxnResponse { header: header(0), succeeded: true, ..Default::default() };
    let response = pb::TxnResponse {
        header: Some(pb::ResponseHeader { cluster_id: u64::MAX, revision: 6, raft_term: 2, member_id: 0 }),
        succeeded: true,
        responses: vec![
            op(pb::response_op::Response::ResponsePut(put)),
            op(pb::response_op::Response::ResponseTxn(txn)),
        ],
    };
    assert_eq!(
        to_json(Signature::of("/etcdserverpb.KV/Txn").unwrap().response, &response.encode_to_vec()),
        "{\"header\":{\"cluster_id\":\"18446744073709551615\",\"revision\":\"6\",\"raft_term\":\"2\"},\
         \"succeeded\":true,\"responses\":[{\"response_put\":{\"header\":{\"revision\":\"6\"}}},\
         {\"response_txn\":{\"header\":{},\"succeeded\":true}}]}"
    );
}

proptest! {
    #[test]
    fn arbitrary_input_never_panics_the_conversion(
        parts in proptest::collection::vec(
            proptest::sample::select(vec![
                "{", "}", "[", "]", ",", ":", "\"key\":", "\"success\":[", "\"request_put\":{", "\"compare\":[{",
                "\"version\":", "null", "true", "-1.5e3", "0", "\"YQ==\"", "\"\\ud800\"", "\"\u{e9}\\\\\"", " ",
            ]),
            0..14,
        ),
    ) {
        let text = parts.concat();
        if let Ok(Some(length)) = Scanner::default().scan(text.as_bytes()) {
            let _ = decode(request_at("KV/Txn"), text[..length].trim().as_bytes());
        }
    }
}
