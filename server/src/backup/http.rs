//! The HTTP client for S3 and for its sources of credentials: proxies, authorities and timeouts.

use std::error::Error;
use std::io;
use std::path::Path;

use object_store::client::{HttpClient, HttpConnector};
use object_store::{ClientConfigKey, ClientOptions};
use reqwest::{Proxy, redirect};
use tokio_rustls::rustls::{self, CertificateError, ClientConfig};

use super::CA_BUNDLE;
use crate::config::parse_duration;

/// Creates the clients of `object_store`.
#[derive(Debug)]
pub(super) struct Transport {
    tls: ClientConfig,
    proxies: Vec<Proxy>,
}

impl Transport {
    /// Reads `AWS_CA_BUNDLE` and the variables for proxies. An error names the invalid variable.
    pub fn from_env() -> io::Result<Self> {
        let ca_file = variable(CA_BUNDLE);
        let tls = folkmoot_tls::https_config(CA_BUNDLE, ca_file.as_deref().map(Path::new));
        Ok(Self { tls: tls.map_err(io::Error::other)?, proxies: folkmoot_tls::proxies()? })
    }
}

impl HttpConnector for Transport {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let failed = |source| object_store::Error::Generic { store: "S3", source };
        let limit = |key| {
            let limit = options.get_config_value(&key).and_then(|text| parse_duration(&text));
            limit.ok_or_else(|| {
                failed("AWS_TIMEOUT and AWS_CONNECT_TIMEOUT must be durations such as 30s".into())
            })
        };

        let mut builder = reqwest::Client::builder()
            .tls_backend_preconfigured(self.tls.clone())
            .user_agent(concat!("folkmoot/", env!("CARGO_PKG_VERSION")))
            .connect_timeout(limit(ClientConfigKey::ConnectTimeout)?)
            // This limits a request until its response begins, and then each piece, so a download can have any size.
            .read_timeout(limit(ClientConfigKey::Timeout)?)
            // A redirect would send the backup and the session token to another host.
            .redirect(redirect::Policy::none())
            // The runtime stands still between calls, so it would miss the end of an idle connection.
            .pool_max_idle_per_host(0)
            .no_proxy();
        for proxy in &self.proxies {
            builder = builder.proxy(proxy.clone());
        }
        builder.build().map(HttpClient::new).map_err(|error| failed(error.into()))
    }
}

/// Returns an environment variable, unless it is empty.
pub(super) fn variable(name: &str) -> Option<String> {
    let value = std::env::var_os(name).filter(|value| !value.is_empty())?;
    Some(value.to_string_lossy().into_owned())
}

/// Returns the reasons why a connection failed, outermost first. The message of reqwest's error has none of them.
pub(super) fn connection_failures(error: &(dyn Error + 'static)) -> Vec<String> {
    let chain = std::iter::successors(Some(error), |&error| error.source());
    chain.skip_while(|error| !error.is::<reqwest::Error>()).skip(1).map(explain).collect()
}

/// Returns the text of an error, with advice for failures of certificates and proxies.
fn explain(error: &(dyn Error + 'static)) -> String {
    // The chain of sources omits the content of an `io::Error`.
    if let Some(content) = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
        return explain(content);
    }
    match error.downcast_ref() {
        Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            format!("the server's certificate is not signed by a trusted authority, add that to {CA_BUNDLE}")
        }
        Some(rustls::Error::InvalidCertificate(error)) => folkmoot_trust::explain(error, "the server"),
        // The type of a proxy's errors is private.
        _ => error
            .to_string()
            .replace("error: unsuccessful", "error: it rejects CONNECT, allow the host and port there")
            .replace("tunnel error", "cannot connect through HTTPS_PROXY"),
    }
}
