//! Tests of a member that hangs. They show that no timeout is needed to leave it; `bad-member.silent` measures the times.

use std::time::Duration;

use folkmoot_client::{Client, ErrorKind};
use folkmoot_harness::{Faults, Kind, Proxy};
use folkmoot_proto::folkmootpb::SilentMembersRequest;
use folkmoot_proto::folkmootpb::witness_client::WitnessClient;
use futures_util::StreamExt as _;
use futures_util::future::join_all;

use crate::support::{self, Cluster, eventually, soon};

/// No test lasts this long, so only a verdict can end an attempt.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3600);

async fn connect(endpoints: impl IntoIterator<Item = String>) -> Client {
    let client =
        Client::builder().endpoints(endpoints).request_timeout(REQUEST_TIMEOUT).connect_lazy().unwrap();
    soon("a leader", client.get("ready")).await.unwrap();
    client
}

async fn follower_of(cluster: &Cluster, client: &Client) -> usize {
    for (index, endpoint) in cluster.endpoints().iter().enumerate() {
        let status = eventually("a status", async || client.status(endpoint).await.ok()).await;
        if status.leader != status.header.member_id {
            return index;
        }
    }
    panic!("all members lead");
}

on_each! {
    async fn c_2_a_write_at_a_silent_member_fails_only_on_etcd_and_only_if_it_was_connected(server) {
        server.until_finalized().await;
        drop(server.client().await);
        let proxies = [server.proxy().await, server.proxy().await];
        let endpoints = || proxies.iter().map(Proxy::endpoint);
        let connected = connect(endpoints()).await;
        for _ in &proxies {
            connected.put("k", "").await.unwrap();
        }
        proxies[0].set(Faults::BLACK_HOLE);

        let errors_of = async |client: &Client| {
            let results = soon("the writes", join_all(proxies.iter().map(|_| client.put("k", "").into_future()))).await;
            results.into_iter().filter_map(Result::err).map(|error| (error.kind(), error.maybe_applied())).collect::<Vec<_>>()
        };
        let new = Client::builder().endpoints(endpoints()).request_timeout(REQUEST_TIMEOUT).connect_lazy().unwrap();

        let on_etcd = (server.kind == Kind::Etcd).then_some((ErrorKind::Ambiguous, true));
        assert_eq!(errors_of(&connected).await, on_etcd.as_slice());
        assert_eq!(errors_of(&connected).await, []);
        assert_eq!(errors_of(&new).await, []);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn c_2_reads_leave_a_paused_follower() {
    for kind in support::kinds() {
        let mut cluster = Cluster::start(kind);
        let client = connect(cluster.endpoints()).await;

        let follower = follower_of(&cluster, &client).await;
        cluster.pause(follower);

        for _ in 0..6 {
            soon("a read", client.get("k")).await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn w_7_a_witness_names_a_paused_member_to_a_client_without_a_login() {
    let mut cluster = Cluster::start(Kind::Folkmoot);
    let client = connect(cluster.endpoints()).await;
    let paused = follower_of(&cluster, &client).await;
    let paused_id = client.status(&cluster.endpoints()[paused]).await.unwrap().header.member_id;
    support::create_root(&client).await;
    client.auth().enable().await.unwrap();

    cluster.pause(paused);

    for other in [(paused + 1) % 3, (paused + 2) % 3] {
        let url = format!("http://{}", cluster.endpoints()[other].trim_start_matches("http://"));
        let channel = tonic::transport::Endpoint::from_shared(url).unwrap().connect().await.unwrap();
        let reports = WitnessClient::new(channel).silent_members(SilentMembersRequest {}).await.unwrap();
        let is_named = reports.into_inner().any(|report| async move { report.unwrap().id == paused_id });
        assert!(soon("a report", is_named).await);
    }
}
