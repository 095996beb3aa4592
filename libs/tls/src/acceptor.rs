//! Server-side TLS handshakes for incoming connections.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use folkmoot_trust::Trust;
use tokio::sync::Semaphore;
use tokio_rustls::rustls::server::{NoServerSessionStorage, ResolvesServerCert};
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::{self, ServerConfig};
use tokio_rustls::{LazyConfigAcceptor, TlsStream};

use crate::certificate::Certificate;
use crate::clients::{ClientCertificates, Clients};
use crate::error::{TlsError, explain};
use crate::files::{self, Identity};
use crate::issued::IssuedCertificate;
use crate::options::{TlsOptions, TlsProtocol};
use crate::protocol::Protocol;
use crate::reload::Reloaded;
use crate::revocation::Revocations;
use crate::socket::Socket;
use crate::state::{Credentials, TlsState};
use crate::stream::Stream;
use crate::verify::{Remote, verifier, with_remote};

/// Maximum number of handshakes that an acceptor processes concurrently; further ones wait. A handshake that is
/// waiting for its client does not count, so stalled clients cannot block others.
const HANDSHAKES_MAX: usize = 64;

/// First byte of every TLS connection: the type of a handshake record.
const HANDSHAKE_RECORD: u8 = 22;

/// Why a connection was not accepted.
#[derive(Debug, thiserror::Error)]
pub enum AcceptError {
    /// The connection ended before the handshake was complete.
    #[error("connection ended before the TLS handshake was complete")]
    Closed,
    /// The client did not complete the handshake in time.
    #[error("client did not complete the TLS handshake within {0:?}")]
    TimedOut(Duration),
    /// The client sent something other than TLS.
    #[error("client does not use TLS, connect with https")]
    NotTls,
    /// One side rejected the other during the handshake.
    #[error("{reason}{}", certificate.as_ref().map_or_else(String::new, |sent| format!("; certificate=\"{sent}\"")))]
    Refused {
        /// The reason.
        reason: String,
        /// The client's certificate, if it sent one. It may not be valid.
        certificate: Option<Certificate>,
    },
}

impl AcceptError {
    /// Returns whether the error is worth showing to an operator. Port scanners and health checks routinely cause the
    /// other kinds.
    pub fn is_notable(&self) -> bool {
        matches!(self, Self::NotTls | Self::Refused { .. })
    }
}

impl From<io::Error> for AcceptError {
    fn from(error: io::Error) -> Self {
        let is_tls_error = error.get_ref().is_some_and(|inner| inner.is::<rustls::Error>());
        if is_tls_error { Self::Refused { reason: explain(&error), certificate: None } } else { Self::Closed }
    }
}

/// Sets up incoming connections as TLS or plaintext; one port can serve both. Clones share the loaded certificates.
#[derive(Clone)]
pub struct Acceptor {
    tls: Option<Arc<Handshakes>>,
    accepts_plain: bool,
}

impl Acceptor {
    /// Returns an acceptor for connections without TLS.
    pub fn plain() -> Self {
        Self { tls: None, accepts_plain: true }
    }

    /// Returns a TLS acceptor. `alpn` lists the application protocols in order of preference; leave it empty to skip
    /// ALPN.
    ///
    /// # Errors
    /// A setting is invalid, or a file cannot be used. The error names it.
    pub fn new(options: &TlsOptions, protocol: &TlsProtocol, alpn: &[&[u8]]) -> Result<Self, TlsError> {
        let handshakes = Handshakes::new(options, protocol, alpn)?;
        Ok(Self { tls: Some(Arc::new(handshakes)), accepts_plain: false })
    }

    /// Makes this acceptor accept plaintext connections too. It distinguishes them from TLS by their first byte.
    pub fn or_plain(self) -> Self {
        Self { accepts_plain: true, ..self }
    }

    /// Returns whether connections may use TLS.
    pub fn accepts_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Returns the state of the certificates in use.
    pub fn state(&self) -> TlsState {
        let Some(tls) = &self.tls else { return TlsState::default() };
        let is_unusable = tls.settings.is_stale() || tls.revocations.is_stale();
        TlsState { is_unusable, ..tls.settings.current().expiries.clone() }
    }

    /// Returns the state of the clients' certificates at `now`, in seconds since 1970. Visits each of them.
    pub fn client_certificates(&self, now: i64) -> ClientCertificates {
        self.tls.as_ref().map(|tls| tls.clients.survey(now)).unwrap_or_default()
    }

    /// Performs the handshake of an accepted connection. Call it in the connection's own task, not in the accept loop.
    ///
    /// # Errors
    /// The client did not complete the handshake in time, or one side rejected the other.
    pub async fn accept(&self, socket: impl Into<Socket>) -> Result<Stream, AcceptError> {
        let socket = socket.into();
        let Some(tls) = &self.tls else { return Ok(Stream::plain(socket)?) };

        let accepted = async {
            match socket.first_byte().await? {
                None => Err(AcceptError::Closed),
                Some(HANDSHAKE_RECORD) => tls.perform(socket).await,
                Some(_) if self.accepts_plain => Ok(Stream::plain(socket)?),
                Some(_) => Err(AcceptError::NotTls),
            }
        };

        tokio::time::timeout(tls.timeout, accepted).await.unwrap_or(Err(AcceptError::TimedOut(tls.timeout)))
    }
}

struct Handshakes {
    settings: Reloaded<Settings>,
    permits: Semaphore,
    timeout: Duration,
    revocations: Arc<Revocations>,
    clients: Arc<Clients>,
}

/// Settings loaded from the certificate, key and CA files.
struct Settings {
    config: Arc<ServerConfig>,
    expiries: TlsState,
    trust: Option<Trust>,
}

impl Handshakes {
    fn new(options: &TlsOptions, protocol: &TlsProtocol, alpn: &[&[u8]]) -> Result<Self, TlsError> {
        let timeout = protocol.handshake_timeout;
        let permits = Semaphore::new(HANDSHAKES_MAX);
        let protocol = protocol.parse()?;
        options.check()?;

        let identity = Identity::of_server(options);
        let files: Vec<PathBuf> =
            identity.iter().flat_map(Identity::paths).chain(options.trusted_ca_file.clone()).collect();
        let alpn: Vec<Vec<u8>> = alpn.iter().map(|name| name.to_vec()).collect();
        let revocations = Revocations::start(options.crl_file.as_deref())?;

        let options = options.clone();
        let revoked = Arc::clone(&revocations);
        let make = move || Settings::load(&options, &protocol, identity.as_ref(), &revoked, &alpn);
        let clients = Arc::new(Clients::default());
        let connected = Arc::clone(&clients);
        let changed =
            move |settings: &Settings| settings.trust.iter().for_each(|trust| connected.check_with(trust));
        let settings = Reloaded::start(files, make, changed)?;
        Ok(Self { settings, permits, timeout, revocations, clients })
    }

    async fn perform(&self, socket: Socket) -> Result<Stream, AcceptError> {
        socket.set_nodelay()?;
        let hello = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), socket).await?;

        let handshake = {
            let _permit = self.permits.acquire().await.expect("the semaphore is never closed");
            // Computes the keys and the signature, which takes up to a millisecond.
            let handshake = hello.into_stream(Arc::clone(&self.settings.current().config));
            tokio::task::yield_now().await;
            handshake
        };

        let (result, Remote { certificate, chain }) = with_remote(handshake).await;
        let result = result.and_then(|stream| Ok((stream, self.revocations.register(&chain)?)));
        match result.map_err(AcceptError::from) {
            Ok((stream, open)) => {
                let (_, connection) = stream.get_ref();
                let in_use = connection.peer_certificates().and_then(|chain| self.clients.add(chain));
                Ok(Stream::encrypted(TlsStream::Server(stream), certificate, open).holding(in_use))
            }
            Err(AcceptError::Refused { reason, .. }) => {
                self.clients.refused.fetch_add(certificate.is_some().into(), Ordering::Relaxed);
                Err(AcceptError::Refused { reason, certificate })
            }
            Err(error) => Err(error),
        }
    }
}

impl Settings {
    fn load(
        options: &TlsOptions,
        protocol: &Protocol,
        identity: Option<&Identity>,
        revocations: &Arc<Revocations>,
        alpn: &[Vec<u8>],
    ) -> Result<Self, TlsError> {
        let Protocol { provider, versions } = protocol;
        let certificate: Arc<dyn ResolvesServerCert> = match (identity, &options.issuance) {
            (Some(identity), _) => {
                let key = identity.load(provider)?;
                identity.warn_unless_valid(&key);
                Arc::new(SingleCertAndKey::from(key))
            }
            (None, Some(issuance)) => IssuedCertificate::new(issuance)?,
            (None, None) => return Err(TlsError("TLS requires cert-file and key-file".into())),
        };
        let Credentials { expiries, trust, .. } = Credentials::load(options, identity, provider)?;

        let builder = ServerConfig::builder_with_provider(Arc::clone(provider))
            .with_protocol_versions(versions)
            .map_err(|error| TlsError(format!("versions and cipher suites of TLS do not fit: {error}")))?;
        let builder = match files::trust(options, provider)? {
            None => builder.with_no_client_auth(),
            Some(trust) => builder.with_client_cert_verifier(verifier(trust, revocations, options, provider)),
        };

        let mut config = builder.with_cert_resolver(certificate);
        config.alpn_protocols = alpn.to_vec();
        if options.has_authorities() {
            // Disable session resumption: the certificate of a resumed session would not be verified again.
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
        }
        Ok(Self { config: Arc::new(config), expiries, trust })
    }
}
