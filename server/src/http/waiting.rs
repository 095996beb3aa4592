//! Answers the health checks of a process that is not a member yet, and sends its clients to other members.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use folkmoot_tls::Acceptor;
use http::{Request, StatusCode};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use serde_json::json;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{Listener, Serves};
use crate::member::acceptor_for;
use crate::wire::plain_text;

/// Precedes the reason in the body of each response, except at `/health`.
pub const WAITING_PREFIX: &str = "[-]data failed: ";

/// Further connections wait in the backlog of the listener.
const CONNECTIONS_MAX: usize = 64;
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(2);
/// Pause after a failed `accept`, for example without file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Start of a health check in HTTP/1.
const GET_START: [u8; 3] = *b"GET";
/// Start of a connection with HTTP/2, from `PRI * HTTP/2.0`.
const HTTP2_START: [u8; 3] = *b"PRI";
/// A GOAWAY frame without an error, which states that no stream was processed (RFC 9113, section 6.8).
const GOAWAY: [u8; 17] = [0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

/// Answers health checks with 503 and the latest `reason`, and closes the connections of clients, until the current
/// runtime ends. The kernel would otherwise accept those, and a write would time out with an unknown outcome although
/// other members serve.
///
/// # Errors
/// A listener cannot be registered with the runtime.
pub fn serve(
    listeners: &[Listener],
    tls: Option<&Acceptor>,
    reason: &watch::Sender<String>,
) -> io::Result<()> {
    for listener in listeners {
        if let Some(socket) = listener.duplicate()? {
            let acceptor = acceptor_for(&listener.urls, tls);
            let serves = listener.serves;
            let reason = reason.subscribe();
            tokio::spawn(accept(socket, move |tcp| {
                answer(tcp, acceptor.clone(), serves, reason.borrow().clone())
            }));
        }
    }
    Ok(())
}

/// Answers a health check, or closes the connection so that its client can safely repeat a request elsewhere.
async fn answer(tcp: TcpStream, acceptor: Acceptor, serves: Serves, reason: String) -> io::Result<()> {
    let mut stream = acceptor.accept(tcp).await.map_err(io::Error::other)?;
    let mut start = [0; HTTP2_START.len()];
    stream.read_exact(&mut start).await?;

    if serves == Serves::Metrics || start == GET_START {
        let (rest, write) = tokio::io::split(stream);
        return respond(tokio::io::join(io::Cursor::new(start).chain(rest), write), reason).await;
    }
    if start == HTTP2_START {
        // No SETTINGS precede it, so etcd's client never counts the connection as ready.
        stream.write_all(&GOAWAY).await?;
        stream.flush().await?;
        // Closing with unread bytes would reset the connection, and could discard the frame.
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
    }
    Ok(())
}

/// Answers each connection in a task of its own, [`CONNECTIONS_MAX`] at a time; never returns. Errors are not logged,
/// because the client reports them.
async fn accept<F>(listener: TcpListener, answer: impl Fn(TcpStream) -> F)
where
    F: Future<Output = io::Result<()>> + Send + 'static,
{
    let mut connections = JoinSet::new();
    loop {
        if connections.len() >= CONNECTIONS_MAX {
            connections.join_next().await;
        }

        let Ok((tcp, _)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        connections.spawn(timeout(CONNECTION_TIME_MAX, answer(tcp)));
    }
}

/// Answers the requests of one connection with 503 and `reason`.
async fn respond(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    reason: String,
) -> io::Result<()> {
    let service = service_fn(move |request: Request<Incoming>| {
        let body = match request.uri().path() {
            "/health" => json!({ "health": "false", "reason": format!("NOT SERVING:{reason}") }).to_string(),
            _ => format!("{WAITING_PREFIX}{reason}"),
        };
        std::future::ready(Ok::<_, Infallible>(plain_text(StatusCode::SERVICE_UNAVAILABLE, body + "\n")))
    });

    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().keep_alive(false);
    builder.serve_connection(TokioIo::new(stream), service).await.map_err(io::Error::other)
}
