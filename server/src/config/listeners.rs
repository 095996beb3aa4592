//! Validates the listener URLs and the certificates that they require.

use super::url::ServiceUrl;
use super::validate::{ConfigError, refuse};
use super::{Config, Settings};

impl Settings {
    /// Returns the URLs of all listeners that use the client-facing TLS settings.
    pub fn urls_for_clients(&self) -> Vec<ServiceUrl> {
        [self.listen_client.as_slice(), &self.listen_client_http, &self.listen_metrics].concat()
    }

    /// Checks that each listener can serve its URLs, and that there is a certificate for those with TLS. Uses etcd's
    /// error messages where they exist.
    pub(super) fn check_listeners(&self) -> Result<(), ConfigError> {
        let Config { client_tls, peer_tls, .. } = &self.config;
        let required =
            [("--listen-peer-urls", &self.listen_peer), ("--listen-client-urls", &self.listen_client)];
        if let Some((flag, _)) = required.into_iter().find(|(_, urls)| urls.is_empty()) {
            return refuse(format!("{flag} must name at least one URL"));
        }

        if let Some(url) = self.listen_peer.iter().find(|url| url.is_unix()) {
            return refuse(format!("--listen-peer-urls supports only http and https: url={url}"));
        }
        if let Some(url) = self.listen_peer.iter().find(|url| url.is_secure() && !peer_tls.is_on()) {
            let address = url.to_string().replace("https://", "");
            return refuse(format!(
                "cannot listen on TLS for {address}: KeyFile and CertFile are not presented (--peer-cert-file, \
                 --peer-key-file)"
            ));
        }

        let lacks_certificate = |url: &&ServiceUrl| url.is_secure() && !client_tls.is_on();
        let mut for_requests = self.listen_client.iter().chain(&self.listen_client_http);
        if let Some(url) = for_requests.find(lacks_certificate) {
            return refuse(format!(
                "TLS key/cert (--cert-file, --key-file) must be provided for client url {url} with HTTPS scheme"
            ));
        }
        if let Some(url) = self.listen_metrics.iter().find(lacks_certificate) {
            return refuse(format!(
                "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url {url}"
            ));
        }

        let is_shared = |url: &&ServiceUrl| self.listen_client.iter().any(|other| other.shares_address(url));
        if let Some(url) = self.listen_client_http.iter().find(is_shared) {
            return refuse(format!(
                "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url {url}"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(change: impl FnOnce(&mut Config)) -> String {
        let mut config = Config::default();
        change(&mut config);
        config.validate().expect_err("is refused").0
    }

    fn urls(url: &str) -> Vec<String> {
        vec![url.to_owned()]
    }

    fn serve_at(config: &mut Config, url: &str) {
        config.listen_client_urls = urls(url);
        config.advertise_client_urls = urls(url);
    }

    #[test]
    fn urls_with_tls_need_a_certificate() {
        assert_eq!(
            refusal(|config| serve_at(config, "https://127.0.0.1:1")),
            "TLS key/cert (--cert-file, --key-file) must be provided for client url https://127.0.0.1:1 with HTTPS \
             scheme"
        );
        let peers = refusal(|config| config.listen_peer_urls = urls("https://127.0.0.1:1"));
        assert!(
            peers.starts_with("cannot listen on TLS for 127.0.0.1:1: KeyFile and CertFile are not presented"),
            "{peers}"
        );
        let metrics = refusal(|config| config.listen_metrics_urls = urls("unixs:///metrics"));
        assert!(metrics.ends_with("must be provided for metrics secure url unixs:///metrics"), "{metrics}");
        let mut config = Config { listen_metrics_urls: urls("https://127.0.0.1:2"), ..Config::default() };
        config.client_tls.auto_tls = true;
        for url in ["https://127.0.0.1:1", "unixs:///socket"] {
            serve_at(&mut config, url);
            config.validate().expect(url);
        }
    }

    #[test]
    fn invalid_or_conflicting_listen_urls_are_refused() {
        assert!(refusal(|config| config.listen_peer_urls = urls("unix:///a")).contains("unix:///a"));
        assert!(refusal(|config| serve_at(config, "unix://")).contains("path"));
        assert_eq!(
            refusal(|config| config.listen_client_http_urls = urls("http://127.0.0.1:2379")),
            "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url \
             http://127.0.0.1:2379"
        );
        assert!(refusal(|config| config.listen_client_urls.clear()).contains("--listen-client-urls"));
    }
}
