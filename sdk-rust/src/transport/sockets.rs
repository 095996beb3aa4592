//! Opens the socket below a connection: TCP, or a Unix socket.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use http::Uri;
use http::uri::Authority;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use tower_service::Service;

use super::greeting::Greeted;
use super::unary_channel::{BoxError, Socket};

/// An endpoint of the form `unix://PATH` or `unix:PATH`, or the same with `unixs` for TLS.
pub(super) struct UnixEndpoint<'a> {
    pub path: &'a str,
    pub is_encrypted: bool,
}

impl<'a> UnixEndpoint<'a> {
    /// Returns `None` for any other kind of endpoint.
    pub fn parse(endpoint: &'a str) -> Option<Self> {
        let (scheme @ ("unix" | "unixs"), rest) = endpoint.split_once(':')? else { return None };
        Some(Self { path: rest.strip_prefix("//").unwrap_or(rest), is_encrypted: scheme == "unixs" })
    }

    /// Returns the URL for requests and for the check of the certificate. As in etcd, its host is the name of the file.
    pub fn origin(&self) -> String {
        let scheme = if self.is_encrypted { "https" } else { "http" };
        let file = self.path.rsplit('/').next().unwrap_or_default();
        let host = if file.parse::<Authority>().is_ok() { file } else { "localhost" };
        format!("{scheme}://{host}")
    }
}

/// Opens the sockets of a `unix:` endpoint, in place of its path.
#[derive(Clone)]
pub struct SocketSource(pub Arc<dyn Fn() -> std::io::Result<Box<dyn Socket>> + Send + Sync>);

impl std::fmt::Debug for SocketSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SocketSource")
    }
}

/// Opens sockets to one member.
#[derive(Clone, Debug)]
pub(super) enum Sockets {
    Tcp(HttpConnector, Uri),
    Unix(String),
    Supplied(SocketSource),
}

/// Opens the sockets of connections without TLS. Ignores the URI that is passed in, which cannot hold a path to a socket.
impl Service<Uri> for Sockets {
    type Response = TokioIo<Box<dyn Socket>>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let opening = self.clone().open();
        Box::pin(async {
            let socket: Box<dyn Socket> = Box::new(Greeted::new(opening.await?.into_inner()));
            Ok(TokioIo::new(socket))
        })
    }
}

impl Sockets {
    /// Opens one socket.
    pub async fn open(self) -> Result<TokioIo<Box<dyn Socket>>, BoxError> {
        let socket: Box<dyn Socket> = match self {
            Self::Tcp(mut tcp, url) => {
                std::future::poll_fn(|cx| tcp.poll_ready(cx)).await?;
                Box::new(tcp.call(url).await?.into_inner())
            }
            Self::Unix(path) => open_unix(path).await?,
            Self::Supplied(source) => source.0()?,
        };
        Ok(TokioIo::new(socket))
    }
}

#[cfg(unix)]
async fn open_unix(path: String) -> io::Result<Box<dyn Socket>> {
    #[cfg(test)]
    if let Some(socket) = crate::virtual_store::connect() {
        return Ok(Box::new(socket?));
    }
    Ok(Box::new(tokio::net::UnixStream::connect(path).await?))
}

#[cfg(not(unix))]
async fn open_unix(_: String) -> io::Result<Box<dyn Socket>> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "this system has no Unix sockets"))
}
