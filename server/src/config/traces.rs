//! Settings for the export of traces.

use http::uri::Authority;

use super::validate::{ConfigError, refuse};

/// `--enable-distributed-tracing` and the flags that begin with `--distributed-tracing-`.
#[derive(Clone, Debug)]
pub struct Tracing {
    /// Whether traces are exported.
    pub enabled: bool,
    /// Host and port of the OTLP collector, which is reached over plaintext gRPC.
    pub address: String,
    /// The attribute `service.name`.
    pub service_name: String,
    /// The attribute `service.instance.id`; empty for none.
    pub instance_id: String,
    /// Number of requests sampled per million. Applies only to requests without a `traceparent` header.
    pub sampling_rate: u32,
}

impl Default for Tracing {
    fn default() -> Self {
        Self {
            enabled: false,
            address: "localhost:4317".into(),
            service_name: "etcd".into(),
            instance_id: String::new(),
            sampling_rate: 0,
        }
    }
}

impl Tracing {
    /// Validates the settings if tracing is enabled.
    pub(super) fn check(&self) -> Result<(), ConfigError> {
        let Self { enabled: true, address, sampling_rate, .. } = self else { return Ok(()) };
        if *sampling_rate > 1_000_000 {
            return refuse(format!(
                "--distributed-tracing-sampling-rate must be between 0 and 1000000 (set to {sampling_rate})"
            ));
        }
        if !address.parse::<Authority>().is_ok_and(|authority| authority.port().is_some()) {
            return refuse(format!("--distributed-tracing-address must be HOST:PORT (set to {address:?})"));
        }
        Ok(())
    }
}
