//! S3 as a destination. `object_store` finds the credentials, signs and retries.

use std::io::{self, Read};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, TryStreamExt as _};
use http::Uri;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::Path;
use object_store::{ObjectStore as _, ObjectStoreExt as _, RetryConfig};
use tokio::runtime::Runtime;

use super::destination::Destination;
use super::http::{Transport, connection_failures, variable};

/// Size of the parts of a large object. S3 requires 5 MiB or more.
const PART_BYTES: u64 = 8 << 20;
/// S3 accepts no more parts.
const PARTS_MAX: u64 = 10_000;
/// Limits of the retries of one request.
const RETRIES_MAX: usize = 4;
const RETRY_TIME_MAX: Duration = Duration::from_secs(45);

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
        let store = AmazonS3Builder::from_env()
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

    /// Blocks until `call` has finished, and converts its error.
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

/// Rejects the values on which `object_store` panics when it signs or sends a request.
fn check_variables() -> io::Result<()> {
    let is_word = |text: &str| text.bytes().all(|byte| byte.is_ascii_graphic());
    let is_name =
        |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    let check = |names: &[&str], is_valid: &dyn Fn(&str) -> bool, rule: &str| {
        for name in names {
            if std::env::var(format!("AWS_{name}")).is_ok_and(|text| !is_valid(&text)) {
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

/// Converts an error of `object_store`. Keeps only code and message of S3's response: the rest may repeat the request,
/// with its token.
fn failed(error: object_store::Error) -> io::Error {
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
    io::Error::other(reasons.join(": "))
}

impl Destination for Bucket {
    fn list(&self) -> io::Result<Vec<(String, u64)>> {
        let objects: Vec<_> = self.wait(self.store.list(Some(&self.prefix)).try_collect())?;
        let relative = |path: &Path| Some(Path::from_iter(path.prefix_match(&self.prefix)?).to_string());
        Ok(objects.iter().filter_map(|object| Some((relative(&object.location)?, object.size))).collect())
    }

    fn put(&self, path: &str, content: &mut dyn Read, bytes: u64) -> io::Result<()> {
        let path = self.path(path);
        let part_bytes = PART_BYTES.max(bytes.div_ceil(PARTS_MAX));
        let mut next_part = || {
            let mut part = Vec::with_capacity(part_bytes.min(bytes) as usize);
            (&mut *content).take(part_bytes).read_to_end(&mut part).map(|_| part.into())
        };
        if bytes <= part_bytes {
            return self.wait(self.store.put(&path, next_part()?)).map(drop);
        }

        let mut upload = self.wait(self.store.put_multipart(&path))?;
        let sent = (0..bytes.div_ceil(part_bytes)).try_for_each(|_| self.wait(upload.put_part(next_part()?)));
        let completed = sent.and_then(|()| self.wait(upload.complete()));
        if completed.is_err() {
            // Frees the uploaded parts if possible. The caller receives the error of the upload.
            let _ = self.wait(upload.abort());
        }
        completed.map(drop)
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
