//! Tests that the JSON output matches etcdctl's byte for byte.

use bytes::Bytes;
use folkmoot_proto::etcdserverpb::{AlarmMember, LeaseStatus, Member};

use super::*;

fn header() -> Option<ResponseHeader> {
    Some(ResponseHeader {
        cluster_id: 15_118_495_548_433_857_066,
        member_id: 13_668_033_151_171_901_709,
        revision: 4,
        raft_term: 2,
    })
}

const HEADER: &str =
    r#""cluster_id":15118495548433857066,"member_id":13668033151171901709,"revision":4,"raft_term":2"#;

fn foo() -> KeyValue {
    KeyValue {
        key: Bytes::from_static(b"foo"),
        create_revision: 2,
        mod_revision: 4,
        version: 3,
        value: Bytes::from_static(b"bar3"),
        lease: 0,
    }
}

const FOO: &str = r#"{"key":"Zm9v","create_revision":2,"mod_revision":4,"version":3,"value":"YmFyMw=="}"#;

#[test]
fn a_range_has_header_keys_and_count() {
    let response = GetResponse { header: header().into(), kvs: vec![foo()], more: false, count: 1 };
    let wanted = format!(r#"{{"header":{{{HEADER}}},"kvs":[{FOO}],"count":1}}"#);
    assert_eq!(range(&response).to_string(), wanted);
}

#[test]
fn zero_values_are_omitted() {
    let response = GetResponse { header: header().into(), ..GetResponse::default() };
    assert_eq!(range(&response).to_string(), format!(r#"{{"header":{{{HEADER}}}}}"#));
}

#[test]
fn a_put_and_a_delete_return_the_previous_value() {
    let response = PutResponse { header: header().into(), prev: Some(foo()) };
    assert_eq!(put(&response).to_string(), format!(r#"{{"header":{{{HEADER}}},"prev_kv":{FOO}}}"#));
    let response = DeleteResponse { header: header().into(), deleted: 1, prev: vec![foo()] };
    let wanted = format!(r#"{{"header":{{{HEADER}}},"deleted":1,"prev_kvs":[{FOO}]}}"#);
    assert_eq!(delete(&response).to_string(), wanted);
}

#[test]
fn a_transaction_wraps_each_response() {
    let put = PutResponse { header: Header { revision: 4, ..Header::default() }, prev: None };
    let response = TxnResponse {
        header: header().into(),
        succeeded: true,
        responses: vec![OpResponse::Put(put), OpResponse::Delete(DeleteResponse::default())],
    };
    let wanted = format!(
        "{{\"header\":{{{HEADER}}},\"succeeded\":true,\"responses\":[{},{}]}}",
        r#"{"Response":{"response_put":{"header":{"revision":4}}}}"#,
        r#"{"Response":{"response_delete_range":{}}}"#
    );
    assert_eq!(txn(&response).to_string(), wanted);
}

#[test]
fn a_watch_response_contains_zero_values() {
    let deletion = Event {
        kind: EventKind::Delete,
        kv: KeyValue { key: Bytes::from_static(b"w"), mod_revision: 27, ..KeyValue::default() },
        prev: Some(foo()),
    };
    let put = Event { kind: EventKind::Put, kv: foo(), prev: None };
    let batch = WatchBatch { header: header().into(), revision: 4, events: vec![put, deletion] };
    let wanted = format!(
        "{{\"Header\":{{{HEADER}}},\"Events\":[{{\"kv\":{FOO}}},{{\"type\":1,{},\"prev_kv\":{FOO}}}],{}}}",
        r#""kv":{"key":"dw==","mod_revision":27}"#,
        r#""CompactRevision":0,"Canceled":false,"Created":false,"CancelReason":"""#
    );
    assert_eq!(watch(&batch, None).to_string(), wanted);
}

#[test]
fn lease_responses_inline_the_header_fields() {
    let grant = LeaseGrantResponse { header: header(), id: 7, ttl: 60, error: String::new() };
    assert_eq!(lease_grant(&grant).to_string(), format!(r#"{{{HEADER},"ID":7,"TTL":60,"Error":""}}"#));
    let alive = LeaseKeepAliveResponse { header: header(), id: 7, ttl: 60 };
    assert_eq!(lease_keep_alive(&alive).to_string(), format!(r#"{{{HEADER},"ID":7,"TTL":60}}"#));
    let leases = LeaseLeasesResponse { header: header(), leases: vec![LeaseStatus { id: 7 }] };
    assert_eq!(lease_list(&leases).to_string(), format!(r#"{{{HEADER},"leases":[{{"id":7}}]}}"#));
}

#[test]
fn lease_time_to_live_has_its_own_field_names() {
    let mut response = LeaseTimeToLiveResponse {
        header: header(),
        id: 7,
        ttl: 59,
        granted_ttl: 60,
        keys: vec![Bytes::from_static(b"lk")],
    };
    let wanted = format!(r#"{{{HEADER},"id":7,"ttl":59,"granted-ttl":60,"keys":["bGs="]}}"#);
    assert_eq!(lease_time_to_live(&response).to_string(), wanted);
    response = LeaseTimeToLiveResponse { header: header(), id: 7, ttl: -1, ..Default::default() };
    let wanted = format!(r#"{{{HEADER},"id":7,"ttl":-1,"granted-ttl":0,"keys":null}}"#);
    assert_eq!(lease_time_to_live(&response).to_string(), wanted);
}

#[test]
fn members_use_protobuf_field_names() {
    let member = Member {
        id: 13_668_033_151_171_901_709,
        name: "default".into(),
        peer_urls: vec!["http://p:1".into()],
        client_urls: vec!["http://c:1".into()],
        is_learner: false,
        is_observer: false,
        zone: String::new(),
    };
    let wanted = concat!(
        r#"{"members":[{"ID":13668033151171901709,"name":"default","#,
        r#""peerURLs":["http://p:1"],"clientURLs":["http://c:1"]}]}"#
    );
    assert_eq!(members(None, None, &[member]).to_string(), wanted);
}

#[test]
fn alarms_are_numbers() {
    let response = AlarmResponse { header: None, alarms: vec![AlarmMember { member_id: 7, alarm: 1 }] };
    assert_eq!(alarms(&response).to_string(), r#"{"alarms":[{"memberID":7,"alarm":1}]}"#);
    assert_eq!(alarms(&AlarmResponse::default()).to_string(), "{}");
}

#[test]
fn roles_have_their_permissions_as_numbers_and_base64() {
    let permission = |perm_type, key, range_end| Permission { perm_type, key, range_end };
    let perm = vec![permission(0, "a".into(), "b".into()), permission(2, Bytes::new(), "\0".into())];
    let response = AuthRoleGetResponse { header: header(), perm };
    let wanted = r#""perm":[{"key":"YQ==","range_end":"Yg=="},{"permType":2,"range_end":"AA=="}]"#;
    assert_eq!(role(&response).to_string(), format!(r#"{{"header":{{{HEADER}}},{wanted}}}"#));
    assert_eq!(names(None, "users", &["a".into()]).to_string(), r#"{"users":["a"]}"#);
    assert_eq!(names(None, "users", &[]).to_string(), "{}");
}

#[test]
fn status_and_hash_are_printed_with_their_endpoint() {
    let response = StatusResponse {
        header: header(),
        version: "3.4.23".into(),
        db_size: 20_480,
        leader: 7,
        raft_index: 19,
        raft_term: 2,
        raft_applied_index: 19,
        db_size_in_use: 16_384,
        ..StatusResponse::default()
    };
    let wanted = format!(
        "{{\"Endpoint\":\"a:1\",\"Status\":{{\"header\":{{{HEADER}}},{},{}}}}}",
        r#""version":"3.4.23","dbSize":20480,"leader":7,"raftIndex":19,"raftTerm":2"#,
        r#""raftAppliedIndex":19,"dbSizeInUse":16384"#
    );
    assert_eq!(status("a:1", &response).to_string(), wanted);
    let response = HashKvResponse { header: None, hash: 5, compact_revision: 4, hash_revision: 9 };
    let wanted = r#"{"Endpoint":"a:1","HashKV":{"hash":5,"compact_revision":4,"hash_revision":9}}"#;
    assert_eq!(hash_kv("a:1", &response).to_string(), wanted);
}
