//! Certificates that etcd accepts although webpki builds no chain for them. The rules follow Go's `crypto/x509`.

use std::time::Duration;

use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{CertificateError, Error};
use x509_parser::prelude::{ASN1Time, FromDer as _, X509Certificate};

use crate::version_1;

/// The side of a connection that a certificate identifies.
#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    Client,
    Server,
}

/// Checks the validity period, the extended key usage and the critical extensions of a certificate. Checks neither its
/// signature nor its names, so this is sufficient only for a certificate that is itself in `trusted-ca-file`.
pub(crate) fn check_usable(der: &CertificateDer<'_>, purpose: Purpose, now: UnixTime) -> Result<(), Error> {
    if version_1::parse(der).is_none() {
        // Rejects unknown critical extensions.
        ParsedCertificate::try_from(der)?;
    }
    let (_, certificate) = X509Certificate::from_der(der).map_err(|_| CertificateError::BadEncoding)?;
    let validity = certificate.validity();
    let (not_before, not_after) = (unix_time(validity.not_before), unix_time(validity.not_after));
    if now < not_before {
        return Err(CertificateError::NotValidYetContext { time: now, not_before }.into());
    }
    if now > not_after {
        return Err(CertificateError::ExpiredContext { time: now, not_after }.into());
    }
    let usage = certificate.extended_key_usage().map_err(|_| CertificateError::BadEncoding)?;
    let is_allowed = usage.is_none_or(|usage| match purpose {
        Purpose::Client => usage.value.any || usage.value.client_auth,
        Purpose::Server => usage.value.any || usage.value.server_auth,
    });
    if !is_allowed {
        return Err(CertificateError::InvalidPurpose.into());
    }
    Ok(())
}

/// Converts a time; one before 1970 becomes 1970.
fn unix_time(time: ASN1Time) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(time.timestamp().try_into().unwrap_or(0)))
}
