//! The embedded files of the web application.

use std::io::Read as _;

use bytes::Bytes;
use folkmoot_client::ErrorKind;
use http::{HeaderValue, Response, header};
use http_body_util::Full;
use tonic::body::Body;

use crate::error::{Error, Result};

/// Names, and contents in gzip.
const FILES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/files.rs"));
const HTML: &str = "text/html; charset=utf-8";
const NOT_BUILT: &str = "<!doctype html><html lang=\"en\"><title>Folkmoot</title><h1>The console is not built</h1>\
    <p>This binary was compiled without the pages of the console. Install Node, and build it again.</html>";

/// Returns the file `name`, or the page for an empty name.
pub fn respond(name: &str, accepts_gzip: bool) -> Result<Response<Body>> {
    if FILES.is_empty() {
        return Ok(content(HTML, NOT_BUILT));
    }

    let name = if name.is_empty() { "index.html" } else { name };
    let Some((_, packed)) = FILES.iter().find(|(file_name, _)| *file_name == name) else {
        return Err(Error::new(ErrorKind::NotFound, "no such file, reload the page"));
    };
    let body = if accepts_gzip { Bytes::from_static(packed) } else { unpack(packed)? };

    let mut response = content(content_type(name), body);
    let headers = response.headers_mut();
    headers.insert(header::VARY, HeaderValue::from_static("accept-encoding"));
    if accepts_gzip {
        headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    }
    // These names end with a hash of their content.
    if name.contains('-') {
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("max-age=31536000, immutable"));
    }
    Ok(response)
}

fn content_type(name: &str) -> &'static str {
    match name.rsplit('.').next() {
        Some("html") => HTML,
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/plain; charset=utf-8",
    }
}

fn unpack(packed: &[u8]) -> std::io::Result<Bytes> {
    let mut plain = Vec::new();
    flate2::read::GzDecoder::new(packed).read_to_end(&mut plain)?;
    Ok(plain.into())
}

/// Returns a response with status 200, this content type and this body.
pub fn content(kind: &'static str, bytes: impl Into<Bytes>) -> Response<Body> {
    let bytes = bytes.into();
    let length = bytes.len();
    let mut response = Response::new(Body::new(Full::new(bytes)));
    response.headers_mut().insert(header::CONTENT_LENGTH, length.into());
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}
