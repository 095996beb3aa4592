//! Request bodies. Decompresses gzip-compressed gRPC messages (gRPC over HTTP/2, "Message-Encoding"), so
//! that services receive plain ones.

use std::io::Read as _;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use flate2::read::GzDecoder;
use folkmoot_proto::framing::{self, COMPRESSED, Prefix, UNCOMPRESSED};
use http::{HeaderName, Request};
use hyper::body::{Body, Frame, Incoming};
use prost::Message;
use tokio::time::Sleep;
use tonic::Status;
use tower::BoxError;

use crate::counters::RuntimeMetrics;
use crate::gateway::JsonRequest;
use crate::limits::{
    Charge, Client, Decoding, HEAVY_BYTES, Limit, RequestContext, SMALL_BYTES, StageTimer, current_usage,
    limited_for, too_large,
};
use crate::wire::{Messages, Method, PREFIX_BYTES, Received, undecodable};

const GRPC_ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");

/// A message that grows by more than this factor is decompressed in its turn, however small it is.
const INFLATION_MAX: usize = 8;

/// The part of a body that has been read.
struct Progress {
    frames: usize,
    bytes: usize,
    /// Bytes of the current message that are in memory.
    message_bytes: usize,
}

/// A request body as the services see it. The size of its largest message is charged to the connection's memory usage.
pub struct RequestBody {
    source: Source,
    charge: Charge,
    /// Bytes of memory that one byte of a message can take once it is decoded.
    growth: usize,
    /// How long the client is allowed to stall mid-body; `None` for a streaming request, which has no limit.
    idle_timeout: Option<Duration>,
    /// Timer that fires when the current stall exceeds `idle_timeout`.
    idle_until: Option<Pin<Box<Sleep>>>,
}

enum Source {
    /// Passed on unchanged.
    Plain(CountedRequest<Incoming>),
    /// Body of a call whose messages may be compressed.
    Gzip(Box<Unpacked<CountedRequest<Incoming>>>),
    /// Body of a gateway call.
    Json(Box<JsonRequest>),
}

impl RequestBody {
    /// Wraps a request body and counts its messages in `metrics`. Each message must fit in `limit` bytes, both before
    /// and after decompression.
    pub fn of(
        request: Request<Incoming>,
        method: Option<Method>,
        limit: usize,
        idle_timeout: Duration,
        metrics: &Arc<RuntimeMetrics>,
    ) -> Request<Self> {
        let (mut head, body) = request.into_parts();
        let body = CountedRequest::new(body, metrics, method);
        let is_stream = method.is_some_and(Method::client_streams);
        let idle_timeout = if is_stream { None } else { Some(idle_timeout) };

        let source = match head.headers.get(&GRPC_ENCODING) {
            Some(encoding) if encoding == "gzip" => {
                head.headers.remove(&GRPC_ENCODING);
                Source::Gzip(Box::new(Unpacked::new(body, limit)))
            }
            _ => Source::Plain(body),
        };
        Request::from_parts(head, Self::new(source, method, idle_timeout))
    }

    /// Wraps the body of a gateway call.
    pub fn of_json(body: JsonRequest, method: Method, idle_timeout: Duration) -> Self {
        let idle_timeout = if body.is_stream() { None } else { Some(idle_timeout) };
        Self::new(Source::Json(Box::new(body)), Some(method), idle_timeout)
    }

    /// Returns whether the call came through the gateway. Client certificates do not authenticate such a call.
    pub fn is_from_gateway(&self) -> bool {
        matches!(self.source, Source::Json(_))
    }

    fn new(source: Source, method: Option<Method>, idle_timeout: Option<Duration>) -> Self {
        let growth = method.map_or(1, growth_of);
        Self { source, charge: current_usage().charge(0), growth, idle_timeout, idle_until: None }
    }

    fn progress(&self) -> Progress {
        match &self.source {
            Source::Plain(body) => body.progress(),
            Source::Gzip(body) => body.body.progress(),
            Source::Json(body) => {
                let (frames, bytes, message_bytes) = body.progress();
                Progress { frames, bytes, message_bytes }
            }
        }
    }

    /// Returns an error when the client has paused for too long.
    fn poll_timeout(&mut self, cx: &mut Context<'_>) -> Poll<Status> {
        let Some(timeout) = self.idle_timeout else { return Poll::Pending };
        let timer = self.idle_until.get_or_insert_with(|| Box::pin(tokio::time::sleep(timeout)));
        ready!(timer.as_mut().poll(cx));

        limited_for(Limit::SlowBodies, self.charge.usage().peer);
        Poll::Ready(Status::deadline_exceeded(format!(
            "folkmoot: request is incomplete, send it without a pause: request-idle-timeout={timeout:?}"
        )))
    }
}

/// Returns the bytes of memory that one byte of a request can take once it is decoded.
fn growth_of(method: Method) -> usize {
    match method {
        // An empty URL takes two bytes on the wire, and a whole `String` once decoded. tonic keeps the decoded list
        // until the body ends.
        Method::MemberAdd | Method::MemberUpdate => 1 + size_of::<String>() / 2,
        // These copy their name into keys, ranges and a transaction.
        Method::Lock => 12,
        Method::Campaign | Method::Proclaim | Method::Resign | Method::Observe | Method::Leader => 6,
        _ => 1,
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        // Move the memory charge to the call, because the decoded message outlives the body, for example while the call
        // waits for a lock.
        if self.charge.bytes() > 0 {
            RequestContext::with(|call| call.charge = Some(call.usage().charge(self.charge.bytes())));
        }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let before = self.progress();
        let frame = match &mut self.source {
            Source::Plain(body) => Pin::new(body).poll_frame(cx),
            Source::Gzip(body) => Pin::new(&mut **body).poll_frame(cx),
            Source::Json(body) => Pin::new(&mut **body).poll_frame(cx),
        };

        let after = self.progress();
        if after.bytes > before.bytes {
            self.charge.usage().body_read(after.frames - before.frames, after.bytes - before.bytes);
            self.idle_until = None;
        }

        // Charge the memory that the current message will take once it is decoded, `growth` times its size.
        let frame_bytes = match &frame {
            Poll::Ready(Some(Ok(frame))) => frame.data_ref().map_or(0, Bytes::len),
            _ => 0,
        };
        let decoded_bytes = after.message_bytes.max(frame_bytes) * self.growth;
        if decoded_bytes >= SMALL_BYTES {
            self.charge.raise_to(decoded_bytes);
        }

        if frame.is_pending() {
            return self.poll_timeout(cx).map(|status| Some(Err(status.into())));
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        match &self.source {
            Source::Plain(body) => body.is_end_stream(),
            Source::Gzip(body) => {
                body.buffer.is_empty() && body.decoding.is_idle() && body.body.is_end_stream()
            }
            Source::Json(body) => body.is_end_stream(),
        }
    }
}

/// A body that counts its messages, unless the method is unknown. The end of a large message waits for its turn, because
/// a client can complete hundreds of them with one packet.
struct CountedRequest<B> {
    body: B,
    metrics: Arc<RuntimeMetrics>,
    method: Option<Method>,
    messages: Messages,
    read_frames: usize,
    read_bytes: usize,
    decoding: Decoding,
}

impl<B> CountedRequest<B> {
    fn new(body: B, metrics: &Arc<RuntimeMetrics>, method: Option<Method>) -> Self {
        // Only a stream is read outside its call.
        let is_stream = method.is_some_and(Method::client_streams);
        let decoding = Decoding::new(if is_stream { Client::current() } else { None });
        Self {
            body,
            metrics: Arc::clone(metrics),
            method,
            messages: Messages::default(),
            read_frames: 0,
            read_bytes: 0,
            decoding,
        }
    }

    fn progress(&self) -> Progress {
        Progress {
            frames: self.read_frames,
            bytes: self.read_bytes,
            message_bytes: self.messages.arrived_bytes(),
        }
    }
}

impl<B: Body<Data = Bytes, Error: Into<BoxError>> + Unpin> Body for CountedRequest<B> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        // Data that was held back below comes first, once it has its turn in the queue of heavy messages.
        if let Some(data) = ready!(self.decoding.poll(cx)) {
            return Poll::Ready(Some(Ok(Frame::data(data?))));
        }

        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if matches!(frame, Some(Err(_))) {
            RequestContext::with(|call| call.is_abandoned = true);
        }
        if let Some(Ok(frame)) = &frame
            && let Some(method) = self.method
            && let Some(data) = frame.data_ref()
        {
            let completed_bytes = self.messages.completed_by(data.len());
            let (count, bytes) = self.messages.read(data);

            self.read_frames += 1;
            self.read_bytes += data.len();
            self.metrics.calls.methods[method as usize].received.add(count);
            self.metrics.calls.received_bytes.add(bytes);

            // Hold back the end of a large message, because the service parses the message as soon as it is whole.
            if completed_bytes >= HEAVY_BYTES {
                let data = data.clone();
                self.decoding.start(completed_bytes, || Ok(data));
                return self.poll_frame(cx);
            }
        }
        Poll::Ready(frame).map_err(Into::into)
    }

    fn is_end_stream(&self) -> bool {
        self.decoding.is_idle() && self.body.is_end_stream()
    }
}

/// A body that yields whole, decompressed messages.
pub struct Unpacked<B> {
    body: B,
    limit: usize,
    /// Start of the next message.
    buffer: BytesMut,
    decoding: Decoding,
}

impl<B> Unpacked<B> {
    fn new(body: B, limit: usize) -> Self {
        Self { body, limit, buffer: BytesMut::new(), decoding: Decoding::new(Client::current()) }
    }

    /// Returns the next message, decompressed. Returns `None` if it is incomplete, or so expensive that it was queued
    /// in `decoding`.
    fn next_message(&mut self) -> Result<Option<Bytes>, Status> {
        let Some(Prefix { flag, length }) = Prefix::parse(&self.buffer) else { return Ok(None) };
        if length > self.limit {
            return Err(too_large(length, self.limit));
        }
        if self.buffer.len() < PREFIX_BYTES + length {
            return Ok(None);
        }

        let framed = self.buffer.split_to(PREFIX_BYTES + length).freeze();
        // The decoder will reject an invalid flag.
        if flag != COMPRESSED {
            return Ok(Some(framed));
        }

        // gzip ends with the size of its content (RFC 1952, section 2.3.1).
        let declared = framed.last_chunk().map_or(0, |size| u32::from_le_bytes(*size) as usize);
        let bytes = declared.min(self.limit);
        let limit = self.limit;
        let work = move || unpack(&framed[PREFIX_BYTES..], bytes, limit);

        let is_light = bytes < HEAVY_BYTES && bytes < length * INFLATION_MAX;
        if is_light {
            return work().map(Some);
        }
        self.decoding.start(bytes, work);
        Ok(None)
    }
}

impl<B: Body<Data = Bytes, Error: Into<BoxError>> + Unpin> Body for Unpacked<B> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        loop {
            if self.decoding.is_idle()
                && let Some(message) = self.next_message()?
            {
                return Poll::Ready(Some(Ok(Frame::data(message))));
            }
            if let Some(message) = ready!(self.decoding.poll(cx)) {
                return Poll::Ready(Some(Ok(Frame::data(message?))));
            }

            match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => self.buffer.extend_from_slice(data.chunk()),
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                Some(Err(error)) => return Poll::Ready(Some(Err(error.into()))),
                // At the end of the body, pass on any partial message, so that the decoder rejects it.
                None if self.buffer.is_empty() => return Poll::Ready(None),
                None => return Poll::Ready(Some(Ok(Frame::data(self.buffer.split().freeze())))),
            }
        }
    }
}

/// Decompresses a message and adds its gRPC prefix. Fails if it is larger than `declared` or `limit` bytes.
fn unpack(compressed: &[u8], declared: usize, limit: usize) -> Result<Bytes, Status> {
    let mut message = vec![0; PREFIX_BYTES];
    // One byte more than declared is enough to detect a wrong size.
    let mut rest = GzDecoder::new(compressed).take(declared as u64 + 1);
    let length = rest.read_to_end(&mut message).map_err(|error| {
        Status::internal(format!("grpc: failed to decompress the received message: {error}"))
    })?;

    if length > limit {
        return Err(Status::resource_exhausted(format!(
            "grpc: received message after decompression larger than max {limit}"
        )));
    }
    if length > declared {
        return Err(Status::internal("grpc: failed to decompress the received message: wrong size"));
    }

    message[..PREFIX_BYTES].copy_from_slice(&framing::prefix(length));
    Ok(message.into())
}

/// Decodes the message of the running call.
pub fn decode<M: Message + Default>(encoded: Bytes) -> Result<Received<M>, Status> {
    RequestContext::with(|call| call.request = encoded.clone());
    let message = M::decode(encoded.clone()).map_err(|error| undecodable(&error.to_string()))?;
    Ok(Received { message, encoded })
}

/// Initial buffer size for a message that spans several frames. The buffer grows as frames arrive.
const FIRST_BUFFER_BYTES: usize = 64 * 1024;

/// Reads the message of a unary call. A message that fits into one HTTP/2 frame is not copied.
///
/// # Errors
/// Returns the same statuses as grpc-go for a malformed or oversized request.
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

    let Prefix { flag, length } = Prefix::parse(&first).ok_or_else(cut_short)?;
    match flag {
        UNCOMPRESSED => {}
        COMPRESSED => {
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
        let poll = |cx: &mut Context<'_>| {
            let frame = Pin::new(&mut *body).poll_frame(cx);
            if frame.is_pending() {
                timer.get_or_insert_with(|| StageTimer::start(|stages| &mut stages.receive));
            }
            frame
        };
        let Some(frame) = std::future::poll_fn(poll).await else { return Ok(None) };

        let frame = frame.map_err(|error| match error.downcast::<Status>() {
            Ok(status) => *status,
            Err(error) => Status::cancelled(error.to_string()),
        })?;
        if let Ok(data) = frame.into_data()
            && !data.is_empty()
        {
            return Ok(Some(data));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::io::Write as _;

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    struct Frames(VecDeque<Bytes>);

    impl Body for Frames {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            Poll::Ready(self.0.pop_front().map(|data| Ok(Frame::data(data))))
        }
    }

    fn framed(flag: u8, message: &[u8]) -> Vec<u8> {
        let mut framed = vec![flag];
        framed.extend(u32::try_from(message.len()).unwrap().to_be_bytes());
        framed.extend_from_slice(message);
        framed
    }

    fn compressed(message: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(message).unwrap();
        framed(1, &encoder.finish().unwrap())
    }

    async fn read(bytes: &[u8], frame_bytes: usize, limit: usize) -> Result<Vec<u8>, String> {
        let body = Frames(bytes.chunks(frame_bytes).map(Bytes::copy_from_slice).collect());
        let mut unpacked = Unpacked::new(body, limit);
        let mut all = Vec::new();
        while let Some(frame) = std::future::poll_fn(|cx| Pin::new(&mut unpacked).poll_frame(cx)).await {
            let frame = frame.map_err(|error| error.downcast::<Status>().unwrap().message().to_owned())?;
            all.extend_from_slice(&frame.into_data().unwrap());
        }
        Ok(all)
    }

    #[tokio::test]
    async fn messages_are_decompressed_however_they_are_split_into_frames() {
        let long = vec![b'x'; 5000];
        let sent = [compressed(&long), framed(0, b"plain"), compressed(b""), framed(0, b"cut")].concat();
        let wanted = [framed(0, &long), framed(0, b"plain"), framed(0, b""), framed(0, b"cut")].concat();
        for frame_bytes in [1, 3, 7, 10_000] {
            assert_eq!(read(&sent, frame_bytes, 5000).await.as_ref(), Ok(&wanted));
            let short = read(&sent[..sent.len() - 1], frame_bytes, 5000).await;
            assert_eq!(short.as_deref(), Ok(&wanted[..wanted.len() - 1]));
        }
    }

    #[tokio::test]
    async fn the_limit_applies_to_decompressed_bytes_and_corruption_is_an_error() {
        let bomb = compressed(&vec![0; 100_000]);
        assert!(bomb.len() < 1000);
        let refused = read(&bomb, 100, 99_999).await.unwrap_err();
        assert_eq!(refused, "grpc: received message after decompression larger than max 99999");
        let understated = [&bomb[..bomb.len() - 4], &[9, 0, 0, 0]].concat();
        assert!(read(&understated, 100, 100_000).await.unwrap_err().ends_with("wrong size"));
        let damaged = read(&framed(1, b"no gzip"), 100, 1000).await.unwrap_err();
        assert!(damaged.starts_with("grpc: failed to decompress"), "{damaged}");
    }

    #[tokio::test]
    async fn messages_of_requests_are_counted() {
        let metrics = Arc::new(RuntimeMetrics::new(false));
        let frames = Frames([Bytes::from_static(&[0, 0, 0, 0, 1, 5, 0, 0, 0, 0, 0])].into());
        let mut body = CountedRequest::new(frames, &metrics, Some(Method::Watch));
        while std::future::poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await.is_some() {}
        let method = &metrics.calls.methods[Method::Watch as usize];
        assert_eq!((method.received.get(), metrics.calls.received_bytes.get()), (2, 1));
    }
}
