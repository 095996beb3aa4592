//! Tests the JSON gateway with a plain HTTP client. The expected responses were recorded from etcd 3.7.4. Errors
//! also have the fields of etcd 3.5.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use ::bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _};
use http::{Request, Response};
use hyper::body::{Body as _, Frame, Incoming};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;

use crate::auth::{BAD_TOKEN, NO_USER, cheap_hashes, enable, log_in};
use crate::common::{TestServer, put, put_request};

/// A request body that stays open until its sender is dropped.
struct Sent(mpsc::Receiver<Bytes>);

impl hyper::body::Body for Sent {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        self.0.poll_recv(cx).map(|data| data.map(|data| Ok(Frame::data(data))))
    }
}

async fn send<B>(server: &TestServer, request: Request<B>) -> Response<Incoming>
where
    B: hyper::body::Body<Data = Bytes, Error = Infallible> + Send + Unpin + 'static,
{
    let stream = tokio::net::TcpStream::connect(server.addr()).await.unwrap();
    let (mut client, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection.with_upgrades());
    client.send_request(request).await.unwrap()
}

/// Sends a request whose body is complete.
async fn call(
    server: &TestServer,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> Response<Incoming> {
    let mut request = Request::builder().method(method).uri(path).header("host", "localhost:2379");
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    send(server, request.body(body.to_owned()).unwrap()).await
}

async fn next(response: &mut Response<Incoming>) -> Option<Bytes> {
    let body = response.body_mut();
    let frame = std::future::poll_fn(|cx| Pin::new(&mut *body).poll_frame(cx)).await?;
    frame.expect("no error").into_data().ok()
}

async fn text(mut response: Response<Incoming>) -> String {
    let mut text = Vec::new();
    while let Some(data) = next(&mut response).await {
        text.extend_from_slice(&data);
    }
    String::from_utf8(text).unwrap()
}

/// Calls a method, and returns the HTTP status and the JSON response with its `header` field removed.
async fn post(server: &TestServer, path: &str, body: &str) -> (u16, Value) {
    let response = call(server, "POST", path, &[], body).await;
    let status = response.status().as_u16();
    assert_eq!(response.headers()["content-type"], "application/json");
    let mut value: Value = serde_json::from_str(&text(response).await).unwrap();
    if let Some(header) = value.as_object_mut().unwrap().remove("header") {
        assert!(header["cluster_id"].is_string() && header["raft_term"].is_string(), "{header}");
    }
    (status, value)
}

/// A streamed response, one JSON value per line.
struct Lines {
    response: Response<Incoming>,
    text: Vec<u8>,
}

impl Lines {
    fn of(response: Response<Incoming>) -> Self {
        Self { response, text: Vec::new() }
    }

    async fn next(&mut self) -> Value {
        loop {
            if let Some(end) = self.text.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.text.drain(..=end).collect();
                return serde_json::from_slice(&line).expect("a line is one value");
            }
            self.text.extend_from_slice(&next(&mut self.response).await.expect("another line"));
        }
    }
}

#[tokio::test]
async fn a_path_with_empty_segments_is_redirected_to_this_server_only() {
    let server = TestServer::start();
    for (path, wanted) in [
        ("//v3/kv///range?a=//", Some("/v3/kv/range?a=//")),
        ("///other.example/", Some("/other.example/")),
        ("//\\other.example/", None),
    ] {
        let response = call(&server, "POST", path, &[], "{}").await;
        let location = response.headers().get("location").map(|location| location.to_str().unwrap());
        assert_eq!((response.status() == 307, location), (wanted.is_some(), wanted), "{path}");
    }
}

#[tokio::test]
async fn an_error_at_the_start_of_a_stream_is_a_line_of_the_stream() {
    let server = TestServer::start();
    for (path, body) in [
        ("user/add", r#"{"name":"root","options":{"no_password":true}}"#),
        ("role/add", r#"{"name":"root"}"#),
        ("user/grant", r#"{"user":"root","role":"root"}"#),
        ("enable", ""),
    ] {
        assert_eq!(post(&server, &format!("/v3/auth/{path}"), body).await.0, 200, "{path}");
    }
    let expired =
        call(&server, "POST", "/v3/lease/keepalive", &[("authorization", "old.1")], r#"{"ID":1}"#).await;
    assert_eq!(expired.status(), 401);
    let line = text(expired).await;
    assert!(line.starts_with(r#"{"error":{"code":16,"message":"etcdserver: invalid auth token","#), "{line}");
    let anonymous = json!({ "error": {
        "code": 3, "message": "etcdserver: user name is empty",
        "grpc_code": 3, "http_code": 400, "http_status": "Bad Request",
    } });
    assert_eq!(post(&server, "/v3/maintenance/snapshot", "{}").await, (400, anonymous));
    let broken = json!({ "error": "unexpected EOF", "code": 3, "message": "unexpected EOF" });
    assert_eq!(post(&server, "/v3/maintenance/snapshot", "{").await, (400, broken));
}

#[tokio::test]
async fn keys_are_written_and_read_through_the_gateway() {
    let server = TestServer::start();
    assert_eq!(post(&server, "/v3/kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#).await, (200, json!({})));
    let kv = json!({
        "key": "Zm9v", "create_revision": "2", "mod_revision": "2", "version": "1", "value": "YmFy",
    });
    let got = post(&server, "/v3beta/kv/range", r#"{"key":"Zm9v"}"#).await;
    assert_eq!(got, (200, json!({ "kvs": [kv], "count": "1" })));
    let txn = r#"{"compare":[{"target":"VALUE","key":"Zm9v","value":"YmFy"}],
                  "success":[{"request_delete_range":{"key":"Zm9v","prev_kv":true}}]}"#;
    let deleted = json!({ "header": { "revision": "3" }, "deleted": "1", "prev_kvs": [kv] });
    let responses = json!([{ "response_delete_range": deleted }]);
    assert_eq!(
        post(&server, "/v3/kv/txn", txn).await,
        (200, json!({ "succeeded": true, "responses": responses }))
    );
    assert_eq!(post(&server, "/v3/kv/deleterange", r#"{"key":"Zm9v"}"#).await, (200, json!({})));
    let granted = post(&server, "/v3/lease/grant", r#"{"ID":7,"TTL":"60"}"#).await;
    assert_eq!(granted, (200, json!({ "ID": "7", "TTL": "60" })));
    assert_eq!(post(&server, "/v3/kv/lease/leases", "").await, (200, json!({ "leases": [{ "ID": "7" }] })));
}

#[tokio::test]
async fn errors_have_etcds_status_and_text() {
    let server = TestServer::start();
    let error = |code: i32, message: &str| json!({ "error": message, "code": code, "message": message });
    for (path, body, status, wanted) in [
        ("/v3/kv/put", "", 400, error(3, "etcdserver: key is not provided")),
        ("/v3/kv/put", "hello", 400, error(3, "invalid character 'h' looking for beginning of value")),
        ("/v3/kv/put", r#"{"key":"Zm9v""#, 400, error(3, "unexpected EOF")),
        (
            "/v3/lease/revoke",
            r#"{"ID":"x"}"#,
            400,
            error(3, "proto: (line 1:7): invalid value for int64 field ID: \"x\""),
        ),
        ("/v3/kv/lease/revoke", r#"{"ID":8}"#, 404, error(5, "etcdserver: requested lease not found")),
        ("/v3/auth/authenticate", "{}", 400, error(9, "etcdserver: authentication is not enabled")),
        ("/v3/election/leader", r#"{"name":"ZQ=="}"#, 500, error(2, "election: no leader")),
        ("/v3/kv/nothing", "{}", 404, error(5, "Not Found")),
        ("/v3/", "{}", 404, error(5, "Not Found")),
    ] {
        assert_eq!(post(&server, path, body).await, (status, wanted), "{path} {body}");
    }
    for (method, headers, status, wanted) in [
        ("GET", [("accept", "*/*")], 501, error(12, "Method Not Allowed")),
        ("POST", [("grpc-timeout", "xyz")], 400, error(3, "invalid grpc-timeout: xyz")),
        ("POST", [("grpc-timeout", "-1S")], 504, error(4, "context deadline exceeded")),
    ] {
        let response = call(&server, method, "/v3/kv/put", &headers, r#"{"key":"YQ=="}"#).await;
        assert_eq!(response.status(), status);
        assert_eq!(serde_json::from_str::<Value>(&text(response).await).unwrap(), wanted);
    }
    let large = format!("{{\"key\":\"YQ==\",\"value\":\"{}\"}}", "YQYQ".repeat(1 << 20));
    let (status, refused) = post(&server, "/v3/kv/put", &large).await;
    assert_eq!((status, &refused["code"]), (429, &json!(8)), "{refused}");
    server.assert_serves().await;
}

#[tokio::test]
async fn a_watch_continues_after_the_end_of_the_request_body() {
    let server = TestServer::start();
    let mut kv = server.kv().await;
    let body = r#"{"create_request":{"key":"a"}}{"create_request":{"key":"Yg==","watch_id":"5"}}"#;
    // "a" is not base64: as in etcd, the stream stays open without a watcher, and no header is sent.
    let waits = call(&server, "POST", "/v3/watch", &[], body);
    let body = r#"{"create_request":{"key":"YQ=="}} {"create_request":{"key":"Yg==","watch_id":"5"}}"#;
    let mut watch = tokio::select! {
        biased;
        _ = waits => panic!("a request without a watcher must get no response"),
        watch = call(&server, "POST", "/v3/watch", &[], body) => Lines::of(watch),
    };
    assert_eq!(watch.response.headers()["grpc-metadata-content-type"], "application/grpc");
    assert_eq!(watch.next().await["result"]["created"], true);
    let second = watch.next().await;
    assert_eq!((&second["result"]["watch_id"], &second["result"]["created"]), (&json!("5"), &json!(true)));
    for (key, id) in [("a", Value::Null), ("b", json!("5"))] {
        let revision = put(&mut kv, key, "1").await.to_string();
        let event = watch.next().await;
        assert_eq!(event["result"]["watch_id"], id);
        assert_eq!(event["result"]["events"][0]["kv"]["mod_revision"], revision, "{event}");
    }
}

#[tokio::test]
async fn requests_and_responses_of_a_stream_alternate_on_one_connection() {
    let server = TestServer::start();
    assert_eq!(post(&server, "/v3/lease/grant", r#"{"ID":7,"TTL":60}"#).await.0, 200);
    let (sender, receiver) = mpsc::channel(1);
    sender.send(Bytes::from_static(b"{\"ID\":7}")).await.unwrap();
    let request = Request::post("/v3/lease/keepalive").header("host", "x").body(Sent(receiver)).unwrap();
    let mut responses = Lines::of(send(&server, request).await);
    assert_eq!(responses.next().await["result"]["TTL"], "60");
    sender.send(Bytes::from_static(b"{\"ID\":")).await.unwrap();
    sender.send(Bytes::from_static(b"8}")).await.unwrap();
    assert_eq!(responses.next().await["result"]["ID"], "8");
    drop(sender);
    assert!(next(&mut responses.response).await.is_none(), "all keepalives are answered");
}

#[tokio::test]
async fn a_stream_ends_with_an_error_at_its_deadline() {
    let server = TestServer::start();
    let body = r#"{"create_request":{"key":"YQ=="}}"#;
    let watch = call(&server, "POST", "/v3/watch", &[("grpc-timeout", "3S")], body).await;
    let text = text(watch).await;
    let last = text.lines().last().unwrap();
    assert!(last.starts_with(r#"{"error":{"code":4,"message":"context deadline exceeded","#), "{last}");
}

#[tokio::test]
async fn a_long_range_and_a_snapshot_arrive_complete() {
    let server = TestServer::start();
    let mut kv = server.kv().await;
    let value = "v".repeat(1 << 20);
    for key in ["a", "b", "c", "d", "e"] {
        kv.put(put_request(key, &value)).await.unwrap();
    }
    let (status, range) = post(&server, "/v3/kv/range", r#"{"key":"AA==","range_end":"AA=="}"#).await;
    let kvs = range["kvs"].as_array().unwrap();
    assert_eq!((status, kvs.len(), &range["count"]), (200, 5, &json!("5")));
    assert!(kvs.iter().all(|kv| kv["value"].as_str().unwrap().len() == (1_usize << 20).div_ceil(3) * 4));
    let snapshot = text(call(&server, "POST", "/v3/maintenance/snapshot", &[], "{}").await).await;
    let messages: Vec<Value> = snapshot.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    // The checksum is the last message.
    assert_eq!(messages.last().unwrap()["result"]["blob"].as_str().unwrap().len(), 44);
    assert!(messages.len() > 2);
}

#[tokio::test]
async fn metadata_reaches_the_services() {
    let server = TestServer::start_with(cheap_hashes);
    let mut auth = server.auth().await;
    enable(&mut auth).await;
    let token = log_in(&mut auth, "root", "root").await.unwrap();
    for (header, value, error) in [
        ("authorization", token.as_str(), None),
        ("grpc-metadata-token", &token, None),
        ("grpc-metadata-token", "wrong.1", Some(BAD_TOKEN)),
        // Without the prefix, a header is not metadata.
        ("token", &token, Some(NO_USER)),
    ] {
        let response = call(&server, "POST", "/v3/kv/range", &[(header, value)], r#"{"key":"YQ=="}"#).await;
        let is_success = response.status().is_success();
        let body: Value = serde_json::from_str(&text(response).await).unwrap();
        assert_eq!((is_success, body["message"].as_str()), (error.is_none(), error), "{header}: {body}");
    }
}

#[tokio::test]
async fn cors_requests_are_allowed_and_unknown_hosts_are_rejected() {
    let server = TestServer::start_with(|config| {
        (config.cors, config.host_whitelist) = (vec!["*".into()], vec!["localhost".into()]);
    });
    let response = call(&server, "OPTIONS", "/v3/kv/put", &[("origin", "http://a.example")], "").await;
    assert_eq!(
        (response.status().as_u16(), &response.headers()["access-control-allow-origin"]),
        (200, &"*".parse().unwrap())
    );
    let request = Request::get("/version").header("host", "a.example").body(String::new()).unwrap();
    let refused = send(&server, request).await;
    assert_eq!(refused.status(), 421);
    let disabled = TestServer::start_with(|config| config.enable_grpc_gateway = false);
    let response = call(&disabled, "POST", "/v3/kv/put", &[], "{}").await;
    assert_eq!((response.status().as_u16(), text(response).await.as_str()), (404, "404 page not found\n"));
}

#[tokio::test]
async fn a_foreign_web_page_can_neither_write_nor_open_a_websocket() {
    let server = TestServer::start_with(|config| config.cors = vec!["https://good.example".into()]);
    for (origin, statuses) in [("https://evil.example", [403, 403]), ("https://good.example", [200, 101])] {
        let form = [("origin", origin), ("content-type", "text/plain")];
        let written = call(&server, "POST", "/v3/kv/put", &form, r#"{"key":"YQ=="}"#).await;
        let upgrade = [
            ("origin", origin),
            ("connection", "Upgrade"),
            ("upgrade", "websocket"),
            ("sec-websocket-version", "13"),
            ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
        ];
        let opened = call(&server, "GET", "/v3/watch", &upgrade, "").await;
        assert_eq!([written.status().as_u16(), opened.status().as_u16()], statuses, "{origin}");
    }
    assert_eq!(put(&mut server.kv().await, "a", "1").await, 3, "only one page has written");
    let rebound = Request::get("/metrics").header("host", "evil.example:2379").body(String::new()).unwrap();
    assert_eq!(send(&server, rebound).await.status(), 421);
}

#[tokio::test]
async fn each_message_of_a_websocket_is_a_request_or_a_response() {
    let server = TestServer::start();
    let request = Request::get("/v3/watch")
        .header("host", "localhost")
        .header("connection", "keep-alive, Upgrade")
        .header("upgrade", "websocket")
        .header("sec-websocket-version", "13")
        .header("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ==");
    let response = send(&server, request.body(String::new()).unwrap()).await;
    // The example of RFC 6455, section 1.3.
    let accepted = "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=";
    assert_eq!(
        (response.status().as_u16(), &response.headers()["sec-websocket-accept"]),
        (101, &accepted.parse().unwrap())
    );
    let stream = TokioIo::new(hyper::upgrade::on(response).await.unwrap());
    let mut socket = WebSocketStream::from_raw_socket(stream, Role::Client, None).await;
    socket.send(Message::text(r#"{"create_request":{"key":"YQ=="}}"#)).await.unwrap();
    let response = socket.next().await.unwrap().unwrap().into_text().unwrap();
    assert_eq!(serde_json::from_str::<Value>(&response).unwrap()["result"]["created"], true);
    let revision = put(&mut server.kv().await, "a", "1").await;
    let event = socket.next().await.unwrap().unwrap().into_text().unwrap();
    let event: Value = serde_json::from_str(&event).unwrap();
    assert_eq!(event["result"]["events"][0]["kv"]["mod_revision"], revision.to_string());
    socket.close(None).await.unwrap();
    while let Some(Ok(_)) = socket.next().await {}
    server.assert_serves().await;
}

#[tokio::test]
async fn an_election_is_observed_and_calls_are_counted() {
    let server = TestServer::start();
    let (_, won) = post(&server, "/v3/election/campaign", r#"{"name":"ZQ==","value":"MQ=="}"#).await;
    let mut leaders =
        Lines::of(call(&server, "POST", "/v3/election/observe", &[], r#"{"name":"ZQ=="}"#).await);
    assert_eq!(leaders.next().await["result"]["kv"]["value"], "MQ==");
    post(&server, "/v3/election/proclaim", &json!({ "leader": won["leader"], "value": "Mg==" }).to_string())
        .await;
    assert_eq!(leaders.next().await["result"]["kv"]["value"], "Mg==");
    post(&server, "/v3/kv/put", "{}").await;
    let failed = r#"grpc_server_handled_total{grpc_code="InvalidArgument",grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"} 1"#;
    assert!(crate::metrics::metrics(&server).await.contains(failed));
    let ready = text(call(&server, "GET", "/readyz?verbose&exclude=non_learner", &[], "").await).await;
    assert!(ready.contains("[+]linearizable_read ok") && !ready.contains("non_learner"), "{ready}");
}
