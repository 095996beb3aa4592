//! etcdctl's less common global flags: DNS discovery, hex output, debug logging, and flags that are accepted but
//! ignored.

use std::time::Duration;

use clap::Args;
use folkmoot_server::config::{Config, LogFormat, LogLevel};

use crate::failure::{Failure, Result};
use crate::values::{boolean, duration_or_zero};
use crate::variables::flag_or_variable;

/// Global flags for client commands.
#[derive(Args)]
pub struct EtcdctlFlags {
    /// Find the members by the SRV records of this domain, instead of --endpoints
    #[arg(id = "discovery-srv", short = 'd', long, global = true, value_name = "DOMAIN")]
    discovery_srv: Option<String>,
    /// Suffix of the service name in these records, as in _etcd-client-NAME._tcp.DOMAIN
    #[arg(id = "discovery-srv-name", long, global = true, value_name = "NAME")]
    discovery_srv_name: Option<String>,
    /// Allow --discovery-srv to find members without TLS; =false requires TLS [default: true]
    #[arg(long, global = true, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = boolean)]
    insecure_discovery: Option<bool>,
    /// Print keys and values as hexadecimal escapes, such as \x61
    #[arg(long, global = true, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = boolean)]
    hex: Option<bool>,
    /// Log retries and reconnections to standard error
    #[arg(long, global = true, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = boolean)]
    debug: Option<bool>,
    /// Ignored; accepted for compatibility with etcdctl: the client detects dead connections by itself
    #[arg(long, global = true, value_name = "DURATION", value_parser = duration_or_zero, hide = true)]
    keepalive_time: Option<Duration>,
    /// Ignored, like --keepalive-time
    #[arg(long, global = true, value_name = "DURATION", value_parser = duration_or_zero, hide = true)]
    keepalive_timeout: Option<Duration>,
    /// Ignored; accepted for compatibility with etcdctl: only the server limits the size of a request
    #[arg(long, global = true, value_name = "BYTES", hide = true)]
    max_request_bytes: Option<i64>,
    /// Ignored; accepted for compatibility with etcdctl: the size of a response is not limited
    #[arg(long, global = true, value_name = "BYTES", hide = true)]
    max_recv_bytes: Option<i64>,
}

/// Settings for discovering the members through DNS SRV records.
pub struct Discovery {
    domain: String,
    name: Option<String>,
    /// Whether only members with TLS may be used.
    pub needs_tls: bool,
}

impl Discovery {
    /// Returns the endpoint for the client library. etcd has different records for members with and without TLS.
    pub fn endpoint(&self, is_encrypted: bool) -> String {
        let Self { domain, name, .. } = self;
        match name {
            // The library adds the service name.
            None => format!("dns+srv://{domain}"),
            Some(name) if is_encrypted => format!("dns+srv:///_etcd-client-ssl-{name}._tcp.{domain}"),
            Some(name) => format!("dns+srv:///_etcd-client-{name}._tcp.{domain}"),
        }
    }
}

impl EtcdctlFlags {
    /// Returns the DNS discovery settings, or `None` if `--discovery-srv` is not set.
    ///
    /// # Errors
    /// Fails if an environment variable holds an invalid value.
    pub fn discovery(&self, variable: impl Fn(&str) -> Option<String>) -> Result<Option<Discovery>> {
        let text = |given: &Option<String>, name| {
            given.clone().or_else(|| variable(name)).filter(|text| !text.is_empty())
        };
        let insecure = flag_or_variable(self.insecure_discovery, "INSECURE_DISCOVERY", &variable, boolean)?;
        Ok(text(&self.discovery_srv, "DISCOVERY_SRV").map(|domain| Discovery {
            domain,
            name: text(&self.discovery_srv_name, "DISCOVERY_SRV_NAME"),
            needs_tls: insecure == Some(false),
        }))
    }

    /// Whether keys and values are printed in hexadecimal.
    ///
    /// # Errors
    /// Fails if the environment variable is not a valid boolean.
    pub fn is_hex(&self, variable: impl Fn(&str) -> Option<String>) -> Result<bool> {
        Ok(flag_or_variable(self.hex, "HEX", variable, boolean)? == Some(true))
    }

    /// Enables the client library's logging if `--debug` is set.
    ///
    /// # Errors
    /// Fails if the environment variable is not a valid boolean.
    pub fn start_log(&self, variable: impl Fn(&str) -> Option<String>) -> Result<()> {
        if flag_or_variable(self.debug, "DEBUG", variable, boolean)? == Some(true) {
            let config =
                Config { log_level: LogLevel::Debug, log_format: LogFormat::Console, ..Config::default() };
            folkmoot_server::log::init(&config).map_err(Failure::new)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn srv_service_names_match_etcd() {
        let endpoint = |name: Option<&str>, is_encrypted| {
            let name = name.map(str::to_owned);
            Discovery { domain: "example.org".into(), name, needs_tls: false }.endpoint(is_encrypted)
        };
        assert_eq!(endpoint(None, true), "dns+srv://example.org");
        assert_eq!(endpoint(Some("a"), false), "dns+srv:///_etcd-client-a._tcp.example.org");
        assert_eq!(endpoint(Some("a"), true), "dns+srv:///_etcd-client-ssl-a._tcp.example.org");
    }
}
