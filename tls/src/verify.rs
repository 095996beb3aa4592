//! Checks of certificates during a handshake.

use std::cell::RefCell;
use std::future::Future;
use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
};

use crate::revocation::{Revoked, ids};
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

/// Verifies the certificates of clients: signed by an authority, not revoked, with an allowed name.
#[derive(Debug)]
pub(crate) struct ClientRules {
    pub authorities: Arc<dyn ClientCertVerifier>,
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
        let verified = self.authorities.verify_client_cert(end_entity, intermediates, now)?;
        if self.revoked.contains_any(&ids([end_entity].into_iter().chain(intermediates))) {
            return Err(CertificateError::Revoked.into());
        }
        // `NotValidForName` makes rustls send the same TLS alert that etcd would send.
        self.options.check_name(&certificate).map_err(|_| CertificateError::NotValidForName)?;
        Ok(verified)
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
