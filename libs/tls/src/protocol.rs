//! Versions and cipher suites.

use std::sync::Arc;

use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::version::{TLS12, TLS13};
use tokio_rustls::rustls::{SupportedCipherSuite, SupportedProtocolVersion};

use crate::error::TlsError;
use crate::options::TlsProtocol;

/// Weak cipher suites that etcd accepts but Folkmoot does not support.
const WEAK: [&str; 16] = [
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
];

/// A supported version of TLS, the older one first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Version {
    Tls12,
    Tls13,
}

/// Checked versions and cipher suites.
#[derive(Clone)]
pub(crate) struct Protocol {
    pub provider: Arc<CryptoProvider>,
    pub versions: Vec<&'static SupportedProtocolVersion>,
}

impl TlsProtocol {
    /// Checks versions and cipher suites, in the same order and with the same error messages as etcd. Logs the cipher
    /// suites that are ignored.
    ///
    /// # Errors
    /// The first invalid setting.
    pub fn check(&self) -> Result<(), TlsError> {
        self.parse()?;
        for name in self.cipher_suites.iter().filter(|name| WEAK.contains(&name.as_str())) {
            tracing::warn!("cipher-suite" = name, "cipher suite is weak and not supported, ignoring it");
        }
        Ok(())
    }

    pub(crate) fn parse(&self) -> Result<Protocol, TlsError> {
        let min = parse_version(&self.min_version)?.unwrap_or(Version::Tls12);
        let max = parse_version(&self.max_version)?.unwrap_or(Version::Tls13);
        if min > max {
            let min = &self.min_version;
            let max = &self.max_version;
            return Err(TlsError(format!("min version ({min}) is greater than max version ({max})")));
        }
        if min == Version::Tls13 && !self.cipher_suites.is_empty() {
            return Err(TlsError("cipher suites cannot be configured when only TLS1.3 is enabled".into()));
        }

        let cipher_suites = suites(&self.cipher_suites)?;
        let mut versions = Vec::new();
        if min == Version::Tls12 {
            versions.push(&TLS12);
        }
        if max == Version::Tls13 {
            versions.push(&TLS13);
        }
        if !cipher_suites.iter().any(|suite| versions.contains(&suite.version())) {
            let names = self.cipher_suites.join(",");
            return Err(TlsError(format!("none of the cipher suites is supported: cipher-suites={names}")));
        }

        let provider = Arc::new(CryptoProvider { cipher_suites, ..ring::default_provider() });
        Ok(Protocol { provider, versions })
    }
}

/// Parses `TLS1.x`; `None` if the string is empty.
fn parse_version(version: &str) -> Result<Option<Version>, TlsError> {
    match version {
        "" => Ok(None),
        "TLS1.2" => Ok(Some(Version::Tls12)),
        "TLS1.3" => Ok(Some(Version::Tls13)),
        _ => Err(TlsError(format!("unexpected TLS version {version:?} (must be one of: TLS1.2, TLS1.3)"))),
    }
}

fn suites(names: &[String]) -> Result<Vec<SupportedCipherSuite>, TlsError> {
    let mut suites = ring::default_provider().cipher_suites;
    if names.is_empty() {
        return Ok(suites);
    }

    for name in names {
        if !WEAK.contains(&name.as_str()) && !suites.iter().any(|suite| is_named(suite, name)) {
            let known: Vec<_> = suites.iter().map(iana_name).collect();
            let known = known.join(", ");
            return Err(TlsError(format!("unexpected TLS cipher suite {name:?} (supported are: {known})")));
        }
    }

    // As in etcd, the suites of TLS 1.3 are always enabled.
    suites.retain(|suite| suite.version() == &TLS13 || names.iter().any(|name| is_named(suite, name)));
    Ok(suites)
}

fn iana_name(suite: &SupportedCipherSuite) -> String {
    suite.suite().as_str().unwrap_or_default().replace("TLS13_", "TLS_")
}

fn is_named(suite: &SupportedCipherSuite, name: &str) -> bool {
    let known = iana_name(suite);
    // Go also accepts the names of the two ChaCha20 suites without their hash suffix.
    known == name || (name.ends_with("_POLY1305") && known.strip_suffix("_SHA256") == Some(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(min: &str, max: &str, suites: &[&str]) -> String {
        parse(min, max, suites).err().expect("is refused").0
    }

    fn parse(min: &str, max: &str, suites: &[&str]) -> Result<Protocol, TlsError> {
        let cipher_suites = suites.iter().map(|name| (*name).to_owned()).collect();
        let min_version = min.to_owned();
        let max_version = max.to_owned();
        TlsProtocol { min_version, max_version, cipher_suites, ..TlsProtocol::default() }.parse()
    }

    #[test]
    fn invalid_versions_and_suites_are_refused_with_etcds_messages() {
        assert_eq!(
            refusal("TLS1.1", "", &[]),
            "unexpected TLS version \"TLS1.1\" (must be one of: TLS1.2, TLS1.3)"
        );
        let greater = "min version (TLS1.3) is greater than max version (TLS1.2)";
        assert_eq!(refusal("TLS1.3", "TLS1.2", &[]), greater);
        let suite = "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256";
        let only = "cipher suites cannot be configured when only TLS1.3 is enabled";
        assert_eq!(refusal("TLS1.3", "", &[suite]), only);
        let unknown = refusal("", "", &["TLS_X"]);
        assert!(unknown.starts_with("unexpected TLS cipher suite \"TLS_X\" (supported are: "), "{unknown}");
        assert!(unknown.contains(suite), "{unknown}");
        assert!(refusal("", "TLS1.2", &[WEAK[0]]).contains(WEAK[0]));
    }

    #[test]
    fn only_the_listed_suites_of_tls_1_2_are_enabled() {
        let names = ["TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305", "TLS_RSA_WITH_AES_256_GCM_SHA384"];
        let protocol = parse("TLS1.2", "", &names).expect("is valid");
        let names: Vec<_> = protocol.provider.cipher_suites.iter().map(iana_name).collect();
        assert_eq!(names.iter().filter(|name| name.contains("_WITH_")).count(), 1, "{names:?}");
        assert!(names.contains(&"TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256".to_owned()));
        assert!(names.contains(&"TLS_AES_128_GCM_SHA256".to_owned()));
        assert_eq!(protocol.versions, [&TLS12, &TLS13]);
        assert_eq!(parse("", "TLS1.2", &[]).expect("is valid").versions, [&TLS12]);
    }
}
