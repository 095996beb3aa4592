//! Wraps a response body to count its messages and its status, and to charge its unsent bytes to the connection.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use folkmoot_core::limits::PIECE_BYTES;
use http::Response;
use hyper::body::{Body, Frame, SizeHint};
use tonic::{Code, Status};

use crate::limits::{CallPermit, Charge, Purpose, RequestContext, RequestReport, SMALL_BYTES};
use crate::wire::{Messages, ResponseBody, final_code};

/// A plain response below this size counts as unread, even if its call holds a permit.
const LARGE_PLAIN_BYTES: usize = 1 << 20;

/// A response body whose call counts as open until the body is dropped.
pub struct SentBody {
    body: ResponseBody,
    call: RequestContext,
    /// `None` unless the body consists of gRPC messages.
    messages: Option<Messages>,
    purpose: Purpose,
    /// Bytes passed to the transport so far.
    sent_bytes: usize,
    /// The last byte of a large part of a stream. hyper takes one part beyond those that it can send. Without this one,
    /// it would poll the stream again at once, and the watch hub would count an unread response as sent.
    tail: Option<Bytes>,
    /// The request's log and trace record. It is emitted once this body and all its bytes have been dropped.
    report: Option<Arc<RequestReport>>,
}

impl SentBody {
    /// Wraps the body of the response to `call`. `has_grpc_path` is false for the gateway and for plain HTTP.
    pub fn wrap(
        mut response: Response<ResponseBody>,
        mut call: RequestContext,
        has_grpc_path: bool,
    ) -> Response<Self> {
        call.usage().answered.fetch_add(1, Relaxed);
        // A gRPC response without a body has its status in the headers.
        if has_grpc_path && response.body().is_end_stream() {
            call.end(final_code(response.headers()));
        }

        let report = response.extensions_mut().remove::<Arc<RequestReport>>();
        let messages = has_grpc_path.then(Messages::default);
        let purpose = match response.body() {
            ResponseBody::Plain(text) if text.len() < LARGE_PLAIN_BYTES => Purpose::Response,
            // The number of permits already bounds such responses. Counted as unread bytes, a single one would throttle
            // all other clients.
            _ if call.permit.is_some() => Purpose::Work,
            ResponseBody::Message(_) | ResponseBody::Plain(_) => Purpose::Response,
            _ => Purpose::Stream,
        };
        response.map(|body| Self { body, call, purpose, messages, report, sent_bytes: 0, tail: None })
    }

    /// Counts bytes that go to the transport, and attaches their charge to them unless the response is small.
    fn track(&mut self, bytes: Bytes) -> Bytes {
        // The last bytes take the permit with them, so that a small response releases it at once.
        let is_last = matches!(self.body, ResponseBody::OkTrailer | ResponseBody::End);
        let permit = if is_last { self.call.permit.take() } else { self.call.permit.clone() };

        self.sent_bytes = self.sent_bytes.saturating_add(bytes.len());
        if self.sent_bytes < SMALL_BYTES {
            return bytes;
        }
        if let Some(report) = &self.report {
            report.sent_bytes.store(self.sent_bytes, Relaxed);
        }

        // Small events count as `Work`, which stays out of the total of unread bytes that all threads share.
        let purpose = if bytes.len() < SMALL_BYTES { Purpose::Work } else { self.purpose };
        // The charge, the permit and the report now live until the transport drops these bytes.
        let mut bytes = Bytes::from_owner(Unsent {
            _charge: self.call.usage().charge_for(purpose, bytes.len()),
            _permit: permit,
            _report: self.report.clone(),
            bytes,
        });

        // Hold the last byte back. hyper would otherwise poll the stream again at once, and the watch hub would count
        // an unread response as sent.
        if purpose == Purpose::Stream && bytes.len() > PIECE_BYTES {
            self.tail = Some(bytes.split_off(bytes.len() - 1));
        }
        bytes
    }
}

/// Response bytes bundled with their memory charge, which is released when the transport has written and dropped them.
struct Unsent {
    bytes: Bytes,
    _charge: Charge,
    _permit: Option<CallPermit>,
    _report: Option<Arc<RequestReport>>,
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Body for SentBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        if let Some(tail) = this.tail.take() {
            return Poll::Ready(Some(Ok(Frame::data(tail))));
        }

        let frame = ready!(Pin::new(&mut this.body).poll_frame(cx));
        if let Some(messages) = &mut this.messages {
            match &frame {
                Some(Ok(frame)) => {
                    if let Some(data) = frame.data_ref() {
                        this.call.sent(messages.read(data));
                    } else if let Some(trailers) = frame.trailers_ref() {
                        this.call.end(final_code(trailers));
                    }
                }
                // The stream is reset, which clients report as `UNAVAILABLE`.
                Some(Err(_)) => this.call.end(Code::Unavailable),
                // This status counts only if the body has ended without trailers.
                None => this.call.end(Code::Unknown),
            }
        }

        Poll::Ready(frame).map_ok(|frame| frame.map_data(|bytes| this.track(bytes)))
    }

    fn is_end_stream(&self) -> bool {
        self.tail.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::counters::RuntimeMetrics;
    use crate::limits::Client;
    use crate::wire::{CODES, Method, failed, grpc_response};

    #[tokio::test]
    async fn a_call_is_counted_once_with_its_status_or_as_cancelled() {
        let metrics = Arc::new(RuntimeMetrics::new(true));
        let client = Client::new(None);
        let begin = || {
            let mut call = RequestContext::open(Arc::clone(&client), &metrics);
            call.begin(Method::Put);
            call
        };
        let message = Bytes::from_static(&[0, 0, 0, 0, 2, 1, 1]);
        let broken = tokio_stream::iter([Ok(message.clone()), Err(Status::unavailable(""))]);
        for body in [ResponseBody::Message(message), ResponseBody::Messages(Box::pin(broken))] {
            let call = begin().run(async { RequestContext::take() }).await;
            let mut body = SentBody::wrap(grpc_response(body), call, true).into_body();
            while std::future::poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await.is_some() {}
            assert_eq!(client.usage().open_calls(), 1);
        }
        drop(SentBody::wrap(failed(Status::resource_exhausted("")), begin(), true));
        drop(SentBody::wrap(grpc_response(ResponseBody::OkTrailer), begin(), true));
        drop(begin());
        drop(RequestContext::open(Arc::clone(&client), &metrics));
        let put = &metrics.calls.methods[Method::Put as usize];
        let handled = CODES.into_iter().zip(put.handled.iter().map(|count| count.get()));
        let handled: Vec<_> = handled.filter(|(_, count)| *count > 0).collect();
        assert_eq!(handled, [("OK", 1), ("Canceled", 2), ("ResourceExhausted", 1), ("Unavailable", 1)]);
        assert_eq!((put.started.get(), put.sent.get(), metrics.calls.sent_bytes.get()), (5, 2, 4));
        assert_eq!(metrics.calls.handling.as_ref().expect("extensive")[Method::Put as usize].count(), 5);
        assert_eq!(client.usage().open_calls(), 0);
    }
}
