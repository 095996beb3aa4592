//! The health checks of `registry register`, `config exec` and `elect`.

use std::convert::Infallible;
use std::time::Duration;

use clap::Args;
use folkmoot_agent::checks::{self, Probe, Report, Schedule, Targets};
use folkmoot_client::recipes::registry::{Health, Registration};

use crate::failure::{Failure, Result};
use crate::output::note;

/// Characters with which a command line would need a shell.
const SHELL_SYNTAX: [char; 8] = ['\'', '"', '|', ';', '&', '$', '<', '>'];
use crate::values::duration;

#[derive(Args)]
pub struct HealthCheckArgs {
    /// Up on status 2xx, degraded on 429; a path is relative to the instance's address
    #[arg(long, group = "probe", value_name = "URL|PATH")]
    check_http: Option<String>,
    /// Up if a connection succeeds
    #[arg(long, group = "probe", value_name = "HOST:PORT")]
    check_tcp: Option<String>,
    /// Up if gRPC's health service reports SERVING
    #[arg(long, group = "probe", value_name = "HOST:PORT[/SERVICE]")]
    check_grpc: Option<String>,
    /// Up on exit status 0, degraded on 1; split at spaces, and run without a shell
    #[arg(long, group = "probe", value_name = "COMMAND")]
    check_command: Option<String>,
    /// Time between two checks, at least 1s [default: 5s]
    #[arg(long, requires = "probe", value_name = "DURATION", value_parser = duration)]
    check_interval: Option<Duration>,
    /// Time after which a check has failed (experimental) [default: 3s]
    #[arg(long, requires = "probe", value_name = "DURATION", value_parser = duration)]
    check_timeout: Option<Duration>,
    /// Failures in a row that take the instance out (experimental) [default: 3]
    #[arg(long, requires = "probe", value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    check_failures: Option<u32>,
    /// Successes in a row that bring it back; more if it flaps (experimental) [default: 2]
    #[arg(long, requires = "probe", value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    check_successes: Option<u32>,
}

impl HealthCheckArgs {
    /// Returns the probe for an application whose address is unknown, if a flag selects one.
    pub fn absolute_probe(&self) -> Result<Option<Probe>> {
        if self.check_http.as_ref().is_some_and(|url| url.starts_with('/')) {
            return Err(Failure::usage(
                "--check-http needs a whole URL, such as http://127.0.0.1:8080/health",
            ));
        }
        self.probe("")
    }

    /// Returns the probe for the instance at `address`, if a flag selects one.
    pub fn probe(&self, address: &str) -> Result<Option<Probe>> {
        let probe = match self {
            Self { check_http: Some(path), .. } if path.starts_with('/') => {
                Probe::http(&format!("http://{address}{path}"))
            }
            Self { check_http: Some(url), .. } => Probe::http(url),
            Self { check_tcp: Some(address), .. } => Probe::Tcp(address.clone()),
            Self { check_grpc: Some(address), .. } => Probe::Grpc(address.clone(), None),
            Self { check_command: Some(line), .. } if line.contains(SHELL_SYNTAX) => {
                return Err(Failure::usage(
                    "--check-command runs without a shell, put quotes and operators into a script",
                ));
            }
            Self { check_command: Some(line), .. } => {
                Probe::Command(line.split_whitespace().map(String::from).collect())
            }
            _ => return Ok(None),
        };
        probe.validated().map(Some).map_err(|error| Failure::usage(error.to_string()))
    }

    /// Returns `default` with the changes from the flags.
    pub fn schedule(&self, default: Schedule) -> Schedule {
        Schedule {
            interval: self.check_interval.unwrap_or(default.interval),
            timeout: self.check_timeout.unwrap_or(default.timeout),
            failures: self.check_failures.unwrap_or(default.failures),
            successes: self.check_successes.unwrap_or(default.successes),
            ..default
        }
    }

    /// Sets the health of the registration from the probe, for ever.
    pub async fn run(&self, probe: Option<Probe>, registration: &Registration) -> Infallible {
        let Some(probe) = probe else { return std::future::pending().await };

        let on_report = |Report { status: health, output, reason, .. }: Report<'_>| {
            registration.report_check(health.because(reason));
            if let Some(output) = output {
                let health = format!("{health:?}").to_uppercase();
                note(&format!("health check: {output}; health={health}"));
            }
        };
        let schedule = self.schedule(Schedule::default());
        checks::run(&probe, schedule, &Targets::Any, Health::Starting, on_report).await
    }
}
