//! Serves one connection, from accept to close.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use folkmoot_tls::{AcceptError, Socket, Stream};
use futures_util::future::{Either, select};
use hyper::rt::Executor as _;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use tokio::sync::watch;

use super::authority::AnyAuthority;
use super::fair::{PollBudget, Supervisor, wait_for_turn, when_woken};
use super::frames::FrameLimits;
use super::listener::Service;
use super::router::Router;
use crate::limits::{Admitted, Client, Limit, Usage, limited_for};

/// Bytes that a client may send on one stream before the server reads them.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// Bytes that a client may send on one connection before the server reads them.
///
/// h2 closes a connection that has more than one small unread frame per 512 bytes of this window. Go's client sends a
/// frame for each message, and a stream's window holds 150,000 of the smallest. The ledger bounds the memory.
const CONNECTION_WINDOW_BYTES: u32 = 128 << 20;

/// Number of bytes that a new connection must send before the header timeout. This is the length of the HTTP/2 preface.
/// HTTP/1 requests are longer.
const FIRST_BYTES: u64 = 24;

/// Serves a connection in a task of its own, which drops `guard` at its end.
pub fn spawn_connection(
    socket: Socket,
    admitted: Admitted,
    service: Arc<Service>,
    router: Router,
    guard: impl Send + 'static,
) {
    let supervisor = Supervisor::new(&admitted.usage, &router.node().budgets().memory);
    let served = Box::pin(handshake_and_serve(socket, Arc::clone(&admitted.usage), service, router));

    supervisor.execute(async move {
        tokio::select! {
            biased;
            () = when_woken(admitted.usage.must_close()) => {}
            () = served => {}
        }
        // Naming both moves them into the task, so that they live as long as the connection.
        drop((guard, admitted));
    });
}

/// Performs the handshake, waits for a turn among the runtime's new and expensive connections, and serves this one.
async fn handshake_and_serve(socket: Socket, usage: Arc<Usage>, service: Arc<Service>, router: Router) {
    let mut stopping = router.node().lifecycle().stopping();
    let handshake = tokio::select! {
        handshake = service.acceptor.accept(socket) => handshake,
        _ = stopping.wait_for(|stopping| *stopping) => return,
    };

    match handshake {
        Ok(stream) => {
            wait_for_turn(&usage).await;
            let client = Client::of_connection(usage, router.node().limits().unread_bytes, &stream);
            serve(stream, router.for_client(client, service.serves), stopping).await;
        }
        Err(error) => {
            if matches!(error, AcceptError::TimedOut(_)) {
                limited_for(Limit::Handshakes, usage.peer);
            }
            service.log_refused(usage.peer, &error);
        }
    }
}

/// Serves until the client disconnects, an error occurs, or the server stops and the last call is answered.
/// Errors are caused by the client and logged at debug level.
async fn serve(stream: Stream, router: Router, mut stopping: watch::Receiver<bool>) {
    let limits = *router.node().limits();
    let usage = router.usage();
    let builder = connection_builder(&router);

    let budget = PollBudget::default();
    let stream = FrameLimits::new(stream, limits, Arc::clone(usage), budget.clone());
    let connection =
        builder.serve_connection_with_upgrades(TokioIo::new(AnyAuthority::new(stream)), router.clone());
    tokio::pin!(connection);

    let served = async {
        let interruption = when_woken(interruption(usage, limits.header_timeout, &mut stopping));
        let ended = match select(interruption, connection.as_mut()).await {
            Either::Right((ended, _)) => ended,
            Either::Left((Interruption::Silence, _)) => {
                limited_for(Limit::SlowHeaders, usage.peer);
                Err("client sent no request".into())
            }
            Either::Left((Interruption::Stop, mut connection)) => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        };
        // An upgrade ends the HTTP connection. If there was one, the socket continues as a WebSocket.
        Box::pin(router.serve_websocket()).await;
        ended
    };
    let ended = budget.each_poll(usage, served).await;

    if let Err(error) = ended {
        if error.downcast_ref().is_some_and(hyper::Error::is_parse_too_large) {
            limited_for(Limit::HeaderBytes, usage.peer);
        }
        let cause = std::error::Error::source(&*error).map(ToString::to_string);
        tracing::debug!(error, cause, "connection ended");
    }
}

/// Configures HTTP/2 and HTTP/1 for the connection of `router`.
fn connection_builder(router: &Router) -> auto::Builder<Supervisor> {
    let config = &router.node().settings().config;
    let limits = router.node().limits();
    let mut builder = auto::Builder::new(Supervisor::new(router.usage(), &router.node().budgets().memory));

    builder
        .http2()
        .timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_concurrent_streams(config.max_concurrent_streams)
        // Limit the calls that a client resets before the server accepts them (rapid reset, CVE-2023-44487). Use
        // the stream limit, because a well-behaved client may cancel all its open calls while this process is
        // paused.
        .max_pending_accept_reset_streams(config.max_concurrent_streams as usize)
        .max_header_list_size(u32::try_from(limits.header_bytes).unwrap_or(u32::MAX))
        .keep_alive_interval(Some(config.keepalive_interval).filter(|interval| !interval.is_zero()))
        .keep_alive_timeout(config.keepalive_timeout)
        .auto_date_header(false);

    builder
        .http1()
        .timer(TokioTimer::new())
        // Use the idle timeout here, because hyper's header timeout also covers the idle time before a request.
        .header_read_timeout(limits.idle_timeout)
        .max_buf_size(limits.header_bytes)
        // `AnyAuthority` reports no support for vectored writes at first. hyper would therefore copy each body
        // into a buffer that never shrinks and is not charged to the connection.
        .writev(true);
    builder
}

/// Reason why the server ends a connection.
enum Interruption {
    /// The client has not sent its first bytes in time.
    Silence,
    /// The server stops.
    Stop,
}

/// Waits until the server stops, or until the client has missed `timeout` for its first bytes.
async fn interruption(
    usage: &Usage,
    timeout: Duration,
    stopping: &mut watch::Receiver<bool>,
) -> Interruption {
    tokio::select! {
        () = silence(usage, timeout) => Interruption::Silence,
        // An error means that the server is gone.
        _ = stopping.wait_for(|stopping| *stopping) => Interruption::Stop,
    }
}

/// Completes only if the client has not sent its first bytes within `timeout`.
async fn silence(usage: &Usage, timeout: Duration) {
    tokio::time::sleep(timeout).await;
    if usage.received_bytes.load(Relaxed) >= FIRST_BYTES {
        std::future::pending::<()>().await;
    }
}
