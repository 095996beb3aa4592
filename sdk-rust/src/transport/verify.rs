//! Verifies the certificates of members against the configured authorities.
//!
//! As in etcd's Go client, a certificate that is itself among the authorities needs no issuer and may have `CA:TRUE`.

use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

/// Accepts a certificate that is valid for the host, and is signed by an authority or is one of them.
#[derive(Debug)]
pub(super) struct MemberRules {
    pub authorities: Arc<dyn ServerCertVerifier>,
    /// The certificates of the authorities, unchanged.
    pub trusted: Vec<CertificateDer<'static>>,
}

impl ServerCertVerifier for MemberRules {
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
        // Rejects unknown critical extensions.
        let parsed = ParsedCertificate::try_from(end_entity)?;
        check_validity_period(&parsed, now)?;
        if !may_identify_server(end_entity).ok_or(CertificateError::BadEncoding)? {
            return Err(CertificateError::InvalidPurpose.into());
        }
        verify_server_name(&parsed, name)?;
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

/// Returns the error of webpki that rustls has no variant for, if `error` wraps one.
pub(super) fn webpki_error(error: &Error) -> Option<&webpki::Error> {
    let Error::InvalidCertificate(CertificateError::Other(other)) = error else { return None };
    other.0.downcast_ref()
}

/// Checks the validity period, which webpki does not expose. webpki checks it before the basic constraints, the
/// extended key usage and the issuer, so an error about one of those means that the period is valid.
fn check_validity_period(certificate: &ParsedCertificate<'_>, now: UnixTime) -> Result<(), Error> {
    match verify_server_cert_signed_by_trust_anchor(certificate, &RootCertStore::empty(), &[], now, &[]) {
        Err(Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::InvalidPurposeContext { .. },
        )) => Ok(()),
        Err(error) if matches!(webpki_error(&error), Some(webpki::Error::CaUsedAsEndEntity)) => Ok(()),
        result => result,
    }
}

/// Returns whether the extended key usage is absent or allows servers; `None` if the certificate is malformed. webpki
/// skips this check for a certificate with `CA:TRUE`.
fn may_identify_server(certificate: &[u8]) -> Option<bool> {
    const EXTENSIONS_TAG: u8 = 0xa3;
    // Object identifiers 2.5.29.37, 2.5.29.37.0 and 1.3.6.1.5.5.7.3.1.
    const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 0x1d, 0x25];
    const ANY_USAGE: &[u8] = &[0x55, 0x1d, 0x25, 0];
    const SERVER_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
    let first = |der| Some(der_values(der)?.first()?.1);
    let fields = der_values(first(first(certificate)?)?)?;
    let Some((_, extensions)) = fields.into_iter().find(|(tag, _)| *tag == EXTENSIONS_TAG) else {
        return Some(true);
    };
    for (_, extension) in der_values(first(extensions)?)? {
        // The identifier, an optional critical flag, and the value.
        let [(_, id), .., (_, value)] = der_values(extension)?[..] else { return None };
        if id == EXTENDED_KEY_USAGE {
            let usages = der_values(first(value)?)?;
            return Some(usages.iter().any(|(_, usage)| [ANY_USAGE, SERVER_AUTH].contains(usage)));
        }
    }
    Some(true)
}

/// Splits consecutive DER values into tag and content; `None` if one is malformed or has 64 KiB or more.
fn der_values(mut der: &[u8]) -> Option<Vec<(u8, &[u8])>> {
    let mut values = Vec::new();
    while let [tag, rest @ ..] = der {
        let (length, rest) = match rest {
            [length @ ..=0x7f, rest @ ..] | [0x81, length, rest @ ..] => (u16::from(*length), rest),
            [0x82, high, low, rest @ ..] => (u16::from_be_bytes([*high, *low]), rest),
            _ => return None,
        };
        let (content, rest) = rest.split_at_checked(length.into())?;
        values.push((*tag, content));
        der = rest;
    }
    Some(values)
}
