//! Client listeners: TCP and Unix sockets, with and without TLS.

use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::FileTypeExt as _;
use std::os::unix::net as unix;
use std::path::{Path, PathBuf};
use std::time::Duration;

use folkmoot_tls::{AcceptError, Acceptor, Socket, listen};

use crate::config::{ServiceUrl, Settings};
use crate::log::LogThrottle;
use crate::member::StartError;
use crate::os::enable_keepalive;

/// Minimum interval between log lines about refused connections, per listener.
const LOG_EVERY: Duration = Duration::from_secs(1);

/// A bound listener. URLs with the same address share one, such as `http://0.0.0.0:2379` and `https://0.0.0.0:2379`.
pub struct Listener {
    socket: Bound,
    /// Its URLs, updated with the port that was actually bound.
    pub urls: Vec<ServiceUrl>,
    /// Requests that it answers.
    pub serves: Serves,
}

enum Bound {
    Tcp(std::net::TcpListener),
    Unix(unix::UnixListener, SocketFile),
}

/// Removes the file of a Unix socket when dropped.
pub struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // Ignore errors: a leftover file is removed at the next startup.
        let _ = std::fs::remove_file(&self.0);
    }
}

/// Binds the client, HTTP-only and metrics listeners.
///
/// # Errors
/// The first address that cannot be used.
pub fn bind(settings: &Settings) -> Result<Vec<Listener>, StartError> {
    let calls = if settings.listen_client_http.is_empty() { Serves::Everything } else { Serves::Grpc };
    let lists = [
        (&settings.listen_client, calls, "--listen-client-urls"),
        (&settings.listen_client_http, Serves::Http, "--listen-client-http-urls"),
        (&settings.listen_metrics, Serves::Metrics, "--listen-metrics-urls"),
    ];

    let mut listeners = Vec::new();
    for (urls, serves, flag) in lists {
        for urls in by_address(urls) {
            let url = urls[0].to_string();
            let listener = Listener::bind(urls, serves);
            let purpose = if serves == Serves::Metrics { "metrics" } else { "clients" };
            listeners.push(listener.map_err(|source| StartError::Listen { purpose, flag, url, source })?);
        }
    }
    Ok(listeners)
}

/// Groups URLs that differ only in their use of TLS. Groups are ordered by first appearance.
pub fn by_address(urls: &[ServiceUrl]) -> Vec<Vec<&ServiceUrl>> {
    let mut groups: Vec<Vec<&ServiceUrl>> = Vec::new();
    for url in urls {
        match groups.iter_mut().find(|group| group[0].shares_address(url)) {
            Some(group) => group.push(url),
            None => groups.push(vec![url]),
        }
    }
    groups
}

impl Listener {
    /// Binds the address that all `urls` share. There must be at least one.
    fn bind(urls: Vec<&ServiceUrl>, serves: Serves) -> io::Result<Self> {
        let mut urls: Vec<ServiceUrl> = urls.into_iter().cloned().collect();
        let socket = match urls[0].bind_ip() {
            _ if urls[0].is_unix() => {
                let path = PathBuf::from(&urls[0].host);
                remove_stale(&path)?;
                Bound::Unix(unix::UnixListener::bind(&path)?, SocketFile(path))
            }
            Some(ip) => {
                let listener = listen::listen((ip, urls[0].port).into())?;
                enable_keepalive(&listener)?;
                crate::os::limit_unsent_bytes(&listener);

                let port = listener.local_addr()?.port();
                for url in &mut urls {
                    url.port = port;
                }
                Bound::Tcp(listener)
            }
            None => return Err(io::Error::other("host is not an IP address")),
        };
        Ok(Self { socket, urls, serves })
    }

    /// Returns the address; `None` for a Unix socket.
    pub fn address(&self) -> Option<SocketAddr> {
        match &self.socket {
            Bound::Tcp(listener) => listener.local_addr().ok(),
            Bound::Unix(..) => None,
        }
    }

    /// Returns the address or the path, for logs.
    pub fn place(&self) -> String {
        self.address().map_or_else(|| self.urls[0].host.clone(), |address| address.to_string())
    }

    /// Returns a second handle to a TCP listener, in the current runtime; `None` for a Unix socket.
    pub(super) fn duplicate(&self) -> io::Result<Option<tokio::net::TcpListener>> {
        let Bound::Tcp(listener) = &self.socket else { return Ok(None) };
        tokio::net::TcpListener::from_std(listener.try_clone()?).map(Some)
    }

    /// Registers the listener with the current runtime.
    pub fn register(self) -> io::Result<RegisteredListener> {
        match self.socket {
            Bound::Tcp(listener) => Ok(RegisteredListener::Tcp(tokio::net::TcpListener::from_std(listener)?)),
            Bound::Unix(listener, file) => {
                listener.set_nonblocking(true)?;
                Ok(RegisteredListener::Unix(tokio::net::UnixListener::from_std(listener)?, file))
            }
        }
    }
}

/// Removes a leftover Unix socket file, unless a server is still listening on it.
fn remove_stale(path: &Path) -> io::Result<()> {
    match std::fs::metadata(path) {
        Ok(metadata) if !metadata.file_type().is_socket() => {
            Err(io::Error::new(io::ErrorKind::AlreadyExists, "path exists and is not a socket"))
        }
        Ok(_) if unix::UnixStream::connect(path).is_ok() => Err(io::ErrorKind::AddrInUse.into()),
        Ok(_) => std::fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// A listener that is registered with a runtime.
pub enum RegisteredListener {
    /// TCP.
    Tcp(tokio::net::TcpListener),
    /// A Unix socket, and its file, which is removed when this is dropped.
    Unix(tokio::net::UnixListener, #[expect(dead_code, reason = "only its drop matters")] SocketFile),
}

impl RegisteredListener {
    /// Accepts a connection. Cancel safe.
    pub async fn accept(&self) -> io::Result<Accepted> {
        match self {
            Self::Tcp(listener) => {
                let (stream, peer) = listen::accept(listener).await?;
                Ok(Accepted::Tcp(stream.into_std()?, peer))
            }
            Self::Unix(listener, _) => {
                let (stream, _) = listener.accept().await?;
                Ok(Accepted::Unix(stream.into_std()?))
            }
        }
    }
}

/// An accepted connection on its way to the runtime that serves it.
pub enum Accepted {
    /// TCP, with the address of the client.
    Tcp(std::net::TcpStream, SocketAddr),
    /// Unix socket.
    Unix(unix::UnixStream),
}

impl Accepted {
    /// Returns the address of the client; `None` on a Unix socket.
    pub fn peer(&self) -> Option<SocketAddr> {
        match self {
            Self::Tcp(_, peer) => Some(*peer),
            Self::Unix(_) => None,
        }
    }

    /// Registers the connection with the current runtime.
    pub fn register(self) -> io::Result<Socket> {
        match self {
            Self::Tcp(stream, _) => Ok(tokio::net::TcpStream::from_std(stream)?.into()),
            Self::Unix(stream) => Ok(tokio::net::UnixStream::from_std(stream)?.into()),
        }
    }
}

/// Per-listener state shared by all of its connections.
pub struct Service {
    /// Performs the handshake on each new connection.
    pub acceptor: Acceptor,
    /// The kinds of requests that the listener serves.
    pub serves: Serves,
    refused: LogThrottle,
}

impl Service {
    /// Creates the shared state for a listener.
    pub fn new(acceptor: Acceptor, serves: Serves) -> Self {
        Self { acceptor, serves, refused: LogThrottle::new(1, LOG_EVERY) }
    }

    /// Logs a refused connection, unless another one was logged a moment ago.
    pub fn log_refused(&self, peer: Option<SocketAddr>, error: &AcceptError) {
        let peer = peer.map(|peer| peer.to_string());
        if !error.is_notable() {
            tracing::debug!("remote-addr" = peer, %error, "connection ended before its handshake");
            return;
        }

        let Some(suppressed) = self.refused.admit() else { return };
        tracing::warn!("remote-addr" = peer, %error, suppressed, "rejected connection on client endpoint");
    }
}

/// Kinds of requests that a listener answers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Serves {
    /// gRPC calls and plain HTTP requests.
    Everything,
    /// gRPC calls.
    Grpc,
    /// gRPC calls with all permissions. Only the member's own scan has such connections, and no listener.
    Member,
    /// Plain HTTP requests.
    Http,
    /// Plain HTTP requests for metrics and health checks.
    Metrics,
}

impl Serves {
    /// Returns the label that etcd's logs use for this kind of traffic.
    pub fn traffic(self) -> &'static str {
        match self {
            Self::Everything => "grpc+http",
            Self::Grpc | Self::Member => "grpc",
            Self::Http | Self::Metrics => "http",
        }
    }
}
