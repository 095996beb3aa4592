//! Quotas on the keys below a prefix, through the client API.

use folkmoot_proto::authpb::permission::Type;
use folkmoot_proto::etcdserverpb::{self as pb, request_op::Request as Op};
use folkmoot_proto::v3electionpb::{CampaignRequest, ProclaimRequest};
use folkmoot_proto::v3lockpb::LockRequest;
use folkmoot_server::config::Quota;
use tokio::task::JoinSet;
use tonic::{Code, Status};

use crate::auth::{add_user, by, cheap_hashes, enable, log_in};
use crate::common::{TestServer, assert_status, bytes, put, put_request, with_long_request_timeout};
use crate::metrics::{metrics, value};

const BYTES: &str = "t/:bytes=100";
const KEYS: &str = "t/a/:keys=5";

#[track_caller]
fn assert_exceeds<T: std::fmt::Debug>(result: Result<T, Status>, quota: &str) {
    let message = "folkmoot: write exceeds the quota of a prefix, delete keys below it or raise the quota";
    assert_status(result, Code::ResourceExhausted, &format!("{message}: --prefix-quotas={quota}"));
}

async fn used(server: &TestServer) -> [f64; 2] {
    let text = metrics(server).await;
    [r#"{prefix="t/",unit="bytes"}"#, r#"{prefix="t/a/",unit="keys"}"#]
        .map(|labels| value(&text, &format!("folkmoot_prefix_quota_used{labels}")))
}

#[tokio::test]
async fn no_call_grows_a_prefix_beyond_its_quota() {
    let mut server = TestServer::start_with(|config| {
        cheap_hashes(config);
        with_long_request_timeout(config);
        config.prefix_quotas = Quota::parse_list(&format!("{KEYS},{BYTES}")).unwrap();
    });
    let mut kv = server.kv().await;
    let mut election = server.election().await;
    let large = "x".repeat(100);
    server.lease().await.lease_grant(pb::LeaseGrantRequest { id: 1, ttl: 3600 }).await.unwrap();
    let campaign = |name| CampaignRequest { name: bytes(name), lease: 1, value: bytes("v") };
    let leader = election.campaign(campaign("t/a/e")).await.unwrap().into_inner().leader;
    let mut puts = JoinSet::new();
    for number in 10..60 {
        let mut kv = kv.clone();
        puts.spawn(async move { kv.put(put_request(&format!("t/a/{number}"), "v")).await.is_ok() });
    }
    assert_eq!(puts.join_all().await.into_iter().filter(|is_ok| *is_ok).count(), 4);

    let txn =
        |op| pb::TxnRequest { success: vec![pb::RequestOp { request: Some(op) }], ..Default::default() };
    assert_exceeds(kv.txn(txn(Op::RequestTxn(txn(Op::RequestPut(put_request("t/a/n", "")))))).await, KEYS);
    assert_exceeds(server.lock().await.lock(LockRequest { name: bytes("t/a/l"), lease: 1 }).await, KEYS);
    assert_exceeds(election.campaign(campaign("t/a/f")).await, KEYS);
    let proclaim = |value: &str| ProclaimRequest { leader: leader.clone(), value: bytes(value) };
    assert_exceeds(election.proclaim(proclaim(&large)).await, BYTES);
    election.proclaim(proclaim("w")).await.unwrap();
    put(&mut kv, "u", &large).await;

    server.restart().await;
    let mut kv = server.kv().await;
    assert_exceeds(kv.put(put_request("t/a/n", "")).await, KEYS);
    assert_eq!(used(&server).await, [36.0, 5.0]);
    server.lease().await.lease_revoke(pb::LeaseRevokeRequest { id: 1 }).await.unwrap();
    assert_eq!(used(&server).await, [28.0, 4.0]);
    put(&mut kv, "t/a/n", "").await;

    let mut auth = server.auth().await;
    add_user(&mut auth, "eve", &[(Type::Write, "t/b/")]).await;
    enable(&mut auth).await;
    let eve = log_in(&mut auth, "eve", "eve").await.unwrap();
    let denied = kv.put(by(&eve, put_request("t/a/x", &large))).await;
    assert_status(denied, Code::PermissionDenied, "etcdserver: permission denied");
    assert_exceeds(kv.put(by(&eve, put_request("t/b/x", &large))).await, BYTES);
}
