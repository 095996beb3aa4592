//! Accepts connections and answers their handshakes.

use std::io;
use std::net::{IpAddr, TcpListener as StdListener};
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use folkmoot_core::types::MemberId;
use folkmoot_tls::Acceptor;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use crate::connection::{ConnectionError, FrameReader, FrameWriter, read_block, write_block};
use crate::event::Event;
use crate::frame::Salt;
use crate::handshake::{Block, BlockError, BlockKind, HANDSHAKE_BYTES_MAX, Hello, Refusal, Versions};
use crate::inbound::Accepted;
use crate::request::encode_log_end;
use crate::shared::{Purpose, Shared};
use crate::stream::WriteHalf;
use crate::warnings::Subject;
use crate::{inbound, stream, transfer};

/// Pause after a failed `accept`, for example when the process is out of file descriptors.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// A bound listener for connections from other members.
pub struct PeerListener {
    /// The listener.
    pub listener: StdListener,
    /// Sets up accepted connections, and determines whether they use TLS, plain text or either.
    pub acceptor: Acceptor,
}

impl PeerListener {
    /// Registers the listener with tokio. The caller must have entered the runtime's context.
    pub(crate) fn register(self) -> io::Result<(TcpListener, Acceptor)> {
        self.listener.set_nonblocking(true)?;
        Ok((TcpListener::from_std(self.listener)?, self.acceptor))
    }
}

/// Accepts connections until the task is aborted.
pub(crate) async fn run(shared: Arc<Shared>, listener: TcpListener, acceptor: Acceptor) {
    loop {
        match folkmoot_tls::listen::accept(&listener).await {
            Ok((tcp, address)) => accept(&shared, &acceptor, tcp, address.ip()),
            Err(error) => {
                if let Some(suppressed) = shared.warnings.admit(Subject::Other, "accept") {
                    tracing::warn!(%error, suppressed, "cannot accept a peer connection");
                }
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

fn accept(shared: &Arc<Shared>, acceptor: &Acceptor, tcp: TcpStream, from: IpAddr) {
    let Some(abandoned) = shared.handshakes.admit(from, shared.config.handshakes_max) else {
        warn_refused(shared, from, None, &Refusal::Busy);
        // Send the refusal only on a port without TLS: it is plain text, which a TLS dialler could not read.
        if !acceptor.accepts_tls() {
            let refusal = Refusal::Busy.encode();
            stream::reject(&tcp, &Block::encode(Versions::OURS, BlockKind::Refused, &refusal).0);
        }
        return;
    };
    let task = {
        let shared = Arc::clone(shared);
        let acceptor = acceptor.clone();
        async move {
            let within = shared.config.handshake_timeout;
            let handshaken = tokio::select! {
                handshaken = timeout(within, handshake(&shared, &acceptor, tcp, from)) => handshaken,
                _ = abandoned => return,
            };
            match handshaken {
                Ok(Ok(Some((Purpose::Messages, accepted)))) => inbound::run(shared, accepted).await,
                Ok(Ok(Some((Purpose::Snapshot, accepted)))) => transfer::receive(shared, accepted).await,
                Ok(Ok(None)) => {}
                Ok(Err(error)) => warn_broken(&shared, from, &error),
                Err(_) => warn_broken(&shared, from, &ConnectionError::TimedOut(within)),
            }
        }
    };
    shared.tasks.spawn(task);
}

/// Answers the handshake. Returns the connection if it stays open to carry messages or a snapshot.
async fn handshake(
    shared: &Arc<Shared>,
    acceptor: &Acceptor,
    tcp: TcpStream,
    from: IpAddr,
) -> Result<Option<(Purpose, Accepted)>, ConnectionError> {
    let (mut read, mut write, certificate) = stream::accepted(acceptor, tcp).await?;
    let mut buffer = BytesMut::new();
    let request = match read_block(&mut read, &mut buffer, HANDSHAKE_BYTES_MAX).await {
        Ok(request) => request,
        Err(ConnectionError::Block(BlockError::Version(dialler))) => {
            let refusal = Refusal::Version { acceptor: Versions::OURS.newest(), dialler };
            warn_refused(shared, from, None, &refusal);
            refuse(&mut write, Versions::OURS, &refusal).await?;
            return Ok(None);
        }
        Err(error) => return Err(error),
    };
    let version = Versions::only(request.version);
    if let Err(refusal) = shared.config.tls.check_name(certificate.as_ref()) {
        warn_refused(shared, from, None, &refusal);
        refuse(&mut write, version, &refusal).await?;
        return Ok(None);
    }
    let purpose = match request.kind {
        BlockKind::Messages => Purpose::Messages,
        BlockKind::Snapshot => Purpose::Snapshot,
        BlockKind::Probe => {
            write_block(&mut write, version, BlockKind::ProbeResponse, &shared.probe_response().encode())
                .await?;
            write.shutdown().await?;
            return Ok(None);
        }
        BlockKind::LogEnd => {
            if let Some(log_end) = shared.log_end.get() {
                write_block(&mut write, version, BlockKind::LogEndResponse, &encode_log_end(log_end()))
                    .await?;
            }
            write.shutdown().await?;
            return Ok(None);
        }
        BlockKind::ClusterInfo => {
            match shared.cluster_info().encode() {
                Some(body) => {
                    write_block(&mut write, version, BlockKind::ClusterInfoResponse, &body).await?;
                    write.shutdown().await?;
                }
                None => tracing::error!("member list is too large to be sent to a joining member"),
            }
            return Ok(None);
        }
        other => return Err(BlockError::Kind(other as u8).into()),
    };
    let hello = Hello::decode(&request.body)?;
    let admitted = shared.check_certificate(&hello, certificate.as_ref());
    let registered = match admitted.and_then(|()| shared.register(&hello, purpose)) {
        Ok(registered) => registered,
        Err(refusal) => {
            warn_refused(shared, from, Some(hello.from), &refusal);
            // The caller of a lone member may expect the one that replaced it in an earlier cluster with this id.
            let is_for_successor = matches!(refusal, Refusal::NotForMe { .. }) && shared.is_alone();
            if matches!(refusal, Refusal::UnknownMember { .. }) || is_for_successor {
                shared.emit(Event::UnknownMember { member: hello.from });
            }
            refuse(&mut write, version, &refusal).await?;
            return Ok(None);
        }
    };
    let response_crc =
        write_block(&mut write, version, BlockKind::Welcome, &shared.welcome().encode()).await?;
    let (theirs, ours) = Salt::of_handshake(request.crc, response_crc);
    let config = &shared.config;
    let reader = FrameReader::new(read, buffer, theirs, config.frame_bytes_max, config.read_timeout);
    let writer = FrameWriter::new(write, ours, config.ping_interval);
    Ok(Some((purpose, Accepted { hello, registered, reader, writer })))
}

/// Sends a refusal and closes this side of the connection.
pub(crate) async fn refuse(write: &mut WriteHalf, versions: Versions, refusal: &Refusal) -> io::Result<()> {
    write_block(write, versions, BlockKind::Refused, &refusal.encode()).await?;
    write.shutdown().await
}

/// Logs a refused connection. `member` is the id that the dialler sent; it is not verified.
fn warn_refused(shared: &Shared, from: IpAddr, member: Option<MemberId>, refusal: &Refusal) {
    let about = member.map_or(Subject::Address(from), Subject::Peer);
    if let Some(suppressed) = shared.warnings.admit(about, refusal.name()) {
        let is_known = member.is_some_and(|member| shared.peer(member).is_some());
        let member = member.map(tracing::field::display);
        // Start scripts wait for etcd's words, and then discard the data. An unknown member may belong to an empty
        // cluster that has the id of an imported one.
        let event = match refusal {
            Refusal::WrongCluster { .. } => "request cluster ID mismatch",
            Refusal::NotForMe { .. } if is_known => "ignored streaming request; ID mismatch",
            _ => "rejected a peer connection",
        };
        tracing::warn!(%from, member, %refusal, suppressed, "{event}");
    }
}

fn warn_broken(shared: &Shared, from: IpAddr, error: &ConnectionError) {
    // A client that connects and closes again, such as a health check of the port, deserves no warning.
    if !error.is_violation() {
        tracing::debug!(%from, %error, "connection ended before its handshake");
    } else if let ConnectionError::Tls(error) = error {
        if let Some(suppressed) = shared.warnings.admit(Subject::Address(from), "tls") {
            tracing::warn!("remote-addr" = %from, %error, suppressed, "rejected connection on peer endpoint");
        }
    } else if let Some(suppressed) = shared.warnings.admit(Subject::Address(from), "handshake") {
        tracing::warn!(
            %from, %error, suppressed,
            "closed a connection that does not speak the peer protocol"
        );
    }
}
