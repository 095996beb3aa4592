//! Changes, deletions and the events of a member. `permissions` has the callers that may read them.

use folkmoot_proto::etcdserverpb::alarm_request::AlarmAction;
use folkmoot_proto::etcdserverpb::kv_client::KvClient;
use folkmoot_proto::etcdserverpb::lease_client::LeaseClient;
use folkmoot_proto::etcdserverpb::{self as pb, AlarmType};
use folkmoot_proto::folkmootpb::history_client::HistoryClient;
use folkmoot_proto::folkmootpb::{
    ChangesRequest, DeletionsRequest, KeyRange, MemberEventsRequest, VersionsRequest,
};
use tonic::Code;
use tonic::transport::Endpoint;

use crate::common::{TestServer, bytes, put, put_request, watch_key, with_short_leases};

fn changes_of(key: &str, range_end: &str) -> ChangesRequest {
    let ranges = vec![KeyRange { key: bytes(key), range_end: bytes(range_end) }];
    ChangesRequest { ranges, value_bytes_max: u32::MAX, ..Default::default() }
}

#[tokio::test]
async fn only_the_expiry_of_a_lease_is_marked_as_one_also_beside_a_unix_socket() {
    let dir = tempfile::tempdir().unwrap();
    let url = format!("unix://{}", dir.path().join("socket").display());
    let server = TestServer::start_with(|config| {
        with_short_leases(config);
        config.listen_client_urls.push(url.clone());
    });
    let socket = Endpoint::from_shared(url).unwrap().connect().await.unwrap();

    for (channel, way) in [(server.channel().await, "tcp"), (socket, "unix")] {
        let mut kv = KvClient::new(channel.clone());
        let mut leases = LeaseClient::new(channel);
        let lease =
            leases.lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 0 }).await.unwrap().into_inner().id;
        let deleted = format!("k/{way}/deleted");
        for key in [&deleted, &format!("k/{way}/revoked")] {
            kv.put(pb::PutRequest { lease, ..put_request(key, "last") }).await.unwrap();
        }
        kv.delete_range(pb::DeleteRangeRequest { key: bytes(&deleted), ..Default::default() }).await.unwrap();
        leases.lease_revoke(pb::LeaseRevokeRequest { id: lease }).await.unwrap();
    }

    let mut watcher = server.watcher().await;
    watcher.create(watch_key("k/expired")).await;
    // On a stalled machine, the lease can expire before the put.
    loop {
        let grant = pb::LeaseGrantRequest { ttl: 1, id: 0 };
        let lease = server.lease().await.lease_grant(grant).await.unwrap().into_inner().id;
        match server.kv().await.put(pb::PutRequest { lease, ..put_request("k/expired", "last") }).await {
            Ok(_) => break,
            Err(status) => assert_eq!(status.code(), Code::NotFound),
        }
    }
    let mut events = 0;
    while events < 2 {
        events += watcher.next().await.events.len();
    }

    let mut history = HistoryClient::new(server.channel().await);
    let request = DeletionsRequest {
        key: bytes("k/"),
        range_end: bytes("k0"),
        value_bytes_max: 2,
        ..Default::default()
    };
    let deletions = history.deletions(request).await.unwrap().into_inner().deletions;
    let found: Vec<_> = deletions
        .iter()
        .map(|change| (str::from_utf8(&change.key).unwrap(), change.address.as_str(), change.is_expiry))
        .collect();
    let expected = [
        ("k/expired", "", true),
        ("k/tcp/deleted", "127.0.0.1", false),
        ("k/tcp/revoked", "127.0.0.1", false),
        ("k/unix/deleted", "", false),
        ("k/unix/revoked", "", false),
    ];
    assert_eq!(found, expected);
    assert!(
        deletions.iter().all(|change| change.previous == "la" && change.is_truncated && change.time_ms > 0)
    );

    let changes = history.changes(changes_of("k/", "k0")).await.unwrap().into_inner().changes;
    let expiries: Vec<_> =
        changes.iter().filter(|change| change.is_expiry).map(|change| &change.key).collect();
    assert_eq!(changes.len(), 2 * expected.len());
    assert_eq!(expiries, [&bytes("k/expired")]);

    let request = VersionsRequest { key: bytes("k/expired"), ..Default::default() };
    let versions = history.versions(request).await.unwrap().into_inner().versions;
    assert_eq!(versions.iter().map(|version| version.is_expiry).collect::<Vec<_>>(), [true, false]);
}

#[tokio::test]
async fn a_large_revision_continues_on_the_next_page() {
    let server = TestServer::start();
    let mut kv = server.kv().await;
    let keys: Vec<_> = (0..6).map(|number| bytes(&format!("k/{number}"))).collect();
    for key in &keys {
        put(&mut kv, str::from_utf8(key).unwrap(), &"v".repeat(1 << 20)).await;
    }
    let delete = pb::DeleteRangeRequest { key: bytes("k/"), range_end: bytes("k0"), prev_kv: false };
    let revision = kv.delete_range(delete).await.unwrap().into_inner().header.unwrap().revision;

    let mut history = HistoryClient::new(server.channel().await).max_decoding_message_size(usize::MAX);
    let request = ChangesRequest { from_revision: revision, ..changes_of("k/", "k0") };
    let first = history.changes(request.clone()).await.unwrap().into_inner();
    assert!(first.more);
    assert_eq!(first.next_revision, revision);

    let second = history
        .changes(ChangesRequest { from_index: first.next_index, ..request })
        .await
        .unwrap()
        .into_inner();
    assert!(!second.more);
    assert_eq!((second.next_revision, second.next_index), (revision + 1, 0));
    let found: Vec<_> = first.changes.into_iter().chain(second.changes).map(|change| change.key).collect();
    assert_eq!(found, keys);
}

#[tokio::test]
async fn invalid_ranges_are_rejected() {
    let server = TestServer::start();
    let mut history = HistoryClient::new(server.channel().await);

    let too_many =
        ChangesRequest { ranges: vec![changes_of("k", "").ranges.remove(0); 40_000], ..Default::default() };
    for request in [changes_of("", ""), too_many] {
        assert_eq!(history.changes(request).await.unwrap_err().code(), Code::InvalidArgument);
    }
    let outside = DeletionsRequest {
        key: bytes("k/"),
        range_end: bytes("k0"),
        resume_key: bytes("a"),
        ..Default::default()
    };
    assert_eq!(history.deletions(outside).await.unwrap_err().code(), Code::InvalidArgument);
}

#[tokio::test]
async fn a_member_reports_its_start_its_leader_alarms_and_members_until_it_restarts() {
    let mut server = TestServer::start();
    let mut maintenance = server.maintenance().await;
    let member_id =
        maintenance.status(pb::StatusRequest {}).await.unwrap().into_inner().header.unwrap().member_id;
    for action in [AlarmAction::Activate, AlarmAction::Deactivate] {
        let alarm = pb::AlarmRequest { action: action.into(), member_id, alarm: AlarmType::Nospace.into() };
        maintenance.alarm(alarm).await.unwrap();
    }
    let mut cluster = server.cluster().await;
    let learner = pb::MemberAddRequest {
        peer_urls: vec!["http://127.0.0.1:1".into()],
        is_learner: true,
        ..Default::default()
    };
    let id = cluster.member_add(learner).await.unwrap().into_inner().member.unwrap().id;
    cluster.member_remove(pb::MemberRemoveRequest { id }).await.unwrap();

    let events_since = async |server: &TestServer, since_ms: i64| {
        let mut history = HistoryClient::new(server.channel().await);
        history.member_events(MemberEventsRequest { since_ms }).await.unwrap().into_inner().events
    };
    let events = events_since(&server, 0).await;
    let kinds: Vec<_> = events.iter().map(|event| event.kind.as_str()).collect();
    assert_eq!(kinds, ["started", "leader-elected", "alarm-raised", "alarm-cleared", "added", "removed"]);
    assert_eq!(events[0].text, format!("Member {} started.", server.config().name));
    assert!(events_since(&server, events[5].time_ms + 1).await.is_empty());

    server.restart().await;
    let kinds: Vec<_> = events_since(&server, 0).await.into_iter().map(|event| event.kind).collect();
    assert_eq!(kinds, ["started", "leader-elected"]);
}
