//! Verifies the signatures of certificates and handshakes.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, alg_id};
use rustls::{CertificateError, DigitallySignedStruct, Error, PeerMisbehaved, SignatureScheme};
use webpki::RawPublicKeyEntity;
use x509_parser::asn1_rs::Any;
use x509_parser::oid_registry::{OID_NIST_HASH_SHA256, OID_NIST_HASH_SHA384, OID_NIST_HASH_SHA512};
use x509_parser::prelude::{FromDer as _, X509Certificate};
use x509_parser::signature_algorithm::SignatureAlgorithm;

use crate::chain::parse;

/// The signature algorithms of a provider, followed by those that this crate adds.
#[derive(Debug)]
pub(crate) struct Algorithms(Vec<WebPkiSupportedAlgorithms>);

impl Algorithms {
    pub fn new(provider: &CryptoProvider) -> Self {
        let sets = [
            Some(provider.signature_verification_algorithms),
            #[cfg(feature = "extra-ecdsa")]
            (!provider.fips()).then_some(crate::ecdsa::ALGORITHMS),
        ];
        Self(sets.into_iter().flatten().collect())
    }

    /// Returns the schemes that the other side may sign a handshake with, in order of preference.
    pub fn schemes(&self) -> Vec<SignatureScheme> {
        let mut schemes = Vec::new();
        for (scheme, _) in self.0.iter().flat_map(|set| set.mapping) {
            if !schemes.contains(scheme) {
                schemes.push(*scheme);
            }
        }
        schemes
    }

    /// Checks that the key of `issuer` signed `certificate`.
    pub fn check_issued(
        &self,
        certificate: &X509Certificate<'_>,
        issuer: &X509Certificate<'_>,
    ) -> Result<(), CertificateError> {
        let id = algorithm_id(certificate).ok_or(CertificateError::BadEncoding)?;
        let all = self.0.iter().flat_map(|set| set.all);
        let candidates = all.filter(|candidate| candidate.signature_alg_id().as_ref() == id);
        verify(issuer, candidates, certificate.tbs_certificate.as_ref(), &certificate.signature_value.data)
    }

    /// Checks the signature of a TLS 1.2 handshake, where an ECDSA scheme names only the hash.
    pub fn check_tls12(
        &self,
        message: &[u8],
        der: &[u8],
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let rows = self.0.iter().flat_map(|set| set.mapping).filter(|(scheme, _)| *scheme == signed.scheme);
        verify(&parse(der)?, rows.flat_map(|(_, candidates)| *candidates), message, signed.signature())?;
        Ok(HandshakeSignatureValid::assertion())
    }

    /// Checks the signature of a TLS 1.3 handshake.
    pub fn check_tls13(
        &self,
        message: &[u8],
        der: &[u8],
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let set = self.0.iter().find(|set| set.mapping.iter().any(|(scheme, _)| *scheme == signed.scheme));
        let set = set.ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
        verify_tls13_signature_with_raw_key(message, &parse(der)?.public_key().raw.into(), signed, set)
    }
}

/// Returns the encoded content of a certificate's `signatureAlgorithm`, by which providers name their algorithms.
fn algorithm_id(certificate: &X509Certificate<'_>) -> Option<Vec<u8>> {
    // The parameters of PSS have several encodings. With another salt length or mask, the signature does not verify.
    if let Ok(SignatureAlgorithm::RSASSA_PSS(parameters)) = (&certificate.signature_algorithm).try_into() {
        let ids = [
            (OID_NIST_HASH_SHA256, alg_id::RSA_PSS_SHA256),
            (OID_NIST_HASH_SHA384, alg_id::RSA_PSS_SHA384),
            (OID_NIST_HASH_SHA512, alg_id::RSA_PSS_SHA512),
        ];
        if let Some((_, id)) = ids.iter().find(|(hash, _)| hash == parameters.hash_algorithm_oid()) {
            return Some(id.to_vec());
        }
    }

    let (_, fields) = Any::from_der(certificate.as_raw()).ok()?;
    let (after_tbs, _) = Any::from_der(fields.data).ok()?;
    let (_, algorithm) = Any::from_der(after_tbs).ok()?;
    Some(algorithm.data.to_vec())
}

/// Verifies a signature with the first candidate that fits the type of the signer's key.
fn verify(
    signer: &X509Certificate<'_>,
    candidates: impl Iterator<Item = &'static &'static dyn SignatureVerificationAlgorithm>,
    message: &[u8],
    signature: &[u8],
) -> Result<(), CertificateError> {
    let key = SubjectPublicKeyInfoDer::from(signer.public_key().raw);
    let key = RawPublicKeyEntity::try_from(&key).map_err(|_| CertificateError::BadEncoding)?;

    for candidate in candidates {
        match key.verify_signature(*candidate, message, signature) {
            Err(webpki::Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_)) => {}
            result => return result.map_err(|_| CertificateError::BadSignature),
        }
    }

    Err(CertificateError::UnsupportedSignatureAlgorithmContext {
        signature_algorithm_id: Vec::new(),
        supported_algorithms: Vec::new(),
    })
}
