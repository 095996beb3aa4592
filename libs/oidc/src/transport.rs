//! Sends every request to a provider, and bounds its response.

use std::net::ToSocketAddrs as _;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::{StatusCode, header};
use oauth2::url::{Url, form_urlencoded};
use oauth2::{AsyncHttpClient, HttpRequest, HttpResponse};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::redirect;

use crate::Error;
use crate::response::standardize;

/// Time from the lookup of the name to the last byte of the response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 256 << 10;
/// Some providers begin their JSON with it, which a parser may ignore (RFC 8259, section 8.1).
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

#[derive(Debug)]
pub(crate) struct Transport(reqwest::Client);

impl Transport {
    pub fn new(authorities_pem: &[u8]) -> Result<Self, Error> {
        let tls = folkmoot_tls::https_config_from_pem(authorities_pem).map_err(|error| causes(&error))?;
        let mut builder = reqwest::Client::builder()
            .tls_backend_preconfigured(tls)
            .user_agent(concat!("folkmoot/", env!("CARGO_PKG_VERSION")))
            .dns_resolver(Arc::new(SerialResolver::default()))
            // A redirect would lead a token past the rule for URLs.
            .redirect(redirect::Policy::none())
            // Requests are rare, and a code cannot be sent again after an idle connection has failed.
            .pool_max_idle_per_host(0)
            .no_proxy();
        for proxy in folkmoot_tls::proxies().map_err(|error| causes(&error))? {
            builder = builder.proxy(proxy);
        }
        builder.build().map(Self).map_err(|error| causes(&error))
    }

    /// Returns the body of a successful response.
    pub async fn get(&self, url: &Url, bearer: Option<&str>) -> Result<Vec<u8>, Error> {
        let mut request = self.0.get(url.clone());
        if let Some(token) = bearer {
            request = request.bearer_auth(token.trim());
        }
        self.send(request.build(), body_of_success).await
    }

    /// Like [`Self::get`], but returns `None` if the provider rejects the token.
    pub async fn get_if_authorized(&self, url: Url, bearer: &str) -> Result<Option<Vec<u8>>, Error> {
        let read = |response: HttpResponse| match response.status() {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Some(None),
            _ => body_of_success(response).map(Some),
        };
        self.send(self.0.get(url).bearer_auth(bearer).build(), read).await
    }

    /// Sends a form, and fails unless the provider accepts it. `client` has an ID and a secret for the header.
    pub async fn post(
        &self,
        url: Url,
        fields: &[(&str, &str)],
        client: Option<(&str, &str)>,
    ) -> Result<(), Error> {
        let form = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
        let mut request = self.0.post(url).header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        if let Some((id, secret)) = client {
            // RFC 6749, section 2.3.1.
            let encoded = |text: &str| String::from_iter(form_urlencoded::byte_serialize(text.as_bytes()));
            request = request.basic_auth(encoded(id), Some(encoded(secret)));
        }
        self.send(request.body(form).build(), body_of_success).await.map(drop)
    }

    /// Sends a request. `read` returns `None` for a response that it doesn't expect.
    async fn send<T>(
        &self,
        request: reqwest::Result<reqwest::Request>,
        read: fn(HttpResponse) -> Option<T>,
    ) -> Result<T, Error> {
        let request = request.map_err(|error| causes(&error))?;
        // Strangers can read the error, and a query may hold a secret.
        let mut url = request.url().clone();
        url.set_query(None);

        let reason = match tokio::time::timeout(REQUEST_TIMEOUT, self.receive(request)).await {
            Ok(Ok(response)) => {
                let status = response.status();
                match read(response) {
                    Some(content) => return Ok(content),
                    None if status.is_success() => "response is not a JSON object".into(),
                    None => format!("unexpected status {status}"),
                }
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("no complete response within {REQUEST_TIMEOUT:?}"),
        };
        Err(Error::new(format!("request to the issuer failed: {reason}; url={url}")))
    }

    async fn receive(&self, request: reqwest::Request) -> Result<HttpResponse, Error> {
        let failed = |error: reqwest::Error| causes(&error.without_url());
        let mut incoming = self.0.execute(request).await.map_err(failed)?;

        let mut response = HttpResponse::default();
        *response.status_mut() = incoming.status();
        *response.headers_mut() = std::mem::take(incoming.headers_mut());
        while let Some(piece) = incoming.chunk().await.map_err(failed)? {
            if response.body().len() + piece.len() > RESPONSE_BYTES_MAX {
                return Err(Error::new(format!("response exceeds {RESPONSE_BYTES_MAX} bytes")));
            }
            response.body_mut().extend_from_slice(&piece);
        }
        if response.body().starts_with(BYTE_ORDER_MARK) {
            response.body_mut().drain(..BYTE_ORDER_MARK.len());
        }
        Ok(response)
    }
}

impl<'a> AsyncHttpClient<'a> for Transport {
    type Error = Error;
    type Future = BoxFuture<'a, Result<HttpResponse, Error>>;

    fn call(&'a self, request: HttpRequest) -> Self::Future {
        Box::pin(self.send(request.try_into(), |response| standardize(&response)))
    }
}

fn body_of_success(response: HttpResponse) -> Option<Vec<u8>> {
    response.status().is_success().then(|| response.into_body())
}

/// Joins the texts of an error and of its sources. The text of reqwest's error alone names no cause.
fn causes(error: &(dyn std::error::Error + 'static)) -> Error {
    let chain = std::iter::successors(Some(error), |&error| error.source());
    Error::new(Vec::from_iter(chain.map(ToString::to_string)).join(": "))
}

/// Looks up one name at a time. A lookup cannot be cancelled, so a silent name server would otherwise let one provider
/// occupy all blocking threads.
#[derive(Default)]
struct SerialResolver(Arc<tokio::sync::Mutex<()>>);

impl Resolve for SerialResolver {
    fn resolve(&self, name: Name) -> Resolving {
        let turn = Arc::clone(&self.0).lock_owned();
        Box::pin(async move {
            let turn = turn.await;
            let lookup = tokio::task::spawn_blocking(move || {
                let _turn = turn;
                (name.as_str(), 0).to_socket_addrs()
            });
            let addresses: Addrs = Box::new(lookup.await??);
            Ok(addresses)
        })
    }
}
