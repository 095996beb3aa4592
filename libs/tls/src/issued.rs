//! The certificates that a member issues to itself.
//!
//! A certificate and its key exist only in memory. A handshake renews them if that is due, so no timer can be missed,
//! and a suspended machine or a corrected clock needs no special case.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose,
};
use tokio_rustls::rustls::SignatureScheme;
use tokio_rustls::rustls::client::ResolvesClientCert;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::server::{ClientHello, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;

use crate::cluster_ca::{ClusterCa, valid_for};
use crate::error::TlsError;

/// A certificate is in use for this part of its lifetime. The rest is a margin for the clocks of other machines.
const USED_PART: u32 = 3;

/// What a member puts into its certificates.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Issuance {
    /// The signer.
    pub ca: Arc<ClusterCa>,
    /// Name of the member. It's no common name, which would stand for a user.
    pub name: String,
    /// The host names and addresses to cover.
    pub hosts: Vec<String>,
    /// How long each certificate is valid.
    pub lifetime: Duration,
    /// Whether the certificate is for other members. Each side then requires one from the same CA.
    pub is_mutual: bool,
}

impl Issuance {
    fn issue(&self, now: SystemTime) -> Result<Arc<CertifiedKey>, TlsError> {
        let mut params = valid_for(CertificateParams::new(self.hosts.clone())?, now, self.lifetime);
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, "Folkmoot");
        params.distinguished_name.push(DnType::OrganizationalUnitName, &self.name);
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        if self.is_mutual {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
        }

        let key = KeyPair::generate()?;
        let mut chain = vec![params.signed_by(&key, &self.ca.issuer)?.der().clone()];
        chain.extend(self.ca.intermediates());
        let identity =
            folkmoot_trust::identity(chain, key.serialize_pem().as_bytes(), &ring::default_provider());
        identity.map(Arc::new).map_err(|error| TlsError(error.to_string()))
    }
}

/// Supplies the current certificate to each handshake.
#[derive(Debug)]
pub(crate) struct IssuedCertificate {
    issuance: Issuance,
    /// The certificate, and when it was issued.
    current: Mutex<(Arc<CertifiedKey>, SystemTime)>,
}

impl IssuedCertificate {
    /// Issues the first certificate.
    pub fn new(issuance: &Issuance) -> Result<Arc<Self>, TlsError> {
        let now = SystemTime::now();
        let first = issuance.issue(now).map_err(|error| {
            TlsError(format!("cannot issue a certificate: {error}; hosts={}", issuance.hosts.join(",")))
        })?;
        Ok(Arc::new(Self { issuance: issuance.clone(), current: Mutex::new((first, now)) }))
    }

    fn at(&self, now: SystemTime) -> Arc<CertifiedKey> {
        let (certificate, issued_at) = &mut *self.current.lock();
        // There's no age if the clock was set back.
        let is_fresh =
            now.duration_since(*issued_at).is_ok_and(|age| age < self.issuance.lifetime / USED_PART);
        if !is_fresh {
            match self.issuance.issue(now) {
                Ok(renewed) => (*certificate, *issued_at) = (renewed, now),
                Err(error) => {
                    tracing::error!(%error, "cannot renew the certificate, the last one stays in use")
                }
            }
        }
        Arc::clone(certificate)
    }
}

impl ResolvesServerCert for IssuedCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.at(SystemTime::now()))
    }
}

impl ResolvesClientCert for IssuedCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.at(SystemTime::now()))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use folkmoot_trust::{Presented, Trust};
    use tokio_rustls::rustls::pki_types::UnixTime;

    use super::*;
    use crate::cluster_ca::CaTexts;

    const DAY: Duration = Duration::from_secs(24 * 3600);

    fn issued_by(ca: &Arc<ClusterCa>, is_mutual: bool) -> Arc<IssuedCertificate> {
        let hosts = vec!["m1.test".into()];
        let issuance =
            Issuance { ca: Arc::clone(ca), name: "m1".into(), hosts, lifetime: 90 * DAY, is_mutual };
        IssuedCertificate::new(&issuance).unwrap()
    }

    /// Returns whether a member with this CA accepts the certificate from a caller.
    fn accepts(ca: &ClusterCa, key: &CertifiedKey, now: SystemTime) -> bool {
        let trusted = folkmoot_trust::authorities(ca.bundle().as_bytes());
        let trust = Trust::new(trusted, &ring::default_provider()).unwrap();
        let (leaf, intermediates) = key.cert.split_first().unwrap();
        let now = UnixTime::since_unix_epoch(now.duration_since(UNIX_EPOCH).unwrap());
        trust.verify(&Presented { leaf, intermediates, server: None, now }, &Default::default()).is_ok()
    }

    #[test]
    fn each_handshake_gets_a_certificate_with_weeks_to_spare_however_the_clock_jumps() {
        let ca = Arc::new(ClusterCa::generate(None).unwrap());
        let issued = issued_by(&ca, true);
        let start = SystemTime::now();
        let first = issued.at(start);
        assert!(Arc::ptr_eq(&first, &issued.at(start + 29 * DAY)));
        assert!(!accepts(&ca, &first, start + 91 * DAY));

        for days in [31, 59, 62, 400, 3, 20_000, 19_990, 0] {
            let now = start + days * DAY;
            let current = issued.at(now);
            assert!(accepts(&ca, &current, now) && accepts(&ca, &current, now + 59 * DAY), "day {days}");
        }
    }

    #[test]
    fn members_accept_each_other_if_they_are_at_most_one_step_of_a_rotation_apart() {
        let old = ClusterCa::generate(None).unwrap();
        let both = ClusterCa::generate(Some(&old)).unwrap();
        let new = ClusterCa::load(CaTexts { previous: None, ..both.texts().clone() }).unwrap();
        let steps = [old, both, new].map(Arc::new);
        let now = SystemTime::now();

        for (caller, presented) in steps.iter().enumerate() {
            for (callee, trusted) in steps.iter().enumerate() {
                let key = issued_by(presented, true).at(now);
                assert_eq!(
                    accepts(trusted, &key, now),
                    caller.abs_diff(callee) <= 1,
                    "{caller} calls {callee}"
                );
            }
        }
    }

    #[test]
    fn no_certificate_names_a_user_and_only_a_mutual_one_opens_connections() {
        let ca = Arc::new(ClusterCa::generate(None).unwrap());
        let now = SystemTime::now();

        for is_mutual in [true, false] {
            let key = issued_by(&ca, is_mutual).at(now);
            assert_eq!(crate::certificate::Certificate::parse(&key.cert[0]).unwrap().common_name(), "");
            assert_eq!(accepts(&ca, &key, now), is_mutual);
        }
    }

    #[test]
    fn the_key_of_another_ca_is_refused() {
        let [one, other] = [(); 2].map(|()| ClusterCa::generate(None).unwrap().texts().clone());
        assert!(ClusterCa::load(CaTexts { key: other.key, ..one }).is_err());
    }
}
