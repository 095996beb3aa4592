//! Counts gRPC calls, their messages and their statuses.
//!
//! A [`CountedCall`] exists from the arrival of the request until its status is known, which for streams is at their
//! end. If it is dropped earlier, the call counts as cancelled, as in etcd.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;
use http::{HeaderMap, Response};
use hyper::body::{Body, Frame, SizeHint};
use tonic::Code;

use super::instruments::{Counter, Histogram};
use super::methods::{CODE_COUNT, CallType, METHOD_COUNT, METHODS, find};
use super::runtime::RuntimeMetrics;
use crate::http::PREFIX_BYTES;

/// Carries the gRPC status code: as a trailer, or as a header if the call fails at once.
const GRPC_STATUS: &str = "grpc-status";
/// Bounds of the buckets for the duration of calls, in nanoseconds, as in etcd.
const HANDLING_BOUNDS: &[u64] = &[
    5_000_000,
    10_000_000,
    25_000_000,
    50_000_000,
    100_000_000,
    250_000_000,
    500_000_000,
    1_000_000_000,
    2_500_000_000,
    5_000_000_000,
    10_000_000_000,
];

/// Counters of the calls of one runtime.
pub struct CallMetrics {
    /// Per-method counters, in the order of [`METHODS`].
    pub methods: [MethodMetrics; METHOD_COUNT],
    /// Bytes of received messages.
    pub received_bytes: Counter,
    /// Bytes of sent messages.
    pub sent_bytes: Counter,
    /// Per-method call durations, in the order of [`METHODS`]; only with `--metrics=extensive`.
    pub handling: Option<Box<[Histogram]>>,
}

/// Counters for one gRPC method.
#[derive(Default)]
pub struct MethodMetrics {
    /// Calls that began.
    pub started: Counter,
    /// Messages received.
    pub received: Counter,
    /// Messages sent.
    pub sent: Counter,
    /// Finished calls, indexed by status code.
    pub handled: [Counter; CODE_COUNT],
}

impl CallMetrics {
    /// Creates the counters, with durations if `extensive` is set.
    pub fn new(extensive: bool) -> Self {
        let histograms = || METHODS.iter().map(|_| Histogram::with_bounds(HANDLING_BOUNDS)).collect();
        Self {
            methods: std::array::from_fn(|_| MethodMetrics::default()),
            received_bytes: Counter::default(),
            sent_bytes: Counter::default(),
            handling: extensive.then(histograms),
        }
    }
}

/// A running call. Requests to paths that are not in [`METHODS`] are not counted.
pub struct CountedCall {
    metrics: Arc<RuntimeMetrics>,
    /// Index of the method in [`METHODS`]; `None` once the call has ended.
    method: Option<usize>,
    /// Start of the call, if its duration is recorded.
    start: Option<Instant>,
}

impl CountedCall {
    /// Counts the start of a call.
    pub fn begin(metrics: &Arc<RuntimeMetrics>, path: &str) -> Self {
        let method = find(path);
        if let Some(method) = method {
            metrics.calls.methods[method].started.increment();
        }
        let start = metrics.calls.handling.is_some().then(Instant::now);
        Self { metrics: Arc::clone(metrics), method, start }
    }

    /// Records that the call ended with `code`. Does nothing if it has already ended.
    pub fn end(&mut self, code: Code) {
        let Some(method) = self.method.take() else { return };
        self.metrics.calls.methods[method].handled[code as usize].increment();
        if let (Some(start), Some(handling)) = (self.start, &self.metrics.calls.handling) {
            handling[method].observe(start.elapsed());
        }
    }

    /// Wraps the response body, so that the call is recorded as ended when the body ends.
    pub fn respond<B: Body>(mut self, response: Response<B>) -> Response<CountedResponse<B>> {
        if response.body().is_end_stream() {
            self.end(code_of(response.headers()));
        }
        response.map(|body| CountedResponse { body, call: self, messages: Messages::default() })
    }
}

impl Drop for CountedCall {
    fn drop(&mut self) {
        self.end(Code::Cancelled);
    }
}

/// Returns the gRPC status of a call that failed before its first message, and otherwise `Ok`.
pub fn initial_code<B>(response: &Response<B>) -> Code {
    response.headers().get(GRPC_STATUS).map_or(Code::Ok, |status| Code::from_bytes(status.as_bytes()))
}

fn code_of(headers: &HeaderMap) -> Code {
    let status = match headers.len() {
        // Nearly all calls have the status as their only trailer. Take it directly, because a lookup by name would cost
        // more than all the other metrics work for the call.
        1 => headers.values().next(),
        _ => headers.get(GRPC_STATUS),
    };
    status.map_or(Code::Unknown, |status| Code::from_bytes(status.as_bytes()))
}

/// Body of a response. Counts its messages, and ends the call with its status.
pub struct CountedResponse<B> {
    body: B,
    call: CountedCall,
    messages: Messages,
}

impl<B: Body<Data = Bytes> + Unpin> Body for CountedResponse<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let this = &mut *self;
        let frame = ready!(Pin::new(&mut this.body).poll_frame(cx));
        match &frame {
            Some(Ok(frame)) => {
                if let (Some(data), Some(method)) = (frame.data_ref(), this.call.method) {
                    let (count, bytes) = this.messages.read(data);
                    let calls = &this.call.metrics.calls;
                    calls.methods[method].sent.add(count);
                    calls.sent_bytes.add(bytes);
                } else if let Some(trailers) = frame.trailers_ref() {
                    this.call.end(code_of(trailers));
                }
            }
            // The stream is reset, which clients report as `UNAVAILABLE`.
            Some(Err(_)) => this.call.end(Code::Unavailable),
            None => this.call.end(Code::Unknown),
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Body of a request. Counts its messages.
pub struct CountedRequest<B> {
    body: B,
    metrics: Arc<RuntimeMetrics>,
    method: Option<usize>,
    messages: Messages,
    read_bytes: usize,
}

impl<B> CountedRequest<B> {
    /// Wraps the body of a request to this path.
    pub fn new(body: B, metrics: &Arc<RuntimeMetrics>, path: &str) -> Self {
        Self {
            body,
            metrics: Arc::clone(metrics),
            method: find(path),
            messages: Messages::default(),
            read_bytes: 0,
        }
    }

    /// Returns the bytes read so far, and how many of them belong to the latest message.
    pub fn progress(&self) -> (usize, usize) {
        (self.read_bytes, self.messages.length - self.messages.missing)
    }

    /// Returns whether this is a bidirectional stream, on which the client can idle between messages indefinitely.
    pub fn is_stream(&self) -> bool {
        self.method.is_some_and(|method| METHODS[method].call_type == CallType::BidiStream)
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for CountedRequest<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let this = &mut *self;
        let frame = ready!(Pin::new(&mut this.body).poll_frame(cx));
        if let (Some(Ok(frame)), Some(method)) = (&frame, this.method)
            && let Some(data) = frame.data_ref()
        {
            let (count, bytes) = this.messages.read(data);
            this.read_bytes += data.len();
            this.metrics.calls.methods[method].received.add(count);
            this.metrics.calls.received_bytes.add(bytes);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Tracks gRPC message boundaries in a body. A frame can end anywhere in a message or in its length prefix.
#[derive(Default)]
struct Messages {
    /// The part of a length prefix received so far, if the prefix spans frames.
    prefix: [u8; PREFIX_BYTES],
    prefix_bytes: usize,
    /// Bytes of the current message that have yet to arrive.
    missing: usize,
    /// Size of the current message.
    length: usize,
}

impl Messages {
    /// Returns the number of messages that start in this frame, and the frame's size excluding length prefixes.
    fn read(&mut self, mut data: &[u8]) -> (u64, u64) {
        let (mut count, mut bytes) = (0, 0);
        while !data.is_empty() {
            if self.missing > 0 {
                let content = self.missing.min(data.len());
                self.missing -= content;
                bytes += content as u64;
                data = &data[content..];
                continue;
            }
            let part = (PREFIX_BYTES - self.prefix_bytes).min(data.len());
            self.prefix[self.prefix_bytes..self.prefix_bytes + part].copy_from_slice(&data[..part]);
            self.prefix_bytes += part;
            data = &data[part..];
            if self.prefix_bytes == PREFIX_BYTES {
                let [_, length @ ..] = self.prefix;
                self.length = u32::from_be_bytes(length) as usize;
                self.missing = self.length;
                self.prefix_bytes = 0;
                count += 1;
            }
        }
        (count, bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use http::HeaderValue;

    use super::super::methods::CODES;
    use super::*;

    struct Frames(VecDeque<Frame<Bytes>>);

    impl Body for Frames {
        type Data = Bytes;
        type Error = tonic::Status;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, tonic::Status>>> {
            Poll::Ready(self.0.pop_front().map(Ok))
        }

        fn is_end_stream(&self) -> bool {
            self.0.is_empty()
        }
    }

    fn status(code: &'static str) -> HeaderMap {
        HeaderMap::from_iter([(http::HeaderName::from_static(GRPC_STATUS), HeaderValue::from_static(code))])
    }

    async fn read_all(mut body: impl Body<Data = Bytes> + Unpin) {
        while std::future::poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await.is_some() {}
    }

    fn handled(metrics: &RuntimeMetrics, path: &str) -> Vec<(&'static str, u64)> {
        let counts = &metrics.calls.methods[find(path).expect("a call")].handled;
        let counts = CODES.iter().zip(counts).map(|(code, count)| (*code, count.get()));
        counts.filter(|(_, count)| *count > 0).collect()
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

    #[tokio::test]
    async fn a_call_ends_with_the_status_in_its_trailers() {
        let metrics = Arc::new(RuntimeMetrics::new(true, Arc::default()));
        let message = Bytes::from_static(&[0, 0, 0, 0, 2, 1, 1]);
        for (path, trailers) in
            [("/etcdserverpb.KV/Put", status("0")), ("/etcdserverpb.Watch/Watch", status("14"))]
        {
            let call = CountedCall::begin(&metrics, path);
            let frames = VecDeque::from([Frame::data(message.clone()), Frame::trailers(trailers)]);
            read_all(call.respond(Response::new(Frames(frames))).into_body()).await;
        }
        assert_eq!(handled(&metrics, "/etcdserverpb.KV/Put"), [("OK", 1)]);
        assert_eq!(handled(&metrics, "/etcdserverpb.Watch/Watch"), [("Unavailable", 1)]);
        assert_eq!(metrics.calls.sent_bytes.get(), 4);
        assert_eq!(metrics.calls.methods[0].sent.get(), 1);
        assert_eq!(metrics.calls.handling.as_ref().expect("extensive")[0].count(), 1);
    }

    #[test]
    fn a_failed_call_ends_with_the_status_in_its_headers() {
        let metrics = Arc::new(RuntimeMetrics::new(false, Arc::default()));
        let mut response = Response::new(Frames(VecDeque::new()));
        *response.headers_mut() = status("8");
        response
            .headers_mut()
            .insert(http::header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        drop(CountedCall::begin(&metrics, "/etcdserverpb.KV/Put").respond(response));
        assert_eq!(handled(&metrics, "/etcdserverpb.KV/Put"), [("ResourceExhausted", 1)]);
    }

    #[test]
    fn a_dropped_call_counts_as_cancelled() {
        let metrics = Arc::new(RuntimeMetrics::new(false, Arc::default()));
        drop(CountedCall::begin(&metrics, "/etcdserverpb.Watch/Watch"));
        let frames = VecDeque::from([Frame::trailers(status("0"))]);
        drop(
            CountedCall::begin(&metrics, "/etcdserverpb.Watch/Watch").respond(Response::new(Frames(frames))),
        );
        drop(CountedCall::begin(&metrics, "/health"));
        assert_eq!(handled(&metrics, "/etcdserverpb.Watch/Watch"), [("Canceled", 2)]);
        assert_eq!(
            metrics.calls.methods[find("/etcdserverpb.Watch/Watch").expect("a call")].started.get(),
            2
        );
    }

    #[tokio::test]
    async fn messages_of_requests_are_counted() {
        let metrics = Arc::new(RuntimeMetrics::new(false, Arc::default()));
        let frames = VecDeque::from([Frame::data(Bytes::from_static(&[0, 0, 0, 0, 1, 5, 0, 0, 0, 0, 0]))]);
        read_all(CountedRequest::new(Frames(frames), &metrics, "/etcdserverpb.Watch/Watch")).await;
        let method = &metrics.calls.methods[find("/etcdserverpb.Watch/Watch").expect("a call")];
        assert_eq!((method.received.get(), metrics.calls.received_bytes.get()), (2, 1));
    }
}
