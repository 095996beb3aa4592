//! TLS options: trusted authorities and the client certificate.

use std::fs;
use std::path::{Path, PathBuf};

use crate::error::{Error, Result};

/// PEM data, or the file that contains it.
#[derive(Clone)]
pub(super) enum Pem {
    File(PathBuf),
    Bytes(Vec<u8>),
}

/// Omits the data, which may be a private key.
impl std::fmt::Debug for Pem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.place())
    }
}

#[cfg_attr(not(feature = "tls"), allow(dead_code))]
impl Pem {
    /// Takes a path, or PEM text that was passed in its place, which may be encoded as one word.
    fn at(path: &Path) -> Self {
        match path.to_str().filter(|text| text.contains("-----BEGIN ") || text.starts_with("base64:")) {
            Some(text) => Self::Bytes(text.into()),
            None => Self::File(path.to_owned()),
        }
    }

    pub fn read(&self) -> Result<Vec<u8>> {
        const BYTES_MAX: usize = 16 << 20;
        match self {
            Self::Bytes(bytes) => Ok(bytes.clone()),
            Self::File(path) => fs::File::open(path)
                .and_then(|file| folkmoot_text::read_bytes(file, BYTES_MAX))
                .map_err(|error| {
                    Error::invalid(format!("cannot read TLS file: {error} {}", self.place())).caused_by(error)
                }),
        }
    }

    pub fn is_file(&self) -> bool {
        matches!(self, Self::File(_))
    }

    /// Describes where the data came from, for error messages.
    pub fn place(&self) -> String {
        match self {
            Self::File(path) if may_be_a_key(path) => "path=<hidden, it looks like a key>".to_owned(),
            Self::File(path) => format!("path={}", path.display()),
            Self::Bytes(bytes) => format!("bytes={}", bytes.len()),
        }
    }
}

/// Returns whether a path may be a private key in base64 or hex.
fn may_be_a_key(path: &Path) -> bool {
    /// Length of the shortest key: 32 bytes in base64.
    const KEY_CHARS_MIN: usize = 43;
    let text = path.to_string_lossy();
    text.len() >= KEY_CHARS_MIN && !text.contains('.') && !path.exists()
}

/// Authorities that may sign the certificates of members.
#[derive(Clone, Debug, Default)]
#[cfg_attr(not(feature = "tls"), allow(dead_code))]
pub(super) enum Trust {
    #[default]
    System,
    Authorities(Pem),
    /// Certificates are not checked.
    AnyCertificate,
}

/// TLS options of a client.
///
/// The certificate and key files are read when the client is created, and creation fails if one is missing or invalid.
/// They are re-read for each new connection, which picks up rotated certificates. If they become unusable, for example
/// because a certificate does not match its key, the client logs a warning and keeps the last valid set. Changes to the
/// system trust store are not detected. PEM text is accepted in place of any path, and the authorities may
/// also be `base64:` followed by that text in base64, as `folkmoot service add` prints them.
#[derive(Clone, Debug, Default)]
#[cfg_attr(not(feature = "tls"), allow(dead_code))]
pub struct Tls {
    pub(super) trust: Trust,
    /// Certificate and key.
    pub(super) identity: Option<(Pem, Pem)>,
    pub(super) server_name: Option<String>,
}

impl Tls {
    /// Trusts the system's root certificates.
    pub fn system() -> Self {
        Self::default()
    }

    /// Trusts only the authorities in this PEM file.
    pub fn from_files(ca: impl AsRef<Path>) -> Self {
        Self { trust: Trust::Authorities(Pem::at(ca.as_ref())), ..Self::default() }
    }

    /// Trusts only the authorities in this PEM text.
    pub fn from_pem(ca: impl Into<Vec<u8>>) -> Self {
        Self { trust: Trust::Authorities(Pem::Bytes(ca.into())), ..Self::default() }
    }

    /// Accepts all certificates, without checking the issuer or the name.
    ///
    /// **Dangerous, only for tests.** The connection is encrypted, but an attacker in the middle can read and change
    /// everything, including passwords.
    pub fn skip_verify() -> Self {
        Self { trust: Trust::AnyCertificate, ..Self::default() }
    }

    /// Sets the client certificate and its key, both as PEM files.
    pub fn identity(mut self, certificate: impl AsRef<Path>, key: impl AsRef<Path>) -> Self {
        let files = (Pem::at(certificate.as_ref()), Pem::at(key.as_ref()));
        self.identity = Some(files);
        self
    }

    /// Sets the client certificate and its key, both as PEM texts.
    pub fn identity_pem(mut self, certificate: impl Into<Vec<u8>>, key: impl Into<Vec<u8>>) -> Self {
        self.identity = Some((Pem::Bytes(certificate.into()), Pem::Bytes(key.into())));
        self
    }

    /// Reads the trusted authorities; `None` unless they were given.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn read_authorities(&self) -> Result<Option<Vec<u8>>> {
        match &self.trust {
            Trust::Authorities(pem) => pem.read().map(Some),
            Trust::System | Trust::AnyCertificate => Ok(None),
        }
    }

    /// Sets the name to expect in the certificates of members, instead of the host of the endpoint.
    pub fn server_name(mut self, name: impl Into<String>) -> Self {
        self.server_name = Some(name.into());
        self
    }
}

#[cfg(all(test, feature = "tls"))]
mod tests {
    use super::*;

    #[test]
    fn debug_output_does_not_depend_on_the_key() {
        let printed = |key: &str| format!("{:?}", Tls::system().identity_pem("certificate", key));
        assert_eq!(printed("one"), printed("two"));
    }
}
