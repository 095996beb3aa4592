//! Put, range, delete, txn and compact, through the client API.

use crate::common::{TestServer, assert_status, bytes, get, put, put_request};
use folkmoot_proto::etcdserverpb as pb;
use pb::request_op::Request as Op;
use tonic::Code;

#[tokio::test]
async fn a_key_is_put_read_overwritten_and_deleted() {
    let server = TestServer::start();
    let mut kv = server.kv().await;
    assert_eq!(put(&mut kv, "a", "1").await, 2);
    assert_eq!(put(&mut kv, "a", "2").await, 3);
    let record = get(&mut kv, "a").await.expect("is there");
    assert_eq!(
        (&record.value[..], record.create_revision, record.mod_revision, record.version),
        (&b"2"[..], 2, 3, 2)
    );

    let request = pb::DeleteRangeRequest { key: bytes("a"), prev_kv: true, ..Default::default() };
    let response = kv.delete_range(request).await.unwrap().into_inner();
    assert_eq!((response.deleted, response.header.unwrap().revision), (1, 4));
    assert_eq!(&response.prev_kvs[0].value[..], b"2");
    assert_eq!(get(&mut kv, "a").await, None);
}

#[tokio::test]
async fn headers_name_cluster_member_revision_and_term() {
    let server = TestServer::start();
    let mut kv = server.kv().await;
    let header = kv.put(put_request("a", "1")).await.unwrap().into_inner().header.unwrap();
    // The ids that etcd computes for a member with the default peer URL and token.
    assert_eq!((header.cluster_id, header.member_id), (0xcdf8_1819_4e3a_8c32, 0x8e9e_05c5_2164_694d));
    assert_eq!(header.revision, 2);
    assert!(header.raft_term >= 1);
}

#[tokio::test]
async fn a_put_returns_the_previous_value() {
    let server = TestServer::start();
    let mut kv = server.kv().await;
    put(&mut kv, "a", "1").await;
    let request = pb::PutRequest { prev_kv: true, ..put_request("a", "2") };
    let response = kv.put(request).await.unwrap().into_inner();
    assert_eq!(&response.prev_kv.unwrap().value[..], b"1");
}

#[tokio::test]
async fn a_large_range_comes_whole_and_in_order() {
    let server = TestServer::start();
    let mut kv = server.kv().await;
    for number in 0..1000 {
        put(&mut kv, &format!("key/{number:04}"), "value").await;
    }
    let all = pb::RangeRequest { key: bytes("key/"), range_end: bytes("key0"), ..Default::default() };
    let response = kv.range(all.clone()).await.unwrap().into_inner();
    assert_eq!((response.count, response.kvs.len(), response.more), (1000, 1000, false));
    assert!(response.kvs.is_sorted_by(|a, b| a.key < b.key));

    let limited = pb::RangeRequest { limit: 10, ..all.clone() };
    let response = kv.range(limited).await.unwrap().into_inner();
    assert_eq!((response.count, response.kvs.len(), response.more), (1000, 10, true));

    let mut parts = kv.range_stream(all).await.unwrap().into_inner();
    let mut keys = Vec::new();
    let mut last = None;
    while let Some(part) = parts.message().await.unwrap() {
        let part = part.range_response.unwrap();
        assert!(last.is_none(), "only the last part carries a header");
        keys.extend(part.kvs.into_iter().map(|kv| kv.key));
        last = part.header.map(|header| (header.revision, part.count, part.more));
    }
    assert_eq!((keys.len(), last), (1000, Some((1001, 1000, false))));
    assert!(keys.is_sorted());
}

#[tokio::test]
async fn a_range_stream_obeys_its_limit() {
    let server = TestServer::start();
    let mut kv = server.kv().await;
    for number in 0..30 {
        put(&mut kv, &format!("k{number:02}"), "v").await;
    }
    let all = pb::RangeRequest { key: bytes("k"), range_end: bytes("l"), ..Default::default() };
    let limited = pb::RangeRequest { limit: 25, ..all };
    let mut parts = kv.range_stream(limited).await.unwrap().into_inner();
    let mut count = 0;
    let mut last = None;
    while let Some(part) = parts.message().await.unwrap() {
        let part = part.range_response.unwrap();
        count += part.kvs.len();
        last = Some((part.count, part.more));
    }
    assert_eq!((count, last), (25, Some((30, true))));
}

#[tokio::test]
async fn a_range_stream_that_is_sorted_or_filtered_has_each_key_once_and_in_order() {
    let server = TestServer::start_with(|config| config.max_request_bytes = 2_000);
    let mut kv = server.kv().await;
    for number in 0..100 {
        // Values descend while keys ascend.
        put(&mut kv, &format!("k{number:02}"), &format!("{:0100}", 99 - number)).await;
    }
    let all = pb::RangeRequest { key: bytes("k"), range_end: bytes("l"), ..Default::default() };
    let by_value = pb::RangeRequest { sort_target: 4, ..all.clone() };
    let last_first = pb::RangeRequest { sort_order: 2, ..all.clone() };
    let newest = pb::RangeRequest { min_mod_revision: 52, ..all };
    for (request, keys) in [
        (by_value, (0..100).rev().collect::<Vec<_>>()),
        (last_first, (0..100).rev().collect()),
        (newest, (50..100).collect()),
    ] {
        let mut parts = kv.range_stream(request.clone()).await.unwrap().into_inner();
        let mut got = Vec::new();
        let mut count = 0;
        let mut last = None;
        while let Some(part) = parts.message().await.unwrap() {
            let part = part.range_response.unwrap();
            assert!(last.is_none(), "only the last part carries a header");
            got.extend(part.kvs.into_iter().map(|kv| kv.key));
            count += 1;
            last = part.header.map(|header| (header.revision, part.count, part.more));
        }
        let keys: Vec<_> = keys.into_iter().map(|number| bytes(&format!("k{number:02}"))).collect();
        assert_eq!((got, last), (keys, Some((101, 100, false))), "{request:?}");
        assert!(count > 2, "the range is streamed in several parts");
    }
}

#[tokio::test]
async fn a_txn_compares_and_takes_one_branch() {
    let server = TestServer::start();
    let mut kv = server.kv().await;
    put(&mut kv, "a", "1").await;
    let compare = pb::Compare {
        result: pb::compare::CompareResult::Equal as i32,
        target: pb::compare::CompareTarget::Value as i32,
        key: bytes("a"),
        target_union: Some(pb::compare::TargetUnion::Value(bytes("1"))),
        ..Default::default()
    };
    let op = |op| pb::RequestOp { request: Some(op) };
    let swap = pb::TxnRequest {
        compare: vec![compare],
        success: vec![
            op(Op::RequestPut(put_request("a", "2"))),
            op(Op::RequestRange(pb::RangeRequest { key: bytes("a"), ..Default::default() })),
        ],
        failure: vec![],
    };
    let response = kv.txn(swap.clone()).await.unwrap().into_inner();
    assert!(response.succeeded);
    assert_eq!(response.header.unwrap().revision, 3);
    match response.responses[1].response.clone().unwrap() {
        pb::response_op::Response::ResponseRange(range) => {
            assert_eq!(&range.kvs[0].value[..], b"2");
            let header = range.header.unwrap();
            assert_eq!((header.revision, header.cluster_id, header.raft_term), (3, 0, 0));
        }
        other => panic!("{other:?}"),
    }
    let response = kv.txn(swap).await.unwrap().into_inner();
    assert!(!response.succeeded && response.responses.is_empty());
    assert_eq!(response.header.unwrap().revision, 3);
}

#[tokio::test]
async fn read_only_and_empty_txns_do_not_advance_the_revision() {
    let server = TestServer::start();
    let mut kv = server.kv().await;
    put(&mut kv, "a", "1").await;
    let range = Op::RequestRange(pb::RangeRequest { key: bytes("a"), ..Default::default() });
    let read = pb::TxnRequest { success: vec![pb::RequestOp { request: Some(range) }], ..Default::default() };
    let response = kv.txn(read).await.unwrap().into_inner();
    assert!(response.succeeded);
    assert_eq!(response.header.unwrap().revision, 2);
    let response = kv.txn(pb::TxnRequest::default()).await.unwrap().into_inner();
    assert!(response.succeeded && response.responses.is_empty());
}

#[tokio::test]
async fn compaction_drops_old_revisions_and_keeps_current_values() {
    let server = TestServer::start();
    let mut kv = server.kv().await;
    for value in ["1", "2", "3"] {
        put(&mut kv, "a", value).await;
    }
    for physical in [false, true] {
        let revision = if physical { 4 } else { 3 };
        let response = kv.compact(pb::CompactionRequest { revision, physical }).await.unwrap().into_inner();
        assert_eq!(response.header.unwrap().revision, 4);
    }
    let compacted = "etcdserver: mvcc: required revision has been compacted";
    let old = pb::RangeRequest { key: bytes("a"), revision: 2, ..Default::default() };
    assert_status(kv.range(old).await, Code::OutOfRange, compacted);
    let again = pb::CompactionRequest { revision: 4, physical: true };
    assert_status(kv.compact(again).await, Code::OutOfRange, compacted);
    let future = pb::CompactionRequest { revision: 5, physical: false };
    assert_status(
        kv.compact(future).await,
        Code::OutOfRange,
        "etcdserver: mvcc: required revision is a future revision",
    );
    assert_eq!(&get(&mut kv, "a").await.unwrap().value[..], b"3");
}

#[tokio::test]
async fn a_restart_keeps_everything() {
    let mut server = TestServer::start();
    {
        let mut kv = server.kv().await;
        for number in 0..500 {
            put(&mut kv, &format!("k{number:03}"), &format!("v{number}")).await;
        }
        let request = pb::DeleteRangeRequest { key: bytes("k499"), ..Default::default() };
        kv.delete_range(request).await.unwrap();
        kv.compact(pb::CompactionRequest { revision: 100, physical: false }).await.unwrap();
    }
    server.restart().await;
    let mut kv = server.kv().await;
    let all = pb::RangeRequest { key: bytes("k"), range_end: bytes("l"), ..Default::default() };
    let response = kv.range(all.clone()).await.unwrap().into_inner();
    assert_eq!((response.count, response.header.unwrap().revision), (499, 502));
    let record = get(&mut kv, "k007").await.unwrap();
    assert_eq!((&record.value[..], record.mod_revision), (&b"v7"[..], 9));
    let past = pb::RangeRequest { revision: 200, ..all.clone() };
    assert_eq!(kv.range(past).await.unwrap().into_inner().count, 199);
    let gone = pb::RangeRequest { revision: 99, ..all };
    assert_eq!(kv.range(gone).await.unwrap_err().code(), Code::OutOfRange);
    assert_eq!(put(&mut kv, "new", "1").await, 503);
}

#[tokio::test]
async fn a_txn_that_writes_and_reads_too_much_is_refused_and_changes_nothing() {
    let server = TestServer::start();
    let mut kv = server.kv().await;
    put(&mut kv, "large", &"x".repeat(1 << 20)).await;
    let op = |op| pb::RequestOp { request: Some(op) };
    let reads = |count| {
        let read = op(Op::RequestRange(pb::RangeRequest { key: bytes("large"), ..Default::default() }));
        let mut success = vec![op(Op::RequestPut(put_request("a", "1")))];
        success.extend(std::iter::repeat_n(read, count));
        pb::TxnRequest { success, ..Default::default() }
    };
    let text = folkmoot_core::error::Error::ResponseTooLarge.to_string();
    assert_status(kv.txn(reads(100)).await, Code::InvalidArgument, &text);
    assert_eq!(get(&mut kv, "a").await, None);
    let response = kv.txn(reads(5)).await.unwrap().into_inner();
    assert_eq!(response.responses.len(), 6);
    assert!(get(&mut kv, "a").await.is_some());
}

#[tokio::test]
async fn a_transaction_that_outgrows_its_estimate_is_applied_once() {
    let server = TestServer::start();
    let mut writer = server.kv().await;
    let mut racer = writer.clone();
    let value = "v".repeat(15_000);

    for round in 1..=20 {
        // The put is usually in the log, but not yet applied, when the member estimates the transaction.
        let key = format!("key/{round}");
        let reads_value = pb::Compare { key: bytes(&key), target: 3, result: 3, ..Default::default() };
        let count = pb::request_op::Request::RequestPut(put_request("count", ""));
        let ops = vec![pb::RequestOp { request: Some(count) }];
        let txn = pb::TxnRequest { compare: vec![reads_value; 20], success: ops.clone(), failure: ops };

        let (_, result) = tokio::join!(put(&mut writer, &key, &value), racer.txn(txn));
        result.unwrap();
        assert_eq!(get(&mut writer, "count").await.unwrap().version, round);
    }
}
