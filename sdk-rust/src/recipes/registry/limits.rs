//! The limits of a record. A registration beyond them fails, and a reader skips such a record.

use serde::de::DeserializeOwned;
use serde_json::Value;

use super::instance::Instance;
use crate::error::{Error, Result};
use crate::kv::KeyValue;

const RECORD_BYTES_MAX: usize = 64 << 10;
/// A writer leaves room for a longer health with its reason, and for the first worker.
const WRITTEN_BYTES_MAX: usize = 63 << 10;
const KEY_BYTES_MAX: usize = 1 << 10;
/// Length of a namespace, a service and an id.
const NAME_BYTES_MAX: usize = 255;
/// Number of tags, of attributes and of ports.
const LABELS_MAX: usize = 256;
const CHECKS_MAX: usize = 32;
pub(super) const WORKERS_MAX: usize = 256;
/// Number of services that a record lists as called.
pub(super) const CALLS_MAX: usize = 256;
/// Number of objects and lists in a record, and of their elements. The labels and checks need 38, and about 920.
const CONTAINERS_MAX: usize = 64;
const ELEMENTS_MAX: usize = 1024;
/// Memory of a decoded instance, and of each element of its lists and maps, without their texts.
const INSTANCE_BYTES: usize = 256;
const LABEL_BYTES: usize = 64;

/// Returns whether a stored record is small enough to be parsed.
pub(super) fn is_readable(kv: &KeyValue) -> bool {
    kv.key.len() <= KEY_BYTES_MAX && kv.value.len() <= RECORD_BYTES_MAX
}

/// Parses a stored record, unless it is too large: JSON can take a hundred times its size.
pub(super) fn parse(record: &[u8]) -> Option<Value> {
    parse_as(record)
}

/// Like [`parse`], for a type that reads only some fields.
pub(super) fn parse_as<T: DeserializeOwned>(record: &[u8]) -> Option<T> {
    if record.len() > RECORD_BYTES_MAX || has_too_many_parts(record) {
        return None;
    }
    serde_json::from_str(std::str::from_utf8(record).ok()?).ok()
}

/// Returns whether JSON has too many objects, lists or elements. Counting them is far faster than building them.
fn has_too_many_parts(json: &[u8]) -> bool {
    // A usual record is within the limits even if the brackets in its texts count, and each byte is an element.
    if json.len() <= ELEMENTS_MAX && memchr::memchr2_iter(b'{', b'[', json).count() <= CONTAINERS_MAX {
        return false;
    }

    let mut containers = 0;
    let mut commas = 0;
    let mut is_in_string = false;
    let mut bytes = json.iter();

    while let Some(byte) = bytes.next() {
        match byte {
            // Skips the escaped byte, which may be a quote.
            b'\\' => _ = bytes.next(),
            b'"' => is_in_string = !is_in_string,
            b'{' | b'[' if !is_in_string => containers += 1,
            b',' if !is_in_string => commas += 1,
            _ => {}
        }
    }
    // A container has one more element than commas.
    containers > CONTAINERS_MAX || containers + commas > ELEMENTS_MAX
}

/// Fails if `size` exceeds `limit`. `what` names the size in the error.
fn at_most(what: &str, size: usize, limit: usize) -> Result<()> {
    if size > limit {
        return Err(Error::invalid(format!("instance is too large, shorten it {what}={size} limit={limit}")));
    }
    Ok(())
}

/// Checks the limits on a decoded instance.
pub(super) fn check_decoded(instance: &Instance) -> Result<()> {
    at_most("tags", instance.tags.len(), LABELS_MAX)?;
    at_most("attrs", instance.attrs.len(), LABELS_MAX)?;
    at_most("ports", instance.ports.len(), LABELS_MAX)?;
    at_most("checks", instance.checks.len(), CHECKS_MAX)?;
    at_most("bytes", text_bytes(instance), RECORD_BYTES_MAX)
}

/// Checks that readers will accept the record of an instance.
pub(super) fn check_written(instance: &Instance) -> Result<()> {
    check_decoded(instance)?;
    at_most("namespace_bytes", instance.namespace.len(), NAME_BYTES_MAX)?;
    at_most("service_bytes", instance.service.len(), NAME_BYTES_MAX)?;
    at_most("id_bytes", instance.id.len(), NAME_BYTES_MAX)?;
    at_most("bytes", instance.encode().len(), WRITTEN_BYTES_MAX)
}

/// Checks that readers will still accept a record with this many workers.
pub(super) fn check_shared(workers: usize, record: &[u8]) -> Result<()> {
    if workers > WORKERS_MAX || record.len() > RECORD_BYTES_MAX || has_too_many_parts(record) {
        return Err(Error::invalid(format!(
            "instance has too many workers for its record, use fewer workers or labels workers={workers} \
             limit={WORKERS_MAX} bytes={}",
            record.len()
        )));
    }
    Ok(())
}

/// Returns the size of the fields that turn any JSON into a text. A number such as `1e15` grows by that.
fn text_bytes(instance: &Instance) -> usize {
    let single = [&instance.version, &instance.zone, &instance.incarnation, &instance.node];
    single.into_iter().chain(&instance.tags).chain(instance.attrs.values()).map(String::len).sum()
}

/// Returns how much more memory an instance takes than its record.
pub(super) fn extra_bytes(instance: &Instance, record: &[u8]) -> usize {
    let labels = instance.tags.len() + instance.attrs.len() + instance.ports.len() + instance.checks.len();
    INSTANCE_BYTES + labels * LABEL_BYTES + text_bytes(instance).saturating_sub(record.len())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::Health;
    use super::super::layout::read;
    use super::*;

    fn around(limit: usize) -> impl Strategy<Value = usize> {
        prop_oneof![3 => 1..3_usize, 1 => limit - 1..limit + 2]
    }

    proptest! {
        #[test]
        fn only_the_structure_of_a_record_counts_as_its_parts(
            text in r#"[\[{,"\\]{0,8}"#,
            lists in around(CONTAINERS_MAX),
            texts in around(ELEMENTS_MAX),
        ) {
            let of_lists = serde_json::to_vec(&vec![[&text]; lists])?;
            prop_assert_eq!(parse(&of_lists).is_some(), lists < CONTAINERS_MAX);
            let of_texts = serde_json::to_vec(&vec![&text; texts])?;
            prop_assert_eq!(parse(&of_texts).is_some(), texts <= ELEMENTS_MAX);
        }

        #[test]
        fn readers_accept_each_record_that_a_writer_accepts_and_none_beyond_the_limits(
            tags in around(LABELS_MAX),
            attrs in around(LABELS_MAX),
            ports in around(LABELS_MAX),
            id_bytes in prop_oneof![around(NAME_BYTES_MAX), around(KEY_BYTES_MAX)],
            zone_bytes in prop_oneof![0..9_usize, 60_000..70_000_usize],
        ) {
            let mut instance = Instance::new("s", "h:1").id("i".repeat(id_bytes)).zone("z".repeat(zone_bytes));
            instance.tags = vec![String::new(); tags];
            instance.attrs = (0..attrs).map(|name| (name.to_string(), String::new())).collect();
            instance.ports = (0..ports).map(|name| (name.to_string(), 1)).collect();
            let key = format!("services/n/s/{}", instance.id).into();
            let value = instance.clone().health(Health::Maintenance).encode().into();
            let kv = KeyValue { key, value, ..KeyValue::default() };

            let fits = tags.max(attrs).max(ports) <= 256 && kv.key.len() <= 1024 && kv.value.len() <= 65_536;
            prop_assert_eq!(read(&kv).is_some(), fits);
            prop_assert!(fits || instance.check().is_err());
        }
    }
}
