//! The byte stream of a connection, with or without TLS.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsStream;

use crate::certificate::Certificate;
use crate::clients::InUse;
use crate::revocation::OpenConnection;
use crate::socket::Socket;

/// A connection that is ready for data. It ends with an error once a certificate of the other side is revoked.
///
/// With TLS, written bytes may wait in memory until the stream is flushed.
pub struct Stream {
    io: Io,
    certificate: Option<Certificate>,
    open: Option<OpenConnection>,
    _in_use: Option<Arc<InUse>>,
}

enum Io {
    Plain(Socket),
    Tls(Box<TlsStream<Socket>>),
}

impl Stream {
    /// Returns a connection without TLS.
    ///
    /// # Errors
    /// The connection has ended.
    pub fn plain(socket: impl Into<Socket>) -> io::Result<Self> {
        let socket = socket.into();
        socket.set_nodelay()?;
        Ok(Self { io: Io::Plain(socket), certificate: None, open: None, _in_use: None })
    }

    pub(crate) fn encrypted(
        stream: TlsStream<Socket>,
        certificate: Option<Certificate>,
        open: Option<OpenConnection>,
    ) -> Self {
        Self { io: Io::Tls(Box::new(stream)), certificate, open, _in_use: None }
    }

    /// Makes a client's certificate count as in use while this connection is open.
    pub(crate) fn holding(self, in_use: Option<Arc<InUse>>) -> Self {
        Self { _in_use: in_use, ..self }
    }

    /// Returns whether the connection uses TLS.
    pub fn is_encrypted(&self) -> bool {
        matches!(self.io, Io::Tls(_))
    }

    /// Returns the remote side's verified certificate; `None` if the connection is plaintext or no certificate was
    /// required.
    pub fn certificate(&self) -> Option<&Certificate> {
        self.certificate.as_ref()
    }

    fn check(&self, cx: &Context<'_>) -> io::Result<()> {
        match &self.open {
            Some(open) if open.is_revoked(cx.waker()) => {
                let text = "certificate of the other side was revoked";
                Err(io::Error::new(io::ErrorKind::PermissionDenied, text))
            }
            _ => Ok(()),
        }
    }
}

impl std::fmt::Debug for Stream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let encrypted = self.is_encrypted();
        f.debug_struct("Stream")
            .field("encrypted", &encrypted)
            .field("certificate", &self.certificate)
            .finish()
    }
}

/// Evaluates an expression on the inner stream, whether plaintext or TLS.
macro_rules! either {
    ($io:expr, $stream:ident => $value:expr) => {
        match $io {
            Io::Plain($stream) => $value,
            Io::Tls($stream) => $value,
        }
    };
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // Only reads check for revocation. The reading task is woken and drops the connection, which also stops any
        // writers.
        self.check(cx)?;
        either!(&mut self.io, stream => Pin::new(stream).poll_read(cx, buf))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        either!(&mut self.io, stream => Pin::new(stream).poll_write(cx, buf))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        either!(&mut self.io, stream => Pin::new(stream).poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        either!(&self.io, stream => stream.is_write_vectored())
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(&mut self.io, stream => Pin::new(stream).poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(&mut self.io, stream => Pin::new(stream).poll_shutdown(cx))
    }
}
