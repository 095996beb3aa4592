//! A file of Consul's configuration directory.

use std::path::Path;

use super::fields::{Fields, Ignored};
use super::{Check, Definition, Origin, hcl};
use crate::{Error, Result};

/// The language of a service file.
#[derive(Clone, Copy)]
pub enum Syntax {
    /// `*.json`.
    Json,
    /// `*.hcl`.
    Hcl,
}

impl Syntax {
    /// Returns the syntax for the extension of a file; `None` for a file that Consul does not read either.
    pub(crate) fn of(path: &Path) -> Option<Self> {
        match path.extension()?.to_str()? {
            "json" => Some(Self::Json),
            "hcl" => Some(Self::Hcl),
            _ => None,
        }
    }
}

/// The content of a service file.
#[derive(Debug, Default, PartialEq)]
pub struct ServiceFile {
    pub(crate) services: Vec<Definition>,
    /// The checks outside of a service, with the id of their instance. Another file may define it.
    pub(crate) checks: Vec<(String, Check)>,
    pub(crate) ignored: Ignored,
}

impl ServiceFile {
    /// Parses a file. It may be empty, or have only settings of Consul itself.
    ///
    /// # Errors
    /// The syntax is invalid, or a field of a service or a check is invalid or not supported.
    pub fn parse(text: &str, syntax: Syntax) -> Result<Self> {
        let mut file = Self::default();
        if text.trim().is_empty() {
            return Ok(file);
        }

        let mut fields = match syntax {
            Syntax::Json => Fields::parse(text.as_bytes())?,
            Syntax::Hcl => Fields(hcl::parse(text)?),
        };
        if fields.text("Name")?.is_some() {
            return Err(Error::invalid(
                "found a name at the top level, put the definition into the field service",
            ));
        }

        for service in fields.objects(["service", "services"])? {
            file.services.push(Definition::read(service, Origin::File, &mut file.ignored)?);
        }
        for check in fields.objects(["check", "checks"])? {
            file.checks.push(Check::read_separate(check, Origin::File, &mut file.ignored)?);
        }
        file.ignored.extend(fields.0.keys().cloned());
        Ok(file)
    }
}
