//! Tests of the conversion of bodies.

use std::pin::Pin;

use bytes::Bytes;
use folkmoot_proto::etcdserverpb as pb;
use http::Response;
use hyper::body::Body as _;
use prost::Message as _;
use tokio::sync::mpsc;
use tonic::Status;

use super::request::{JsonBody, JsonRequest};
use super::response::convert;
use crate::limits::{Purpose, current_usage};
use crate::wire::{Method, PREFIX_BYTES, ResponseBody, frame_message};

/// Converts a request body. Returns the gRPC messages without length prefixes, and the error that ended it, if any.
async fn messages(path: &str, body: &[u8], frame_bytes: usize, limit: usize) -> (Vec<Bytes>, Option<Status>) {
    let (sender, receiver) = mpsc::channel(body.len() + 1);
    for part in body.chunks(frame_bytes) {
        sender.try_send(Bytes::copy_from_slice(part)).expect("there is room");
    }
    drop(sender);
    let mut body = JsonRequest::new(JsonBody::Messages(receiver), Method::at_route(path).unwrap(), limit);
    let mut messages = Vec::new();
    while let Some(frame) = std::future::poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
        match frame {
            Ok(frame) => messages.push(frame.into_data().unwrap().slice(PREFIX_BYTES..)),
            Err(error) => return (messages, Some(*error.downcast::<Status>().unwrap())),
        }
    }
    (messages, None)
}

#[tokio::test]
async fn a_stream_reads_all_json_values_and_a_unary_call_only_the_first() {
    let text = br#" {"ID":7}{"ID":"8"} {} {"ID":"x"}{"ID":9}"#;
    let keepalive = |id| pb::LeaseKeepAliveRequest { id }.encode_to_vec();
    for frame_bytes in [1, 5, 100] {
        let (stream, error) = messages("lease/keepalive", text, frame_bytes, 1000).await;
        assert_eq!(stream, [keepalive(7), keepalive(8), keepalive(0)], "the invalid value ends the stream");
        assert!(error.is_none());
        let (single, error) = messages("lease/revoke", text, frame_bytes, 1000).await;
        assert_eq!(single, [keepalive(7)]);
        assert!(error.is_none());
    }
}

#[tokio::test]
async fn a_unary_call_needs_a_complete_json_value_or_an_empty_body() {
    for (text, error) in
        [("{\"ID\":", "unexpected EOF"), ("5", "proto: syntax error (line 1:1): unexpected token 5")]
    {
        let (messages, status) = messages("lease/revoke", text.as_bytes(), 2, 1000).await;
        assert_eq!((messages.len(), status.unwrap().message()), (0, error));
    }
    for empty in ["", " \n"] {
        assert_eq!(messages("lease/leases", empty.as_bytes(), 1, 1000).await.0, [""]);
    }
}

#[tokio::test]
async fn a_value_above_the_limit_is_refused_before_its_end() {
    let endless = format!("{{\"ID\":\"{}", "1".repeat(10_000));
    for path in ["lease/revoke", "lease/keepalive"] {
        let (messages, status) = messages(path, endless.as_bytes(), 100, 1000).await;
        let status = status.unwrap();
        assert_eq!((messages.len(), status.code()), (0, tonic::Code::ResourceExhausted));
    }
}

async fn text_of(response: Response<ResponseBody>) -> Result<String, String> {
    let mut body = response.into_body();
    let mut text = Vec::new();
    while let Some(frame) = std::future::poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
        text.extend(frame.map_err(|status| status.message().to_owned())?.into_data().unwrap());
    }
    Ok(String::from_utf8(text).unwrap())
}

#[tokio::test]
async fn messages_of_a_stream_become_lines_and_an_error_the_last_line() {
    let message = |id| frame_message(&pb::LeaseKeepAliveResponse { header: None, id, ttl: 5 });
    let wire = [message(7), message(8)].concat();
    let lines = "{\"result\":{\"ID\":\"7\",\"TTL\":\"5\"}}\n{\"result\":{\"ID\":\"8\",\"TTL\":\"5\"}}\n";
    let older = r#""grpc_code":14,"http_code":503,"http_status":"Service Unavailable""#;
    let ended = format!("{{\"error\":{{\"code\":14,\"message\":\"etcdserver: no leader\",{older}}}}}\n");
    for frame_bytes in [1, 7, 100] {
        let frames: Vec<_> = wire.chunks(frame_bytes).map(|data| Ok(Bytes::copy_from_slice(data))).collect();
        let error = Err(Status::unavailable("etcdserver: no leader"));
        let body = ResponseBody::Messages(Box::pin(tokio_stream::iter(frames.into_iter().chain([error]))));
        let response = convert(Response::new(body), Method::at_route("lease/keepalive").unwrap(), None).await;
        assert_eq!(response.headers()["grpc-metadata-content-type"], "application/grpc");
        assert_eq!(text_of(response).await, Ok(format!("{lines}{ended}")));
    }
}

/// Returns the chunks of a watch whose messages have these numbers of large events.
async fn watch_chunks(event_counts: &[usize]) -> Vec<Bytes> {
    let kv = folkmoot_proto::mvccpb::KeyValue { value: vec![0; 100_000].into(), ..Default::default() };
    let event = folkmoot_proto::mvccpb::Event { kv: Some(kv), ..Default::default() };
    let message = |count: &usize| {
        frame_message(&pb::WatchResponse { events: vec![event.clone(); *count], ..Default::default() })
    };
    let wire: Bytes = event_counts.iter().map(message).collect::<Vec<_>>().concat().into();
    let body = ResponseBody::Messages(Box::pin(tokio_stream::iter([Ok(wire)])));
    let mut body = convert(Response::new(body), Method::at_route("watch").unwrap(), None).await.into_body();
    let mut chunks = Vec::new();
    while let Some(frame) = std::future::poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
        chunks.push(frame.unwrap().into_data().unwrap());
    }
    chunks
}

#[tokio::test]
async fn each_message_of_a_stream_is_one_chunk_within_the_memory_limits() {
    let is_one_value = |chunk: Bytes| serde_json::from_slice::<serde_json::Value>(&chunk).is_ok();
    let chunks = watch_chunks(&[0, 0, 30, 0, 100]).await;
    assert_eq!(
        chunks.into_iter().map(is_one_value).collect::<Vec<_>>(),
        [true, true, true, true, false, false]
    );
    let unsent = current_usage().charge_for(Purpose::Stream, folkmoot_core::limits::UNSENT_BYTES_MAX);
    assert!(watch_chunks(&[30]).await.len() > 1);
    drop(unsent);
    assert_eq!(watch_chunks(&[30]).await.len(), 1);
}

#[tokio::test]
async fn an_error_before_the_first_message_decides_the_http_status() {
    let error = Status::unauthenticated("etcdserver: invalid auth token");
    let fields = r#""code":16,"message":"etcdserver: invalid auth token""#;
    let older = r#""grpc_code":16,"http_code":401,"http_status":"Unauthorized""#;
    let of_call = format!(r#"{{"error":"etcdserver: invalid auth token",{fields}}}"#);
    for (path, text) in [("kv/range", of_call), ("watch", format!("{{\"error\":{{{fields},{older}}}}}\n"))] {
        let in_body = ResponseBody::Messages(Box::pin(tokio_stream::iter([Err(error.clone())])));
        let in_headers = error.clone().into_http::<tonic::body::Body>().map(|_| ResponseBody::End);
        for response in [Response::new(in_body), in_headers] {
            let response = convert(response, Method::at_route(path).unwrap(), None).await;
            assert_eq!(response.status(), 401);
            let challenge = response.headers().get("www-authenticate").map(|value| value.to_str().unwrap());
            assert_eq!(challenge, (path == "kv/range").then_some(error.message()));
            assert_eq!(text_of(response).await, Ok(text.clone()));
        }
    }
}

#[tokio::test]
async fn a_long_response_is_converted_while_it_is_sent() {
    let kv = folkmoot_proto::mvccpb::KeyValue { value: vec![0; 3000].into(), ..Default::default() };
    let response = pb::RangeResponse { kvs: vec![kv; 100], ..Default::default() };
    let body = ResponseBody::Message(frame_message(&response));
    let method = Method::at_route("kv/range").unwrap();
    let converted = convert(Response::new(body), method, None).await;
    assert!(matches!(converted.body(), ResponseBody::Json(_)));
    let text = text_of(converted).await.unwrap();
    let kv = serde_json::json!({ "value": "A".repeat(4000) });
    assert_eq!(text, serde_json::json!({ "kvs": vec![kv; 100] }).to_string());
    // The connection ends if the rest of the message cannot be read.
    let cut = frame_message(&response).slice(..200_000);
    let error = Err(Status::data_loss("value size does not match"));
    let body = ResponseBody::Pieces(Box::pin(tokio_stream::iter([Ok(cut), error])));
    let converted = convert(Response::new(body), method, None).await;
    assert_eq!(text_of(converted).await, Err("value size does not match".into()));
}
