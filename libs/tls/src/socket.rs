//! Connected sockets: TCP and Unix.

use std::io::{self, IoSlice};
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::Pin;
use std::task::{Context, Poll};

use rustix::net::{RecvFlags, recv};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::{TcpStream, UnixStream};

/// The parts of a vectored write of up to this size are joined and sent with `send`. `writev` goes through the kernel's
/// file layer, which costs more than the copy.
const JOINED_BYTES_MAX: usize = 2 << 10;

/// A connected socket.
#[derive(Debug)]
pub enum Socket {
    /// TCP.
    Tcp(TcpStream),
    /// Unix socket.
    Unix(UnixStream),
}

impl From<TcpStream> for Socket {
    fn from(stream: TcpStream) -> Self {
        Self::Tcp(stream)
    }
}

impl From<UnixStream> for Socket {
    fn from(stream: UnixStream) -> Self {
        Self::Unix(stream)
    }
}

/// Evaluates an expression on the inner stream, whether TCP or Unix.
macro_rules! either {
    ($socket:expr, $stream:ident => $value:expr) => {
        match $socket {
            Socket::Tcp($stream) => $value,
            Socket::Unix($stream) => $value,
        }
    };
}

impl Socket {
    /// Sets `TCP_NODELAY`, so that small messages are sent without delay.
    pub(crate) fn set_nodelay(&self) -> io::Result<()> {
        match self {
            Self::Tcp(stream) => stream.set_nodelay(true),
            Self::Unix(_) => Ok(()),
        }
    }

    /// Waits for the first byte and returns it without removing it; `None` if the connection was closed.
    pub(crate) async fn first_byte(&self) -> io::Result<Option<u8>> {
        let mut byte = [0];
        loop {
            either!(self, stream => stream.readable().await)?;
            let peek = || Ok(recv(self, &mut byte, RecvFlags::PEEK)?.1);
            match either!(self, stream => stream.try_io(Interest::READABLE, peek)) {
                Ok(0) => return Ok(None),
                Ok(_) => return Ok(Some(byte[0])),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        either!(self, stream => stream.as_fd())
    }
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        either!(self.get_mut(), stream => Pin::new(stream).poll_read(cx, buf))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        either!(self.get_mut(), stream => Pin::new(stream).poll_write(cx, buf))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let [only] = bufs {
            return self.poll_write(cx, only);
        }
        let total_bytes: usize = bufs.iter().map(|buf| buf.len()).sum();
        if total_bytes > JOINED_BYTES_MAX {
            return either!(self.get_mut(), stream => Pin::new(stream).poll_write_vectored(cx, bufs));
        }

        let mut joined = [0; JOINED_BYTES_MAX];
        let mut length = 0;
        for buf in bufs {
            joined[length..][..buf.len()].copy_from_slice(buf);
            length += buf.len();
        }
        self.poll_write(cx, &joined[..length])
    }

    fn is_write_vectored(&self) -> bool {
        either!(self, stream => stream.is_write_vectored())
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(self.get_mut(), stream => Pin::new(stream).poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(self.get_mut(), stream => Pin::new(stream).poll_shutdown(cx))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn a_vectored_write_keeps_the_order_of_its_parts_at_any_size() {
        for length in [3, JOINED_BYTES_MAX, JOINED_BYTES_MAX + 1] {
            let (one, mut other) = UnixStream::pair().expect("a pair of sockets");
            let mut socket = Socket::from(one);
            let sent = Vec::from_iter((0..length).map(|at| (at % 251) as u8));
            let parts = [&sent[..1], &[], &sent[1..]].map(IoSlice::new);
            assert_eq!(socket.write_vectored(&parts).await.expect("is written"), length);
            drop(socket);
            let mut received = Vec::new();
            other.read_to_end(&mut received).await.expect("is read");
            assert_eq!(received, sent);
        }
    }
}
