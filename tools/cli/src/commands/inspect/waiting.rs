//! Asks a member why it doesn't serve. That needs no login, and a starting member answers any GET with its reason.

use folkmoot_server::http::{OUT_OF_SERVICE, WAITING_PREFIX};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::client::{ConnectOptions, TlsOptions};
use crate::output::list;

/// Unlike the whole probe, this check costs a serving member nothing.
const REQUEST: &[u8] = b"GET /readyz/non_learner HTTP/1.0\r\nHost: localhost\r\n\r\n";
const RESPONSE_BYTES_MAX: u64 = 16 << 10;

/// The reason why a running process serves no clients.
pub enum Obstacle {
    /// It is starting, and accepts no gRPC.
    Starting(String),
    /// It is out of service, but may return its status.
    OutOfService(String),
}

/// Returns why the process at `endpoint` doesn't serve, or `None` after any other response or an error. Has no timeout.
pub async fn obstacle(options: &ConnectOptions, endpoint: &str) -> Option<Obstacle> {
    let tls = options.tls.as_ref().map(TlsOptions::for_library);
    let mut socket = folkmoot_client::dial_socket(endpoint, tls.as_ref(), options.dial_timeout).await.ok()?;
    socket.write_all(REQUEST).await.ok()?;
    socket.flush().await.ok()?;

    let mut response = String::new();
    socket.take(RESPONSE_BYTES_MAX).read_to_string(&mut response).await.ok()?;
    let (_, body) = response.split_once("\r\n\r\n")?;
    if let Some(reason) = body.strip_prefix(WAITING_PREFIX) {
        return Some(Obstacle::Starting(list::printable(reason.trim_end())));
    }
    let reason = body[body.find(OUT_OF_SERVICE)?..].lines().next()?;
    Some(Obstacle::OutOfService(list::printable(reason)))
}
