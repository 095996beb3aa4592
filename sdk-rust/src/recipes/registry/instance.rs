//! An instance of a service, and its format in the store.
//!
//! The stored value uses the format of etcd's naming package (`Op`, `Addr`, `Metadata`), with the instance in
//! `Metadata`. That package and this crate can therefore discover each other's instances.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::address::{is_callable, split};
use super::fields::{Metadata, Stored};
use super::limits;
use super::reason::{HealthReport, HealthSetter};
use crate::error::{Error, Result};
use crate::kv::KeyValue;
use crate::recipes::keys::check_new_name;

/// The attribute of an instance that is degraded only because of where it runs, and not by a check of its own.
const LAST_RESORT_ATTRIBUTE: &str = "folkmoot-last-resort";

/// Health of an instance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
#[cfg_attr(feature = "uniffi", derive(uniffi::Enum))]
pub enum Health {
    /// Not ready for calls yet.
    Starting,
    /// Ready for calls.
    #[default]
    Up,
    /// Working, but used only if no instance is [`Health::Up`].
    Degraded,
    /// Finishes its open calls and receives no new ones.
    Draining,
    /// Not working.
    Down,
    /// Taken out of service by an operator.
    Maintenance,
}

impl Health {
    /// Returns whether this status takes an instance out of service on purpose.
    pub(super) fn is_paused(self) -> bool {
        matches!(self, Self::Draining | Self::Maintenance)
    }
}

/// The status of one health check that an agent runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct CheckStatus {
    /// Id within the agent.
    pub id: String,
    /// Name for people.
    pub name: String,
    /// The health according to this check alone.
    pub status: Health,
}

/// An instance of a service.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct Instance {
    /// Version of the stored format.
    #[cfg_attr(feature = "uniffi", uniffi(default = 1))]
    v: u32,
    /// Id within the service; if empty, registration uses the client's instance id, followed by the port if that
    /// id was generated.
    pub id: String,
    /// Name of the service.
    pub service: String,
    /// Namespace of the registry; set on registration.
    pub namespace: String,
    /// Host name or IP address.
    #[serde(rename = "addr")]
    pub host: String,
    /// Port; 0 if the record of another client has none.
    pub port: u16,
    /// Additional named ports.
    pub ports: BTreeMap<String, u16>,
    /// Relative load-balancing weight; 100 by default. An instance with weight 0 receives no calls.
    pub weight: u32,
    /// Health of the instance.
    pub health: Health,
    /// Version of the software that the instance runs.
    pub version: String,
    /// Zone in which it runs. Balancers prefer instances of their own zone.
    pub zone: String,
    /// Further attributes.
    pub attrs: BTreeMap<String, String>,
    /// Labels without a value, such as `canary`.
    pub tags: Vec<String>,
    /// Id that distinguishes this run of the instance from earlier runs; generated on registration.
    pub incarnation: String,
    /// TTL of the registration, in seconds; set on registration.
    pub ttl: u64,
    /// Name of the agent that registered the instance; empty without one.
    #[serde(skip_serializing_if = "String::is_empty")]
    #[cfg_attr(feature = "uniffi", uniffi(default = ""))]
    pub node: String,
    /// The checks of that agent. Only `health` decides on calls.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "uniffi", uniffi(default = []))]
    pub checks: Vec<CheckStatus>,
    /// Why the instance is not [`Health::Up`], such as `status 503`: one line of at most 120 bytes. Empty if it is up.
    #[serde(skip_serializing_if = "String::is_empty")]
    #[cfg_attr(feature = "uniffi", uniffi(default = ""))]
    pub reason: String,
    /// Start of the current health, in milliseconds since 1970 on the clock of its writer; 0 if it is unknown.
    #[cfg_attr(feature = "uniffi", uniffi(default = 0))]
    pub since_ms: i64,
    /// For the agent: whether the instance is in use although its lease has expired (R-18). Never read from a record.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[cfg_attr(feature = "uniffi", uniffi(default = false))]
    #[doc(hidden)]
    pub is_expired: bool,
}

impl Default for Instance {
    fn default() -> Self {
        Self {
            v: 1,
            id: String::new(),
            service: String::new(),
            namespace: String::new(),
            host: String::new(),
            port: 0,
            ports: BTreeMap::new(),
            weight: 100,
            health: Health::Up,
            version: String::new(),
            zone: String::new(),
            attrs: BTreeMap::new(),
            tags: Vec::new(),
            incarnation: String::new(),
            ttl: 0,
            node: String::new(),
            checks: Vec::new(),
            reason: String::new(),
            since_ms: 0,
            is_expired: false,
        }
    }
}

impl Instance {
    /// Creates an instance of this service at `host:port`.
    pub fn new(service: impl Into<String>, address: impl AsRef<str>) -> Self {
        let (host, port) = split(address.as_ref());
        Self { service: service.into(), host, port, ..Self::default() }
    }

    /// Sets the id within the service; [`Client::instance_id`](crate::Client::instance_id) by default, followed by
    /// the port if that was generated.
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.id = id.into();
        self
    }

    /// Sets the relative load-balancing weight; 100 by default. An instance with weight 0 receives no calls.
    pub fn weight(mut self, weight: u32) -> Self {
        self.weight = weight;
        self
    }

    /// Sets the zone in which the instance runs.
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.zone = zone.into();
        self
    }

    /// Sets the version of the application.
    pub fn version(mut self, version: impl Into<String>) -> Self {
        self.version = version.into();
        self
    }

    /// Sets the initial health; [`Health::Up`] by default.
    pub fn health(mut self, health: Health) -> Self {
        self.health = health;
        self
    }

    /// Adds a port with a name.
    pub fn port_named(mut self, name: impl Into<String>, port: u16) -> Self {
        self.ports.insert(name.into(), port);
        self
    }

    /// Adds an attribute.
    pub fn attr(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.attrs.insert(name.into(), value.into());
        self
    }

    /// Adds a tag.
    pub fn tag(mut self, tag: impl Into<String>) -> Self {
        self.tags.push(tag.into());
        self
    }

    /// Returns `host:port`, or the host alone if there is no port.
    pub fn addr(&self) -> String {
        // A host with a colon is an IPv6 address, which needs brackets before a port.
        match (self.host.contains(':'), self.port) {
            (_, 0) => self.host.clone(),
            (true, port) => format!("[{}]:{port}", self.host),
            (false, port) => format!("{}:{port}", self.host),
        }
    }

    /// Returns the host with each of its ports, in a form that is equal for all spellings of the host.
    pub(super) fn sockets(&self) -> Vec<String> {
        let ip = self.host.parse::<std::net::IpAddr>();
        let host = ip.map_or_else(|_| self.host.to_ascii_lowercase(), |ip| ip.to_canonical().to_string());
        self.ports.values().chain([&self.port]).map(|port| format!("{host} {port}")).collect()
    }

    /// Returns whether the instance is healthy and has a weight.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn takes_calls(&self) -> bool {
        matches!(self.health, Health::Up | Health::Degraded) && self.weight > 0
    }

    /// Degrades an instance that is up, so that every protocol serves it only if its service has nothing better (R-22).
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn make_last_resort(&mut self, reason: &str) {
        if self.health == Health::Up {
            // Any time would differ between the leaders of a link, and so cause writes.
            let unknown_start = 0;
            self.set_report(Health::Degraded.because(reason), unknown_start);
            self.attrs.insert(LAST_RESORT_ATTRIBUTE.to_owned(), "true".to_owned());
        }
    }

    /// Returns whether the instance was up until [`Self::make_last_resort`].
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn is_last_resort(&self) -> bool {
        self.health == Health::Degraded && self.attrs.contains_key(LAST_RESORT_ATTRIBUTE)
    }

    /// Returns the health with its reason.
    pub(super) fn report(&self) -> HealthReport {
        self.health.because(&self.reason)
    }

    /// Sets the health, its reason and its start.
    pub(super) fn set_report(&mut self, report: HealthReport, since_ms: i64) {
        self.health = report.health;
        self.reason = report.reason;
        self.since_ms = since_ms;
    }

    /// Returns whether two instances are equal apart from their reasons.
    pub(super) fn differs_only_in_reason(&self, other: &Self) -> bool {
        self.reason != other.reason && *other == Self { reason: other.reason.clone(), ..self.clone() }
    }

    /// Fails if the instance cannot be registered.
    pub(super) fn check_new(&self) -> Result<()> {
        check_new_name("namespace", &self.namespace)?;
        check_new_name("service", &self.service)?;
        self.check()
    }

    /// Fails for an invalid name, address or port, or for the instance's size.
    pub(crate) fn check(&self) -> Result<()> {
        for (what, text) in [("service", &self.service), ("id", &self.id)] {
            if text.is_empty() || text.contains('/') || text.contains(char::is_control) {
                return Err(Error::invalid(format!(
                    "instance {what} must not be empty or contain a slash or a control character {what}={text:?}"
                )));
            }
        }

        if !is_callable(&self.host) || self.port == 0 {
            // The address is left out, because a URL can contain a password.
            return Err(Error::invalid(format!(
                "instance address cannot be called, set the host:port that callers use, such as 10.0.0.7:80 or \
                 [fd00::7]:80, not a URL or 0.0.0.0 service={:?}",
                self.service
            )));
        }

        match self.ports.iter().find(|(_, port)| **port == 0) {
            Some((name, _)) => Err(Error::invalid(format!("named port must not be 0 name={name:?}"))),
            None => limits::check_written(self),
        }
    }

    /// Checks the names, the address and the size for a [`RegistrationGroup`](super::RegistrationGroup), where the port is
    /// optional.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn check_for_group(&self) -> Result<()> {
        Self { port: self.port.max(1), ..self.clone() }.check_new()
    }

    /// Returns the value of the instance's key, in the format of etcd's naming package.
    pub(crate) fn encode(&self) -> Vec<u8> {
        self.encode_with(&json!(self))
    }

    /// Like [`Self::encode`], with other metadata.
    pub(super) fn encode_with(&self, metadata: &Value) -> Vec<u8> {
        format!(r#"{{"Op":0,"Addr":{},"Metadata":{metadata}}}"#, json!(self.addr())).into_bytes()
    }

    /// Decodes the value of a key. Returns `None` if it has no address that can be called.
    ///
    /// Other clients store metadata in their own formats, so each field is read on its own (R-7).
    pub(crate) fn decode(namespace: &str, service: &str, id: &str, bytes: &[u8]) -> Option<Self> {
        let Stored { address, metadata: fields } = limits::parse_as(bytes)?;
        let (host, port) = match address.as_str() {
            None | Some("") => (text(&fields.addr), number(&fields.port).unwrap_or(0)),
            Some(address) => split(address),
        };
        if !is_callable(&host) {
            return None;
        }

        let default = Self::default();
        let reason = fields.reason.as_str().unwrap_or_default();
        let report = health(&fields).unwrap_or(default.health).because(reason).set_by(HealthSetter::Unknown);
        let ports = fields.ports.as_object().into_iter().flatten();
        let attrs = fields.attrs.as_object().into_iter().flatten();
        Some(Self {
            v: number(&fields.v).unwrap_or(default.v),
            id: id.to_owned(),
            service: service.to_owned(),
            namespace: namespace.to_owned(),
            host,
            port,
            ports: ports
                .map(|(name, port)| (name.clone(), number(port).unwrap_or(0)))
                .filter(|(_, port)| *port != 0)
                .collect(),
            weight: fields.weight.as_ref().map_or(default.weight, weight),
            health: report.health,
            version: text(&fields.version),
            zone: text(&fields.zone),
            attrs: attrs.map(|(name, value)| (name.clone(), text(value))).collect(),
            tags: fields.tags.as_array().into_iter().flatten().map(text).collect(),
            incarnation: text(&fields.incarnation),
            ttl: number(&fields.ttl).unwrap_or(0),
            node: text(&fields.node),
            checks: checks(&fields.checks),
            reason: report.reason,
            since_ms: since_ms(&fields),
            is_expired: false,
        })
    }

    /// Returns the health that an encoded record states, if any.
    pub(crate) fn stated_health(record: &[u8]) -> Option<Health> {
        health(&limits::parse_as::<Stored>(record)?.metadata)
    }

    /// Returns the start of the health that an encoded record states; 0 if it states none.
    pub(super) fn stated_since_ms(record: &[u8]) -> i64 {
        limits::parse_as::<Stored>(record).map_or(0, |record| since_ms(&record.metadata))
    }

    /// Decodes a key for the callers of a service. An orphaned record is never healthy.
    ///
    /// Returns `None` if the record is invalid or exceeds the limits.
    pub(crate) fn read(namespace: &str, service: &str, id: &str, kv: &KeyValue) -> Option<Self> {
        if !limits::is_readable(kv) {
            return None;
        }
        let mut instance = Self::decode(namespace, service, id, &kv.value)?;
        limits::check_decoded(&instance).ok()?;

        if instance.is_orphaned(kv.lease) && matches!(instance.health, Health::Up | Health::Degraded) {
            let unknown_start = 0;
            instance.set_report(Health::Down.because("record has lost its lease"), unknown_start);
        }
        Some(instance)
    }

    /// Returns whether a process has registered this record, and a later `put` has removed its lease.
    pub(crate) fn is_orphaned(&self, lease: i64) -> bool {
        lease == 0 && !self.incarnation.is_empty()
    }

    /// Returns a copy of an encoded record with only its health, the reason and the start changed. Returns `None` as
    /// [`Self::edit`] does.
    pub(super) fn with_health(record: &[u8], report: &HealthReport, since_ms: i64) -> Option<Vec<u8>> {
        Self::edit(record, |fields| {
            fields.insert("health".to_owned(), json!(report.health));
            fields.insert("since_ms".to_owned(), json!(since_ms));
            if report.reason.is_empty() {
                fields.remove("reason");
            } else {
                fields.insert("reason".to_owned(), json!(report.reason));
            }
        })
    }

    /// Returns a copy of an encoded record with changed metadata. Returns `None` if the record or its metadata is not a
    /// JSON object. Missing or null metadata counts as an empty object.
    pub(super) fn edit(record: &[u8], change: impl FnOnce(&mut Map<String, Value>)) -> Option<Vec<u8>> {
        let mut value = limits::parse(record)?;
        let metadata = value.as_object_mut()?.entry("Metadata").or_insert(Value::Null);
        if metadata.is_null() {
            *metadata = json!({});
        }
        change(metadata.as_object_mut()?);
        serde_json::to_vec(&value).ok()
    }
}

/// Returns the health that metadata states. An unknown state counts as down, so that states can be added.
fn health(fields: &Metadata) -> Option<Health> {
    if let Some(nested) = &fields.nested {
        return health(&limits::parse_as(nested.as_bytes())?);
    }
    let mut name = text(fields.health.as_ref().or(fields.capitalized_health.as_ref())?);
    name.make_ascii_uppercase();
    Some(Health::deserialize(Value::from(name)).unwrap_or(Health::Down))
}

fn since_ms(fields: &Metadata) -> i64 {
    number(&fields.since_ms).unwrap_or(0)
}

/// Returns no checks if one is damaged.
fn checks(value: &Value) -> Vec<CheckStatus> {
    if value.is_array() { Vec::deserialize(value).unwrap_or_default() } else { Vec::new() }
}

/// Reads a number, or a string with one. Anything else counts as 0.
fn weight(value: &Value) -> u32 {
    let number = value.as_f64().or_else(|| value.as_str()?.parse().ok());
    number.map_or(0, |number| number.ceil() as u32)
}

/// Returns a JSON value as text: a string without its quotes, `null` as empty, and any other value as JSON.
pub(super) fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Reads an integer that is not negative, and fits into `T`.
fn number<T: TryFrom<u64>>(value: &Value) -> Option<T> {
    value.as_u64()?.try_into().ok()
}

/// Returns a unique name that sorts by time: a 48-bit millisecond timestamp followed by 80 random bits.
pub(crate) fn unique() -> String {
    const DIGITS: &[u8; 32] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";
    const DIGIT_BITS: u32 = 5;
    const RANDOM_BITS: u32 = 80;

    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    let random = crate::unique::number() >> (u128::BITS - RANDOM_BITS);
    let number = (since.as_millis() << RANDOM_BITS) | random;

    let digit = |place: u32| DIGITS[(number >> (place * DIGIT_BITS)) as usize % DIGITS.len()] as char;
    (0..u128::BITS.div_ceil(DIGIT_BITS)).rev().map(digit).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changing_the_health_preserves_other_fields() {
        let foreign = br#"{"Op":0,"Addr":"h:1","Metadata":{"health":"UP","more":[1,2]}}"#;
        let draining = Instance::with_health(foreign, &Health::Draining.because("why"), 7).unwrap();
        let json: Value = serde_json::from_slice(&draining).unwrap();
        assert_eq!(json["Metadata"]["health"], "DRAINING");
        assert_eq!(json["Metadata"]["more"][1], 2);
        let read = Instance::decode("", "s", "i", &draining).unwrap();
        assert_eq!((read.reason.as_str(), read.since_ms), ("why", 7));
        let bare =
            Instance::with_health(br#"{"Op":0,"Addr":"h:1"}"#, &Health::Maintenance.into(), 7).unwrap();
        assert_eq!(Instance::decode("", "s", "i", &bare).unwrap().health, Health::Maintenance);
        for bad in [&b"nothing"[..], b"[]", br#"{"Op":0,"Addr":"h:1","Metadata":"text"}"#] {
            assert_eq!(Instance::with_health(bad, &Health::Up.into(), 7), None);
        }
    }

    #[test]
    fn r_7_a_damaged_field_changes_no_other_field() {
        let mut instance = Instance::new("s", "h:1").id("i").weight(7).attr("a", "b");
        instance.set_report(Health::Draining.because("why"), 7);
        let intact = json!(instance);
        let damages = json!([null, true, -1, 1.5, 1e30, "", "NEW", [], [1], {}, {"UP": null}, {"n": {}}]);
        for field in intact.as_object().unwrap().keys() {
            for damage in damages.as_array().unwrap() {
                let mut record = json!({ "Addr": "h:1", "Metadata": intact });
                record["Metadata"][field] = damage.clone();
                let mut read = json!(Instance::decode("", "s", "i", record.to_string().as_bytes()).unwrap());
                assert_eq!(read["health"], if field == "health" { "DOWN" } else { "DRAINING" }, "{record}");
                read[field] = intact[field].clone();
                assert_eq!(read, intact, "{record}");
            }
        }
    }

    #[test]
    fn r_16_the_reason_of_a_stored_record_is_not_trusted() {
        for (metadata, reason) in [
            (json!({"health": "DOWN", "reason": "a\u{1b}[2Jb", "since_ms": -1}), "a [2Jb"),
            (json!({"health": "DOWN", "reason": {"body": 1}}), "no reason given"),
            (json!({"health": "UP", "reason": "left by an edit"}), ""),
        ] {
            let record = json!({ "Addr": "h:1", "Metadata": metadata }).to_string();
            let read = Instance::decode("", "s", "i", record.as_bytes()).unwrap();
            assert_eq!((read.reason.as_str(), read.since_ms), (reason, 0));
        }
    }

    #[test]
    fn a_record_round_trips_through_json() {
        let instance =
            Instance::new("gateway", "10.0.3.7:8080").id("gw").weight(7).zone("a").attr("p", "http");
        let text = instance.encode();
        let json: Value = serde_json::from_slice(&text).unwrap();
        assert_eq!(json["Op"], 0);
        assert_eq!(json["Addr"], "10.0.3.7:8080");
        assert_eq!(json["Metadata"]["health"], "UP");
        assert_eq!(json["Metadata"]["addr"], "10.0.3.7");
        let read = Instance::decode("", "gateway", "gw", &text).unwrap();
        assert_eq!(read, instance);
    }

    #[test]
    fn records_of_other_clients_get_default_values() {
        for text in [
            r#"{"Op":0,"Addr":"h:1"}"#,
            r#"{"Op":0,"Addr":"h:1","Metadata":null}"#,
            r#"{"Op":0,"Addr":"h:1","Metadata":"blue"}"#,
            r#"{"Addr":"h:1","Metadata":{"colour":"blue"}}"#,
        ] {
            let read = Instance::decode("n", "s", "i", text.as_bytes()).unwrap();
            assert_eq!(
                (read.addr(), read.weight, read.health, read.zone.as_str()),
                ("h:1".into(), 100, Health::Up, "")
            );
        }
        assert!(Instance::decode("n", "s", "i", b"nonsense").is_none());
        assert!(Instance::decode("n", "s", "i", br#"{"Op":0,"Addr":""}"#).is_none());
    }

    #[test]
    fn an_address_may_be_ipv6_or_have_no_port() {
        assert_eq!(Instance::new("s", "[::1]:80").addr(), "[::1]:80");
        assert_eq!(Instance::new("s", "host").addr(), "host");
    }

    #[test]
    fn generated_ids_sort_by_creation_time() {
        let first = unique();
        assert_eq!(first.len(), 26);
        std::thread::sleep(std::time::Duration::from_millis(2));
        assert!(first < unique());
    }
}
