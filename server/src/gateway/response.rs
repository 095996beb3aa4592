//! Converts gRPC responses to JSON as they are sent.

use std::future::Future as _;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes};
use folkmoot_json::{Encoder, Step};
use folkmoot_proto::framing::Prefix;
use http::{HeaderName, HeaderValue, Response, StatusCode, header};
use hyper::body::{Body, Frame};
use tokio::time::{Instant, Sleep};
use tonic::{Code, Status};

use super::routes::signature;
use crate::limits::{Charge, Client, Purpose};
use crate::wire::{Method, PREFIX_BYTES, ResponseBody};

/// A unary response is converted on demand, in chunks of about this size. A single key or value is never split.
const PART_BYTES: usize = 64 << 10;
/// A message of a stream is exactly one chunk, as in etcd, because clients such as etcd3gw parse each chunk as one
/// message. Only a message with more JSON than this is split.
const LINE_BYTES_MAX: usize = 8 << 20;
const JSON: HeaderValue = HeaderValue::from_static("application/json");
const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");
const GRPC_CONTENT_TYPE: HeaderName = HeaderName::from_static("grpc-metadata-content-type");

/// Converts a gRPC response. Waits for its first message, because an error before that decides the HTTP status.
pub async fn convert(
    response: Response<ResponseBody>,
    method: Method,
    deadline: Option<Instant>,
) -> Response<ResponseBody> {
    if let Some(status) = Status::from_header_map(response.headers()) {
        return first_error(&status, method);
    }

    let (mut head, source) = response.into_parts();
    let mut body = JsonResponse::new(source, method, deadline);
    let first = match std::future::poll_fn(|cx| body.poll_part(cx)).await {
        // A stream without messages.
        None => return Response::new(ResponseBody::End),
        Some(Err(status)) => return first_error(&status, method),
        Some(Ok(part)) => part,
    };

    // If the first chunk is the whole response, it needs no streaming body.
    let body = if body.ended {
        ResponseBody::Plain(first)
    } else {
        body.first = Some(first);
        ResponseBody::Json(Box::pin(body))
    };
    head.headers.clear();
    head.headers.insert(header::CONTENT_TYPE, JSON);
    head.headers.insert(GRPC_CONTENT_TYPE, GRPC);
    Response::from_parts(head, body)
}

/// Returns the response for a call that failed before its first message. As in etcd, an error that the server sends on
/// a stream is a line of that stream. Invalid JSON and an expired timeout are errors of the gateway itself.
fn first_error(status: &Status, method: Method) -> Response<ResponseBody> {
    let mut response = error(status);
    if method.server_streams() && status.message().starts_with("etcdserver: ") {
        response.headers_mut().remove(header::WWW_AUTHENTICATE);
        *response.body_mut() = ResponseBody::Plain(error_line(status));
    }
    response
}

/// Returns the last line of a stream that has failed. It also has the fields of etcd up to 3.5, on which Patroni and
/// lua-resty-etcd depend.
fn error_line(status: &Status) -> Bytes {
    let code = status.code() as i32;
    let message = serde_json::Value::from(status.message());
    let http = http_status(status.code());
    let (http_code, reason) = (http.as_u16(), http.canonical_reason().unwrap_or_default());
    let older = format!(r#""grpc_code":{code},"http_code":{http_code},"http_status":"{reason}""#);
    format!("{{\"error\":{{\"code\":{code},\"message\":{message},{older}}}}}\n").into()
}

/// Returns the HTTP response for an error.
pub fn error(status: &Status) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::Plain(error_text(status).into()));
    *response.status_mut() = http_status(status.code());
    response.headers_mut().insert(header::CONTENT_TYPE, JSON);
    if status.code() == Code::Unauthenticated
        && let Ok(message) = HeaderValue::from_str(status.message())
    {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, message);
    }
    response
}

/// Returns the body of a call that has failed. `error` repeats the message for clients of etcd up to 3.5.
fn error_text(status: &Status) -> String {
    let code = status.code() as i32;
    let message = serde_json::Value::from(status.message());
    // Omit an empty message, as proto3 JSON does for any default value.
    match status.message().is_empty() {
        true => format!("{{\"code\":{code}}}"),
        false => format!(r#"{{"error":{message},"code":{code},"message":{message}}}"#),
    }
}

fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        // 499 is the non-standard but conventional status for "client closed request".
        Code::Cancelled => StatusCode::from_u16(499).expect("a valid number"),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// Returns the capacity to reserve for the JSON of a message of `length` bytes.
fn estimated_json_bytes(length: usize) -> usize {
    const FIXED_BYTES: usize = 128;

    let if_small = PART_BYTES.min(FIXED_BYTES + length * 2);
    // Large messages consist mostly of keys and values, which base64 makes a third longer.
    let if_large = length + length / 2;
    if_small.max(if_large)
}

/// Body of a gRPC response as JSON. The messages of a stream are one line each.
struct JsonResponse {
    source: ResponseBody,
    method: Method,
    /// Timer that ends a streaming call at its deadline.
    deadline: Option<Pin<Box<Sleep>>>,
    /// The first chunk of JSON, if it was read ahead to determine the HTTP status.
    first: Option<Bytes>,
    /// Received bytes that have not been converted.
    wire: Bytes,
    /// Charges the buffer behind `wire` to the connection's memory usage.
    charge: Charge,
    client: Arc<Client>,
    /// The message that is being converted.
    message: Option<Encoder>,
    ended: bool,
}

impl JsonResponse {
    fn new(source: ResponseBody, method: Method, deadline: Option<Instant>) -> Self {
        let deadline = deadline.map(|deadline| Box::pin(tokio::time::sleep_until(deadline)));
        let client = Client::current().unwrap_or_else(|| Client::new(None));
        let purpose = if method.server_streams() { Purpose::Stream } else { Purpose::Response };
        Self {
            source,
            method,
            deadline,
            first: None,
            wire: Bytes::new(),
            charge: client.usage().charge_for(purpose, 0),
            client,
            message: None,
            ended: false,
        }
    }

    /// Returns the next chunk of JSON; `None` at the end.
    fn poll_part(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        loop {
            if self.ended {
                return Poll::Ready(None);
            }

            // Convert the received gRPC bytes in `wire` first. Read more only if they yield no JSON.
            let wire_bytes = self.wire.len();
            let part = self.convert()?;
            if self.wire.is_empty() {
                // Replace `wire`, because even an empty slice keeps its whole buffer alive.
                self.wire = Bytes::new();
                self.charge.set(0);
            } else {
                self.charge.raise_to(wire_bytes);
            }
            if !part.is_empty() {
                return Poll::Ready(Some(Ok(part.into())));
            }

            if let Some(deadline) = &mut self.deadline
                && deadline.as_mut().poll(cx).is_ready()
            {
                self.ended = true;
                return Poll::Ready(Some(Err(Status::deadline_exceeded("context deadline exceeded"))));
            }

            match ready!(Pin::new(&mut self.source).poll_frame(cx)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) if self.wire.is_empty() => self.wire = data,
                    Ok(data) => self.wire = [&self.wire[..], &data].concat().into(),
                    // A frame without data holds the trailers, which have the status of the call.
                    Err(frame) => {
                        self.ended = true;
                        let status = frame.into_trailers().ok().and_then(|map| Status::from_header_map(&map));
                        return match status {
                            Some(status) if status.code() != Code::Ok => Poll::Ready(Some(Err(status))),
                            _ => Poll::Ready(None),
                        };
                    }
                },
                Some(Err(status)) => {
                    self.ended = true;
                    return Poll::Ready(Some(Err(status)));
                }
                None => self.ended = true,
            }
        }
    }

    /// Converts the bytes received so far, up to the end of the message or the size limit of a chunk.
    fn convert(&mut self) -> Result<Vec<u8>, Status> {
        // A stream sends each message as one line, in one chunk if the member has capacity. Without it, whole lines for
        // clients that never read would make memory grow faster than they can be closed.
        let sends_whole_lines = self.method.server_streams() && self.client.has_member_capacity();
        let limit = if sends_whole_lines { LINE_BYTES_MAX } else { PART_BYTES };

        let mut out = Vec::new();
        while out.len() < limit {
            let Some(message) = &mut self.message else {
                let Some(Prefix { length, .. }) = Prefix::parse(&self.wire) else { break };
                self.wire.advance(PREFIX_BYTES);

                out.reserve(limit.min(estimated_json_bytes(length)));
                if self.method.server_streams() {
                    out.extend_from_slice(b"{\"result\":");
                }
                self.message = Some(Encoder::begin(signature(self.method).response, length, &mut out));
                continue;
            };

            match message.step(&mut self.wire, &mut out)? {
                Step::Continue => {}
                Step::Incomplete => break,
                Step::Ended => {
                    self.message = None;
                    if self.method.server_streams() {
                        out.extend_from_slice(b"}\n");
                    } else {
                        self.ended = true;
                    }
                    break;
                }
            }
        }
        Ok(out)
    }

    /// Handles an error after the response has begun. A stream sends the error to the client. For a unary response, the
    /// connection is closed before the body is complete.
    fn fail(&mut self, status: Status) -> Result<Frame<Bytes>, Status> {
        self.ended = true;
        let is_between_lines = self.method.server_streams() && self.message.is_none();
        if is_between_lines { Ok(Frame::data(error_line(&status))) } else { Err(status) }
    }
}

impl Body for JsonResponse {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        if let Some(first) = this.first.take() {
            return Poll::Ready(Some(Ok(Frame::data(first))));
        }

        let frame = match ready!(this.poll_part(cx)) {
            Some(Ok(part)) => Some(Ok(Frame::data(part))),
            Some(Err(status)) => Some(this.fail(status)),
            None => None,
        };
        Poll::Ready(frame)
    }
}
