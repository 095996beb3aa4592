//! The permissions of a token.

use crate::error::{Error, Result};
use crate::limits::Tenant;

#[derive(Default)]
pub struct Scopes {
    /// `None` on an agent without tokens.
    pub tenant: Option<Tenant>,
    /// Prefixes of the keys that may be read. Each also allows reading the catalog and the sessions.
    read: Vec<String>,
    /// Prefixes of the services that may be registered.
    register: Vec<String>,
    /// Prefixes of the nodes that may be changed, in lower case.
    node: Vec<String>,
    /// Prefixes of the keys that may be written.
    write: Vec<String>,
    may_use_sessions: bool,
    may_leave: bool,
}

/// Parses the prefix of a scope. `*` becomes the empty prefix, which matches every name.
fn parse_prefix(text: &str) -> Option<String> {
    match text {
        "*" => Some(String::new()),
        _ if text.is_empty() || text.contains('*') => None,
        _ => Some(text.into()),
    }
}

impl Scopes {
    /// Returns the scopes of a request on an agent without tokens.
    pub fn unrestricted() -> Self {
        Self {
            tenant: None,
            read: vec![String::new()],
            register: vec![String::new()],
            node: vec![String::new()],
            write: vec![String::new()],
            may_use_sessions: true,
            may_leave: true,
        }
    }

    /// Parses the words after a token. Returns `None` if one of them is no scope.
    pub fn parse<'a>(tenant: Option<Tenant>, words: impl Iterator<Item = &'a str>) -> Option<Self> {
        let mut scopes = Self { tenant, ..Self::default() };
        for word in words {
            match word.split_once(':') {
                None if word == "read" => scopes.read.push(String::new()),
                None if word == "session" => scopes.may_use_sessions = true,
                None if word == "leave" => scopes.may_leave = true,
                Some(("read", prefix)) => scopes.read.push(parse_prefix(prefix)?),
                Some(("register", prefix)) => scopes.register.push(parse_prefix(prefix)?),
                Some(("node", prefix)) => scopes.node.push(parse_prefix(prefix)?.to_ascii_lowercase()),
                Some(("write", prefix)) => scopes.write.push(parse_prefix(prefix)?),
                _ => return None,
            }
        }
        Some(scopes)
    }

    pub fn require_read(&self) -> Result<()> {
        if self.read.is_empty() {
            return Err(Error::forbidden("permission denied, the token lacks scope=read"));
        }
        Ok(())
    }

    /// Fails unless the token may read this key, and all keys that begin with it.
    pub fn require_read_of(&self, key: &str) -> Result<()> {
        self.require_read()?;
        if !self.read.iter().any(|prefix| key.starts_with(prefix)) {
            return Err(Error::forbidden("permission denied, no read scope of the token covers the key"));
        }
        Ok(())
    }

    /// Fails unless the token may write this key, and all keys that begin with it.
    pub fn require_write(&self, key: &str) -> Result<()> {
        if !self.write.iter().any(|prefix| key.starts_with(prefix)) {
            return Err(Error::forbidden("permission denied, no write scope of the token covers the key"));
        }
        Ok(())
    }

    pub fn write_prefixes(&self) -> &[String] {
        &self.write
    }

    pub fn require_session(&self) -> Result<()> {
        if !self.may_use_sessions {
            return Err(Error::forbidden("permission denied, the token lacks scope=session"));
        }
        Ok(())
    }

    pub fn require_leave(&self) -> Result<()> {
        if !self.may_leave {
            return Err(Error::forbidden("permission denied, the token lacks scope=leave"));
        }
        Ok(())
    }

    pub fn require_node(&self, name: &str) -> Result<()> {
        let name = name.to_ascii_lowercase();
        if !self.node.iter().any(|prefix| name.starts_with(prefix)) {
            return Err(Error::forbidden("permission denied, no node scope of the token covers the node"));
        }
        Ok(())
    }

    /// Returns whether other tokens need a scope of their own to use this id. `register:*` reserves nothing.
    pub fn reserves(&self, id: &str) -> bool {
        self.register.iter().any(|prefix| !prefix.is_empty() && id.starts_with(prefix))
    }

    pub fn may_register(&self, name: &str) -> bool {
        self.register.iter().any(|prefix| name.starts_with(prefix))
    }

    pub fn require_register(&self, service: &str) -> Result<()> {
        if !self.may_register(service) {
            return Err(Error::forbidden(
                "permission denied, no register scope of the token covers the service",
            ));
        }
        Ok(())
    }
}
