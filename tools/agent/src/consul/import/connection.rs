//! HTTP requests to a running Consul, configured by the `consul` command's variables for tokens and TLS.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use folkmoot_tls::{Connector, Stream, TlsOptions, TlsProtocol};
use http::header::HOST;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use url::Url;

use crate::error::{Error, Result};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Consul can't paginate, so one response has the names of all keys.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
const RESPONSE_BYTES_MAX: usize = 1 << 30;
const RETRY_TIME: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

type Attempt<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

pub struct Connection {
    /// `HOST:PORT`.
    address: String,
    tls: Option<Connector>,
    server_name: String,
    token: Option<HeaderValue>,
    idle: Option<SendRequest<Full<Bytes>>>,
    /// Until Consul has responded once, a failure probably means a wrong setting, and isn't retried.
    has_responded: bool,
}

impl Connection {
    /// Reads the settings, without connecting.
    pub fn new(address: &str) -> Result<Self> {
        for name in ["CONSUL_NAMESPACE", "CONSUL_PARTITION"] {
            if variable(name).is_some_and(|value| value != "default") {
                return Err(Error::invalid(format!(
                    "only Consul's default namespace and partition can be imported, unset {name}"
                )));
            }
        }

        let url = parse_address(address).ok_or_else(|| {
            Error::invalid("invalid --from-consul, expected HOST:PORT, http://HOST:PORT or https://HOST:PORT")
        })?;
        let host = url.host_str().unwrap_or_default();
        let is_on = |value: String| !matches!(value.to_lowercase().as_str(), "0" | "f" | "false");
        let uses_tls = url.scheme() == "https" || variable("CONSUL_HTTP_SSL").is_some_and(is_on);
        Ok(Self {
            address: format!("{host}:{}", url.port_or_known_default().unwrap_or_default()),
            tls: uses_tls.then(connector).transpose()?,
            server_name: variable("CONSUL_TLS_SERVER_NAME")
                .unwrap_or_else(|| host.trim_matches(['[', ']']).to_owned()),
            token: token()?,
            idle: None,
            has_responded: false,
        })
    }

    /// Reads a JSON document. `path` is relative to `/v1/`.
    pub async fn get<T: DeserializeOwned>(&mut self, path: &str) -> Result<T> {
        let response = self.send(Method::GET, path, Bytes::new()).await?;
        decode(path, &response, StatusCode::OK)
    }

    /// Sends a request that changes nothing, and retries it through a short outage or a rate limit.
    pub async fn send(&mut self, method: Method, path: &str, body: Bytes) -> Result<Response<Bytes>> {
        let deadline = Instant::now() + RETRY_TIME;
        loop {
            let attempt = timeout(RESPONSE_TIMEOUT, self.exchange(method.clone(), path, body.clone())).await;
            let error = match attempt {
                Ok(Ok(response)) if is_transient(response.status()) => unexpected(path, &response),
                Ok(Ok(response)) => return require_unfiltered(path, response),
                Ok(Err(error)) => self.unreachable(&with_causes(&*error)),
                Err(_) => self.unreachable("the request timed out"),
            };
            if !self.has_responded || Instant::now() >= deadline {
                return Err(error);
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    fn unreachable(&self, reason: &str) -> Error {
        let hint = match self.tls {
            Some(_) => "check the address, CONSUL_CACERT, CONSUL_CLIENT_CERT and CONSUL_TLS_SERVER_NAME",
            None => "check the address, and whether it needs https://",
        };
        Error::unavailable(format!("cannot read from Consul: {reason}; {hint} address={}", self.address))
    }

    async fn exchange(&mut self, method: Method, path: &str, body: Bytes) -> Attempt<Response<Bytes>> {
        let mut request =
            Request::builder().method(method).uri(format!("/v1/{path}")).header(HOST, &self.address);
        if let Some(token) = &self.token {
            request = request.header("x-consul-token", token);
        }

        let mut sender = match self.idle.take() {
            Some(sender) if !sender.is_closed() => sender,
            _ => timeout(CONNECT_TIMEOUT, self.connect()).await.map_err(|_| "the connection timed out")??,
        };
        sender.ready().await?;
        let (head, body) = sender.send_request(request.body(Full::new(body))?).await?.into_parts();
        self.has_responded = true;

        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await?.to_bytes();
        self.idle = Some(sender);
        Ok(Response::from_parts(head, body))
    }

    async fn connect(&self) -> Attempt<SendRequest<Full<Bytes>>> {
        let socket = TcpStream::connect(&self.address).await?;
        let stream = match &self.tls {
            Some(tls) => tls.connect(socket, &self.server_name).await?,
            None => Stream::plain(socket)?,
        };
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        // The task ends when the sender is dropped.
        tokio::spawn(connection);
        Ok(sender)
    }
}

/// Decodes a JSON response that must have the `expected` status.
pub fn decode<T: DeserializeOwned>(
    path: &str,
    response: &Response<Bytes>,
    expected: StatusCode,
) -> Result<T> {
    if response.status() != expected {
        return Err(unexpected(path, response));
    }
    // The parser's own message can quote a secret.
    serde_json::from_slice(response.body()).map_err(|_| {
        Error::invalid(format!(
            "invalid response, check that --from-consul is Consul's HTTP API path=/v1/{path}"
        ))
    })
}

fn unexpected(path: &str, response: &Response<Bytes>) -> Error {
    let status = response.status().as_u16();
    let reason = format!("{:.200}", String::from_utf8_lossy(response.body()).trim());
    Error::unavailable(format!(
        "a request to Consul failed path=/v1/{path} status={status} reason={reason:?}"
    ))
}

fn is_transient(status: StatusCode) -> bool {
    status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS
}

fn require_unfiltered(path: &str, response: Response<Bytes>) -> Result<Response<Bytes>> {
    if response.headers().get("x-consul-results-filtered-by-acls").is_some_and(|value| value == "true") {
        return Err(Error::forbidden(format!(
            "Consul's ACLs hide some results, set CONSUL_HTTP_TOKEN to a management token path=/v1/{path}"
        )));
    }
    Ok(response)
}

fn with_causes(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |cause| (*cause).source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}

/// Returns `None` if the address has more than a scheme, a host and a port.
fn parse_address(address: &str) -> Option<Url> {
    let default_scheme = if address.contains("://") { "" } else { "http://" };
    let url = Url::parse(&format!("{default_scheme}{address}")).ok()?;
    let is_bare = url.path() == "/" && !address.contains(['@', '?', '#']);
    (is_bare && matches!(url.scheme(), "http" | "https")).then_some(url)
}

fn variable(name: &str) -> Option<String> {
    let value = std::env::var_os(name).filter(|value| !value.is_empty())?;
    Some(value.to_string_lossy().into_owned())
}

fn token() -> Result<Option<HeaderValue>> {
    const BYTES_MAX: usize = 64 << 10;
    let from_file =
        variable("CONSUL_HTTP_TOKEN_FILE").map(|path| folkmoot_text::read_file(path, BYTES_MAX)).transpose();
    let from_file =
        from_file.map_err(|error| Error::invalid(format!("cannot read CONSUL_HTTP_TOKEN_FILE: {error}")))?;
    let text = from_file.or_else(|| variable("CONSUL_HTTP_TOKEN"));
    let header = text.map(|text| HeaderValue::from_str(text.trim())).transpose();
    header.map_err(|_| Error::invalid("invalid token for Consul, expected only its SecretID, on one line"))
}

fn connector() -> Result<Connector> {
    let options = TlsOptions {
        trusted_ca_file: variable("CONSUL_CACERT").map(PathBuf::from),
        cert_file: variable("CONSUL_CLIENT_CERT").map(PathBuf::from),
        key_file: variable("CONSUL_CLIENT_KEY").map(PathBuf::from),
        ..TlsOptions::default()
    };
    let connector = if options == TlsOptions::default() {
        let skip_verify = false;
        Connector::for_third_parties(skip_verify, b"http/1.1")
    } else {
        Connector::new(&options, &TlsProtocol::default())
    };
    connector.map_err(|error| {
        Error::invalid(format!("cannot use CONSUL_CACERT, CONSUL_CLIENT_CERT or CONSUL_CLIENT_KEY: {error}"))
    })
}
