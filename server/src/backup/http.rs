//! The HTTP client for S3 and for its sources of credentials: proxies, authorities and timeouts.

use std::error::Error;
use std::io;
use std::path::Path;
use std::sync::LazyLock;

use folkmoot_text::parse_duration;
use object_store::client::{HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService};
use object_store::{ClientConfigKey, ClientOptions};
use regex::bytes::{Captures, Regex};
use reqwest::{Proxy, redirect};
use tokio_rustls::rustls::{self, CertificateError, ClientConfig};

use super::CA_BUNDLE;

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
        let client = builder.build().map_err(|error| failed(error.into()))?;
        Ok(HttpClient::new(ListingFilter(HttpClient::new(client))))
    }
}

/// Removes the keys that `object_store` cannot represent, such as `a//b`, from listings. One would fail the whole listing,
/// and no backup has such a name.
#[derive(Debug)]
struct ListingFilter(HttpClient);

#[tonic::async_trait]
impl HttpService for ListingFilter {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_listing = request.uri().query().is_some_and(|query| query.contains("list-type=2"));
        let response = self.0.execute(request).await?;
        if !is_listing {
            return Ok(response);
        }

        let (parts, body) = response.into_parts();
        Ok(HttpResponse::from_parts(parts, without_invalid_keys(&body.bytes().await?).into()))
    }
}

fn without_invalid_keys(listing: &[u8]) -> Vec<u8> {
    static ENTRY: LazyLock<Regex> =
        LazyLock::new(|| Regex::new("(?s-u)<Contents>.*?<Key>(.*?)</Key>.*?</Contents>").expect("is valid"));
    static CONTROL_CHARACTER: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new("(?i-u)&#(x0*(1?[0-9a-f]|7f)|0*([12]?[0-9]|3[01]|127));").expect("is valid")
    });

    let keep_if_valid = |entry: &Captures<'_>| {
        let is_path = str::from_utf8(&entry[1]).is_ok_and(|key| object_store::path::Path::parse(key).is_ok());
        if is_path && !CONTROL_CHARACTER.is_match(&entry[1]) { entry[0].to_vec() } else { Vec::new() }
    };
    ENTRY.replace_all(listing, keep_if_valid).into_owned()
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
