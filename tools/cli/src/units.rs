//! Units for values that a command or a setting takes as a plain number, such as `--ttl 1m` for 60.
//!
//! The placeholder of a value in the help selects its unit. So a new flag needs no parser of its own, and etcd's tools
//! keep accepting only numbers.

use std::time::Duration;

use crate::conventions::conventions;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const SIZES: [(&str, u64); 5] =
    [("KiB", 1 << 10), ("MiB", 1 << 20), ("GiB", 1 << 30), ("TiB", 1 << 40), ("B", 1)];

/// The meaning of a plain number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unit {
    Seconds,
    Milliseconds,
    Bytes,
    Percent,
}

impl Unit {
    /// Returns the unit of a value with this placeholder in the help.
    pub fn of(placeholder: &str) -> Option<Self> {
        match placeholder {
            "TTL" | "SECONDS" => Some(Self::Seconds),
            "MS" => Some(Self::Milliseconds),
            "BYTES" => Some(Self::Bytes),
            "PERCENT" => Some(Self::Percent),
            _ => None,
        }
    }

    /// Converts a text with a unit, such as `1m` or `8GiB`, to a number of this unit.
    ///
    /// # Errors
    /// Returns the accepted forms. A fraction of this unit is never rounded.
    pub fn count(self, text: &str) -> Result<u128, String> {
        match self {
            Self::Seconds => count_steps(text, Duration::from_secs(1), "seconds", "10s"),
            Self::Milliseconds => count_steps(text, Duration::from_millis(1), "milliseconds", "100ms"),
            Self::Bytes => count_bytes(text).ok_or_else(|| {
                "expected a whole number of bytes, KiB, MiB, GiB or TiB, such as 512MiB".into()
            }),
            Self::Percent => text
                .strip_suffix('%')
                .and_then(|number| number.parse().ok())
                .ok_or_else(|| "expected a whole percentage, such as 10 or 10%".into()),
        }
    }
}

/// Parses a duration in etcd's syntax. Under the name `folkmoot`, it may begin with whole days, as in `1d12h`.
pub fn parse_duration(text: &str) -> Option<Duration> {
    let Some((days, rest)) = text.split_once('d').filter(|_| conventions().accepts_guesses) else {
        return folkmoot_text::parse_duration(text);
    };

    // The small type keeps a deadline from overflowing.
    let days: u16 = days.parse().ok()?;
    let rest = if rest.is_empty() { Duration::ZERO } else { folkmoot_text::parse_duration(rest)? };
    Some(DAY * u32::from(days) + rest)
}

/// Returns the number of times that `step` fits into the duration in `text`.
fn count_steps(text: &str, step: Duration, step_name: &str, example: &str) -> Result<u128, String> {
    let Some(duration) = parse_duration(text) else {
        return Err(format!(
            "expected a whole number of {step_name}, or a duration such as {example} or 1h30m"
        ));
    };

    let steps = duration.as_nanos() / step.as_nanos();
    if !duration.as_nanos().is_multiple_of(step.as_nanos()) {
        return Err(format!("must be a whole number of {step_name}: use {} to round it up", steps + 1));
    }
    Ok(steps)
}

fn count_bytes(text: &str) -> Option<u128> {
    let (number, factor) =
        SIZES.iter().find_map(|(name, factor)| Some((text.strip_suffix(name)?, *factor)))?;
    let number: u64 = number.trim_end().parse().ok()?;
    Some(u128::from(number) * u128::from(factor))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_with_a_unit_becomes_a_number() {
        for (unit, text, number) in [
            (Unit::Seconds, "1m30s", 90),
            (Unit::Seconds, "2d1s", 172_801),
            (Unit::Seconds, "2000ms", 2),
            (Unit::Seconds, "0.1m", 6),
            (Unit::Milliseconds, "1.5s", 1500),
            (Unit::Bytes, "8GiB", 8 << 30),
            (Unit::Bytes, "64 KiB", 64 << 10),
            (Unit::Bytes, "7B", 7),
            (Unit::Percent, "10%", 10),
        ] {
            assert_eq!(unit.count(text), Ok(number), "{text}");
        }
    }

    #[test]
    fn fractions_and_other_units_are_refused_with_advice() {
        for (unit, text, advice) in [
            (Unit::Seconds, "1500ms", "use 2 to round"),
            (Unit::Seconds, "1ns", "use 1 to round"),
            (Unit::Seconds, "1.5", "such as 10s"),
            (Unit::Seconds, "-1m", "such as 10s"),
            (Unit::Milliseconds, "500us", "use 1 to round"),
            (Unit::Bytes, "8GB", "GiB"),
            (Unit::Bytes, "1.5GiB", "whole number"),
            (Unit::Percent, "0.5%", "whole percentage"),
        ] {
            let error = unit.count(text).expect_err(text);
            assert!(error.contains(advice), "{text}: {error}");
        }
    }
}
