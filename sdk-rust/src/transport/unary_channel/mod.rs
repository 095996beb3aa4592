//! Sends unary KV calls to one member directly over `h2`, bypassing tonic.
//!
//! A call through tonic needs two tasks, a queue and several buffers, which cost more than the rest of a put (see
//! `docs/decisions/0012-short-calls.md`). KV calls therefore use a dedicated connection, on which each call is one
//! HTTP/2 stream. HTTP/2 itself, with its flow control and limits, is left to `h2`.
//!
//! Errors follow tonic's conventions, so that [`status`](super::status) can classify them: local errors have a source,
//! and errors returned by the member do not. This module supports no streaming calls, and never sends a call twice.

use std::error::Error as StdError;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::framing::{self, PREFIX_BYTES, Prefix, UNCOMPRESSED};
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use h2::client::{Connection, ResponseFuture, SendRequest};
use h2::{Ping, RecvStream};
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::{Code, ConnectError, Status};
use tower_service::Service;

use super::batching::Batching;
use super::client_secret::ClientSecret;
use super::endpoint::{CONNECTION_WINDOW_BYTES, PING_INTERVAL, PING_TIMEOUT, USER_AGENT, WINDOW_BYTES};
use super::status::ClosedEarly;
use super::token::UsedToken;
use super::write_ids::{IdSupport, QUESTION, WRITE_HEADER, Write};
use crate::trace::{self, TraceParent};

pub(super) type BoxError = Box<dyn StdError + Send + Sync>;

/// The byte stream of a connection.
pub trait Socket: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> Socket for S {}

/// Function that opens a connection.
type Dial = Box<dyn Fn() -> BoxFuture<'static, Result<Box<dyn Socket>, BoxError>> + Send + Sync>;

/// Makes a member of Folkmoot answer a `Range` call without reading a key or checking a user. etcd ignores it.
pub(super) const PROBE_HEADER: &str = "folkmoot-probe";
/// Longest wait for the member's settings on a new connection.
const SETTINGS_TIMEOUT: Duration = PING_INTERVAL.saturating_add(PING_TIMEOUT);
/// Concurrency limit to use if the member announces none.
const CALLS_MAX: usize = 1 << 20;
/// Number of cancelled streams that h2 tracks in case a late response arrives. h2 treats a response on an untracked
/// stream as a protocol error, and closes the connection after too many such errors.
const GIVEN_UP_MAX: usize = 100_000;
/// How long h2 tracks a cancelled stream.
const GIVEN_UP_FOR: Duration = Duration::from_secs(30);

/// The methods that are called on this connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Method {
    Range,
    /// A `Range` with [`PROBE_HEADER`].
    Probe,
    Put,
    DeleteRange,
    Txn,
}

impl Method {
    fn path(self) -> PathAndQuery {
        PathAndQuery::from_static(match self {
            Self::Range | Self::Probe => "/etcdserverpb.KV/Range",
            Self::Put => "/etcdserverpb.KV/Put",
            Self::DeleteRange => "/etcdserverpb.KV/DeleteRange",
            Self::Txn => "/etcdserverpb.KV/Txn",
        })
    }
}

/// Encodes a message with its gRPC prefix.
pub(crate) fn framed(message: &impl Message) -> Bytes {
    framing::frame(message).into()
}

/// An HTTP/2 connection, which may already have ended. Each open call holds a reference to it.
struct Http2Connection {
    requests: SendRequest<Bytes>,
    /// One permit for each concurrent call that the member accepts. Excess calls wait here rather than inside h2, so
    /// they are known not to have been sent. Closed when the connection ends.
    permits: Semaphore,
    /// Total number of permits.
    permit_count: AtomicUsize,
    is_over: AtomicBool,
    /// Whether a call was sent since the last ping.
    is_used: AtomicBool,
    id_support: Mutex<IdSupport>,
    /// Held while a write asks for the position, so that one answer serves all that wait.
    asking: tokio::sync::Mutex<()>,
}

impl Http2Connection {
    fn new(requests: SendRequest<Bytes>) -> Self {
        Self {
            requests,
            permits: Semaphore::new(0),
            permit_count: AtomicUsize::new(0),
            is_over: false.into(),
            is_used: false.into(),
            id_support: Mutex::default(),
            asking: tokio::sync::Mutex::default(),
        }
    }

    /// Marks the connection as ended, and fails the calls that wait for a permit.
    fn end(&self) {
        self.is_over.store(true, Ordering::Release);
        self.permits.close();
    }

    /// Adjusts the number of permits to the limit of the member, which may change at any time.
    fn adjust_permits(&self) {
        let count = self.requests.current_max_send_streams().min(CALLS_MAX);
        if self.permit_count.load(Ordering::Acquire) == count {
            return;
        }

        let before = self.permit_count.swap(count, Ordering::AcqRel);
        if before < count {
            self.permits.add_permits(count - before);
        } else if before > count {
            // Permits in use cannot be removed now. A later call of this method removes them.
            let excess = before - count;
            let in_use = excess - self.permits.forget_permits(excess);
            self.permit_count.fetch_add(in_use, Ordering::AcqRel);
        }
    }

    /// Waits until the member accepts one more call. Fails if the connection ends first.
    async fn permit(&self) -> Result<SemaphorePermit<'_>, BoxError> {
        self.adjust_permits();
        let permit = self.permits.acquire().await.map_err(|_| ClosedEarly)?;
        // The member may have raised its limit in the meantime: release the new permits to the other waiters.
        self.adjust_permits();
        Ok(permit)
    }

    /// Hands a request to `h2`. After an error, it was not sent.
    async fn send(
        &self,
        request: http::Request<()>,
        message: Bytes,
    ) -> Result<(SemaphorePermit<'_>, ResponseFuture), BoxError> {
        let permit = self.permit().await?;
        let mut requests = self.requests.clone();
        poll_fn(|cx| requests.poll_ready(cx)).await?;
        // The flags mean "end of stream": false for the headers, true for the only message.
        let (response, mut body) = requests.send_request(request, false)?;
        // h2 buffers the data until flow control allows sending it. If the stream has already ended, the response future
        // reports the error.
        let _ = body.send_data(message, true);
        self.is_used.store(true, Ordering::Relaxed);
        Ok((permit, response))
    }
}

/// No response arrived in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TimedOut {
    /// Whether the request was sent.
    pub was_sent: bool,
}

type Dialing = Shared<BoxFuture<'static, Result<Arc<Http2Connection>, Arc<ConnectError>>>>;

/// Unary calls to one member. Connects when first needed, and again after the connection was lost.
pub(crate) struct UnaryChannel {
    dial: Dial,
    scheme: Scheme,
    authority: Authority,
    headers: HeaderMap,
    runtime: Handle,
    /// The latest connection attempt. All waiting calls share it and its result.
    latest: Mutex<Option<Dialing>>,
}

impl std::fmt::Debug for UnaryChannel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("UnaryChannel").field("authority", &self.authority).finish_non_exhaustive()
    }
}

impl UnaryChannel {
    /// Creates a channel that connects to `url`, allowing `timeout` for each attempt. Requests take their scheme and
    /// authority from `origin`. Must be called within the runtime that will drive the connections.
    pub(super) fn new<C, S>(origin: &Uri, connector: C, url: Uri, timeout: Duration) -> Self
    where
        C: Service<Uri, Response = TokioIo<S>, Error: Into<BoxError>, Future: Send>,
        C: Clone + Send + Sync + 'static,
        S: Socket,
    {
        let mut headers = HeaderMap::with_capacity(4);
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        headers.insert(header::USER_AGENT, HeaderValue::from_static(USER_AGENT));

        Self {
            dial: dial(connector, url, timeout),
            scheme: origin.scheme().cloned().unwrap_or(Scheme::HTTP),
            authority: origin.authority().cloned().expect("an endpoint has a host"),
            headers,
            runtime: Handle::current(),
            latest: Mutex::new(None),
        }
    }

    /// Returns whether the channel has a connection that has not ended yet.
    pub fn is_open(&self) -> bool {
        let latest = self.latest.lock();
        matches!(latest.as_ref().and_then(Shared::peek), Some(Ok(http2)) if !http2.is_over.load(Ordering::Acquire))
    }

    /// Calls a method with a framed message, unless `give_up` completes first.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the call at the member.
    pub(super) async fn call<R: Message + Default>(
        &self,
        method: Method,
        message: Bytes,
        token: &UsedToken,
        secret: &ClientSecret,
        write: Option<&Write<'_>>,
        give_up: impl Future<Output = ()>,
    ) -> Result<Result<R, Status>, TimedOut> {
        let mut was_sent = false;
        tokio::select! {
            biased;
            response = self.await_response(method, message, token, secret, write, &mut was_sent) => return Ok(response),
            () = give_up => {}
        }
        Err(TimedOut { was_sent })
    }

    /// Sends the request, and waits for its response. Sets `was_sent` once the request is handed to `h2`, so that the
    /// caller can still read it after a timeout has dropped this future.
    async fn await_response<R: Message + Default>(
        &self,
        method: Method,
        message: Bytes,
        token: &UsedToken,
        secret: &ClientSecret,
        write: Option<&Write<'_>>,
        was_sent: &mut bool,
    ) -> Result<R, Status> {
        // The connection may have ended unnoticed. In that case nothing is sent, so retry on a new connection.
        loop {
            let (http2, is_new) = self.connection().await.map_err(failed)?;
            let mut request = self.request(method, token, secret);
            let mut sent = Ok(());
            if let Some(write) = write {
                if write.needs_position(&http2.id_support.lock()) {
                    sent = Box::pin(self.ask_position(&http2, write, secret)).await;
                }
                if sent.is_ok() {
                    request.headers_mut().insert(&WRITE_HEADER, write.header(&http2.id_support.lock())?);
                }
            } else if method != Method::Probe && http2.id_support.lock().wants_refresh() {
                request.headers_mut().insert(&WRITE_HEADER, QUESTION);
            }

            let has_asked = request.headers().contains_key(&WRITE_HEADER);
            let sent = match sent {
                Ok(()) => http2.send(request, message.clone()).await,
                Err(error) => Err(error),
            };
            match sent {
                Ok((_permit, response)) => {
                    *was_sent = true;
                    let response = response.await.map_err(lost)?;
                    if has_asked {
                        http2.id_support.lock().update(response.headers());
                    }
                    return receive(response).await;
                }
                Err(error) => {
                    http2.end();
                    // Only an old connection is worth a retry. A new one that fails at once would loop.
                    if is_new {
                        return Err(failed(Arc::new(ConnectError(error))));
                    }
                }
            }
        }
    }

    /// Finds out whether ids arrive on a connection, and the member's position. Errors have that position too.
    async fn ask_position(
        &self,
        http2: &Http2Connection,
        write: &Write<'_>,
        secret: &ClientSecret,
    ) -> Result<(), BoxError> {
        let _asking = http2.asking.lock().await;
        if !write.needs_position(&http2.id_support.lock()) {
            return Ok(());
        }

        let mut request = self.request(Method::Probe, &None, secret);
        request.headers_mut().insert(&WRITE_HEADER, QUESTION);
        let message = pb::RangeRequest {
            key: vec![0].into(),
            count_only: true,
            serializable: true,
            ..Default::default()
        };
        let (_permit, response) = http2.send(request, framed(&message)).await?;
        let response = response.await?;
        http2.id_support.lock().update(response.headers());

        // An unread response would reset its stream, and count as cancelled.
        let _ = receive::<pb::RangeResponse>(response).await;
        Ok(())
    }

    /// Returns the HTTP/2 head of a call, with the token and the parent span if there are any.
    fn request(&self, method: Method, token: &UsedToken, secret: &ClientSecret) -> http::Request<()> {
        let mut request = http::Request::new(());
        *request.method_mut() = http::Method::POST;

        let mut uri = http::uri::Parts::default();
        uri.scheme = Some(self.scheme.clone());
        uri.authority = Some(self.authority.clone());
        uri.path_and_query = Some(method.path());
        *request.uri_mut() = Uri::from_parts(uri).expect("it has all parts");

        *request.headers_mut() = self.headers.clone();
        secret.add_to(request.headers_mut());
        if method == Method::Probe {
            request.headers_mut().insert(PROBE_HEADER, HeaderValue::from_static("true"));
        }
        if let Some(token) = token
            && let Ok(value) = HeaderValue::from_bytes(token.as_encoded_bytes())
        {
            request.headers_mut().insert(super::token::header_of(token), value);
        }
        if let Some(parent) = TraceParent::current()
            && let Ok(value) = HeaderValue::from_str(parent.as_str())
        {
            request.headers_mut().insert(trace::HEADER, value);
        }
        request
    }

    /// Returns the connection, and whether the caller had to wait for it.
    async fn connection(&self) -> Result<(Arc<Http2Connection>, bool), Arc<ConnectError>> {
        let dialing = {
            let mut latest = self.latest.lock();
            match &*latest {
                Some(dialing) => match dialing.peek() {
                    Some(Ok(http2)) if !http2.is_over.load(Ordering::Acquire) => {
                        return Ok((http2.clone(), false));
                    }
                    // The attempt has failed, or its connection has ended.
                    Some(_) => latest.insert(self.connect()).clone(),
                    None => dialing.clone(),
                },
                None => latest.insert(self.connect()).clone(),
            }
        };
        Ok((dialing.await?, true))
    }

    /// Starts a connection attempt, and returns its result as a future that several calls can share.
    fn connect(&self) -> Dialing {
        let dialing = (self.dial)();
        // Connect on a separate task, because the call that triggered the connection may be cancelled.
        let task = self.runtime.spawn(async move {
            let socket = dialing.await?;
            let (mut requests, mut connection) = h2::client::Builder::new()
                .enable_push(false)
                .initial_max_send_streams(0)
                .initial_window_size(WINDOW_BYTES)
                .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
                .max_concurrent_reset_streams(GIVEN_UP_MAX)
                .reset_stream_duration(GIVEN_UP_FOR)
                .max_local_error_reset_streams(None)
                .handshake(socket)
                .await?;
            let settings =
                tokio::time::timeout(SETTINGS_TIMEOUT, until_settings(&mut requests, &mut connection));
            settings.await.map_err(|_| "no HTTP/2 greeting in time")??;

            let http2 = Arc::new(Http2Connection::new(requests));
            tokio::spawn(keep(connection, Arc::downgrade(&http2)));
            Ok(http2)
        });

        let outcome = async move {
            let outcome = task.await.unwrap_or_else(|error| Err(BoxError::from(error)));
            outcome.map_err(|error| Arc::new(ConnectError(error)))
        };
        outcome.boxed().shared()
    }
}

/// Runs a new connection until the member accepts calls.
///
/// The kernel also accepts connections for a paused member. A write that waits here is certainly not applied, so it can
/// go to another member.
async fn until_settings(
    requests: &mut SendRequest<Bytes>,
    connection: &mut Connection<Box<dyn Socket>, Bytes>,
) -> Result<(), BoxError> {
    poll_fn(|cx| {
        let has_ended = connection.poll_unpin(cx)?.is_ready();
        // This reports a close or a GOAWAY at once, while the connection may still wait to flush.
        ready!(requests.poll_ready(cx))?;
        if has_ended {
            return Poll::Ready(Err(ClosedEarly.into()));
        }
        if requests.current_max_send_streams() > 0 { Poll::Ready(Ok(())) } else { Poll::Pending }
    })
    .await
}

/// Returns the function that opens connections with this connector.
fn dial<C, S>(connector: C, url: Uri, timeout: Duration) -> Dial
where
    C: Service<Uri, Response = TokioIo<S>, Error: Into<BoxError>, Future: Send>,
    C: Clone + Send + Sync + 'static,
    S: Socket,
{
    Box::new(move || {
        let mut connector = connector.clone();
        let url = url.clone();
        Box::pin(async move {
            let connecting = async {
                poll_fn(|cx| connector.poll_ready(cx)).await.map_err(Into::into)?;
                let socket = connector.call(url).await.map_err(Into::into)?;
                Ok(Box::new(Batching::new(socket.into_inner())) as Box<dyn Socket>)
            };
            let late = || format!("no connection in time connect_timeout={timeout:?}").into();
            tokio::time::timeout(timeout, connecting).await.unwrap_or_else(|_| Err(late()))
        })
    })
}

/// Runs a connection until it ends or the member no longer answers pings. Open calls end with it.
async fn keep(mut connection: Connection<Box<dyn Socket>, Bytes>, http2: Weak<Http2Connection>) {
    let pings = connection.ping_pong().expect("taken only once");
    tokio::select! {
        biased;
        outcome = &mut connection => tracing::debug!(?outcome, "connection ended"),
        () = silence(pings, &http2) => tracing::debug!("member no longer answers pings"),
    }

    if let Some(http2) = http2.upgrade() {
        http2.end();
    }
}

/// Returns when a ping times out. Pings only if a call is open or was sent since the last ping, because servers may
/// close a connection that is pinged while idle.
async fn silence(mut pings: h2::PingPong, http2: &Weak<Http2Connection>) {
    loop {
        tokio::time::sleep(PING_INTERVAL).await;
        let is_used = http2.upgrade().is_some_and(|http2| http2.is_used.swap(false, Ordering::Relaxed));
        // The channel holds one reference, and each open call another.
        if !is_used && http2.strong_count() <= 1 {
            continue;
        }

        match tokio::time::timeout(PING_TIMEOUT, pings.ping(Ping::opaque())).await {
            Ok(Ok(_)) => {}
            // The connection has ended. Let the connection future report why.
            Ok(Err(_)) => std::future::pending().await,
            Err(_) => return,
        }
    }
}

/// Returns the status of an error that occurred in this process.
fn failed(cause: Arc<impl StdError + Send + Sync + 'static>) -> Status {
    let mut status = Status::unavailable("transport error");
    status.set_source(cause);
    status
}

/// Returns the status of a call whose stream or connection has failed after it was sent.
fn lost(error: h2::Error) -> Status {
    failed(Arc::new(error))
}

/// Builds the status for a response that violates the gRPC protocol. The request may or may not have been applied.
fn malformed(what: String) -> Status {
    failed(Arc::new(std::io::Error::new(std::io::ErrorKind::InvalidData, what)))
}

/// Returns the result of the call if the headers contain a gRPC status.
fn outcome(mut headers: HeaderMap) -> Option<Result<(), Status>> {
    match headers.get("grpc-status")?.as_bytes() {
        b"0" => Some(Ok(())),
        _ => {
            // Remove the status details: they are not needed, and tonic panics if they are not valid Base64.
            headers.remove("grpc-status-details-bin");
            Status::from_header_map(&headers).map(Err)
        }
    }
}

/// Maps an HTTP status to a gRPC status, as the gRPC spec requires for responses without `grpc-status`.
fn from_http_status(status: StatusCode) -> Status {
    let code = match status {
        StatusCode::BAD_REQUEST => Code::Internal,
        StatusCode::UNAUTHORIZED => Code::Unauthenticated,
        StatusCode::FORBIDDEN => Code::PermissionDenied,
        StatusCode::NOT_FOUND => Code::Unimplemented,
        StatusCode::TOO_MANY_REQUESTS
        | StatusCode::BAD_GATEWAY
        | StatusCode::SERVICE_UNAVAILABLE
        | StatusCode::GATEWAY_TIMEOUT => Code::Unavailable,
        _ => Code::Unknown,
    };
    Status::new(code, format!("response is not gRPC http_status={}", status.as_u16()))
}

/// Reads a response: its headers, its one message and the gRPC status in its trailers.
async fn receive<R: Message + Default>(response: http::Response<RecvStream>) -> Result<R, Status> {
    let (head, mut body) = response.into_parts();
    // A call that fails at once has its status in the headers, and no body.
    match outcome(head.headers) {
        Some(Err(status)) => return Err(status),
        None if head.status != StatusCode::OK => return Err(from_http_status(head.status)),
        _ => {}
    }

    let message = message(&mut body).await?;
    let trailers = poll_fn(|cx| body.poll_trailers(cx)).await.map_err(lost)?;
    match trailers.and_then(outcome) {
        Some(Ok(())) => {}
        Some(Err(status)) => return Err(status),
        None => return Err(malformed("response has no gRPC status".to_owned())),
    }

    let message = message.ok_or_else(|| malformed("response has no message".to_owned()))?;
    R::decode(message).map_err(|error| malformed(format!("response cannot be decoded: {error}")))
}

/// Returns the next piece of a body that is not empty; `None` at the end of the body.
async fn next_piece(body: &mut RecvStream) -> Result<Option<Bytes>, Status> {
    while let Some(piece) = poll_fn(|cx| body.poll_data(cx)).await {
        let piece = piece.map_err(lost)?;
        // Fails only if the stream has ended, which makes flow control irrelevant.
        let _ = body.flow_control().release_capacity(piece.len());
        if !piece.is_empty() {
            return Ok(Some(piece));
        }
    }
    Ok(None)
}

/// Receives the whole body of a response, without copying it if it arrives in one piece.
async fn whole_body(body: &mut RecvStream) -> Result<Bytes, Status> {
    let Some(first) = next_piece(body).await? else { return Ok(Bytes::new()) };
    // The first piece announces the length, so a response beyond the task's limit fails before it is received.
    if let Some(prefix) = Prefix::parse(&first) {
        super::read_limit::count_read(prefix.length)?;
    }
    let Some(second) = next_piece(body).await? else { return Ok(first) };

    // Memory is allocated for received bytes only, not for the announced length.
    let mut joined = BytesMut::new();
    for piece in [first, second] {
        joined.extend_from_slice(&piece);
    }
    while let Some(piece) = next_piece(body).await? {
        joined.extend_from_slice(&piece);
    }
    Ok(joined.freeze())
}

/// Returns the single message of a response; `None` if the body is empty.
async fn message(body: &mut RecvStream) -> Result<Option<Bytes>, Status> {
    let whole = whole_body(body).await?;

    let Some(Prefix { flag, length }) = Prefix::parse(&whole) else {
        return if whole.is_empty() { Ok(None) } else { Err(malformed("response is truncated".to_owned())) };
    };

    let bytes = whole.len() - PREFIX_BYTES;
    if flag != UNCOMPRESSED || length != bytes {
        let text =
            format!("response is not a single message compressed={flag} announced={length} bytes={bytes}");
        return Err(malformed(text));
    }
    Ok(Some(whole.slice(PREFIX_BYTES..)))
}

#[cfg(test)]
mod tests;
