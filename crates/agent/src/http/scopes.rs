//! The rights of a token.

use crate::limits::Owner;
use crate::{Error, Result};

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
    pub fn unrestricted() -> Self {
        Self { owner: None, may_read: true, register: vec![String::new()] }
    }

    /// Parses the words after a token. Returns `None` if one of them is no scope.
    pub fn parse<'a>(owner: Option<Owner>, words: impl Iterator<Item = &'a str>) -> Option<Self> {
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
