//! Clusters with peer and client TLS: certificate rotation, and migration from http to https.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use folkmoot_harness::Authority;
use folkmoot_proto::etcdserverpb::kv_client::KvClient;
use folkmoot_server::Config;
use folkmoot_tls::Connector;
use tokio::task::JoinHandle;

use super::support::{Cluster, eventually};
use crate::common::put_request;
use crate::security::{HOST, connector, options, secure_channel};

/// Enables client TLS alongside plaintext, and issues the member its own certificates.
fn secure(config: &mut Config, authority: &Authority) {
    config.listen_client_urls = vec![format!("https://{HOST}:0"), format!("http://{HOST}:0")];
    config.client_tls = options(authority, &authority.issue(&format!("{}-client", config.name), &[HOST]));
    config.peer_tls = options(authority, &authority.issue(&config.name, &[HOST]));
    config.peer_tls.client_cert_auth = true;
}

fn to_https(url: &mut String) {
    *url = url.replace("http://", "https://");
}

/// Keeps writing to the cluster until stopped, opening a new TLS connection for each write.
struct Writer {
    stop: Arc<AtomicBool>,
    task: JoinHandle<u32>,
}

impl Writer {
    fn start(members: Vec<SocketAddr>, client: &Connector) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let client = client.clone();
        let stopped = Arc::clone(&stop);
        let task = tokio::spawn(async move {
            let mut count = 0;
            while !stopped.load(Ordering::Relaxed) {
                let address = members[count as usize % members.len()];
                let channel = secure_channel(address, &client).await.expect("every connection is accepted");
                let put = KvClient::new(channel).put(put_request("written", &count.to_string())).await;
                put.expect("no call fails");
                count += 1;
            }
            count
        });
        Self { stop, task }
    }

    /// Returns the number of writes, all of which succeeded.
    async fn stop(self) -> u32 {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await.expect("no call fails")
    }
}

fn addresses(cluster: &Cluster, except: Option<usize>) -> Vec<SocketAddr> {
    let others = cluster.running().into_iter().filter(|at| Some(*at) != except);
    others.map(|at| cluster.server(at).client_addr()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_are_replaced_under_load_without_a_failed_call() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::create(folder.path(), "ca");
    let mut cluster = Cluster::start_with(3, |_, config| {
        secure(config, &authority);
        config.listen_peer_urls.iter_mut().for_each(to_https);
        config.initial_advertise_peer_urls.iter_mut().for_each(to_https);
        to_https(&mut config.initial_cluster);
    });
    cluster.leader().await;
    assert!(cluster.members(0).await.iter().all(|member| member.peer_urls[0].starts_with("https://")));

    let client = connector(&options(&authority, &authority.issue("client", &[])));
    let writer = Writer::start(addresses(&cluster, None), &client);
    let names: Vec<String> = (0..3).flat_map(|at| [format!("m{at}"), format!("m{at}-client")]).collect();
    for round in 0..3 {
        let renewed = format!("renewed-{round}.test");
        for name in &names {
            authority.issue(name, &[HOST, &renewed]);
        }
        // Wait until every member serves its new certificate before rotating again.
        for address in addresses(&cluster, None) {
            eventually("the new certificate", async || {
                let tcp = tokio::net::TcpStream::connect(address).await.unwrap();
                let stream = client.connect(tcp, HOST).await.unwrap();
                stream.certificate().unwrap().covers(&renewed).then_some(())
            })
            .await;
        }
    }
    assert!(writer.stop().await > 0);
    // A member that restarts is accepted with its new certificate.
    let follower = cluster.follower().await;
    cluster.stop(follower).await;
    cluster.start_again(&[follower]);
    cluster.put(follower, "after", "restart").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_cluster_changes_to_https_member_by_member_without_a_failed_call() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::create(folder.path(), "ca");
    let client = connector(&options(&authority, &authority.issue("client", &[])));
    let mut cluster = Cluster::start_with(3, |_, config| {
        secure(config, &authority);
        config.peer_tls = folkmoot_tls::TlsOptions::default();
    });
    let plain_urls: Vec<String> =
        cluster.nodes.iter().map(|node| node.config.listen_peer_urls[0].clone()).collect();

    // 1. All members accept both kinds of connections.
    for (at, url) in plain_urls.iter().enumerate() {
        let config = &mut cluster.nodes[at].config;
        config.peer_tls = options(&authority, &authority.issue(&config.name, &[HOST]));
        config.listen_peer_urls = vec![url.replace("http://", "https://"), url.clone()];
        restart_under_load(&mut cluster, at, &client).await;
    }
    // 2. The members connect to each other by https from now on.
    let writer = Writer::start(addresses(&cluster, None), &client);
    for (at, url) in plain_urls.iter().enumerate() {
        let id = cluster.id(at);
        cluster.update((at + 1) % 3, id, &url.replace("http://", "https://")).await.unwrap();
    }
    assert!(writer.stop().await > 0);
    // 3. Connections without TLS are no longer accepted.
    for at in 0..3 {
        cluster.nodes[at].config.listen_peer_urls.truncate(1);
        restart_under_load(&mut cluster, at, &client).await;
    }
    let members = cluster.wait_for_members(3).await;
    assert!(members.iter().all(|member| member.peer_urls[0].starts_with("https://")), "{members:?}");
    cluster.put(cluster.follower().await, "after", "all").await;
}

/// Restarts a member while the others serve clients.
async fn restart_under_load(cluster: &mut Cluster, at: usize, client: &Connector) {
    cluster.leader().await;
    let writer = Writer::start(addresses(cluster, Some(at)), client);
    cluster.stop(at).await;
    let config = cluster.nodes[at].config.clone();
    let server = tokio::task::spawn_blocking(move || folkmoot_server::Server::start(config)).await;
    cluster.nodes[at].server = Some(server.expect("no panic").expect("the member starts again"));
    // The restarted member has to catch up before the next member may restart.
    cluster.put(at, "restarted", &at.to_string()).await;
    cluster.wait_for_value(at, "restarted", &at.to_string()).await;
    assert!(writer.stop().await > 0);
}
