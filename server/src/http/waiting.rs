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
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{Listener, Serves};
use crate::member::acceptor_for;
use crate::wire::plain_text;

/// Further connections wait in the backlog of the listener.
const CONNECTIONS_MAX: usize = 64;
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(2);
/// Pause after a failed `accept`, for example without file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Start of a connection with HTTP/2 and without TLS, from `PRI * HTTP/2.0`.
const HTTP2_START: [u8; 3] = *b"PRI";
/// A GOAWAY frame without an error, which states that no stream was processed (RFC 9113, section 6.8).
const GOAWAY: [u8; 17] = [0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

/// Responds with 503 and the latest `reason` on the metrics listeners, until the current runtime ends.
///
/// # Errors
/// A listener cannot be registered with the runtime.
pub fn serve(
    listeners: &[Listener],
    tls: Option<&Acceptor>,
    reason: &watch::Sender<String>,
) -> io::Result<()> {
    for listener in listeners.iter().filter(|listener| listener.serves == Serves::Metrics) {
        if let Some(socket) = listener.duplicate()? {
            let acceptor = acceptor_for(&listener.urls, tls);
            let reason = reason.subscribe();
            tokio::spawn(accept(socket, move |tcp| respond(tcp, acceptor.clone(), reason.borrow().clone())));
        }
    }
    Ok(())
}

/// Closes the connections of the other listeners, until the current runtime ends. The kernel would otherwise accept
/// them, and a client's write would time out with an unknown outcome although other members serve.
///
/// # Errors
/// A listener cannot be registered with the runtime.
pub fn turn_clients_away(listeners: &[Listener]) -> io::Result<()> {
    for listener in listeners.iter().filter(|listener| listener.serves != Serves::Metrics) {
        if let Some(socket) = listener.duplicate()? {
            tokio::spawn(accept(socket, |tcp| async {
                // An error is not logged here, because the client reports it.
                let _ = turn_away(tcp).await;
            }));
        }
    }
    Ok(())
}

/// Closes a connection, so that its client can safely repeat a request elsewhere.
async fn turn_away(mut tcp: TcpStream) -> io::Result<()> {
    let mut start = [0; HTTP2_START.len()];
    tcp.read_exact(&mut start).await?;
    // Only plain HTTP/2 gets a GOAWAY frame. With TLS, the client has sent no request yet, so closing is enough.
    if start != HTTP2_START {
        return Ok(());
    }

    // No SETTINGS precede it, so etcd's client never counts the connection as ready.
    tcp.write_all(&GOAWAY).await?;
    // Closing with unread bytes would reset the connection, and could discard the frame.
    tokio::io::copy(&mut tcp, &mut tokio::io::sink()).await?;
    Ok(())
}

/// Answers each connection in a task of its own, [`CONNECTIONS_MAX`] at a time; never returns.
async fn accept<F>(listener: TcpListener, answer: impl Fn(TcpStream) -> F)
where
    F: Future<Output = ()> + Send + 'static,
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

/// Answers the requests of one connection with 503 and `reason`. Drops a connection whose handshake fails.
async fn respond(tcp: TcpStream, acceptor: Acceptor, reason: String) {
    let Ok(stream) = acceptor.accept(tcp).await else { return };
    let service = service_fn(move |request: Request<Incoming>| {
        let body = match request.uri().path() {
            "/health" => json!({ "health": "false", "reason": format!("NOT SERVING:{reason}") }).to_string(),
            _ => format!("[-]data failed: {reason}"),
        };
        std::future::ready(Ok::<_, Infallible>(plain_text(StatusCode::SERVICE_UNAVAILABLE, body + "\n")))
    });

    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().keep_alive(false);
    // An error is not logged here, because the client reports it.
    let _ = builder.serve_connection(TokioIo::new(stream), service).await;
}
