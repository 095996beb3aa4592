//! Memory cost of clients that request a lot of data and never read it.

use crate::common::{bytes, put_request};
use crate::process::{FILES_MAX, MEMORY_BYTES_MAX, Process};
use ::bytes::{BufMut as _, BytesMut};
use folkmoot_core::limits::SNAPSHOT_COPIES_MAX;
use folkmoot_proto::etcdserverpb as pb;
use pb::maintenance_client::MaintenanceClient;
use prost::Message as _;
use rustix::process::Signal;
use tonic::transport::Endpoint;

const VALUES: usize = 64;
const VALUE_BYTES: usize = 1 << 20;
const CONNECTIONS: usize = 16;
/// Number of concurrent long-running calls per connection.
const CALLS: usize = 4;

/// Returns the peak memory of a process, in bytes.
fn peak_bytes(process: &Process) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", process.child.id())).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    peak.trim().strip_suffix(" kB").unwrap().parse::<usize>().unwrap() << 10
}

/// Makes calls on a new connection and waits for the headers of each response, but reads no data.
async fn ask_and_take_nothing(address: &str, path: &str, request: &pb::RangeRequest) -> Vec<h2::RecvStream> {
    let stream = tokio::net::TcpStream::connect(address).await.unwrap();
    let (client, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let mut message = BytesMut::new();
    message.put_u8(0);
    message.put_u32(u32::try_from(request.encoded_len()).unwrap());
    request.encode(&mut message).unwrap();
    let message = message.freeze();
    let mut answers = Vec::new();
    for _ in 0..CALLS {
        let call = http::Request::post(format!("http://{address}{path}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        let mut client = client.clone().ready().await.unwrap();
        let (response, mut send) = client.send_request(call.body(()).unwrap(), false).unwrap();
        send.send_data(message.clone(), true).unwrap();
        answers.push(response.await.unwrap().into_body());
    }
    answers
}

#[tokio::test]
async fn many_snapshot_calls_do_not_exhaust_file_descriptors() {
    let dir = tempfile::tempdir().unwrap();
    let mut process = Process::start_with(dir.path(), &[(FILES_MAX, "512".to_owned())]);
    let mut kv = process.kv().await;
    for number in 0..80 {
        kv.put(put_request(&format!("k{number}"), &"v".repeat(100_000))).await.unwrap();
    }
    let endpoint = Endpoint::from_shared(format!("http://{}", process.address().unwrap())).unwrap();
    let mut calls = tokio::task::JoinSet::new();
    for _ in 0..9 {
        let maintenance = MaintenanceClient::new(endpoint.connect().await.unwrap());
        for _ in 0..100 {
            let mut maintenance = maintenance.clone();
            calls.spawn(async move { maintenance.snapshot(pb::SnapshotRequest {}).await });
        }
    }
    let mut untaken = Vec::new();
    while untaken.len() < SNAPSHOT_COPIES_MAX {
        untaken.push(calls.join_next().await.unwrap().unwrap().unwrap());
        kv.put(put_request("others", "go on")).await.unwrap();
    }
    process.signal(Signal::TERM);
    let (_, log) = process.wait();
    assert!(!log.contains("Too many open files"), "{log}");
}

#[tokio::test]
async fn unread_large_ranges_use_little_memory() {
    let dir = tempfile::tempdir().unwrap();
    let mut process = Process::start(dir.path(), None);
    let mut kv = process.kv().await;
    let value = "x".repeat(VALUE_BYTES);
    for number in 0..VALUES {
        kv.put(put_request(&format!("long/{number}"), &value)).await.unwrap();
    }
    let address = process.address().unwrap();
    let all = pb::RangeRequest { key: bytes("long/"), range_end: bytes("long0"), ..Default::default() };
    let last_first = pb::RangeRequest { sort_order: 2, ..all.clone() };
    let before = peak_bytes(&process);
    let mut untaken = Vec::new();
    for (path, request) in [
        ("/etcdserverpb.KV/Range", &all),
        ("/etcdserverpb.KV/Range", &last_first),
        ("/etcdserverpb.KV/RangeStream", &all),
    ] {
        for _ in 0..CONNECTIONS {
            untaken.push(ask_and_take_nothing(&address, path, request).await);
        }
    }
    kv.put(put_request("others", "go on")).await.unwrap();
    let taken = peak_bytes(&process) - before;
    // Buffering all responses in full would take 12 GiB.
    assert!(taken < 1 << 30, "{} MiB", taken >> 20);
    drop(untaken);
    process.signal(Signal::KILL);
    process.wait();
}

#[tokio::test]
async fn a_connection_whose_incomplete_requests_exceed_the_memory_limit_is_closed() {
    const LIMIT_BYTES: usize = 256 << 20;
    let dir = tempfile::tempdir().unwrap();
    let mut process = Process::start_with(dir.path(), &[(MEMORY_BYTES_MAX, LIMIT_BYTES.to_string())]);
    let mut kv = process.kv().await;
    let stream = tokio::net::TcpStream::connect(process.address().unwrap()).await.unwrap();
    let (mut client, connection) = h2::client::handshake(stream).await.unwrap();
    let connection = tokio::spawn(connection);
    // The length prefix declares 1.5 MiB, but less than that is sent.
    let part = ::bytes::Bytes::from([&[0, 0, 0x18, 0, 0][..], &vec![1; VALUE_BYTES]].concat());
    let mut calls = Vec::new();
    for _ in 0..4 * LIMIT_BYTES / VALUE_BYTES {
        let call =
            http::Request::post("http://a/etcdserverpb.KV/Put").header("content-type", "application/grpc");
        let _ = std::future::poll_fn(|cx| client.poll_ready(cx)).await;
        let Ok((response, mut send)) = client.send_request(call.body(()).unwrap(), false) else { break };
        let _ = send.send_data(part.clone(), false);
        calls.push((response, send));
    }
    let closed = tokio::time::timeout(std::time::Duration::from_secs(60), connection).await;
    kv.put(put_request("others", "go on")).await.unwrap();
    let peak = peak_bytes(&process);
    process.signal(Signal::KILL);
    let (_, log) = process.wait();
    assert!(closed.is_ok() && log.contains(r#""limit":"memory""#), "{log}");
    assert!(peak < 2 * LIMIT_BYTES, "{} MiB", peak >> 20);
}
