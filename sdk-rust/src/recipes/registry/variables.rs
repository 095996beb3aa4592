//! The environment variables with which a deployment overrides the options of a service (C-23).

use std::net::Ipv6Addr;
use std::time::Duration;

use super::address::is_callable;
use crate::environment;
use crate::error::{Error, Result};

/// Longest drain. A larger number is probably in milliseconds.
const DRAIN_MAX: Duration = Duration::from_secs(3600);

/// What the environment says about this process as a service. Each value takes precedence over a lifecycle's option.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct LifecycleVariables {
    /// `FOLKMOOT_ADVERTISE_HOST`: the host that callers use. An IPv6 address has no brackets.
    pub host: Option<String>,
    /// `FOLKMOOT_ADVERTISE_PORT`: the port that callers use.
    pub port: Option<u16>,
    /// `FOLKMOOT_DRAIN_SECONDS`: how long a stopping instance keeps serving.
    pub drain: Option<Duration>,
    /// `FOLKMOOT_PASSIVE`: whether the process only reads configurations and calls services.
    pub passive: bool,
}

impl LifecycleVariables {
    /// Reads the variables. An empty one counts as unset.
    ///
    /// # Errors
    /// [`InvalidArgument`](crate::ErrorKind::InvalidArgument) with the name of a variable whose value is invalid.
    pub fn read() -> Result<Self> {
        Self::parse(environment::lossy_variable)
    }

    fn parse(variable: impl Fn(&str) -> Option<String>) -> Result<Self> {
        Ok(Self {
            host: variable("ADVERTISE_HOST").as_deref().map(host).transpose()?,
            port: variable("ADVERTISE_PORT").as_deref().map(port).transpose()?,
            drain: variable("DRAIN_SECONDS").as_deref().map(drain).transpose()?,
            passive: environment::passive(variable)?,
        })
    }
}

fn host(text: &str) -> Result<String> {
    let bracketed = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let host = bracketed.filter(|inner| inner.parse::<Ipv6Addr>().is_ok()).unwrap_or(text);
    if !is_callable(host) {
        return Err(invalid("ADVERTISE_HOST", "the name or IP address of one machine, without a port", text));
    }
    Ok(host.to_owned())
}

fn port(text: &str) -> Result<u16> {
    let port = text.parse().ok().filter(|port| *port != 0 && !text.starts_with('+'));
    port.ok_or_else(|| invalid("ADVERTISE_PORT", "a number from 1 to 65535", text))
}

fn drain(text: &str) -> Result<Duration> {
    let is_decimal = text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    let drain = text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    drain
        .filter(|drain| is_decimal && *drain <= DRAIN_MAX)
        .ok_or_else(|| invalid("DRAIN_SECONDS", &format!("a number from 0 to {}", DRAIN_MAX.as_secs()), text))
}

fn invalid(name: &str, expected: &str, text: &str) -> Error {
    Error::invalid(format!("invalid FOLKMOOT_{name}, expected {expected} value={text:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(name: &str, value: &str) -> Result<LifecycleVariables> {
        LifecycleVariables::parse(|asked| (asked == name).then(|| value.to_owned()))
    }

    #[test]
    fn c_23_a_variable_is_parsed_or_named_in_the_error() {
        assert_eq!(LifecycleVariables::parse(|_| None).unwrap(), LifecycleVariables::default());
        for (text, host) in [("web-1", "web-1"), ("127.0.0.1", "127.0.0.1"), ("::1", "::1"), ("[::1]", "::1")]
        {
            assert_eq!(with("ADVERTISE_HOST", text).unwrap().host.unwrap(), host);
        }
        assert_eq!(with("ADVERTISE_PORT", "65535").unwrap().port, Some(65535));
        assert_eq!(with("DRAIN_SECONDS", "0").unwrap().drain, Some(Duration::ZERO));
        assert_eq!(with("DRAIN_SECONDS", "0.5").unwrap().drain, Some(Duration::from_millis(500)));
        assert!(with("PASSIVE", "1").unwrap().passive);
        assert!(!with("PASSIVE", "false").unwrap().passive);

        for (name, values) in [
            ("ADVERTISE_HOST", "0.0.0.0 :: h:80 http://h [h] fe80::1 $(POD_IP)"),
            ("ADVERTISE_PORT", "0 65536 -1 +1 http tcp://10.0.0.1:80"),
            ("DRAIN_SECONDS", "-1 5s 5000 inf NaN 1e1 . 1.2.3"),
            ("PASSIVE", "yes 2 \u{fffd}"),
        ] {
            for value in values.split(' ') {
                let error = with(name, value).expect_err(value);
                assert!(error.message().contains(&format!("FOLKMOOT_{name}")), "{error}");
            }
        }
    }
}
