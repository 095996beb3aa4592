//! Loads certificates, keys and CA bundles from the configured files.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use folkmoot_trust::{KeyError, Trust};
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::sign::CertifiedKey;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use crate::certificate::Certificate;
use crate::error::TlsError;
use crate::options::TlsOptions;

const NO_CERTIFICATE: &str = "no certificate found, expected PEM with \"-----BEGIN CERTIFICATE-----\"";

/// Largest file that is read, in bytes.
const FILE_BYTES_MAX: usize = 16 << 20;

/// A file path, together with the name of the setting it came from, for error messages.
#[derive(Clone, Debug)]
pub(crate) struct SettingFile {
    setting: &'static str,
    path: PathBuf,
}

impl SettingFile {
    pub fn new(setting: &'static str, path: &Path) -> Self {
        Self { setting, path: path.to_owned() }
    }

    /// Returns the content.
    pub fn read(&self) -> Result<Vec<u8>, TlsError> {
        let read = || {
            // Check the file type first, because opening a named pipe would block.
            if !fs::metadata(&self.path)?.is_file() {
                return Err(io::Error::other("not a regular file"));
            }

            folkmoot_text::read_bytes(File::open(&self.path)?, FILE_BYTES_MAX)
        };
        read().map_err(|error| self.error(&format!("cannot read a TLS file: {error}")))
    }

    /// Returns an error about the content of the file.
    pub fn error(&self, reason: &str) -> TlsError {
        TlsError(format!("{reason}; {}={}", self.setting, self.path.display()))
    }

    /// Reads the file as a bundle of trusted certificates.
    pub fn trust(&self, provider: &CryptoProvider) -> Result<Trust, TlsError> {
        let trust = Trust::new(folkmoot_trust::authorities(&self.read()?), provider);
        let trust = trust.ok_or_else(|| self.error(NO_CERTIFICATE))?;

        // A file is read again for each check of the next start.
        static REPORTED: Mutex<BTreeSet<(PathBuf, String)>> = Mutex::new(BTreeSet::new());
        for subject in trust.invalid_at(UnixTime::now()) {
            if !REPORTED.lock().expect("nothing panics").insert((self.path.clone(), subject.to_string())) {
                continue;
            }
            let path = self.path.display();
            tracing::warn!(%path, subject, "authority has expired or is not valid yet, its certificates are refused");
        }
        Ok(trust)
    }
}

/// Returns the authorities that sign the certificates of the other side: those of the file, and the cluster's own.
pub(crate) fn authorities(options: &TlsOptions) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let mut all = match &options.trusted_ca_file {
        Some(path) => folkmoot_trust::authorities(&SettingFile::new("trusted-ca-file", path).read()?),
        None => Vec::new(),
    };
    if let Some(issuance) = options.issuance.as_ref().filter(|issuance| issuance.is_mutual) {
        all.extend(folkmoot_trust::authorities(issuance.ca.bundle().as_bytes()));
    }
    Ok(all)
}

/// Returns [`authorities`] for the check of the other side; `None` if there are none. Fails if the file has none.
pub(crate) fn trust(options: &TlsOptions, provider: &CryptoProvider) -> Result<Option<Trust>, TlsError> {
    if let Some(path) = &options.trusted_ca_file {
        let of_file = SettingFile::new("trusted-ca-file", path).trust(provider)?;
        if options.issuance.is_none() {
            return Ok(Some(of_file));
        }
    }
    Ok(Trust::new(authorities(options)?, provider))
}

/// A certificate and its private key.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    certificate: SettingFile,
    key: SettingFile,
}

impl Identity {
    /// Returns the files for accepted connections.
    pub fn of_server(options: &TlsOptions) -> Option<Self> {
        let certificate = options.cert_file.as_ref()?;
        let key = options.key_file.as_ref()?;
        Some(Self {
            certificate: SettingFile::new("cert-file", certificate),
            key: SettingFile::new("key-file", key),
        })
    }

    /// Returns the files for outgoing connections.
    pub fn of_client(options: &TlsOptions) -> Option<Self> {
        let (Some(certificate), Some(key)) = (&options.client_cert_file, &options.client_key_file) else {
            return Self::of_server(options);
        };
        let certificate = SettingFile::new("client-cert-file", certificate);
        let key = SettingFile::new("client-key-file", key);
        Some(Self { certificate, key })
    }

    pub fn paths(&self) -> [PathBuf; 2] {
        [self.certificate.path.clone(), self.key.path.clone()]
    }

    /// Reads the certificate, followed by its intermediate authorities.
    pub fn chain(&self) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        Ok(folkmoot_trust::certificates(&self.certificate.read()?))
    }

    /// Reads both files.
    pub fn load(&self, provider: &CryptoProvider) -> Result<CertifiedKey, TlsError> {
        let Self { certificate, key } = self;
        let chain = self.chain()?;
        if chain.is_empty() {
            return Err(certificate.error(NO_CERTIFICATE));
        }

        folkmoot_trust::identity(chain, &key.read()?, provider).map_err(|error| match error {
            KeyError::Mismatch => {
                let certificate = certificate.path.display();
                let key = key.path.display();
                TlsError(format!("{error}; certificate={certificate} key={key}"))
            }
            _ => key.error(&error.to_string()),
        })
    }

    /// Checks that the certificate has no Common Name.
    pub fn check_anonymous(&self, key: &CertifiedKey) -> Result<(), TlsError> {
        match key.cert.first().and_then(Certificate::parse) {
            Some(certificate) if certificate.common_name().is_empty() => Ok(()),
            _ => Err(self.certificate.error(
                "cert has non empty Common Name, so all clients would act as that user: use one without",
            )),
        }
    }

    /// Logs a warning if the certificate has expired or is not valid yet. As in etcd this is not an error: clients may
    /// be configured to skip verification.
    pub fn warn_unless_valid(&self, key: &CertifiedKey) {
        if !is_valid_now(key) {
            let path = self.certificate.path.display();
            tracing::warn!(%path, "certificate has expired or is not valid yet, replace it or check the clock");
        }
    }
}

/// Returns whether a certificate is currently within its validity period.
pub(crate) fn is_valid_now(key: &CertifiedKey) -> bool {
    let certificate = key.cert.first().and_then(|certificate| X509Certificate::from_der(certificate).ok());
    certificate.is_some_and(|(_, certificate)| certificate.validity().is_valid())
}

/// Returns the system's trusted root CAs; `None` if they cannot be read.
pub(crate) fn authorities_of_the_system(provider: &CryptoProvider) -> Option<Trust> {
    let found = rustls_native_certs::load_native_certs();
    let trust = Trust::new(found.certs, provider);
    if trust.is_none() {
        tracing::warn!(errors = ?found.errors, "no usable authority found on this system, set trusted-ca-file");
    }
    trust
}
