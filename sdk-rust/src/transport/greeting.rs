//! Holds back the requests of a plain connection until the other side has greeted in HTTP/2.
//!
//! HTTP/2 lets a client send requests before it has heard from the server. If an endpoint lacks its `https://`, or has a
//! wrong port, passwords and tokens would then cross the network in the clear, only to be refused.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;

/// Each side begins with a SETTINGS frame, and the client with a fixed text before it: see RFC 9113, section 3.4.
const CLIENT_TEXT_BYTES: usize = 24;
const FRAME_HEADER_BYTES: usize = 9;
const SETTINGS: u8 = 4;
/// A member that waits for its data begins with this frame instead, so that its clients try another one.
const GOAWAY: u8 = 7;
/// Longest wait for the greeting. Without a limit, a connection that nobody uses any more could never finish closing.
const WAIT_MAX: Duration = Duration::from_secs(20);

/// A socket that sends only the client's preface until it has received the server's.
pub(super) struct Greeted<S> {
    socket: S,
    /// `None` once the server has greeted.
    waiting: Option<Box<Waiting>>,
}

#[derive(Default)]
struct Waiting {
    sent: Vec<u8>,
    /// At most one frame header.
    received: Vec<u8>,
    /// The writer that is held back, and its deadline.
    writer: Option<Waker>,
    deadline: Option<Pin<Box<Sleep>>>,
}

impl Waiting {
    /// Returns how many more bytes are known to belong to the client's preface.
    fn sendable_bytes(&self) -> usize {
        let payload_bytes = match self.sent.get(CLIENT_TEXT_BYTES..) {
            Some(&[high, middle, low, ..]) => u32::from_be_bytes([0, high, middle, low]) as usize,
            _ => 0,
        };
        CLIENT_TEXT_BYTES + FRAME_HEADER_BYTES + payload_bytes - self.sent.len()
    }

    fn has_greeting(&self) -> bool {
        // The length is followed by the type, the flags and the stream.
        matches!(self.received[..], [_, _, _, SETTINGS | GOAWAY, 0, 0, 0, 0, 0])
    }
}

impl<S> Greeted<S> {
    pub fn new(socket: S) -> Self {
        Self { socket, waiting: Some(Box::default()) }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Greeted<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.socket).poll_read(cx, buffer))?;
        let Some(waiting) = &mut self.waiting else { return Poll::Ready(Ok(())) };

        let new = &buffer.filled()[before..];
        waiting.received.extend(new.iter().take(FRAME_HEADER_BYTES - waiting.received.len()));
        if waiting.has_greeting() {
            if let Some(writer) = waiting.writer.take() {
                writer.wake();
            }
            self.waiting = None;
        } else if waiting.received.len() == FRAME_HEADER_BYTES {
            let text =
                "the endpoint does not answer in plain HTTP/2: check the port, or use https:// if it has TLS";
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, text)));
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Greeted<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let Self { socket, waiting } = self.get_mut();
        let Some(waiting) = waiting else { return Pin::new(socket).poll_write(cx, bytes) };

        let sendable = &bytes[..bytes.len().min(waiting.sendable_bytes())];
        if sendable.is_empty() && !bytes.is_empty() {
            waiting.writer = Some(cx.waker().clone());
            let deadline = waiting.deadline.get_or_insert_with(|| Box::pin(tokio::time::sleep(WAIT_MAX)));
            ready!(deadline.as_mut().poll(cx));
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "no HTTP/2 greeting in time")));
        }

        let written = ready!(Pin::new(socket).poll_write(cx, sendable))?;
        waiting.sent.extend(&sendable[..written]);
        Poll::Ready(Ok(written))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.waiting.is_none() {
            return Pin::new(&mut self.socket).poll_write_vectored(cx, slices);
        }
        let first = slices.iter().find(|slice| !slice.is_empty());
        self.poll_write(cx, first.map_or(&[], |slice| slice))
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\x06\x04\0\0\0\0\0\0\x02\0\0\0\0";
    const GREETING: &[u8] = b"\0\0\0\x04\0\0\0\0\0";

    /// Writes a preface and a secret through a pipe of this capacity, and returns all that the server has received.
    async fn received_by_server(answer: &'static [u8], capacity: usize) -> Vec<u8> {
        let (client, mut server) = tokio::io::duplex(capacity);
        let (mut reader, mut writer) = tokio::io::split(Greeted::new(client));
        tokio::spawn(async move { writer.write_all(&[PREFACE, b"secret"].concat()).await });
        tokio::spawn(async move { reader.read_exact(&mut vec![0; answer.len()]).await });

        let mut received = vec![0; PREFACE.len()];
        server.read_exact(&mut received).await.unwrap();
        let _ = server.write_all(answer).await;
        server.read_to_end(&mut received).await.unwrap();
        received
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_server_that_greets_receives_more_than_the_preface() {
        let tls_alert = b"\x15\x03\x03\0\x02\x02\x32";
        let settings_ack = b"\0\0\0\x04\x01\0\0\0\0";
        let others: [&[u8]; 5] = [b"", tls_alert, b"HTTP/1.1 400 Bad Request", settings_ack, &GREETING[..8]];

        for capacity in 1..=64 {
            for answer in [GREETING, b"\0\0\x08\x07\0\0\0\0\0"] {
                assert_eq!(received_by_server(answer, capacity).await, [PREFACE, b"secret"].concat());
            }
            for answer in others {
                assert_eq!(received_by_server(answer, capacity).await, PREFACE, "{answer:?} {capacity}");
            }
        }
    }
}
