//! A minimal HTTP/2 client for unary calls of a single gRPC method.
//!
//! The load generator shares the machine with the server, and a general HTTP/2 client needs as much CPU time per call
//! as the server: the benchmark would largely measure the client. Supporting only unary calls to one method allows
//! these shortcuts:
//!
//! - All requests of a connection have the same headers. They are sent once; later requests refer to them with
//!   one byte each, through HPACK's dynamic table (RFC 7541, 6.1).
//! - One write carries all queued requests, and one read returns all responses that have arrived.
//! - A response is used in place, in the read buffer.
//!
//! [`UnaryChannel::call`] appends a request to the output and wakes the [`Pump`], the connection's I/O task. The pump
//! writes the output, reads frames (RFC 9113), assigns them to their calls and wakes the completed ones. Streaming
//! calls and server push are not supported.

mod format;
mod pump;

use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use bytes::{Buf, BufMut, Bytes, BytesMut};

use self::format::{
    DATA, END_HEADERS, END_STREAM, FRAME_MAX, HEADERS, WINDOW_AT_FIRST, WINDOW_MAX, blocks, head, preface,
};
use self::pump::Pump;
use super::{Access, CallError, FRAME_HEADER_BYTES, message_bytes};

/// A connection for calls of one method; clones share it. It closes when the last clone is dropped.
#[derive(Debug, Clone)]
pub struct UnaryChannel {
    shared: Arc<Shared>,
    /// Closes the connection when the last clone is dropped.
    _held: Arc<CloseOnDrop>,
}

#[derive(Debug)]
struct CloseOnDrop(Arc<Shared>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.lock().fail("connection is not used any more");
    }
}

#[derive(Debug)]
struct Shared(Mutex<State>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug)]
struct State {
    /// Bytes to write to the socket.
    out: BytesMut,
    calls: HashMap<u32, CallState>,
    /// Requests that are not completely sent because a flow-control window is exhausted, in stream order.
    unsent: VecDeque<Unsent>,
    next_stream: u32,
    /// Header block of the first request; the server adds its fields to the dynamic table.
    first_block: Option<Vec<u8>>,
    /// Header block of all later requests.
    later_block: Vec<u8>,
    /// Flow-control window of the connection: bytes that may still be sent.
    window: i64,
    /// Initial flow-control window of a new stream.
    stream_window: i64,
    frame_max: usize,
    pump: Option<Waker>,
    /// Reason why the connection can no longer be used.
    broken: Option<String>,
}

#[derive(Debug, Default)]
struct CallState {
    waker: Option<Waker>,
    response: ResponseBody,
    /// Set when the call has ended.
    outcome: Option<Result<(), CallError>>,
}

/// Body of a response: used in place if it is a single DATA frame, otherwise copied.
#[derive(Debug, Default)]
enum ResponseBody {
    #[default]
    Empty,
    Whole(Bytes),
    Joined(BytesMut),
}

#[derive(Debug)]
struct Unsent {
    stream: u32,
    body: Bytes,
    window: i64,
}

impl UnaryChannel {
    /// Connects to `host:port` for calls of the method with this path.
    pub async fn connect(endpoint: &str, path: &str, access: &Access) -> Result<Self, CallError> {
        let socket = access.connect(endpoint).await?;
        let (first_block, later_block) = blocks(path, endpoint, access);
        let state = State {
            out: preface(),
            calls: HashMap::new(),
            unsent: VecDeque::new(),
            next_stream: 1,
            first_block: Some(first_block),
            later_block,
            window: WINDOW_AT_FIRST,
            stream_window: WINDOW_AT_FIRST,
            frame_max: FRAME_MAX,
            pump: None,
            broken: None,
        };
        let shared = Arc::new(Shared(Mutex::new(state)));
        tokio::spawn(Pump::new(socket, Arc::clone(&shared)).run());
        Ok(Self { _held: Arc::new(CloseOnDrop(Arc::clone(&shared))), shared })
    }

    /// Sends one framed message and returns the response message, without its frame header. Dropping the future
    /// abandons the call.
    pub async fn call(&self, framed: Bytes) -> Result<Bytes, CallError> {
        let stream = self.shared.lock().open(framed)?;
        let handle = CallHandle { shared: &self.shared, stream };
        let mut response = poll_fn(|context| handle.poll(context)).await?;
        if response.len() < FRAME_HEADER_BYTES || response.len() != message_bytes(&response) {
            return Err(CallError::InvalidResponse(format!(
                "response is not exactly one message body_bytes={}",
                response.len()
            )));
        }
        if response[0] != 0 {
            return Err(CallError::InvalidResponse("message is compressed".into()));
        }
        response.advance(FRAME_HEADER_BYTES);
        Ok(response)
    }
}

struct CallHandle<'a> {
    shared: &'a Shared,
    stream: u32,
}

impl CallHandle<'_> {
    fn poll(&self, context: &mut Context<'_>) -> Poll<Result<Bytes, CallError>> {
        let mut state = self.shared.lock();
        let call = state.calls.get_mut(&self.stream).expect("the call exists as long as its handle");
        match call.outcome.take() {
            Some(Ok(())) => Poll::Ready(Ok(match std::mem::take(&mut call.response) {
                ResponseBody::Empty => Bytes::new(),
                ResponseBody::Whole(bytes) => bytes,
                ResponseBody::Joined(bytes) => bytes.freeze(),
            })),
            Some(Err(error)) => Poll::Ready(Err(error)),
            None => {
                if !call.waker.as_ref().is_some_and(|waker| waker.will_wake(context.waker())) {
                    call.waker = Some(context.waker().clone());
                }
                Poll::Pending
            }
        }
    }
}

impl Drop for CallHandle<'_> {
    fn drop(&mut self) {
        self.shared.lock().calls.remove(&self.stream);
    }
}

impl State {
    fn open(&mut self, body: Bytes) -> Result<u32, CallError> {
        if let Some(reason) = &self.broken {
            return Err(CallError::Transport(reason.clone()));
        }
        let stream = self.next_stream;
        if stream > WINDOW_MAX {
            return Err(CallError::Transport("all streams of the connection are used up".into()));
        }
        self.next_stream += 2;
        let first_block = self.first_block.take();
        let block = first_block.as_ref().unwrap_or(&self.later_block);
        head(&mut self.out, block.len(), HEADERS, END_HEADERS, stream);
        self.out.put_slice(block);
        self.calls.insert(stream, CallState::default());
        self.unsent.push_back(Unsent { stream, body, window: self.stream_window });
        self.send();
        if let Some(pump) = self.pump.take() {
            pump.wake();
        }
        Ok(stream)
    }

    /// Moves as many bytes to the output as the windows allow. A stream whose own window is exhausted does not
    /// block the streams behind it.
    fn send(&mut self) {
        let mut at = 0;
        while at < self.unsent.len() && self.window > 0 {
            let unsent = &mut self.unsent[at];
            let window_bytes = self.window.min(unsent.window).max(0).unsigned_abs() as usize;
            let part = unsent.body.len().min(window_bytes).min(self.frame_max);
            if part == 0 && !unsent.body.is_empty() {
                at += 1;
                continue;
            }
            let bytes = unsent.body.split_to(part);
            unsent.window -= part as i64;
            self.window -= part as i64;
            let whole = unsent.body.is_empty();
            head(&mut self.out, part, DATA, if whole { END_STREAM } else { 0 }, unsent.stream);
            self.out.put_slice(&bytes);
            if whole {
                self.unsent.remove(at);
            }
        }
    }

    /// Ends a call with this outcome.
    fn end(&mut self, stream: u32, outcome: Result<(), CallError>) {
        // The entry is missing if the caller has dropped the call.
        let Some(call) = self.calls.get_mut(&stream) else { return };
        if call.outcome.is_none() {
            call.outcome = Some(outcome);
            if let Some(waker) = call.waker.take() {
                waker.wake();
            }
        }
    }

    /// Marks the connection as unusable and ends all calls with an error.
    fn fail(&mut self, reason: &str) {
        if self.broken.is_none() {
            self.broken = Some(reason.to_owned());
        }
        let streams: Vec<u32> = self.calls.keys().copied().collect();
        for stream in streams {
            self.end(stream, Err(CallError::Transport(reason.to_owned())));
        }
        if let Some(pump) = self.pump.take() {
            pump.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::Future;

    use super::super::frame;
    use super::super::test_server::{self, Behavior};
    use super::*;

    async fn connect(behavior: Behavior) -> UnaryChannel {
        UnaryChannel::connect(&test_server::start_with(behavior).await, "/a.B/C", &Access::default())
            .await
            .unwrap()
    }

    #[tokio::test]
    async fn concurrent_calls_get_their_own_responses() {
        let channel = connect(Behavior::Echo).await;
        for round in 0..20 {
            let calls = (0..50).map(|call| {
                let channel = channel.clone();
                let request = frame(&format!("{round} {call}"));
                tokio::spawn(async move { (request.clone(), channel.call(request).await) })
            });
            for call in calls.collect::<Vec<_>>() {
                let (request, response) = call.await.unwrap();
                assert_eq!(response.unwrap(), request.slice(FRAME_HEADER_BYTES..));
            }
        }
    }

    #[tokio::test]
    async fn a_message_larger_than_the_flow_control_window_round_trips() {
        let channel = connect(Behavior::Echo).await;
        let request = frame(&"x".repeat(3 << 20));
        let small = frame(&"y".to_owned());
        let (large_response, small_response) =
            tokio::join!(channel.call(request.clone()), channel.call(small.clone()));
        assert_eq!(large_response.unwrap(), request.slice(FRAME_HEADER_BYTES..));
        assert_eq!(small_response.unwrap(), small.slice(FRAME_HEADER_BYTES..));
    }

    #[tokio::test]
    async fn a_response_in_small_pieces_is_joined() {
        let request = frame(&"hello".to_owned());
        let response = connect(Behavior::OneByteFrames).await.call(request.clone()).await.unwrap();
        assert_eq!(response, request.slice(FRAME_HEADER_BYTES..));
    }

    #[tokio::test]
    async fn an_error_status_keeps_the_connection_open() {
        let channel = connect(Behavior::Reject).await;
        for _ in 0..2 {
            let error = channel.call(frame(&"hello".to_owned())).await.unwrap_err();
            assert_eq!(error.to_string(), "server returned an error: not today code=14");
        }
    }

    #[tokio::test]
    async fn a_broken_connection_fails_pending_and_later_calls() {
        let channel = connect(Behavior::CloseAfter(1)).await;
        channel.call(frame(&"one".to_owned())).await.unwrap();
        for text in ["two", "three"] {
            let error = channel.call(frame(&text.to_owned())).await.unwrap_err();
            assert!(error.is_transport(), "{error}");
        }
    }

    #[tokio::test]
    async fn a_cancelled_call_does_not_affect_other_calls() {
        let channel = connect(Behavior::Echo).await;
        for _ in 0..50 {
            let request = frame(&"given up".to_owned());
            let mut call = Box::pin(channel.call(request));
            let once =
                poll_fn(|context| std::task::Poll::Ready(call.as_mut().poll(context).is_ready())).await;
            assert!(!once);
            drop(call);
            let request = frame(&"hello".to_owned());
            assert_eq!(channel.call(request.clone()).await.unwrap(), request.slice(FRAME_HEADER_BYTES..));
        }
        assert!(channel.shared.lock().calls.is_empty());
    }

    #[tokio::test]
    async fn a_non_http2_server_is_a_transport_failure() {
        for words in ["HTTP/1.1 400 Bad Request\r\n\r\n", "\0\0\0\x09\x04\0\0\0\x01", ""] {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let endpoint = listener.local_addr().unwrap().to_string();
            tokio::spawn(async move {
                let (mut socket, _) = listener.accept().await.unwrap();
                tokio::io::AsyncWriteExt::write_all(&mut socket, words.as_bytes()).await.unwrap();
            });
            let channel = UnaryChannel::connect(&endpoint, "/a.B/C", &Access::default()).await.unwrap();
            let error = channel.call(frame(&"hello".to_owned())).await.unwrap_err();
            assert!(error.is_transport(), "{words:?}: {error}");
        }
    }
}
