//! Parsers for the values of flags that several commands have.

use std::time::Duration;

use folkmoot_server::config::parse_bool;

use crate::units::parse_duration;

/// Parses a duration greater than zero.
pub fn duration(text: &str) -> Result<Duration, String> {
    match parse_duration(text) {
        Some(duration) if !duration.is_zero() => Ok(duration),
        _ => Err("expected a duration above zero, such as 500ms, 10s or 1h30m".into()),
    }
}

/// Parses a duration. A negative one counts as zero, as in etcdctl.
pub fn duration_or_zero(text: &str) -> Result<Duration, String> {
    let duration = match text.strip_prefix('-') {
        Some(amount) => parse_duration(amount).map(|_| Duration::ZERO),
        None => parse_duration(text),
    };
    duration.ok_or_else(|| "expected a duration, such as 500ms, 10s or 1h30m".into())
}

/// Parses a boolean in the forms that etcdctl accepts.
pub fn boolean(text: &str) -> Result<bool, String> {
    parse_bool(text).ok_or_else(|| "expected true or false".into())
}

/// Parses a lease id, which is printed in hexadecimal.
pub fn lease_id(text: &str) -> Result<i64, String> {
    i64::from_str_radix(text, 16)
        .map_err(|_| "expected a lease ID in hexadecimal, as printed by lease grant".into())
}

/// Parses a member id, which is printed in hexadecimal.
pub fn member_id(text: &str) -> Result<u64, String> {
    u64::from_str_radix(text, 16)
        .map_err(|_| "expected a member ID in hexadecimal, as printed by member list".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_and_member_ids_are_hexadecimal() {
        assert_eq!(lease_id("390da2025f938412"), Ok(0x390d_a202_5f93_8412));
        assert_eq!(lease_id("-1"), Ok(-1));
        assert_eq!(member_id("bdae9bbc11dd390d"), Ok(0xbdae_9bbc_11dd_390d));
        lease_id("lease").expect_err("not a number");
        member_id("-1").expect_err("not a member ID");
    }
}
