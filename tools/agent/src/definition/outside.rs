//! The bodies of `catalog/register` and `catalog/deregister`.

use folkmoot_client::recipes::registry::{CheckStatus, Health, Instance};
use serde_json::Value;

use super::fields::{Fields, Ignored, is_unset, unsupported, wrong};
use super::{Definition, Origin, read_locality};
use crate::catalog::is_service_name;
use crate::details::{CheckDetails, NodeDetails, StatedCheck};
use crate::error::Result;

/// The lengths of the groups of digits in a UUID.
const UUID_GROUPS: [usize; 5] = [8, 4, 4, 4, 12];

/// A change of a node that has no agent.
pub struct Request {
    pub node: String,
    pub datacenter: Option<String>,
    pub change: Change,
}

pub enum Change {
    Register(Box<Registration>),
    RemoveService(String),
    RemoveCheck(String),
    RemoveNode,
}

pub struct Registration {
    pub address: String,
    /// Without checks.
    pub node: NodeDetails,
    /// Whether an existing node keeps its address and its details.
    pub skips_node: bool,
    pub service: Option<Definition>,
    /// With the id of their instance, or `None` for a check of the node.
    pub checks: Vec<(Option<String>, StatedCheck)>,
}

impl Request {
    pub fn register(json: &[u8]) -> Result<Self> {
        let mut fields = Fields::parse(json)?;
        let name = read_name(&mut fields)?;
        let skips_node = fields.flag("SkipNodeUpdate")?;
        let address = fields.name("Address")?.unwrap_or_default();
        if address.is_empty() && !skips_node {
            return Err(wrong("Address", "the address or the host name of the node"));
        }
        let mut sample = Instance::new("sample", "").id("sample");
        sample.host.clone_from(&address);
        if !address.is_empty() && sample.check_for_group().is_err() {
            return Err(wrong("Address", "one host that callers can reach, without a scheme or a port"));
        }

        let node = NodeDetails {
            is_outside: true,
            id: read_id(&mut fields)?,
            meta: fields.take("NodeMeta", "one object of strings")?.unwrap_or_default(),
            tagged_addresses: fields.take("TaggedAddresses", "one object of strings")?.unwrap_or_default(),
            checks: Vec::new(),
            locality: read_locality(&mut fields)?,
        };
        let service = fields.object("Service")?.map(read_service).transpose()?;
        let checks = fields.objects(["Checks", "Check"])?;
        let checks = checks.into_iter().map(|check| read_check(check, &name)).collect::<Result<_>>()?;

        let registration = Registration { address, node, skips_node, service, checks };
        Self::finish(fields, name, Change::Register(Box::new(registration)))
    }

    pub fn deregister(json: &[u8]) -> Result<Self> {
        let mut fields = Fields::parse(json)?;
        let name = read_name(&mut fields)?;
        let change = match (fields.name("ServiceID")?, fields.name("CheckID")?) {
            (Some(id), _) => Change::RemoveService(id),
            (None, Some(id)) => Change::RemoveCheck(id),
            (None, None) => Change::RemoveNode,
        };
        fields.discard(&["Address", "Locality"]);
        Self::finish(fields, name, change)
    }

    fn finish(mut fields: Fields, node: String, change: Change) -> Result<Self> {
        let datacenter = fields.name("Datacenter")?;
        fields.discard(&["WriteRequest"]);
        fields.finish_definition(&mut Ignored::new())?;
        Ok(Self { node, datacenter, change })
    }
}

/// Takes the name of the node. It becomes a segment of keys, and follows the last `@` in the ids of its instances.
fn read_name(fields: &mut Fields) -> Result<String> {
    let name = fields.name("Node")?.filter(|name| is_service_name(name) && !name.contains('@'));
    name.ok_or_else(|| wrong("Node", "the name of the node, without / and @"))
}

fn read_id(fields: &mut Fields) -> Result<String> {
    let Some(id) = fields.text("ID")? else { return Ok(String::new()) };
    let is_hexadecimal = id.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
    if is_hexadecimal && id.split('-').map(str::len).eq(UUID_GROUPS) {
        Ok(id)
    } else {
        Err(wrong("ID", "a UUID"))
    }
}

/// Reads a service in the form in which the catalog returns it.
fn read_service(mut fields: Fields) -> Result<Definition> {
    let name = fields.name("Service")?.ok_or_else(|| wrong("Service", "the name of the service"))?;
    fields.discard(&["Name", "CreateIndex", "ModifyIndex", "ContentHash", "Datacenter"]);
    fields.0.insert("Name".into(), name.into());
    // Go's client sends weights of 0 for none.
    if let Some(weights) = fields.object("Weights")?.filter(|weights| !weights.is_blank()) {
        fields.0.insert("Weights".into(), Value::Object(weights.0));
    }

    let definition = Definition::read(fields, Origin::Api, &mut Ignored::new())?;
    if definition.checks.is_empty() { Ok(definition) } else { Err(unsupported("Service.Check")) }
}

fn read_check(mut fields: Fields, node: &str) -> Result<(Option<String>, StatedCheck)> {
    if fields.name("Node")?.is_some_and(|stated| !stated.eq_ignore_ascii_case(node)) {
        return Err(wrong("Check.Node", "the node of the request"));
    }
    let instance = fields.name("ServiceID")?;
    let name = fields.name("Name")?;
    let id =
        fields.name("CheckID")?.or(name.clone()).ok_or_else(|| wrong("CheckID", "the id of the check"))?;
    let status = fields.status()?.unwrap_or(Health::Down);

    let mut definition = fields.object("Definition")?.map(|fields| fields.0).unwrap_or_default();
    definition.retain(|_, value| !is_unset(value) && value != "0s");
    let implied_kind =
        definition.keys().map(|key| key.to_ascii_lowercase()).find(|key| key == "http" || key == "tcp");
    let details = CheckDetails {
        kind: fields.name("Type")?.or(implied_kind).unwrap_or_default(),
        interval: fields.name("Interval")?.unwrap_or_default(),
        timeout: fields.name("Timeout")?.unwrap_or_default(),
        notes: fields.text("Notes")?.unwrap_or_default(),
        output: fields.text("Output")?.unwrap_or_default(),
        definition,
    };

    fields.discard(&["ServiceName", "ServiceTags", "CreateIndex", "ModifyIndex"]);
    fields.finish_definition(&mut Ignored::new())?;
    Ok((instance, StatedCheck { state: CheckStatus { id, name: name.unwrap_or_default(), status }, details }))
}
