//! Response bodies.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};
use hyper::body::{Body, Frame, SizeHint};
use tonic::Status;

use super::sent_body::SentBody;
use crate::gateway::JsonResponse;
use crate::observe::metrics::CountedResponse;
use crate::read::Pieces;

/// Trailer that ends every gRPC call.
const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");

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
    Json(Box<JsonResponse>),
    /// A response produced by tonic.
    Tonic(tonic::body::Body),
    /// A response produced by tonic, for a client that requires a leader.
    NeedsLeader(Box<NeedsLeader>),
}

/// A response that ends with an error once the leader is lost.
pub struct NeedsLeader {
    body: tonic::body::Body,
    lost: Pin<Box<dyn Future<Output = Status> + Send>>,
}

impl ResponseBody {
    /// Wraps `body` so that it ends early if `lost` resolves, with the status that `lost` returns.
    pub fn until(body: tonic::body::Body, lost: impl Future<Output = Status> + Send + 'static) -> Self {
        Self::NeedsLeader(Box::new(NeedsLeader { body, lost: Box::pin(lost) }))
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        match &mut *self {
            Self::Tonic(body) => return Pin::new(body).poll_frame(cx),
            Self::Json(body) => return Pin::new(&mut **body).poll_frame(cx),
            Self::NeedsLeader(guarded) => {
                let Poll::Ready(status) = guarded.lost.as_mut().poll(cx) else {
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
            Self::Plain(_)
            | Self::End
            | Self::Json(_)
            | Self::Pieces(_)
            | Self::Messages(_)
            | Self::Tonic(_)
            | Self::NeedsLeader(_) => None,
        };
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Message(_) | Self::Pieces(_) | Self::Messages(_) | Self::OkTrailer | Self::Json(_) => false,
            Self::End => true,
            Self::Plain(bytes) => bytes.is_empty(),
            Self::Tonic(body) => body.is_end_stream(),
            Self::NeedsLeader(guarded) => guarded.body.is_end_stream(),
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

/// Result of a service that never fails at the HTTP level.
pub type HttpResult = Result<http::Response<CountedResponse<SentBody>>, Infallible>;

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
        let mut body = ResponseBody::until(tonic::body::Body::new(Silent), lost);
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
}
