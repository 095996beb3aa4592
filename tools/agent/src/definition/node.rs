//! The meta data and the checks of the agent's own node.

use std::collections::BTreeMap;

use folkmoot_client::recipes::registry::Instance;
use serde_json::Value;

use super::fields::{Fields, wrong};
use super::{Definition, Origin, RESERVED_PREFIX};
use crate::details::ServiceDetails;
use crate::error::{Error, Result};

/// The ids of the two definitions that hold the checks of the node. The id of an instance is never empty, and has no
/// control character.
pub const NODE_FROM_API: &str = "";
pub const NODE_FROM_FILES: &str = "\0";
/// The check that stands for the maintenance of a node.
pub const NODE_MAINTENANCE: &str = "_node_maintenance";
/// The check that stands for a running agent.
pub const AGENT_ALIVE: &str = "serfHealth";

/// Consul's limits for the meta data of a node.
const META_ENTRIES_MAX: usize = 64;
const META_KEY_BYTES_MAX: usize = 128;
const META_VALUE_BYTES_MAX: usize = 512;

pub type Meta = BTreeMap<String, String>;

/// Returns whether an id names a part of the node, and no instance.
pub fn is_node(id: &str) -> bool {
    matches!(id, NODE_FROM_API | NODE_FROM_FILES)
}

impl Definition {
    /// Returns a part of the node, without checks. Its service has no name, and its attributes are meta data.
    pub(crate) fn of_node(origin: Origin) -> Self {
        let id = if origin == Origin::File { NODE_FROM_FILES } else { NODE_FROM_API };
        let instance = Instance::default().id(id);
        Self { instance, checks: Vec::new(), details: ServiceDetails::default(), origin, client: None }
    }
}

/// Takes `node_meta` from a file.
pub(super) fn read_meta(fields: &mut Fields) -> Result<Meta> {
    let mut meta = Meta::new();
    for (key, value) in fields.objects(["NodeMeta"])?.into_iter().flat_map(|block| block.0) {
        let Value::String(text) = value else { return Err(wrong("node_meta", "an object of strings")) };
        meta.insert(key, text);
    }
    check_meta(&meta)?;
    Ok(meta)
}

/// Fails for meta data that Consul refuses for an agent.
pub fn check_meta(meta: &Meta) -> Result<()> {
    if meta.len() > META_ENTRIES_MAX {
        return Err(Error::invalid(format!("too many entries of node meta limit={META_ENTRIES_MAX}")));
    }

    for (key, value) in meta {
        let is_word = key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        if !is_word || !(1..=META_KEY_BYTES_MAX).contains(&key.len()) || key.starts_with(RESERVED_PREFIX) {
            return Err(Error::invalid(format!(
                "invalid key of node meta, use up to {META_KEY_BYTES_MAX} letters, digits, - and _, without \
                 {RESERVED_PREFIX} at the start key={key:?}"
            )));
        }
        if value.len() > META_VALUE_BYTES_MAX {
            return Err(Error::invalid(format!(
                "value of node meta too long key={key:?} limit_bytes={META_VALUE_BYTES_MAX}"
            )));
        }
    }
    Ok(())
}
