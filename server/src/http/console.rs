//! Passes requests to the web console, and serves its calls as those of any other client.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::{Request, Response, StatusCode, header};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;

use super::listener::Serves;
use super::own_connection::connector;
use super::router::Router;
use crate::config::console::Console;
use crate::limits::{Charge, Limit, limited_for};
use crate::wire::{ResponseBody, plain_text};

/// The limit on the body of a request is at least this, however low `--max-request-bytes` is.
const BODY_LIMIT_BYTES_MIN: usize = 64 << 10;

/// Returns whether a request is for the console. As in etcd, `/` does not exist for programs other than browsers.
pub fn is_for_console<B>(request: &Request<B>) -> bool {
    match request.uri().path() {
        "/" => request
            .headers()
            .get(header::ACCEPT)
            .is_some_and(|types| types.as_bytes().starts_with(b"text/html")),
        path => path == "/console" || path.starts_with("/console/"),
    }
}

/// Receives the body of a request, and returns the console's response.
pub async fn respond(
    console: &dyn Console,
    router: &Router,
    request: Request<Incoming>,
) -> Response<ResponseBody> {
    let (head, body) = request.into_parts();
    let usage = router.usage();

    // Values arrive in Base64.
    let bytes_max =
        router.node().settings().config.max_request_bytes.saturating_mul(2).max(BODY_LIMIT_BYTES_MIN);
    let mut charge = usage.charge(0);
    let body = match receive(body, bytes_max, router.node().limits().idle_timeout, &mut charge).await {
        Ok(body) => body,
        Err((status, text)) => return plain_text(status, format!("{text}\n")),
    };

    let address = usage.peer.map(|peer| peer.ip().to_canonical());
    let connect = connector(router.clone(), usage.peer, Serves::Everything);
    let response = console.respond(Request::from_parts(head, body), address, connect);
    response.await.map(ResponseBody::Tonic)
}

/// Reads a whole body, and charges its memory to the connection. Returns the status and text of the response if the
/// body is incomplete, too slow or too large.
async fn receive(
    mut body: Incoming,
    bytes_max: usize,
    idle_timeout: Duration,
    charge: &mut Charge,
) -> Result<Bytes, (StatusCode, &'static str)> {
    let mut received = BytesMut::new();
    loop {
        let data = match tokio::time::timeout(idle_timeout, body.frame()).await {
            Ok(None) => return Ok(received.freeze()),
            Ok(Some(Ok(frame))) => frame.into_data().unwrap_or_default(),
            Ok(Some(Err(_))) => return Err((StatusCode::BAD_REQUEST, "request is incomplete")),
            Err(_) => {
                limited_for(Limit::SlowBodies, charge.usage().peer);
                return Err((StatusCode::REQUEST_TIMEOUT, "request is incomplete, send it without a pause"));
            }
        };

        charge.usage().body_read(1, data.len());
        if received.len() + data.len() > bytes_max {
            return Err((StatusCode::PAYLOAD_TOO_LARGE, "request is too large, see --max-request-bytes"));
        }
        received.extend_from_slice(&data);
        charge.raise_to(received.capacity());
    }
}
