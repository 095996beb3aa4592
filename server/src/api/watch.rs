//! The `Watch` service: one [`WatchStream`] for each call.
//!
//! Events are encoded once and shared by all watchers that receive them. Each response consists of a few per-watcher
//! fields, followed by the shared bytes of the `events` field.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{BufMut, Bytes, BytesMut};
use folkmoot_core::codec;
use folkmoot_core::error::Error;
use folkmoot_core::watch::{CreateRequest, EventSet, WatchFrame};
use folkmoot_proto::etcdserverpb as pb;
use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt as _};
use pb::watch_create_request::FilterType;
use pb::watch_request::RequestUnion;
use prost::Message as _;
use tonic::codec::{BufferSettings, Codec, EncodeBuf, Encoder};
use tonic::server::StreamingService;
use tonic::{Request, Response, Status, Streaming};

use super::response_stream::stream_status;
use super::watch_access::WatchAccess;
use super::watch_bookmark::Bookmarks;
use super::watch_limits::WatchPermits;
use crate::limits::{Charge, current_usage};
use crate::member::NodeHandle;
use crate::member::watch::WatchStream;
use crate::wire::status;

/// Field number of `WatchResponse.events`.
const EVENTS_FIELD: u32 = 11;
/// Initial buffer size. Small, because most streams are idle; the buffer grows as needed.
const BUFFER_BYTES: usize = 1024;
/// Bytes collected before they are passed to the transport.
const YIELD_BYTES: usize = 32 * 1024;
/// Maximum number of requests to read from one client before yielding to other tasks.
const REQUESTS_PER_POLL_MAX: usize = 64;

/// The `Watch` service.
#[derive(Clone)]
pub struct Watch {
    node: NodeHandle,
}

impl Watch {
    /// Creates the service on this member.
    pub fn new(node: NodeHandle) -> Self {
        Self { node }
    }
}

impl StreamingService<pb::WatchRequest> for Watch {
    type Response = Framed;
    type ResponseStream = Responses;
    type Future = BoxFuture<'static, Result<Response<Responses>, Status>>;

    fn call(&mut self, request: Request<Streaming<pb::WatchRequest>>) -> Self::Future {
        let node = self.node.clone();
        Box::pin(async move {
            let bookmarks = Bookmarks::of(&node, &request);
            if let Some(bookmarks) = &bookmarks {
                bookmarks.verify(&node).await?;
            }

            let access = WatchAccess::new(node.clone(), &request);
            Ok(Response::new(Responses {
                stream: node.watches().open(),
                access,
                permits: WatchPermits::new(),
                bookmarks,
                // The charge for memory starts empty, and grows with the largest response.
                buffer: current_usage().charge(0),
                node,
                requests: Some(request.into_inner()),
                ended: false,
            }))
        })
    }
}

/// A message from the watch hub, together with its response header. The hub distributes events to watch streams.
pub struct Framed {
    frame: WatchFrame,
    header: Option<pb::ResponseHeader>,
}

/// The response side of a watch stream. Requests are read only while this stream is polled, so a client that stops
/// reading responses cannot keep piling up requests.
pub struct Responses {
    stream: WatchStream,
    access: WatchAccess,
    permits: WatchPermits,
    bookmarks: Option<Bookmarks>,
    /// Memory of tonic's buffer, which can keep the size of the largest response until the stream ends.
    buffer: Charge,
    node: NodeHandle,
    requests: Option<Streaming<pb::WatchRequest>>,
    ended: bool,
}

impl Responses {
    /// Passes the client's requests to the hub. An error ends the stream.
    fn read_requests(&mut self, cx: &mut Context<'_>) -> Result<(), Status> {
        for _ in 0..REQUESTS_PER_POLL_MAX {
            if !self.stream.accepts_requests() || !self.permits.accepts_requests() {
                return Ok(());
            }
            // `None` after the client has closed its side.
            let Some(requests) = &mut self.requests else { return Ok(()) };
            match requests.poll_next_unpin(cx) {
                Poll::Pending => return Ok(()),
                // The client has closed its side but still receives events.
                Poll::Ready(None) => self.requests = None,
                Poll::Ready(Some(Err(failure))) => return Err(stream_status(failure)),
                Poll::Ready(Some(Ok(request))) => self.follow(request),
            }
        }

        // More requests may be ready. Let other tasks run, and then poll again.
        cx.waker().wake_by_ref();
        Ok(())
    }

    /// Passes one request of the client to the hub.
    fn follow(&mut self, request: pb::WatchRequest) {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(&create),
            Some(RequestUnion::CancelRequest(cancel)) => self.stream.cancel(cancel.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => self.stream.progress(),
            None => tracing::debug!("ignored an empty watch request"),
        }
    }

    /// Passes a create request to the hub. A request that lacks the permission or exceeds a limit is passed too, with
    /// the reason for its rejection.
    fn create(&mut self, create: &pb::WatchCreateRequest) {
        // Copy the keys, so that the watch does not pin the whole request buffer in memory.
        let key = Bytes::copy_from_slice(&create.key);
        let range_end = Bytes::copy_from_slice(&create.range_end);
        let denial = self.access.request(&key, &range_end);
        let rejection = self.permits.request(&self.node, key.len() + range_end.len(), denial);

        // Keep each known filter once, because a request can repeat its filters millions of times.
        let known_filters = [FilterType::Noput, FilterType::Nodelete].map(i32::from);
        let filters = known_filters.into_iter().filter(|filter| create.filters.contains(filter)).collect();
        let request = CreateRequest {
            key,
            range_end,
            start_revision: create.start_revision,
            watch_id: create.watch_id,
            prev_kv: create.prev_kv,
            progress_notify: create.progress_notify,
            fragment: create.fragment,
            filters,
        };
        self.stream.create(request, rejection);
    }

    /// Reads the client's requests, and returns the next response. Skips the events of watches whose permission was
    /// revoked.
    fn poll_response(&mut self, cx: &mut Context<'_>) -> Poll<Result<Framed, Status>> {
        self.read_requests(cx)?;
        loop {
            // Check the permissions after taking the frame, so that an earlier revocation applies to it. Check them
            // also without a frame, so that an idle watch is cancelled too.
            let frame = self.stream.poll_frame(cx);
            self.access.follow_changes(cx, &self.stream)?;
            let Some(frame) = ready!(frame) else { return Poll::Ready(Err(status(Error::Stopped))) };

            self.permits.follow(&frame);
            if let Some(mut frame) = self.access.pass(frame, &self.stream) {
                if let Some(bookmarks) = &mut self.bookmarks {
                    bookmarks.attach(&self.node, &mut frame);
                }
                self.node.metrics().events.add(frame.event_count() as u64);
                // tonic's buffer can keep the size of the largest response, so the connection is charged for that.
                self.buffer.raise_to(frame.size_bytes());
                let header = self.node.header(frame.revision);
                return Poll::Ready(Ok(Framed { frame, header }));
            }
        }
    }
}

impl Stream for Responses {
    type Item = Result<Framed, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.ended {
            return Poll::Ready(None);
        }
        let response = ready!(self.poll_response(cx));
        self.ended = response.is_err();
        Poll::Ready(Some(response))
    }
}

/// Codec for watch streams: decodes requests as usual, and encodes responses with their shared events.
#[derive(Clone, Copy, Default)]
pub struct WatchCodec;

impl Codec for WatchCodec {
    type Encode = Framed;
    type Decode = pb::WatchRequest;
    type Encoder = FrameEncoder;
    type Decoder = tonic_prost::ProstDecoder<pb::WatchRequest>;

    fn encoder(&mut self) -> Self::Encoder {
        FrameEncoder
    }

    fn decoder(&mut self) -> Self::Decoder {
        tonic_prost::ProstDecoder::new(BufferSettings::new(BUFFER_BYTES, YIELD_BYTES))
    }
}

/// Encoder of [`WatchCodec`].
pub struct FrameEncoder;

impl Encoder for FrameEncoder {
    type Item = Framed;
    type Error = Status;

    fn encode(&mut self, item: Framed, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        let Framed { frame, header } = item;
        // The events are encoded separately, and cached with their set. Protobuf allows appending them to the rest.
        let events = frame.events.as_ref().map(|events| events.encoded(encode_events).clone());
        let without_events = pb::WatchResponse {
            header,
            watch_id: frame.watch_id,
            created: frame.created,
            canceled: frame.canceled,
            compact_revision: frame.compact_revision,
            cancel_reason: frame.cancel_reason,
            fragment: frame.fragment,
            events: Vec::new(),
        };

        out.reserve(without_events.encoded_len() + events.as_ref().map_or(0, Bytes::len));
        without_events.encode(out).map_err(|error| Status::internal(error.to_string()))?;
        if let Some(events) = events {
            out.put_slice(&events);
        }
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, YIELD_BYTES)
    }
}

/// Encodes the `events` field of a response, including tags, to be appended to the other fields.
fn encode_events(events: &EventSet) -> Bytes {
    let mut buf = BytesMut::with_capacity(events.wire_bytes());
    for (event, prev) in events.iter() {
        prost::encoding::message::encode(
            EVENTS_FIELD,
            &codec::event::event_to_wire(event, prev.cloned()),
            &mut buf,
        );
    }
    buf.freeze()
}
