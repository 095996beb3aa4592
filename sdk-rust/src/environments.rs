//! An environment is a named key prefix, which separates everything that a client does (C-22). Performs no I/O.
//!
//! No environment's prefix begins with another's.

use crate::error::{Error, Result};

/// The keys of an environment begin with this, its name and a slash.
pub const PREFIX: &str = ".folkmoot/environments/";
/// The limit of a DNS label, so that a name also fits into a host name or a label of Kubernetes.
const NAME_BYTES_MAX: usize = 63;

/// Fails unless `name` can name an environment.
pub fn check_name(name: &str) -> Result<()> {
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let is_valid = name.len() <= NAME_BYTES_MAX
        && name.bytes().next().is_some_and(is_plain)
        && name.bytes().all(|byte| is_plain(byte) || matches!(byte, b'-' | b'_' | b'.'));
    if is_valid {
        return Ok(());
    }

    let shown: String = name.chars().take(2 * NAME_BYTES_MAX).collect();
    Err(Error::invalid(format!(
        "invalid environment, use up to {NAME_BYTES_MAX} lowercase letters, digits, '-', '_' and '.', and begin with a \
         letter or digit environment={shown:?}"
    )))
}

/// Returns the key prefix of an environment. The empty name stands for none, and has no prefix.
pub fn prefix_of(name: &str) -> Result<String> {
    if name.is_empty() {
        return Ok(String::new());
    }
    check_name(name)?;
    Ok(format!("{PREFIX}{name}/"))
}

/// Returns the environment that a key of the store lies in, and the key within it.
pub fn split(key: &[u8]) -> Option<(&str, &[u8])> {
    let rest = key.strip_prefix(PREFIX.as_bytes())?;
    let slash = rest.iter().position(|byte| *byte == b'/')?;
    let name = str::from_utf8(&rest[..slash]).ok().filter(|name| check_name(name).is_ok())?;
    Some((name, &rest[slash + 1..]))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn c_22_a_key_lies_in_exactly_its_own_environment(
            own in "[a-c./-]{0,3}",
            other in "[a-c./-]{1,3}",
            key in "[a-c./-]{0,4}",
        ) {
            let (Ok(own_prefix), Ok(other_prefix)) = (prefix_of(&own), prefix_of(&other)) else { return Ok(()) };
            let stored = format!("{own_prefix}{key}");

            prop_assert_eq!(stored.starts_with(&other_prefix), own == other);
            prop_assert_eq!(split(stored.as_bytes()), (!own.is_empty()).then_some((&*own, key.as_bytes())));
        }
    }

    #[test]
    fn c_22_an_invalid_name_is_refused_with_the_rule() {
        for name in ["Prod", "a/b", "..", "-a", "prod ", "pröd", "$ENV", &"a".repeat(NAME_BYTES_MAX + 1)] {
            assert!(prefix_of(name).unwrap_err().message().contains("lowercase letters"), "{name}");
        }
        assert_eq!(prefix_of("pr-12.eu_1").unwrap(), ".folkmoot/environments/pr-12.eu_1/");
    }
}
