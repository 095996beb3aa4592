//! Outgoing connections.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use folkmoot_trust::Verifier;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::{CertificateError, ClientConfig};
use tokio_rustls::{TlsConnector, TlsStream};

use crate::error::TlsError;
use crate::files::{self, Identity, authorities_of_the_system};
use crate::issued::IssuedCertificate;
use crate::options::{TlsOptions, TlsProtocol};
use crate::protocol::Protocol;
use crate::reload::Reloaded;
use crate::revocation::Revocations;
use crate::socket::Socket;
use crate::state::{Credentials, TlsState};
use crate::stream::Stream;
use crate::verify::{Remote, verifier, with_remote};

/// Opens TLS connections to other servers. Clones share the loaded certificates. The default trusts no certificate
/// authority, so it cannot connect to any server.
#[derive(Clone, Default)]
pub struct Connector {
    tls: Option<Arc<Handshakes>>,
}

struct Handshakes {
    options: TlsOptions,
    config: Reloaded<Settings>,
    revocations: Arc<Revocations>,
}

/// Settings loaded from the certificate, key and CA files.
struct Settings {
    client: Arc<ClientConfig>,
    credentials: Credentials,
}

/// Whether the connector's own certificate may have a Common Name.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CommonName {
    Allowed,
    Forbidden,
}

/// Returns whether verification of server certificates is skipped. It is skipped with auto-TLS, whose self-signed
/// certificates cannot be verified.
fn trusts_any(options: &TlsOptions) -> bool {
    options.auto_tls && !options.has_certificate()
}

impl Connector {
    /// Returns a connector that verifies servers against `trusted_ca_file`, or against the system's CAs if that is not
    /// set. With [`TlsOptions::auto_tls`] and no configured certificate, it trusts every server.
    ///
    /// # Errors
    /// A setting is invalid, or a file cannot be used. The error names it.
    pub fn new(options: &TlsOptions, protocol: &TlsProtocol) -> Result<Self, TlsError> {
        Self::start(options, protocol, CommonName::Allowed)
    }

    /// Like [`Self::new`], but never presents a certificate with a Common Name. A proxy needs this: members treat the
    /// Common Name as a user name, so every client behind the proxy would act as that user.
    ///
    /// # Errors
    /// Like [`Self::new`], or the certificate has a Common Name.
    pub fn anonymous(options: &TlsOptions, protocol: &TlsProtocol) -> Result<Self, TlsError> {
        Self::start(options, protocol, CommonName::Forbidden)
    }

    /// Returns a connector for servers of other programs, which offers the protocol `alpn` and presents no certificate.
    /// It verifies them against the system's CAs, or not at all with `skip_verify`.
    ///
    /// # Errors
    /// The system refused a resource.
    pub fn for_third_parties(skip_verify: bool, alpn: &'static [u8]) -> Result<Self, TlsError> {
        let options = TlsOptions { auto_tls: skip_verify, ..TlsOptions::default() };
        let revocations = Revocations::start(None)?;
        let protocol = TlsProtocol::default().parse()?;
        let mut config = load(&options, &protocol, None, &revocations, CommonName::Forbidden)?;
        config.alpn_protocols = vec![alpn.to_vec()];

        let make =
            move || Ok(Settings { client: Arc::new(config.clone()), credentials: Credentials::default() });
        let config = Reloaded::start(Vec::new(), make, |_| ())?;
        Ok(Self { tls: Some(Arc::new(Handshakes { options, config, revocations })) })
    }

    fn start(
        options: &TlsOptions,
        protocol: &TlsProtocol,
        common_name: CommonName,
    ) -> Result<Self, TlsError> {
        options.check()?;
        let protocol = protocol.parse()?;

        if !options.is_on() && options.trusted_ca_file.is_none() {
            return Ok(Self::default());
        }
        if trusts_any(options) && options.trusted_ca_file.is_some() {
            let text = "auto-tls verifies no certificates, so it cannot be combined with trusted-ca-file";
            return Err(TlsError(text.into()));
        }

        let identity = Identity::of_client(options);
        let files: Vec<PathBuf> =
            identity.iter().flat_map(Identity::paths).chain(options.trusted_ca_file.clone()).collect();
        let revocations = Revocations::start(options.crl_file.as_deref())?;

        let loaded = options.clone();
        let revoked = Arc::clone(&revocations);
        let make = move || {
            let client = Arc::new(load(&loaded, &protocol, identity.as_ref(), &revoked, common_name)?);
            let credentials = Credentials::load(&loaded, identity.as_ref(), &protocol.provider)?;
            Ok(Settings { client, credentials })
        };
        let config = Reloaded::start(files, make, |_| ())?;
        Ok(Self { tls: Some(Arc::new(Handshakes { options: options.clone(), config, revocations })) })
    }

    /// Returns the state of the certificates in use. Verifies one chain, as a handshake does.
    pub fn state(&self) -> TlsState {
        let Some(tls) = &self.tls else { return TlsState::default() };
        let settings = tls.config.current();
        TlsState {
            is_unusable: tls.config.is_stale() || tls.revocations.is_stale(),
            is_untrusted: settings.credentials.refuses_itself(&tls.revocations),
            ..settings.credentials.expiries.clone()
        }
    }

    /// Performs the handshake of an outgoing connection. The server's certificate must cover `host`, a name or an
    /// address without brackets. The caller sets the timeout. [`explain`](crate::explain) describes the errors.
    ///
    /// # Errors
    /// The connection ended, or one side rejected the other. The server may also reject the client certificate after
    /// this call has returned, in which case the first read fails.
    pub async fn connect(&self, socket: impl Into<Socket>, host: &str) -> io::Result<Stream> {
        let Some(tls) = &self.tls else {
            return Err(io::Error::other("TLS is not configured, set trusted-ca-file"));
        };

        let socket = socket.into();
        socket.set_nodelay()?;
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;

        let handshake = TlsConnector::from(Arc::clone(&tls.config.current().client)).connect(name, socket);
        let (result, Remote { certificate, chain }) = with_remote(handshake).await;
        let stream = TlsStream::Client(result?);

        if let Some(certificate) = &certificate {
            tls.options.check_name(certificate).map_err(io::Error::other)?;
        }
        Ok(Stream::encrypted(stream, certificate, tls.revocations.register(&chain)?))
    }
}

/// Reads the certificate, key and CA files.
fn load(
    options: &TlsOptions,
    protocol: &Protocol,
    identity: Option<&Identity>,
    revocations: &Arc<Revocations>,
    common_name: CommonName,
) -> Result<ClientConfig, TlsError> {
    let Protocol { provider, versions } = protocol;
    let builder = ClientConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(versions)
        .map_err(|error| TlsError(format!("versions and cipher suites of TLS do not fit: {error}")))?;

    let verifying = |trust| verifier(trust, revocations, options, provider);
    let verifier = match files::trust(options, provider)? {
        _ if trusts_any(options) => Verifier::accepting_any(provider),
        Some(trust) => verifying(trust),
        None => match authorities_of_the_system(provider) {
            Some(trust) => verifying(trust),
            None => Verifier::new(provider, Vec::new(), |_| Err(CertificateError::UnknownIssuer)),
        },
    };
    let builder = builder.dangerous().with_custom_certificate_verifier(verifier);

    let mut config = match (identity, &options.issuance) {
        (Some(identity), _) => {
            let key = identity.load(provider)?;
            if common_name == CommonName::Forbidden {
                identity.check_anonymous(&key)?;
            }
            identity.warn_unless_valid(&key);
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key)))
        }
        (None, Some(issuance)) => builder.with_client_cert_resolver(IssuedCertificate::new(issuance)?),
        (None, None) => builder.with_no_client_auth(),
    };

    // Disable session resumption: the certificate of a resumed session would not be verified again.
    config.resumption = Resumption::disabled();
    Ok(config)
}

impl std::fmt::Debug for Connector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connector").field("options", &self.tls.as_ref().map(|tls| &tls.options)).finish()
    }
}
