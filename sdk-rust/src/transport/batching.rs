//! Makes `h2` send many small requests with one system call.
//!
//! On a socket with vectored writes, `h2` flushes after every message of 256 bytes or more, to avoid copying it. On other
//! sockets it copies messages below 1 KiB into its buffer, which is far cheaper than a system call for each.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, BufWriter, ReadBuf};

/// Large enough for a frame of the default size and its header, which `h2` writes separately.
const BUFFER_BYTES: usize = 32 << 10;

/// A buffered socket that does not offer vectored writes.
pub(super) struct Batching<S>(BufWriter<S>);

impl<S: AsyncWrite> Batching<S> {
    pub fn new(socket: S) -> Self {
        Self(BufWriter::with_capacity(BUFFER_BYTES, socket))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Batching<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Batching<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
