//! The keyword `format` of JSON Schema. A check refuses only what neither pydantic nor zod would accept (CF-15), so most
//! are wider than the RFCs.

use std::net::{Ipv4Addr, Ipv6Addr};

use serde_json::{Value, json};

type Check = fn(&str) -> bool;

/// These replace the library's checks.
pub(super) const CHECKS: [(&str, Check); 15] = [
    ("uri", has_scheme),
    ("iri", has_scheme),
    ("multi-host-uri", has_scheme),
    ("date", is_date),
    ("date-time", is_date),
    ("time", is_time),
    ("duration", is_duration),
    ("timedelta", is_timedelta),
    ("uuid", is_uuid),
    ("email", |text| text.contains('@')),
    ("idn-email", |text| text.contains('@')),
    ("hostname", |text| !text.is_empty() && !text.contains([' ', '/', ':'])),
    ("ipv6", is_ipv6),
    ("ipvanyaddress", |text| is_ipv6(text) || text.parse::<Ipv4Addr>().is_ok()),
    // Each language has its own syntax.
    ("regex", |_| true),
];

/// pydantic also reads these from a number of seconds.
const TIMES: [&str; 5] = ["date", "date-time", "time", "duration", "timedelta"];

/// Lets a subschema of a time or a duration take a number, unless it has a pattern for its text.
pub(super) fn allow_seconds(schema: &mut Value) {
    let is_time = TIMES.iter().any(|format| schema["format"] == *format);
    if is_time && schema["type"] == "string" && schema.get("pattern").is_none() {
        schema["type"] = json!(["string", "number"]);
    }
}

fn has_scheme(text: &str) -> bool {
    text.trim().split_once(':').is_some_and(|(scheme, _)| {
        scheme.starts_with(|first: char| first.is_ascii_alphabetic())
            && scheme.chars().all(|next| next.is_ascii_alphanumeric() || "+-.".contains(next))
    })
}

fn is_number(text: &str) -> bool {
    text.parse().is_ok_and(f64::is_finite)
}

/// Only the day is checked, because the time and its zone may be missing.
fn is_date(text: &str) -> bool {
    is_number(text)
        || text.get(.."2000-01-01".len()).is_some_and(|day| day.parse::<jiff::civil::Date>().is_ok())
}

fn is_time(text: &str) -> bool {
    is_number(text)
        || text.get(.."00:00".len()).is_some_and(|start| start.parse::<jiff::civil::Time>().is_ok())
}

/// Accepts ISO 8601, and all that begins with a number, as `30s` does for Go and Spring.
fn is_duration(text: &str) -> bool {
    text.trim_start_matches(['-', '+'])
        .starts_with(|first: char| first.is_ascii_digit() || "Pp.".contains(first))
}

/// Accepts what pydantic does: ISO 8601, `01:30:00` and `2 days`. The Python SDK gives this name to its durations.
fn is_timedelta(text: &str) -> bool {
    let unsigned = text.trim_start_matches(['-', '+']);
    let after_number = unsigned.trim_start_matches(|next: char| next.is_ascii_digit());
    let has_unit = after_number != unsigned && after_number.trim_start().starts_with([':', 'd', 'D']);
    is_number(text) || unsigned.starts_with('P') || has_unit
}

fn is_ipv6(text: &str) -> bool {
    text.split('%').next().is_some_and(|address| address.parse::<Ipv6Addr>().is_ok())
}

fn is_uuid(text: &str) -> bool {
    let digits = text.trim_start_matches("urn:uuid:").replace(['-', '{', '}'], "");
    digits.len() == 32 && digits.bytes().all(|digit| digit.is_ascii_hexdigit())
}
