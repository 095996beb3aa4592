//! gRPC over HTTP/2: the framing of messages, responses, and the timeout of a call.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use folkmoot_proto::framing::{self, PREFIX_BYTES, Prefix};
use futures_util::Stream;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use hyper::body::{Body, Frame, SizeHint};
use prost::Message;
use tonic::{Code, Status};

/// Trailer that ends every gRPC call.
const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");

/// Most digits in the header `grpc-timeout`.
const TIMEOUT_DIGITS_MAX: usize = 8;

/// Responses of a streaming call.
pub type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Bytes of length-prefixed gRPC messages. An error ends the stream.
pub type Pieces = ResponseStream<Bytes>;

/// Body of a response.
pub enum ResponseBody {
    /// One length-prefixed gRPC message, then the trailer for OK.
    Message(Bytes),
    /// One message sent in pieces, then the OK trailer. An error resets the stream rather than sending a status,
    /// because clients treat a status after a partial message as a server bug and do not retry.
    Pieces(Pieces),
    /// Several messages, then the trailer with the status.
    Messages(Pieces),
    /// The trailer for OK.
    OkTrailer,
    /// Nothing more.
    End,
    /// A plain HTTP body.
    Plain(Bytes),
    /// A gRPC response converted to JSON.
    Json(Pin<Box<dyn Body<Data = Bytes, Error = Status> + Send>>),
    /// A response produced by tonic.
    Tonic(tonic::body::Body),
    /// A response that can end early, with the leader or with the login.
    Interruptible(Box<Interruptible>),
}

/// A response that ends with an error once `end` resolves.
pub struct Interruptible {
    body: ResponseBody,
    end: Pin<Box<dyn Future<Output = Status> + Send>>,
}

impl ResponseBody {
    /// Wraps `body` so that it ends early if `end` resolves, with the status that `end` returns.
    pub fn until(body: Self, end: impl Future<Output = Status> + Send + 'static) -> Self {
        Self::Interruptible(Box::new(Interruptible { body, end: Box::pin(end) }))
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        match &mut *self {
            Self::Tonic(body) => return Pin::new(body).poll_frame(cx),
            Self::Json(body) => return body.as_mut().poll_frame(cx),
            Self::Interruptible(guarded) => {
                let Poll::Ready(status) = guarded.end.as_mut().poll(cx) else {
                    return Pin::new(&mut guarded.body).poll_frame(cx);
                };
                *self = Self::End;
                return Poll::Ready(Some(trailers_of(&status)));
            }
            Self::Pieces(pieces) => match ready!(pieces.as_mut().poll_next(cx)) {
                Some(Ok(piece)) => return Poll::Ready(Some(Ok(Frame::data(piece)))),
                Some(Err(mut status)) => {
                    *self = Self::End;
                    // The reason code of the reset. gRPC clients map it to `UNAVAILABLE`.
                    status.set_source(Arc::new(h2::Error::from(h2::Reason::REFUSED_STREAM)));
                    return Poll::Ready(Some(Err(status)));
                }
                None => *self = Self::OkTrailer,
            },
            Self::Messages(messages) => match ready!(messages.as_mut().poll_next(cx)) {
                Some(Ok(message)) => return Poll::Ready(Some(Ok(Frame::data(message)))),
                Some(Err(status)) => {
                    *self = Self::End;
                    return Poll::Ready(Some(trailers_of(&status)));
                }
                None => *self = Self::OkTrailer,
            },
            _ => {}
        }

        // The other bodies need no polling. Each returns one frame, and leaves what follows it in `self`.
        let frame = match std::mem::replace(&mut *self, Self::End) {
            Self::Message(message) => {
                *self = Self::OkTrailer;
                Some(Frame::data(message))
            }
            Self::OkTrailer => {
                let mut trailers = HeaderMap::with_capacity(1);
                trailers.insert(GRPC_STATUS, HeaderValue::from_static("0"));
                Some(Frame::trailers(trailers))
            }
            Self::Plain(bytes) if !bytes.is_empty() => Some(Frame::data(bytes)),
            _ => None,
        };
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Message(_) | Self::Pieces(_) | Self::Messages(_) | Self::OkTrailer | Self::Json(_) => false,
            Self::End => true,
            Self::Plain(bytes) => bytes.is_empty(),
            Self::Tonic(body) => body.is_end_stream(),
            Self::Interruptible(guarded) => guarded.body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Plain(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::End => SizeHint::with_exact(0),
            _ => SizeHint::default(),
        }
    }
}

fn trailers_of(status: &Status) -> Result<Frame<Bytes>, Status> {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))
}

/// A request message in both its decoded and its encoded form.
pub struct Received<M> {
    /// The decoded message.
    pub message: M,
    /// The message as received.
    pub encoded: Bytes,
}

impl<M: Message> Received<M> {
    /// Encodes a message that tonic has decoded.
    pub fn from_message(message: M) -> Self {
        Self { encoded: message.encode_to_vec().into(), message }
    }
}

/// Encodes a message with its gRPC prefix.
pub fn frame_message(message: &impl Message) -> Bytes {
    framing::frame(message).into()
}

/// Returns the response of a call with this body.
pub fn grpc_response(body: ResponseBody) -> Response<ResponseBody> {
    let mut response = Response::new(body);
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

/// Returns the response of a failed call: headers only, as gRPC allows.
pub fn failed(status: Status) -> Response<ResponseBody> {
    status.into_http::<tonic::body::Body>().map(|_| ResponseBody::End)
}

/// Keeps browsers from guessing the content type.
pub const NOSNIFF: HeaderValue = HeaderValue::from_static("nosniff");

/// Returns a response of plain text.
pub fn plain_text(status: StatusCode, body: String) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::Plain(Bytes::from(body)));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    if !status.is_success() {
        headers.insert(header::X_CONTENT_TYPE_OPTIONS, NOSNIFF);
    }
    response
}

/// Returns the gRPC status of a call that failed before its first message, and otherwise `Ok`.
pub fn initial_code<B>(response: &Response<B>) -> Code {
    response.headers().get(GRPC_STATUS).map_or(Code::Ok, |status| Code::from_bytes(status.as_bytes()))
}

/// Returns the gRPC status in trailers, or in the headers of a response without a body.
pub fn final_code(headers: &HeaderMap) -> Code {
    headers.get(GRPC_STATUS).map_or(Code::Unknown, |status| Code::from_bytes(status.as_bytes()))
}

/// Tracks gRPC message boundaries in a body. A frame can end anywhere in a message or in its length prefix.
#[derive(Default)]
pub struct Messages {
    /// The part of a length prefix received so far, if the prefix spans frames.
    prefix: [u8; PREFIX_BYTES],
    prefix_bytes: usize,
    /// Bytes of the current message that have yet to arrive.
    missing: usize,
    /// Size of the current message.
    length: usize,
}

impl Messages {
    /// Returns how many bytes of the latest message have arrived.
    pub fn arrived_bytes(&self) -> usize {
        self.length - self.missing
    }

    /// Returns the size of the incomplete message if the next `bytes` complete it. Returns 0 if they do not, or if no
    /// message is incomplete.
    pub fn completed_by(&self, bytes: usize) -> usize {
        if (1..=bytes).contains(&self.missing) { self.length } else { 0 }
    }

    /// Returns the number of messages that start in this frame, and the frame's size excluding length prefixes.
    pub fn read(&mut self, mut data: &[u8]) -> (u64, u64) {
        let mut count = 0;
        let mut bytes = 0;
        while !data.is_empty() {
            let is_within_message = self.missing > 0;
            if is_within_message {
                let content_bytes = self.missing.min(data.len());
                self.missing -= content_bytes;
                bytes += content_bytes as u64;
                data = &data[content_bytes..];
                continue;
            }

            // Between two messages, collect the prefix: one byte of flag, and four of length.
            let prefix_part_bytes = (PREFIX_BYTES - self.prefix_bytes).min(data.len());
            self.prefix[self.prefix_bytes..self.prefix_bytes + prefix_part_bytes]
                .copy_from_slice(&data[..prefix_part_bytes]);
            self.prefix_bytes += prefix_part_bytes;
            data = &data[prefix_part_bytes..];

            if let Some(prefix) = Prefix::parse(&self.prefix[..self.prefix_bytes]) {
                self.length = prefix.length;
                self.missing = self.length;
                self.prefix_bytes = 0;
                count += 1;
            }
        }
        (count, bytes)
    }
}

/// Says how long the client will wait. When the timeout expires, the call is cancelled along with anything that it is
/// waiting for. For a stream, the timeout applies only to opening it.
pub const GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");

/// Returns the timeout of a call; `None` if the client set none.
///
/// # Errors
/// Fails unless the header consists of one to eight digits followed by a unit.
pub fn time_left(headers: &HeaderMap) -> Result<Option<Duration>, Status> {
    let Some(value) = headers.get(GRPC_TIMEOUT) else { return Ok(None) };
    match value.to_str().ok().and_then(parse_timeout) {
        Some(timeout) => Ok(Some(timeout)),
        None => Err(Status::internal(format!("malformed grpc-timeout: {value:?}"))),
    }
}

fn parse_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = split_timeout(text)?;
    let is_valid = digits.len() <= TIMEOUT_DIGITS_MAX && digits.bytes().all(|byte| byte.is_ascii_digit());
    if !is_valid {
        return None;
    }
    unit.checked_mul(digits.parse().ok()?)
}

/// Splits a timeout into its amount and its unit.
pub fn split_timeout(text: &str) -> Option<(&str, Duration)> {
    let unit_start = text.len().checked_sub(1)?;
    let (amount, unit) = text.split_at_checked(unit_start)?;
    let unit = match unit {
        "H" => Duration::from_secs(3600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    Some((amount, unit))
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn next(body: &mut ResponseBody) -> Option<Frame<Bytes>> {
        let frame = std::future::poll_fn(|cx| Pin::new(&mut *body).poll_frame(cx)).await;
        frame.map(|frame| frame.expect("no error"))
    }

    #[tokio::test]
    async fn a_message_is_followed_by_an_ok_trailer() {
        let mut body = ResponseBody::Message(Bytes::from_static(b"m"));
        assert_eq!(next(&mut body).await.unwrap().into_data().unwrap(), "m");
        let trailers = next(&mut body).await.unwrap().into_trailers().unwrap();
        assert_eq!(trailers["grpc-status"], "0");
        assert!(next(&mut body).await.is_none());
    }

    #[tokio::test]
    async fn a_stream_that_requires_a_leader_ends_on_leader_loss() {
        let (lose, lost) = tokio::sync::oneshot::channel::<()>();
        let lost = async {
            lost.await.expect("leader loss is signalled");
            Status::unavailable("etcdserver: no leader")
        };
        let mut body = ResponseBody::until(ResponseBody::Tonic(tonic::body::Body::new(Silent)), lost);
        let waits =
            std::future::poll_fn(|cx| Poll::Ready(Pin::new(&mut body).poll_frame(cx).is_pending())).await;
        assert!(waits);
        lose.send(()).unwrap();
        let trailers = next(&mut body).await.unwrap().into_trailers().unwrap();
        assert_eq!(
            (&trailers["grpc-status"], &trailers["grpc-message"]),
            (&"14".parse().unwrap(), &"etcdserver:%20no%20leader".parse().unwrap())
        );
        assert!(next(&mut body).await.is_none());
    }

    struct Silent;

    impl Body for Silent {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            Poll::Pending
        }
    }

    #[test]
    fn messages_are_found_wherever_frames_end() {
        let mut body = Vec::new();
        for length in [3_u8, 0, 7] {
            body.extend([0, 0, 0, 0, length]);
            body.extend(vec![9; length.into()]);
        }
        for frame_bytes in 1..=body.len() {
            let mut messages = Messages::default();
            let read = body.chunks(frame_bytes).map(|frame| messages.read(frame));
            assert_eq!(read.fold((0, 0), |sum, (count, bytes)| (sum.0 + count, sum.1 + bytes)), (3, 10));
        }
    }

    #[test]
    fn a_timeout_is_digits_and_a_unit() {
        assert_eq!(parse_timeout("500m"), Some(Duration::from_millis(500)));
        assert_eq!(parse_timeout("99999999H"), Some(Duration::from_secs(99_999_999 * 3600)));
        assert_eq!(parse_timeout("0n"), Some(Duration::ZERO));
        for bad in ["", "S", "-1S", "1", "123456789S", "1s", "1.5S", "x5S", "5\u{b5}"] {
            assert_eq!(parse_timeout(bad), None, "{bad}");
        }
    }
}
