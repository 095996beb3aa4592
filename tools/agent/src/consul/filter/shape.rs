//! The selectors of each kind of row. Those of Connect are valid, and select zero values.

use Shape::{Boolean, Integer, List, Map, Record, Text};

/// The type of a value, which decides the selectors below it and the operators on it.
pub enum Shape {
    /// A string.
    Text,
    /// A number of 64 bits, with a sign.
    Integer,
    /// `true` or `false`.
    Boolean,
    /// Elements of one shape.
    List(&'static Shape),
    /// Values of one shape, under any keys.
    Map(&'static Shape),
    /// Fields with fixed names.
    Record(&'static [(&'static str, Shape)]),
}

/// One step from a row towards the selected values.
pub(super) enum Step {
    Field(&'static str),
    Key(String),
    AnyElement,
}

impl Shape {
    /// Appends the steps for one part of a selector, and returns the shape there. An error lists the valid names.
    pub(super) fn descend(&self, name: &str, path: &mut Vec<Step>) -> Result<&'static Self, String> {
        match self {
            Record(fields) => {
                let Some((field, shape)) = fields.iter().find(|(field, _)| *field == name) else {
                    let names: Vec<_> = fields.iter().map(|(field, _)| *field).collect();
                    return Err(format!("unknown selector {name:?}, use one of {}", names.join(", ")));
                };
                path.push(Step::Field(field));
                Ok(shape)
            }
            Map(shape) => {
                path.push(Step::Key(name.into()));
                Ok(shape)
            }
            List(shape) => {
                path.push(Step::AnyElement);
                shape.descend(name, path)
            }
            Text | Integer | Boolean => Err(format!("unknown selector {name:?}, its parent has no fields")),
        }
    }

    /// Returns the advice for an operator that does not apply.
    pub(super) fn advice(&self) -> &'static str {
        match self {
            Text => "use ==, !=, in, contains or matches",
            Integer | Boolean => "use == or !=",
            List(Text) | Map(_) => "use in, contains or is empty",
            List(_) | Record(_) => "select one of its fields",
        }
    }
}

const ADDRESS: Shape = Record(&[("Address", Text), ("Port", Integer)]);
const WEIGHTS: Shape = Record(&[("Passing", Integer), ("Warning", Integer)]);
const CONNECT: Shape = Record(&[("Native", Boolean)]);
const MESH_GATEWAY: Shape = Record(&[("Mode", Text)]);
const TRANSPARENT_PROXY: Shape = Record(&[("OutboundListenerPort", Integer), ("DialedDirectly", Boolean)]);
const UPSTREAM: Shape = Record(&[
    ("Datacenter", Text),
    ("DestinationType", Text),
    ("DestinationNamespace", Text),
    ("DestinationName", Text),
    ("LocalBindAddress", Text),
    ("LocalBindPort", Integer),
    ("MeshGateway", MESH_GATEWAY),
]);
const EXPOSED_PATH: Shape = Record(&[
    ("ListenerPort", Integer),
    ("Path", Text),
    ("LocalPathPort", Integer),
    ("Protocol", Text),
    ("ParsedFromCheck", Boolean),
]);
const EXPOSE: Shape = Record(&[("Checks", Boolean), ("Paths", List(&EXPOSED_PATH))]);
const PROXY: Shape = Record(&[
    ("DestinationServiceName", Text),
    ("DestinationServiceID", Text),
    ("LocalServiceAddress", Text),
    ("LocalServicePort", Integer),
    ("Mode", Text),
    ("TransparentProxy", TRANSPARENT_PROXY),
    ("Upstreams", List(&UPSTREAM)),
    ("MeshGateway", MESH_GATEWAY),
    ("Expose", EXPOSE),
]);

/// A row of `catalog/nodes`.
pub const NODE: Shape = Record(&[
    ("ID", Text),
    ("Node", Text),
    ("Address", Text),
    ("Datacenter", Text),
    ("TaggedAddresses", Map(&Text)),
    ("Meta", Map(&Text)),
]);

/// A service of an agent or a node.
pub const SERVICE: Shape = Record(&[
    ("Kind", Text),
    ("ID", Text),
    ("Service", Text),
    ("Tags", List(&Text)),
    ("Address", Text),
    ("TaggedAddresses", Map(&ADDRESS)),
    ("Meta", Map(&Text)),
    ("Port", Integer),
    ("SocketPath", Text),
    ("Weights", WEIGHTS),
    ("EnableTagOverride", Boolean),
    ("Proxy", PROXY),
    ("Connect", CONNECT),
]);

/// A row of any list of checks.
pub const CHECK: Shape = Record(&[
    ("Node", Text),
    ("CheckID", Text),
    ("Name", Text),
    ("Status", Text),
    ("Notes", Text),
    ("Output", Text),
    ("Type", Text),
    ("ServiceID", Text),
    ("ServiceName", Text),
    ("ServiceTags", List(&Text)),
]);

/// A row of `health/service/S`.
pub const HEALTH: Shape = Record(&[("Node", NODE), ("Service", SERVICE), ("Checks", List(&CHECK))]);

/// A row of `catalog/service/S`. `catalog/services` filters these rows too, before it groups them.
pub const CATALOG: Shape = Record(&[
    ("ID", Text),
    ("Node", Text),
    ("Address", Text),
    ("Datacenter", Text),
    ("TaggedAddresses", Map(&Text)),
    ("NodeMeta", Map(&Text)),
    ("ServiceKind", Text),
    ("ServiceID", Text),
    ("ServiceName", Text),
    ("ServiceTags", List(&Text)),
    ("ServiceAddress", Text),
    ("ServiceTaggedAddresses", Map(&ADDRESS)),
    ("ServiceMeta", Map(&Text)),
    ("ServicePort", Integer),
    ("ServiceSocketPath", Text),
    ("ServiceWeights", WEIGHTS),
    ("ServiceEnableTagOverride", Boolean),
    ("ServiceProxy", PROXY),
    ("ServiceConnect", CONNECT),
]);
