//! Converts the HTTP headers of a gateway request to gRPC metadata and a timeout.

use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue, header};
use tonic::Status;

use crate::wire::{GRPC_TIMEOUT, split_timeout};

/// HTTP headers with this prefix become gRPC metadata, with the prefix removed.
const PREFIX: &str = "grpc-metadata-";
/// Metadata keys reserved by gRPC, which clients are not allowed to set.
const RESERVED: [&str; 8] = [
    "content-type",
    "grpc-encoding",
    "grpc-message",
    "grpc-message-type",
    "grpc-status",
    "grpc-timeout",
    "te",
    "user-agent",
];
/// The units of a gRPC timeout up to minutes, the finest first, with their lengths in nanoseconds.
const TIMEOUT_UNITS: [(&str, u128); 5] =
    [("n", 1), ("u", 1_000), ("m", 1_000_000), ("S", 1_000_000_000), ("M", 60_000_000_000)];
/// gRPC allows up to eight digits in a timeout.
const TIMEOUT_AMOUNT_MAX: u128 = 99_999_999;

/// Returns the metadata that the client sends with a call.
pub fn metadata(headers: &HeaderMap) -> HeaderMap {
    let mut metadata = HeaderMap::new();
    for (name, value) in headers {
        if name == header::AUTHORIZATION {
            metadata.append(name, value.clone());
        }

        let Some(key) = name.as_str().strip_prefix(PREFIX) else { continue };
        // Drop `grpcgateway-*` too. etcd marks gateway calls with those keys, but this server needs no mark.
        if RESERVED.contains(&key) || key.starts_with("grpcgateway-") {
            continue;
        }
        // As in etcd, drop values that are not printable ASCII, because gRPC does not allow them.
        if value.to_str().is_ok()
            && let Ok(key) = HeaderName::from_bytes(key.as_bytes())
        {
            metadata.append(key, value.clone());
        }
    }
    metadata
}

/// Returns the time that the client will wait; `None` if it set no limit.
///
/// # Errors
/// `INVALID_ARGUMENT` if the header `Grpc-Timeout` is not a number and a unit.
pub fn timeout(headers: &HeaderMap) -> Result<Option<Duration>, Status> {
    let Some(value) = headers.get(GRPC_TIMEOUT).filter(|value| !value.is_empty()) else { return Ok(None) };
    let text = String::from_utf8_lossy(value.as_bytes());
    let invalid = || Status::invalid_argument(format!("invalid grpc-timeout: {text}"));
    let (amount, unit) = split_timeout(&text).ok_or_else(invalid)?;
    let amount = amount.parse::<i64>().map_err(|_| invalid())?;

    // Zero means no limit. A negative timeout has already expired.
    let nanos = amount.saturating_mul(unit.as_nanos() as i64);
    if nanos == 0 {
        return Ok(None);
    }
    Ok(Some(Duration::from_nanos(u64::try_from(nanos).unwrap_or(0))))
}

/// Sets the timeout of a gRPC call. A long timeout is rounded up to a coarser unit.
///
/// A timeout too large for any unit is longer than the member will run, so none is set.
pub fn set_timeout(metadata: &mut HeaderMap, timeout: Duration) {
    for (unit, unit_nanos) in TIMEOUT_UNITS {
        let amount = timeout.as_nanos().div_ceil(unit_nanos);
        if amount <= TIMEOUT_AMOUNT_MAX {
            let text = format!("{amount}{unit}");
            metadata.insert(GRPC_TIMEOUT, HeaderValue::from_str(&text).expect("digits and a letter"));
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let pairs = pairs.iter();
        pairs.map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value))).collect()
    }

    #[test]
    fn only_the_token_and_prefixed_headers_become_metadata() {
        let sent = headers(&[
            ("authorization", "Bearer a.1"),
            ("grpc-metadata-hasleader", "true"),
            ("grpc-metadata-token", "b.2"),
            ("grpc-metadata-grpc-timeout", "1n"),
            ("grpc-metadata-grpcgateway-accept", "x"),
            ("grpc-metadata-", "empty"),
            ("token", "not passed on"),
            ("accept", "*/*"),
        ]);
        let wanted = headers(&[("authorization", "Bearer a.1"), ("hasleader", "true"), ("token", "b.2")]);
        assert_eq!(metadata(&sent), wanted);
    }

    #[test]
    fn a_timeout_is_forwarded_in_grpc_format() {
        let passed_on = |text| -> Result<Option<String>, String> {
            let timeout =
                timeout(&headers(&[("grpc-timeout", text)])).map_err(|status| status.to_string())?;
            let mut metadata = HeaderMap::new();
            set_timeout(&mut metadata, timeout.unwrap_or(Duration::MAX));
            Ok(metadata.get(GRPC_TIMEOUT).map(|value| value.to_str().unwrap().to_owned()))
        };
        for (sent, wanted) in
            [("500m", Some("500000u")), ("1000000000S", Some("16666667M")), ("-1S", Some("0n")), ("0S", None)]
        {
            assert_eq!(passed_on(sent), Ok(wanted.map(str::to_owned)), "{sent}");
        }
        for invalid in ["S", "xyz", "1", "1.5S", "5s"] {
            let error = passed_on(invalid).unwrap_err();
            assert!(error.contains(&format!("invalid grpc-timeout: {invalid}")), "{error}");
        }
    }
}
