//! Services and checks in Consul's format, from the HTTP API and from service files. Performs no I/O.
//!
//! A field that can change discovery has Consul's meaning and default, or is rejected (decision 58). Errors name fields,
//! and never repeat the URL or the headers of a check.

mod check;
mod fields;
mod file;
mod hcl;
pub(crate) mod node;
pub(crate) mod outside;
mod settings;

use std::collections::BTreeMap;

use folkmoot_client::recipes::registry::Instance;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

pub use self::check::{Check, CheckKind};
pub(crate) use self::fields::{Fields, parse_duration};
use self::fields::{Ignored, Search, unsupported, wrong};
pub use self::file::{ServiceFile, Syntax};
use crate::details::{CHECKS_MAX, Locality, NODE_PART_CHECKS_MAX, NamedPort, ServiceDetails, TaggedAddress};
use crate::error::{Error, Result};
use crate::limits::{Tenant, family};

/// Limit of the tags, and of the attributes. Every subscriber keeps them in memory.
const LABELS_MAX: usize = 256;
const WEIGHT_DEFAULT: u16 = 1;
/// Consul reserves the keys of `Meta` with this start. The attribute for [`ServiceDetails`] is one of them.
const RESERVED_PREFIX: &str = "consul-";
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
    #[serde(default)]
    pub(crate) details: ServiceDetails,
    pub(crate) origin: Origin,
    /// The token or the other host that has registered the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) client: Option<Tenant>,
}

impl Definition {
    /// Parses the body of `agent/service/register`.
    ///
    /// # Errors
    /// The JSON or a field is invalid, or a field is not supported.
    pub fn from_request(json: &[u8]) -> Result<Self> {
        Self::read(Fields::parse(json)?, Origin::Api, &mut Ignored::new())
    }

    /// Reads a service with its checks, and rejects the fields that are not supported. Adds those without an effect to
    /// `ignored`.
    fn read(mut fields: Fields, origin: Origin, ignored: &mut Ignored) -> Result<Self> {
        let has_empty_meta = fields.is_empty_object("Meta");
        let mut instance = read_instance(&mut fields)?;
        let (weight, warning_weight) = read_weights(&mut fields, origin)?;
        instance.weight = weight.into();
        let details = ServiceDetails {
            tagged_addresses: read_tagged_addresses(&mut fields)?,
            warning_weight: warning_weight.map(u32::from),
            enable_tag_override: fields.flag("EnableTagOverride")?,
            has_empty_meta,
            ports: read_ports(&mut fields, &mut instance)?,
            socket_path: fields.text("SocketPath")?,
            locality: read_locality(&mut fields)?,
        };
        validate_for_group(&instance)?;

        // A service in a mesh is also discovered without it. But an application that requests a sidecar reads no
        // warning.
        if uses_mesh(&mut fields)? {
            if origin == Origin::Api {
                return Err(unsupported("Connect"));
            }
            ignored.insert("connect".into());
        }
        fields.expect("Kind", "typical")?;

        // The order gives the checks their numbers, and Consul has another one for files.
        let order = if origin == Origin::File { ["Checks", "Check"] } else { ["Check", "Checks"] };
        let mut checks = fields.objects(order)?;
        // Clients send an empty check for none. In a file, a check has lost its lines, and the instance would pass.
        if origin == Origin::File && checks.iter().any(Fields::is_blank) {
            return Err(wrong("Check", "a target such as http, tcp or ttl, or no check"));
        }
        checks.retain(|check| !check.is_blank());
        fields.finish_definition(ignored)?;

        let count = checks.len();
        let mut definition = Self { instance, checks: Vec::new(), details, origin, client: None };
        for (fields, number) in checks.into_iter().zip(1..) {
            let Instance { id, service, .. } = &definition.instance;
            let default_id =
                if count == 1 { format!("service:{id}") } else { format!("service:{id}:{number}") };
            let default_name = format!("Service '{service}' check");
            definition.add(Check::read(fields, default_id, default_name, origin, ignored)?)?;
        }
        Ok(definition)
    }

    /// Returns the tenant whose shares the instance and its probes use.
    pub(crate) fn tenant(&self) -> Tenant {
        self.client.clone().unwrap_or_else(|| Tenant::Service(family(&self.instance.service).into()))
    }

    /// Adds a check. Fails if there are too many, or if its id is repeated or reserved.
    pub(crate) fn add(&mut self, check: Check) -> Result<()> {
        let checks_max = if node::is_node(&self.instance.id) { NODE_PART_CHECKS_MAX } else { CHECKS_MAX };
        if self.checks.len() == checks_max {
            return Err(Error::invalid(format!(
                "too many checks for one instance or node, remove some limit={checks_max}"
            )));
        }
        // Gateways go by these ids alone, so one instance's check could take other instances out of service.
        let is_reserved = check.id.starts_with(MAINTENANCE_PREFIX)
            || [node::NODE_MAINTENANCE, node::AGENT_ALIVE].contains(&&*check.id);
        if is_reserved || self.checks.iter().any(|other| other.id == check.id) {
            return Err(Error::invalid(format!("check id is repeated or reserved id={:?}", check.id)));
        }

        self.checks.reserve_exact(1);
        self.checks.push(check);
        Ok(())
    }
}

/// Reads the name, id, address, tags and `Meta` of a service. The entries `zone` and `version` of `Meta` become fields.
fn read_instance(fields: &mut Fields) -> Result<Instance> {
    let mut instance = Instance::default();
    instance.service = fields.name("Name")?.ok_or_else(|| wrong("Name", "the name of the service"))?;
    instance.id = fields.name("ID")?.unwrap_or_else(|| instance.service.clone());
    instance.port = fields.port()?;

    // Spring puts an IPv6 address into brackets.
    let address = fields.text("Address")?.unwrap_or_default();
    let bracketed = address.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    instance.host = bracketed.filter(|host| host.contains(':')).unwrap_or(&address).to_owned();

    let tags: Vec<Option<String>> = fields.take("Tags", "a list of strings")?.unwrap_or_default();
    let meta: BTreeMap<String, Option<String>> =
        fields.take("Meta", "one object of strings")?.unwrap_or_default();
    if tags.len().max(meta.len()) > LABELS_MAX {
        return Err(Error::invalid(format!("too many Tags or Meta entries limit={LABELS_MAX}")));
    }
    if meta.keys().any(|key| key.starts_with(RESERVED_PREFIX)) {
        return Err(wrong("Meta", &format!("keys that do not begin with {RESERVED_PREFIX}")));
    }

    instance.tags = tags.into_iter().map(Option::unwrap_or_default).collect();
    for (key, value) in meta {
        let value = value.unwrap_or_default();
        match key.as_str() {
            "zone" if !value.is_empty() => instance.zone = value,
            "version" if !value.is_empty() => instance.version = value,
            _ => drop(instance.attrs.insert(key, value)),
        }
    }
    Ok(instance)
}

/// Validates an instance with stand-ins for its id and for a missing host, which the agent sets later.
fn validate_for_group(instance: &Instance) -> Result<()> {
    let mut sample = instance.clone().id("id");
    if sample.host.is_empty() {
        sample.host = "localhost".into();
    }
    sample.check_for_group()?;
    Ok(())
}

/// Returns the weight while passing and, if the definition has weights, while warning.
fn read_weights(fields: &mut Fields, origin: Origin) -> Result<(u16, Option<u16>)> {
    const POSITIVE: &str = "a weight from 1 to 65535";
    let Some(mut weights) = fields.object("Weights")? else { return Ok((WEIGHT_DEFAULT, None)) };
    // Consul completes the weights of a file, but not those of a request.
    let missing = if origin == Origin::File { WEIGHT_DEFAULT } else { 0 };
    let passing = weights.take("Passing", POSITIVE)?.unwrap_or(missing);
    let warning = weights.take("Warning", "a weight up to 65535")?.unwrap_or(missing);
    weights.finish()?;

    if passing == 0 {
        return Err(wrong("Passing", POSITIVE));
    }
    Ok((passing, Some(warning)))
}

/// Reads `Ports` into the instance's named ports. The default one also becomes its main port.
fn read_ports(fields: &mut Fields, instance: &mut Instance) -> Result<Vec<NamedPort>> {
    let mut ports = Vec::new();
    for mut item in fields.objects(["Ports"])? {
        let name = item.name("Name")?.unwrap_or_default();
        let port = item.port()?;
        let is_repeated = instance.ports.insert(name.clone(), port).is_some();
        if name.trim().is_empty() || is_repeated || port == 0 {
            return Err(wrong("Ports", "a unique Name and a Port above 0 in each element"));
        }
        ports.push(NamedPort { name, port, default: item.flag("Default")? });
        item.finish()?;
    }
    if ports.is_empty() {
        return Ok(ports);
    }

    if instance.port != 0 {
        return Err(wrong("Ports", "either Port or Ports"));
    }
    let defaults: Vec<_> = ports.iter().filter(|named| named.default).map(|named| named.port).collect();
    let [default] = defaults[..] else { return Err(wrong("Ports", "exactly one element with Default")) };
    instance.port = default;
    Ok(ports)
}

fn read_locality(fields: &mut Fields) -> Result<Option<Locality>> {
    fields.refuse_definitions(Search::DirectlyIn("Locality"))?;
    let Some(mut locality) = fields.object("Locality")? else { return Ok(None) };
    let region = locality.name("Region")?.unwrap_or_default();
    let zone = locality.name("Zone")?.unwrap_or_default();
    locality.finish()?;
    Ok(Some(Locality { region, zone }))
}

fn read_tagged_addresses(fields: &mut Fields) -> Result<BTreeMap<String, TaggedAddress>> {
    let objects: BTreeMap<String, Map<String, Value>> =
        fields.take("TaggedAddresses", "an object with Address and Port for each tag")?.unwrap_or_default();

    let mut addresses = BTreeMap::new();
    for (tag, object) in objects {
        let mut fields = Fields(object);
        let address = fields.text("Address")?.unwrap_or_default();
        addresses.insert(tag, TaggedAddress { address, port: fields.port()? });
        fields.finish()?;
    }
    Ok(addresses)
}

/// Takes the field `Connect`, and returns whether it requests anything.
fn uses_mesh(fields: &mut Fields) -> Result<bool> {
    let Some(mut connect) = fields.object("Connect")? else { return Ok(false) };
    // An empty object requests a sidecar or a proxy with all defaults.
    let is_requested = connect.0.values().any(Value::is_object) || !connect.is_blank();

    // A misplaced brace must not hide a check in here. Only the sidecar has checks of its own.
    for mut sidecar in connect.objects(["SidecarService"])? {
        sidecar.discard(&["Check", "Checks"]);
        sidecar.refuse_definitions(Search::AtAnyDepth)?;
    }
    connect.refuse_definitions(Search::AtAnyDepth)?;
    connect.discard(&["Native", "Proxy"]);
    connect.finish()?;
    Ok(is_requested)
}
