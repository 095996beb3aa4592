//! Reads etcd's configuration file, in YAML or JSON.

use std::fmt;

use serde::de::{self, Deserialize as _, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

use super::{DURATION, EXPERIMENTAL, SETTINGS, Setting, SettingValue};

/// A key that etcd reads for both listeners, but uses only for peers.
const IGNORED_KEY: &str = "client-transport-security.skip-client-san-verification";
/// Other spellings of keys, from the sample file of etcd 3.3 and from etcd 3.5.
const ALIASES: [(&str, &str); 3] = [
    (
        "experimental-peer-skip-client-san-verification",
        "peer-transport-security.skip-client-san-verification",
    ),
    ("peer-transport-security.peer-client-cert-auth", "peer-transport-security.client-cert-auth"),
    ("experimental-snapshot-catch-up-entries", "snapshot-catchup-entries"),
];

/// Returns the values in a file. Keys without a value are left out, even unknown ones.
///
/// # Errors
/// The text is neither YAML nor JSON, a key is unknown or repeated, or a value has the wrong type. The message names
/// the line, and the key of a wrong value.
pub fn read(text: &str) -> Result<Vec<SettingValue>, String> {
    let mut found = Vec::new();
    let mut wrong_value = None;
    let section = |deserializer: serde_saphyr::Deserializer<'_, '_>| {
        Section { path: "", found: &mut found, wrong_value: &mut wrong_value }.deserialize(deserializer)
    };

    // Templates often end with a separator, which would start a second document.
    let text = text.trim_end().strip_suffix("\n---").unwrap_or(text);
    serde_saphyr::with_deserializer_from_str(text, section).map_err(|error| {
        let reason = error.without_snippet().render_with_formatter(&serde_saphyr::UserMessageFormatter);
        format!(
            "invalid configuration file: {}{}",
            reason.replace('\n', " "),
            wrong_value.unwrap_or_default()
        )
    })?;
    Ok(found)
}

/// Settings with the keys of a configuration file, as a part of another file.
#[derive(Default)]
pub struct SettingValues(pub Vec<SettingValue>);

impl<'de> serde::Deserialize<'de> for SettingValues {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut found = Vec::new();
        Section { path: "", found: &mut found, wrong_value: &mut None }.deserialize(deserializer)?;
        Ok(Self(found))
    }
}

/// The root of the file, or a group of keys in it.
struct Section<'a> {
    path: &'a str,
    found: &'a mut Vec<SettingValue>,
    /// End of the error message, set at the innermost key whose value cannot be read.
    wrong_value: &'a mut Option<String>,
}

impl<'de> DeserializeSeed<'de> for Section<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Section<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("settings with their values")
    }

    /// Accepts an empty file or section.
    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        while let Some(key) = entries.next_key::<String>()? {
            let path = if self.path.is_empty() { key } else { format!("{}.{key}", self.path) };
            if let Some(setting) = find(&path) {
                let value = entries.next_value_seed(ValueOf(setting)).inspect_err(|_| {
                    *self.wrong_value = Some(format!("; key={path} expected={}", setting.value));
                })?;
                // An empty value counts as unset, as in etcd's sample file. But a template may have lost this one.
                let value = value.unwrap_or_default();
                // An empty audit log turns off the default of a cluster file.
                if !value.is_empty() || ["auth-file", "audit-log"].contains(&setting.flag) {
                    self.found.push(SettingValue { source: path, setting, value });
                }
            } else if path == IGNORED_KEY {
                entries.next_value::<de::IgnoredAny>()?;
            } else if SETTINGS.iter().any(|setting| is_below(setting.path(), &path)) {
                let section =
                    Section { path: &path, found: &mut *self.found, wrong_value: &mut *self.wrong_value };
                entries.next_value_seed(section).inspect_err(|_| {
                    self.wrong_value.get_or_insert_with(|| format!("; key={path}"));
                })?;
            } else {
                // An unknown key is accepted only without a value.
                let is_empty = match entries.next_value::<Option<String>>() {
                    Ok(value) => value.is_none_or(|text| text.is_empty()),
                    Err(_) => false,
                };
                if !is_empty {
                    // `unknown_field` is the only kind of error that reports the line number of the key.
                    return Err(de::Error::unknown_field(
                        &path,
                        &["the keys in docs/reference/server-settings.md"],
                    ));
                }
            }
        }
        Ok(())
    }
}

/// Returns the setting at `path`. Also accepts the `experimental-` prefix used before etcd 3.6.
fn find(path: &str) -> Option<&'static Setting> {
    let path = ALIASES.iter().find(|(alias, _)| *alias == path).map_or(path, |(_, key)| key);
    let by_path = |path: &str| SETTINGS.iter().find(|setting| setting.path() == path);
    by_path(path).or_else(|| by_path(path.strip_prefix(EXPERIMENTAL)?))
}

/// Returns whether a dotted path lies within `section`.
fn is_below(path: &str, section: &str) -> bool {
    path.strip_prefix(section).is_some_and(|rest| rest.starts_with('.'))
}

/// The value of a setting, converted to the string that would be passed on the command line.
struct ValueOf(&'static Setting);

impl<'de> DeserializeSeed<'de> for ValueOf {
    type Value = Option<String>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Option<String>, D::Error> {
        if self.0.is_list() {
            return deserializer.deserialize_any(List);
        }
        let Some(text) = Option::<String>::deserialize(deserializer)? else {
            return Ok(None);
        };

        // In the file, a duration without a unit is in nanoseconds, as in etcd.
        if self.0.value == DURATION && text.parse::<u64>().is_ok() {
            return Ok(Some(format!("{text}ns")));
        }
        if self.0.is_switch()
            && let Some(is_on) = yaml_1_1_boolean(&text)
        {
            return Ok(Some(is_on.to_string()));
        }
        Ok(Some(text))
    }
}

/// Parses the words that are booleans only in YAML 1.1, which etcd reads.
fn yaml_1_1_boolean(text: &str) -> Option<bool> {
    match text {
        "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" => Some(true),
        "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF" => Some(false),
        _ => None,
    }
}
/// A list, written either as a sequence or as one comma-separated string.
struct List;

impl<'de> Visitor<'de> for List {
    type Value = Option<String>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a text or a list of texts")
    }

    fn visit_unit<E>(self) -> Result<Option<String>, E> {
        Ok(None)
    }

    fn visit_str<E>(self, text: &str) -> Result<Option<String>, E> {
        Ok(Some(text.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Option<String>, A::Error> {
        let mut texts = Vec::new();
        while let Some(text) = items.next_element::<String>()? {
            texts.push(text);
        }
        Ok(Some(texts.join(",")))
    }
}
