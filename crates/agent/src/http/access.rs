//! Decides what a request may do.

use std::collections::HashMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use http::HeaderMap;
use http::header::{AUTHORIZATION, HOST};
use http::uri::Authority;
use parking_lot::RwLock;
use sha2::{Digest as _, Sha256};

use crate::limits::Owner;
use crate::{Config, Error, Result};

const TOKEN_BYTES_MIN: usize = 16;

#[derive(Default)]
pub struct Scopes {
    /// `None` on an agent without tokens.
    pub owner: Option<Owner>,
    may_read: bool,
    /// Prefixes of the services that may be registered.
    register: Vec<String>,
}

impl Scopes {
    /// Returns the scopes of a request on an agent without tokens.
    fn unrestricted() -> Self {
        Self { owner: None, may_read: true, register: vec![String::new()] }
    }

    /// Parses the words after a token. Returns `None` if one of them is no scope.
    fn parse<'a>(owner: Option<Owner>, words: impl Iterator<Item = &'a str>) -> Option<Self> {
        let mut scopes = Self { owner, ..Self::default() };
        for word in words {
            if word == "read" {
                scopes.may_read = true;
                continue;
            }
            match word.strip_prefix("register:")? {
                // The empty prefix matches every service.
                "*" => scopes.register.push(String::new()),
                prefix if prefix.is_empty() || prefix.contains('*') => return None,
                prefix => scopes.register.push(prefix.into()),
            }
        }
        Some(scopes)
    }

    pub fn require_read(&self) -> Result<()> {
        if !self.may_read {
            return Err(Error::forbidden("permission denied, the token lacks scope=read"));
        }
        Ok(())
    }

    pub fn require_register(&self, service: &str) -> Result<()> {
        let is_covered = self.register.iter().any(|prefix| service.starts_with(prefix));
        if !is_covered {
            return Err(Error::forbidden(
                "permission denied, no register scope of the token covers the service",
            ));
        }
        Ok(())
    }
}

pub struct Access {
    token_file: Option<PathBuf>,
    /// By the hash of the token, so that the time of a lookup reveals nothing.
    tokens: RwLock<HashMap<[u8; 32], Arc<Scopes>>>,
    hosts: Vec<String>,
}

impl Access {
    pub fn new(config: &Config) -> Result<Self> {
        let hosts = config.http_host.iter().cloned().chain(["localhost".into()]).collect();
        let access = Self { token_file: config.http_token_file.clone(), tokens: RwLock::default(), hosts };
        access.reload()?;
        Ok(access)
    }

    /// Reads the token file, if there is one. After an error, the old tokens stay in use.
    pub fn reload(&self) -> Result<()> {
        let Some(path) = &self.token_file else { return Ok(()) };
        let text = std::fs::read_to_string(path).map_err(|error| {
            Error::invalid(format!("cannot read --http-token-file: {error}; path={path:?}"))
        })?;

        let mut tokens = HashMap::new();
        for (line, number) in text.lines().zip(1..) {
            let invalid =
                |reason| Error::invalid(format!("invalid --http-token-file: {reason}; line={number}"));
            let mut words = line.split_whitespace().take_while(|word| !word.starts_with('#'));
            let Some(token) = words.next() else { continue };

            let hash: [u8; 32] = Sha256::digest(token).into();
            let owner = hash.first_chunk().map(|start| Owner::Token(u32::from_be_bytes(*start)));
            let Some(scopes) = Scopes::parse(owner, words) else {
                return Err(invalid("expected the scopes read, register:SERVICE_PREFIX or register:*"));
            };

            // A line whose token was an unset variable begins with a scope.
            let is_weak = token.len() < TOKEN_BYTES_MIN || token.starts_with("register:");
            if is_weak || tokens.contains_key(&hash) {
                return Err(invalid("a token must be unique and have at least 16 characters"));
            }
            tokens.insert(hash, Arc::new(scopes));
        }

        *self.tokens.write() = tokens;
        Ok(())
    }

    /// Returns the scopes of the token of a request, and fails for an unknown token. An agent without tokens checks
    /// only the `Host` header.
    pub fn scopes(&self, headers: &HeaderMap, query_token: Option<&str>) -> Result<Arc<Scopes>> {
        if self.token_file.is_none() {
            // A web page can point its own name at this host.
            let is_own_host = header(headers, HOST.as_str()).is_some_and(|host| self.is_own_host(host));
            if headers.contains_key(HOST) && !is_own_host {
                return Err(Error::forbidden(
                    "unknown Host header, use an address or add the name to --http-host",
                ));
            }
            return Ok(Arc::new(Scopes::unrestricted()));
        }

        let token = query_token.or(header(headers, "x-consul-token")).or(bearer_token(headers));
        let hash: [u8; 32] = Sha256::digest(token.unwrap_or_default()).into();
        let scopes = self.tokens.read().get(&hash).cloned();
        scopes.ok_or_else(|| Error::forbidden("permission denied, send a valid token in X-Consul-Token"))
    }

    /// Returns whether a `Host` header has an IP address, `localhost`, or a name from `--http-host`.
    fn is_own_host(&self, host: &str) -> bool {
        let Ok(authority) = host.parse::<Authority>() else { return false };
        let name = authority.host().trim_matches(['[', ']']);
        name.parse::<IpAddr>().is_ok() || self.hosts.iter().any(|known| known.eq_ignore_ascii_case(name))
    }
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
