//! Alarms and the quota in a cluster.

use folkmoot_proto::etcdserverpb as pb;
use tonic::Code;

use super::support::{Cluster, eventually};
use crate::common::{assert_status, bytes};

const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

async fn alarms(cluster: &Cluster, at: usize) -> Vec<pb::AlarmMember> {
    let list = pb::AlarmRequest::default();
    cluster.maintenance(at).await.alarm(list).await.unwrap().into_inner().alarms
}

#[tokio::test]
async fn a_member_over_its_quota_stops_writes_cluster_wide_even_without_clients() {
    // Only this member has a quota, and it is exceeded from the beginning.
    let cluster = Cluster::start_with(3, |at, config| {
        if at == 1 {
            config.quota_backend_bytes = 1;
        }
    });
    assert_eq!(alarms(&cluster, 2).await, []);
    cluster.put(0, "a", "1").await;
    let alarm = pb::AlarmMember { member_id: cluster.id(1), alarm: 1 };
    let what = "the alarm of the member that is full";
    eventually(what, async || (alarms(&cluster, 2).await == [alarm]).then_some(())).await;
    for at in 0..3 {
        // Listing alarms goes through the Raft log, so all earlier entries are applied by the time it returns.
        assert_eq!(alarms(&cluster, at).await, [alarm]);
        assert_status(cluster.try_put(at, "b").await, Code::ResourceExhausted, NO_SPACE);
        let grant = pb::LeaseGrantRequest { ttl: 60, id: 0 };
        let refused = cluster.lease(at).await.lease_grant(grant).await;
        assert_status(refused, Code::ResourceExhausted, NO_SPACE);
        let errors = cluster.status(at).await.errors;
        assert_eq!(errors, [format!("memberID:{} alarm:NOSPACE ", cluster.id(1))]);
        assert_eq!(cluster.get(at, "a").await.as_deref(), Some("1"));
    }
    let delete = pb::DeleteRangeRequest { key: bytes("a"), ..Default::default() };
    let deleted = cluster.kv(2).await.delete_range(delete).await.unwrap().into_inner();
    assert_eq!((deleted.deleted, deleted.header.expect("a header").revision), (1, 3));
    cluster.kv(1).await.compact(pb::CompactionRequest { revision: 3, physical: true }).await.unwrap();

    let disarm = pb::AlarmRequest { action: 2, member_id: cluster.id(1), alarm: 1 };
    let cleared = cluster.maintenance(2).await.alarm(disarm).await.unwrap().into_inner();
    assert_eq!(cleared.alarms, [alarm]);
    // The member is still above its quota, and a lease takes space as well.
    let grant = pb::LeaseGrantRequest { ttl: 60, id: 0 };
    cluster.lease(0).await.lease_grant(grant).await.unwrap();
    eventually("the alarm after a lease was granted", async || {
        (alarms(&cluster, 2).await == [alarm]).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_space_alarm_ends_with_its_member_and_other_alarms_stay() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader().await;
    let full = cluster.follower().await;
    let full_id = cluster.id(full);
    let staying_id = cluster.id(leader);
    for member_id in [full_id, staying_id] {
        let raise = pb::AlarmRequest { action: 1, member_id, alarm: 1 };
        cluster.maintenance(leader).await.alarm(raise).await.unwrap();
    }

    cluster.lose(full).await;
    cluster.remove(leader, full_id).await.unwrap();

    let left = eventually("the end of one alarm", async || {
        let left = alarms(&cluster, leader).await;
        (left.len() < 2).then_some(left)
    });
    assert_eq!(left.await, [pb::AlarmMember { member_id: staying_id, alarm: 1 }]);
}

#[tokio::test]
async fn an_alarm_is_kept_over_restarts_and_changes_of_the_leader() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader().await;
    let raise = pb::AlarmRequest { action: 1, member_id: 5, alarm: 1 };
    cluster.maintenance(leader).await.alarm(raise).await.unwrap();
    cluster.lose(leader).await;
    let other = cluster.leader().await;
    assert_status(cluster.try_put(other, "a").await, Code::ResourceExhausted, NO_SPACE);
    cluster.start_again(&[leader]);
    let status = eventually("the alarm on the restarted member", async || {
        let status = cluster.status(leader).await;
        (!status.errors.is_empty()).then_some(status)
    })
    .await;
    assert_eq!(status.errors, ["memberID:5 alarm:NOSPACE "]);
    let disarm = pb::AlarmRequest { action: 2, member_id: 5, alarm: 1 };
    cluster.maintenance(leader).await.alarm(disarm).await.unwrap();
    cluster.try_put(other, "a").await.unwrap();
}

#[tokio::test]
async fn automatic_compaction_is_done_once_for_all_members() {
    let cluster = Cluster::start_with(3, |_, config| {
        config.auto_compaction_mode = "periodic".into();
        config.auto_compaction_retention = "1s".into();
    });
    let mut kv = cluster.kv(0).await;
    eventually("a compaction on every member", async || {
        for number in 0..5 {
            crate::common::put(&mut kv, "k", &number.to_string()).await;
        }
        let mut compacted = true;
        for at in 0..3 {
            let old = pb::RangeRequest { key: bytes("k"), revision: 2, ..Default::default() };
            compacted &= cluster.kv(at).await.range(old).await.is_err_and(|status| {
                status.message() == "etcdserver: mvcc: required revision has been compacted"
            });
        }
        compacted.then_some(())
    })
    .await;
    for at in 0..3 {
        assert!(cluster.status(at).await.errors.is_empty());
    }
}
