//! WebSockets: each message is a JSON value, in both directions. Browsers use them for watches and keepalives.
//!
//! [`accept`] upgrades an HTTP request, and the connection then serves the WebSocket. As in etcd, the auth token is the
//! only metadata forwarded to the gRPC call. Clients send it as `Sec-WebSocket-Protocol: Bearer, <token>`.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt as _, StreamExt as _};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, header};
use hyper::body::{Body as _, Incoming};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use sha1::{Digest as _, Sha1};
use tokio::sync::mpsc;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};

use super::request::JsonBody;
use crate::limits::current_usage;
use crate::wire::{ResponseBody, plain_text};

/// Appended to the client's key in the response to its handshake (RFC 6455, section 1.3).
const HANDSHAKE_SUFFIX: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
/// The version of the protocol in RFC 6455.
const VERSION: &str = "13";
const READ_BUFFER_BYTES: usize = 8 << 10;
/// Pause after each ping, because the WebSocket library buffers its pong replies without limit.
const PING_PAUSE: Duration = Duration::from_millis(100);

/// An accepted WebSocket whose HTTP connection has not been upgraded yet.
pub struct WebSocket {
    upgrade: OnUpgrade,
    path: http::Uri,
    authorization: Option<HeaderValue>,
}

/// Returns whether a request asks for a WebSocket.
pub fn is_upgrade(headers: &HeaderMap) -> bool {
    let lists = |name: HeaderName, wanted: &str| {
        let value = headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or("");
        value.split(',').any(|item| item.trim().eq_ignore_ascii_case(wanted))
    };
    lists(header::CONNECTION, "upgrade") && lists(header::UPGRADE, "websocket")
}

/// Accepts a WebSocket. Returns the handshake response, and the socket to serve once that is sent.
///
/// # Errors
/// Returns the error response to send if the handshake is invalid.
pub fn accept(
    mut request: Request<Incoming>,
) -> Result<(Response<ResponseBody>, WebSocket), Box<Response<ResponseBody>>> {
    let headers = request.headers();
    let is_known_version =
        headers.get(header::SEC_WEBSOCKET_VERSION).is_some_and(|version| version == VERSION);
    let key = match headers.get(header::SEC_WEBSOCKET_KEY) {
        Some(key) if is_known_version => key,
        _ => return Err(Box::new(plain_text(StatusCode::BAD_REQUEST, "Bad Request\n".into()))),
    };

    let hash = Sha1::new().chain_update(key.as_bytes()).chain_update(HANDSHAKE_SUFFIX).finalize();
    let accepted_key = HeaderValue::from_str(&STANDARD.encode(hash)).expect("base64 is valid in a header");
    let token = bearer_token(headers);

    let mut response = Response::new(ResponseBody::End);
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
    headers.insert(header::SEC_WEBSOCKET_ACCEPT, accepted_key);
    if token.is_some() {
        headers.insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static("Bearer"));
    }

    let path = request.uri().clone();
    let socket = WebSocket { upgrade: hyper::upgrade::on(&mut request), path, authorization: token };
    Ok((response, socket))
}

/// Converts the token in the handshake to a value of the header `Authorization`.
fn bearer_token(headers: &HeaderMap) -> Option<HeaderValue> {
    let protocols = headers.get(header::SEC_WEBSOCKET_PROTOCOL)?.to_str().ok()?;
    let (_, token) = protocols.split_once("Bearer,")?;
    HeaderValue::from_str(&format!("Bearer {}", token.trim())).ok()
}

impl WebSocket {
    /// Serves the socket until either side closes it. `handle` receives one request, whose body consists of the
    /// socket's messages. Messages may have up to `limit` bytes.
    pub async fn serve<F>(self, limit: usize, handle: impl FnOnce(Request<JsonBody>) -> F)
    where
        F: Future<Output = Response<ResponseBody>>,
    {
        // Without an upgraded connection, there is no client to report an error to.
        let Ok(upgraded) = self.upgrade.await else { return };
        let config = WebSocketConfig::default()
            .read_buffer_size(READ_BUFFER_BYTES)
            .max_message_size(Some(limit))
            .max_frame_size(Some(limit));
        let socket =
            WebSocketStream::from_raw_socket(TokioIo::new(upgraded), Role::Server, Some(config)).await;
        let (responses, requests) = socket.split();

        let (sender, receiver) = mpsc::channel(1);
        let mut request = Request::new(JsonBody::Messages(receiver));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = self.path;
        if let Some(token) = self.authorization {
            request.headers_mut().insert(header::AUTHORIZATION, token);
        }

        tokio::select! {
            () = receive(requests, sender) => {}
            () = async { respond(responses, handle(request).await.into_body()).await } => {}
        }
    }
}

type Socket = WebSocketStream<TokioIo<Upgraded>>;

/// Passes messages on until the client closes the socket.
async fn receive(mut requests: SplitStream<Socket>, sender: mpsc::Sender<Bytes>) {
    while let Some(Ok(message)) = requests.next().await {
        let data = match message {
            Message::Text(_) | Message::Binary(_) => message.into_data(),
            Message::Close(_) => return,
            _ => {
                // A ping or a pong. The library buffers its replies to pings without limit, so slow the client down.
                tokio::time::sleep(PING_PAUSE).await;
                continue;
            }
        };
        // Sending fails once the call stops accepting requests. Keep the socket open, because responses may follow.
        let _ = sender.send(data).await;
    }
}

/// Sends each line of a response as one message, then closes the socket.
async fn respond(mut responses: SplitSink<Socket, Message>, mut body: ResponseBody) {
    // The current line, which may span several frames of the body.
    let mut text = Vec::new();
    // The charge never shrinks, because the WebSocket library keeps a buffer as large as the longest line.
    let mut charge = current_usage().charge(0);
    while let Some(Ok(frame)) = std::future::poll_fn(|cx| std::pin::Pin::new(&mut body).poll_frame(cx)).await
    {
        let data = frame.into_data().unwrap_or_default();
        for part in data.split_inclusive(|byte| *byte == b'\n') {
            charge.raise_to(data.len() + text.len() + part.len());
            text.extend_from_slice(part);
            let is_complete = text.pop_if(|byte| *byte == b'\n').is_some();
            if is_complete && send(&mut responses, std::mem::take(&mut text)).await.is_err() {
                return;
            }
        }
    }

    if !text.is_empty() && send(&mut responses, text).await.is_err() {
        return;
    }
    // Fails if the client has closed the socket.
    let _ = responses.close().await;
}

async fn send(responses: &mut SplitSink<Socket, Message>, line: Vec<u8>) -> Result<(), ()> {
    let text = String::from_utf8(line).map_err(|_| ())?;
    responses.send(Message::text(text)).await.map_err(|_| ())
}
