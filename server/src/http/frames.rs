//! Protects against HTTP/2 abuse that the h2 crate does not limit: floods of pings, settings or resets, and headers
//! that never end.
//!
//! [`FrameLimits`] reads the header of each frame on its way to h2, and changes nothing. A connection over a limit
//! fails with an I/O error. On HTTP/1 connections, it only counts bytes. It also records the [`Ending`].

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;

use super::authority::{FLAGS_AT, FRAME_HEADER_BYTES, HEADERS, PREFACE, TYPE_AT, payload_length};
use super::fair::PollBudget;
use crate::config::ClientLimits;
use crate::limits::{Charge, Ending, Limit, Usage, limited_for};

// Frame types and flags of RFC 9113, section 6.
const DATA: u8 = 0;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const CONTINUATION: u8 = 9;
const UNKNOWN_TYPES: u8 = 10;
const FLAG_ACK: u8 = 0x1;
const FLAG_END_STREAM: u8 = 0x1;
const FLAG_END_HEADERS: u8 = 0x4;
/// The highest bit of a stream id is reserved.
const STREAM_ID_MASK: u32 = 0x7fff_ffff;
/// A field counts as at least this many bytes towards the size limit of headers (RFC 9113, section 6.5.2).
const FIELD_COUNTED_BYTES_MIN: usize = 32;

/// Memory of a decoded header field without its text.
pub(super) const FIELD_BYTES: usize = 160;
/// Memory of a stream or an unread frame in h2's tables.
const SLOT_BYTES: usize = 320;

/// Size of the reply to a ping. The reply to a SETTINGS frame is smaller.
const PING_REPLY_BYTES: u64 = 17;
/// Number of consecutive too-frequent pings to tolerate. etcd tolerates two.
const EARLY_PINGS_MAX: u64 = 100;
/// Period in which the resets of a connection are counted.
const RESETS_WITHIN: Duration = Duration::from_secs(10);

/// A connection whose frames are counted, and whose reads are limited by a [`PollBudget`].
pub struct FrameLimits<S> {
    stream: S,
    frames: Frames,
    budget: PollBudget,
}

struct Frames {
    limits: ClientLimits,
    usage: Arc<Usage>,
    /// The peak size of h2's tables, which never shrink.
    slots: Charge,
    /// All trailers so far, each at the largest size. h2 buffers them unseen, and no gRPC client sends any.
    trailers: Charge,
    last_stream: u32,
    /// The part of the preface that is still to come; `None` if the connection is not HTTP/2.
    preface: Option<&'static [u8]>,
    /// Header of the current frame, of which `header_bytes` have arrived.
    header: [u8; FRAME_HEADER_BYTES],
    header_bytes: usize,
    /// Bytes of the current frame's payload that are still to come.
    payload_bytes: usize,
    /// Whether the headers of a request have begun and are not complete.
    in_headers: bool,
    /// Deadline of those headers, set when the server first has to wait for them.
    headers_due: Option<Pin<Box<Sleep>>>,
    pings: Streak,
    resets: Streak,
}

/// A run of frames of one kind. `counter` is a snapshot of the relevant [`Usage`] counter at the start of the run.
#[derive(Clone, Copy)]
struct Streak {
    count: u64,
    since: Instant,
    counter: u64,
}

impl<S> FrameLimits<S> {
    /// Wraps a connection from which nothing has been read yet.
    pub fn new(stream: S, limits: ClientLimits, usage: Arc<Usage>, budget: PollBudget) -> Self {
        let none = Streak { count: 0, since: Instant::now(), counter: 0 };
        let frames = Frames {
            limits,
            slots: usage.charge(0),
            trailers: usage.charge(0),
            last_stream: 0,
            usage,
            preface: Some(PREFACE),
            header: [0; FRAME_HEADER_BYTES],
            header_bytes: 0,
            payload_bytes: 0,
            in_headers: false,
            headers_due: None,
            pings: none,
            resets: none,
        };
        Self { stream, frames, budget }
    }

    /// Counts the bytes of a write, or records its failure as the connection's ending. Returns `written` unchanged.
    fn count_sent(&self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        match written {
            Poll::Ready(Ok(bytes)) => {
                self.frames.usage.sent_bytes.fetch_add(bytes as u64, Relaxed);
            }
            Poll::Ready(Err(_)) => self.frames.end(Ending::Broken),
            Poll::Pending => {}
        }
        written
    }
}

impl Frames {
    /// Records how an HTTP/2 connection has ended. Only the first ending counts.
    fn end(&self, ending: Ending) {
        // HTTP/1 has no goodbye.
        if self.preface.is_some() {
            self.usage.ending.get_or_init(|| ending);
        }
    }

    /// Inspects the next bytes from the client. Returns the limit that they exceed, if any.
    fn read(&mut self, mut bytes: &[u8]) -> Result<(), Limit> {
        self.usage.received_bytes.fetch_add(bytes.len() as u64, Relaxed);

        if let Some(expected) = self.preface
            && !expected.is_empty()
        {
            let (start, rest) = bytes.split_at(expected.len().min(bytes.len()));
            // Becomes `None` if the bytes differ: the connection is not HTTP/2, and has no frames.
            self.preface = expected.strip_prefix(start);
            bytes = rest;
        }

        // Each iteration completes the header of a frame, if a part is missing, and then skips its payload.
        let is_http2 = self.preface.is_some();
        while is_http2 && !bytes.is_empty() {
            if self.header_bytes < FRAME_HEADER_BYTES {
                let (part, rest) = bytes.split_at(bytes.len().min(FRAME_HEADER_BYTES - self.header_bytes));
                self.header[self.header_bytes..][..part.len()].copy_from_slice(part);
                self.header_bytes += part.len();
                bytes = rest;
                if self.header_bytes < FRAME_HEADER_BYTES {
                    break;
                }
                self.frame_begins()?;
            }

            let skipped = self.payload_bytes.min(bytes.len());
            self.payload_bytes -= skipped;
            bytes = &bytes[skipped..];
            if self.payload_bytes == 0 {
                self.frame_ends();
            }
        }
        Ok(())
    }

    fn frame_type(&self) -> u8 {
        self.header[TYPE_AT]
    }

    fn has_flag(&self, flag: u8) -> bool {
        self.header[FLAGS_AT] & flag != 0
    }

    fn stream_id(&self) -> u32 {
        let [.., a, b, c, d] = self.header;
        u32::from_be_bytes([a, b, c, d]) & STREAM_ID_MASK
    }

    /// Handles a complete frame header: charges the frame's memory, or counts it against a flood limit.
    fn frame_begins(&mut self) -> Result<(), Limit> {
        self.payload_bytes = payload_length(&self.header);
        match self.frame_type() {
            // Count frames of unknown type too. h2 discards them, but they stay in memory as long as they share a
            // buffer with unread data.
            DATA | UNKNOWN_TYPES.. => {
                // The last frame of a stream is part of its call.
                let is_extra = self.frame_type() == DATA && !self.has_flag(FLAG_END_STREAM);
                let extra_frames = usize::from(is_extra);
                let buffered_frames = self.usage.body_queued(extra_frames, self.payload_bytes);
                self.slots.raise_to(buffered_frames * SLOT_BYTES);
            }
            HEADERS => self.headers_begin(),
            GOAWAY => self.end(Ending::Goodbye),
            RST_STREAM => return self.count_reset(),
            PING | SETTINGS if !self.has_flag(FLAG_ACK) => return self.count_ping(),
            _ => {}
        }
        Ok(())
    }

    /// Handles the start of a HEADERS frame: charges the connection for the memory that h2 may use for it.
    fn headers_begin(&mut self) {
        let stream = self.stream_id();
        // A new stream has a higher id than all earlier ones.
        let are_trailers = stream <= self.last_stream;
        if are_trailers {
            // The fields are not decoded here, so charge for as many as the limit allows.
            let fields_max = self.limits.header_bytes / FIELD_COUNTED_BYTES_MIN;
            self.trailers.set(self.trailers.bytes() + fields_max * FIELD_BYTES);
        }
        // h2's tables never shrink, so the charge stays at its peak.
        self.slots.raise_to(self.usage.open_calls() * SLOT_BYTES);

        self.in_headers = true;
        self.last_stream = stream.max(self.last_stream);
    }

    /// Prepares for the next frame. If this one completes the headers of a request, cancels their deadline.
    fn frame_ends(&mut self) {
        self.header_bytes = 0;
        if matches!(self.frame_type(), HEADERS | CONTINUATION) && self.has_flag(FLAG_END_HEADERS) {
            self.in_headers = false;
            self.headers_due = None;
        }
    }

    /// Counts a ping against the flood limit. gRPC clients ping after each response to measure bandwidth, so a ping
    /// counts as too early only if the server has sent nothing but ping replies since the previous one.
    fn count_ping(&mut self) -> Result<(), Limit> {
        let now = Instant::now();
        let sent = self.usage.sent_bytes.load(Relaxed);
        let Streak { count, since, counter: sent_before } = self.pings;
        // The streak has `count` pings, the last at `since`. `sent_before` was taken at the first.
        let sent_only_replies = || sent - sent_before <= count * PING_REPLY_BYTES;
        let is_early = now - since < self.limits.ping_interval && sent_only_replies();

        self.pings = match is_early {
            true => Streak { count: count + 1, since: now, counter: sent_before },
            false => Streak { count: 1, since: now, counter: sent },
        };
        if self.pings.count > EARLY_PINGS_MAX { Err(Limit::Pings) } else { Ok(()) }
    }

    /// Counts a stream reset against the limit. Some clients reset each stream after its response, so every answered
    /// call allows one more reset.
    fn count_reset(&mut self) -> Result<(), Limit> {
        let now = Instant::now();
        let answered = self.usage.answered.load(Relaxed);
        if now - self.resets.since >= RESETS_WITHIN {
            self.resets = Streak { count: 0, since: now, counter: answered };
        }

        self.resets.count += 1;
        let answered_before_period = self.resets.counter;
        let answered_in_period = answered - answered_before_period;
        let unanswered = self.resets.count.saturating_sub(answered_in_period);
        if unanswered > self.limits.stream_resets as u64 { Err(Limit::StreamResets) } else { Ok(()) }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for FrameLimits<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { stream, frames, budget } = self.get_mut();
        // Yield to the other connections, and continue in the next poll.
        if budget.is_spent() {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }

        let before = buf.filled().len();
        let polled = Pin::new(stream).poll_read(cx, buf);
        match &polled {
            // A read of nothing into a buffer with room is the end of the stream.
            Poll::Ready(Ok(())) if buf.filled().len() == before && buf.remaining() > 0 => {
                frames.end(Ending::Vanished)
            }
            // TLS reports the same end as an error.
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                frames.end(Ending::Vanished)
            }
            Poll::Ready(Err(_)) => frames.end(Ending::Broken),
            _ => {}
        }

        let checked = match polled? {
            Poll::Ready(()) => frames.read(&buf.filled()[before..]),
            // The client has paused within the headers of a request: fail once their deadline has passed.
            Poll::Pending if frames.in_headers => {
                let timer = || Box::pin(tokio::time::sleep(frames.limits.header_timeout));
                ready!(frames.headers_due.get_or_insert_with(timer).as_mut().poll(cx));
                Err(Limit::SlowHeaders)
            }
            Poll::Pending => return Poll::Pending,
        };

        budget.spend(buf.filled().len() - before);
        let Err(limit) = checked else { return Poll::Ready(Ok(())) };

        limited_for(limit, frames.usage.peer);
        buf.set_filled(before);
        Poll::Ready(Err(io::Error::other(format!("connection exceeds a limit: limit={}", limit.name()))))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for FrameLimits<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.count_sent(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        self.count_sent(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, flags: u8, length: u8) -> Vec<u8> {
        [vec![0, 0, length, kind, flags, 0, 0, 0, 1], vec![PING; length.into()]].concat()
    }

    fn frames() -> Frames {
        let limits =
            ClientLimits { stream_resets: 2, ping_interval: Duration::MAX, ..ClientLimits::default() };
        FrameLimits::new((), limits, Usage::new(None), PollBudget::default()).frames
    }

    #[test]
    fn frames_are_found_however_the_bytes_arrive() {
        let begun = [PREFACE, &frame(DATA, 0, 40), &frame(DATA, 0, 0), &frame(HEADERS, 0, 3)].concat();
        for size in 1..begun.len() {
            let mut frames = frames();
            begun.chunks(size).try_for_each(|part| frames.read(part)).unwrap();
            assert_eq!((frames.usage.memory_bytes(), frames.in_headers), (40 + 2 * SLOT_BYTES, true));
            frame(CONTINUATION, FLAG_END_HEADERS, 0)
                .chunks(size)
                .try_for_each(|part| frames.read(part))
                .unwrap();
            assert!(!frames.in_headers);
        }
    }

    #[test]
    fn pings_and_resets_are_limited_only_while_no_responses_are_sent() {
        let mut frames = frames();
        frames.read(PREFACE).unwrap();
        for _ in 0..1000 {
            frames.usage.sent_bytes.fetch_add(PING_REPLY_BYTES + 20, Relaxed);
            frames.usage.answered.fetch_add(1, Relaxed);
            frames.read(&[frame(PING, 0, 8), frame(RST_STREAM, 0, 4)].concat()).unwrap();
        }
        assert_eq!(frames.read(&frame(RST_STREAM, 0, 4).repeat(2)), Ok(()));
        assert_eq!(frames.count_reset(), Err(Limit::StreamResets));
        let ping = |_| {
            frames.usage.sent_bytes.fetch_add(PING_REPLY_BYTES, Relaxed);
            frames.read(&frame(PING, 0, 8))
        };
        assert_eq!((0..EARLY_PINGS_MAX).try_for_each(ping), Err(Limit::Pings));
    }

    #[test]
    fn the_body_of_an_http_1_request_is_not_parsed() {
        let mut frames = frames();
        frames.read(b"POST /v3/kv/put HTTP/1.1").unwrap();
        assert_eq!(frames.read(&frame(PING, 0, 8).repeat(1000)), Ok(()));
    }
}
