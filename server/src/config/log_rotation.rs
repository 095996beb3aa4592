//! Parses the log rotation settings in `--log-rotation-config-json`.

use std::time::Duration;

use serde_json::Value;

const MIB: u64 = 1 << 20;
const DAY: Duration = Duration::from_secs(24 * 3600);
/// Size if `maxsize` is 0, as in etcd.
const MAX_MIB_DEFAULT: u64 = 100;

/// Rotation of the log file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogRotation {
    /// `maxsize`, in bytes: the file is replaced before it grows beyond this size.
    pub max_bytes: u64,
    /// `maxage`: old files are removed after this time. `None` keeps them.
    pub max_age: Option<Duration>,
    /// `maxbackups`: number of old files to keep. `None` for any number.
    pub max_backups: Option<usize>,
    /// `localtime`: whether the names of old files contain local time instead of UTC.
    pub local_time: bool,
    /// `compress`: whether old files are compressed with gzip.
    pub compress: bool,
}

impl Default for LogRotation {
    fn default() -> Self {
        Self {
            max_bytes: MAX_MIB_DEFAULT * MIB,
            max_age: None,
            max_backups: None,
            local_time: false,
            compress: false,
        }
    }
}

impl LogRotation {
    /// Parses the JSON object, such as `{"maxsize": 100, "maxage": 0}`. Keys that are missing have their defaults.
    ///
    /// # Errors
    /// Returns a message that names the invalid key and its allowed values.
    pub fn parse(text: &str) -> Result<Self, String> {
        let value: Value = serde_json::from_str(text).map_err(|error| format!("expected JSON: {error}"))?;
        let object = value.as_object().ok_or("expected a JSON object")?;

        let mut rotation = Self::default();
        for (key, value) in object {
            let number = || {
                value
                    .as_u64()
                    .ok_or_else(|| format!("{key} must be a whole number of at least 0; value={value}"))
            };
            let switch =
                || value.as_bool().ok_or_else(|| format!("{key} must be true or false; value={value}"));

            match key.as_str() {
                "maxsize" => {
                    let mib = match number()? {
                        0 => MAX_MIB_DEFAULT,
                        mib => mib,
                    };
                    rotation.max_bytes = mib.saturating_mul(MIB);
                }
                "maxage" => {
                    let days = u32::try_from(number()?).unwrap_or(u32::MAX);
                    rotation.max_age = (days > 0).then(|| DAY.saturating_mul(days));
                }
                "maxbackups" => {
                    let count = usize::try_from(number()?).unwrap_or(usize::MAX);
                    rotation.max_backups = (count > 0).then_some(count);
                }
                "localtime" => rotation.local_time = switch()?,
                "compress" => rotation.compress = switch()?,
                _ => {
                    return Err(format!(
                        "unknown key {key:?}: expected maxsize, maxage, maxbackups, localtime or compress"
                    ));
                }
            }
        }
        Ok(rotation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_matches_etcd() {
        let text = r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#;
        assert_eq!(LogRotation::parse(text), Ok(LogRotation::default()));
        assert_eq!(LogRotation::parse("{}"), Ok(LogRotation::default()));
        assert_eq!(LogRotation::parse(r#"{"maxsize": 0}"#), Ok(LogRotation::default()));
    }

    #[test]
    fn sizes_are_in_mebibytes_and_ages_in_days() {
        let rotation =
            LogRotation::parse(r#"{"maxsize": 5, "maxage": 2, "maxbackups": 3, "compress": true}"#);
        let rotation = rotation.expect("is valid");
        assert_eq!((rotation.max_bytes, rotation.max_age), (5 << 20, Some(Duration::from_secs(172_800))));
        assert_eq!((rotation.max_backups, rotation.compress), (Some(3), true));
    }

    #[test]
    fn a_wrong_type_or_an_unknown_key_is_refused_by_name() {
        for (text, words) in [
            ("x", "expected JSON"),
            ("[]", "expected a JSON object"),
            (r#"{"maxsize": "x"}"#, "maxsize must be a whole number"),
            (r#"{"maxage": -1}"#, "maxage must be a whole number"),
            (r#"{"compress": 1}"#, "compress must be true or false"),
            (r#"{"filename": "/x"}"#, "unknown key \"filename\""),
        ] {
            let refusal = LogRotation::parse(text).expect_err(text);
            assert!(refusal.starts_with(words), "{refusal}");
        }
    }
}
