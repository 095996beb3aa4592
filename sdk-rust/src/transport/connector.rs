//! TLS connections to one member.
//!
//! The connector of tonic is not sufficient: it reads the certificates only once, and its errors do not distinguish a
//! member that rejects the client certificate from one that is unreachable.

use std::fmt;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http::Uri;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls;
use tokio_rustls::rustls::AlertDescription;
use tokio_rustls::rustls::pki_types::ServerName;
use tower_service::Service;

use super::certificates::{Certificates, HTTP_2};
use super::endpoint::{self, Target};
use super::sockets::Sockets;
use super::unary_channel::{BoxError, Socket};
use crate::error::Result;

/// Opens TLS connections to one member.
#[derive(Clone, Debug)]
pub(crate) struct Connector {
    sockets: Sockets,
    /// Name that the member's certificate must be valid for.
    name: ServerName<'static>,
    certificates: Arc<Certificates>,
    attempts: Arc<Attempts>,
    /// Timeout of a whole connection attempt: DNS, TCP and TLS handshake.
    timeout: Duration,
}

impl Connector {
    pub(super) fn new(
        target: &Target,
        certificates: Arc<Certificates>,
        sockets: Sockets,
        timeout: Duration,
    ) -> Result<Self> {
        let name = certificates.name(endpoint::parse(&target.origin)?.host().unwrap_or_default())?;
        Ok(Self { sockets, name, certificates, attempts: Arc::default(), timeout })
    }

    pub fn attempts(&self) -> &Arc<Attempts> {
        &self.attempts
    }
}

/// Connects to the member and ignores the URI that is passed in. tonic passes an `http` URI, because it accepts `https`
/// only when it handles TLS itself.
impl Service<Uri> for Connector {
    type Response = TokioIo<Connection>;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, BoxError>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.sockets.poll_ready(cx)
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let Self { sockets, name, certificates, attempts, timeout } = self.clone();
        Box::pin(async move {
            let connecting = async {
                let socket = sockets.open().await?.into_inner();
                let config = certificates.config().await;

                let attempt = attempts.begin();
                let handshake = TlsConnector::from(config).connect(name, socket).await;
                let tls = handshake.inspect_err(|error| attempt.failed(error)).map_err(explain)?;

                match tls.get_ref().1.alpn_protocol() {
                    Some(HTTP_2) => {
                        Ok(TokioIo::new(Connection { tls, attempt, has_received: false, write_error: None }))
                    }
                    other => {
                        let other = other.map(String::from_utf8_lossy);
                        Err(format!("member does not offer HTTP/2 by ALPN protocol={other:?}").into())
                    }
                }
            };

            let late = || format!("no TLS connection in time connect_timeout={timeout:?}");
            tokio::time::timeout(timeout, connecting)
                .await
                .unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, late()).into()))
        })
    }
}

/// A TLS connection that detects when the member rejects the client certificate.
///
/// With TLS 1.3, the handshake is complete for the client before the member has checked the client certificate.
/// Requests may therefore be in flight when the member rejects it.
pub(crate) struct Connection {
    tls: TlsStream<Box<dyn Socket>>,
    attempt: Attempt,
    /// Whether the member has sent any data. It does so only after the handshake, so later errors cannot be a rejection
    /// of the client certificate.
    has_received: bool,
    /// A deferred write error, to be returned by the next read.
    write_error: Option<io::Error>,
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection")
            .field("attempt", &self.attempt)
            .field("has_received", &self.has_received)
            .finish_non_exhaustive()
    }
}

impl Connection {
    /// Defers a write error to the next read.
    ///
    /// A member that rejects the client certificate sends a TLS alert and closes the connection. A write can fail
    /// before that alert is read, hiding the real cause. So the write reports success, and the next read returns the
    /// alert, or else the write error.
    fn defer_error<T>(&mut self, written: T, error: io::Error) -> io::Result<T> {
        let has_ended = matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset);
        if self.has_received || !has_ended {
            return Err(error);
        }
        self.write_error.get_or_insert(error);
        Ok(written)
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let polled = Pin::new(&mut self.tls).poll_read(cx, buffer);
        self.has_received |= buffer.filled().len() > before;

        // A member that rejects the client certificate sends a TLS alert as its first data, which fails the read. So
        // an early read error is recorded for the connection attempt. It also takes precedence over a write error that
        // `defer_error` has kept, which is returned only if the read succeeds.
        match (&polled, self.write_error.take()) {
            (Poll::Pending, write_error) => self.write_error = write_error,
            (Poll::Ready(Err(error)), _) if !self.has_received => self.attempt.failed(error),
            (Poll::Ready(Ok(())), Some(error)) => return Poll::Ready(Err(error)),
            (Poll::Ready(_), _) => {}
        }
        polled
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.tls).poll_write(cx, bytes));
        Poll::Ready(written.or_else(|error| self.defer_error(bytes.len(), error)))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.tls).poll_write_vectored(cx, bytes));
        let all = bytes.iter().map(|bytes| bytes.len()).sum();
        Poll::Ready(written.or_else(|error| self.defer_error(all, error)))
    }

    fn is_write_vectored(&self) -> bool {
        self.tls.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = ready!(Pin::new(&mut self.tls).poll_flush(cx));
        Poll::Ready(flushed.or_else(|error| self.defer_error((), error)))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tls).poll_shutdown(cx)
    }
}

#[derive(Debug, Default)]
struct State {
    /// Number of attempts so far. Attempts are numbered from 1.
    latest: u64,
    /// Whether the latest attempt has ended.
    is_over: bool,
    /// First attempt in the latest run of consecutive rejections; 0 if there is none.
    first_refused: u64,
    /// Last attempt in that run; 0 if there is none.
    last_refused: u64,
    /// Alert of the last rejected attempt.
    alert: Option<AlertDescription>,
}

/// Results of the attempts to connect to one member.
///
/// hyper and h2 do not always report why a connection ended, so the outcomes are recorded here. A failed call could
/// have used any of several connections. If the member rejected the handshake on all of them, it cannot have received
/// the call.
#[derive(Debug, Default)]
pub(crate) struct Attempts(Mutex<State>);

impl Attempts {
    fn begin(self: &Arc<Self>) -> Attempt {
        let mut state = self.0.lock();
        state.latest += 1;
        state.is_over = false;
        Attempt { of: self.clone(), number: state.latest }
    }

    /// Returns the number of the earliest connection attempt that could carry a call sent now.
    pub fn mark(&self) -> u64 {
        let state = self.0.lock();
        // Without a live connection, the call needs the next attempt.
        if state.latest == 0 || state.is_over { state.latest + 1 } else { state.latest }
    }

    /// Returns the member's TLS alert if it rejected attempt `mark` and every attempt since.
    pub fn refusal_since(&self, mark: u64) -> Option<AlertDescription> {
        let state = self.0.lock();
        let is_in_run = (state.first_refused..=state.last_refused).contains(&mark);
        let is_run_unbroken = state.last_refused == state.latest;
        if is_in_run && is_run_unbroken { state.alert } else { None }
    }
}

/// One attempt to connect, including the resulting connection.
#[derive(Debug)]
struct Attempt {
    of: Arc<Attempts>,
    number: u64,
}

impl Attempt {
    /// Records the error of the handshake, or of the first read after it, if the member has rejected the client
    /// certificate. This attempt then extends the run of consecutive rejected attempts, or starts a new run.
    fn failed(&self, error: &io::Error) {
        let Some(alert) = refusal(error) else { return };
        let mut state = self.of.0.lock();

        let last = state.last_refused;
        // The same attempt can report a failure twice.
        let continues_run = last != 0 && (last == self.number || last + 1 == self.number);
        if !continues_run {
            state.first_refused = self.number;
        }
        state.last_refused = self.number;
        state.alert = Some(alert);
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        let mut state = self.of.0.lock();
        // The end of an older attempt does not end the latest one.
        state.is_over |= state.latest == self.number;
    }
}

/// Rewords the handshake errors for which rustls prints only the name of a variant.
fn explain(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(invalid)) => {
            io::Error::new(error.kind(), folkmoot_trust::explain(invalid, "the member"))
        }
        _ => error,
    }
}

/// Returns the alert if the member rejected the client certificate or requires one.
fn refusal(error: &io::Error) -> Option<AlertDescription> {
    let rustls::Error::AlertReceived(alert) = error.get_ref()?.downcast_ref()? else { return None };
    matches!(
        alert,
        AlertDescription::AccessDenied
            | AlertDescription::BadCertificate
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateRequired
            | AlertDescription::CertificateRevoked
            | AlertDescription::CertificateUnknown
            // Sent if the issuer has the same name as a trusted CA but a different key.
            | AlertDescription::DecryptError
            | AlertDescription::UnknownCA
            | AlertDescription::UnsupportedCertificate
    )
    .then_some(*alert)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn alert(alert: AlertDescription) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, rustls::Error::AlertReceived(alert))
    }

    #[test]
    fn only_alerts_about_certificates_are_refusals() {
        let required = AlertDescription::CertificateRequired;
        assert_eq!(refusal(&alert(required)), Some(required));
        assert_eq!(refusal(&alert(AlertDescription::InternalError)), None);
        assert_eq!(refusal(&io::ErrorKind::ConnectionReset.into()), None);
    }

    #[test]
    fn a_call_counts_as_refused_only_if_every_connection_it_could_have_used_was_refused() {
        let refused = alert(AlertDescription::UnknownCA);
        let lost = io::ErrorKind::ConnectionReset.into();
        let attempts = Arc::<Attempts>::default();
        let before_all = attempts.mark();
        assert_eq!(attempts.refusal_since(before_all), None);

        let first = attempts.begin();
        assert_eq!(attempts.mark(), before_all);
        assert_eq!(attempts.refusal_since(before_all), None);
        first.failed(&refused);
        first.failed(&refused);
        assert!(attempts.refusal_since(before_all).is_some());
        drop(first);
        let after_first = attempts.mark();
        assert_eq!(attempts.refusal_since(after_first), None);
        attempts.begin().failed(&refused);
        assert!(attempts.refusal_since(before_all).is_some());
        assert!(attempts.refusal_since(after_first).is_some());

        // The call may have been sent on the lost connection.
        let third = attempts.begin();
        let with_third = attempts.mark();
        third.failed(&lost);
        assert_eq!(attempts.refusal_since(with_third), None);
        let fourth = attempts.begin();
        let with_fourth = attempts.mark();
        fourth.failed(&refused);
        assert!(attempts.refusal_since(with_fourth).is_some());
        assert_eq!(attempts.refusal_since(with_third), None);
        assert_eq!(attempts.refusal_since(before_all), None);

        // The call may still be sent on the open connection.
        let _fifth = attempts.begin();
        assert_eq!(attempts.refusal_since(with_fourth), None);
    }
}
