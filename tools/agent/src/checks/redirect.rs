//! The URL of an HTTP check, and the request that follows a redirect. Performs no I/O.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use http::StatusCode;
use http::header::LOCATION;
use http::response::Parts;
use percent_encoding::percent_decode_str;
use url::Url;

use super::HttpProbe;

/// These headers follow no redirect to another host, or from `https` to `http`.
const CREDENTIAL_HEADERS: &[&str] =
    &["authorization", "proxy-authorization", "www-authenticate", "cookie", "cookie2"];

impl HttpProbe {
    /// Sets the URL. Its user and password become the header `Authorization`, unless the check has one.
    pub(crate) fn set_url(&mut self, mut url: Url) {
        let has_user = !url.username().is_empty() || url.password().is_some();
        if has_user && !self.headers.keys().any(|name| name.eq_ignore_ascii_case("authorization")) {
            let pair = format!("{}:{}", url.username(), url.password().unwrap_or_default());
            let encoded = BASE64_STANDARD.encode(percent_decode_str(&pair).collect::<Vec<_>>());
            self.headers.insert("Authorization".into(), vec![format!("Basic {encoded}")]);
        }

        // These fail only for a URL that cannot have a user.
        let _ = url.set_password(None);
        let _ = url.set_username("");
        url.set_fragment(None);
        self.url = url.into();
    }

    /// Returns the next request, if the response is a redirect that this check follows.
    pub(super) fn redirected(&self, response: &Parts) -> Option<Self> {
        let keeps_method = match response.status {
            StatusCode::MOVED_PERMANENTLY | StatusCode::FOUND | StatusCode::SEE_OTHER => false,
            StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT => true,
            _ => return None,
        };

        let location = str::from_utf8(response.headers.get(LOCATION)?.as_bytes()).ok()?;
        let from = Url::parse(&self.url).ok()?;
        let to = from.join(location).ok().filter(|to| matches!(to.scheme(), "http" | "https"))?;
        let mut next = Self { redirects: self.redirects.checked_sub(1)?, ..self.clone() };

        if !keeps_method {
            // No method means `GET`.
            next.method.take_if(|method| method != "HEAD");
            next.body.clear();
            next.remove_headers(&["content-length"]);
        }
        let is_absolute = Url::parse(location).is_ok();
        if is_absolute {
            next.remove_headers(&["host"]);
        }
        let loses_tls = from.scheme() == "https" && to.scheme() == "http";
        if from.host() != to.host() || loses_tls {
            next.remove_headers(CREDENTIAL_HEADERS);
        }

        next.set_url(to);
        Some(next)
    }

    fn remove_headers(&mut self, names: &[&str]) {
        self.headers.retain(|header, _| !names.iter().any(|name| header.eq_ignore_ascii_case(name)));
    }
}
