//! Reads the known fields of a stored record in one pass, without building its objects.
//!
//! Other clients store metadata in their own formats, so a field may hold any JSON (R-7). Of two fields with one name,
//! the last counts.

use std::fmt;

use serde::Deserialize;
use serde::de::{Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;

/// A record in the format of etcd's naming package.
#[derive(Debug, Default)]
pub(super) struct Stored {
    pub address: Value,
    pub metadata: Metadata,
}

/// The fields of an instance. A missing one is `null`, unless the difference matters.
#[derive(Debug, Default)]
pub(super) struct Metadata {
    pub v: Value,
    pub addr: Value,
    pub port: Value,
    pub ports: Value,
    pub weight: Option<Value>,
    pub health: Option<Value>,
    /// Go writes the field of a struct without tags as `Health`.
    pub capitalized_health: Option<Value>,
    pub version: Value,
    pub zone: Value,
    pub attrs: Value,
    pub tags: Value,
    pub incarnation: Value,
    pub ttl: Value,
    pub node: Value,
    pub checks: Value,
    pub reason: Value,
    pub since_ms: Value,
    /// Set if the metadata is a string. Some clients store JSON in it.
    pub nested: Option<String>,
}

#[derive(Deserialize)]
#[serde(field_identifier)]
enum StoredField {
    Addr,
    Metadata,
    #[serde(other)]
    Other,
}

#[derive(Deserialize)]
#[serde(field_identifier, rename_all = "snake_case")]
enum MetadataField {
    V,
    Addr,
    Port,
    Ports,
    Weight,
    Health,
    #[serde(rename = "Health")]
    CapitalizedHealth,
    Version,
    Zone,
    Attrs,
    Tags,
    Incarnation,
    Ttl,
    Node,
    Checks,
    Reason,
    SinceMs,
    #[serde(other)]
    Other,
}

impl<'de> Deserialize<'de> for Stored {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

impl<'de> Visitor<'de> for Stored {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(field) = map.next_key()? {
            match field {
                StoredField::Addr => self.address = map.next_value()?,
                StoredField::Metadata => self.metadata = map.next_value()?,
                StoredField::Other => _ = map.next_value::<IgnoredAny>()?,
            }
        }
        Ok(self)
    }
}

impl<'de> Deserialize<'de> for Metadata {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self::default())
    }
}

/// Any JSON but an object has no fields.
impl<'de> Visitor<'de> for Metadata {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any JSON")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(field) = map.next_key()? {
            let slot = match field {
                MetadataField::V => &mut self.v,
                MetadataField::Addr => &mut self.addr,
                MetadataField::Port => &mut self.port,
                MetadataField::Ports => &mut self.ports,
                MetadataField::Weight => self.weight.insert(Value::Null),
                MetadataField::Health => self.health.insert(Value::Null),
                MetadataField::CapitalizedHealth => self.capitalized_health.insert(Value::Null),
                MetadataField::Version => &mut self.version,
                MetadataField::Zone => &mut self.zone,
                MetadataField::Attrs => &mut self.attrs,
                MetadataField::Tags => &mut self.tags,
                MetadataField::Incarnation => &mut self.incarnation,
                MetadataField::Ttl => &mut self.ttl,
                MetadataField::Node => &mut self.node,
                MetadataField::Checks => &mut self.checks,
                MetadataField::Reason => &mut self.reason,
                MetadataField::SinceMs => &mut self.since_ms,
                MetadataField::Other => {
                    map.next_value::<IgnoredAny>()?;
                    continue;
                }
            };
            // JSON permits half a surrogate pair, and numbers beyond a float. Such a field counts as its text.
            let json = map.next_value::<&RawValue>()?.get();
            *slot = serde_json::from_str(json).unwrap_or_else(|_| Value::from(json));
        }
        Ok(self)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self, E> {
        Ok(Self { nested: Some(text.to_owned()), ..self })
    }

    fn visit_seq<A: SeqAccess<'de>>(self, elements: A) -> Result<Self, A::Error> {
        IgnoredAny.visit_seq(elements).map(|_| self)
    }

    fn visit_unit<E: Error>(self) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_i64<E: Error>(self, _: i64) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_u64<E: Error>(self, _: u64) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_f64<E: Error>(self, _: f64) -> Result<Self, E> {
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::super::instance::Instance;
    use super::*;

    const NAMES: &[&str] =
        &["addr", "port", "weight", "health", "Health", r"h\u0065alth", "tags", "attrs", "zone", "other"];
    const VALUES: &[&str] =
        &["null", "true", "-1", "7", "1.5", r#""h""#, r#""up""#, r#""{\"health\":1}""#, "[1]", r#"{"a":[]}"#];

    fn object(names: &'static [&str], value: impl Strategy<Value = String>) -> impl Strategy<Value = String> {
        let field = (select(names), value).prop_map(|(name, value)| format!(r#""{name}":{value}"#));
        prop::collection::vec(field, 0..8).prop_map(|fields| format!("{{{}}}", fields.join(",")))
    }

    fn record() -> impl Strategy<Value = String> {
        let value = || select(VALUES).prop_map(str::to_owned);
        object(&["Addr", "Metadata", "Op"], prop_oneof![value(), object(NAMES, value())])
    }

    #[test]
    fn r_7_a_field_that_cannot_be_represented_changes_no_other_field() {
        for damage in [r#"{"note":"\ud83d"}"#, r#""\ud83d""#, "1E400"] {
            let record =
                format!(r#"{{"Addr":"h:1","Metadata":{{"attrs":{damage},"other":{damage},"weight":7}}}}"#);
            assert_eq!(Instance::decode("n", "s", "i", record.as_bytes()).unwrap().weight, 7, "{record}");
        }
    }

    proptest! {
        #[test]
        fn r_7_a_record_reads_the_same_after_another_program_has_parsed_and_saved_it(record in record()) {
            let saved: Value = serde_json::from_str(&record)?;
            let decode = |text: &str| Instance::decode("n", "s", "i", text.as_bytes());
            prop_assert_eq!(decode(&record), decode(&saved.to_string()));
            if saved["Addr"] == "h" {
                prop_assert!(decode(&record).is_some());
            }
        }
    }
}
