//! Parses the values of settings. An error message states what is allowed; the caller adds the setting's name and
//! value.

use std::path::PathBuf;
use std::time::Duration;

use folkmoot_server::config::{Config, Gate, LogFormat, LogLevel, ServiceUrl, parse_bool};

use super::Outcome;
use crate::units::{Unit, parse_duration};

pub fn text_into(target: &mut String, text: &str) -> Outcome {
    text.clone_into(target);
    Ok(())
}

/// Sets a path; an empty string clears it.
pub fn path_into(target: &mut Option<PathBuf>, text: &str) -> Outcome {
    *target = (!text.is_empty()).then(|| text.into());
    Ok(())
}

pub fn number_into<T: TryFrom<i128>>(target: &mut T, text: &str) -> Outcome {
    let number = whole_number(text).ok_or("expected a whole number")?;
    *target = number.try_into().map_err(|_| match number {
        ..0 => "expected a number of at least 0",
        _ => "number is too large",
    })?;
    Ok(())
}

/// Replaces a value such as `8GiB` by the plain number that a setting with this placeholder takes.
pub fn without_unit(placeholder: &str, text: &str) -> Result<String, String> {
    match Unit::of(placeholder) {
        Some(unit) if whole_number(text).is_none() => Ok(unit.count(text)?.to_string()),
        _ => Ok(text.to_owned()),
    }
}

/// Parses a number in the forms of Go and of YAML: `10485760`, `10_485_760`, `0xa00000`, or `1.048576e+07` as Helm
/// writes it.
fn whole_number(text: &str) -> Option<i128> {
    /// Floating-point numbers below this represent every whole number exactly.
    const EXACT_MAX: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;

    let text = text.replace('_', "");
    if let Some(digits) = text.strip_prefix("0x") {
        return u64::from_str_radix(digits, 16).ok().map(i128::from);
    }
    if let Ok(number) = text.parse() {
        return Some(number);
    }

    let number: f64 = text.parse().ok()?;
    let is_exact = number.fract() == 0.0 && number.abs() < EXACT_MAX;
    is_exact.then_some(number as i128)
}

/// Sets a limit; 0 stands for no limit.
pub fn limit_into(target: &mut u32, text: &str) -> Outcome {
    number_into(target, text)?;
    if *target == 0 {
        *target = u32::MAX;
    }
    Ok(())
}

pub fn duration_into(target: &mut Duration, text: &str) -> Outcome {
    *target = parse_duration(text).ok_or("expected a duration such as 500ms, 10s or 1h30m")?;
    Ok(())
}

pub fn time_above_zero_into(target: &mut Duration, text: &str) -> Outcome {
    duration_into(target, text)?;
    if target.is_zero() { Err("must be >0".into()) } else { Ok(()) }
}

/// Sets a duration given as a number of seconds; 0 keeps the default.
pub fn seconds_into(target: &mut Duration, text: &str) -> Outcome {
    let mut seconds = 0u32;
    number_into(&mut seconds, text)?;
    if seconds > 0 {
        *target = Duration::from_secs(seconds.into());
    }
    Ok(())
}

pub fn switch_into(target: &mut bool, text: &str) -> Outcome {
    *target = parse_bool(text).ok_or("expected true or false")?;
    Ok(())
}

/// Splits a comma-separated list. Duplicates are dropped, as in etcd.
pub fn list_into(target: &mut Vec<String>, text: &str) -> Outcome {
    target.clear();
    for item in text.split(',').map(str::trim).filter(|item| !item.is_empty()) {
        if !target.iter().any(|known| known == item) {
            target.push(item.to_owned());
        }
    }
    Ok(())
}

/// Splits a comma-separated list of URLs. The server checks whether it can use them.
pub fn urls_into(target: &mut Vec<String>, text: &str) -> Outcome {
    list_into(target, text)?;
    target.iter().try_for_each(|url| ServiceUrl::parse(url).map(drop).map_err(|error| error.to_string()))
}

/// Splits a comma-separated list of host names and IP addresses. A name may begin with `*.`.
pub fn hosts_into(target: &mut Vec<String>, text: &str) -> Outcome {
    list_into(target, text)?;
    let is_host = |host: &String| super::cluster_file::parse_host(host.trim_start_matches("*.")).is_some();
    if target.iter().all(is_host) {
        Ok(())
    } else {
        Err("expected host names or IP addresses, without ports".into())
    }
}

/// Sets the validity of a certificate.
pub fn lifetime_into(target: &mut Duration, text: &str) -> Outcome {
    // A certificate has its times in whole seconds, and Apple's systems refuse a longer validity.
    const ALLOWED: std::ops::RangeInclusive<Duration> =
        Duration::from_secs(3)..=Duration::from_secs(800 * 86_400);
    duration_into(target, text)?;
    if ALLOWED.contains(target) { Ok(()) } else { Err("expected 3s to 800d".into()) }
}

/// Accepts only these values.
pub fn only(allowed: &[&str], text: &str) -> Outcome {
    if allowed.contains(&text) {
        return Ok(());
    }
    let allowed: Vec<_> = allowed.iter().filter(|value| !value.is_empty()).copied().collect();
    Err(format!("expected {}", allowed.join(" or ")))
}

/// Accepts only an empty value, for a feature that was removed.
pub fn none(text: &str, reason: &str) -> Outcome {
    if text.is_empty() { Ok(()) } else { Err(reason.into()) }
}

pub fn log_level(target: &mut LogLevel, text: &str) -> Outcome {
    *target = match text.to_ascii_lowercase().as_str() {
        "debug" => LogLevel::Debug,
        "info" | "" => LogLevel::Info,
        "warn" | "warning" => LogLevel::Warn,
        "error" | "panic" | "fatal" | "dpanic" => LogLevel::Error,
        _ => return Err("expected debug, info, warn or error".into()),
    };
    Ok(())
}

/// Applies `--debug`: true selects the debug log level, false leaves the level unchanged.
pub fn debug_level(target: &mut LogLevel, text: &str) -> Outcome {
    let mut is_on = false;
    switch_into(&mut is_on, text)?;
    if is_on {
        *target = LogLevel::Debug;
    }
    Ok(())
}

pub fn log_format(target: &mut LogFormat, text: &str) -> Outcome {
    *target = match text {
        "json" | "" => LogFormat::Json,
        "console" => LogFormat::Console,
        _ => return Err("expected json or console".into()),
    };
    Ok(())
}

/// Sets a feature gate from the standalone flag that controlled it before etcd 3.6.
pub fn former_gate(config: &mut Config, flag: &'static str, gate: Gate, text: &str) -> Outcome {
    let mut is_on = false;
    switch_into(&mut is_on, text)?;
    config.feature_gates.set_by_former_flag(flag, gate, is_on);
    Ok(())
}

/// Sets the trusted authorities from the setting that named them up to etcd 3.3.
pub fn former_ca_file(trusted: &mut Option<PathBuf>, text: &str) -> Outcome {
    if text.is_empty() {
        return Ok(());
    }
    let trusted = trusted.get_or_insert_with(|| text.into());
    if trusted.as_os_str() != text {
        return Err("the trusted CA file is another one: put all authorities into that file".into());
    }
    Ok(())
}

// The `any_*` functions are for settings that have no effect. They still validate the value, because etcd would reject
// an invalid one.

pub fn any_text(_: &mut Config, _: &str) -> Outcome {
    Ok(())
}

pub fn any_number(_: &mut Config, text: &str) -> Outcome {
    number_into(&mut 0i64, text)
}

pub fn any_duration(_: &mut Config, text: &str) -> Outcome {
    let mut ignored = Duration::ZERO;
    duration_into(&mut ignored, text)
}

pub fn any_switch(_: &mut Config, text: &str) -> Outcome {
    switch_into(&mut false, text)
}
