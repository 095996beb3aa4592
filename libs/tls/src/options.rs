//! TLS settings, as configured by the operator.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::certificate::Certificate;
use crate::error::TlsError;
use crate::issued::Issuance;

/// TLS files and rules for either client connections or peer connections.
///
/// TLS is on if there is a certificate, or if [`Self::auto_tls`] is set.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TlsOptions {
    /// Certificate of this server, followed by those of its issuers (PEM).
    pub cert_file: Option<PathBuf>,
    /// Private key of the certificate (PEM).
    pub key_file: Option<PathBuf>,
    /// Takes the place of these two files.
    pub issuance: Option<Issuance>,
    /// Certificate for connections that this server opens itself. Without it, `cert_file` is used.
    pub client_cert_file: Option<PathBuf>,
    /// Private key of `client_cert_file`.
    pub client_key_file: Option<PathBuf>,
    /// CA certificates used to verify the remote side (PEM). As in etcd, setting this makes the server require a
    /// certificate from every client, even without [`Self::client_cert_auth`].
    pub trusted_ca_file: Option<PathBuf>,
    /// Revoked certificates (PEM or DER).
    pub crl_file: Option<PathBuf>,
    /// Requires a certificate from every client, signed by one of the authorities.
    pub client_cert_auth: bool,
    /// Common names that a client's certificate may have; empty for any.
    pub allowed_cn: Vec<String>,
    /// A client's certificate must cover one of these host names; empty to allow any.
    pub allowed_hostname: Vec<String>,
    /// Generates and uses a self-signed certificate.
    pub auto_tls: bool,
    /// For peer connections: accepts a member's certificate even if its SANs match none of that member's peer URLs.
    pub skip_client_san_verification: bool,
}

impl TlsOptions {
    /// Returns whether TLS is enabled, with either a configured or a self-signed certificate.
    pub fn is_on(&self) -> bool {
        self.has_certificate() || self.auto_tls
    }

    /// Returns whether a certificate or a key is given, or the means to issue them.
    pub fn has_certificate(&self) -> bool {
        self.cert_file.is_some() || self.key_file.is_some() || self.issuance.is_some()
    }

    /// Returns whether there are authorities that sign the certificates of the other side.
    pub(crate) fn has_authorities(&self) -> bool {
        self.trusted_ca_file.is_some() || self.issuance.as_ref().is_some_and(|issuance| issuance.is_mutual)
    }

    /// Checks the name of a verified certificate against [`Self::allowed_cn`] and [`Self::allowed_hostname`].
    ///
    /// # Errors
    /// Returns a message that lists the certificate's names and the allowed ones.
    pub fn check_name(&self, certificate: &Certificate) -> Result<(), String> {
        let by_common_name = !self.allowed_cn.is_empty();
        let allowed = if by_common_name { &self.allowed_cn } else { &self.allowed_hostname };
        let is_allowed = |name: &String| {
            if by_common_name { certificate.common_name() == name } else { certificate.covers(name) }
        };
        if allowed.is_empty() || allowed.iter().any(is_allowed) {
            return Ok(());
        }

        let setting = if by_common_name { "allowed-cn" } else { "allowed-hostname" };
        let allowed = allowed.join(",");
        Err(format!(
            "certificate has none of the allowed names: certificate=\"{certificate}\" {setting}={allowed}"
        ))
    }

    /// Checks for conflicting settings, and for settings that require another one.
    pub(crate) fn check(&self) -> Result<(), TlsError> {
        let pairs = [
            ("KeyFile and CertFile must both be present", &self.key_file, &self.cert_file),
            (
                "ClientKeyFile and ClientCertFile must both be present or both absent",
                &self.client_key_file,
                &self.client_cert_file,
            ),
        ];
        for (text, key, certificate) in pairs {
            if key.is_some() != certificate.is_some() {
                let key = key.as_deref().unwrap_or(Path::new("")).display();
                let certificate = certificate.as_deref().unwrap_or(Path::new("")).display();
                return Err(TlsError(format!("{text}[key: {key}, cert: {certificate}]")));
            }
        }

        if !self.allowed_cn.is_empty() && !self.allowed_hostname.is_empty() {
            return Err(TlsError(format!(
                "AllowedCNs and AllowedHostnames are mutually exclusive (cns={:?}, hostnames={:?})",
                self.allowed_cn, self.allowed_hostname
            )));
        }

        // Without a CA file, etcd accepts any certificate from a public authority. Folkmoot requires the file for these
        // settings.
        let needs_authority = [
            ("client-cert-auth", self.client_cert_auth),
            ("allowed-cn", !self.allowed_cn.is_empty()),
            ("allowed-hostname", !self.allowed_hostname.is_empty()),
            ("crl-file", self.crl_file.is_some()),
        ];
        match needs_authority.into_iter().find(|(_, given)| *given && !self.has_authorities()) {
            Some((setting, _)) => Err(TlsError(format!(
                "{setting} requires trusted-ca-file, the authorities that sign the certificates of the other side"
            ))),
            None => Ok(()),
        }
    }
}

/// Versions and cipher suites for all connections of a server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TlsProtocol {
    /// Oldest version: `TLS1.2` or `TLS1.3`. Empty for TLS 1.2.
    pub min_version: String,
    /// Newest version: `TLS1.2` or `TLS1.3`. Empty for the newest that is supported.
    pub max_version: String,
    /// Cipher suites by their IANA names; empty for all that are supported.
    pub cipher_suites: Vec<String>,
    /// Validity period, in years, of a certificate generated by [`TlsOptions::auto_tls`].
    pub self_signed_cert_validity: u32,
    /// Time for a client to complete the handshake.
    pub handshake_timeout: Duration,
}

impl Default for TlsProtocol {
    fn default() -> Self {
        Self {
            min_version: "TLS1.2".into(),
            max_version: String::new(),
            cipher_suites: Vec::new(),
            self_signed_cert_validity: 1,
            handshake_timeout: Duration::from_secs(5),
        }
    }
}
