//! How a client connects and identifies itself: TLS and token.

use std::path::Path;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto};

use super::{CallError, dial, failed};

/// A connection with or without TLS.
pub trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

/// Settings of a client. The default is plain TCP without a token.
#[derive(Debug, Clone, Default)]
pub struct Access {
    /// TLS settings. The server's certificate must cover its IP address.
    pub tls: Option<Arc<ClientConfig>>,
    /// Token that is sent with each call.
    pub token: Option<String>,
}

impl Access {
    /// Returns the settings of a client that uses TLS and trusts the CA certificate in this PEM file.
    pub fn trusting(authority: &Path) -> Result<Self, Box<dyn std::error::Error>> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(authority)?)?;
        let mut tls = ClientConfig::builder_with_provider(Arc::new(crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        tls.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Self { tls: Some(Arc::new(tls)), ..Self::default() })
    }

    /// Opens a connection to `host:port`.
    pub async fn connect(&self, endpoint: &str) -> Result<Box<dyn Socket>, CallError> {
        let socket = dial(endpoint).await?;
        let Some(tls) = &self.tls else {
            return Ok(Box::new(socket));
        };
        let name = socket.peer_addr()?.ip().into();
        let handshake = TlsConnector::from(Arc::clone(tls)).connect(name, socket).await;
        Ok(Box::new(handshake.map_err(|error| failed(endpoint, &error))?))
    }
}
