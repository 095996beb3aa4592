//! Fuzzes the JSON gateway's request parsing, using `serde_json` and `prost-reflect` as reference implementations.

use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use folkmoot_server::gateway::{JsonBody, open};
use folkmoot_server::wire::PREFIX_BYTES;
use hyper::body::Body as _;
use prost::Message as _;
use prost_reflect::{DescriptorPool, DeserializeOptions, DynamicMessage};
use serde::de::IgnoredAny;
use serde_json::{Deserializer, Value};

use crate::input::Input;

/// Gateway paths under `/v3/`, each with its request message type.
const CALLS: [(&str, &str); 8] = [
    ("kv/txn", "etcdserverpb.TxnRequest"),
    ("kv/put", "etcdserverpb.PutRequest"),
    ("kv/range", "etcdserverpb.RangeRequest"),
    ("watch", "etcdserverpb.WatchRequest"),
    ("lease/keepalive", "etcdserverpb.LeaseKeepAliveRequest"),
    ("cluster/member/update", "etcdserverpb.MemberUpdateRequest"),
    ("auth/user/add", "etcdserverpb.AuthUserAddRequest"),
    ("auth/role/grant", "etcdserverpb.AuthRoleGrantPermissionRequest"),
];

static POOL: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(folkmoot_proto::DESCRIPTOR_SET).unwrap());

/// Checks that a body converts to the same messages no matter how it is split into chunks. Only valid JSON may be
/// accepted, and the result must follow the proto3 JSON mapping.
pub fn gateway_json(data: &[u8]) {
    let mut input = Input(data);
    let (path, name) = CALLS[usize::from(input.byte()) % CALLS.len()];
    let piece_bytes = input.piece_bytes();
    let messages = convert(path, input.0, usize::MAX);
    assert_eq!(convert(path, input.0, piece_bytes), messages);

    let descriptor = POOL.get_message_by_name(name).unwrap();
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    let mut values = Deserializer::from_slice(input.0).into_iter::<IgnoredAny>();
    for framed in messages.iter().flatten() {
        let (prefix, wire) = framed.split_at(PREFIX_BYTES);
        assert_eq!(prefix[1..], (wire.len() as u32).to_be_bytes());
        let message = DynamicMessage::decode(descriptor.clone(), wire).expect("valid protobuf");
        let start = values.byte_offset();
        values.next().transpose().expect("valid JSON");
        // The gateway accepts more forms than the reference, as etcd does.
        if let Ok(value) = serde_json::from_slice::<Value>(&input.0[start..values.byte_offset()])
            && !may_be_rounded(&value)
            && let Ok(expected) =
                DynamicMessage::deserialize_with_options(descriptor.clone(), &value, &options)
        {
            assert_eq!(message.encode_to_vec(), expected.encode_to_vec(), "{value}");
        }
    }
}

/// Returns whether `serde_json` parsed any number as a float so large that it may have lost precision.
fn may_be_rounded(value: &Value) -> bool {
    match value {
        Value::Array(values) => values.iter().any(may_be_rounded),
        Value::Object(fields) => fields.values().any(may_be_rounded),
        _ => value.is_f64() && value.as_f64().is_some_and(|number| number.abs() > 1e15),
    }
}

/// Converts a JSON body to gRPC messages. If the conversion fails, the last item is the error.
fn convert(path: &str, text: &[u8], piece_bytes: usize) -> Vec<Result<Bytes, String>> {
    let (sender, receiver) = tokio::sync::mpsc::channel(text.len() + 1);
    text.chunks(piece_bytes).for_each(|piece| sender.try_send(Bytes::copy_from_slice(piece)).unwrap());
    drop(sender);
    let request = http::Request::post(format!("/v3/{path}")).body(JsonBody::Messages(receiver)).unwrap();
    let Ok((_, mut request)) = open(request, 1 << 20) else { panic!("unknown path: {path}") };
    let mut context = Context::from_waker(Waker::noop());
    let frames = std::iter::from_fn(|| match Pin::new(request.body_mut()).poll_frame(&mut context) {
        Poll::Ready(frame) => frame,
        Poll::Pending => panic!("waits after the end of the body"),
    });
    frames
        .map(|frame| frame.map(|frame| frame.into_data().unwrap()).map_err(|error| error.to_string()))
        .collect()
}
