//! Reports the problems of TLS files that open connections hide: those fail only at the next handshake or start.

use std::collections::HashMap;

use folkmoot_trust::{Presented, Trust};
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use crate::error::TlsError;
use crate::files::{self, Identity};
use crate::options::TlsOptions;
use crate::revocation::Revocations;

/// End of the validity of a certificate. Sorts by time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Expiry {
    /// Seconds since 1970.
    pub time_seconds: i64,
    /// Subject of the certificate.
    pub subject: String,
}

impl Expiry {
    /// Returns the authority in the content of a CA file that expires first; `None` if it has none.
    pub fn of_authorities(content: &[u8]) -> Option<Self> {
        Self::first(&folkmoot_trust::authorities(content))
    }

    /// A renewal with the same subject and key replaces its predecessor, because it verifies the same certificates.
    fn first<'a>(certificates: impl IntoIterator<Item = &'a CertificateDer<'static>>) -> Option<Self> {
        let mut latest = HashMap::new();
        for der in certificates {
            let Ok((_, certificate)) = X509Certificate::from_der(der) else { continue };
            let entity = (certificate.subject().to_string(), certificate.public_key().raw.to_vec());
            let time_seconds = latest.entry(entity).or_insert(i64::MIN);
            *time_seconds = certificate.validity().not_after.timestamp().max(*time_seconds);
        }

        latest.into_iter().map(|((subject, _), time_seconds)| Self { time_seconds, subject }).min()
    }
}

/// State of the files of an acceptor or a connector. The default is the state without TLS.
#[derive(Clone, Debug, Default)]
pub struct TlsState {
    /// Expiry of its own certificate; `None` if it renews that by itself.
    pub certificate: Option<Expiry>,
    /// First expiry among the trusted authorities, and those that its certificate file includes.
    pub authority: Option<Expiry>,
    /// Whether the files have changed and cannot be loaded. The last valid ones are then in use.
    pub is_unusable: bool,
    /// Whether a server with the same CA file and revocation list would refuse a connector's certificate.
    pub is_untrusted: bool,
}

impl TlsState {
    /// Returns the earlier expiries, and the problems of both.
    pub fn worst(self, other: Self) -> Self {
        Self {
            certificate: self.certificate.into_iter().chain(other.certificate).min(),
            authority: self.authority.into_iter().chain(other.authority).min(),
            is_unusable: self.is_unusable || other.is_unusable,
            is_untrusted: self.is_untrusted || other.is_untrusted,
        }
    }
}

/// The certificates of an acceptor or a connector. rustls does not return them from its configuration.
#[derive(Default)]
pub(crate) struct Credentials {
    chain: Vec<CertificateDer<'static>>,
    pub trust: Option<Trust>,
    /// The part of the state that depends only on the content of the files.
    pub expiries: TlsState,
}

impl Credentials {
    pub fn load(
        options: &TlsOptions,
        identity: Option<&Identity>,
        provider: &CryptoProvider,
    ) -> Result<Self, TlsError> {
        let chain = match identity {
            Some(identity) => identity.chain()?,
            None => Vec::new(),
        };
        let authorities = files::authorities(options)?;

        let expiries = TlsState {
            certificate: Expiry::first(chain.first()),
            authority: Expiry::first(chain.iter().skip(1).chain(&authorities)),
            ..TlsState::default()
        };
        Ok(Self { chain, trust: Trust::new(authorities, provider), expiries })
    }

    /// Returns whether the CA file or the revocation list refuses the certificate as that of a client now.
    pub fn refuses_itself(&self, revocations: &Revocations) -> bool {
        let Some(trust) = &self.trust else { return false };
        let Some((leaf, intermediates)) = self.chain.split_first() else { return false };

        let presented = Presented { leaf, intermediates, server: None, now: UnixTime::now() };
        trust.verify(&presented, &revocations.current()).is_err()
    }
}
