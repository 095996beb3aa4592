//! The aggregated discovery service of xDS, in the variant "state of the world".

mod messages;
mod resources;
mod subscriptions;

use std::collections::HashSet;
use std::convert::Infallible;

use folkmoot_tls::Acceptor;
use futures_util::future::select_all;
use futures_util::{Stream, stream};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::{Status, Streaming};

use self::messages::{DiscoveryRequest, DiscoveryResponse};
use self::subscriptions::Subscriptions;
use crate::catalog::Catalog;
use crate::listener::Listener;
use crate::metrics::XDS_STREAMS;

const METHOD: &str = "/envoy.service.discovery.v3.AggregatedDiscoveryService/StreamAggregatedResources";
const REQUEST_BYTES_MAX: usize = 1 << 20;
const NAMES_MAX: usize = 10_000;
const SPELLINGS_MAX: usize = 16;
/// Budget for the largest request of each stream. A stream needs up to ten times as much memory.
static NAME_BYTES: Semaphore = Semaphore::const_new(32 << 20);
/// Limit of one connection. A client needs one stream.
const STREAMS_MAX: u32 = 8;

pub async fn serve(catalog: Catalog, listener: Listener, acceptor: Acceptor) {
    let connection = |stream, _| async move {
        let service = hyper::service::service_fn(|request| call(catalog.clone(), request));
        let mut builder = http2::Builder::new(TokioExecutor::new());
        let _ =
            builder.max_concurrent_streams(STREAMS_MAX).serve_connection(TokioIo::new(stream), service).await;
    };
    listener.serve(2, acceptor, connection).await;
}

async fn call(
    catalog: Catalog,
    request: http::Request<Incoming>,
) -> Result<http::Response<tonic::body::Body>, Infallible> {
    if request.uri().path() != METHOD {
        return Ok(Status::unimplemented(
            "only StreamAggregatedResources is served, use ADS with api_type GRPC",
        )
        .into_http());
    }
    let service = tower::service_fn(|request: tonic::Request<_>| {
        std::future::ready(Ok(tonic::Response::new(responses(catalog.clone(), request.into_inner()))))
    });
    let grpc = tonic::server::Grpc::new(tonic_prost::ProstCodec::default());
    Ok(grpc.max_decoding_message_size(REQUEST_BYTES_MAX).streaming(service, request).await)
}

/// Checks the names of a request, and reserves their bytes for the stream.
fn admit(names: &[String], share: &mut SemaphorePermit<'static>) -> Result<(), Status> {
    // Each spelling of a service gets its own copy of the endpoints.
    let distinct = || names.iter().map(|name| name.to_ascii_lowercase()).collect::<HashSet<_>>().len();
    let bytes: usize = names.iter().map(|name| name.len() + 64).sum();
    let more = NAME_BYTES.try_acquire_many(bytes.saturating_sub(share.num_permits()) as u32).ok();
    let more = more.filter(|_| names.len() <= NAMES_MAX && names.len() <= distinct() + SPELLINGS_MAX);
    share
        .merge(more.ok_or_else(|| Status::resource_exhausted("too many resource names, see docs/agent.md"))?);
    Ok(())
}

fn responses(
    catalog: Catalog,
    requests: Streaming<DiscoveryRequest>,
) -> impl Stream<Item = Result<DiscoveryResponse, Status>> {
    let views: Vec<_> = catalog.namespaces().iter().map(|namespace| namespace.view.subscribe()).collect();
    let share = NAME_BYTES.try_acquire_many(0).expect("it is never closed");
    stream::try_unfold(
        (Subscriptions::new(catalog), requests, views, share, XDS_STREAMS.enter()),
        |mut state| async {
            let (subscriptions, requests, views, share, _) = &mut state;
            loop {
                if let Some(response) = subscriptions.next_response() {
                    return Ok(Some((response, state)));
                }
                tokio::select! {
                    request = requests.message() => match request? {
                        Some(request) => {
                            admit(&request.resource_names, share)?;
                            subscriptions.on_request(request);
                        }
                        None => return Ok(None),
                    },
                    _ = select_all(views.iter_mut().map(|view| Box::pin(view.changed()))) => subscriptions.on_change(),
                }
            }
        },
    )
}
