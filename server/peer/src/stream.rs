//! Byte streams between members: TCP, with or without TLS. This module hides the difference from the rest of the crate.
//!
//! If a connecting member presents a certificate, it must cover a host in that member's peer URLs. This stops one
//! member from posing as another.

use std::time::Duration;

use folkmoot_core::types::MemberId;
use folkmoot_tls::{
    AcceptError, Acceptor, Certificate, Connector, Stream, TlsError, TlsOptions, TlsProtocol, explain,
};
use tokio::io::split;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::dial_error::DialError;
use crate::handshake::Refusal;
use crate::member::PeerMember;
use crate::url::PeerUrl;

pub(crate) type ReadHalf = tokio::io::ReadHalf<Stream>;
pub(crate) type WriteHalf = tokio::io::WriteHalf<Stream>;

/// Certificates for connections between members, and the rules for them. The default can only connect without TLS.
#[derive(Clone, Debug, Default)]
pub struct PeerTls {
    options: TlsOptions,
    connector: Connector,
}

impl PeerTls {
    /// Loads the certificate and key files for outgoing connections.
    ///
    /// # Errors
    /// A setting is invalid, or a file cannot be used. The error names it.
    pub fn new(options: &TlsOptions, protocol: &TlsProtocol) -> Result<Self, TlsError> {
        Ok(Self { options: options.clone(), connector: Connector::new(options, protocol)? })
    }

    /// Returns the connector for outgoing connections.
    pub fn connector(&self) -> &Connector {
        &self.connector
    }

    /// Returns the acceptor for the connections of other members. `options` may name a self-signed certificate that
    /// this member created after [`Self::new`].
    ///
    /// # Errors
    /// Like [`Self::new`].
    pub fn acceptor(options: &TlsOptions, protocol: &TlsProtocol) -> Result<Acceptor, TlsError> {
        // The allowed names are checked after the TLS handshake, so that a refused member receives the reason.
        let allowed_cn = Vec::new();
        let allowed_hostname = Vec::new();
        Acceptor::new(&TlsOptions { allowed_cn, allowed_hostname, ..options.clone() }, protocol, &[])
    }

    /// Checks the name in the certificate of a server that has connected, which need not be a member yet.
    pub(crate) fn check_name(&self, certificate: Option<&Certificate>) -> Result<(), Refusal> {
        match certificate {
            Some(certificate) => self.options.check_name(certificate).map_err(Refusal::Certificate),
            // A certificate can be missing only if the acceptor does not require one, or also accepts plaintext.
            None => Ok(()),
        }
    }

    /// Checks the certificate with which `member` has connected, after [`Self::check_name`].
    pub(crate) fn check_member(
        &self,
        certificate: Option<&Certificate>,
        member: &PeerMember,
    ) -> Result<(), Refusal> {
        let Some(certificate) = certificate else { return Ok(()) };
        let covers = |url: &String| PeerUrl::parse(url).is_ok_and(|url| certificate.covers(&url.host));
        if self.options.skip_client_san_verification || member.urls.iter().any(covers) {
            return Ok(());
        }
        Err(Refusal::Certificate(not_covered(certificate, member.id, &member.urls)))
    }

    /// Connects to a peer URL, with a timeout for the connection and one for the TLS handshake.
    pub(crate) async fn dial(
        &self,
        url: &PeerUrl,
        dial_timeout: Duration,
        tls_timeout: Duration,
    ) -> Result<(ReadHalf, WriteHalf), DialError> {
        let timed_out = |within| DialError::TimedOut { url: url.clone(), within };
        let failed = |source| DialError::Connect { url: url.clone(), source };
        let connected = TcpStream::connect((url.host.as_str(), url.port));
        let tcp = timeout(dial_timeout, connected).await.map_err(|_| timed_out(dial_timeout))?;
        let tcp = tcp.map_err(failed)?;
        if !url.tls {
            return Stream::plain(tcp).map(split).map_err(failed);
        }
        let secured = timeout(tls_timeout, self.connector.connect(tcp, &url.host)).await;
        let secured = secured.map_err(|_| timed_out(tls_timeout))?;
        secured.map(split).map_err(|error| DialError::Tls { url: url.clone(), reason: explain(&error) })
    }
}

fn not_covered(certificate: &Certificate, member: MemberId, urls: &[String]) -> String {
    let urls = urls.join(",");
    format!(
        "certificate covers no host of the member's peer URLs: member={member} peer-urls={urls} \
         certificate=\"{certificate}\""
    )
}

/// Prepares an accepted connection. Returns its halves, and the certificate of the other side. The caller sets the
/// timeout.
pub(crate) async fn accepted(
    acceptor: &Acceptor,
    tcp: TcpStream,
) -> Result<(ReadHalf, WriteHalf, Option<Certificate>), AcceptError> {
    let stream = acceptor.accept(tcp).await?;
    let certificate = stream.certificate().cloned();
    let (read, write) = split(stream);
    Ok((read, write, certificate))
}

/// Writes `refusal` without blocking. The caller closes the connection.
pub(crate) fn reject(tcp: &TcpStream, refusal: &[u8]) {
    // After a failed write the dialler sees only the closed connection.
    let _ = tcp.try_write(refusal);
}
