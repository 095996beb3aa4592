//! The certificate authority in a cluster file, with which each member issues its own certificates.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PublicKeyData as _, date_time_ymd,
};
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::CertificateDer;

use crate::error::TlsError;

/// An expiry would protect nothing, because every member has the key, and would stop all clients on the same day.
const CA_LIFETIME: Duration = Duration::from_secs(100 * 365 * 24 * 3600);
/// Certificates are backdated by this much, so that machines whose clocks are behind accept them.
const BACKDATED: Duration = Duration::from_secs(24 * 3600);

/// The stored form of a [`ClusterCa`]. All texts are PEM.
#[derive(Clone, PartialEq, Eq)]
pub struct CaTexts {
    /// The self-signed certificate.
    pub certificate: String,
    /// Its private key.
    pub key: String,
    /// Set while this CA replaces another one.
    pub previous: Option<PreviousCa>,
}

/// A CA that is being replaced. Its key is no longer needed.
#[derive(Clone, PartialEq, Eq)]
pub struct PreviousCa {
    /// Its self-signed certificate, which members still trust.
    pub certificate: String,
    /// The new CA, signed by this one. Members send it, so that those who trust only the old CA accept them.
    pub cross_certificate: String,
}

/// A checked CA.
pub struct ClusterCa {
    texts: CaTexts,
    pub(crate) issuer: Issuer<'static, KeyPair>,
}

impl ClusterCa {
    /// Creates a CA with a new key. It replaces `previous`, if that is given.
    ///
    /// # Errors
    /// The system has no random numbers.
    pub fn generate(previous: Option<&Self>) -> Result<Self, TlsError> {
        let key = KeyPair::generate()?;
        // Clients find an issuer by its name, so each CA needs its own.
        let last_bytes: Vec<u8> = key.der_bytes().iter().rev().take(4).copied().collect();
        let suffix = base16ct::lower::encode_string(&last_bytes);

        let mut params = valid_for(CertificateParams::default(), SystemTime::now(), CA_LIFETIME);
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, format!("Folkmoot CA {suffix}"));
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = params.self_signed(&key)?.pem();

        params.use_authority_key_identifier_extension = true;
        let cross_sign = |previous: &Self| {
            let cross_certificate = params.signed_by(&key, &previous.issuer)?.pem();
            Ok::<_, TlsError>(PreviousCa {
                certificate: previous.texts.certificate.clone(),
                cross_certificate,
            })
        };
        let previous = previous.map(cross_sign).transpose()?;
        Self::load(CaTexts { certificate, key: key.serialize_pem(), previous })
    }

    /// Checks a stored CA.
    ///
    /// # Errors
    /// The certificate or the key is invalid, or they don't belong together.
    pub fn load(texts: CaTexts) -> Result<Self, TlsError> {
        let issuer = Issuer::from_ca_cert_pem(&texts.certificate, KeyPair::from_pem(&texts.key)?)?;

        let chain = folkmoot_trust::certificates(texts.certificate.as_bytes());
        folkmoot_trust::identity(chain, texts.key.as_bytes(), &ring::default_provider())
            .map_err(|error| TlsError(error.to_string()))?;
        Ok(Self { texts, issuer })
    }

    /// Returns the stored form, which includes the key.
    pub fn texts(&self) -> &CaTexts {
        &self.texts
    }

    /// Returns the certificates that members and clients trust, as PEM.
    pub fn bundle(&self) -> String {
        let previous = self.texts.previous.as_ref().map_or("", |previous| &previous.certificate);
        format!("{}{previous}", self.texts.certificate)
    }

    /// Returns the certificates that follow a member's own in its chain.
    pub(crate) fn intermediates(&self) -> Vec<CertificateDer<'static>> {
        let cross = self.texts.previous.as_ref().map_or("", |previous| &previous.cross_certificate);
        folkmoot_trust::certificates(cross.as_bytes())
    }
}

/// Sets the validity of a certificate that is issued at `now`.
pub(crate) fn valid_for(
    mut params: CertificateParams,
    now: SystemTime,
    lifetime: Duration,
) -> CertificateParams {
    let now = now.duration_since(UNIX_EPOCH).unwrap_or_default();
    let epoch = date_time_ymd(1970, 1, 1);
    params.not_before = epoch + now.saturating_sub(BACKDATED);
    params.not_after = epoch + now + lifetime;
    params
}

impl From<rcgen::Error> for TlsError {
    fn from(error: rcgen::Error) -> Self {
        Self(error.to_string())
    }
}

impl PartialEq for ClusterCa {
    fn eq(&self, other: &Self) -> bool {
        self.texts == other.texts
    }
}

impl Eq for ClusterCa {}

/// Omits the key.
impl fmt::Debug for ClusterCa {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterCa(..)")
    }
}
