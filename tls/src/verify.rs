//! Checks of certificates during a handshake.

use std::cell::RefCell;
use std::future::Future;
use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
};

use crate::revocation::{Revoked, ids};
use crate::trust::{Purpose, check_usable};
use crate::version_1::{self, verify_tls12_signature, verify_tls13_signature};
use crate::{Certificate, TlsOptions};

tokio::task_local! {
    /// The client certificate from the current handshake. It is saved here for error messages, because rustls discards
    /// it when the handshake fails.
    static SENT: RefCell<Option<Certificate>>;
}

/// Runs a handshake, and returns its result with the certificate that the client sent.
pub(crate) async fn with_sent_certificate<F: Future>(handshake: F) -> (F::Output, Option<Certificate>) {
    SENT.scope(RefCell::default(), async { (handshake.await, SENT.with(RefCell::take)) }).await
}

/// Verifies the certificates of clients: trusted or signed by an authority, not revoked, with an allowed name.
#[derive(Debug)]
pub(crate) struct ClientRules {
    pub authorities: Arc<dyn ClientCertVerifier>,
    /// The certificates in `trusted-ca-file`.
    pub trusted: Vec<CertificateDer<'static>>,
    pub algorithms: WebPkiSupportedAlgorithms,
    pub revoked: Arc<Revoked>,
    pub options: TlsOptions,
}

impl ClientCertVerifier for ClientRules {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.authorities.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let certificate = Certificate::parse(end_entity).ok_or(CertificateError::BadEncoding)?;
        // This fails if the handshake is not running inside `with_sent_certificate`, but then no caller needs the
        // certificate.
        let _ = SENT.try_with(|sent| sent.replace(Some(certificate.clone())));
        if self.trusted.contains(end_entity) {
            check_usable(end_entity, Purpose::Client, now)?;
        } else if version_1::parse(end_entity).is_some() {
            version_1::verify_client(end_entity, intermediates, &self.trusted, &self.algorithms, now)?;
        } else {
            self.authorities.verify_client_cert(end_entity, intermediates, now)?;
        }
        if self.revoked.contains_any(&ids([end_entity].into_iter().chain(intermediates))) {
            return Err(CertificateError::Revoked.into());
        }
        // `NotValidForName` makes rustls send the same TLS alert that etcd would send.
        self.options.check_name(&certificate).map_err(|_| CertificateError::NotValidForName)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.authorities.supported_verify_schemes()
    }
}

/// Verifies the certificates of servers: signed by an authority or trusted themselves, and valid for the host.
#[derive(Debug)]
pub(crate) struct ServerRules {
    pub authorities: Arc<dyn ServerCertVerifier>,
    /// The certificates in `trusted-ca-file`.
    pub trusted: Vec<CertificateDer<'static>>,
}

impl ServerCertVerifier for ServerRules {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self.trusted.contains(end_entity) {
            return self.authorities.verify_server_cert(end_entity, intermediates, name, ocsp_response, now);
        }
        check_usable(end_entity, Purpose::Server, now)?;
        verify_server_name(&ParsedCertificate::try_from(end_entity)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.authorities.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.authorities.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.authorities.supported_verify_schemes()
    }
}

/// Accepts any server certificate. The connection is encrypted, but the server is not authenticated.
#[derive(Debug)]
pub(crate) struct AnyServer(pub Arc<CryptoProvider>);

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.0.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
