//! Clients that exceed a limit are cut off and counted in the metrics, while other clients are still served.

use std::time::Duration;

use folkmoot_core::limits::TXN_DEPTH_MAX;
use folkmoot_proto::etcdserverpb as pb;
use folkmoot_server::config::ClientLimits;
use futures_util::future::join_all;
use pb::request_op::Request as Op;
use pb::watch_request::RequestUnion;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic::Code;

use crate::auth::{add_user, cheap_hashes};
use crate::common::{
    TestServer, assert_status, bytes, put, put_request, watch_key, with_long_request_timeout,
};
use crate::metrics::{metrics, value};

/// The preface of HTTP/2 and an empty SETTINGS frame.
const GREETING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// The HPACK-encoded headers of a Put call.
const PUT_FIELDS: &[u8] = b"\x83\x86\x01\x01a\x04\x14/etcdserverpb.KV/Put\x0f\x10\x10application/grpc";
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

fn with_limits(change: impl FnOnce(&mut ClientLimits)) -> TestServer {
    TestServer::start_with(|config| {
        cheap_hashes(config);
        change(&mut config.limits);
    })
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Sends bytes on a new connection, and returns all that the server sends until it closes the connection.
async fn until_closed(server: &TestServer, sent: &[u8]) -> String {
    let mut stream = TcpStream::connect(server.addr()).await.unwrap();
    let mut received = Vec::new();
    // Ignore I/O errors: both the write and the read fail if the server resets the connection.
    let _ = stream.write_all(sent).await;
    let _ = tokio::time::timeout(Duration::from_secs(60), stream.read_to_end(&mut received))
        .await
        .expect("is closed");
    String::from_utf8_lossy(&received).into_owned()
}

async fn assert_counted(server: &TestServer, limits: &[&str]) {
    server.assert_serves().await;
    let text = metrics(server).await;
    for limit in limits {
        assert!(value(&text, &format!("folkmoot_limited_total{{limit=\"{limit}\"}}")) > 0.0, "{limit}");
    }
}

fn exceeds(setting: &str) -> String {
    format!("folkmoot: request exceeds a limit of the member, use less or raise it: {setting}")
}

#[tokio::test]
async fn floods_of_pings_settings_and_resets_end_their_connection() {
    let server = with_limits(|limits| limits.stream_resets = 50);
    let reset = |number: u32| {
        let stream = 2 * number + 1;
        [frame(HEADERS, END_HEADERS, stream, PUT_FIELDS), frame(RST_STREAM, 0, stream, &[0, 0, 0, 8])]
            .concat()
    };
    for flood in [
        frame(PING, 0, 0, &[0; 8]).repeat(1000),
        frame(SETTINGS, 0, 0, &[]).repeat(1000),
        (0..1000).flat_map(reset).collect(),
    ] {
        until_closed(&server, &[GREETING, &flood].concat()).await;
    }
    assert_counted(&server, &["pings", "stream_resets"]).await;
}

#[tokio::test]
async fn incomplete_requests_time_out_and_idle_watches_do_not() {
    let timeout = Duration::from_secs(2);
    let server = with_limits(|limits| (limits.header_timeout, limits.idle_timeout) = (timeout, timeout));
    let mut watcher = server.watcher().await;
    watcher.create(watch_key("still")).await;
    let open_headers = [GREETING, &frame(HEADERS, 0, 1, PUT_FIELDS)].concat();
    let beginnings: [&[u8]; 4] = [
        b"POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\n{",
        b"POST /v3/kv/put HTTP/1.1\r\nHost: a",
        &open_headers,
        b"",
    ];
    let without_message = async {
        let (mut client, connection) =
            h2::client::handshake(TcpStream::connect(server.addr()).await.unwrap()).await.unwrap();
        tokio::spawn(connection);
        let call = http::Request::post("http://a/etcdserverpb.Lease/LeaseGrant")
            .header("content-type", "application/grpc");
        let (response, _open) = client.send_request(call.body(()).unwrap(), false).unwrap();
        assert_eq!(response.await.unwrap().headers()["grpc-status"], "4");
    };
    let (answers, ()) =
        tokio::join!(join_all(beginnings.map(|sent| until_closed(&server, sent))), without_message);
    assert!(answers[0].contains("request is incomplete"), "{answers:?}");
    assert_counted(&server, &["slow_headers", "slow_bodies"]).await;
    assert_eq!(watcher.next().await.events.len(), 1);
}

/// Each input is small, and takes megabytes in the member. The store alone exceeds the limit.
#[tokio::test]
async fn memory_is_charged_by_what_a_request_causes() {
    let _store = std::hint::black_box(vec![1_u8; 80 << 20]);
    let server = with_limits(|limits| {
        (limits.memory_bytes, limits.connections) = (64 << 20, 64);
        (limits.header_timeout, limits.idle_timeout) = (Duration::from_secs(3600), Duration::from_secs(3600));
    });
    let mut watcher = server.watcher().await;
    watcher.create(watch_key("still")).await;
    let fields = b"\0\x01x\0".repeat(440);
    let calls = |frames: &dyn Fn(u32) -> Vec<u8>| (1..100).step_by(2).flat_map(frames).collect::<Vec<_>>();
    let urls = [&[0, 0, 0, 0x1f, 0x40][..], &b"\x0a\0".repeat(4000)].concat();
    for sent in [
        calls(&|id| frame(HEADERS, END_HEADERS, id, &[PUT_FIELDS, &fields].concat())),
        calls(&|id| {
            [call(id, "Watch/Watch"), frame(HEADERS, END_HEADERS | END_STREAM, id, &fields)].concat()
        }),
        calls(&|id| [call(id, "Cluster/MemberAdd"), frame(DATA, 0, id, &urls)].concat()),
        stalled_watches(20_000),
    ] {
        until_closed(&server, &[GREETING, &sent].concat()).await;
    }
    assert_counted(&server, &["memory"]).await;
    assert_eq!(watcher.next().await.events.len(), 1);
}

fn call(stream: u32, method: &str) -> Vec<u8> {
    let path = format!("/etcdserverpb.{method}");
    let fields = [
        &b"\x83\x86\x01\x01a\x04"[..],
        &[path.len() as u8],
        path.as_bytes(),
        b"\x0f\x10\x10application/grpc",
    ];
    frame(HEADERS, END_HEADERS, stream, &fields.concat())
}

/// Creates watches with a frame for each. The window for responses is 0, so the member leaves most frames unread.
fn stalled_watches(count: usize) -> Vec<u8> {
    let create = frame(DATA, 0, 1, b"\0\0\0\0\x05\x0a\x03\x0a\x01k");
    let acknowledge = frame(SETTINGS, 1, 0, &[]);
    [acknowledge, frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0]), call(1, "Watch/Watch"), create.repeat(count)]
        .concat()
}

#[tokio::test]
async fn a_stream_may_fill_its_window_with_tiny_frames() {
    let server = with_limits(|limits| limits.header_timeout = Duration::from_secs(3600));
    let mut stream = TcpStream::connect(server.addr()).await.unwrap();
    let mut received = Vec::new();
    // The first round trip makes the member announce its windows.
    let flood = stalled_watches(100_000);
    for (sent, ping) in [(GREETING, b"greeting"), (&flood[..], b"all read")] {
        stream.write_all(&[sent, &frame(PING, 0, 0, ping)].concat()).await.unwrap();
        while !received.windows(8).any(|bytes| bytes == ping) {
            assert_ne!(stream.read_buf(&mut received).await.unwrap(), 0);
        }
    }
}

#[tokio::test]
async fn an_unread_watch_response_does_not_hold_up_a_client_that_reads() {
    let server = TestServer::start_with(|config| {
        with_long_request_timeout(config);
        (config.limits.watch_buffers_bytes, config.limits.header_timeout) =
            (1 << 20, Duration::from_secs(3600));
        config.keepalive_interval = Duration::ZERO;
    });
    let mut kv = server.kv().await;
    for number in 0..6 {
        kv.put(put_request(&format!("k{number}"), &"v".repeat(600_000))).await.unwrap();
    }
    let all = pb::DeleteRangeRequest { key: bytes("k"), range_end: bytes("l"), prev_kv: false };
    let start_revision = kv.delete_range(all).await.unwrap().into_inner().header.unwrap().revision;
    let create =
        pb::WatchCreateRequest { range_end: bytes("l"), start_revision, prev_kv: true, ..watch_key("k") };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create.clone())) };
    let message = [vec![0; 4], prost::Message::encode_length_delimited_to_vec(&request)].concat();
    // This client receives the start of the response, and never extends its window.
    let mut stalled = TcpStream::connect(server.addr()).await.unwrap();
    stalled
        .write_all(&[GREETING, &call(1, "Watch/Watch"), &frame(DATA, 0, 1, &message)].concat())
        .await
        .unwrap();
    stalled.read_exact(&mut [0; 4096]).await.unwrap();
    let mut watcher = server.watcher().await;
    watcher.create(create).await;
    assert_eq!(watcher.next().await.events.len(), 6);
    assert_counted(&server, &["watch_buffers"]).await;
    // The connection ends, possibly with a reset.
    let _ = stalled.read_to_end(&mut Vec::new()).await;
}

#[tokio::test]
async fn large_headers_are_rejected() {
    let server = with_limits(|limits| limits.header_bytes = 8192);
    let filler = "x".repeat(12_000);
    let answer =
        until_closed(&server, format!("GET /version HTTP/1.1\r\nHost: a\r\nX: {filler}\r\n\r\n").as_bytes())
            .await;
    assert!(!answer.contains("200 OK"), "{answer}");
    server.kv().await.put(crate::auth::by(&filler, put_request("a", "1"))).await.unwrap_err();
    assert_counted(&server, &["header_bytes"]).await;
}

#[tokio::test]
async fn idle_connections_are_closed_in_favour_of_new_ones() {
    let server =
        with_limits(|limits| (limits.connections, limits.header_timeout) = (8, Duration::from_secs(3600)));
    let mut watcher = server.watcher().await;
    watcher.create(watch_key("still")).await;
    let _idle = join_all((0..30).map(|_| TcpStream::connect(server.addr()))).await;
    assert_counted(&server, &["connections"]).await;
    assert!(value(&metrics(&server).await, "folkmoot_connections") <= 8.0);
    assert_eq!(watcher.next().await.events.len(), 1);
}

#[tokio::test]
async fn connections_are_limited_by_address() {
    let server = with_limits(|limits| limits.connections_per_address = 2);
    let mut admitted = [server.kv().await, server.kv().await];
    for kv in &mut admitted {
        put(kv, "a", "1").await;
    }
    assert_eq!(until_closed(&server, b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n").await, "");
}

#[tokio::test]
async fn watches_are_limited_and_cancelling_frees_a_slot() {
    let server = with_limits(|limits| (limits.watches, limits.watches_per_connection) = (3, 2));
    let mut one = server.watcher().await;
    let mut other = server.watcher().await;
    let invalid = pb::WatchCreateRequest { range_end: bytes("a"), ..watch_key("b") };
    assert!(one.create(invalid).await.canceled);
    for _ in 0..2 {
        assert!(!one.create(watch_key("a")).await.canceled);
    }
    assert!(
        one.create(watch_key("a")).await.cancel_reason.ends_with(&exceeds("--max-watches-per-connection=2"))
    );
    assert!(!other.create(watch_key("a")).await.canceled);
    assert!(other.create(watch_key("a")).await.cancel_reason.ends_with(&exceeds("--max-watches=3")));
    one.ask(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 0 })).await;
    assert!(one.next().await.canceled);
    assert!(!other.create(watch_key("a")).await.canceled);
    assert_counted(&server, &["watches", "watches_per_connection"]).await;
}

#[tokio::test]
async fn leases_users_and_roles_are_limited() {
    let server = with_limits(|limits| (limits.leases, limits.users, limits.roles) = (1, 1, 1));
    let mut lease = server.lease().await;
    let mut auth = server.auth().await;
    let grant = |id| pb::LeaseGrantRequest { id, ttl: 3600 };
    lease.lease_grant(grant(1)).await.unwrap();
    assert_status(lease.lease_grant(grant(2)).await, Code::ResourceExhausted, &exceeds("--max-leases=1"));
    lease.lease_revoke(pb::LeaseRevokeRequest { id: 1 }).await.unwrap();
    lease.lease_grant(grant(2)).await.unwrap();
    add_user(&mut auth, "ann", &[]).await;
    let user = auth.user_add(pb::AuthUserAddRequest { name: "bob".into(), ..Default::default() }).await;
    assert_status(user, Code::ResourceExhausted, &exceeds("--max-users=1"));
    let role = auth.role_add(pb::AuthRoleAddRequest { name: "bob".into() }).await;
    assert_status(role, Code::ResourceExhausted, &exceeds("--max-roles=1"));
    assert_counted(&server, &["leases", "users", "roles"]).await;
}

#[tokio::test]
async fn ranges_and_transactions_are_limited() {
    let server = with_limits(|limits| limits.range_bytes = 15_000);
    let mut kv = server.kv().await;
    for key in ["a", "b"] {
        put(&mut kv, key, &"x".repeat(10_000)).await;
    }
    let both = pb::RangeRequest { key: bytes("a"), range_end: bytes("c"), ..Default::default() };
    let txn =
        |op| pb::TxnRequest { success: vec![pb::RequestOp { request: Some(op) }], ..Default::default() };
    let too_large = exceeds("--max-range-bytes=15000");
    assert_status(kv.range(both.clone()).await, Code::ResourceExhausted, &too_large);
    assert_status(kv.txn(txn(Op::RequestRange(both.clone()))).await, Code::ResourceExhausted, &too_large);
    kv.range(pb::RangeRequest { limit: 1, ..both }).await.unwrap();
    let too_deep = (0..TXN_DEPTH_MAX).fold(pb::TxnRequest::default(), |inner, _| txn(Op::RequestTxn(inner)));
    let nested = kv.txn(too_deep).await;
    assert_status(nested, Code::InvalidArgument, "etcdserver: too many operations in txn request");
    assert_counted(&server, &["range_bytes", "txn_depth"]).await;
}

#[tokio::test]
async fn writes_above_the_pending_limit_are_rejected_without_effect() {
    let server = with_limits(|limits| limits.pending_proposals = 1);
    let mut kv = server.kv().await;
    let results = join_all((0..1000).map(async |_| kv.clone().put(put_request("a", "1")).await)).await;
    let (done, rejected): (Vec<_>, Vec<_>) = results.into_iter().partition(Result::is_ok);
    assert!(!rejected.is_empty());
    rejected
        .into_iter()
        .for_each(|result| assert_status(result, Code::Unknown, "etcdserver: too many requests"));
    assert_eq!(put(&mut kv, "a", "1").await, done.len() as i64 + 2);
    assert_counted(&server, &["pending_requests"]).await;
}

#[tokio::test]
async fn a_write_overtakes_a_flood_to_another_prefix() {
    let server = TestServer::start_with(|config| {
        config.limits.write_window_bytes = 1;
        with_long_request_timeout(config);
    });
    let kv = server.kv().await;
    let keys = (0..=2000).map(|number| if number < 2000 { "/registry/events/a" } else { "/registry/pods/a" });
    let revisions = join_all(keys.map(async |key| put(&mut kv.clone(), key, "1").await)).await;
    assert!(revisions[2000] < 1900, "the last request got revision {}", revisions[2000]);
    let text = crate::metrics::metrics(&server).await;
    let of_events = |name| crate::metrics::value(&text, &format!("{name}{{prefix=\"/registry/events/\"}}"));
    assert_eq!((of_events("folkmoot_writes_total"), of_events("folkmoot_write_queue_length")), (2000.0, 0.0));
    assert!(of_events("folkmoot_write_queue_seconds_total") > 0.0);
}
