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
    pub fn read(&self) -> Result<()> {
        self.may_read
            .then_some(())
            .ok_or_else(|| Error::forbidden("permission denied, the token lacks scope=read"))
    }

    pub fn register(&self, service: &str) -> Result<()> {
        let is_covered = self.register.iter().any(|prefix| service.starts_with(prefix));
        is_covered.then_some(()).ok_or_else(|| {
            Error::forbidden("permission denied, no register scope of the token covers the service")
        })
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
        access.reload().map(|()| access)
    }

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
            let mut scopes = Scopes { owner, ..Scopes::default() };
            for word in words {
                match word.strip_prefix("register:") {
                    Some("*") => scopes.register.push(String::new()),
                    Some(prefix) if !prefix.is_empty() && !prefix.contains('*') => {
                        scopes.register.push(prefix.into())
                    }
                    _ if word == "read" => scopes.may_read = true,
                    _ => {
                        return Err(invalid(
                            "expected the scopes read, register:SERVICE_PREFIX or register:*",
                        ));
                    }
                }
            }
            // A line whose token was an unset variable begins with a scope.
            let is_weak = token.len() < TOKEN_BYTES_MIN || token.starts_with("register:");
            if is_weak || tokens.insert(hash, Arc::new(scopes)).is_some() {
                return Err(invalid("a token must be unique and have at least 16 characters"));
            }
        }
        *self.tokens.write() = tokens;
        Ok(())
    }

    pub fn scopes(&self, headers: &HeaderMap, query_token: Option<&str>) -> Result<Arc<Scopes>> {
        let header = |name: &str| {
            headers.get(name).and_then(|value| value.to_str().ok()).filter(|text| !text.is_empty())
        };
        if self.token_file.is_none() {
            // A web page can point its own name at this host.
            if headers.contains_key(HOST) && !header(HOST.as_str()).is_some_and(|host| self.is_own_host(host))
            {
                return Err(Error::forbidden(
                    "unknown Host header, use an address or add the name to --http-host",
                ));
            }
            return Ok(Arc::new(Scopes { owner: None, may_read: true, register: vec![String::new()] }));
        }
        let bearer = header(AUTHORIZATION.as_str()).and_then(|value| value.split_once(' '));
        let bearer =
            bearer.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")).map(|(_, token)| token.trim());
        let hash: [u8; 32] =
            Sha256::digest(query_token.or(header("x-consul-token")).or(bearer).unwrap_or_default()).into();
        let scopes = self.tokens.read().get(&hash).cloned();
        scopes.ok_or_else(|| Error::forbidden("permission denied, send a valid token in X-Consul-Token"))
    }

    fn is_own_host(&self, host: &str) -> bool {
        host.parse::<Authority>().is_ok_and(|authority| {
            let name = authority.host().trim_matches(['[', ']']);
            name.parse::<IpAddr>().is_ok() || self.hosts.iter().any(|known| known.eq_ignore_ascii_case(name))
        })
    }
}
