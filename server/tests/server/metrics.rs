//! A running member's metrics, and the dedicated metrics listener.

use std::net::SocketAddr;
use std::time::Duration;

use crate::common::{TestServer, bytes, put, put_request, watch_key};
use folkmoot_proto::etcdserverpb as pb;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// Sends a request and returns the head and the body of the response.
pub async fn request(address: SocketAddr, line: &str) -> (String, String) {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = format!("{line} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    let (head, body) = response.split_once("\r\n\r\n").expect("a response");
    (head.to_owned(), body.to_owned())
}

pub async fn metrics(server: &TestServer) -> String {
    let (head, body) = request(server.addr(), "GET /metrics").await;
    assert!(head.starts_with("HTTP/1.1 200") && head.contains("version=0.0.4"), "{head}");
    body
}

pub fn value(text: &str, series: &str) -> f64 {
    let line = text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    line.unwrap_or_else(|| panic!("{series} is missing in\n{text}")).parse().expect("a number")
}

#[tokio::test]
async fn operations_are_counted_as_etcd_counts_them() {
    let server = TestServer::start();
    let mut kv = server.kv().await;
    for key in ["a", "b", "c"] {
        put(&mut kv, key, "12").await;
    }
    let delete = |key| pb::DeleteRangeRequest { key: bytes(key), ..Default::default() };
    kv.delete_range(delete("a")).await.unwrap();
    kv.delete_range(delete("missing")).await.unwrap();
    let op =
        |key| pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put_request(key, "1"))) };
    kv.txn(pb::TxnRequest { success: vec![op("d"), op("e")], ..Default::default() }).await.unwrap();
    kv.range(pb::RangeRequest { key: bytes("b"), revision: 99, ..Default::default() }).await.unwrap_err();
    let text = metrics(&server).await;
    for (series, expected) in [
        ("etcd_mvcc_put_total", 5.0),
        ("etcd_mvcc_delete_total", 2.0),
        ("etcd_mvcc_txn_total", 1.0),
        ("etcd_debugging_mvcc_keys_total", 4.0),
        ("etcd_debugging_mvcc_total_put_size_in_bytes", 13.0),
        ("etcd_server_has_leader", 1.0),
        ("etcd_server_is_leader", 1.0),
        ("etcd_server_is_learner", 0.0),
        ("etcd_server_leader_changes_seen_total", 1.0),
        ("etcd_server_quota_backend_bytes", 2_147_483_648.0),
        ("etcd_server_version{server_version=\"3.7.0\"}", 1.0),
        ("etcd_cluster_version{cluster_version=\"3.7\"}", 1.0),
        ("etcd_server_proposals_pending", 0.0),
        ("etcd_server_apply_duration_seconds_count{op=\"Put\",success=\"true\",version=\"v3\"}", 3.0),
        ("etcd_server_request_duration_seconds_count{success=\"true\",type=\"Txn\"}", 1.0),
        ("etcd_server_range_duration_seconds_count{success=\"false\"}", 1.0),
        (
            "grpc_server_handled_total{grpc_code=\"OK\",grpc_method=\"Put\",grpc_service=\"etcdserverpb.KV\",\
             grpc_type=\"unary\"}",
            3.0,
        ),
        (
            "grpc_server_handled_total{grpc_code=\"OutOfRange\",grpc_method=\"Range\",\
             grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"}",
            1.0,
        ),
        ("folkmoot_connections", 2.0),
    ] {
        assert_eq!(value(&text, series), expected, "{series}");
    }
    for series in [
        "etcd_disk_wal_fsync_duration_seconds_count",
        "etcd_disk_wal_write_bytes_total",
        "etcd_mvcc_db_total_size_in_bytes",
        "etcd_network_client_grpc_received_bytes_total",
        "process_resident_memory_bytes",
        "folkmoot_memory_bytes{part=\"engine\"}",
    ] {
        assert!(value(&text, series) > 0.0, "{series}");
    }
}

#[tokio::test]
async fn a_watch_of_a_disconnected_client_counts_as_cancelled() {
    let server = TestServer::start();
    for _ in 0..3 {
        let mut watcher = server.watcher().await;
        watcher.create(watch_key("a")).await;
    }
    let cancelled = "grpc_server_handled_total{grpc_code=\"Canceled\",grpc_method=\"Watch\",\
                     grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"}";
    let counted = async {
        while value(&metrics(&server).await, cancelled) < 3.0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), counted).await.expect("all are counted");
}

/// Waits until a counter is above zero for a method, and returns the line of that series.
async fn first_count(server: &TestServer, counter: &str, method: &str) -> String {
    let label = format!("grpc_method=\"{method}\"");
    let is_counted =
        |line: &&str| line.starts_with(counter) && line.contains(&label) && !line.ends_with(" 0");
    let counted = async {
        loop {
            if let Some(line) = metrics(server).await.lines().find(is_counted) {
                return line.to_owned();
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), counted).await.expect("the call is counted")
}

#[tokio::test]
async fn a_request_that_its_client_abandons_counts_as_cancelled() {
    for disconnects in [false, true] {
        let server = TestServer::start();
        for (service, method) in [("Maintenance", "Status"), ("Lease", "LeaseRevoke"), ("KV", "Put")] {
            let stream = TcpStream::connect(server.addr()).await.unwrap();
            let (mut client, connection) = h2::client::handshake(stream).await.unwrap();
            let connection = tokio::spawn(connection);
            let call = http::Request::post(format!("http://a/etcdserverpb.{service}/{method}"))
                .header("content-type", "application/grpc");
            let (_response, mut body) = client.send_request(call.body(()).unwrap(), false).unwrap();
            first_count(&server, "grpc_server_started_total", method).await;

            if disconnects {
                connection.abort();
            } else {
                body.send_reset(h2::Reason::CANCEL);
            }

            let handled = first_count(&server, "grpc_server_handled_total", method).await;
            assert!(handled.contains("grpc_code=\"Canceled\""), "{handled}");
        }
    }
}

#[tokio::test]
async fn an_unread_response_over_http_1_counts_as_memory_of_its_connection() {
    let server = TestServer::start();
    let mut stalled = TcpStream::connect(server.addr()).await.unwrap();
    // These responses are larger than any socket buffer.
    stalled.write_all("GET /metrics HTTP/1.1\r\nHost: a\r\n\r\n".repeat(400).as_bytes()).await.unwrap();
    let is_counted =
        |text: String| value(&text, "folkmoot_memory_bytes{part=\"answers\"}") > text.len() as f64 * 0.9;
    let counted = async {
        while !is_counted(metrics(&server).await) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), counted).await.expect("the response is counted");
}

#[tokio::test]
async fn a_listener_for_metrics_serves_nothing_else() {
    let server = TestServer::start_with(|config| {
        config.listen_metrics_urls = vec!["http://127.0.0.1:0".into()];
        config.extensive_metrics = true;
    });
    let address = server.server.as_ref().unwrap().metrics_addrs()[0];
    // Clients that never read must not block other clients.
    let mut idle = Vec::new();
    for _ in 0..100 {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
        idle.push(stream);
    }
    let (head, body) = request(address, "GET /metrics").await;
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    assert!(body.contains("\ngrpc_server_handling_seconds_bucket{"));
    assert_eq!(request(address, "GET /readyz").await.1, "ok\n");
    assert_eq!(request(address, "GET /health").await.1, "{\"health\":\"true\",\"reason\":\"\"}");
    for path in ["/version", "/v3/kv/range", "/"] {
        let (head, body) = request(address, &format!("GET {path}")).await;
        assert!(head.starts_with("HTTP/1.1 404") && body == "404 page not found\n", "{path}: {head}");
    }
    let checks = metrics(&server).await;
    let series =
        "etcd_server_healthchecks_total{name=\"linearizable_read\",status=\"success\",type=\"readyz\"}";
    assert_eq!(value(&checks, series), 1.0);
}
