//! The peer port and the queries of a process that is not a member yet.

use std::io;
use std::os::fd::AsFd as _;
use std::time::Duration;

use folkmoot_core::cluster::Member;
use folkmoot_core::types::{ClusterId, MemberId};
use folkmoot_peer::{ClusterInfo, FetchError, PeerTls, fetch_cluster, serve_description};
use futures_util::future::join_all;
use tokio::net::TcpSocket;
use tokio::runtime::Handle;

use super::join::{JoinError, WITHIN, block_on};
use super::{PeerSocket, listen};
use crate::config::identity::NewCluster;
use crate::member::{Certificates, StartError};

const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Answers queries with `describe` until the current runtime ends.
///
/// # Errors
/// A peer port cannot be used.
pub fn serve_as_newcomer(
    sockets: &[PeerSocket],
    certificates: &Certificates,
    describe: impl Fn() -> ClusterInfo + Clone + Send + 'static,
) -> Result<(), StartError> {
    let sockets = sockets.iter().map(duplicate).collect::<io::Result<_>>().map_err(JoinError::from)?;
    for listener in listen(sockets, certificates.peer_acceptor.as_ref(), &Handle::current())? {
        serve_description(listener, certificates.peers.clone(), describe.clone()).map_err(JoinError::from)?;
    }
    Ok(())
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
            let responses = query_others(&new.members, new.identity.member_id, tls).await;
            let mut known = responses.into_iter().flat_map(|(_, response)| response);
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

/// A member, and the result of a query at its peer URLs.
pub type Response<'a> = (&'a Member, Result<ClusterInfo, FetchError>);

/// Queries all `members` but the one with `own_id`, in parallel.
pub async fn query_others<'a>(members: &'a [Member], own_id: MemberId, tls: &PeerTls) -> Vec<Response<'a>> {
    let others = Vec::from_iter(members.iter().filter(|member| member.id != own_id));
    let queries = Vec::from_iter(others.iter().map(|member| fetch_cluster(tls, &member.peer_urls, WITHIN)));
    others.into_iter().zip(join_all(queries).await).collect()
}
