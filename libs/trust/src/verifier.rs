//! The verifier for both sides of a rustls handshake.

use std::fmt;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use crate::Presented;
use crate::signature::Algorithms;

type Check = dyn Fn(&Presented<'_>) -> Result<(), CertificateError> + Send + Sync;

/// Checks the certificates of the other side, and that it has the private key.
///
/// rustls calls no verifier for a resumed session, so the configuration must disable resumption.
pub struct Verifier {
    algorithms: Algorithms,
    subjects: Vec<DistinguishedName>,
    check: Box<Check>,
}

impl Verifier {
    /// Returns a verifier that decides with `check`, which calls [`Trust::verify`](crate::Trust::verify). A server
    /// sends `subjects` to its clients.
    pub fn new(
        provider: &CryptoProvider,
        subjects: Vec<DistinguishedName>,
        check: impl Fn(&Presented<'_>) -> Result<(), CertificateError> + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self { algorithms: Algorithms::new(provider), subjects, check: Box::new(check) })
    }

    /// Returns a verifier that accepts any certificate. The connection is encrypted, but not authenticated.
    pub fn accepting_any(provider: &CryptoProvider) -> Arc<Self> {
        Self::new(provider, Vec::new(), |_| Ok(()))
    }
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Verifier").finish_non_exhaustive()
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        (self.check)(&Presented { leaf, intermediates, server: Some(name), now })?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.algorithms.check_tls12(message, leaf, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.algorithms.check_tls13(message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.schemes()
    }
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        (self.check)(&Presented { leaf, intermediates, server: None, now })?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.algorithms.check_tls12(message, leaf, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.algorithms.check_tls13(message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.schemes()
    }
}
