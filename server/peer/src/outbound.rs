//! Sends messages to another member and reconnects whenever the connection is lost.
//!
//! Sending never blocks: a message that doesn't fit into the queue is dropped and reported.

use std::convert::Infallible;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::backoff::Backoff;
use crate::connection::{ConnectionError, FrameReader, FrameWriter, PingContent};
use crate::dial::{Link, dial_member};
use crate::dial_error::DialError;
use crate::event::Event;
use crate::evidence;
use crate::frame::Kind;
use crate::handshake::{Refusal, Welcome};
use crate::inbound::log_end;
use crate::request::probe;
use crate::roster::check_disk;
use crate::shared::{Peer, Purpose, Shared};
use crate::warnings::Subject;

/// Bytes of messages that are written in one batch.
const BATCH_BYTES: usize = 256 * 1024;
/// Interval between measurements of the round trip.
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between checks that a connected peer still accepts new connections.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// Keeps a connection to a peer until the peer has left the membership and its queued messages are sent. The last of
/// them may be the one that informs the peer of its removal.
pub(crate) async fn run(shared: Arc<Shared>, peer: Arc<Peer>) {
    let drain = async {
        peer.gone.notified().await;
        if peer.connected().is_some() {
            sleep(shared.config.drain_timeout).await;
        }
    };
    tokio::select! {
        biased;
        () = drain => {}
        () = keep_connected(&shared, &peer) => {}
    }
}

async fn keep_connected(shared: &Arc<Shared>, peer: &Arc<Peer>) {
    let mut backoff = Backoff::new(shared.config.backoff_min, shared.config.backoff_max);
    let mut first_url = 0;
    loop {
        let target = peer.target.lock().clone();
        match dial_member(shared, &target, Purpose::Messages, &mut first_url).await {
            Ok(link) => {
                let start = Instant::now();
                let generation = link.welcome.generation;
                *peer.reached_at.lock() = Some(target.urls[first_url].clone());
                let error = run_connection(shared, peer, link).await;
                if matches!(error, ConnectionError::Closed | ConnectionError::Io(_)) {
                    let url = target.urls[first_url].clone();
                    shared.tasks.spawn(evidence::check(Arc::clone(shared), peer.id, generation, url));
                }
                // Connections that break soon after the handshake must not reset the backoff.
                if start.elapsed() >= shared.config.backoff_max {
                    backoff.reset();
                }
                if let ConnectionError::Refused(refusal) | ConnectionError::Refusing(refusal) = &error {
                    shared.note_refusal(peer, refusal);
                }
                peer.problem.lock().text = Some(error.to_string());
                log_end(shared, peer.id, &error);
            }
            Err(error) => {
                // An empty process that starts there listens only briefly before it creates a cluster of its own.
                if is_vacant(&error) {
                    backoff.keep_short();
                }
                note_failure(shared, peer, &error);
            }
        }
        if peer.has_left() {
            return;
        }
        tokio::select! {
            () = sleep(backoff.wait()) => {}
            () = peer.dial_now.notified() => backoff.reset(),
        }
    }
}

/// Returns whether the host is up, but no process listens at the port. Such an attempt is cheap for both sides.
fn is_vacant(error: &DialError) -> bool {
    matches!(error, DialError::Connect { source, .. } if source.kind() == ErrorKind::ConnectionRefused)
}

fn note_failure(shared: &Shared, peer: &Peer, error: &DialError) {
    if let Some(refusal) = error.refusal() {
        shared.note_refusal(peer, refusal);
    }
    peer.problem.lock().text = Some(error.to_string());
    let kind = error.refusal().map_or("dial", Refusal::name);
    if let Some(suppressed) = shared.warnings.admit(Subject::Peer(peer.id), kind) {
        // Start scripts compare the whole field `error` with etcd's words.
        let (error, detail) = match error.refusal() {
            Some(Refusal::WrongCluster { .. }) => ("cluster ID mismatch".into(), Some(error.to_string())),
            Some(Refusal::Certificate(_)) => {
                ("remote error: tls: bad certificate".into(), Some(error.to_string()))
            }
            _ => (error.to_string(), None),
        };
        tracing::warn!(peer = %peer.id, error, detail, suppressed, "cannot connect to a peer");
    }
}

/// Marks the peer as connected until dropped, however the connection ends.
struct ConnectedGuard<'a> {
    shared: &'a Shared,
    peer: &'a Peer,
}

impl<'a> ConnectedGuard<'a> {
    fn new(shared: &'a Shared, peer: &'a Peer, welcome: &Welcome) -> Self {
        shared.clear_problem(peer);
        peer.outbox.lock().open();
        tracing::info!(peer = %peer.id, boot = welcome.generation, "connected to a peer");
        let generation = welcome.generation;
        let disk_id = welcome.disk_id;
        shared.emit(Event::Connected { peer: peer.id, generation, disk_id });
        Self { shared, peer }
    }
}

impl Drop for ConnectedGuard<'_> {
    fn drop(&mut self) {
        self.peer.outbox.lock().close();
        self.shared.emit(Event::Disconnected { peer: self.peer.id });
        // The messages written last may be lost with the connection.
        self.shared.report_unreachable(self.peer.id);
    }
}

async fn run_connection(shared: &Shared, peer: &Peer, link: Link) -> ConnectionError {
    let Link { mut reader, mut writer, welcome } = link;
    let _open = ConnectedGuard::new(shared, peer, &welcome);
    let start = Instant::now();
    let pings = reader.pings();
    let error = tokio::select! {
        // Writing is polled last: with a full queue it would use up tokio's cooperative budget and starve the other
        // branches.
        biased;
        refusal = wrong_disk(peer, welcome.disk_id) => ConnectionError::Refusing(refusal),
        error = listen(&mut reader) => error,
        never = measure(peer, start, pings) => match never {},
        never = keep_probing(shared, peer) => match never {},
        error = write(shared, peer, &mut writer, start) => error,
    };

    // Let the peer close first, within the drain's timeout. Its next ping would otherwise cause a TCP reset, which
    // discards the messages that are still in the socket.
    if matches!(error, ConnectionError::Left) && writer.shutdown().await.is_ok() {
        listen(&mut reader).await;
    }
    error
}

/// Checks that the next connection would succeed. The open one outlives a wrong URL, DNS record, firewall rule or
/// certificate. It stays open after a failure, because the repair may need the quorum.
async fn keep_probing(shared: &Shared, peer: &Peer) -> Infallible {
    let mut probed = Instant::now();
    loop {
        sleep(shared.config.backoff_max).await;
        if peer.was_reached() && probed.elapsed() < PROBE_INTERVAL {
            continue;
        }

        let result = responding_url(shared, peer).await;
        probed = Instant::now();
        if let Err(error) = &result
            && let Some(suppressed) = shared.warnings.admit(Subject::Peer(peer.id), "probe")
        {
            tracing::warn!(peer = %peer.id, error, suppressed, "a peer is connected, but a new connection fails");
        }
        *peer.reached_at.lock() = result.ok();
    }
}

/// Returns the first URL of a peer that leads to it, or the failure of the last one.
async fn responding_url(shared: &Shared, peer: &Peer) -> Result<String, String> {
    let config = &shared.config;
    let urls = peer.target.lock().urls.clone();
    let mut failure = DialError::NoUrl.to_string();
    for url in urls {
        failure = match probe(&config.tls, &url, config.dial_timeout + config.handshake_timeout).await {
            Ok(found) if found.cluster_id == shared.me.cluster && found.member == peer.id => return Ok(url),
            Ok(found) => format!("another member responds: url={url} member={}", found.member),
            Err(error) => error.to_string(),
        };
    }
    Err(failure)
}

/// Reads from the peer, which sends only pings on this connection, and at most one refusal.
async fn listen(reader: &mut FrameReader) -> ConnectionError {
    match reader.next_content().await {
        Ok(frame) => ConnectionError::Unexpected(frame.kind),
        Err(error) => error,
    }
}

/// Records the round-trip time of each ping that the peer echoes. A ping's payload is its send time, relative to
/// `start`.
async fn measure(peer: &Peer, start: Instant, mut pings: watch::Receiver<PingContent>) -> Infallible {
    while pings.changed().await.is_ok() {
        let sent = Duration::from_nanos(u64::from_le_bytes(*pings.borrow_and_update()));
        if let Some(round_trip) = start.elapsed().checked_sub(sent) {
            peer.add_round_trip(round_trip);
        }
    }
    std::future::pending().await
}

async fn write(shared: &Shared, peer: &Peer, writer: &mut FrameWriter, start: Instant) -> ConnectionError {
    let mut measured = start;
    loop {
        if measured.elapsed() >= MEASURE_INTERVAL {
            measured = Instant::now();
            let sent = u64::try_from(start.elapsed().as_nanos()).unwrap_or(u64::MAX);
            if let Err(error) = writer.send(Kind::Ping, &sent.to_le_bytes()).await {
                return error.into();
            }
        }
        // Read this flag before the queue, so that no message is missed: the flag is set only after the peer's last
        // message has been queued.
        let has_left = peer.has_left();
        let batch = peer.outbox.lock().take(BATCH_BYTES);
        let written = if !batch.is_empty() {
            writer.send_all(Kind::Message, &batch).await
        } else if has_left {
            return ConnectionError::Left;
        } else if timeout(shared.config.ping_interval, peer.filled.notified()).await.is_err() {
            writer.ping().await
        } else {
            Ok(())
        };
        if let Err(error) = written {
            return error.into();
        }
    }
}

/// Returns a refusal as soon as the membership records a different disk id for `peer`. `disk_id` is the id that the
/// peer sent in this connection's handshake.
async fn wrong_disk(peer: &Peer, disk_id: u64) -> Refusal {
    loop {
        let expected = peer.target.lock().disk_id;
        if let Err(refusal) = check_disk(expected, disk_id) {
            return refusal;
        }
        peer.retargeted.notified().await;
    }
}
