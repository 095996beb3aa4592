//! Decides what a request may do.

use std::sync::Arc;

use folkmoot_tls::host;
use http::HeaderMap;
use http::header::{AUTHORIZATION, HOST, ORIGIN};

use super::scopes::Scopes;
use super::token_file::TokenFile;
use crate::config::Config;
use crate::error::{Error, Result};

/// A check's default id is this prefix and the id of its instance.
const CHECK_ID_PREFIX: &str = "service:";
const UUID_DIGITS: usize = 32;

pub struct Access {
    pub token_file: Option<Arc<TokenFile>>,
    hosts: Vec<String>,
}

impl Access {
    pub fn new(config: &Config) -> Result<Self> {
        let hosts = config.http_host.clone();
        let token_file = config.http_token_file.as_deref().map(TokenFile::open).transpose()?;
        Ok(Self { token_file, hosts })
    }

    /// Returns the scopes of the token of a request, and fails for an unknown token. An agent without tokens checks
    /// only the `Host` header.
    pub fn scopes(&self, headers: &HeaderMap, query_token: Option<&str>) -> Result<Arc<Scopes>> {
        let Some(token_file) = &self.token_file else {
            if !self.accepts_host(headers) {
                return Err(Error::forbidden(
                    "unknown Host header, use an address or add the name to --http-host",
                ));
            }
            return Ok(Arc::new(Scopes::unrestricted()));
        };

        let token = query_token.or(header(headers, "x-consul-token")).or(bearer_token(headers));
        let scopes = token_file.scopes(token.unwrap_or_default());
        scopes.ok_or_else(|| Error::forbidden("permission denied, send a valid token in X-Consul-Token"))
    }

    /// Fails if the id of an instance or check is reserved for other tokens.
    pub fn require_id(&self, scopes: &Scopes, id: &str) -> Result<()> {
        let name = id.trim_start_matches(CHECK_ID_PREFIX);
        // A random id can begin with a prefix such as `db` by chance.
        if scopes.may_register(name) || is_random(name) {
            return Ok(());
        }

        if self.token_file.as_ref().is_some_and(|file| file.is_reserved(name)) {
            return Err(Error::forbidden(format!(
                "permission denied, another token's register scope covers the id, begin it with the name of \
                 your service id={id:?}"
            )));
        }
        Ok(())
    }

    /// Returns whether the request may use its `Host`. As on a member, a web page needs one of the agent's own names.
    fn accepts_host(&self, headers: &HeaderMap) -> bool {
        let Some(authority) = headers.get(HOST) else { return true };
        let Ok(name) = authority.to_str().map(host::without_port) else { return false };
        if headers.contains_key(ORIGIN) {
            host::is_own(name, &self.hosts)
        } else {
            host::is_local(name, &self.hosts)
        }
    }
}

/// Returns whether an id is a UUID, with or without dashes, up to its first colon. A check's number may follow that.
fn is_random(id: &str) -> bool {
    let stem = id.split_once(':').map_or(id, |(stem, _)| stem);
    let mut digits = stem.bytes().filter(|byte| *byte != b'-');
    digits.clone().count() == UUID_DIGITS && digits.all(|digit| digit.is_ascii_hexdigit())
}

/// Returns a header, unless it is empty or no text.
fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let text = headers.get(name)?.to_str().ok()?;
    (!text.is_empty()).then_some(text)
}

fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = header(headers, AUTHORIZATION.as_str())?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}
