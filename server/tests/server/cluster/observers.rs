//! Observers: members that serve all requests and never vote.

use folkmoot_proto::etcdserverpb as pb;
use folkmoot_server::Config;

use super::support::{Cluster, Node, eventually, free_port, peer_url};
use crate::common::{Watcher, watch_key};

async fn add_observer(cluster: &mut Cluster) -> usize {
    let at = cluster.nodes.len();
    let port = free_port();
    let request =
        pb::MemberAddRequest { peer_urls: vec![peer_url(port)], is_learner: false, is_observer: true };
    cluster.cluster(0).await.member_add(request).await.unwrap();
    cluster.nodes.push(Node { config: Config { zone: "west".into(), ..cluster.joiner(port) }, server: None });
    cluster.start_again(&[at]);
    at
}

#[tokio::test]
async fn observers_serve_reads_writes_watches_and_keepalives() {
    for voters in [1, 3] {
        let mut cluster = Cluster::start(voters);
        let one = add_observer(&mut cluster).await;
        let two = add_observer(&mut cluster).await;
        let mut watcher = Watcher::open(cluster.channel(two).await).await;
        watcher.create(watch_key("a")).await;
        for (round, (writer, reader)) in [(0, one), (one, 0), (one, two)].repeat(10).into_iter().enumerate() {
            let revision = cluster.put(writer, "a", &round.to_string()).await;
            assert_eq!(cluster.get(reader, "a").await, Some(round.to_string()));
            assert_eq!(watcher.next().await.events[0].kv.as_ref().unwrap().mod_revision, revision);
        }
        cluster.lease(one).await.lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 7 }).await.unwrap();
        let keepalive = tokio_stream::iter([pb::LeaseKeepAliveRequest { id: 7 }]);
        let mut renewals = cluster.lease(two).await.lease_keep_alive(keepalive).await.unwrap().into_inner();
        assert_eq!(renewals.message().await.unwrap().unwrap().ttl, 600);

        let listed = cluster.members(two).await.into_iter().filter(|member| member.is_observer);
        let listed: Vec<_> = listed.map(|member| (member.is_learner, member.zone)).collect();
        assert_eq!(listed, vec![(false, "west".to_owned()); 2]);
        cluster.add(one, &peer_url(free_port()), true).await.expect("observers do not count as learners");
    }
}

#[tokio::test]
async fn observers_neither_vote_nor_lead() {
    let mut cluster = Cluster::start(1);
    let one = add_observer(&mut cluster).await;
    let two = add_observer(&mut cluster).await;
    let refused = cluster.promote(two, cluster.id(one)).await.unwrap_err();
    assert!(refused.message().contains("an observer cannot vote"), "{refused}");
    let refused = cluster.move_leader(0, cluster.id(one)).await.unwrap_err();
    assert_eq!(refused.message(), "etcdserver: bad leader transferee");
    cluster.lose(one).await;
    cluster.lose(two).await;
    cluster.put(0, "a", "1").await;
    cluster.start_again(&[one, two]);
    assert_eq!(cluster.get(one, "a").await.as_deref(), Some("1"));

    cluster.lose(0).await;
    // The observer must report that there is no leader, so that clients that require one move to another member.
    eventually("the loss of the leader", async || (cluster.status(one).await.leader == 0).then_some(()))
        .await;
    assert_eq!(cluster.read(one, "a", true).await.unwrap().as_deref(), Some("1"));
    cluster.start_again(&[0]);
    cluster.put(one, "a", "2").await;
}

#[tokio::test]
async fn a_surviving_observer_can_start_a_new_cluster() {
    let mut cluster = Cluster::start(1);
    let observer = add_observer(&mut cluster).await;
    cluster.put(observer, "a", "1").await;
    cluster.lose(0).await;
    cluster.stop(observer).await;
    cluster.nodes[observer].config.force_new_cluster = true;
    cluster.start_again(&[observer]);
    assert_eq!(cluster.get(observer, "a").await.as_deref(), Some("1"));
    assert!(!cluster.members(observer).await[0].is_observer);
}
