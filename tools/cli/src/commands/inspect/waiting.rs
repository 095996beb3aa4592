//! Asks a member why it doesn't serve. That needs no login, and a starting member answers any GET with its reason.

use bytes::Bytes;
use folkmoot_server::http::{OUT_OF_SERVICE, WAITING_PREFIX};
use http::header::{CONNECTION, HOST};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;

use crate::client::{ConnectOptions, TlsOptions};
use crate::output::list;

/// Unlike the whole probe, this check costs a serving member nothing.
const PATH: &str = "/readyz/non_learner";
/// Limit for the head of the response, and for its body.
const RESPONSE_BYTES_MAX: usize = 16 << 10;

/// The reason why a running process serves no clients.
pub enum Obstacle {
    /// It is starting, and accepts no gRPC.
    Starting(String),
    /// It is out of service, but may return its status.
    OutOfService(String),
}

/// Returns why the process at `endpoint` doesn't serve, or `None` after any other response or an error. Has no timeout.
pub async fn obstacle(options: &ConnectOptions, endpoint: &str) -> Option<Obstacle> {
    let body = fetch_readiness(options, endpoint).await?;
    if let Some(reason) = body.strip_prefix(WAITING_PREFIX) {
        return Some(Obstacle::Starting(list::printable(reason.trim_end())));
    }
    let reason = body[body.find(OUT_OF_SERVICE)?..].lines().next()?;
    Some(Obstacle::OutOfService(list::printable(reason)))
}

/// Returns the body of the response to the readiness check, whatever its status.
async fn fetch_readiness(options: &ConnectOptions, endpoint: &str) -> Option<String> {
    let tls = options.tls.as_ref().map(TlsOptions::for_library);
    let socket =
        folkmoot_client::unstable::dial_socket(endpoint, tls.as_ref(), options.dial_timeout).await.ok()?;
    let handshake = http1::Builder::new().max_buf_size(RESPONSE_BYTES_MAX).handshake(TokioIo::new(socket));
    let (mut sender, connection) = handshake.await.ok()?;

    let request = http::Request::get(PATH).header(HOST, "localhost").header(CONNECTION, "close");
    let request = request.body(Empty::<Bytes>::new()).ok()?;
    let exchange = async move {
        let response = sender.send_request(request).await.ok()?;
        let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await.ok()?;
        String::from_utf8(body.to_bytes().into()).ok()
    };

    // The connection ends with the exchange, which also sees its errors.
    let (body, _) = tokio::join!(exchange, connection);
    body
}
