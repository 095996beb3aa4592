//! The member's TLS certificates, either loaded from files or self-signed.

use std::collections::BTreeSet;
use std::path::Path;

use folkmoot_peer::PeerTls;
use folkmoot_tls::{Acceptor, Connector, TlsError, TlsOptions};

use super::start_error::StartError;
use crate::config::{ServiceUrl, Settings};

/// ALPN protocols offered to clients, in order of preference.
const HTTP: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// Acceptors and connectors of the member, with their certificates.
pub struct Certificates {
    /// For connections to other members.
    pub peers: PeerTls,
    /// For incoming client connections; `None` if no URL for them uses https.
    pub client_acceptor: Option<Acceptor>,
    /// For incoming peer connections; `None` if no peer URL uses https.
    pub peer_acceptor: Option<Acceptor>,
}

impl Certificates {
    /// Loads the configured certificate files. Runs before anything is created on disk.
    ///
    /// # Errors
    /// The first file or setting that cannot be used.
    pub fn load(settings: &Settings) -> Result<Self, StartError> {
        warn_about_urls(settings);

        let options = &settings.config.peer_tls;
        let protocol = &settings.config.tls_protocol;
        let peers = PeerTls::new(options, protocol).map_err(|source| failed("peers", source))?;

        let mut certificates = Self { peers, client_acceptor: None, peer_acceptor: None };
        certificates.add_acceptors(settings, None)?;
        Ok(certificates)
    }

    /// Generates the member's self-signed certificates in its data directory.
    ///
    /// # Errors
    /// The files cannot be written.
    pub fn add_self_signed(&mut self, settings: &Settings, data_dir: &Path) -> Result<(), StartError> {
        self.add_acceptors(settings, Some(&data_dir.join("tls")))
    }

    /// Returns the acceptors and connectors that use TLS, labelled `client` or `peer`.
    pub fn in_use(&self) -> Vec<(&'static str, Acceptor, Connector)> {
        let client = self.client_acceptor.clone().map(|acceptor| ("client", acceptor, Connector::default()));
        let peer =
            self.peer_acceptor.clone().map(|acceptor| ("peer", acceptor, self.peers.connector().clone()));
        client.into_iter().chain(peer).collect()
    }

    /// Creates the missing acceptors. Self-signed certificates are kept in `folder`; if it is `None`, skips the
    /// acceptors that need one.
    fn add_acceptors(&mut self, settings: &Settings, folder: Option<&Path>) -> Result<(), StartError> {
        let config = &settings.config;
        let protocol = &settings.config.tls_protocol;
        let with_certificate = |options: &TlsOptions, name: &str, hosts: &[String]| match folder {
            Some(folder) => options.with_self_signed(&folder.join(name), hosts, protocol).map(Some),
            None => Ok(options.has_certificate().then(|| options.clone())),
        };

        let client_urls = settings.urls_for_clients();
        if self.client_acceptor.is_none() && client_urls.iter().any(ServiceUrl::is_secure) {
            let hosts = hosts(&client_urls, &settings.advertise_client);
            let unusable = |source| failed("clients", source);
            if let Some(options) = with_certificate(&config.client_tls, "client", &hosts).map_err(unusable)? {
                self.client_acceptor = Some(Acceptor::new(&options, protocol, &HTTP).map_err(unusable)?);
            }
        }

        if self.peer_acceptor.is_none() && settings.listen_peer.iter().any(ServiceUrl::is_secure) {
            let hosts = hosts(&settings.listen_peer, &settings.advertise_peer);
            let unusable = |source| failed("peers", source);
            if let Some(options) = with_certificate(&config.peer_tls, "peer", &hosts).map_err(unusable)? {
                self.peer_acceptor = Some(PeerTls::acceptor(&options, protocol).map_err(unusable)?);
            }
        }
        Ok(())
    }
}

fn failed(purpose: &'static str, source: TlsError) -> StartError {
    StartError::Tls { purpose, source }
}

/// Returns the hosts that a certificate must cover: the hosts in these URLs, plus `localhost` and the loopback
/// addresses.
fn hosts(listen: &[ServiceUrl], advertised: &[String]) -> Vec<String> {
    let listen = listen.iter().cloned();
    let advertised = advertised.iter().filter_map(|url| ServiceUrl::parse(url).ok());
    let named = listen.chain(advertised).filter(|url| !url.is_unix() && !url.host.is_empty());
    let local = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);

    let distinct: BTreeSet<String> = named.map(|url| url.host).chain(local).collect();
    distinct.into_iter().collect()
}

/// Warns about URLs that do not use TLS, and about configured certificates that such URLs ignore.
fn warn_about_urls(settings: &Settings) {
    let config = &settings.config;
    let client_urls = settings.urls_for_clients();
    for (key, urls, options) in [
        ("client-url", &client_urls, &config.client_tls),
        ("peer-url", &settings.listen_peer, &config.peer_tls),
    ] {
        for url in urls.iter().filter(|url| !url.is_secure() && options.has_certificate()) {
            tracing::warn!(
                kind = key,
                %url,
                "scheme is http or unix while key and cert files are present; ignoring key and cert files"
            );
        }
    }

    warn_about_open_ports("clients", &client_urls, "--cert-file, --key-file and --trusted-ca-file");
    warn_about_open_ports(
        "other programs",
        &settings.listen_peer,
        "--peer-cert-file, --peer-key-file and --peer-trusted-ca-file",
    );

    if config.peer_tls.auto_tls && !config.peer_tls.has_certificate() {
        tracing::warn!("connections between members are encrypted, but --peer-auto-tls verifies no member");
    }
}

/// Returns the acceptor for a listener with these URLs. TLS connections use the `tls` acceptor.
///
/// # Panics
/// If a URL uses TLS and `tls` is `None`. Validated settings rule this out.
pub fn acceptor_for<'a>(urls: impl IntoIterator<Item = &'a ServiceUrl>, tls: Option<&Acceptor>) -> Acceptor {
    let (secure, plain): (Vec<_>, Vec<_>) = urls.into_iter().partition(|url| url.is_secure());
    if secure.is_empty() {
        return Acceptor::plain();
    }

    let tls = tls.expect("URLs with TLS have a certificate").clone();
    if plain.is_empty() { tls } else { tls.or_plain() }
}

/// Warns about plaintext listeners that other machines can reach. `flags` names the TLS flags to recommend.
fn warn_about_open_ports(purpose: &str, urls: &[ServiceUrl], flags: &str) {
    let is_open = |url: &&ServiceUrl| {
        !url.is_secure() && url.bind_ip().is_some_and(|ip| !ip.is_loopback() && !url.is_unix())
    };
    let open: Vec<String> = urls.iter().filter(is_open).map(ToString::to_string).collect();
    if !open.is_empty() {
        tracing::warn!(
            urls = open.join(","),
            "{purpose} on other machines can connect without encryption and certificates, use https URLs and set {flags}"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_covers_the_hosts_of_all_urls() {
        let listen = ["https://0.0.0.0:1", "unixs:///socket", "https://[::1]:1"];
        let listen = listen.map(|url| ServiceUrl::parse(url).unwrap());
        let advertised = ["https://m1.test:1".to_owned()];
        assert_eq!(hosts(&listen, &advertised), ["0.0.0.0", "127.0.0.1", "::1", "localhost", "m1.test"]);
    }
}
