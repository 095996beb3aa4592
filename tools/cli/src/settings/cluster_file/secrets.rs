//! The part of a cluster file that only commands write.
//!
//! It has a checksum, because a damaged password or backup key would look like a new one, and the member would use it.

use std::fmt::Write as _;
use std::sync::Arc;

use folkmoot_tls::{CaTexts, ClusterCa, PreviousCa, TlsError};
use rand::distr::{Alphanumeric, SampleString as _};
use serde::Deserialize;
use sha2::{Digest as _, Sha256};

/// This gives 256 random bits.
const SECRET_CHARS: usize = 43;
const DAMAGED: &str = "its secrets are damaged or were edited: copy the file again from another member, and change \
                       them only with `folkmoot cluster rotate`";

#[derive(Clone)]
pub struct Secrets {
    /// Tells this cluster from all others. It never changes.
    pub id: String,
    pub root_password: String,
    /// The newest comes first, and encrypts. The others open older backups.
    pub backup_keys: Vec<String>,
    pub ca: Arc<ClusterCa>,
    /// The checksums of all earlier secrets, the newest first. They tell an outdated copy from a current one.
    pub replaces: Vec<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct StoredSecrets {
    id: String,
    root_password: String,
    backup_keys: Vec<String>,
    ca_certificate: String,
    ca_key: String,
    previous_ca_certificate: Option<String>,
    cross_certificate: Option<String>,
    #[serde(default)]
    replaces: Vec<String>,
    checksum: String,
}

impl StoredSecrets {
    pub fn check(self) -> Result<Secrets, &'static str> {
        let previous = self.previous_ca_certificate.zip(self.cross_certificate);
        let previous =
            previous.map(|(certificate, cross_certificate)| PreviousCa { certificate, cross_certificate });
        let ca = ClusterCa::load(CaTexts { certificate: self.ca_certificate, key: self.ca_key, previous });

        let Self { id, root_password, backup_keys, replaces, .. } = self;
        let secrets =
            Secrets { id, root_password, backup_keys, replaces, ca: Arc::new(ca.map_err(|_| DAMAGED)?) };
        if secrets.checksum() == self.checksum { Ok(secrets) } else { Err(DAMAGED) }
    }
}

impl Secrets {
    pub fn generate() -> Result<Self, TlsError> {
        Ok(Self {
            id: format!("{:016x}", rand::random::<u64>()),
            root_password: Self::random_text(),
            backup_keys: vec![Self::random_text()],
            ca: Arc::new(ClusterCa::generate(None)?),
            replaces: Vec::new(),
        })
    }

    /// Returns a new password or backup key.
    pub fn random_text() -> String {
        Alphanumeric.sample_string(&mut rand::rng(), SECRET_CHARS)
    }

    /// Returns the CA's fields with their names, in the order of the file.
    fn pem_fields(&self) -> Vec<(&'static str, &str)> {
        let CaTexts { certificate, key, previous } = self.ca.texts();
        let mut fields = vec![("ca-certificate", certificate.as_str()), ("ca-key", key.as_str())];
        if let Some(PreviousCa { certificate, cross_certificate }) = previous {
            fields.extend([
                ("previous-ca-certificate", certificate.as_str()),
                ("cross-certificate", cross_certificate),
            ]);
        }
        fields
    }

    /// Returns the checksum, followed by those of the secrets that these replace.
    pub fn lineage(&self) -> Vec<String> {
        [self.checksum()].into_iter().chain(self.replaces.iter().cloned()).collect()
    }

    /// Ignores the white space in PEM, which editors and secret stores change.
    pub fn checksum(&self) -> String {
        let mut values = vec![self.id.clone(), self.root_password.clone()];
        values.extend(self.backup_keys.iter().cloned());
        values.extend(self.pem_fields().into_iter().map(|(_, pem)| pem.split_ascii_whitespace().collect()));
        values.extend(self.replaces.iter().cloned());

        let digest = Sha256::digest(values.join(","));
        format!("{:016x}", u64::from_be_bytes(*digest.first_chunk().expect("has 32 bytes")))
    }

    /// Returns the section of the file.
    pub(super) fn to_yaml(&self) -> String {
        let Self { id, root_password, backup_keys, .. } = self;
        let mut text = format!(
            "secrets:\n  id: {id:?}\n  root-password: {root_password:?}\n  backup-keys: {backup_keys:?}\n"
        );
        // Writing to a string cannot fail.
        for (name, pem) in self.pem_fields() {
            let _ = writeln!(text, "  {name}: |");
            for line in pem.lines() {
                let _ = writeln!(text, "    {line}");
            }
        }
        if !self.replaces.is_empty() {
            let _ = writeln!(text, "  replaces: {:?}", self.replaces);
        }
        let _ = writeln!(text, "  checksum: {:?}", self.checksum());
        text
    }
}
