//! The wait of a member without data under `--initial-cluster-state auto`. [`Newcomer`] makes the decisions.

use std::io;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::time::{Duration, Instant};

use folkmoot_core::cluster::Member;
use folkmoot_core::cluster::auto::{Decision, Newcomer, Report, Standing};
use folkmoot_core::types::{ClusterId, MemberId};
use folkmoot_peer::{ClusterInfo, FetchError, PeerTls, fetch_cluster, serve_description};
use folkmoot_storage::{DataDir, DirIdentity};
use futures_util::future::join_all;
use tokio::net::TcpSocket;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::join::{JoinError, WITHIN, block_on};
use super::{PeerSocket, listen};
use crate::config::identity::NewCluster;
use crate::member::{Certificates, StartError};

/// Pause between two rounds of queries. A member that misses the first election has to join as a replacement.
const PAUSE: Duration = Duration::from_millis(100);
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Waits until this member may bootstrap `new`, and returns `None`; or until an existing cluster has added it, and
/// returns its ids and that cluster. With `cluster_exists`, it never bootstraps.
///
/// # Errors
/// A peer port or a thread cannot be used, or `data_dir` receives data.
pub fn wait_for_cluster(
    new: &NewCluster,
    data_dir: &Path,
    cluster_exists: bool,
    sockets: &[PeerSocket],
    certificates: &Certificates,
) -> Result<Option<(DirIdentity, ClusterInfo)>, StartError> {
    let DirIdentity { cluster_id, member_id: initial } = new.identity;
    let offered = MemberId(rand::random::<u64>().max(1));
    let mut newcomer = Newcomer { initial, offered, cluster_exists };
    let (tls, acceptor) = (&certificates.peers, certificates.peer_acceptor.as_ref());
    let sockets = sockets.iter().map(duplicate).collect::<io::Result<_>>().map_err(JoinError::from)?;
    // The others act on the report that this directory is empty, so each report checks it again.
    let dir = data_dir.to_owned();
    let has_data =
        move || DataDir::has_data(&dir).unwrap_or(true) || (!cluster_exists && DataDir::looks_used(&dir));
    let wait = async {
        let standing = watch::Sender::new(newcomer.standing());
        for listener in listen(sockets, acceptor, &Handle::current())? {
            let (standing, has_data) = (standing.subscribe(), has_data.clone());
            serve_description(listener, tls.clone(), move || {
                ClusterInfo::of_newcomer(
                    cluster_id,
                    if has_data() { Standing::Used } else { *standing.borrow() },
                )
            })
            .map_err(JoinError::from)?;
        }
        let mut log_at = Instant::now() + PAUSE * 10;
        loop {
            let mut responses = query_others(new, tls).await;
            if has_data() {
                return Err(StartError::DataAppeared);
            }
            let reports =
                responses.iter().map(|(member, response)| (member.id, report(cluster_id, response)));
            match newcomer.decide(&Vec::from_iter(reports)) {
                Decision::Bootstrap => return Ok(None),
                Decision::Join(at) => {
                    let info = responses.swap_remove(at).1.map_err(JoinError::from)?;
                    tracing::warn!("member-id" = %offered, "data directory is empty, joining the cluster as a new member");
                    return Ok(Some((DirIdentity { cluster_id: info.cluster_id, member_id: offered }, info)));
                }
                Decision::Wait => standing.send_replace(newcomer.standing()),
            };
            if Instant::now() >= log_at {
                log_at = Instant::now() + LOG_INTERVAL;
                log_wait(&newcomer, cluster_id, &responses);
            }
            tokio::time::sleep(PAUSE).await;
        }
    };
    block_on(wait).map_err(JoinError::from)?
}

/// Waits for the member table of the cluster that this member began to join before a restart.
///
/// # Errors
/// A thread cannot be started.
pub fn wait_for_contacts(
    new: &NewCluster,
    cluster_id: ClusterId,
    tls: &PeerTls,
) -> Result<ClusterInfo, JoinError> {
    Ok(block_on(async {
        loop {
            let mut known = query_others(new, tls).await.into_iter().flat_map(|(_, response)| response);
            if let Some(info) = known.find(|info| info.cluster_id == cluster_id && !info.members.is_empty()) {
                return info;
            }
            tracing::warn!("cluster-id" = %cluster_id, "cannot finish joining, waiting for a member of the cluster");
            tokio::time::sleep(LOG_INTERVAL).await;
        }
    })?)
}

/// Returns a second handle to the socket, so that the port stays bound for the transport.
fn duplicate(PeerSocket { urls, socket }: &PeerSocket) -> io::Result<PeerSocket> {
    let socket = TcpSocket::from_std_stream(socket.as_fd().try_clone_to_owned()?.into());
    Ok(PeerSocket { urls: urls.clone(), socket })
}

type Response = Result<ClusterInfo, FetchError>;

async fn query_others<'a>(new: &'a NewCluster, tls: &PeerTls) -> Vec<(&'a Member, Response)> {
    let others = Vec::from_iter(new.members.iter().filter(|member| member.id != new.identity.member_id));
    let queries = Vec::from_iter(others.iter().map(|member| fetch_cluster(tls, &member.peer_urls, WITHIN)));
    others.into_iter().zip(join_all(queries).await).collect()
}

/// Leaves out a blank member with another initial cluster, because that may name a member with data.
fn report(cluster_id: ClusterId, response: &Response) -> Option<Report> {
    let info = response
        .as_ref()
        .ok()
        .filter(|info| info.standing == Standing::Used || info.cluster_id == cluster_id)?;
    Some(Report { standing: info.standing, members: info.members.iter().map(|member| member.id).collect() })
}

fn log_wait(newcomer: &Newcomer, cluster_id: ClusterId, responses: &[(&Member, Response)]) {
    let describe = |(member, response): &(&Member, Response)| {
        let state = match response {
            Err(error) => &Vec::from_iter(error.tried.iter().map(|(_, error)| error.to_string())).join(", "),
            Ok(info) => match info.standing {
                Standing::Used if info.leader.is_some() => "has data and a leader",
                Standing::Used => "has data, but no leader",
                _ if info.cluster_id != cluster_id => {
                    "has another --initial-cluster or --initial-cluster-token"
                }
                Standing::Blank(_) => "is empty",
                Standing::Replacing { .. } => "waits for an existing cluster",
            },
        };
        format!("{}: {state}", member.name)
    };
    let mut members = Vec::from_iter(responses.iter().map(describe));
    members.sort();
    let members = members.join("; ");
    let awaited = match newcomer.cluster_exists {
        true => {
            "the existing cluster to add this member; that needs a quorum, room within --max-learners, and a member with \
                 --initial-cluster-state=auto, the same token, and this one in its --initial-cluster"
        }
        false => "all initial members to report that they are empty, or for an existing cluster",
    };
    tracing::warn!(members, "member has no data, waiting for {awaited}");
}
