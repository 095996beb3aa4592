//! Connects to other members and performs the handshake.

use std::time::Duration;

use bytes::BytesMut;
use tokio::time::timeout;

use crate::codec::Malformed;
use crate::connection::{ConnectionError, FrameReader, FrameWriter, read_block, write_block};
use crate::dial_error::DialError;
use crate::frame::Salt;
use crate::handshake::{Block, BlockError, BlockKind, HANDSHAKE_BYTES_MAX, Refusal, Versions, Welcome};
use crate::member::PeerMember;
use crate::shared::{Purpose, Shared};
use crate::stream::{PeerTls, ReadHalf, WriteHalf};
use crate::url::PeerUrl;

/// An established connection, ready for frames.
pub(crate) struct Link {
    pub reader: FrameReader,
    pub writer: FrameWriter,
    pub welcome: Welcome,
}

struct Exchange {
    read: ReadHalf,
    write: WriteHalf,
    buffer: BytesMut,
    request_crc: u32,
    response: Block,
}

/// Connects, sends a request without a body, and returns the response if it is of the expected kind.
pub(crate) async fn fetch(
    tls: &PeerTls,
    url: &PeerUrl,
    request: BlockKind,
    response: BlockKind,
    response_bytes_max: usize,
    within: Duration,
) -> Result<Block, DialError> {
    let exchange = async {
        let (read, write) = tls.dial(url, within, within).await?;
        handshake(url, read, write, (request, &[]), response, response_bytes_max).await
    };
    let timed_out = || DialError::TimedOut { url: url.clone(), within };
    timeout(within, exchange).await.map_err(|_| timed_out())?.map(|exchange_result| exchange_result.response)
}

/// Connects to a member: tries the URL at index `first`, then the others. Stores the index that worked in `first`.
pub(crate) async fn dial_member(
    shared: &Shared,
    target: &PeerMember,
    purpose: Purpose,
    first: &mut usize,
) -> Result<Link, DialError> {
    let mut failure = DialError::NoUrl;
    for attempt in 0..target.urls.len() {
        let at = first.wrapping_add(attempt) % target.urls.len();
        match dial_url(shared, target, &target.urls[at], purpose).await {
            Ok(link) => {
                *first = at;
                return Ok(link);
            }
            // Prefer to report a refusal: it is more informative than a failure to reach one of the URLs.
            Err(error) if failure.refusal().is_none() || error.refusal().is_some() => failure = error,
            Err(_) => {}
        }
    }
    Err(failure)
}

async fn dial_url(
    shared: &Shared,
    target: &PeerMember,
    url: &str,
    purpose: Purpose,
) -> Result<Link, DialError> {
    let url = &PeerUrl::parse(url)?;
    let config = &shared.config;
    let (read, write) = config.tls.dial(url, config.dial_timeout, config.handshake_timeout).await?;
    let request = match purpose {
        Purpose::Messages => BlockKind::Messages,
        Purpose::Snapshot => BlockKind::Snapshot,
    };
    let hello = shared.hello(target.id).encode();
    let handshaken = handshake(url, read, write, (request, &hello), BlockKind::Welcome, HANDSHAKE_BYTES_MAX);
    let within = config.handshake_timeout;
    let timed_out = |_| DialError::TimedOut { url: url.clone(), within };
    let exchange_result = timeout(within, handshaken).await.map_err(timed_out)??;
    let Exchange { read, write, buffer, request_crc, response } = exchange_result;
    let welcome = Welcome::decode(&response.body).map_err(|error| malformed(url, error))?;
    let checked = shared.state.lock().roster.check_welcome(target, &welcome);
    checked.map_err(|refusal| DialError::Refused { url: url.clone(), refusal })?;
    let (ours, theirs) = Salt::of_handshake(request_crc, response.crc);
    Ok(Link {
        reader: FrameReader::new(read, buffer, theirs, config.frame_bytes_max, config.read_timeout),
        writer: FrameWriter::new(write, ours, config.ping_interval),
        welcome,
    })
}

async fn handshake(
    url: &PeerUrl,
    mut read: ReadHalf,
    mut write: WriteHalf,
    (request, body): (BlockKind, &[u8]),
    expected: BlockKind,
    response_bytes_max: usize,
) -> Result<Exchange, DialError> {
    let broken = |reason: String| DialError::Broken { url: url.clone(), reason };
    // A busy member sends its refusal and closes without reading, so this write may fail. Report the refusal rather
    // than the write error.
    let written = write_block(&mut write, Versions::OURS, request, body).await;
    let mut buffer = BytesMut::new();
    let response = match read_block(&mut read, &mut buffer, response_bytes_max).await {
        Ok(response) => response,
        Err(ConnectionError::Block(BlockError::Version(acceptor))) => {
            let refusal = Refusal::Version { acceptor, dialler: Versions::OURS.newest() };
            return Err(DialError::Refused { url: url.clone(), refusal });
        }
        Err(ConnectionError::Block(source)) => {
            return Err(DialError::NotAMember { url: url.clone(), source });
        }
        Err(error) => return Err(broken(error.to_string())),
    };
    if response.kind == BlockKind::Refused {
        let refusal = Refusal::decode(&response.body).map_err(|error| malformed(url, error))?;
        return Err(DialError::Refused { url: url.clone(), refusal });
    }
    let request_crc = written.map_err(|error| broken(error.to_string()))?;
    if response.kind != expected {
        return Err(DialError::NotAMember {
            url: url.clone(),
            source: BlockError::Kind(response.kind as u8),
        });
    }
    Ok(Exchange { read, write, buffer, request_crc, response })
}

pub(crate) fn malformed(url: &PeerUrl, error: Malformed) -> DialError {
    DialError::NotAMember { url: url.clone(), source: BlockError::Malformed(error) }
}
