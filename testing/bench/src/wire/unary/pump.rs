//! The task that transfers bytes between the socket and the calls.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::io::AsyncWrite;
use tokio_util::io::poll_read_buf;

use super::format::{
    ACK, CONTINUATION, DATA, END_HEADERS, END_STREAM, FRAME_MAX, GOAWAY, HEAD_BYTES, HEADERS, PADDED, PING,
    PRIORITY, PUSH_PROMISE, RST_STREAM, SETTINGS, TABLE_BYTES, WINDOW_MAX, WINDOW_UPDATE, head, number, skip,
    unpad, window_update,
};
use super::{CallError, ResponseBody, Shared, message_bytes};
use crate::wire::access::Socket;

const READ_BYTES: usize = 128 << 10;

/// Transfers bytes between the socket and the calls.
pub struct Pump {
    socket: Box<dyn Socket>,
    shared: Arc<Shared>,
    inbound: BytesMut,
    /// Bytes being written.
    outbound: BytesMut,
    headers: loona_hpack::Decoder<'static>,
    /// An incomplete header block: its stream, whether the stream ends with it, and its bytes so far.
    block: Option<(u32, bool, BytesMut)>,
    /// Bytes received since the last WINDOW_UPDATE.
    consumed: u32,
}

struct Frame {
    kind: u8,
    flags: u8,
    stream: u32,
    body: Bytes,
}

impl Pump {
    pub fn new(socket: Box<dyn Socket>, shared: Arc<Shared>) -> Self {
        let inbound = BytesMut::with_capacity(READ_BYTES);
        let outbound = BytesMut::new();
        let headers = loona_hpack::Decoder::new();
        Self { socket, shared, inbound, outbound, headers, block: None, consumed: 0 }
    }

    pub async fn run(mut self) {
        let reason = poll_fn(|context| self.poll(context)).await;
        self.shared.lock().fail(&reason);
    }

    /// Completes with the reason why the connection can no longer be used.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<String> {
        loop {
            self.inbound.reserve(READ_BYTES / 4);
            match poll_read_buf(Pin::new(&mut self.socket), context, &mut self.inbound) {
                Poll::Ready(Ok(0)) => return Poll::Ready("the server closed the connection".into()),
                Poll::Ready(Ok(_)) => {}
                Poll::Ready(Err(error)) => return Poll::Ready(error.to_string()),
                Poll::Pending => break,
            }
            while let Some(frame) = self.next_frame() {
                if let Err(reason) = frame.and_then(|frame| self.take(frame)) {
                    return Poll::Ready(reason);
                }
            }
        }
        loop {
            if self.outbound.is_empty() {
                let mut state = self.shared.lock();
                if let Some(reason) = &state.broken {
                    return Poll::Ready(reason.clone());
                }
                std::mem::swap(&mut self.outbound, &mut state.out);
                if self.outbound.is_empty() {
                    state.pump = Some(context.waker().clone());
                    break;
                }
            }
            match Pin::new(&mut self.socket).poll_write(context, &self.outbound) {
                Poll::Ready(Ok(count)) => self.outbound.advance(count),
                Poll::Ready(Err(error)) => return Poll::Ready(error.to_string()),
                Poll::Pending => return Poll::Pending,
            }
            if self.outbound.is_empty() {
                // Makes the allocation reusable.
                self.outbound.clear();
            }
        }
        // Flush, because the TLS layer may still hold records that the socket did not accept earlier.
        match Pin::new(&mut self.socket).poll_flush(context) {
            Poll::Ready(Err(error)) => Poll::Ready(error.to_string()),
            _ => Poll::Pending,
        }
    }

    fn next_frame(&mut self) -> Option<Result<Frame, String>> {
        let [a, b, c, kind, flags, d, e, f, g] = *self.inbound.first_chunk::<HEAD_BYTES>()?;
        let length = u32::from_be_bytes([0, a, b, c]) as usize;
        if length > FRAME_MAX {
            return Some(Err(format!("the server sent a frame of {length} bytes")));
        }
        if self.inbound.len() < HEAD_BYTES + length {
            return None;
        }
        self.inbound.advance(HEAD_BYTES);
        let body = self.inbound.split_to(length).freeze();
        let stream = u32::from_be_bytes([d, e, f, g]) & WINDOW_MAX;
        Some(Ok(Frame { kind, flags, stream, body }))
    }

    fn take(&mut self, mut frame: Frame) -> Result<(), String> {
        if self.block.is_some() && frame.kind != CONTINUATION {
            return Err("the server sent incomplete headers".into());
        }
        match frame.kind {
            DATA => {
                self.count(frame.body.len());
                if frame.flags & PADDED != 0 {
                    unpad(&mut frame.body)?;
                }
                self.data(frame.stream, frame.body);
                if frame.flags & END_STREAM != 0 {
                    // A complete gRPC response ends with trailers.
                    let error = CallError::InvalidResponse("the server sent no status".into());
                    self.shared.lock().end(frame.stream, Err(error));
                }
                Ok(())
            }
            HEADERS => {
                if frame.flags & PADDED != 0 {
                    unpad(&mut frame.body)?;
                }
                if frame.flags & PRIORITY != 0 {
                    skip(&mut frame.body, 5)?;
                }
                let ends = frame.flags & END_STREAM != 0;
                if frame.flags & END_HEADERS != 0 {
                    return self.headers(frame.stream, ends, &frame.body);
                }
                self.block = Some((frame.stream, ends, BytesMut::from(&frame.body[..])));
                Ok(())
            }
            CONTINUATION => {
                let Some((stream, ends, mut block)) = self.block.take() else {
                    return Err("the server sent a continuation without headers".into());
                };
                block.extend_from_slice(&frame.body);
                if frame.flags & END_HEADERS != 0 {
                    return self.headers(stream, ends, &block);
                }
                self.block = Some((stream, ends, block));
                Ok(())
            }
            RST_STREAM => {
                let error =
                    CallError::Transport(format!("the server reset the stream code={}", number(&frame.body)));
                self.shared.lock().end(frame.stream, Err(error));
                Ok(())
            }
            SETTINGS if frame.flags & ACK == 0 => self.settings(&frame.body),
            PUSH_PROMISE => Err("the server sent a push promise".into()),
            PING if frame.flags & ACK == 0 => {
                let mut state = self.shared.lock();
                head(&mut state.out, frame.body.len(), PING, ACK, 0);
                state.out.put_slice(&frame.body);
                Ok(())
            }
            GOAWAY => Err(format!("the server closes the connection {:?}", frame.body)),
            WINDOW_UPDATE => {
                let mut state = self.shared.lock();
                let more = i64::from(number(&frame.body));
                match frame.stream {
                    0 => state.window += more,
                    stream => {
                        if let Some(unsent) = state.unsent.iter_mut().find(|unsent| unsent.stream == stream) {
                            unsent.window += more;
                        }
                    }
                }
                state.send();
                Ok(())
            }
            // RFC 9113, 5.5: frames of unknown types are ignored.
            _ => Ok(()),
        }
    }

    /// Counts received bytes, and extends the connection's window when a quarter of it is used.
    fn count(&mut self, received: usize) {
        self.consumed += received as u32;
        if self.consumed > WINDOW_MAX / 4 {
            window_update(&mut self.shared.lock().out, self.consumed);
            self.consumed = 0;
        }
    }

    fn data(&mut self, stream: u32, body: Bytes) {
        let mut state = self.shared.lock();
        let Some(call) = state.calls.get_mut(&stream) else { return };
        call.response = match std::mem::take(&mut call.response) {
            ResponseBody::Empty => ResponseBody::Whole(body),
            ResponseBody::Whole(first) => {
                let mut joined = BytesMut::with_capacity(message_bytes(&first).max(first.len() + body.len()));
                joined.extend_from_slice(&first);
                joined.extend_from_slice(&body);
                ResponseBody::Joined(joined)
            }
            ResponseBody::Joined(mut joined) => {
                joined.extend_from_slice(&body);
                ResponseBody::Joined(joined)
            }
        };
    }

    fn headers(&mut self, stream: u32, ends: bool, block: &[u8]) -> Result<(), String> {
        let mut grpc_status = None;
        let mut refused = None;
        let mut message = String::new();
        // Decode every header block, because it can add HPACK table entries that later blocks refer to.
        let read = self.headers.decode_with_cb(block, |name, value| match &*name {
            b"grpc-status" => grpc_status = Some(String::from_utf8_lossy(&value).parse().unwrap_or(2)),
            b"grpc-message" => message = String::from_utf8_lossy(&value).into_owned(),
            b":status" if *value != b"200"[..] => {
                refused = Some(String::from_utf8_lossy(&value).into_owned())
            }
            _ => {}
        });
        read.map_err(|error| format!("invalid headers: {error:?}"))?;
        let outcome = match (refused, grpc_status) {
            (Some(status), _) => {
                Err(CallError::InvalidResponse(format!("not a gRPC response http_status={status}")))
            }
            (None, Some(0)) => Ok(()),
            (None, Some(code)) => Err(CallError::Status { code, message }),
            (None, None) if ends => Err(CallError::InvalidResponse("the server sent no status".into())),
            (None, None) => return Ok(()),
        };
        if ends || outcome.is_err() {
            self.shared.lock().end(stream, outcome);
        }
        Ok(())
    }

    fn settings(&mut self, mut body: &[u8]) -> Result<(), String> {
        let mut state = self.shared.lock();
        while body.len() >= 6 {
            let name = body.get_u16();
            let value = body.get_u32();
            match name {
                // A smaller table could evict fields that later requests refer to.
                1 if u64::from(value) < TABLE_BYTES => {
                    return Err(format!("the server limits the header table size={value}"));
                }
                4 => {
                    let more = i64::from(value) - state.stream_window;
                    state.stream_window += more;
                    for unsent in &mut state.unsent {
                        unsent.window += more;
                    }
                }
                5 => state.frame_max = value as usize,
                _ => {}
            }
        }
        head(&mut state.out, 0, SETTINGS, ACK, 0);
        state.send();
        Ok(())
    }
}
