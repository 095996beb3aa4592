//! A file of Consul's configuration directory.

use std::path::Path;

use super::fields::{Fields, Ignored, Search, blocks};
use super::settings::is_setting_of_consul;
use super::{Check, Definition, Origin, hcl, node};
use crate::error::{Error, Result};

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
    pub(crate) node_meta: node::Meta,
    pub(crate) ignored: Ignored,
}

impl ServiceFile {
    /// Parses a file. It may be empty, or have only settings of Consul itself.
    ///
    /// # Errors
    /// The syntax is invalid, a key is unknown, or a field of a service or a check is invalid or not supported.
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

        file.node_meta = node::read_meta(&mut fields)?;

        // A mistyped `service` or `check` must not pass as a setting: a reload would remove what it has defined.
        for (key, value) in &fields.0 {
            // The setting `server` is a boolean.
            let is_mistyped_service = key.eq_ignore_ascii_case("server") && blocks(value).next().is_some();
            if is_mistyped_service || !is_setting_of_consul(key) {
                return Err(Error::invalid(format!(
                    "unknown key at the top level, expected service, check or a setting of Consul; correct or \
                     remove it key={key:?}"
                )));
            }
            // Fields are looked up by their name without underscores.
            fields.refuse_definitions(Search::DirectlyIn(&key.replace('_', "")))?;
        }
        file.ignored.extend(fields.0.keys().cloned());
        Ok(file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the word with one letter left out, doubled, or swapped with the next.
    fn typing_errors(word: &str) -> Vec<String> {
        let mut errors = Vec::new();
        for at in 0..word.len() {
            let (before, rest) = word.split_at(at);
            let (letter, after) = rest.split_at(1);
            errors.push(format!("{before}{after}"));
            errors.push(format!("{before}{letter}{rest}"));
            if let Some((next, tail)) = after.split_at_checked(1) {
                errors.push(format!("{before}{next}{letter}{tail}"));
            }
        }
        errors
    }

    #[test]
    fn no_typing_error_turns_a_service_or_a_check_into_a_setting() {
        let words = ["service", "services", "check", "checks"];
        let errors = words.into_iter().flat_map(typing_errors);
        for key in errors.filter(|key| !words.contains(&key.as_str())) {
            let hcl = (format!(r#"{key} {{ name = "web" }}"#), Syntax::Hcl);
            let json = (format!(r#"{{"{key}": {{"name": "web"}}}}"#), Syntax::Json);
            for (text, syntax) in [hcl, json] {
                let error = ServiceFile::parse(&text, syntax).unwrap_err().to_string();
                assert!(error.contains(&format!("key={key:?}")), "{error}");
            }
        }
    }

    #[test]
    fn a_definition_that_would_have_no_effect_is_refused() {
        for text in [
            r#"server { name = "web" }"#,
            r#"dns_config { service { name = "web" } }"#,
            r#"service { name = "web" connect { sidecar_service {} check { ttl = "1h" } } }"#,
            r#"service { name = "web" locality { checks = [{ ttl = "1h" }] } }"#,
            r#"service { name = "web" connect { sidecar_service { proxy { check { ttl = "1h" } } } } }"#,
            r#"service { name = "web" connect { chek { ttl = "1h" } } }"#,
            r#"service { name = "web" check {} }"#,
        ] {
            let error = ServiceFile::parse(text, Syntax::Hcl).unwrap_err().to_string();
            assert!(error.contains("field=") || error.contains("key="), "{text}: {error}");
        }
        for text in [
            "server = true",
            r#"watches = [{ type = "service", service = "web" }]"#,
            r#"service { name = "web" connect { sidecar_service { check { ttl = "1h" } } } }"#,
        ] {
            ServiceFile::parse(text, Syntax::Hcl).unwrap();
        }
    }

    #[test]
    fn the_list_of_checks_is_numbered_before_the_single_one() {
        let text =
            r#"service { name = "web" check { name = "b" ttl = "1h" } checks { name = "a" ttl = "1h" } }"#;
        let file = ServiceFile::parse(text, Syntax::Hcl).unwrap();
        let checks = Vec::from_iter(file.services[0].checks.iter().map(|check| (&*check.id, &*check.name)));
        assert_eq!(checks, [("service:web:1", "a"), ("service:web:2", "b")]);
    }

    #[test]
    fn the_settings_of_consul_are_reported() {
        let file = ServiceFile::parse(r#"{"Datacenter": "a", "retry_join": ["b"]}"#, Syntax::Json).unwrap();
        assert_eq!(Vec::from_iter(file.ignored), ["Datacenter", "retry_join"]);
    }
}
