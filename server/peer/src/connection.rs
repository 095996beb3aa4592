//! A connection after its handshake: reads and writes frames.
//!
//! The read buffer grows as bytes arrive, not when a frame announces its size. A peer that sends nothing for the read
//! timeout is disconnected. Writes have no timeout: if the peer is gone, reading times out.

use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use folkmoot_tls::{AcceptError, explain};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::codec::Malformed;
use crate::frame::{Decoder, Encoder, Frame, FrameError, HEADER_BYTES, Kind, Salt};
use crate::handshake::{Block, BlockError, BlockKind, Refusal, Versions};
use crate::stream::{ReadHalf, WriteHalf};

/// Bounds of the space that is reserved for one read, in bytes.
const READ_BYTES_MIN: usize = 64 * 1024;
const READ_BYTES_MAX: usize = 1 << 20;
/// Payloads up to this size are copied into one buffer with their headers; larger ones are written directly.
const GATHER_BYTES_MAX: usize = 32 * 1024;
/// Timeout for sending the last frame, and then for the peer to close its side.
const LINGER: Duration = Duration::from_millis(500);

/// Payload of a ping. The peer echoes it, so that the sender can measure the round-trip time.
pub(crate) type PingContent = [u8; 8];

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectionError {
    #[error("peer closed the connection")]
    Closed,
    #[error("peer is no longer a member")]
    Left,
    #[error("no data received within {0:?}")]
    TimedOut(Duration),
    #[error("connection failed: {}", explain(.0))]
    Io(#[from] io::Error),
    #[error("{0}")]
    Tls(#[from] AcceptError),
    #[error("{0}")]
    Frame(#[from] FrameError),
    #[error("{0}")]
    Block(#[from] BlockError),
    #[error("{0}")]
    Malformed(#[from] Malformed),
    #[error("unexpected frame: kind={0:?}")]
    Unexpected(Kind),
    #[error("refused: {0}")]
    Refused(Refusal),
    #[error("refusing: {0}")]
    Refusing(Refusal),
}

impl ConnectionError {
    /// Returns whether the peer or the network violated the protocol, which deserves a warning.
    pub fn is_violation(&self) -> bool {
        match self {
            Self::Tls(error) => error.is_notable(),
            _ => matches!(self, Self::Frame(_) | Self::Block(_) | Self::Malformed(_) | Self::Unexpected(_)),
        }
    }
}

/// Reads a handshake block; bytes after it stay in `buffer`. The caller sets the timeout.
pub(crate) async fn read_block(
    half: &mut ReadHalf,
    buffer: &mut BytesMut,
    body_bytes_max: usize,
) -> Result<Block, ConnectionError> {
    loop {
        if let Some(block) = Block::decode(buffer, body_bytes_max)? {
            return Ok(block);
        }
        buffer.reserve(4096);
        if half.read_buf(buffer).await? == 0 {
            return Err(ConnectionError::Closed);
        }
    }
}

/// Writes a handshake block and returns its checksum, which is used to salt the checksums of later frames. The caller
/// sets the timeout.
pub(crate) async fn write_block(
    half: &mut WriteHalf,
    versions: Versions,
    kind: BlockKind,
    body: &[u8],
) -> io::Result<u32> {
    let (bytes, crc) = Block::encode(versions, kind, body);
    half.write_all(&bytes).await?;
    half.flush().await?;
    Ok(crc)
}

/// Reading half of a connection.
pub(crate) struct FrameReader {
    half: ReadHalf,
    buffer: BytesMut,
    decoder: Decoder,
    read_timeout: Duration,
    pings: watch::Sender<PingContent>,
}

impl FrameReader {
    /// `buffer` contains the bytes received after the handshake.
    pub fn new(
        half: ReadHalf,
        buffer: BytesMut,
        salt: Salt,
        frame_bytes_max: usize,
        read_timeout: Duration,
    ) -> Self {
        let decoder = Decoder::new(salt, frame_bytes_max);
        Self { half, buffer, decoder, read_timeout, pings: watch::Sender::default() }
    }

    /// Returns a channel that holds the payload of the latest ping received. Pings without a payload do not update it.
    pub fn pings(&self) -> watch::Receiver<PingContent> {
        self.pings.subscribe()
    }

    /// Returns the next frame, pings included. Cancel safe: no bytes are lost when the future is dropped.
    pub async fn next(&mut self) -> Result<Frame, ConnectionError> {
        loop {
            if let Some(frame) = self.decoder.decode(&mut self.buffer)? {
                return Ok(frame);
            }
            // Space for a large frame is reserved as it arrives, not when its header announces it.
            let missing = self.decoder.missing(self.buffer.len());
            // More space than a large frame needs would move all that has arrived of it.
            let read_ahead = READ_BYTES_MIN.saturating_sub(self.buffer.len());
            self.buffer.reserve(missing.clamp(read_ahead, READ_BYTES_MAX));
            let read = timeout(self.read_timeout, self.half.read_buf(&mut self.buffer)).await;
            if read.map_err(|_| ConnectionError::TimedOut(self.read_timeout))?? == 0 {
                return Err(ConnectionError::Closed);
            }
        }
    }

    /// Returns the next frame that is not a ping. A refusal is returned as an error.
    pub async fn next_content(&mut self) -> Result<Frame, ConnectionError> {
        loop {
            let frame = self.next().await?;
            match frame.kind {
                Kind::Ping => {
                    if let Ok(content) = PingContent::try_from(&frame.payload[..]) {
                        self.pings.send_replace(content);
                    }
                }
                Kind::Refused => return Err(ConnectionError::Refused(Refusal::decode(&frame.payload)?)),
                _ => return Ok(frame),
            }
        }
    }

    /// Reads until the peer closes the connection. If this side closed first, a TCP reset could discard the last frame
    /// before the peer reads it.
    async fn linger(&mut self) {
        let drain = async {
            loop {
                self.buffer.clear();
                self.buffer.reserve(READ_BYTES_MIN);
                if !matches!(self.half.read_buf(&mut self.buffer).await, Ok(1..)) {
                    return;
                }
            }
        };
        let _ = timeout(LINGER, drain).await;
    }
}

/// Writing half of a connection.
pub(crate) struct FrameWriter {
    half: WriteHalf,
    encoder: Encoder,
    gathered: BytesMut,
    ping_interval: Duration,
}

impl FrameWriter {
    pub fn new(half: WriteHalf, salt: Salt, ping_interval: Duration) -> Self {
        Self { half, encoder: Encoder::new(salt), gathered: BytesMut::new(), ping_interval }
    }

    /// Writes one frame.
    pub async fn send(&mut self, kind: Kind, payload: &[u8]) -> io::Result<()> {
        self.gather(kind, payload).await?;
        self.flush().await
    }

    /// Writes many frames with as few writes as possible.
    pub async fn send_all(&mut self, kind: Kind, payloads: &[Bytes]) -> io::Result<()> {
        for payload in payloads {
            self.gather(kind, payload).await?;
        }
        self.flush().await
    }

    pub async fn ping(&mut self) -> io::Result<()> {
        self.send(Kind::Ping, &[]).await
    }

    /// Tells the peer that no more frames follow.
    pub async fn shutdown(&mut self) -> io::Result<()> {
        self.half.shutdown().await
    }

    /// Sends pings and never returns. If a write fails, it stops pinging and leaves it to the reader to end the
    /// connection, so that the peer's remaining frames are still read.
    pub async fn keep_alive(&mut self) -> Infallible {
        loop {
            sleep(self.ping_interval).await;
            if self.ping().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Like [`Self::keep_alive`], but also echoes the payload of received pings.
    pub async fn keep_alive_and_return(&mut self, mut pings: watch::Receiver<PingContent>) -> Infallible {
        loop {
            let sent = match timeout(self.ping_interval, pings.changed()).await {
                Ok(Ok(())) => {
                    let content = *pings.borrow_and_update();
                    self.send(Kind::Ping, &content).await
                }
                Err(_) => self.ping().await,
                // The reader has been dropped, so the connection is ending.
                Ok(Err(_)) => return std::future::pending().await,
            };
            if sent.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Waits for `work` and sends pings meanwhile.
    pub async fn keep_alive_during<T>(&mut self, work: impl Future<Output = T>) -> T {
        tokio::select! {
            // Poll the ping timer first. If `work` is always ready, it would otherwise use up tokio's cooperative
            // budget and starve the pings.
            biased;
            never = self.keep_alive() => match never {},
            done = work => done,
        }
    }

    async fn gather(&mut self, kind: Kind, payload: &[u8]) -> io::Result<()> {
        let header = self.encoder.header(kind, payload);
        self.gathered.extend_from_slice(&header);
        if payload.len() <= GATHER_BYTES_MAX {
            self.gathered.extend_from_slice(payload);
            return Ok(());
        }
        self.flush().await?;
        self.half.write_all(payload).await
    }

    /// Cancel safe: bytes that are not written when the future is dropped stay in the buffer.
    async fn flush(&mut self) -> io::Result<()> {
        self.half.write_all_buf(&mut self.gathered).await?;
        self.half.flush().await
    }
}

/// Sends a refusal as the last frame and closes the connection.
pub(crate) async fn refuse(reader: FrameReader, writer: FrameWriter, refusal: &Refusal) {
    finish(reader, writer, Kind::Refused, &refusal.encode()).await;
}

/// Sends the last frame, then waits for a limited time until the peer has closed the connection.
pub(crate) async fn finish(mut reader: FrameReader, mut writer: FrameWriter, kind: Kind, payload: &[u8]) {
    let received = async {
        writer.send(kind, payload).await?;
        writer.half.shutdown().await
    };
    if matches!(timeout(LINGER, received).await, Ok(Ok(()))) {
        reader.linger().await;
    }
}

const _: () = assert!(GATHER_BYTES_MAX > HEADER_BYTES);
