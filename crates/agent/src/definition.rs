//! Services and checks in Consul's JSON format, from the HTTP API and from service files. Performs no I/O.
//!
//! A field is either honoured or rejected. Errors name fields, and never repeat the URL or the headers of a check.

use std::collections::BTreeMap;
use std::time::Duration;

use folkmoot_client::recipes::registry::{Health, Instance};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::checks::{HttpProbe, Probe, Schedule, TlsProbe};
use crate::limits::{Owner, family};
use crate::{Error, Result};

const NAME_BYTES_MAX: usize = 255;
const CHECKS_MAX: usize = 16;
/// Limit of the tags, and of the attributes. Every subscriber keeps them in memory.
const LABELS_MAX: usize = 256;
const DURATION_MAX: Duration = Duration::from_secs(10 * 365 * 86_400);
/// Start of the id of the check that stands for maintenance. Fabio and Spring match it.
pub(crate) const MAINTENANCE_PREFIX: &str = "_service_maintenance:";

/// The source of a definition, which decides what its checks may do.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Origin {
    /// A file of the operator.
    File,
    /// A request to the HTTP API.
    Api,
}

/// A local instance and its checks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Definition {
    /// The id is unique only within the agent. An empty host stands for the advertised address.
    pub instance: Instance,
    /// The worst status is the health of the instance.
    pub checks: Vec<Check>,
    pub(crate) origin: Origin,
    /// The token or the other host that has registered the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) client: Option<Owner>,
}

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
    /// Whether the check was registered on its own, and so stays when its instance registers again.
    pub(crate) is_separate: bool,
}

/// The source of the results of a check.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum CheckKind {
    /// The instance sends heartbeats, and is down after this time without one.
    Ttl(Duration),
    /// The agent tests the instance.
    Probe(Box<Probe>, Schedule),
}

/// The fields of a JSON object that have not been read yet. Their names match without case and underscores.
pub(crate) struct Fields(Map<String, Value>);

/// Clients send such values for the fields that they do not use.
fn is_unset(value: &Value) -> bool {
    match value {
        Value::Object(fields) => fields.values().all(is_unset),
        Value::Array(items) => items.is_empty(),
        _ => value.is_null() || *value == false || *value == 0 || *value == "",
    }
}

impl Fields {
    pub fn parse(json: &[u8]) -> Result<Self> {
        match serde_json::from_slice(json) {
            Ok(Value::Object(fields)) => Ok(Self(fields)),
            Ok(_) => Err(Error::invalid("expected a JSON object")),
            Err(error) => Err(Error::invalid(format!("invalid JSON: {error}"))),
        }
    }

    /// Takes a field. `null` and the empty string count as missing.
    fn take<T: DeserializeOwned>(&mut self, name: &str, expected: &str) -> Result<Option<T>> {
        let matches = |key: &&String| {
            let letters = key.bytes().filter(|byte| *byte != b'_').map(|byte| byte.to_ascii_lowercase());
            letters.eq(name.bytes().map(|byte| byte.to_ascii_lowercase()))
        };
        let key = self.0.keys().find(matches).cloned();
        let value = key.and_then(|key| self.0.remove(&key)).filter(|value| !value.is_null() && *value != "");
        value.map(T::deserialize).transpose().map_err(|_| wrong(name, expected))
    }

    fn text(&mut self, name: &str) -> Result<Option<String>> {
        self.take(name, "a string")
    }

    fn name(&mut self, name: &str) -> Result<Option<String>> {
        match self.text(name)? {
            Some(text) if text.len() > NAME_BYTES_MAX || text.contains(char::is_control) => {
                Err(wrong(name, "at most 255 bytes without control characters"))
            }
            text => Ok(text),
        }
    }

    fn flag(&mut self, name: &str) -> Result<bool> {
        Ok(self.take(name, "true or false")?.unwrap_or(false))
    }

    fn count(&mut self, name: &str) -> Result<Option<u32>> {
        Ok(self.take(name, "a number from 0")?.filter(|count| *count != 0))
    }

    fn duration(&mut self, name: &str) -> Result<Option<Duration>> {
        let duration = match self.take(name, "")? {
            None => return Ok(None),
            Some(Value::String(text)) => parse_duration(&text),
            Some(nanoseconds) => nanoseconds.as_u64().map(Duration::from_nanos),
        };
        let duration = duration.filter(|duration| *duration <= DURATION_MAX);
        Ok(Some(duration.ok_or_else(|| wrong(name, "a duration with a unit, such as 10s"))?)
            .filter(|one| !one.is_zero()))
    }

    pub fn status(&mut self) -> Result<Option<Health>> {
        Ok(Some(match self.text("Status")?.as_deref() {
            None => return Ok(None),
            Some("passing") => Health::Up,
            Some("warning") => Health::Degraded,
            Some("critical") => Health::Down,
            Some(_) => return Err(wrong("Status", "passing, warning or critical")),
        }))
    }

    /// Takes one object and a list of them, and leaves out empty ones.
    fn objects(&mut self, singular: &str, plural: &str) -> Result<Vec<Self>> {
        let one: Option<Map<_, _>> = self.take(singular, "an object")?;
        let many: Vec<_> = self.take(plural, "a list of objects")?.unwrap_or_default();
        Ok(one.into_iter().chain(many).filter(|fields| !fields.values().all(is_unset)).map(Self).collect())
    }

    /// Rejects the remaining fields, except those in `harmless`, which cannot change discovery.
    fn finish(mut self, harmless: &[&str]) -> Result<()> {
        for name in harmless {
            self.take::<Value>(name, "")?;
        }
        let Some((name, _)) = self.0.iter().find(|(_, value)| !is_unset(value)) else { return Ok(()) };
        Err(Error::invalid(format!("field is not supported here, see docs/agent.md field={name:?}")))
    }
}

fn wrong(field: &str, expected: &str) -> Error {
    Error::invalid(format!("invalid field, expected {expected} field={field}"))
}

/// Parses a duration with Go's units. The library has more, and reads `1M` as a month.
pub(crate) fn parse_duration(text: &str) -> Option<Duration> {
    let is_plain =
        text.len() <= 24 && text.chars().all(|one| one.is_ascii_digit() || ".nuµmsh".contains(one));
    is_plain.then(|| humantime::parse_duration(text).ok()).flatten()
}

impl Definition {
    /// Parses the body of `agent/service/register`.
    ///
    /// # Errors
    /// The JSON or a field is invalid, or a field is not supported.
    pub fn from_request(json: &[u8]) -> Result<Self> {
        Self::read(Fields::parse(json)?, Origin::Api)
    }

    /// Parses a service file, which has the field `service` or `services`.
    pub(crate) fn from_file(json: &[u8]) -> Result<Vec<Self>> {
        let mut file = Fields::parse(json)?;
        let services = file.objects("service", "services")?;
        file.finish(&[])?;
        services.into_iter().map(|fields| Self::read(fields, Origin::File)).collect()
    }

    fn read(mut fields: Fields, origin: Origin) -> Result<Self> {
        let mut instance = Instance::default();
        instance.service = fields.name("Name")?.ok_or_else(|| wrong("Name", "the name of the service"))?;
        instance.id = fields.name("ID")?.unwrap_or_else(|| instance.service.clone());
        instance.host = fields.text("Address")?.unwrap_or_default();
        instance.port = fields.take("Port", "a number up to 65535")?.unwrap_or(0);
        instance.tags = fields.take("Tags", "a list of strings")?.unwrap_or_default();
        let mut meta: BTreeMap<String, String> =
            fields.take("Meta", "an object of strings")?.unwrap_or_default();
        if instance.tags.len().max(meta.len()) > LABELS_MAX {
            return Err(Error::invalid(format!("too many Tags or Meta entries limit={LABELS_MAX}")));
        }
        [instance.zone, instance.version] =
            ["zone", "version"].map(|name| meta.remove(name).unwrap_or_default());
        instance.attrs = meta;
        if let Some(mut weights) = fields.take("Weights", "an object")?.map(Fields) {
            instance.weight = weights.take("Passing", "a number from 0")?.unwrap_or(instance.weight);
            weights.finish(&["Warning"])?;
        }
        let mut sample = instance.clone().id("id");
        if sample.host.is_empty() {
            sample.host = "localhost".into();
        }
        sample.check_for_group()?;
        let checks = fields.objects("Check", "Checks")?;
        fields.finish(&["EnableTagOverride"])?;
        let count = checks.len();
        let mut definition = Self { instance, checks: Vec::new(), origin, client: None };
        for (fields, number) in checks.into_iter().zip(1..) {
            let Instance { id, service, .. } = &definition.instance;
            let default_id =
                if count == 1 { format!("service:{id}") } else { format!("service:{id}:{number}") };
            definition.add(Check::read(fields, default_id, format!("Service '{service}' check"), origin)?)?;
        }
        Ok(definition)
    }

    /// Returns the owner whose shares the instance and its probes use.
    pub(crate) fn owner(&self) -> Owner {
        self.client.clone().unwrap_or_else(|| Owner::Service(family(&self.instance.service).into()))
    }

    pub(crate) fn add(&mut self, check: Check) -> Result<()> {
        if self.checks.len() == CHECKS_MAX {
            return Err(Error::invalid(format!("too many checks for one instance limit={CHECKS_MAX}")));
        }
        if check.id.starts_with(MAINTENANCE_PREFIX) || self.checks.iter().any(|other| other.id == check.id) {
            return Err(Error::invalid(format!("check id is repeated or reserved id={:?}", check.id)));
        }
        self.checks.reserve_exact(1);
        self.checks.push(check);
        Ok(())
    }
}

impl Check {
    /// Parses the body of `agent/check/register`. Returns the id of the instance, too.
    ///
    /// # Errors
    /// As for [`Definition::from_request`].
    pub fn from_request(json: &[u8]) -> Result<(String, Self)> {
        let mut fields = Fields::parse(json)?;
        let instance = fields
            .name("ServiceID")?
            .ok_or_else(|| wrong("ServiceID", "an instance, as nodes have no checks"))?;
        let name = fields.name("Name")?.ok_or_else(|| wrong("Name", "the name of the check"))?;
        Ok((instance, Self { is_separate: true, ..Self::read(fields, name.clone(), name, Origin::Api)? }))
    }

    fn read(mut fields: Fields, default_id: String, default_name: String, origin: Origin) -> Result<Self> {
        let kind = match fields.duration("TTL")? {
            Some(ttl) => CheckKind::Ttl(ttl),
            None => {
                let (probe, default) = (read_probe(&mut fields, origin)?.validated()?, Schedule::default());
                let interval =
                    fields.duration("Interval")?.or((origin == Origin::File).then_some(default.interval));
                let schedule = Schedule {
                    interval: interval.ok_or_else(|| wrong("Interval", "a duration, such as 5s"))?,
                    timeout: fields.duration("Timeout")?.unwrap_or(default.timeout),
                    failures: fields.count("FailuresBeforeCritical")?.unwrap_or(default.failures),
                    successes: fields.count("SuccessBeforePassing")?.unwrap_or(default.successes),
                };
                CheckKind::Probe(Box::new(probe), schedule)
            }
        };
        let check = Self {
            id: fields.name("CheckID")?.or(fields.name("ID")?).unwrap_or(default_id),
            name: fields.name("Name")?.unwrap_or(default_name),
            kind,
            initial: fields.status()?.filter(|status| *status != Health::Down).unwrap_or(Health::Starting),
            deregister_after: fields.duration("DeregisterCriticalServiceAfter")?,
            is_separate: false,
        };
        fields.finish(&["Notes", "OutputMaxSize", "DisableRedirects", "Timeout", "TLSSkipVerify"])?;
        Ok(check)
    }
}

fn read_probe(fields: &mut Fields, origin: Origin) -> Result<Probe> {
    let only_in_files =
        |field| Err(Error::invalid(format!("allowed only in the agent's service files field={field}")));
    let tls =
        TlsProbe { server_name: fields.text("TLSServerName")?, skip_verify: fields.flag("TLSSkipVerify")? };
    if let Some(url) = fields.text("HTTP")? {
        let (method, body) = (fields.text("Method")?, fields.text("Body")?.unwrap_or_default());
        let headers = fields.take("Header", "an object with lists of strings")?.unwrap_or_default();
        // Many local APIs, including that of a store without users, trust every request from this host.
        return match (origin, method.as_deref(), body.as_str()) {
            (Origin::File, ..) | (_, None | Some("GET" | "HEAD"), "") => {
                Ok(Probe::Http(HttpProbe { url, method, headers, body, tls }))
            }
            (.., "") => only_in_files("Method"),
            _ => only_in_files("Body"),
        };
    }
    if let Some(address) = fields.text("TCP")? {
        return Ok(Probe::Tcp(address));
    }
    if let Some(address) = fields.text("GRPC")? {
        return Ok(Probe::Grpc(address, fields.flag("GRPCUseTLS")?.then_some(tls)));
    }
    match fields.take("Args", "a list of strings")?.or(fields.take("ScriptArgs", "a list of strings")?) {
        Some(words) if origin == Origin::File => Ok(Probe::Command(words)),
        Some(_) => only_in_files("Args"),
        None => Err(Error::invalid(
            "a check needs one of the fields HTTP, TCP, GRPC and TTL, or Args in a service file",
        )),
    }
}
