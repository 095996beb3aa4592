//! The definition of a check, with Consul's defaults.

use std::time::Duration;

use folkmoot_client::recipes::registry::Health;
use serde::{Deserialize, Serialize};

use super::Origin;
use super::fields::{Fields, Ignored, wrong};
use super::node::{NODE_FROM_API, NODE_FROM_FILES};
use crate::checks::{Counting, HttpProbe, Probe, Schedule, TlsProbe};
use crate::details::CheckDetails;
use crate::error::{Error, Result};

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);
const COMMAND_TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);
/// Many applications state less, and never register again. They survive a short failure only through this minimum.
const DEREGISTER_AFTER_MIN: Duration = Duration::from_secs(60);
/// Consul sends at most ten requests for one probe.
const REDIRECTS_MAX: u8 = 9;
/// Consul accepts these in every check, also where they do not apply.
const OPTIONS: &[&str] = &[
    "Body",
    "DisableRedirects",
    "FailuresBeforeCritical",
    "FailuresBeforeWarning",
    "GRPCUseTLS",
    "H2PingUseTLS",
    "Header",
    "Method",
    "ServiceID",
    "Shell",
    "SuccessBeforePassing",
    "Timeout",
    "TLSServerName",
    "TLSSkipVerify",
];

/// A check of a local instance.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Check {
    pub(crate) id: String,
    pub(crate) name: String,
    /// The source of the results.
    pub kind: CheckKind,
    pub(crate) initial: Health,
    /// Time without a success after which the instance is deregistered.
    pub(crate) deregister_after: Option<Duration>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) notes: String,
}

/// The source of the results of a check.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum CheckKind {
    /// The instance sends heartbeats, and is down after this time without one.
    Ttl(Duration),
    /// The agent tests the instance.
    Probe(Box<Probe>, Schedule),
}

impl Check {
    /// Parses the body of `agent/check/register`. Also returns the id of the instance, or of a part of the node.
    ///
    /// # Errors
    /// As for [`super::Definition::from_request`].
    pub fn from_request(json: &[u8]) -> Result<(String, Self)> {
        Self::read_separate(Fields::parse(json)?, Origin::Api, &mut Ignored::new())
    }

    /// Reads a check outside of a service. Also returns the id of the instance, or of a part of the node.
    pub(super) fn read_separate(
        mut fields: Fields,
        origin: Origin,
        ignored: &mut Ignored,
    ) -> Result<(String, Self)> {
        let node = if origin == Origin::File { NODE_FROM_FILES } else { NODE_FROM_API };
        let instance = fields.name("ServiceID")?.unwrap_or_else(|| node.into());
        let name = fields.name("Name")?.unwrap_or_default();
        let mut check = Self::read(fields, name.clone(), name, origin, ignored)?;
        // As in Consul, a check of the node deregisters nothing.
        check.deregister_after.take_if(|_| instance == node);

        // In a file, an id is enough. A request must name the check.
        let required = if origin == Origin::File { &check.id } else { &check.name };
        if required.is_empty() {
            return Err(wrong("Name", "the name of the check"));
        }
        Ok((instance, check))
    }

    /// Reads a check, and rejects the fields that are not supported. Adds those without an effect to `ignored`.
    pub(super) fn read(
        mut fields: Fields,
        default_id: String,
        default_name: String,
        origin: Origin,
        ignored: &mut Ignored,
    ) -> Result<Self> {
        let kind = match fields.duration("TTL", origin)? {
            Some(_) if fields.duration("Interval", origin)?.is_some() => {
                return Err(wrong("Interval", "either an interval or a TTL"));
            }
            Some(ttl) => CheckKind::Ttl(ttl),
            None => {
                let probe = read_probe(&mut fields, origin)?.validated()?;
                let schedule = read_schedule(&mut fields, &probe, origin)?;
                CheckKind::Probe(Box::new(probe), schedule)
            }
        };

        let deregister_after = fields.duration("DeregisterCriticalServiceAfter", origin)?;
        let id = fields.name("CheckID")?.or(fields.name("ID")?).unwrap_or(default_id);
        let name = fields.name("Name")?.unwrap_or(default_name);
        let initial = match fields.status()? {
            None | Some(Health::Down) => Health::Starting,
            Some(status) => status,
        };
        let check = Self {
            id,
            name,
            kind,
            initial,
            deregister_after: deregister_after.map(|limit| limit.max(DEREGISTER_AFTER_MIN)),
            notes: fields.text("Notes")?.unwrap_or_default(),
        };

        fields.discard(OPTIONS);
        fields.ignore(&["OutputMaxSize"], ignored);
        fields.finish_definition(ignored)?;
        Ok(check)
    }
}

/// Reads when a probe runs, and its thresholds. Only a file may omit the interval.
fn read_schedule(fields: &mut Fields, probe: &Probe, origin: Origin) -> Result<Schedule> {
    let default_interval = (origin == Origin::File).then_some(Schedule::default().interval);
    let interval = fields.duration("Interval", origin)?.or(default_interval);
    let default_timeout =
        if matches!(probe, Probe::Command(_)) { COMMAND_TIMEOUT_DEFAULT } else { TIMEOUT_DEFAULT };

    let failures = fields.count("FailuresBeforeCritical")?.unwrap_or(1);
    let warn_after = fields.count("FailuresBeforeWarning")?.unwrap_or(failures);
    if warn_after > failures {
        return Err(wrong("FailuresBeforeWarning", "at most FailuresBeforeCritical"));
    }

    Ok(Schedule {
        interval: interval.ok_or_else(|| wrong("Interval", "a duration, such as 5s"))?,
        timeout: fields.duration("Timeout", origin)?.unwrap_or(default_timeout),
        failures,
        successes: fields.count("SuccessBeforePassing")?.unwrap_or(1),
        counting: Counting::Consul { warn_after },
    })
}

/// Reads the first of the fields `HTTP`, `TCP`, `GRPC` and `Args` that is present. Only a file may run a command.
fn read_probe(fields: &mut Fields, origin: Origin) -> Result<Probe> {
    let tls =
        TlsProbe { server_name: fields.text("TLSServerName")?, skip_verify: fields.flag("TLSSkipVerify")? };
    if let Some(url) = fields.text("HTTP")? {
        return read_http(fields, &url, tls, origin).map(Probe::Http);
    }
    if let Some(address) = fields.text("TCP")? {
        return Ok(Probe::Tcp(with_host(&address)));
    }
    if let Some(address) = fields.text("GRPC")? {
        return Ok(Probe::Grpc(with_host(&address), fields.flag("GRPCUseTLS")?.then_some(tls)));
    }

    if fields.text("Script")?.is_some() {
        return Err(wrong(
            "Script",
            r#"args = ["sh", "-c", COMMAND] in a service file, as since Consul 1.1"#,
        ));
    }
    let args = fields.take("Args", "a list of strings")?;
    let script_args = fields.take("ScriptArgs", "a list of strings")?;
    match args.or(script_args) {
        Some(words) if origin == Origin::File => Ok(Probe::Command(words)),
        Some(_) => Err(only_in_files("Args")),
        None => Err(Error::invalid(
            "a check needs one of the fields HTTP, TCP, GRPC and TTL, or Args in a service file; UDP, H2PING, \
             OSService and aliases are not supported",
        )),
    }
}

/// Reads the request of an HTTP check. Only a file may give it a body, or a method other than `GET` and `HEAD`.
fn read_http(fields: &mut Fields, url: &str, tls: TlsProbe, origin: Origin) -> Result<HttpProbe> {
    let mut probe = HttpProbe {
        url: String::new(),
        method: fields.text("Method")?,
        headers: fields.take("Header", "an object with lists of strings")?.unwrap_or_default(),
        body: fields.text("Body")?.unwrap_or_default(),
        tls,
        redirects: if fields.flag("DisableRedirects")? { 0 } else { REDIRECTS_MAX },
        is_consul: true,
    };

    let url = url
        .split_once("://")
        .and_then(|(scheme, rest)| format!("{scheme}://{}", with_host(rest)).parse().ok());
    probe.set_url(url.ok_or_else(|| wrong("HTTP", "a URL that begins with http:// or https://"))?);

    // Many local APIs, including that of a store without users, trust every request from this host.
    if origin == Origin::Api {
        if !probe.body.is_empty() {
            return Err(only_in_files("Body"));
        }
        if !matches!(probe.method.as_deref(), None | Some("GET" | "HEAD")) {
            return Err(only_in_files("Method"));
        }
    }
    Ok(probe)
}

/// Completes `:port`, which means this host in Go.
fn with_host(address: &str) -> String {
    let authority = address.split('/').next().unwrap_or_default();
    let lacks_host = authority.starts_with(':') && !authority.contains('@');
    if lacks_host { format!("localhost{address}") } else { address.to_owned() }
}

fn only_in_files(field: &str) -> Error {
    Error::invalid(format!("allowed only in the agent's service files field={field}"))
}

impl CheckDetails {
    pub fn of(check: &Check) -> Self {
        let notes = check.notes.clone();
        let CheckKind::Probe(probe, schedule) = &check.kind else {
            return Self { kind: "ttl".into(), notes, ..Self::default() };
        };

        let kind = match **probe {
            Probe::Http(..) => "http",
            Probe::Grpc(..) => "grpc",
            Probe::Command(..) => "script",
            Probe::Tcp(..) => "tcp",
        };
        Self {
            kind: kind.into(),
            interval: format_duration(schedule.interval),
            timeout: format_duration(schedule.timeout),
            notes,
            ..Self::default()
        }
    }
}

/// Formats a duration as Go does, such as `1m30s`.
fn format_duration(duration: Duration) -> String {
    let minutes = duration.as_secs() / 60;
    let rest = duration - Duration::from_secs(minutes * 60);
    match minutes {
        0 => format!("{rest:?}"),
        1..60 => format!("{minutes}m{}s", rest.as_secs_f64()),
        _ => format!("{}h{}m{}s", minutes / 60, minutes % 60, rest.as_secs_f64()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(json: &str) -> Check {
        let fields = Fields::parse(json.as_bytes()).unwrap();
        Check::read(fields, "c".into(), "c".into(), Origin::File, &mut Ignored::new()).unwrap()
    }

    #[test]
    fn omitted_fields_have_the_defaults_of_consul() {
        let thresholds = r#""failures_before_critical": 1, "success_before_passing": 1"#;
        for (probe, timeout) in [(r#""tcp": ":1""#, "10s"), (r#""args": ["true"]"#, "30s")] {
            assert_eq!(
                read(&format!("{{{probe}}}")),
                read(&format!(r#"{{{probe}, {thresholds}, "timeout": "{timeout}"}}"#))
            );
        }
    }

    #[test]
    fn no_instance_is_deregistered_within_a_minute() {
        for (stated, seconds) in [("15s", Some(60)), ("2m", Some(120)), ("0s", None), ("-1s", None)] {
            let check = read(&format!(r#"{{"ttl": "1s", "deregister_critical_service_after": "{stated}"}}"#));
            assert_eq!(check.deregister_after, seconds.map(Duration::from_secs));
        }
    }
}
