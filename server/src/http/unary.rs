//! Unary gRPC calls without tonic.
//!
//! A message that fits into one HTTP/2 frame is not copied. Its encoded form is kept, so that a command
//! enters the log as it was received.

use bytes::{BufMut, Bytes, BytesMut};
use folkmoot_core::error::Error;
use futures_util::StreamExt as _;
use futures_util::stream::unfold;
use http::{HeaderValue, Response, header};
use hyper::body::Body as _;
use prost::Message;
use tonic::Status;

use super::body::ResponseBody;
use super::request_body::RequestBody;
use crate::api::ResponseStream;
use crate::observe::metrics::{Limit, limited};
use crate::observe::stages::StageTimer;
use crate::read::Pieces;
use crate::work::{OngoingCall, part_until_sent, remember_request};

/// Bytes of the prefix of a gRPC message: compressed flag and length (gRPC over HTTP/2, "Length-Prefixed-Message").
pub const PREFIX_BYTES: usize = 5;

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

/// Returns the error for a message that exceeds the receive limit, worded as in grpc-go and therefore etcd.
pub fn too_large(length: usize, limit: usize) -> Status {
    limited(Limit::RequestBytes);
    Status::resource_exhausted(format!("grpc: received message larger than max ({length} vs. {limit})"))
}

/// Reads the message of a unary call.
///
/// # Errors
/// Returns the same statuses as grpc-go for a malformed or oversized request.
pub async fn receive<M: Message + Default>(
    body: &mut RequestBody,
    limit: usize,
) -> Result<Received<M>, Status> {
    decode(receive_bytes(body, limit).await?)
}

/// Decodes the message of the running call.
pub fn decode<M: Message + Default>(encoded: Bytes) -> Result<Received<M>, Status> {
    remember_request(&encoded);
    let message = M::decode(encoded.clone()).map_err(|error| undecodable(&error.to_string()))?;
    Ok(Received { message, encoded })
}

/// Start of prost's error texts.
pub const UNDECODABLE: &str = "failed to decode Protobuf message: ";
/// End of prost's error text for a message nested too deeply.
const TOO_DEEP: &str = "recursion limit reached";

/// Returns the status for a message that cannot be decoded, given the decoder's error text.
pub fn undecodable(error: &str) -> Status {
    if error.ends_with(TOO_DEEP) {
        // Only transactions can be nested, and one this deep has too many operations.
        return crate::api::status(Error::TooManyOps);
    }
    // Keep only the reason, and drop the path to the invalid field, which can be long.
    let reason = error.rsplit(": ").next().unwrap_or(error);
    Status::internal(format!("grpc: error unmarshalling request: {reason}"))
}

/// Initial buffer size for a message that spans several frames. The buffer grows as frames arrive.
const FIRST_BUFFER_BYTES: usize = 64 * 1024;

/// Like [`receive`], without decoding the message.
pub async fn receive_bytes(body: &mut RequestBody, limit: usize) -> Result<Bytes, Status> {
    let Some(mut first) = next_data(body).await? else {
        return Err(Status::internal("grpc: the request carries no message"));
    };
    // A frame may end anywhere, even inside the prefix.
    if first.len() < PREFIX_BYTES {
        let mut gathered = BytesMut::from(&first[..]);
        while gathered.len() < PREFIX_BYTES {
            gathered.extend_from_slice(&next_data(body).await?.ok_or_else(cut_short)?);
        }
        first = gathered.freeze();
    }
    let length = u32::from_be_bytes([first[1], first[2], first[3], first[4]]) as usize;
    match first[0] {
        0 => {}
        1 => {
            return Err(Status::unimplemented(
                "grpc: Decompressor is not installed for the request's encoding",
            ));
        }
        flag => return Err(Status::internal(format!("grpc: received unexpected payload format {flag}"))),
    }
    if length > limit {
        return Err(too_large(length, limit));
    }
    let mut message = first.split_off(PREFIX_BYTES);
    if message.len() < length {
        // Do not preallocate the announced length, or a client could tie up memory without sending any data.
        let mut gathered = BytesMut::with_capacity(length.min(FIRST_BUFFER_BYTES));
        gathered.extend_from_slice(&message);
        while gathered.len() < length {
            gathered.extend_from_slice(&next_data(body).await?.ok_or_else(cut_short)?);
        }
        message = gathered.freeze();
    }
    message.truncate(length);
    Ok(message)
}

fn cut_short() -> Status {
    Status::internal("unexpected EOF")
}

/// Returns the next bytes of a body; `None` at its end.
async fn next_data(body: &mut RequestBody) -> Result<Option<Bytes>, Status> {
    // Most messages arrive with their headers, and need no timer.
    let mut timer = None;
    loop {
        let poll = |cx: &mut std::task::Context<'_>| {
            let frame = std::pin::Pin::new(&mut *body).poll_frame(cx);
            if frame.is_pending() {
                timer.get_or_insert_with(|| StageTimer::start(|stages| &mut stages.receive));
            }
            frame
        };
        let frame = std::future::poll_fn(poll).await;
        match frame {
            None => return Ok(None),
            Some(Ok(frame)) => {
                if let Ok(data) = frame.into_data()
                    && !data.is_empty()
                {
                    return Ok(Some(data));
                }
            }
            Some(Err(error)) => {
                return Err(match error.downcast::<Status>() {
                    Ok(status) => *status,
                    Err(error) => Status::cancelled(error.to_string()),
                });
            }
        }
    }
}

/// Encodes a message with its gRPC prefix.
pub fn frame_message(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut buf = BytesMut::with_capacity(PREFIX_BYTES + length);
    buf.put_u8(0);
    buf.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    // A `BytesMut` grows as needed.
    message.encode(&mut buf).expect("the buffer has room");
    buf.freeze()
}

/// Encodes a stream of messages with their gRPC prefixes. Each message is produced on demand, and counts against the
/// connection's limit on unread bytes until it is sent.
pub fn frame_messages<M: Message + 'static>(call: OngoingCall, messages: ResponseStream<M>) -> Pieces {
    Box::pin(unfold((call, messages), |(call, mut messages)| async move {
        let next =
            async { Some(messages.next().await?.map(|message| part_until_sent(frame_message(&message)))) };
        let framed = call.run(next).await?;
        Some((framed, (call, messages)))
    }))
}

/// Returns the response of a successful call with this encoded message.
pub fn ok(framed: Bytes) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::Message(framed));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

/// Returns the response of a call with this body.
pub fn with_body(body: ResponseBody) -> Response<ResponseBody> {
    ok(Bytes::new()).map(|_| body)
}

/// Returns the response of a failed call: headers only, as gRPC allows.
pub fn failed(status: Status) -> Response<ResponseBody> {
    status.into_http::<tonic::body::Body>().map(|_| ResponseBody::End)
}
