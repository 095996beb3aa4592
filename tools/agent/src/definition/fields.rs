//! Reads the fields of a JSON object as Consul does.

use std::collections::BTreeSet;
use std::time::Duration;

use folkmoot_client::recipes::registry::Health;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::Origin;
use crate::error::{Error, Result};

const NAME_BYTES_MAX: usize = 255;
/// Go's limit, about 292 years.
const NANOSECONDS_MAX: f64 = i64::MAX as f64;

const DEFINITION_KEYS: [&str; 4] = ["service", "services", "check", "checks"];

/// The names of settings that have an effect in Consul, but none here.
pub(crate) type Ignored = BTreeSet<String>;

/// The fields of a JSON object that have not been read yet. Their names match without case and underscores.
pub(crate) struct Fields(pub(super) Map<String, Value>);

/// Where [`Fields::refuse_definitions`] searches for a service or a check.
#[derive(Clone, Copy)]
pub(crate) enum Search<'a> {
    /// In all fields that have not been read yet. The parsers limit the depth.
    AtAnyDepth,
    /// Only directly inside the field with this name.
    DirectlyIn(&'a str),
}

/// Returns whether a value is null, false, zero or empty. Clients send such values for the fields that they do not use.
pub(super) fn is_unset(value: &Value) -> bool {
    match value {
        Value::Object(fields) => fields.values().all(is_unset),
        Value::Array(items) => items.is_empty(),
        _ => value.is_null() || *value == false || *value == 0 || *value == "",
    }
}

/// Returns the value if it is an object, or the objects in it if it is a list. Blocks of HCL stand for both.
pub(super) fn blocks(value: &Value) -> impl Iterator<Item = &Map<String, Value>> {
    let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    items.iter().filter_map(Value::as_object)
}

fn is_definition(key: &str, value: &Value) -> bool {
    DEFINITION_KEYS.iter().any(|known| known.eq_ignore_ascii_case(key)) && blocks(value).next().is_some()
}

/// Returns the key of a service or a check at any depth.
fn find_definition(fields: &Map<String, Value>) -> Option<&String> {
    fields.iter().find_map(|(key, value)| {
        if is_definition(key, value) { Some(key) } else { blocks(value).find_map(find_definition) }
    })
}

impl From<Map<String, Value>> for Fields {
    fn from(fields: Map<String, Value>) -> Self {
        Self(fields)
    }
}

impl Fields {
    pub fn parse(json: &[u8]) -> Result<Self> {
        match serde_json::from_slice(json) {
            Ok(Value::Object(fields)) => Ok(Self(fields)),
            Ok(_) => Err(Error::invalid("expected a JSON object")),
            Err(error) => Err(Error::invalid(format!("invalid JSON: {error}"))),
        }
    }

    /// Returns the spelling of a field that is present.
    fn spelling(&self, name: &str) -> Option<&String> {
        let matches = |key: &&String| {
            let letters = key.bytes().filter(|byte| *byte != b'_').map(|byte| byte.to_ascii_lowercase());
            letters.eq(name.bytes().map(|byte| byte.to_ascii_lowercase()))
        };
        self.0.keys().find(matches)
    }

    /// Removes a field, and returns it with its spelling.
    fn remove(&mut self, name: &str) -> Option<(String, Value)> {
        let key = self.spelling(name)?.clone();
        self.0.remove_entry(&key)
    }

    /// Returns whether a field is present, even as `null`.
    pub fn has(&self, name: &str) -> bool {
        self.spelling(name).is_some()
    }

    /// Returns whether a field is present as `{}`.
    pub fn is_empty_object(&self, name: &str) -> bool {
        let object = self.spelling(name).and_then(|key| self.0[key].as_object());
        object.is_some_and(Map::is_empty)
    }

    /// Takes a field. `null` and the empty string count as missing. `expected` describes a valid value, for the error.
    pub fn take<T: DeserializeOwned>(&mut self, name: &str, expected: &str) -> Result<Option<T>> {
        let Some((_, value)) = self.remove(name) else { return Ok(None) };
        if value.is_null() || value == "" {
            return Ok(None);
        }
        T::deserialize(value).map(Some).map_err(|_| wrong(name, expected))
    }

    pub fn text(&mut self, name: &str) -> Result<Option<String>> {
        self.take(name, "a string")
    }

    /// Takes a field whose value is a name or an id: a short text without control characters.
    pub fn name(&mut self, name: &str) -> Result<Option<String>> {
        match self.text(name)? {
            Some(text) if text.len() > NAME_BYTES_MAX || text.contains(char::is_control) => {
                Err(wrong(name, "at most 255 bytes without control characters"))
            }
            text => Ok(text),
        }
    }

    pub fn flag(&mut self, name: &str) -> Result<bool> {
        Ok(self.take(name, "true or false")?.unwrap_or(false))
    }

    pub fn port(&mut self) -> Result<u16> {
        Ok(self.take("Port", "a number up to 65535")?.unwrap_or(0))
    }

    /// Takes a number. One that is not positive counts as missing.
    pub fn count(&mut self, name: &str) -> Result<Option<u32>> {
        let count: Option<i32> = self.take(name, "a whole number")?;
        Ok(count.filter(|count| *count > 0).map(i32::cast_unsigned))
    }

    /// Takes a duration, as a text or, in a request, in nanoseconds. One that is not positive counts as missing.
    pub fn duration(&mut self, name: &str, origin: Origin) -> Result<Option<Duration>> {
        let duration = match self.take(name, "")? {
            None => return Ok(None),
            Some(Value::String(text)) => parse_duration(&text),
            // Consul refuses it too. The author of `timeout = 5` does not mean nanoseconds.
            Some(_) if origin == Origin::File => None,
            Some(number) => number.as_f64().and_then(from_nanoseconds),
        };
        let duration = duration.ok_or_else(|| wrong(name, "a duration with a unit, such as 10s"))?;
        Ok((!duration.is_zero()).then_some(duration))
    }

    /// Takes the field `Status`, in Consul's words.
    pub fn status(&mut self) -> Result<Option<Health>> {
        match self.text("Status")?.as_deref() {
            None => Ok(None),
            Some("passing") => Ok(Some(Health::Up)),
            Some("warning") => Ok(Some(Health::Degraded)),
            Some("critical") => Ok(Some(Health::Down)),
            Some(_) => Err(wrong("Status", "passing, warning or critical")),
        }
    }

    pub fn object(&mut self, name: &str) -> Result<Option<Self>> {
        Ok(self.take(name, "one object")?.map(Self))
    }

    /// Takes the objects under these names. Each has an object or a list, because blocks of HCL stand for both.
    pub fn objects<const N: usize>(&mut self, names: [&str; N]) -> Result<Vec<Self>> {
        let mut objects = Vec::new();
        for name in names {
            let items = match self.take(name, "")? {
                Some(Value::Array(items)) => items,
                Some(item) => vec![item],
                None => continue,
            };
            for item in items {
                let Value::Object(fields) = item else {
                    return Err(wrong(name, "an object or a list of objects"));
                };
                objects.push(Self(fields));
            }
        }
        Ok(objects)
    }

    /// Returns whether no field has a value.
    pub fn is_blank(&self) -> bool {
        self.0.values().all(is_unset)
    }

    /// Fails if a service or a check is in a place where it has no effect, as after a misplaced brace.
    pub fn refuse_definitions(&self, search: Search<'_>) -> Result<()> {
        let misplaced = match search {
            Search::AtAnyDepth => find_definition(&self.0).map(|key| format!("field={key:?}")),
            Search::DirectlyIn(name) => {
                let Some(key) = self.spelling(name) else { return Ok(()) };
                let mut inner_fields = blocks(&self.0[key]).flatten();
                let definition = inner_fields.find(|(inner, value)| is_definition(inner, value));
                definition.map(|(inner, _)| format!("field={key:?} definition={inner:?}"))
            }
        };

        match misplaced {
            Some(place) => Err(Error::invalid(format!(
                "a definition inside another field would have no effect, check the braces {place}"
            ))),
            None => Ok(()),
        }
    }

    /// Removes fields that have no effect in Consul either.
    pub fn discard(&mut self, names: &[&str]) {
        self.ignore(names, &mut Ignored::new());
    }

    /// Removes fields that cannot change discovery, and records those with a value.
    pub fn ignore(&mut self, names: &[&str], ignored: &mut Ignored) {
        for name in names {
            if let Some((spelling, value)) = self.remove(name)
                && !is_unset(&value)
            {
                ignored.insert(spelling);
            }
        }
    }

    /// Removes a field of which only the default is supported.
    pub fn expect(&mut self, name: &str, default: &str) -> Result<()> {
        match self.text(name)? {
            Some(text) if text != default => Err(unsupported(name)),
            _ => Ok(()),
        }
    }

    /// Reads the fields that services and checks have in common, and rejects all others that have a value.
    pub fn finish_definition(mut self, ignored: &mut Ignored) -> Result<()> {
        self.expect("Namespace", "default")?;
        self.expect("Partition", "default")?;
        self.ignore(&["Token"], ignored);
        self.finish()
    }

    /// Rejects the remaining fields that have a value.
    pub fn finish(self) -> Result<()> {
        match self.0.iter().find(|(_, value)| !is_unset(value)) {
            Some((name, _)) => Err(unsupported(name)),
            None => Ok(()),
        }
    }
}

pub(super) fn unsupported(field: &str) -> Error {
    Error::invalid(format!("field is not supported here, see docs/reference/agent.md field={field:?}"))
}

pub(super) fn wrong(field: &str, expected: &str) -> Error {
    Error::invalid(format!("invalid field, expected {expected} field={field}"))
}

/// Converts nanoseconds to a duration; `None` beyond Go's limit. A negative number becomes zero.
fn from_nanoseconds(nanoseconds: f64) -> Option<Duration> {
    (nanoseconds.abs() <= NANOSECONDS_MAX).then(|| Duration::from_nanos(nanoseconds.round().max(0.0) as u64))
}

/// Parses a duration in Go's syntax, such as `1m30s` or `.5s`. A negative one becomes zero.
pub(crate) fn parse_duration(text: &str) -> Option<Duration> {
    match text.strip_prefix('-') {
        Some(amount) if !amount.starts_with('+') => {
            folkmoot_text::parse_duration(amount).map(|_| Duration::ZERO)
        }
        _ => folkmoot_text::parse_duration(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_in_files_need_a_unit() {
        let read = |origin| Fields::parse(br#"{"timeout": 5}"#).unwrap().duration("Timeout", origin);
        assert!(read(Origin::File).unwrap_err().to_string().contains("with a unit"));
        assert_eq!(read(Origin::Api).unwrap(), Some(Duration::from_nanos(5)));
    }

    #[test]
    fn durations_have_the_syntax_of_go() {
        for (text, milliseconds) in
            [("0", 0), ("-1s", 0), (".5s", 500), ("+1m30.s", 90_000), ("0.1h", 360_000)]
        {
            assert_eq!(parse_duration(text), Some(Duration::from_millis(milliseconds)), "{text}");
        }
        for text in ["", "10", "s", ".s", "1M", "1d", "1 s", "1e3s", "1s1", "-+1s", "--1s", "9999999h"] {
            assert_eq!(parse_duration(text), None, "{text}");
        }
    }
}
