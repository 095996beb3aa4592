//! The peer port of a process that is not a member yet.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use bytes::BytesMut;
use folkmoot_core::types::{ClusterId, MemberId};
use folkmoot_tls::Acceptor;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::connection::{ConnectionError, read_block, write_block};
use crate::handshake::{BlockKind, ClusterInfo, HANDSHAKE_BYTES_MAX, Hello, Versions};
use crate::listener::{ACCEPT_PAUSE, PeerListener, refuse};
use crate::pending::PendingHandshakes;
use crate::stream::{self, PeerTls};

const HANDSHAKES_MAX: usize = 64;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// A member that expects another member of its cluster at this port. The ids are as it has sent them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Dialler {
    /// Id of its cluster.
    pub cluster: ClusterId,
    /// Its member id.
    pub member: MemberId,
    /// Source of its connection.
    pub address: IpAddr,
}

/// Answers [`crate::fetch_cluster`] with `describe`, and closes all other connections, until the current runtime shuts
/// down. Calls `on_dial` for each connection of a member that passes the checks of `tls`.
///
/// # Errors
/// The listener cannot be registered with the runtime.
pub fn serve_description(
    listener: PeerListener,
    tls: PeerTls,
    describe: impl Fn() -> ClusterInfo + Send + 'static,
    on_dial: impl Fn(Dialler) + Clone + Send + 'static,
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
            let on_dial = on_dial.clone();
            let on_hello = move |hello: Hello| {
                on_dial(Dialler { cluster: hello.cluster, member: hello.from, address: from.ip() });
            };
            let response = respond(acceptor.clone(), tls.clone(), tcp, describe(), on_hello);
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
    on_hello: impl FnOnce(Hello),
) -> Result<(), ConnectionError> {
    let (mut read, mut write, certificate) = stream::accepted(&acceptor, tcp).await?;
    let request = read_block(&mut read, &mut BytesMut::new(), HANDSHAKE_BYTES_MAX).await?;
    let version = Versions::only(request.version);
    if let Err(refusal) = tls.check_name(certificate.as_ref()) {
        return Ok(refuse(&mut write, version, &refusal).await?);
    }
    if request.kind == BlockKind::Messages {
        on_hello(Hello::decode(&request.body)?);
    }
    if let (BlockKind::ClusterInfo, Some(body)) = (request.kind, info.encode()) {
        write_block(&mut write, version, BlockKind::ClusterInfoResponse, &body).await?;
    }
    Ok(write.shutdown().await?)
}
