//! Generates self-signed server certificates.

use std::fs::{self, DirBuilder, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, date_time_ymd};
use tokio_rustls::rustls::crypto::ring;

use crate::certificate::Certificate;
use crate::error::TlsError;
use crate::files::{Identity, is_valid_now};
use crate::options::{TlsOptions, TlsProtocol};

const YEARS: std::ops::RangeInclusive<u32> = 1..=1000;
const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
/// Certificates are backdated by this much, so that clients whose clocks are behind accept them.
const BACKDATED: Duration = Duration::from_secs(3600);

impl TlsOptions {
    /// If [`Self::auto_tls`] calls for it, generates a self-signed certificate for `hosts` and returns options that use
    /// it. The files are `cert.pem` and `key.pem` in `dir`. Existing files are reused as long as they are valid for
    /// these hosts.
    ///
    /// # Errors
    /// The files cannot be written, or the period of validity is out of range.
    pub fn with_self_signed(
        &self,
        dir: &Path,
        hosts: &[String],
        protocol: &TlsProtocol,
    ) -> Result<Self, TlsError> {
        if !self.auto_tls {
            return Ok(self.clone());
        }
        if self.has_certificate() {
            tracing::warn!("certificate files are given, ignoring auto-tls");
            return Ok(self.clone());
        }

        let years = protocol.self_signed_cert_validity;
        if !YEARS.contains(&years) {
            return Err(TlsError(format!(
                "self-signed-cert-validity must be between {} and {} years: self-signed-cert-validity={years}",
                YEARS.start(),
                YEARS.end()
            )));
        }

        let cert_file = Some(dir.join("cert.pem"));
        let key_file = Some(dir.join("key.pem"));
        let options = Self { cert_file, key_file, ..self.clone() };
        if !options.is_usable_for(hosts) {
            create(dir, hosts, years * YEAR).map_err(|error| {
                TlsError(format!("cannot make a certificate: {error}; dir={}", dir.display()))
            })?;
            tracing::info!(dir = %dir.display(), years, "created a self-signed certificate");
        }
        Ok(options)
    }

    fn is_usable_for(&self, hosts: &[String]) -> bool {
        let Some(files) = Identity::of_server(self) else { return false };
        let Ok(key) = files.load(&ring::default_provider()) else { return false };
        let Some(certificate) = key.cert.first().and_then(Certificate::parse) else { return false };

        is_valid_now(&key) && hosts.iter().all(|host| certificate.covers(host))
    }
}

fn create(dir: &Path, hosts: &[String], valid: Duration) -> io::Result<()> {
    let key = KeyPair::generate().map_err(io::Error::other)?;
    let mut params = CertificateParams::new(hosts).map_err(io::Error::other)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "folkmoot");

    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let epoch = date_time_ymd(1970, 1, 1);
    params.not_before = epoch + now.saturating_sub(BACKDATED);
    params.not_after = epoch + now + valid;
    let certificate = params.self_signed(&key).map_err(io::Error::other)?;

    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    // Write the key first: a certificate without its key would be replaced at the next start.
    write(dir, "key.pem", &key.serialize_pem(), 0o600)?;
    write(dir, "cert.pem", &certificate.pem(), 0o644)
}

/// Replaces a file atomically, so that no reader finds half of it.
fn write(dir: &Path, name: &str, text: &str, mode: u32) -> io::Result<()> {
    // The name is fixed, so that the key of an interrupted write doesn't outlast the next one.
    let draft_name = format!("{name}.new");
    let _ = fs::remove_file(dir.join(&draft_name));

    let mut builder = tempfile::Builder::new();
    builder.prefix(&draft_name).rand_bytes(0).permissions(Permissions::from_mode(mode));
    let (mut file, draft) = builder.tempfile_in(dir)?.into_parts();
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    Ok(draft.persist(dir.join(name))?)
}
