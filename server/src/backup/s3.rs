//! S3 as a destination. `object_store` finds the credentials, signs and retries; this module carries its requests.

use std::io::{self, Read};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use folkmoot_tls::Connector;
use futures_util::stream::{BoxStream, try_unfold};
use futures_util::{StreamExt as _, TryStreamExt as _};
use http::Uri;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody,
    HttpService,
};
use object_store::path::Path;
use object_store::{ClientConfigKey, ClientOptions, ObjectStore as _, ObjectStoreExt as _, RetryConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use super::destination::Destination;
use crate::config::parse_duration;

/// Size of the parts of a large object. S3 requires 5 MiB or more.
const PART_BYTES: u64 = 8 << 20;
/// S3 accepts no more parts.
const PARTS_MAX: u64 = 10_000;

/// A folder in a bucket.
pub(super) struct Bucket {
    store: AmazonS3,
    prefix: Path,
    /// Has no threads: the callers drive it.
    runtime: Option<Runtime>,
}

impl Bucket {
    /// Reads endpoint, region and credentials from the variables `AWS_*`.
    pub fn new(bucket: &str, prefix: &str) -> io::Result<Self> {
        check_variables()?;
        let tls = Connector::for_third_parties(false, b"http/1.1").map_err(io::Error::other)?;
        let retry =
            RetryConfig { max_retries: 4, retry_timeout: Duration::from_secs(45), ..RetryConfig::default() };
        let builder = AmazonS3Builder::from_env().with_bucket_name(bucket).with_retry(retry);
        Ok(Self {
            // Not every compatible store deletes in bulk.
            store: builder
                .with_disable_bulk_delete(true)
                .with_http_connector(Transport(tls))
                .build()
                .map_err(failed)?,
            prefix: Path::parse(prefix).map_err(io::Error::other)?,
            runtime: Some(tokio::runtime::Builder::new_current_thread().enable_all().build()?),
        })
    }

    fn wait<T>(&self, call: impl Future<Output = object_store::Result<T>>) -> io::Result<T> {
        self.runtime.as_ref().expect("is there until the drop").block_on(call).map_err(failed)
    }

    fn path(&self, path: &str) -> Path {
        self.prefix.parts().chain(path.split('/').map(Into::into)).collect()
    }
}

impl Drop for Bucket {
    fn drop(&mut self) {
        // A plain drop panics on another runtime.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Rejects the values on which `object_store` panics when it signs a request.
fn check_variables() -> io::Result<()> {
    let is_url = |text: &str| {
        let has_port =
            |url: &Uri| url.port().is_some() || url.authority().map(|all| all.as_str()) == url.host();
        !text.contains('@')
            && url::Url::parse(text).is_ok()
            && text
                .parse::<Uri>()
                .is_ok_and(|url| matches!(url.scheme_str(), Some("http" | "https")) && has_port(&url))
    };
    let is_word = |text: &str| text.bytes().all(|byte| byte.is_ascii_graphic());
    let check = |names: &[&str], is_valid: &dyn Fn(&str) -> bool, rule: &str| {
        let invalid =
            names.iter().find(|name| std::env::var(format!("AWS_{name}")).is_ok_and(|text| !is_valid(&text)));
        invalid.map_or(Ok(()), |name| Err(io::Error::other(format!("AWS_{name} must {rule}"))))
    };
    check(&["ENDPOINT", "ENDPOINT_URL", "ENDPOINT_URL_S3"], &is_url, "be a URL such as https://HOST:PORT")?;
    check(
        &["ACCESS_KEY_ID", "SESSION_TOKEN", "REGION", "DEFAULT_REGION"],
        &is_word,
        "have no spaces or line ends",
    )
}

/// Keeps only code and message of S3's response. The rest may repeat the request, with its token.
fn failed(error: object_store::Error) -> io::Error {
    let text = error.to_string();
    let element = |name| text.split_once(name)?.1.split('<').next();
    let body = text
        .split_once("status code: ")
        .and_then(|(_, status)| status.split_once(':'))
        .map_or("", |(_, body)| body);
    let parts = [text[..text.len() - body.len()].split('<').next(), element("<Code>"), element("<Message>")];
    io::Error::other(Vec::from_iter(parts.into_iter().flatten().map(str::trim)).join(" "))
}

impl Destination for Bucket {
    fn list(&self) -> io::Result<Vec<(String, u64)>> {
        let objects: Vec<_> = self.wait(self.store.list(Some(&self.prefix)).try_collect())?;
        let relative = |path: &Path| Some(Path::from_iter(path.prefix_match(&self.prefix)?).to_string());
        Ok(objects.iter().filter_map(|object| Some((relative(&object.location)?, object.size))).collect())
    }

    fn put(&self, path: &str, content: &mut dyn Read, bytes: u64) -> io::Result<()> {
        let (path, part_bytes) = (self.path(path), PART_BYTES.max(bytes.div_ceil(PARTS_MAX)));
        let mut next_part = || {
            let mut part = Vec::with_capacity(part_bytes.min(bytes) as usize);
            (&mut *content).take(part_bytes).read_to_end(&mut part).map(|_| part.into())
        };
        if bytes <= part_bytes {
            return self.wait(self.store.put(&path, next_part()?)).map(drop);
        }
        let mut upload = self.wait(self.store.put_multipart(&path))?;
        let sent = (0..bytes.div_ceil(part_bytes)).try_for_each(|_| self.wait(upload.put_part(next_part()?)));
        sent.and_then(|()| self.wait(upload.complete()))
            .map(drop)
            .inspect_err(|_| drop(self.wait(upload.abort())))
    }

    fn get(&self, path: &str) -> io::Result<Box<dyn Read + '_>> {
        let pieces = self.wait(self.store.get(&self.path(path)))?.into_stream().fuse().boxed();
        Ok(Box::new(Download { bucket: self, pieces, piece: Bytes::new() }))
    }

    fn delete(&self, path: &str) -> io::Result<()> {
        self.wait(self.store.delete(&self.path(path)))
    }
}

struct Download<'a> {
    bucket: &'a Bucket,
    pieces: BoxStream<'static, object_store::Result<Bytes>>,
    piece: Bytes,
}

impl Read for Download<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        while self.piece.is_empty() {
            let Some(piece) = self.bucket.wait(self.pieces.try_next())? else { break };
            self.piece = piece;
        }
        (&mut self.piece).reader().read(bytes)
    }
}

#[derive(Debug)]
struct Transport(Connector);

impl HttpConnector for Transport {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let limit = |key| {
            let limit = options.get_config_value(&key).and_then(|text| parse_duration(&text));
            limit.ok_or_else(|| object_store::Error::Generic {
                store: "S3",
                source: "AWS_TIMEOUT and AWS_CONNECT_TIMEOUT must be durations such as 30s".into(),
            })
        };
        let (connect_timeout, timeout) =
            (limit(ClientConfigKey::ConnectTimeout)?, limit(ClientConfigKey::Timeout)?);
        Ok(HttpClient::new(Client { tls: self.0.clone(), connect_timeout, timeout }))
    }
}

/// Opens a connection for each request. Requests are seconds apart, or carry megabytes.
#[derive(Debug)]
struct Client {
    tls: Connector,
    connect_timeout: Duration,
    /// Limit for a request until its response begins, and for each piece of the response.
    timeout: Duration,
}

async fn within<T, E>(
    limit: Duration,
    kind: HttpErrorKind,
    step: impl Future<Output = Result<T, E>>,
) -> Result<T, HttpError>
where
    E: std::error::Error + Send + Sync + 'static,
{
    let late = |_| HttpError::new(HttpErrorKind::Timeout, io::Error::from(io::ErrorKind::TimedOut));
    tokio::time::timeout(limit, step).await.map_err(late)?.map_err(|error| HttpError::new(kind, error))
}

#[tonic::async_trait]
impl HttpService for Client {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let url = std::mem::take(request.uri_mut());
        *request.uri_mut() = url.path_and_query().cloned().map(Uri::from).unwrap_or_default();
        if let Some(Ok(host)) = url.authority().map(|host| host.as_str().parse()) {
            request.headers_mut().entry(http::header::HOST).or_insert(host);
        }
        let (host, is_plain) =
            (url.host().unwrap_or_default().trim_matches(['[', ']']), url.scheme_str() == Some("http"));
        let address = (host, url.port_u16().unwrap_or(if is_plain { 80 } else { 443 }));
        let socket =
            within(self.connect_timeout, HttpErrorKind::Connect, TcpStream::connect(address)).await?;
        if is_plain {
            return self.exchange(Box::new(socket), request).await;
        }
        let stream = within(self.timeout, HttpErrorKind::Connect, self.tls.connect(socket, host)).await?;
        self.exchange(Box::new(stream), request).await
    }
}

trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

impl Client {
    async fn exchange(
        &self,
        socket: Box<dyn Socket>,
        request: HttpRequest,
    ) -> Result<HttpResponse, HttpError> {
        let (timeout, kind) = (self.timeout, HttpErrorKind::Interrupted);
        let (mut sender, connection) =
            within(timeout, kind, hyper::client::conn::http1::handshake(TokioIo::new(socket))).await?;
        // Dropping the set closes the connection, even if the server has stopped reading.
        let mut task = JoinSet::new();
        task.spawn(connection);
        let next_frame = move |(mut body, task): (Incoming, JoinSet<_>)| async move {
            let frame = within(timeout, kind, async { body.frame().await.transpose() }).await?;
            Ok::<_, HttpError>(frame.map(|frame| (frame, (body, task))))
        };
        let response = within(timeout, kind, sender.send_request(request)).await?;
        Ok(response.map(|body| HttpResponseBody::new(StreamBody::new(try_unfold((body, task), next_frame)))))
    }
}
