//! The keys and the record format of a namespace. The form `FORMAT:[PREFIX]` selects those of a framework.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;

use super::address::split;
use super::instance::{Instance, text};
use super::{limits, segment};
use crate::client::Client;
use crate::error::{Error, Result};
use crate::kv::{KeyValue, Keys};
use crate::scan;
use crate::selection::{Selection, Verdict};
use crate::view::PrefixView;

/// It has no slash, so it can't be the key of a record.
const DRAIN_KEY: &str = ".drained";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Format {
    Native,
    GoZero,
    /// With the protocol of the endpoint that callers use.
    Kratos(&'static str),
}

/// Finds and decodes the records of a namespace. In all formats, a key is `<prefix><service>/<id>`.
#[derive(Clone, Debug)]
pub struct Layout {
    namespace: String,
    format: Format,
    prefix: String,
}

impl Layout {
    /// Accepts any text; see [`Self::check`].
    pub fn of(namespace: &str) -> Self {
        let (format, prefix) = match namespace.split_once(':') {
            Some(("go-zero", prefix)) => (Format::GoZero, prefix),
            Some(("kratos-grpc", prefix)) => (Format::Kratos("grpc"), prefix),
            Some(("kratos-http", prefix)) => (Format::Kratos("http"), prefix),
            _ => (Format::Native, ""),
        };

        let prefix = match (format, prefix) {
            (Format::Native, _) => format!("services/{namespace}/"),
            (Format::GoZero, "") => String::new(),
            (Format::Kratos(_), "") => "/microservices/".to_owned(),
            (_, prefix) => format!("{}/", prefix.strip_suffix('/').unwrap_or(prefix)),
        };
        Self { namespace: namespace.to_owned(), format, prefix }
    }

    /// Returns the text that this layout was made of.
    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    /// Returns the part of each key before the service.
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Returns the key that exists while an operator has drained the whole namespace. Whoever may read the records may
    /// read it too.
    pub fn drain_key(&self) -> String {
        format!("{}{DRAIN_KEY}", self.prefix)
    }

    /// Returns whether a framework owns the records.
    pub fn is_of_framework(&self) -> bool {
        self.format != Format::Native
    }

    /// Fails if the namespace is invalid.
    pub fn check(&self) -> Result<()> {
        let namespace = &self.namespace;
        if namespace.starts_with("kratos:") {
            let text = "namespace selects no endpoint, begin it with kratos-grpc: or kratos-http:";
            return Err(Error::invalid(format!("{text} namespace={namespace:?}")));
        }
        if self.is_of_framework() { Ok(()) } else { segment("namespace", namespace).map(drop) }
    }

    /// Returns the prefix of all records, unless the namespace is invalid or read-only.
    pub(super) fn writable_prefix(&self) -> Result<&str> {
        if self.is_of_framework() {
            let text = "namespace is read-only, register and stop its instances through their framework";
            return Err(Error::invalid(format!("{text} namespace={:?}", self.namespace)));
        }
        self.check().map(|()| self.prefix.as_str())
    }

    /// Returns the range that contains the records of one service, or of all.
    pub fn keys(&self, service: Option<&str>) -> Result<Keys> {
        self.check()?;
        Ok(match service {
            Some(service) => Keys::prefix(format!("{}{}/", self.prefix, segment("service", service)?)),
            // Begins after `/`, and so leaves out the keys of Kubernetes and of most other applications.
            None if self.prefix.is_empty() => Keys::range("0"..),
            None => Keys::prefix(&self.prefix),
        })
    }

    /// Follows the records of one service, or of all.
    pub async fn view(&self, client: &Client, service: Option<&str>) -> Result<PrefixView> {
        PrefixView::of_selection(client, self.keys(service)?, Some(Arc::new(self.clone()))).await
    }

    /// Reads the instances of one service, or of all.
    pub(super) async fn get(&self, client: &Client, service: Option<&str>) -> Result<Vec<Instance>> {
        let (_revision, instances) = self.get_at(client, service, 0).await?;
        Ok(instances)
    }

    /// Reads the instances at a revision, or with 0 at the current one. Also returns that revision.
    pub async fn get_at(
        &self,
        client: &Client,
        service: Option<&str>,
        revision: i64,
    ) -> Result<(i64, Vec<Instance>)> {
        let records =
            scan::read(client, &self.keys(service)?, Some(Arc::new(self.clone())), revision).await?;
        Ok((records.revision, records.values().filter_map(|kv| self.read(kv)).collect()))
    }

    /// Returns the service and the id, if this can be the key of a record.
    pub fn names<'a>(&self, key: &'a [u8]) -> Option<(&'a str, &'a str)> {
        let (service, id) = std::str::from_utf8(key).ok()?.strip_prefix(&self.prefix)?.split_once('/')?;
        let is_id = match self.format {
            Format::Native => true,
            Format::GoZero => id.parse::<i64>().is_ok(),
            Format::Kratos(_) => !id.contains('/'),
        };
        (is_id && !service.is_empty()).then_some((service, id))
    }

    /// Decodes a record. Returns `None` if it is invalid or exceeds the limits of a registration.
    pub fn read(&self, kv: &KeyValue) -> Option<Instance> {
        let (service, id) = self.names(&kv.key)?;
        if !limits::is_readable(kv) {
            return None;
        }

        let mut instance = match self.format {
            Format::Native => return Instance::read(&self.namespace, service, id, kv),
            Format::GoZero => go_zero(service, id, kv)?,
            Format::Kratos(protocol) => kratos(service, protocol, &kv.value)?,
        };
        instance.id = id.to_owned();
        instance.namespace = self.namespace.clone();
        instance.check().is_ok().then_some(instance)
    }
}

impl Selection for Layout {
    fn accepts_key(&self, key: &[u8]) -> bool {
        self.names(key).is_some()
    }

    fn is_sparse(&self) -> bool {
        self.is_of_framework()
    }

    fn prefix_bytes(&self) -> usize {
        self.prefix.len()
    }

    fn classify(&self, kv: &KeyValue) -> Verdict {
        let is_oversized = || self.accepts_key(&kv.key) && !limits::is_readable(kv);
        match self.read(kv) {
            Some(instance) => Verdict::Keep { extra_bytes: limits::extra_bytes(&instance, &kv.value) },
            // A framework shares its prefix with other applications.
            None if self.is_of_framework() && !is_oversized() => Verdict::Ignore,
            None if kv.key == self.drain_key() => Verdict::Ignore,
            None => Verdict::Skip,
        }
    }
}

/// Parses a record of go-zero; `None` if the key is not one.
///
/// go-zero stores `host:port` with a lease. The id is that lease in decimal, or a configured number.
fn go_zero(service: &str, id: &str, kv: &KeyValue) -> Option<Instance> {
    // A candidate of an election can have the same value. Its id is the lease in hexadecimal, which may lack letters.
    let is_candidate = id == format!("{:x}", kv.lease) && id != kv.lease.to_string();
    if kv.lease == 0 || is_candidate {
        return None;
    }

    let address = std::str::from_utf8(&kv.value).ok()?;
    Some(Instance::new(service, address).attr("protocol", "grpc"))
}

/// Parses a record of Kratos; `None` if the value is not one of `service`, or has no endpoint for `protocol`.
///
/// Kratos stores JSON with `id`, `name`, `version`, `metadata`, and one URL for each server in `endpoints`.
fn kratos(service: &str, protocol: &str, value: &[u8]) -> Option<Instance> {
    let record = limits::parse(value).filter(|record| record["name"] == service)?;
    let mut addresses = BTreeMap::new();
    for (scheme, address) in record["endpoints"].as_array()?.iter().filter_map(endpoint) {
        addresses.entry(scheme).or_insert(address);
    }

    // Prefer the endpoint without TLS. The scheme of the other one ends with `s`.
    let plain = addresses.get(protocol);
    let address = plain.or_else(|| addresses.get(&format!("{protocol}s")))?;
    let mut instance = Instance::new(service, address).version(text(&record["version"]));
    for (scheme, address) in &addresses {
        let (host, port) = split(address);
        if host == instance.host && port != 0 {
            instance.ports.insert(scheme.clone(), port);
        }
    }

    let metadata = record["metadata"].as_object().into_iter().flatten();
    instance.attrs = metadata.map(|(name, value)| (name.clone(), text(value))).collect();
    // The callers within Kratos also ignore a weight that is no integer.
    if let Some(weight) = instance.attrs.get("weight").and_then(|weight| weight.parse::<i64>().ok()) {
        instance.weight = u32::try_from(weight.max(0)).unwrap_or(u32::MAX);
    }
    Some(instance.attr("protocol", protocol).attr("secure", plain.is_none().to_string()))
}

/// Returns the scheme and the `host:port` of a URL. Early versions of Kratos mark TLS in the query.
fn endpoint(url: &Value) -> Option<(String, &str)> {
    let (scheme, rest) = url.as_str()?.split_once("://")?;
    let is_secure = rest.split(['?', '&']).any(|part| part == "isSecure=true");
    let suffix = if is_secure && !scheme.ends_with('s') { "s" } else { "" };
    let address = rest.split(['/', '?']).next()?;
    Some((format!("{scheme}{suffix}"), address))
}

/// Decodes the record under the key `services/<namespace>/<service>/<id>`.
pub fn read(kv: &KeyValue) -> Option<Instance> {
    let mut names = std::str::from_utf8(&kv.key).ok()?.splitn(4, '/').skip(1);
    let namespace = names.next()?;
    let service = names.next().filter(|service| !service.is_empty())?;
    let id = names.next()?;
    Instance::read(namespace, service, id, kv)
}
