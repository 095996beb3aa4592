//! The peer port of a process that is not a member yet.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use folkmoot_tls::Acceptor;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::connection::{ConnectionError, read_block, write_block};
use crate::handshake::{BlockKind, ClusterInfo, HANDSHAKE_BYTES_MAX, Versions};
use crate::listener::{ACCEPT_PAUSE, PeerListener, refuse};
use crate::pending::PendingHandshakes;
use crate::stream::{self, PeerTls};

const HANDSHAKES_MAX: usize = 64;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// Answers [`crate::fetch_cluster`] with `describe`, and closes all other connections, until the current runtime shuts
/// down.
///
/// # Errors
/// The listener cannot be registered with the runtime.
pub fn serve_description(
    listener: PeerListener,
    tls: PeerTls,
    describe: impl Fn() -> ClusterInfo + Send + 'static,
) -> io::Result<()> {
    let (listener, acceptor) = listener.register()?;
    let handshakes = PendingHandshakes::default();
    tokio::spawn(async move {
        loop {
            let Ok((tcp, from)) = folkmoot_tls::listen::accept(&listener).await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let Some(abandoned) = handshakes.admit(from.ip(), HANDSHAKES_MAX) else { continue };
            let response = respond(acceptor.clone(), tls.clone(), tcp, describe());
            tokio::spawn(async move {
                // The dialler reports a failure.
                tokio::select! {
                    _ = timeout(HANDSHAKE_TIMEOUT, response) => {}
                    _ = abandoned => {}
                }
            });
        }
    });
    Ok(())
}

async fn respond(
    acceptor: Acceptor,
    tls: PeerTls,
    tcp: TcpStream,
    info: ClusterInfo,
) -> Result<(), ConnectionError> {
    let (mut read, mut write, certificate) = stream::accepted(&acceptor, tcp).await?;
    let request = read_block(&mut read, &mut BytesMut::new(), HANDSHAKE_BYTES_MAX).await?;
    let version = Versions::only(request.version);
    if let Err(refusal) = tls.check_name(certificate.as_ref()) {
        return Ok(refuse(&mut write, version, &refusal).await?);
    }
    if let (BlockKind::ClusterInfo, Some(body)) = (request.kind, info.encode()) {
        write_block(&mut write, version, BlockKind::ClusterInfoResponse, &body).await?;
    }
    Ok(write.shutdown().await?)
}
