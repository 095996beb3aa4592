//! Parses the `grpc-timeout` header, which says how long the client will wait (gRPC over HTTP/2, "Requests").
//!
//! When the timeout expires, the call is cancelled along with anything that it is waiting for. A lock request, for
//! example, leaves the lock's queue. For a streaming call, the server applies the timeout only to opening the stream,
//! and relies on the client to end it.

use std::time::Duration;

use http::{HeaderMap, HeaderName};
use tonic::Status;

/// Name of the header.
pub const GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");

/// Returns the timeout of a call; `None` if the client set none.
///
/// # Errors
/// Fails unless the header consists of one to eight digits followed by a unit.
pub fn time_left(headers: &HeaderMap) -> Result<Option<Duration>, Status> {
    let Some(value) = headers.get(GRPC_TIMEOUT) else { return Ok(None) };
    let parsed = value.to_str().ok().and_then(parse);
    parsed.map(Some).ok_or_else(|| Status::internal(format!("malformed grpc-timeout: {value:?}")))
}

fn parse(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if !(1..=8).contains(&digits.len()) || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let amount: u64 = digits.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(amount * 3600),
        "M" => Duration::from_secs(amount * 60),
        "S" => Duration::from_secs(amount),
        "m" => Duration::from_millis(amount),
        "u" => Duration::from_micros(amount),
        "n" => Duration::from_nanos(amount),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_is_digits_and_a_unit() {
        assert_eq!(parse("500m"), Some(Duration::from_millis(500)));
        assert_eq!(parse("99999999H"), Some(Duration::from_secs(99_999_999 * 3600)));
        assert_eq!(parse("0n"), Some(Duration::ZERO));
        for bad in ["", "S", "-1S", "1", "123456789S", "1s", "1.5S", "x5S", "5\u{b5}"] {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }
}
