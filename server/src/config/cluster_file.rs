//! What a running member needs of its `--cluster-file` (decision 101). The binary reads that file.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use folkmoot_tls::{ClusterCa, Issuance, TlsOptions};
use sha2::{Digest as _, Sha256};

use super::{Config, ServiceUrl};

/// Begins the cluster token of each cluster that has a file. The file's id follows.
pub const FILE_TOKEN_PREFIX: &str = "cluster-file-";

/// The file that has supplied the defaults of a member's settings.
#[derive(Clone, Debug)]
pub struct ClusterFile {
    /// `--cluster-file`.
    pub path: PathBuf,
    /// The CA, which stays the same until the next start.
    pub ca: Arc<ClusterCa>,
    /// What the file listed at the start.
    pub listing: ClusterListing,
    /// Reads the file again, and returns the reason if a start would refuse it.
    pub read: fn(&Path) -> Result<ClusterListing, String>,
}

/// The cluster that a file describes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterListing {
    /// The cluster token.
    pub token: String,
    /// The voters, in the form of `--initial-cluster`.
    pub voters: String,
    /// The names of the observers.
    pub observers: Vec<String>,
    /// The checksum of the secrets, followed by those of all that they replace.
    pub lineage: Vec<String>,
}

impl ClusterListing {
    /// Returns the checksum of the secrets.
    pub fn checksum(&self) -> &str {
        self.lineage.first().map_or("", String::as_str)
    }

    /// Fails unless the secrets are those with the checksum `known`, or replace them.
    ///
    /// # Errors
    /// The file would bring back retired secrets, or lose a backup key.
    pub fn check_follows(&self, known: &str) -> Result<(), &'static str> {
        let reason = "the cluster file is an outdated copy, or has diverged: it lacks the secrets of a `cluster rotate`";
        if self.lineage.iter().any(|checksum| checksum == known) { Ok(()) } else { Err(reason) }
    }
}

/// Returns a text that is equal on the members that trust the same CAs.
pub fn ca_fingerprint(ca: &ClusterCa) -> String {
    let digest = Sha256::digest(ca.bundle());
    format!("CA {:08x}", u32::from_be_bytes(*digest.first_chunk().expect("has 32 bytes")))
}

impl Config {
    /// Makes the member issue its own certificates with `ca`, except where other settings provide them.
    pub fn issue_certificates(&mut self, ca: &Arc<ClusterCa>) {
        let local = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
        let mut client_hosts = hosts_of(&self.advertise_client_urls);
        client_hosts.extend(self.cert_hosts.iter().cloned().chain(local));
        let peer_hosts = hosts_of(&self.initial_advertise_peer_urls);

        let issue = |options: &mut TlsOptions, hosts: BTreeSet<String>, is_mutual| {
            if !options.is_on() {
                let name = self.name.clone();
                let hosts = hosts.into_iter().collect();
                let lifetime = self.cert_lifetime;
                options.issuance = Some(Issuance { ca: Arc::clone(ca), name, hosts, lifetime, is_mutual });
            }
        };
        issue(&mut self.client_tls, client_hosts, false);
        issue(&mut self.peer_tls, peer_hosts, true);
    }
}

fn hosts_of(urls: &[String]) -> BTreeSet<String> {
    let urls = urls.iter().filter_map(|url| ServiceUrl::parse(url).ok());
    urls.filter(|url| !url.is_unix() && !url.host.is_empty()).map(|url| url.host).collect()
}
