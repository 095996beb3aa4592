//! The aggregated discovery service of xDS, in the variant "state of the world".
//!
//! A slow client gets only the newest state.

mod messages;
mod requests;
mod resources;
mod subscriptions;

use std::collections::HashSet;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use folkmoot_proto::framing;
use folkmoot_tls::Acceptor;
use futures_util::future::select_all;
use futures_util::stream;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::StreamBody;
use hyper::body::{Frame, Incoming};
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::sync::mpsc;
use tonic::Status;
use tonic::body::Body;

use self::requests::Requests;
use self::subscriptions::Subscriptions;
use crate::catalog::Catalog;
use crate::limits::{Account, FairQueue, Processor, Width};
use crate::listener::Listener;
use crate::metrics::XDS_STREAMS;

const METHOD: &str = "/envoy.service.discovery.v3.AggregatedDiscoveryService/StreamAggregatedResources";
const NAMES_MAX: usize = 10_000;
const SPELLINGS_MAX: usize = 16;
/// Limit of one connection. A client needs one stream.
const STREAMS_MAX: u32 = 8;
/// Estimated memory of a stream without names and messages.
const STREAM_BYTES: usize = 8 << 10;
/// Limit of the request bytes that HTTP/2 buffers for a connection.
const WINDOW_BYTES: u32 = 64 << 10;

struct Server {
    catalog: Catalog,
    processor: Processor,
    /// For streams with many names, each of which is looked up after a change.
    queue: FairQueue,
}

pub async fn serve(catalog: Catalog, listener: Listener, acceptor: Acceptor) {
    let processor = listener.processor.clone();
    let server = Arc::new(Server { catalog, processor, queue: FairQueue::new(Width::TWO_TENANTS) });
    let connection = |stream, account: Account| async move {
        let service = hyper::service::service_fn(|request| {
            std::future::ready(Ok::<_, Infallible>(server.clone().call(request, account.clone())))
        });
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder.max_concurrent_streams(STREAMS_MAX).initial_connection_window_size(WINDOW_BYTES);
        let _ = builder.serve_connection(TokioIo::new(stream), service).await;
    };
    listener.serve(acceptor, connection).await;
}

impl Server {
    /// Starts the task of a stream, and returns the response whose body that task fills.
    fn call(self: Arc<Self>, request: Request<Incoming>, account: Account) -> Response<Body> {
        if request.uri().path() != METHOD {
            let text = "only StreamAggregatedResources is served, use ADS with api_type GRPC";
            return Status::unimplemented(text).into_http();
        }

        // A task of its own reads the requests also while the client reads nothing, so they do not pile up in HTTP/2.
        let (sender, mut receiver) = mpsc::channel(1);
        let requests = Requests::new(request.into_body(), account.charge(0));
        tokio::spawn(async move {
            let _charge = account.charge(STREAM_BYTES);
            let mut throttle = self.processor.throttle(&account);
            let exchange = pin!(self.exchange(requests, &sender, &account));
            let outcome = tokio::select! {
                outcome = throttle.run(exchange) => outcome,
                () = sender.closed() => return,
            };

            let status = outcome.err().unwrap_or_else(|| Status::ok(""));
            let mut trailers = HeaderMap::new();
            let _ = status.add_header(&mut trailers);
            let _ = sender.send(Frame::trailers(trailers)).await;
        });

        let frames =
            stream::poll_fn(move |cx| receiver.poll_recv(cx).map(|frame| frame.map(Ok::<_, Status>)));
        let mut response = Response::new(Body::new(StreamBody::new(frames)));
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        response
    }

    /// Sends responses for the requests of a stream, and for changes of the views, until the client ends its requests.
    async fn exchange(
        &self,
        mut requests: Requests,
        responses: &mpsc::Sender<Frame<Bytes>>,
        account: &Account,
    ) -> Result<(), Status> {
        let _counted = XDS_STREAMS.enter();
        let namespaces = self.catalog.namespaces().iter();
        let mut views: Vec<_> =
            namespaces.map(|namespace| self.catalog.routed(namespace).view.subscribe()).collect();
        let mut subscriptions = Subscriptions::new(self.catalog.clone());
        let mut names_charge = account.charge(0);
        // From its first request on, the stream is an open call, so its connection is never idle.
        let mut call = None;

        loop {
            tokio::select! {
                biased;
                room = responses.reserve(), if subscriptions.may_respond() => {
                    let Ok(room) = room else { return Ok(()) };
                    if let Some(response) = self.respond(&mut subscriptions, account).await {
                        room.send(Frame::data(response));
                        names_charge.set(subscriptions.memory_bytes());
                    }
                }
                request = requests.next() => {
                    let Some(request) = request? else { return Ok(()) };
                    call.get_or_insert_with(|| account.call());
                    check_names(&request.resource_names)?;
                    subscriptions.on_request(request);
                    subscriptions.hold_services(&account.tenant()).map_err(Status::failed_precondition)?;
                    names_charge.set(subscriptions.memory_bytes());
                    // A client that sends many requests at once must not delay the others.
                    tokio::task::yield_now().await;
                }
                _ = select_all(views.iter_mut().map(|view| Box::pin(view.changed()))) => subscriptions.on_change(),
            }
        }
    }

    /// Returns the next encoded response; `None` if none is due. A stream with many names first waits for a permit.
    async fn respond(&self, subscriptions: &mut Subscriptions, account: &Account) -> Option<Bytes> {
        let _permit = if subscriptions.is_large() {
            let permit = self.queue.acquire(&account.tenant(), &account.number.to_string()).await;
            // The other large streams now wait here, and not ahead of small ones in the processor's queue.
            tokio::task::yield_now().await;
            Some(permit)
        } else {
            None
        };

        let response = subscriptions.next_response()?;
        Some(account.charged(framing::frame(&response)))
    }
}

/// Fails if a request has too many names, or too many that differ only in case.
fn check_names(names: &[String]) -> Result<(), Status> {
    // Each spelling of a service gets its own copy of the endpoints.
    let distinct = || names.iter().map(|name| name.to_ascii_lowercase()).collect::<HashSet<_>>().len();
    if names.len() > NAMES_MAX || names.len() > distinct() + SPELLINGS_MAX {
        return Err(Status::resource_exhausted("too many resource names, see docs/reference/agent.md"));
    }
    Ok(())
}
