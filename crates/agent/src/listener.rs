//! Accepts the TCP connections of all three interfaces.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use folkmoot_tls::{Acceptor, Stream};
use rustix::process::{Resource, getrlimit};
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::Semaphore;

use crate::metrics::REFUSED_CONNECTIONS;
use crate::{Error, Result, os};

/// Limit of one listener. Further connections are closed at once. Prometheus needs one for each service.
const CONNECTIONS_MAX: u64 = 20_000;

pub struct Listener {
    socket: TcpListener,
    pub address: SocketAddr,
}

pub fn bind_error(flag: &str, address: SocketAddr, error: &std::io::Error) -> Error {
    Error::internal(format!("cannot listen, choose another {flag}: {error}; address={address}"))
}

impl Listener {
    pub fn bind(flag: &str, address: SocketAddr) -> Result<Self> {
        let bind = || {
            let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
            socket.set_reuseaddr(true)?;
            socket.bind(address)?;
            Ok(Self { address: socket.local_addr()?, socket: socket.listen(4096)? })
        };
        bind().map_err(|error| bind_error(flag, address, &error))
    }

    /// Runs `serve` for each connection, in a task of its own. The connections get `eighths` of the limit of open
    /// files. One eighth must remain for the checks and the store.
    pub async fn serve<F>(
        self,
        eighths: u64,
        acceptor: Acceptor,
        serve: impl FnOnce(Stream, IpAddr) -> F + Clone + Send + 'static,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let share = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX) / 8 * eighths;
        let permits = Arc::new(Semaphore::new(share.min(CONNECTIONS_MAX) as usize));
        loop {
            let Ok((socket, client)) = self.socket.accept().await else {
                // The system lacks a resource, so the next call would fail at once too.
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            };
            let (Ok(permit), Ok(())) = (permits.clone().try_acquire_owned(), os::detect_dead_client(&socket))
            else {
                REFUSED_CONNECTIONS.add(1);
                continue;
            };
            let (acceptor, serve) = (acceptor.clone(), serve.clone());
            tokio::spawn(async move {
                match Box::pin(acceptor.accept(socket)).await {
                    Ok(stream) => serve(stream, client.ip().to_canonical()).await,
                    Err(error) if error.is_notable() => {
                        if REFUSED_CONNECTIONS.is_worth_a_log_line() {
                            tracing::warn!(%error, %client, "connection refused");
                        }
                    }
                    Err(_) => {}
                }
                drop(permit);
            });
        }
    }
}
