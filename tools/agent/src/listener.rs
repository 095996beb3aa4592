//! Accepts the TCP connections of all three interfaces.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use folkmoot_tls::{Acceptor, Stream, listen};
use futures_util::FutureExt as _;
use tokio::net::TcpListener;

use crate::error::{Error, Result};
use crate::limits::{Account, Capacity, ConnectionTable, Processor};
use crate::metrics::REFUSED_CONNECTIONS;
use crate::os;

/// Bounds the kernel's memory for requests that the agent has not read.
const RECEIVE_BUFFER_BYTES: u32 = 32 << 10;
/// A batch of new connections fills at most this part of the table, which is less than the reserve for new ones.
const BATCH_DIVISOR: usize = 32;
/// Length of the kernel's queue of new connections.
const BACKLOG: u32 = 4096;
/// Pause after a failed `accept`.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

pub struct Listener {
    socket: TcpListener,
    connections: Arc<ConnectionTable>,
    /// Number of connections that are accepted without a pause. The kernel's queue has no shares, so it must stay short.
    batch: usize,
    /// For further tasks of the connections.
    pub processor: Processor,
    pub address: SocketAddr,
}

pub fn bind_error(flag: &str, address: SocketAddr, error: &std::io::Error) -> Error {
    Error::internal(format!("cannot listen, choose another {flag}: {error}; address={address}"))
}

impl Listener {
    pub fn bind(flag: &'static str, address: SocketAddr, capacity: Capacity) -> Result<Self> {
        let bind = || {
            let socket = listen::bind_tcp(address)?;
            socket.set_recv_buffer_size(RECEIVE_BUFFER_BYTES)?;
            let connections = ConnectionTable::new(flag, capacity);
            Ok(Self {
                address: socket.local_addr()?,
                socket: socket.listen(BACKLOG)?,
                connections,
                batch: capacity.connections.div_ceil(BATCH_DIVISOR),
                processor: Processor::new(),
            })
        };
        bind().map_err(|error| bind_error(flag, address, &error))
    }

    /// Runs `serve` for each connection, in a task of its own. Drops its future if the connection must give way.
    pub async fn serve<F>(
        self,
        acceptor: Acceptor,
        serve: impl FnOnce(Stream, Account) -> F + Clone + Send + 'static,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let mut accepted = 0;
        loop {
            let Ok((socket, client)) = listen::accept(&self.socket).await else {
                // The system lacks a resource, so the next call would fail at once too.
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let admitted = match self.connections.admit(client.ip()).await {
                Some(admitted) if os::limit_client(&socket).is_ok() => admitted,
                _ => {
                    REFUSED_CONNECTIONS.add(1);
                    continue;
                }
            };

            let acceptor = acceptor.clone();
            let serve = serve.clone();
            let processor = self.processor.clone();
            tokio::spawn(async move {
                let mut connection = pin!(async {
                    match Box::pin(acceptor.accept(socket)).await {
                        Ok(stream) => serve(stream, admitted.account.clone()).await,
                        Err(error) if error.is_notable() && REFUSED_CONNECTIONS.is_worth_a_log_line() => {
                            tracing::warn!(%error, %client, "connection refused");
                        }
                        Err(_) => {}
                    }
                });
                let mut throttle = processor.throttle(&admitted.account);
                tokio::select! {
                    biased;
                    () = admitted.must_close() => {}
                    () = throttle.run(connection.as_mut()) => return,
                }

                // A request that has arrived still gets a response that is ready at once.
                if !throttle.is_busy() {
                    connection.now_or_never();
                }
            });

            accepted += 1;
            if accepted >= self.batch {
                accepted = 0;
                // Without this pause, a flood could evict a connection before its request is read.
                tokio::task::yield_now().await;
            }
        }
    }
}
