//! Memory cost of clients that request a lot of data and never read it.

use crate::auth::cheap_hashes;
use crate::common::{TestServer, bytes, put_request, with_long_request_timeout};
use crate::process::{FILES_MAX, MEMORY_BYTES_MAX, Process};
use folkmoot_core::limits::{CLUSTER_ROWS_MAX, SNAPSHOT_COPIES_MAX};
use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::v3electionpb::{CampaignRequest, election_client::ElectionClient};
use folkmoot_proto::v3lockpb::{LockRequest, lock_client::LockClient};
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt as _, TryStreamExt as _};
use pb::auth_client::AuthClient;
use pb::lease_client::LeaseClient;
use pb::maintenance_client::MaintenanceClient;
use pb::request_op::Request as Op;
use prost::Message as _;
use rustix::process::Signal;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

const LIMIT_BYTES: usize = 256 << 20;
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

/// The calls of a connection whose responses are never read. Dropping it cancels them.
struct Unread {
    _responses: Vec<h2::RecvStream>,
    _waiting: FuturesUnordered<h2::client::ResponseFuture>,
}

/// Makes `count` calls on a new connection and waits for the headers of [`CALLS`] responses, but reads no data. The
/// member starts no further large response until one of those is read. Fails if it closes the connection.
async fn call_without_reading(
    address: &str,
    path: &str,
    request: &[u8],
    count: usize,
) -> Result<Unread, h2::Error> {
    let stream = tokio::net::TcpStream::connect(address).await.unwrap();
    let (client, connection) = h2::client::handshake(stream).await?;
    tokio::spawn(connection);
    let message = [&[0][..], &(request.len() as u32).to_be_bytes(), request].concat();

    let mut waiting = FuturesUnordered::new();
    for _ in 0..count {
        let call = http::Request::post(format!("http://{address}{path}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        let (response, mut send) =
            client.clone().ready().await?.send_request(call.body(()).unwrap(), false)?;
        send.send_data(message.clone().into(), true)?;
        waiting.push(response);
    }

    let responses = waiting.by_ref().take(CALLS).map_ok(http::Response::into_body).try_collect().await?;
    Ok(Unread { _responses: responses, _waiting: waiting })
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
            untaken
                .push(call_without_reading(&address, path, &request.encode_to_vec(), CALLS).await.unwrap());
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

fn txn_of(ops: impl IntoIterator<Item = Op>) -> pb::TxnRequest {
    let success = ops.into_iter().map(|op| pb::RequestOp { request: Some(op) }).collect();
    pb::TxnRequest { success, ..Default::default() }
}

#[tokio::test]
async fn responses_with_many_keys_are_built_a_few_at_a_time() {
    let dir = tempfile::tempdir().unwrap();
    let mut process = Process::start_with(dir.path(), &[(MEMORY_BYTES_MAX, LIMIT_BYTES.to_string())]);
    let mut kv = process.kv().await;
    let address = process.address().unwrap();
    let channel = Endpoint::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap();
    let mut lease = LeaseClient::new(channel);
    lease.lease_grant(pb::LeaseGrantRequest { id: 1, ttl: 3600 }).await.unwrap();
    for first in (0..150_000).step_by(125) {
        let put =
            |number| Op::RequestPut(pb::PutRequest { lease: 1, ..put_request(&format!("k{number}"), "") });
        kv.txn(txn_of((first..first + 125).map(put))).await.unwrap();
    }
    let all = pb::RangeRequest { key: bytes("k"), range_end: bytes("l"), ..Default::default() };
    let read = Op::RequestRange(all.clone());
    for (method, request, connections, calls) in [
        ("KV/Range", all.encode_to_vec(), 8, CALLS),
        ("KV/Range", pb::RangeRequest { sort_order: 2, sort_target: 3, ..all }.encode_to_vec(), 8, CALLS),
        ("KV/Txn", txn_of([read.clone()]).encode_to_vec(), 8, CALLS),
        ("KV/Txn", txn_of([read, Op::RequestPut(put_request("x", ""))]).encode_to_vec(), 8, CALLS),
        ("Lease/LeaseTimeToLive", pb::LeaseTimeToLiveRequest { id: 1, keys: true }.encode_to_vec(), 1, 500),
    ] {
        let path = format!("/etcdserverpb.{method}");
        let _unread =
            join_all((0..connections).map(|_| call_without_reading(&address, &path, &request, calls))).await;
        // This call queues behind those that still wait for their response.
        lease.lease_time_to_live(pb::LeaseTimeToLiveRequest { id: 1, keys: false }).await.unwrap();
        assert!(peak_bytes(&process) < 2 * LIMIT_BYTES, "{method}: {} MiB", peak_bytes(&process) >> 20);
    }
    kv.put(put_request("others", "go on")).await.unwrap();
    process.signal(Signal::KILL);
    process.wait();
}

#[tokio::test]
async fn the_long_keys_of_a_lease_are_sent_in_pieces() {
    let dir = tempfile::tempdir().unwrap();
    let mut process = Process::start_with(dir.path(), &[(MEMORY_BYTES_MAX, (4 * LIMIT_BYTES).to_string())]);
    let mut kv = process.kv().await;
    let address = process.address().unwrap();
    let channel = Endpoint::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap();
    let mut lease = LeaseClient::new(channel).max_decoding_message_size(usize::MAX);
    lease.lease_grant(pb::LeaseGrantRequest { id: 1, ttl: 3600 }).await.unwrap();
    let keys: Vec<_> = (0..500).map(|number| format!("{number:03}{}", "x".repeat(32_000))).collect();
    for key in &keys {
        kv.put(pb::PutRequest { lease: 1, ..put_request(key, "") }).await.unwrap();
    }
    let request = pb::LeaseTimeToLiveRequest { id: 1, keys: true };
    let path = "/etcdserverpb.Lease/LeaseTimeToLive";
    let encoded = request.encode_to_vec();
    let _unread =
        join_all((0..CONNECTIONS).map(|_| call_without_reading(&address, path, &encoded, CALLS))).await;
    let mut response = lease.lease_time_to_live(request).await.unwrap().into_inner();
    response.keys.sort();
    assert!(response.granted_ttl == 3600 && response.keys == keys);
    // Encoded as a whole, the unread responses would take 1 GB.
    assert!(peak_bytes(&process) < 2 * LIMIT_BYTES, "{} MiB", peak_bytes(&process) >> 20);
    process.signal(Signal::KILL);
    process.wait();
}

#[tokio::test]
async fn a_member_whose_keys_fill_the_memory_refuses_only_new_keys() {
    let dir = tempfile::tempdir().unwrap();
    let mut process = Process::start_with(dir.path(), &[(MEMORY_BYTES_MAX, LIMIT_BYTES.to_string())]);
    let mut kv = process.kv().await;
    let put = |number| put_request(&format!("k{number}{}", "x".repeat(16_000)), "");
    let mut count = 0;
    let refusal = loop {
        assert!(count * 16_000 < LIMIT_BYTES, "no key was refused");
        match kv.put(put(count)).await {
            Ok(_) => count += 1,
            Err(refusal) => break refusal,
        }
    };
    assert!(refusal.message().contains("--max-memory-bytes"), "{refusal}");
    let nested = |number| txn_of([Op::RequestTxn(txn_of([Op::RequestPut(put(number))]))]);
    assert_eq!(kv.txn(nested(count)).await.unwrap_err().code(), tonic::Code::ResourceExhausted);
    kv.txn(nested(0)).await.unwrap();
    kv.put(put(0)).await.unwrap();
    let some = pb::DeleteRangeRequest { key: bytes("k1"), range_end: bytes("l"), prev_kv: false };
    kv.delete_range(some).await.unwrap();
    while kv.put(put_request("new", "")).await.is_err() {}
    process.signal(Signal::KILL);
    process.wait();
}

#[tokio::test]
async fn every_write_of_a_key_that_is_too_long_for_the_memory_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let mut process = Process::start_with(dir.path(), &[(MEMORY_BYTES_MAX, (1 << 30).to_string())]);
    let mut kv = process.kv().await;
    let address = process.address().unwrap();
    let channel = Endpoint::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap();
    LeaseClient::new(channel.clone()).lease_grant(pb::LeaseGrantRequest { id: 1, ttl: 3600 }).await.unwrap();
    let longest = "x".repeat(64 << 10);
    let long = "x".repeat((64 << 10) + 1);
    let otherwise = txn_of([Op::RequestPut(put_request(&long, ""))]).success;
    let nested = txn_of([Op::RequestTxn(pb::TxnRequest { failure: otherwise, ..Default::default() })]);
    let lock = LockRequest { name: bytes(&long), lease: 1 };
    let campaign = CampaignRequest { name: bytes(&long), lease: 1, ..Default::default() };
    for refusal in [
        kv.put(put_request(&long, "")).await.unwrap_err(),
        kv.txn(nested).await.unwrap_err(),
        LockClient::new(channel.clone()).lock(lock).await.unwrap_err(),
        ElectionClient::new(channel).campaign(campaign).await.unwrap_err(),
    ] {
        assert!(refusal.message().contains("max_bytes=65536"), "{refusal}");
    }
    kv.put(put_request(&longest, &long)).await.unwrap();
    kv.delete_range(pb::DeleteRangeRequest { key: bytes(&long), ..Default::default() }).await.unwrap();
    process.signal(Signal::KILL);
    process.wait();
}

/// The ways in which small or repeated changes multiply the memory of users and roles.
#[derive(Clone, Copy, Debug)]
enum Growth {
    RoleNames,
    Permissions,
    PasswordHashes,
    /// Each user stores the name of its role.
    Holders,
    /// Each set of roles stores their ranges.
    RoleSets,
}

impl Growth {
    /// Makes the change with this number, which takes about a megabyte.
    async fn step(self, mut auth: AuthClient<Channel>, number: usize) -> Result<(), Status> {
        let name = number.to_string();
        let long = "x".repeat(VALUE_BYTES);
        let grant = |role: &str| pb::AuthUserGrantRoleRequest { user: name.clone(), role: role.into() };
        match self {
            Self::RoleNames => drop(auth.role_add(pb::AuthRoleAddRequest { name: name + &long }).await?),
            Self::Permissions => {
                drop(auth.role_grant_permission(permission(&name, &(name.clone() + &long))).await?)
            }
            Self::PasswordHashes => {
                let change =
                    pb::AuthUserChangePasswordRequest { name, hashed_password: long, ..Default::default() };
                auth.user_change_password(change).await?;
            }
            Self::Holders => {
                auth.user_grant_role(grant(&long)).await?;
            }
            Self::RoleSets => {
                auth.user_grant_role(grant(&name)).await?;
                auth.user_grant_role(grant("shared")).await?;
            }
        }
        Ok(())
    }
}

fn permission(role: &str, key: &str) -> pb::AuthRoleGrantPermissionRequest {
    let perm = folkmoot_proto::authpb::Permission { perm_type: 2, key: bytes(key), ..Default::default() };
    pb::AuthRoleGrantPermissionRequest { name: role.into(), perm: Some(perm) }
}

#[tokio::test]
async fn users_and_roles_cannot_fill_the_memory() {
    const STEPS: usize = 48;
    use Growth::*;
    for growth in [RoleNames, Permissions, PasswordHashes, Holders, RoleSets] {
        let server = TestServer::start_with(|config| {
            cheap_hashes(config);
            with_long_request_timeout(config);
            config.limits.memory_bytes = 1 << 30;
        });
        let mut auth = server.auth().await;
        let long = "x".repeat(VALUE_BYTES);
        for name in (0..STEPS).map(|number| number.to_string()).chain(["shared".into(), long.clone()]) {
            auth.role_add(pb::AuthRoleAddRequest { name }).await.unwrap();
        }
        // One at a time, because the queue for passwords refuses a call that has waited for 3 s.
        for name in (0..STEPS).map(|number| number.to_string()) {
            auth.user_add(pb::AuthUserAddRequest { name, ..Default::default() }).await.unwrap();
        }
        auth.role_grant_permission(permission("shared", &long)).await.unwrap();
        let results = join_all((0..STEPS).map(|number| growth.step(auth.clone(), number))).await;
        let refusals: Vec<_> = results.into_iter().filter_map(Result::err).collect();
        assert!((1..STEPS).contains(&refusals.len()), "{growth:?}: {} refusals", refusals.len());
        assert!(refusals.iter().all(|one| one.message().contains("--max-memory-bytes")), "{refusals:?}");
        auth.role_delete(pb::AuthRoleDeleteRequest { role: "shared".into() }).await.unwrap();
    }
}

#[tokio::test]
async fn members_and_alarms_cannot_fill_the_memory() {
    let server = TestServer::start_with(with_long_request_timeout);
    let peer_urls = (1..64).map(|port| format!("http://{}:{port}", "h".repeat(200))).collect();
    let observer = pb::MemberAddRequest { peer_urls, is_observer: true, is_learner: true };
    let refusal = server.cluster().await.member_add(observer).await.unwrap_err();
    assert_eq!(refusal.code(), tonic::Code::InvalidArgument);
    let mut maintenance = server.maintenance().await;
    let mut ids = 1..2 * CLUSTER_ROWS_MAX as u64;
    let alarm =
        |action, member_id| pb::AlarmRequest { action, member_id, alarm: pb::AlarmType::Nospace.into() };
    let refusal = loop {
        if let Err(refusal) = maintenance.alarm(alarm(1, ids.next().expect("alarms are limited"))).await {
            break refusal;
        }
    };
    assert!(refusal.message().contains("too many alarms"), "{refusal}");
    maintenance.alarm(alarm(2, 1)).await.expect("an alarm can be disarmed");
}
