//! gRPC calls directly on `h2`, with requests that the caller has already encoded.
//!
//! The load generator shares the machine with the measured server, so all CPU time that it uses is taken from the
//! server. This module therefore omits most features of a general gRPC client: name resolution, load balancing,
//! interceptors, compression, timeouts in headers, and reconnects. The protocol is ordinary gRPC over HTTP/2:
//! <https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md>. Compressed messages are rejected.
//!
//! Unary calls make up most of the load, so they have an even leaner client, [`UnaryChannel`]. It is the only client
//! here that supports TLS and auth tokens.

mod access;
mod unary;

pub use access::Access;
pub use unary::UnaryChannel;

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::str::FromStr;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderMap, HeaderValue, Request};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// Size of the header of each gRPC message: a compression flag and a big-endian length.
pub const FRAME_HEADER_BYTES: usize = 5;
const STREAM_WINDOW_BYTES: u32 = 8 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 32 << 20;
const SEND_BUFFER_BYTES: usize = 4 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason why a call failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum CallError {
    /// The connection or stream failed; nothing more can be sent on it.
    #[error("transport failed: {0}")]
    Transport(String),
    /// The server responded with a gRPC status other than OK.
    #[error("server returned an error: {message} code={code}")]
    Status {
        /// Numeric gRPC code.
        code: u32,
        /// The server's message as received, percent-encoded.
        message: String,
    },
    /// The status is OK, but the response is not the one that the workload expects.
    #[error("invalid response: {0}")]
    InvalidResponse(String),
}

impl CallError {
    /// Returns whether the connection can no longer be used.
    pub fn is_transport(&self) -> bool {
        matches!(self, CallError::Transport(_))
    }
}

impl From<h2::Error> for CallError {
    fn from(error: h2::Error) -> Self {
        CallError::Transport(error.to_string())
    }
}

impl From<io::Error> for CallError {
    fn from(error: io::Error) -> Self {
        CallError::Transport(error.to_string())
    }
}

impl From<prost::DecodeError> for CallError {
    fn from(error: prost::DecodeError) -> Self {
        CallError::InvalidResponse(error.to_string())
    }
}

/// A socket without vectored writes, so that h2 combines many small requests into one write. With vectored writes
/// it would write every request of 256 bytes or more separately, which costs a system call here and a packet at the
/// server.
#[derive(Debug)]
struct UnvectoredSocket(TcpStream);

impl AsyncRead for UnvectoredSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for UnvectoredSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

/// A gRPC method and the headers that all its calls share.
#[derive(Debug, Clone)]
pub struct Method {
    path: PathAndQuery,
    headers: HeaderMap,
}

impl Method {
    /// Creates a method from its path, `/package.Service/Method`.
    pub fn new(path: &'static str) -> Self {
        let mut headers = HeaderMap::new();
        headers.insert("te", HeaderValue::from_static("trailers"));
        headers.insert("content-type", HeaderValue::from_static("application/grpc"));
        headers.insert("user-agent", HeaderValue::from_static("folkmoot-bench"));
        Self { path: PathAndQuery::from_static(path), headers }
    }
}

/// One HTTP/2 connection; clones share it.
#[derive(Debug, Clone)]
pub struct Channel {
    send: SendRequest<Bytes>,
    authority: Authority,
}

impl Channel {
    /// Connects to `host:port`. The connection closes when the last clone and the last call are dropped.
    pub async fn connect(endpoint: &str) -> Result<Self, CallError> {
        let authority = Authority::from_str(endpoint).map_err(|error| failed(endpoint, &error))?;
        let socket = dial(endpoint).await?;
        let (send, connection) = h2::client::Builder::new()
            .initial_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_send_buffer_size(SEND_BUFFER_BYTES)
            .enable_push(false)
            .handshake(UnvectoredSocket(socket))
            .await?;
        // The connection task ends when the last handle is dropped or the server closes the connection. Its error can
        // be ignored, because every open call reports it too.
        tokio::spawn(async move {
            let _ = connection.await;
        });
        Ok(Self { send, authority })
    }

    async fn open(&mut self, method: &Method) -> Result<(ResponseFuture, SendStream<Bytes>), CallError> {
        poll_fn(|context| self.send.poll_ready(context)).await?;
        let mut target = http::uri::Parts::default();
        target.scheme = Some(Scheme::HTTP);
        target.authority = Some(self.authority.clone());
        target.path_and_query = Some(method.path.clone());
        let mut request = Request::new(());
        *request.method_mut() = http::Method::POST;
        *request.version_mut() = http::Version::HTTP_2;
        *request.uri_mut() = http::Uri::from_parts(target).expect("all parts of the target are there");
        *request.headers_mut() = method.headers.clone();
        Ok(self.send.send_request(request, false)?)
    }

    /// Sends one framed message and returns the response message, without its frame header.
    pub async fn unary(&mut self, method: &Method, framed: Bytes) -> Result<Bytes, CallError> {
        let (response, mut outgoing) = self.open(method).await?;
        outgoing.send_data(framed, true)?;
        let (head, mut body) = response.await?.into_parts();
        check_head(&head.status, &head.headers)?;
        let mut message = next_chunk(&mut body).await?.unwrap_or_default();
        // Nearly every response is a single DATA frame and is used without copying; only lists are copied.
        if let Some(second) = next_chunk(&mut body).await? {
            let mut joined = BytesMut::with_capacity(message_bytes(&message).max(message.len()));
            joined.extend_from_slice(&message);
            joined.extend_from_slice(&second);
            while let Some(chunk) = next_chunk(&mut body).await? {
                joined.extend_from_slice(&chunk);
            }
            message = joined.freeze();
        }
        if let Some(trailers) = body.trailers().await? {
            check_status(&trailers)?;
        }
        if message.len() < FRAME_HEADER_BYTES || message.len() != message_bytes(&message) {
            return Err(CallError::InvalidResponse(format!(
                "response is not exactly one message body_bytes={}",
                message.len()
            )));
        }
        if message[0] != 0 {
            return Err(CallError::InvalidResponse("message is compressed".into()));
        }
        message.advance(FRAME_HEADER_BYTES);
        Ok(message)
    }

    /// Opens a bidirectional stream.
    pub async fn stream(&mut self, method: &Method) -> Result<(Outgoing, Incoming), CallError> {
        let (response, send) = self.open(method).await?;
        let incoming = Incoming { head: Some(response), body: None, buffer: BytesMut::new() };
        Ok((Outgoing { send }, incoming))
    }
}

/// The sending half of a stream.
#[derive(Debug)]
pub struct Outgoing {
    send: SendStream<Bytes>,
}

impl Outgoing {
    /// Queues one framed message. The caller must limit the number of pending messages.
    pub fn send(&mut self, framed: Bytes) -> Result<(), CallError> {
        Ok(self.send.send_data(framed, false)?)
    }

    /// Ends the sending half of the stream.
    pub fn close(&mut self) -> Result<(), CallError> {
        Ok(self.send.send_data(Bytes::new(), true)?)
    }
}

/// The receiving half of a stream.
#[derive(Debug)]
pub struct Incoming {
    /// The pending response headers. They are not awaited until the first read, because a server may hold them back
    /// until it has a message to send.
    head: Option<ResponseFuture>,
    body: Option<RecvStream>,
    buffer: BytesMut,
}

impl Incoming {
    /// Returns the next message without its frame header, or `None` if the server ended the stream with status OK.
    ///
    /// # Cancel safety
    ///
    /// Not cancel safe before the first message.
    pub async fn next(&mut self) -> Result<Option<Bytes>, CallError> {
        if let Some(head) = self.head.take() {
            let (head, body) = head.await?.into_parts();
            check_head(&head.status, &head.headers)?;
            self.body = Some(body);
        }
        let Some(body) = self.body.as_mut() else {
            return Err(CallError::Transport("stream has already failed".into()));
        };
        loop {
            if self.buffer.len() >= FRAME_HEADER_BYTES {
                let whole = message_bytes(&self.buffer);
                if self.buffer.len() >= whole {
                    let mut message = self.buffer.split_to(whole).freeze();
                    if message[0] != 0 {
                        return Err(CallError::InvalidResponse("message is compressed".into()));
                    }
                    message.advance(FRAME_HEADER_BYTES);
                    return Ok(Some(message));
                }
            }
            match next_chunk(body).await? {
                Some(chunk) => self.buffer.extend_from_slice(&chunk),
                None => {
                    if let Some(trailers) = body.trailers().await? {
                        check_status(&trailers)?;
                    }
                    return Ok(None);
                }
            }
        }
    }
}

/// Opens a TCP connection to `host:port`.
pub async fn dial(endpoint: &str) -> Result<TcpStream, CallError> {
    let socket = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(endpoint))
        .await
        .map_err(|_| failed(endpoint, &"connection timed out"))?
        .map_err(|error| failed(endpoint, &error))?;
    socket.set_nodelay(true).map_err(|error| failed(endpoint, &error))?;
    Ok(socket)
}

fn failed(endpoint: &str, why: &dyn std::fmt::Display) -> CallError {
    CallError::Transport(format!("{why} endpoint={endpoint}"))
}

async fn next_chunk(body: &mut RecvStream) -> Result<Option<Bytes>, CallError> {
    match body.data().await {
        None => Ok(None),
        Some(chunk) => {
            let chunk = chunk?;
            body.flow_control().release_capacity(chunk.len())?;
            Ok(Some(chunk))
        }
    }
}

/// Returns the size of the framed message at the start of `framed`, or 0 if its frame header is incomplete.
fn message_bytes(framed: &[u8]) -> usize {
    match framed {
        [_, a, b, c, d, ..] => FRAME_HEADER_BYTES + u32::from_be_bytes([*a, *b, *c, *d]) as usize,
        _ => 0,
    }
}

fn check_head(status: &http::StatusCode, headers: &HeaderMap) -> Result<(), CallError> {
    if *status != http::StatusCode::OK {
        return Err(CallError::InvalidResponse(format!("not a gRPC response http_status={status}")));
    }
    check_status(headers)
}

fn check_status(headers: &HeaderMap) -> Result<(), CallError> {
    let text = |name| headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok());
    match text("grpc-status") {
        None | Some("0") => Ok(()),
        Some(code) => Err(CallError::Status {
            code: code.parse().unwrap_or(2),
            message: text("grpc-message").unwrap_or_default().to_owned(),
        }),
    }
}

/// Encodes a message and prepends the gRPC frame header.
pub fn frame(message: &impl prost::Message) -> Bytes {
    let message_bytes = message.encoded_len();
    let mut framed = BytesMut::with_capacity(FRAME_HEADER_BYTES + message_bytes);
    framed.put_u8(0);
    framed.put_u32(u32::try_from(message_bytes).expect("the bench sends no message of 4 GiB"));
    message.encode(&mut framed).expect("the buffer grows with the message");
    framed.freeze()
}

#[cfg(test)]
pub mod test_server {
    //! A configurable gRPC server. It ends with the test's runtime.

    use super::*;

    /// How the server responds to calls.
    #[derive(Debug, Clone, Copy)]
    pub enum Behavior {
        /// Returns the request's message, and the status in the trailers.
        Echo,
        /// Like `Echo`, in DATA frames of one byte.
        OneByteFrames,
        /// Returns an error status without a message.
        Reject,
        /// Like `Echo` for this number of calls; then the server closes the connection.
        CloseAfter(usize),
    }

    /// Starts an echo server and returns its endpoint.
    pub async fn start() -> String {
        start_with(Behavior::Echo).await
    }

    /// Starts a server that has this behavior and returns its endpoint.
    pub async fn start_with(behavior: Behavior) -> String {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                tokio::spawn(serve(socket, behavior));
            }
        });
        endpoint
    }

    async fn serve(socket: TcpStream, behavior: Behavior) {
        socket.set_nodelay(true).unwrap();
        let mut connection = h2::server::handshake(socket).await.unwrap();
        let mut served = 0;
        while let Some(Ok((request, respond))) = connection.accept().await {
            if matches!(behavior, Behavior::CloseAfter(count) if count == served) {
                return;
            }
            served += 1;
            tokio::spawn(serve_call(request.into_body(), respond, behavior));
        }
    }

    /// Echoes each chunk when it arrives, which suits unary calls and streams.
    async fn serve_call(
        mut body: RecvStream,
        mut respond: h2::server::SendResponse<Bytes>,
        behavior: Behavior,
    ) -> Option<()> {
        if let Behavior::Reject = behavior {
            let response = http::Response::builder()
                .header("grpc-status", "14")
                .header("grpc-message", "not today")
                .body(())
                .unwrap();
            respond.send_response(response, true).ok()?;
            return Some(());
        }
        let mut send = respond.send_response(http::Response::new(()), false).ok()?;
        while let Some(chunk) = next_chunk(&mut body).await.ok()? {
            match behavior {
                Behavior::OneByteFrames => {
                    for at in 0..chunk.len() {
                        send.send_data(chunk.slice(at..=at), false).ok()?;
                    }
                }
                _ => send.send_data(chunk, false).ok()?,
            }
        }
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", HeaderValue::from_static("0"));
        send.send_trailers(trailers).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_carries_the_length_of_its_message() {
        let framed = frame(&"hello".to_owned());
        assert_eq!(framed.len(), message_bytes(&framed));
        assert_eq!(framed[0], 0);
        assert_eq!(framed.len(), FRAME_HEADER_BYTES + 7);
    }

    #[test]
    fn a_status_other_than_zero_is_an_error_with_its_code_and_text() {
        let mut headers = HeaderMap::new();
        assert!(check_status(&headers).is_ok());
        headers.insert("grpc-status", HeaderValue::from_static("8"));
        headers.insert("grpc-message", HeaderValue::from_static("too many requests"));
        let error = check_status(&headers).unwrap_err();
        assert_eq!(error.to_string(), "server returned an error: too many requests code=8");
        assert!(!error.is_transport());
    }

    async fn call(behavior: test_server::Behavior) -> Result<Bytes, CallError> {
        let endpoint = test_server::start_with(behavior).await;
        let method = Method::new("/a.B/C");
        let mut channel = Channel::connect(&endpoint).await?;
        channel.unary(&method, frame(&"hello".to_owned())).await
    }

    #[tokio::test]
    async fn a_response_is_the_message_without_its_frame() {
        let expected = frame(&"hello".to_owned()).slice(FRAME_HEADER_BYTES..);
        assert_eq!(call(test_server::Behavior::Echo).await.unwrap(), expected);
    }

    #[tokio::test]
    async fn a_response_in_many_frames_is_joined() {
        let expected = frame(&"hello".to_owned()).slice(FRAME_HEADER_BYTES..);
        assert_eq!(call(test_server::Behavior::OneByteFrames).await.unwrap(), expected);
    }

    #[tokio::test]
    async fn a_trailers_only_response_is_a_status_error() {
        let error = call(test_server::Behavior::Reject).await.unwrap_err();
        assert_eq!(error.to_string(), "server returned an error: not today code=14");
    }

    #[tokio::test]
    async fn a_broken_connection_is_a_transport_failure() {
        let error = call(test_server::Behavior::CloseAfter(0)).await.unwrap_err();
        assert!(error.is_transport(), "{error}");
    }

    #[tokio::test]
    async fn a_stream_yields_its_messages_in_order_and_then_ends() {
        let endpoint = test_server::start_with(test_server::Behavior::OneByteFrames).await;
        let method = Method::new("/a.B/C");
        let mut channel = Channel::connect(&endpoint).await.unwrap();
        let (mut outgoing, mut incoming) = channel.stream(&method).await.unwrap();
        for text in ["one", "two"] {
            outgoing.send(frame(&text.to_owned())).unwrap();
        }
        for text in ["one", "two"] {
            let message = incoming.next().await.unwrap().unwrap();
            assert_eq!(message, frame(&text.to_owned()).slice(FRAME_HEADER_BYTES..));
        }
        outgoing.close().unwrap();
        assert_eq!(incoming.next().await.unwrap(), None);
    }
}
