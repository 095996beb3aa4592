//! Accepts the TCP connections of all three interfaces.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use folkmoot_tls::{Acceptor, Stream};
use tokio::net::{TcpListener, TcpSocket};

use crate::limits::{Account, Capacity, ConnectionTable};
use crate::metrics::REFUSED_CONNECTIONS;
use crate::{Error, Result, os};

/// Bounds the kernel's memory for requests that the agent has not read.
const RECEIVE_BUFFER_BYTES: u32 = 32 << 10;

pub struct Listener {
    socket: TcpListener,
    connections: Arc<ConnectionTable>,
    pub address: SocketAddr,
}

pub fn bind_error(flag: &str, address: SocketAddr, error: &std::io::Error) -> Error {
    Error::internal(format!("cannot listen, choose another {flag}: {error}; address={address}"))
}

impl Listener {
    pub fn bind(flag: &'static str, address: SocketAddr, capacity: Capacity) -> Result<Self> {
        let bind = || {
            let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
            socket.set_reuseaddr(true)?;
            socket.set_recv_buffer_size(RECEIVE_BUFFER_BYTES)?;
            socket.bind(address)?;
            let connections = ConnectionTable::new(flag, capacity);
            Ok(Self { address: socket.local_addr()?, socket: socket.listen(4096)?, connections })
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
        loop {
            let Ok((socket, client)) = self.socket.accept().await else {
                // The system lacks a resource, so the next call would fail at once too.
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            };
            let admitted = self.connections.admit(client.ip().to_canonical()).await;
            let Some(admitted) = admitted.filter(|_| os::limit_client(&socket).is_ok()) else {
                REFUSED_CONNECTIONS.add(1);
                continue;
            };

            let acceptor = acceptor.clone();
            let serve = serve.clone();
            tokio::spawn(async move {
                let connection = async {
                    match Box::pin(acceptor.accept(socket)).await {
                        Ok(stream) => serve(stream, admitted.account.clone()).await,
                        Err(error) if error.is_notable() && REFUSED_CONNECTIONS.is_worth_a_log_line() => {
                            tracing::warn!(%error, %client, "connection refused");
                        }
                        Err(_) => {}
                    }
                };
                tokio::select! {
                    // A request that has arrived still gets a response that is ready at once.
                    biased;
                    () = connection => {}
                    () = tokio::task::coop::unconstrained(admitted.must_close()) => {}
                }
            });
            // Without this pause, a flood could displace a connection before its request is read.
            tokio::task::yield_now().await;
        }
    }
}
