//! S3 as a destination. `object_store` finds the credentials, signs and retries.

use std::io::{self, Read};
use std::time::{Duration, Instant};

use bytes::{Buf as _, Bytes};
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, TryStreamExt as _};
use http::Uri;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::multipart::MultipartStore as _;
use object_store::path::Path;
use object_store::{
    Error, GetOptions, GetRange, ObjectMeta, ObjectStore as _, ObjectStoreExt as _, PutPayload, RetryConfig,
};
use tokio::runtime::Runtime;

use super::destination::{Destination, OUTAGE, if_found};
use super::http::{Transport, connection_failures, variable};

/// Size of the parts of a large object. S3 requires 5 MiB or more.
const PART_BYTES: u64 = 8 << 20;
/// S3 accepts no more parts.
const PARTS_MAX: u64 = 10_000;
/// Limits of the quick retries by `object_store`. They are short, so that a wrong endpoint is reported at once.
const RETRIES_MAX: usize = 4;
const RETRY_TIME_MAX: Duration = Duration::from_secs(45);
/// Time for which a request is repeated while S3 is overloaded, and a download while it makes no progress.
const PATIENCE: Duration = Duration::from_secs(120);
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(5);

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
        check_combinations()?;

        let retry =
            RetryConfig { max_retries: RETRIES_MAX, retry_timeout: RETRY_TIME_MAX, ..RetryConfig::default() };
        let store = builder_from_env()
            .with_bucket_name(bucket)
            .with_retry(retry)
            // Not every compatible store deletes in bulk.
            .with_disable_bulk_delete(true)
            .with_http_connector(Transport::from_env()?)
            .build()
            .map_err(failed)?;

        Ok(Self {
            store,
            prefix: Path::parse(prefix).map_err(io::Error::other)?,
            runtime: Some(tokio::runtime::Builder::new_current_thread().enable_all().build()?),
        })
    }

    /// Blocks until `call` has finished, and converts its error. Repeats it while S3 is overloaded.
    fn wait<T>(&self, call: impl AsyncFnMut() -> object_store::Result<T>) -> io::Result<T> {
        self.repeat_while(is_overloaded, call)
    }

    fn repeat_while<T>(
        &self,
        is_temporary: fn(&Error) -> bool,
        mut call: impl AsyncFnMut() -> object_store::Result<T>,
    ) -> io::Result<T> {
        let runtime = self.runtime.as_ref().expect("is there until the drop");
        let deadline = Instant::now() + PATIENCE;
        let mut pause = PAUSE_MIN;
        loop {
            match runtime.block_on(call()) {
                Err(error) if is_temporary(&error) && Instant::now() < deadline => {
                    if pause == PAUSE_MIN {
                        tracing::warn!(error = %failed(error), "S3 request failed, repeating it for up to {PATIENCE:?}");
                    }
                }
                result => return result.map_err(failed),
            }
            std::thread::sleep(pause.mul_f64(rand::random_range(0.5..1.0)));
            pause = PAUSE_MAX.min(2 * pause);
        }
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

/// As `AmazonS3Builder::from_env`, without the empty variables that Compose makes of unset ones.
fn builder_from_env() -> AmazonS3Builder {
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let settings = names.filter(|name| name.starts_with("AWS_")).filter_map(|name| {
        let key = name.to_ascii_lowercase().parse().ok()?;
        Some((key, variable(&name)?))
    });
    settings.fold(AmazonS3Builder::new(), |builder, (key, value)| builder.with_config(key, value))
}

/// Rejects the values on which `object_store` panics when it signs or sends a request.
fn check_variables() -> io::Result<()> {
    let is_word = |text: &str| text.bytes().all(|byte| byte.is_ascii_graphic());
    let is_name =
        |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    let check = |names: &[&str], is_valid: &dyn Fn(&str) -> bool, rule: &str| {
        for name in names {
            if variable(&format!("AWS_{name}")).is_some_and(|text| !is_valid(&text)) {
                return Err(io::Error::other(format!("AWS_{name} must {rule}")));
            }
        }
        Ok(())
    };

    let url_rule = "be a URL such as https://HOST:PORT";
    check(&["ENDPOINT", "ENDPOINT_URL", "ENDPOINT_URL_S3"], &is_url, url_rule)?;
    check(&["ENDPOINT_URL_STS", "METADATA_ENDPOINT", "CONTAINER_CREDENTIALS_FULL_URI"], &is_url, url_rule)?;
    check(&["CONTAINER_CREDENTIALS_RELATIVE_URI"], &|text| text.starts_with('/'), "begin with /")?;
    check(&["REGION", "DEFAULT_REGION"], &is_name, "be a name such as us-east-1")?;
    check(&["ACCESS_KEY_ID", "SESSION_TOKEN", "SSE_KMS_KEY_ID"], &is_word, "have no spaces or line ends")
}

/// Returns whether `text` is an HTTP(S) URL without credentials, whose port is valid if it has one.
fn is_url(text: &str) -> bool {
    if text.contains('@') || reqwest::Url::parse(text).is_err() {
        return false;
    }
    let Ok(url) = text.parse::<Uri>() else { return false };

    let is_only_host = url.authority().map(|all| all.as_str()) == url.host();
    matches!(url.scheme_str(), Some("http" | "https")) && (is_only_host || url.port().is_some())
}

/// Rejects the variables that `object_store` accepts, but that would have no effect.
fn check_combinations() -> io::Result<()> {
    let uses_kms = variable("AWS_SERVER_SIDE_ENCRYPTION").is_some_and(|kind| kind.starts_with("aws:kms"));
    if variable("AWS_SSE_KMS_KEY_ID").is_some() && !uses_kms {
        return Err(io::Error::other("AWS_SSE_KMS_KEY_ID needs AWS_SERVER_SIDE_ENCRYPTION=aws:kms"));
    }
    if variable("AWS_PROXY_URL").is_some() {
        return Err(io::Error::other("AWS_PROXY_URL is not supported, set HTTPS_PROXY instead"));
    }
    Ok(())
}

/// Returns the HTTP status in an error. Its type is private to `object_store`.
fn status_of(error: &Error) -> Option<u16> {
    error.to_string().split_once("status code: ")?.1.get(..3)?.parse().ok()
}

/// Returns whether S3 asks to repeat the request later. It can do so with the statuses 200 and 400, too.
fn is_overloaded(error: &Error) -> bool {
    let has_code = |code: &&str| error.to_string().contains(&format!("<Code>{code}</Code>"));
    matches!(status_of(error), Some(408 | 429 | 500 | 502..=504))
        || ["SlowDown", "InternalError", "RequestTimeout"].iter().any(has_code)
}

/// Returns whether S3 is overloaded, or the connection has failed.
fn is_outage(error: &Error) -> bool {
    is_overloaded(error) || !connection_failures(error).is_empty()
}

/// Converts an error of `object_store`. Keeps only code and message of S3's response: the rest may repeat the request,
/// with its token.
fn failed(error: Error) -> io::Error {
    let text = error.to_string();
    let element = |tag| {
        let (_, after_tag) = text.split_once(tag)?;
        after_tag.split('<').next()
    };

    // The text has the form `CONTEXT status code: STATUS: BODY`, where the body may be XML or missing.
    let body = text
        .split_once("status code: ")
        .and_then(|(_, status)| status.split_once(':'))
        .map_or("", |(_, body)| body);
    let before_body = &text[..text.len() - body.len()];
    let parts = [before_body.split('<').next(), element("<Code>"), element("<Message>")];
    let response = Vec::from_iter(parts.into_iter().flatten().map(str::trim)).join(" ");

    // AWS has no separate code for this refusal.
    if response.to_lowercase().contains("content-md5") {
        return io::Error::other(format!("{response}; for object lock, set AWS_CHECKSUM_ALGORITHM=sha256"));
    }
    let mut reasons = vec![response];
    reasons.extend(connection_failures(&error));
    let kind = match error {
        Error::NotFound { .. } => io::ErrorKind::NotFound,
        _ if is_outage(&error) => OUTAGE,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, reasons.join(": "))
}

impl Destination for Bucket {
    fn list(&self) -> io::Result<Vec<(String, u64)>> {
        let objects: Vec<_> = self.wait(async || self.store.list(Some(&self.prefix)).try_collect().await)?;
        let relative = |path: &Path| Some(Path::from_iter(path.prefix_match(&self.prefix)?).to_string());
        Ok(objects.iter().filter_map(|object| Some((relative(&object.location)?, object.size))).collect())
    }

    fn put(&self, path: &str, content: &mut dyn Read, bytes: u64) -> io::Result<()> {
        let path = self.path(path);
        let part_bytes = PART_BYTES.max(bytes.div_ceil(PARTS_MAX));
        let mut next_part = || {
            let mut part = Vec::with_capacity(part_bytes.min(bytes) as usize);
            (&mut *content).take(part_bytes).read_to_end(&mut part).map(|_| PutPayload::from(part))
        };
        if bytes <= part_bytes {
            let whole = next_part()?;
            return self.wait(async || self.store.put(&path, whole.clone()).await).map(drop);
        }

        let id = self.wait(async || self.store.create_multipart(&path).await)?;
        let parts = (0..bytes.div_ceil(part_bytes) as usize).map(|index| {
            let part = next_part()?;
            self.wait(async || self.store.put_part(&path, &id, index, part.clone()).await)
        });
        let completed = parts.collect::<io::Result<Vec<_>>>().and_then(|parts| {
            self.wait(async || self.store.complete_multipart(&path, &id, parts.clone()).await)
        });
        if completed.is_err() {
            // Frees the uploaded parts if possible. The caller receives the error of the upload.
            let _ = self.wait(async || self.store.abort_multipart(&path, &id).await);
        }
        completed.map(drop)
    }

    fn get(&self, path: &str) -> io::Result<Box<dyn Read + '_>> {
        let path = self.path(path);
        let response = self.repeat_while(is_outage, async || self.store.get(&path).await)?;
        let object = response.meta.clone();
        let pieces = Some(response.into_stream().fuse().boxed());
        Ok(Box::new(Download { bucket: self, object, offset: 0, pieces, piece: Bytes::new() }))
    }

    fn check_exists(&self, path: &str) -> io::Result<()> {
        self.wait(async || self.store.head(&self.path(path)).await).map(drop)
    }

    fn delete(&self, path: &str) -> io::Result<()> {
        // Unlike AWS, some compatible stores report a missing object.
        if_found(self.wait(async || self.store.delete(&self.path(path)).await)).map(drop)
    }
}

/// Resumes after a failure. `object_store` does so only within its first [`RETRY_TIME_MAX`].
struct Download<'a> {
    bucket: &'a Bucket,
    object: ObjectMeta,
    /// Number of bytes received.
    offset: u64,
    /// `None` after a failure.
    pieces: Option<BoxStream<'static, object_store::Result<Bytes>>>,
    piece: Bytes,
}

impl Download<'_> {
    async fn next_piece(&mut self) -> object_store::Result<Option<Bytes>> {
        let mut pieces = match self.pieces.take() {
            Some(pieces) => pieces,
            None => {
                let range = Some(GetRange::Offset(self.offset));
                let options =
                    GetOptions { range, if_match: self.object.e_tag.clone(), ..GetOptions::default() };
                self.bucket.store.get_opts(&self.object.location, options).await?.into_stream().fuse().boxed()
            }
        };
        let piece = pieces.try_next().await?;
        self.pieces = Some(pieces);
        Ok(piece)
    }
}

impl Read for Download<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let bucket = self.bucket;
        while self.piece.is_empty() && self.offset < self.object.size {
            let Some(piece) = bucket.repeat_while(is_outage, async || self.next_piece().await)? else {
                break;
            };
            self.offset += piece.len() as u64;
            self.piece = piece;
        }
        (&mut self.piece).reader().read(bytes)
    }
}
