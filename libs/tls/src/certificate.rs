//! The certificate of the other side of a connection.

use std::fmt;

use tokio_rustls::rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// The remote side's certificate. A [`Stream`](crate::Stream) exposes it only if it was verified.
#[derive(Clone, PartialEq, Eq)]
pub struct Certificate {
    der: CertificateDer<'static>,
    common_name: String,
    subject: String,
    /// Host names and addresses, for logs.
    hosts: Vec<String>,
}

impl Certificate {
    /// Reads a certificate; `None` if it is malformed.
    pub(crate) fn parse(der: &CertificateDer<'_>) -> Option<Self> {
        let (_, parsed) = X509Certificate::from_der(der).ok()?;
        Some(Self {
            der: der.clone().into_owned(),
            common_name: folkmoot_trust::common_name(&parsed)?,
            subject: parsed.subject().to_string(),
            hosts: folkmoot_trust::hosts(&parsed),
        })
    }

    /// Returns the common name of the subject; empty if it has none.
    pub fn common_name(&self) -> &str {
        &self.common_name
    }

    /// Returns the whole subject, such as `CN=alice, O=example`.
    pub fn subject(&self) -> &str {
        &self.subject
    }

    /// Returns whether the certificate is valid for a host name or an IP address, given without brackets. Only the
    /// subject alternative names count, never the common name.
    pub fn covers(&self, host: &str) -> bool {
        X509Certificate::from_der(&self.der).is_ok_and(|(_, parsed)| folkmoot_trust::covers(&parsed, host))
    }
}

/// Formats the subject and the hosts, for logs.
impl fmt::Display for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} [{}]", self.subject, self.hosts.join(", "))
    }
}

impl fmt::Debug for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Certificate({self})")
    }
}
