//! Requests to the Kubernetes API server, for the chart's jobs and for links.
//!
//! This crate knows no resource types. Every response is bounded in size and time, and the token and the CA file are
//! read again when they change. After a response with `Retry-After`, no request is sent until that time has passed.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;
use parking_lot::Mutex;
use reqwest::header::{CONTENT_TYPE, RETRY_AFTER};
pub use reqwest::{Method, StatusCode};
use reqwest::{RequestBuilder, Response, Url};
use serde::de::DeserializeOwned;
use serde_json::Value;

const ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const TIMEOUT: Duration = Duration::from_secs(5);
/// The server ends a watch after this time, which bounds how long a dead connection can go unnoticed.
const WATCH_TIME: Duration = Duration::from_secs(30);
/// Limit of a response, and of one event in a watch.
const RESPONSE_BYTES_MAX: usize = 32 << 20;
/// Limit of the server's explanation in an error.
const REASON_CHARS_MAX: usize = 300;
/// Bounds of the pause that a server can ask for. The first also applies to a 429 without `Retry-After`.
const RETRY_AFTER_MIN: Duration = Duration::from_secs(1);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);

/// A failed request, or an unusable setting.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// The status with which the server has rejected the request; `None` for any other failure.
    pub status: Option<StatusCode>,
    message: String,
    /// The time before which the server wants no further request.
    retry_at: Option<Instant>,
}

/// The result of a request.
pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    fn new(message: impl Into<String>) -> Self {
        Self { status: None, message: message.into(), retry_at: None }
    }

    /// Returns how long to wait before the next request, if the server has only rejected this one for its load.
    pub fn throttled_for(&self) -> Option<Duration> {
        let retry_at = self.retry_at.filter(|_| self.status == Some(StatusCode::TOO_MANY_REQUESTS))?;
        Some(retry_at.saturating_duration_since(Instant::now()))
    }

    /// Includes the causes, because the errors of `reqwest` only name the URL.
    fn with_causes(error: impl std::error::Error) -> Self {
        let causes = std::iter::successors(error.source(), |cause| (*cause).source());
        Self::new(causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}")))
    }
}

/// The address of an API server, and the credentials for it.
#[derive(Clone, Debug)]
pub struct Access {
    /// Begins with `https://`, or with `http://` for `kubectl proxy`.
    pub url: String,
    /// CA bundle in PEM; `None` for the system's.
    pub ca_file: Option<PathBuf>,
    /// File with a bearer token.
    pub token_file: Option<PathBuf>,
}

impl Access {
    /// Returns the access of this pod's service account, or `None` outside a pod.
    pub fn of_this_pod() -> Option<Self> {
        let host = std::env::var("KUBERNETES_SERVICE_HOST").ok()?;
        let port = std::env::var("KUBERNETES_SERVICE_PORT").ok()?;
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        Some(Self {
            url: format!("https://{host}:{port}"),
            ca_file: Some(Path::new(ACCOUNT_DIR).join("ca.crt")),
            token_file: Some(Path::new(ACCOUNT_DIR).join("token")),
        })
    }
}

/// Returns the namespace of this pod.
///
/// # Errors
/// No service account is mounted.
pub fn namespace_of_this_pod() -> Result<String> {
    read_trimmed(&Path::new(ACCOUNT_DIR).join("namespace"))
}

/// A client of one API server.
pub struct Api {
    http: reqwest::Client,
    url: Url,
    token_file: Option<PathBuf>,
    /// The rejection with the latest `retry_at`. Until then, each request fails with it.
    rejection: Mutex<Option<Error>>,
}

impl Api {
    /// Creates a client. Sends no request.
    ///
    /// # Errors
    /// The URL or a file is unusable, or the token would be sent without TLS.
    pub fn new(access: &Access) -> Result<Self> {
        let is_plain = |url: &Url| {
            let has_credentials = !url.username().is_empty() || url.password().is_some();
            matches!(url.scheme(), "http" | "https") && !has_credentials && url.query().is_none()
        };
        // The error leaves the URL out, because it may contain a password.
        let url = Url::parse(&access.url).ok().filter(is_plain).ok_or_else(|| {
            Error::new("invalid URL of the Kubernetes API server, expected one such as https://10.0.0.1:6443")
        })?;
        if url.scheme() == "http" && (access.token_file.is_some() || access.ca_file.is_some()) {
            return Err(Error::new("a token or CA file for Kubernetes requires a URL with https://"));
        }
        if let Some(file) = &access.token_file {
            read_trimmed(file)?;
        }

        let tls = folkmoot_tls::https_config("the Kubernetes CA file", access.ca_file.as_deref())
            .map_err(Error::with_causes)?;
        let http = reqwest::Client::builder()
            .tls_backend_preconfigured(tls)
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none())
            .build()
            .map_err(Error::with_causes)?;
        Ok(Self { http, url, token_file: access.token_file.clone(), rejection: Mutex::new(None) })
    }

    /// Reads an object or a list. `path` is such as `api/v1/namespaces/shop/services`.
    ///
    /// # Errors
    /// The server is unreachable or rejects the request, or its response is invalid or too large.
    pub async fn get<T: DeserializeOwned>(&self, path: &str, query: &[(&str, &str)]) -> Result<T> {
        let response = self.send(self.request(Method::GET, path, query)?.timeout(TIMEOUT), path).await?;
        parse(&read_body(response).await?)
    }

    /// Sends a request with an optional JSON body, and returns the server's JSON.
    ///
    /// # Errors
    /// As for [`Api::get`].
    pub async fn call(&self, method: Method, path: &str, body: Option<&Value>) -> Result<Value> {
        let mut request = self.request(method, path, &[])?.timeout(TIMEOUT);
        if let Some(body) = body {
            request = request.header(CONTENT_TYPE, "application/json").body(body.to_string());
        }
        parse(&read_body(self.send(request, path).await?).await?)
    }

    /// Watches a list from a resource version, with bookmarks. The watch ends after about 30 s.
    ///
    /// # Errors
    /// As for [`Api::get`].
    pub async fn watch(&self, path: &str, selector: &str, version: &str) -> Result<Watch> {
        let seconds = WATCH_TIME.as_secs().to_string();
        let query = [
            ("watch", "true"),
            ("allowWatchBookmarks", "true"),
            ("labelSelector", selector),
            ("resourceVersion", version),
            ("timeoutSeconds", &seconds),
        ];
        let request = self.request(Method::GET, path, &query)?.timeout(WATCH_TIME + TIMEOUT);
        Ok(Watch { response: self.send(request, path).await?, buffer: Vec::new(), searched: 0 })
    }

    /// Requests any URL without credentials, such as a pod's probe. Returns the status and the body.
    ///
    /// # Errors
    /// There is no response, or it is too large.
    pub async fn fetch(&self, url: &str) -> Result<(StatusCode, Vec<u8>)> {
        let response = self.http.get(url).timeout(TIMEOUT).send().await.map_err(Error::with_causes)?;
        Ok((response.status(), read_body(response).await?))
    }

    fn request(&self, method: Method, path: &str, query: &[(&str, &str)]) -> Result<RequestBuilder> {
        let mut url = self.url.clone();
        url.set_path(&format!("{}/{path}", self.url.path().trim_end_matches('/')));
        for (name, value) in query {
            url.query_pairs_mut().append_pair(name, value);
        }

        let request = self.http.request(method, url);
        Ok(match &self.token_file {
            // The kubelet replaces the token before it expires.
            Some(file) => request.bearer_auth(read_trimmed(file)?),
            None => request,
        })
    }

    /// Sends a request, and fails unless it succeeds.
    async fn send(&self, request: RequestBuilder, path: &str) -> Result<Response> {
        let rejection = self.rejection.lock().clone();
        if let Some(error) = rejection.filter(|error| error.retry_at > Some(Instant::now())) {
            return Err(error);
        }

        let response = request.send().await.map_err(|error| Error::with_causes(error.without_url()))?;
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let header = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok());
        let retry_at = retry_after(status, header, Timestamp::now()).map(|pause| Instant::now() + pause);

        #[derive(Default, serde::Deserialize)]
        struct Status {
            message: String,
        }
        let explanation: Status = parse(&read_body(response).await?).unwrap_or_default();
        let reason: String = explanation.message.chars().take(REASON_CHARS_MAX).collect();
        let code = status.as_u16();
        let message = format!("API server rejected a request; status={code} reason={reason:?} path={path}");
        let error = Error { status: Some(status), message, retry_at };

        let mut rejection = self.rejection.lock();
        if retry_at > rejection.as_ref().and_then(|earlier| earlier.retry_at) {
            *rejection = Some(error.clone());
        }
        Err(error)
    }
}

/// The events of a watch, one JSON object per line.
pub struct Watch {
    response: Response,
    buffer: Vec<u8>,
    /// Length of the part of `buffer` that is known to have no line break.
    searched: usize,
}

impl Watch {
    /// Returns the next event, or `None` once the server has ended the watch.
    ///
    /// # Errors
    /// The connection is lost, or the event is invalid or too large.
    pub async fn next<T: DeserializeOwned>(&mut self) -> Result<Option<T>> {
        loop {
            if let Some(offset) = self.buffer[self.searched..].iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.buffer.drain(..=self.searched + offset).collect();
                self.searched = 0;
                return parse(&line).map(Some);
            }

            self.searched = self.buffer.len();
            if !read_chunk(&mut self.response, &mut self.buffer).await? {
                return Ok(None);
            }
        }
    }
}

/// Returns the pause that a rejection asks for. `Retry-After` has seconds or a date (RFC 9110, section 10.2.3).
fn retry_after(status: StatusCode, header: Option<&str>, now: Timestamp) -> Option<Duration> {
    let parse = |text: &str| match text.parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => {
            let date = DateTimeParser::new().parse_timestamp(text).ok()?;
            Some(Duration::try_from(date.duration_since(now)).unwrap_or_default())
        }
    };
    let pause = match status {
        StatusCode::TOO_MANY_REQUESTS => header.and_then(parse).unwrap_or_default(),
        _ if status.is_server_error() => header.and_then(parse)?,
        _ => return None,
    };
    Some(pause.clamp(RETRY_AFTER_MIN, RETRY_AFTER_MAX))
}

async fn read_body(mut response: Response) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    while read_chunk(&mut response, &mut bytes).await? {}
    Ok(bytes)
}

/// Appends the next part of a body. Returns false at its end.
async fn read_chunk(response: &mut Response, bytes: &mut Vec<u8>) -> Result<bool> {
    let Some(chunk) = response.chunk().await.map_err(Error::with_causes)? else { return Ok(false) };
    if bytes.len() + chunk.len() > RESPONSE_BYTES_MAX {
        return Err(Error::new(format!("response is too large; path={}", response.url().path())));
    }
    bytes.extend_from_slice(&chunk);
    Ok(true)
}

fn parse<T: DeserializeOwned>(json: &[u8]) -> Result<T> {
    serde_json::from_slice(json).map_err(|error| {
        Error::new(format!("response is not from a Kubernetes API server; column={}", error.column()))
    })
}

fn read_trimmed(path: &Path) -> Result<String> {
    let text = std::fs::read_to_string(path).map_err(|error| {
        Error::new(format!("cannot read a file of the service account: {error}; path={}", path.display()))
    })?;
    Ok(text.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_has_seconds_or_a_date_and_is_bounded() {
        let now = "2026-01-01T00:00:00Z".parse().unwrap();
        for (status, header, seconds) in [
            (429, Some("7"), Some(7)),
            (503, Some("Thu, 01 Jan 2026 00:00:09 GMT"), Some(9)),
            (429, Some("Wed, 31 Dec 2025 00:00:00 GMT"), Some(1)),
            (429, Some("18446744073709551615"), Some(300)),
            (429, Some("soon"), Some(1)),
            (429, None, Some(1)),
            (503, None, None),
            (403, Some("7"), None),
        ] {
            let pause = retry_after(StatusCode::from_u16(status).unwrap(), header, now);
            assert_eq!(pause, seconds.map(Duration::from_secs), "{status} {header:?}");
        }
    }
}
