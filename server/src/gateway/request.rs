//! Converts a JSON request body to gRPC messages as it arrives.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes, BytesMut};
use folkmoot_json::{Scanner, decode};
use hyper::body::{Body, Frame, Incoming};
use tokio::sync::mpsc;
use tonic::{Code, Status};
use tower::BoxError;

use super::routes::signature;
use crate::limits::{Client, Decoding, HEAVY_BYTES, too_large};
use crate::wire::{Method, frame_message};

/// Bytes of JSON allowed per byte of the gRPC message limit. Base64 adds a third, and field names add more.
const TEXT_PER_BYTE: usize = 2;

/// Source of JSON values.
pub enum JsonBody {
    /// The body of an HTTP request.
    Http(Incoming),
    /// WebSocket messages. The body ends when the sender is dropped.
    Messages(mpsc::Receiver<Bytes>),
}

/// Body of a gRPC request, converted from the JSON values in `body`.
pub struct JsonRequest {
    body: JsonBody,
    method: Method,
    values: Values,
    /// For a call with a single request: its text or the error, kept until the body ends.
    only: Option<Result<Bytes, Status>>,
    ended: bool,
    read_frames: usize,
    read_bytes: usize,
    decoding: Decoding,
    /// Size of the latest value.
    text_bytes: usize,
}

impl JsonRequest {
    /// Wraps the body of a call whose gRPC messages may have up to `limit` bytes.
    pub fn new(body: JsonBody, method: Method, limit: usize) -> Self {
        let values = Values { limit: limit.saturating_mul(TEXT_PER_BYTE), ..Values::default() };
        Self {
            body,
            method,
            values,
            only: None,
            ended: false,
            read_frames: 0,
            read_bytes: 0,
            decoding: Decoding::new(Client::current()),
            text_bytes: 0,
        }
    }

    /// Returns the numbers of frames and bytes read so far, and the size of the largest buffered value.
    pub fn progress(&self) -> (usize, usize, usize) {
        let only_request_bytes = match &self.only {
            Some(Ok(text)) => text.len(),
            _ => 0,
        };
        let buffered = self.text_bytes.max(self.values.begun.len() + only_request_bytes);
        (self.read_frames, self.read_bytes, buffered)
    }

    /// Returns whether this is a client-streaming call or a WebSocket, where the client is allowed to idle
    /// indefinitely.
    pub fn is_stream(&self) -> bool {
        self.method.client_streams() || matches!(self.body, JsonBody::Messages(_))
    }

    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, BoxError>> {
        let data = ready!(self.body.poll_data(cx))?;
        if let Some(data) = &data {
            self.read_frames += 1;
            self.read_bytes += data.len();
        }
        Poll::Ready(Ok(data))
    }

    /// Converts the first JSON value to the call's only message. As in etcd, the rest of the body is read and
    /// discarded. Leaving it unread would close the connection, possibly before the client receives the response.
    fn poll_only(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, BoxError>>> {
        while !self.ended {
            let data = ready!(self.poll_data(cx))?;
            self.ended = data.is_none();
            // The first value is complete, so discard this data.
            if self.only.is_some() {
                continue;
            }
            self.only = match data {
                Some(data) => {
                    self.values.input = data;
                    self.values.next().transpose()
                }
                // The end of the body also ends the value.
                None => Some(self.values.last()),
            };
        }

        // Only the first poll after the body's end finds a text. Later ones wait for its conversion, or end the call's
        // messages.
        let text = self.only.take().transpose()?;
        self.convert(text, cx).map(Result::transpose).map_err(BoxError::from)
    }

    /// Reads the next message of a stream. As in etcd, an invalid value ends the client's side of the stream, without an
    /// error.
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, BoxError>>> {
        while !self.ended {
            // While a large value is being decoded, wait for it before taking the next one.
            let text = if self.decoding.is_idle() { self.values.next() } else { Ok(None) };
            let message = match text {
                Ok(text) => ready!(self.convert(text, cx)),
                Err(status) => Err(status),
            };

            match message {
                Ok(Some(message)) => return Poll::Ready(Some(Ok(message))),
                // No complete value is buffered.
                Ok(None) => match ready!(self.poll_data(cx))? {
                    Some(data) => self.values.input = data,
                    None => self.ended = true,
                },
                Err(status) => {
                    self.ended = true;
                    self.body.close();
                    if status.code() != Code::InvalidArgument {
                        return Poll::Ready(Some(Err(status.into())));
                    }
                    tracing::debug!(error = status.message(), "invalid JSON in a stream");
                }
            }
        }
        Poll::Ready(None)
    }

    /// Converts `text` to a gRPC message. A large text waits for its turn, and later calls without a text poll for its
    /// result. Returns `None` if there is neither a text nor a waiting one.
    fn convert(&mut self, text: Option<Bytes>, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        if let Some(text) = text {
            let request = signature(self.method).request;
            self.text_bytes = text.len();
            match text.len() {
                // An empty body is an empty message.
                0 => return Poll::Ready(Ok(Some(frame_message(&())))),
                1..HEAVY_BYTES => return Poll::Ready(decode(request, &text).map(Some)),
                bytes => self.decoding.start(bytes, move || decode(request, &text)),
            }
        }
        self.decoding.poll(cx).map(Option::transpose)
    }
}

impl JsonBody {
    /// Returns the next bytes; `None` at the end.
    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, BoxError>> {
        let body = match self {
            Self::Http(body) => body,
            Self::Messages(messages) => return messages.poll_recv(cx).map(Ok),
        };
        while !body.is_end_stream() {
            let Some(frame) = ready!(Pin::new(&mut *body).poll_frame(cx)) else { break };
            if let Ok(data) = frame?.into_data() {
                return Poll::Ready(Ok(Some(data)));
            }
        }
        Poll::Ready(Ok(None))
    }

    /// Closes the message channel, so that the WebSocket reader does not block on it.
    fn close(&mut self) {
        if let Self::Messages(messages) = self {
            messages.close();
        }
    }
}

impl Body for JsonRequest {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        let message = if this.method.client_streams() { this.poll_next(cx) } else { this.poll_only(cx) };
        message.map_ok(Frame::data)
    }
}

/// Splits a body into JSON values.
#[derive(Default)]
struct Values {
    scanner: Scanner,
    /// Received bytes that have not been scanned.
    input: Bytes,
    /// The start of a value that continues in `input`.
    begun: BytesMut,
    /// Maximum allowed size of one JSON value, in bytes.
    limit: usize,
}

impl Values {
    /// Returns the next complete value, without surrounding whitespace; `None` if it needs more input.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for invalid syntax, `RESOURCE_EXHAUSTED` for a value above the limit.
    fn next(&mut self) -> Result<Option<Bytes>, Status> {
        // `begun` holds the part of a value that earlier input has brought.
        let is_between_values = self.begun.is_empty();
        if is_between_values {
            let blanks = self.input.iter().take_while(|byte| matches!(byte, b' ' | b'\t' | b'\r' | b'\n'));
            let count = blanks.count();
            self.input.advance(count);
        }
        if self.input.is_empty() {
            return Ok(None);
        }

        let value_end = self.scanner.scan(&self.input).map_err(Status::invalid_argument)?;
        let part = self.input.split_to(value_end.unwrap_or(self.input.len()));
        let total = self.begun.len() + part.len();
        if total > self.limit {
            return Err(too_large(total, self.limit / TEXT_PER_BYTE));
        }

        let is_complete = value_end.is_some();
        // A value within one piece of input needs no copy.
        if is_complete && is_between_values {
            return Ok(Some(part));
        }
        self.begun.extend_from_slice(&part);
        if is_complete { Ok(Some(self.begun.split().freeze())) } else { Ok(None) }
    }

    /// Called at the end of the body. Returns the final buffered value, or empty bytes if there is none.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the value is not complete.
    fn last(&mut self) -> Result<Bytes, Status> {
        if self.begun.is_empty() || self.scanner.ends_here() {
            return Ok(self.begun.split().freeze());
        }
        Err(Status::invalid_argument("unexpected EOF"))
    }
}
