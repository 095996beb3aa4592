//! Asks a starting member what it is waiting for. It accepts no gRPC yet, but answers any GET with its reason.

use folkmoot_server::http::WAITING_PREFIX;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::client::{ConnectOptions, TlsOptions};
use crate::output::list;

/// Unlike a health check, this path costs a serving member nothing.
const REQUEST: &[u8] = b"GET /version HTTP/1.0\r\nHost: localhost\r\n\r\n";
const RESPONSE_BYTES_MAX: u64 = 16 << 10;

/// Returns why the process at `endpoint` waits, or `None` after any other response or an error. Has no timeout.
pub async fn reason(options: &ConnectOptions, endpoint: &str) -> Option<String> {
    let tls = options.tls.as_ref().map(TlsOptions::for_library);
    let mut socket = folkmoot_client::dial_socket(endpoint, tls.as_ref(), options.dial_timeout).await.ok()?;
    socket.write_all(REQUEST).await.ok()?;
    socket.flush().await.ok()?;

    let mut response = String::new();
    socket.take(RESPONSE_BYTES_MAX).read_to_string(&mut response).await.ok()?;
    let (_, body) = response.split_once("\r\n\r\n")?;
    Some(list::printable(body.strip_prefix(WAITING_PREFIX)?.trim_end()))
}
