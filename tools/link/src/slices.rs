//! Converts between EndpointSlices and instances. Performs no I/O.

use std::collections::BTreeMap;
use std::net::IpAddr;

use folkmoot_client::recipes::registry::{Health, Instance};
use serde::{Deserialize, Deserializer, Serialize};

use crate::state::{Original, Originals};
use crate::trust::Reach;

/// Kubernetes' label for the Service of a slice.
pub(crate) const SERVICE_LABEL: &str = "kubernetes.io/service-name";
/// Has the name of the link on every object that a link has made.
pub(crate) const LINK_LABEL: &str = "folkmoot.io/link";
/// Kubernetes' label for the writer of a slice, and its value for all links.
pub(crate) const MANAGER_LABEL: &str = "endpointslice.kubernetes.io/managed-by";
pub(crate) const LINK_MANAGER: &str = "link.folkmoot.io";
const TERMINATING: &str = "the pod is terminating";
/// The name of the Service port that leads to each instance's main port.
pub(crate) const MAIN_PORT: &str = "default";
/// Kubernetes' limit for one slice.
const ENDPOINTS_MAX: usize = 1000;
/// The registry's limit for one instance.
const PORTS_MAX: usize = 256;
const NAME_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;
/// Estimated memory of an original without its ports, and of each port.
const ORIGINAL_BYTES: usize = 2048;
const PORT_BYTES: usize = 128;

/// Returns whether a text is a valid name for a namespace, a Service or a port.
pub(crate) fn is_dns_label(text: &str) -> bool {
    is_label_value(text) && text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
}

/// Returns whether a text is a valid, non-empty value for a label.
pub(crate) fn is_label_value(text: &str) -> bool {
    let is_alphanumeric = |letter: char| letter.is_ascii_alphanumeric();
    text.len() <= LABEL_BYTES_MAX
        && text.starts_with(is_alphanumeric)
        && text.ends_with(is_alphanumeric)
        && text.chars().all(|letter| is_alphanumeric(letter) || "-_.".contains(letter))
}

/// Kubernetes writes `null` for some empty lists.
pub(crate) fn or_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    from: D,
) -> Result<T, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or_default())
}

/// A page of a list.
#[derive(Deserialize)]
#[serde(bound = "T: Deserialize<'de>")]
pub(crate) struct List<T> {
    pub metadata: Metadata,
    #[serde(deserialize_with = "or_default")]
    pub items: Vec<T>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Metadata {
    pub name: String,
    pub uid: String,
    pub resource_version: String,
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
    /// In a list, the token for the next page.
    pub r#continue: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Slice {
    pub metadata: Metadata,
    #[serde(deserialize_with = "or_default")]
    pub endpoints: Vec<Endpoint>,
    #[serde(deserialize_with = "or_default")]
    pub ports: Vec<Port>,
    /// Set in place of the content, by [`Self::compacted`].
    #[serde(skip)]
    is_too_large: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Endpoint {
    addresses: Vec<String>,
    conditions: Conditions,
    #[serde(skip_serializing_if = "Option::is_none")]
    zone: Option<String>,
    #[serde(skip_serializing)]
    node_name: Option<String>,
    #[serde(skip_serializing)]
    target_ref: Option<Target>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Conditions {
    ready: Option<bool>,
    serving: Option<bool>,
    terminating: Option<bool>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
struct Target {
    name: String,
    uid: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Port {
    pub name: String,
    /// Wider than a port, so that one invalid slice doesn't make a whole list unreadable.
    pub port: Option<i64>,
    pub protocol: Option<String>,
    #[serde(skip_serializing)]
    pub app_protocol: Option<String>,
}

impl Port {
    pub fn tcp(name: &str, port: u16) -> Self {
        Self {
            name: name.to_owned(),
            port: Some(port.into()),
            protocol: Some("TCP".into()),
            app_protocol: None,
        }
    }

    fn number(&self) -> Option<u16> {
        u16::try_from(self.port?).ok().filter(|number| *number != 0)
    }

    fn is_grpc(&self) -> bool {
        self.name == "grpc" || matches!(self.app_protocol.as_deref(), Some("grpc" | "kubernetes.io/h2c"))
    }
}

/// Returns the first port that a gateway can call, or else the first of any protocol.
pub(crate) fn first_port(ports: &[Port]) -> Option<&Port> {
    let is_tcp = |port: &&Port| port.protocol.as_deref().is_none_or(|protocol| protocol == "TCP");
    ports.iter().find(is_tcp).or(ports.first())
}

impl Slice {
    /// Returns the name of its Service, unless it has none, or a link has written it.
    pub fn service(&self) -> Option<&str> {
        let labels = &self.metadata.labels;
        let name = labels.get(SERVICE_LABEL).filter(|name| is_dns_label(name))?;
        labels.get(MANAGER_LABEL).is_none_or(|manager| manager != LINK_MANAGER).then_some(name)
    }

    /// Returns the parts that its originals need.
    pub fn compacted(mut self) -> Self {
        if !self.is_plausible() {
            return Self { is_too_large: true, ..Self::default() };
        }
        // Kubernetes gives further addresses no meaning.
        for endpoint in &mut self.endpoints {
            endpoint.addresses.truncate(1);
            endpoint.addresses.shrink_to_fit();
        }
        Self { metadata: Metadata::default(), ..self }
    }

    /// Returns an upper bound for the memory of its originals.
    pub fn originals_bytes(&self) -> usize {
        let endpoints = self.endpoints.len().min(ENDPOINTS_MAX);
        (1 + endpoints) * (ORIGINAL_BYTES + PORT_BYTES * self.ports.len().min(PORTS_MAX))
    }

    /// Returns whether it is within the limits that a real API server enforces.
    fn is_plausible(&self) -> bool {
        let is_short = |text: &String| text.len() <= NAME_BYTES_MAX;
        let is_plausible = |endpoint: &Endpoint| {
            let target = endpoint.target_ref.iter().flat_map(|target| [&target.name, &target.uid]);
            let texts =
                endpoint.addresses.first().into_iter().chain(&endpoint.zone).chain(&endpoint.node_name);
            texts.chain(target).all(is_short)
        };
        self.endpoints.len() <= ENDPOINTS_MAX
            && self.endpoints.iter().all(is_plausible)
            && self.ports.len() <= PORTS_MAX
            && self.ports.iter().all(|port| port.name.len() <= LABEL_BYTES_MAX)
            && self.ports.iter().flat_map(|port| port.protocol.iter().chain(&port.app_protocol)).all(is_short)
    }

    /// Returns the main port, which the Service names unless it has no ports.
    ///
    /// # Errors
    /// The slice lacks it. Kubernetes puts the pods without a named target port into slices of their own.
    fn main_port(&self, name: Option<&str>) -> Result<Option<&Port>, &'static str> {
        let Some(name) = name else { return Ok(first_port(&self.ports)) };
        let port = self.ports.iter().find(|port| port.name == name && port.port.is_some());
        port.map(Some).ok_or("it lacks the main port of its Service")
    }

    /// Returns why none of its endpoints can be read.
    fn defect(&self) -> Option<&'static str> {
        if self.is_too_large {
            return Some("the EndpointSlice is too large");
        }
        let has_invalid_port = self.ports.iter().any(|port| port.port.is_some() && port.number().is_none());
        has_invalid_port.then_some("the EndpointSlice has an invalid port number")
    }

    /// Returns what its instances have in common.
    fn template(&self, service: &str, main_port: Option<&Port>) -> Instance {
        let mut template = Instance::new(service, "");
        template.port = main_port.and_then(Port::number).unwrap_or(0);
        let named = self.ports.iter().filter(|port| !port.name.is_empty());
        template.ports = named.filter_map(|port| Some((port.name.clone(), port.number()?))).collect();
        if main_port.is_some_and(Port::is_grpc) {
            template = template.attr("protocol", "grpc");
        }
        template
    }
}

/// Returns the endpoints of a Service by `<service>/<address>:<port>`. `slices` are compacted, and by their names.
pub(crate) fn originals(
    service: &str,
    main_port: Option<&str>,
    slices: &BTreeMap<String, Slice>,
) -> Originals {
    let usable =
        slices.values().filter(|slice| slice.defect().is_none() && slice.main_port(main_port).is_ok());
    let has_ready = usable.flat_map(|slice| &slice.endpoints).any(|endpoint| endpoint.conditions.is_ready());

    let mut originals = Originals::new();
    for (name, slice) in slices {
        if let Some(reason) = slice.defect() {
            let name: String = name.chars().take(NAME_BYTES_MAX).collect();
            originals.insert(format!("{service}/{name}"), Err(reason));
            continue;
        }

        let template = slice.main_port(main_port).map(|port| slice.template(service, port));
        for endpoint in &slice.endpoints {
            let Some(host) = endpoint.addresses.first() else { continue };
            let original =
                template.clone().map(|template| Box::new(endpoint.instance(template, host, has_ready)));
            let id = original.as_ref().map_or(host, |instance| &instance.id);
            add_original(&mut originals, format!("{service}/{id}"), original);
        }
    }
    originals
}

/// Adds an original. An endpoint can be in two slices for a moment, or pass to a new pod; the serving one counts then.
fn add_original(originals: &mut Originals, name: String, original: Original) {
    let takes_calls = |known: &Original| known.as_ref().is_ok_and(|instance| instance.takes_calls());
    if !originals.get(&name).is_some_and(takes_calls) {
        originals.insert(name, original);
    }
}

/// In Kubernetes' API, `ready` and `serving` are true unless they are set, and `terminating` is false.
impl Conditions {
    fn is_ready(self) -> bool {
        self.ready != Some(false) && self.terminating != Some(true)
    }

    fn serves_while_terminating(self) -> bool {
        self.serving != Some(false) && self.terminating == Some(true)
    }
}

impl Endpoint {
    /// `has_ready` is whether any endpoint of the Service is ready.
    fn instance(&self, mut instance: Instance, host: &str, has_ready: bool) -> Instance {
        host.clone_into(&mut instance.host);
        instance.id = instance.addr();
        instance.zone = self.zone.clone().unwrap_or_default();

        // A slice doesn't tell a new pod from a failed one, and a new one must not count as a failure.
        let (health, reason) = match self.conditions {
            Conditions { terminating: Some(true), .. } => (Health::Draining, TERMINATING),
            Conditions { ready: Some(false), .. } => (Health::Starting, "the pod is not ready"),
            _ => (Health::Up, ""),
        };
        // Beside a ready pod it must drain, because some gateways also call degraded instances.
        if !has_ready && self.conditions.serves_while_terminating() {
            instance.make_last_resort(TERMINATING);
        } else {
            instance.health = health;
            reason.clone_into(&mut instance.reason);
        }

        if let Some(target) = &self.target_ref {
            instance.incarnation.clone_from(&target.uid);
            instance = instance.attr("kubernetes-pod", &target.name);
        }
        if let Some(node) = &self.node_name {
            instance = instance.attr("kubernetes-node", node);
        }
        instance
    }
}

/// The content of a slice that a link writes.
#[derive(Debug, PartialEq)]
pub(crate) struct WantedSlice {
    /// Tells the slices of one Service apart, and is the same for the same ports.
    pub group: String,
    pub address_type: &'static str,
    pub ports: Vec<Port>,
    pub endpoints: Vec<Endpoint>,
}

/// Returns the address of an instance, or the reason why it can't be an endpoint.
pub(crate) fn endpoint_address(instance: &Instance) -> Result<IpAddr, &'static str> {
    let ip =
        instance.host.parse::<IpAddr>().map_err(|_| "Kubernetes needs an IP address, not a host name")?;
    let ip = ip.to_canonical();
    // Kubernetes rejects most of these, and pods must not be led to the others.
    if Reach::of_ip(ip) != Reach::Network {
        return Err("its address is loopback, link-local, multicast or a metadata service");
    }
    if ports_of(instance).next().is_none() {
        return Err("it has no port that a Service can name");
    }
    Ok(ip)
}

/// Returns the ports of an instance under the names that they have in a Service, the main one first.
pub(crate) fn ports_of(instance: &Instance) -> impl Iterator<Item = (&str, u16)> {
    let main = (instance.port != 0).then_some((MAIN_PORT, instance.port));
    let named = instance.ports.iter().filter(|(name, _)| is_dns_label(name) && *name != MAIN_PORT);
    main.into_iter().chain(named.map(|(name, port)| (name.as_str(), *port)))
}

/// Groups instances into slices. All endpoints of a slice share an IP family and their port numbers.
///
/// `port_names` are those of the Service.
pub(crate) fn slices_of(instances: &[(IpAddr, Instance)], port_names: &[String]) -> Vec<WantedSlice> {
    let has_up =
        instances.iter().any(|(_, instance)| instance.health == Health::Up && instance.takes_calls());

    let mut groups = BTreeMap::<(bool, Vec<Port>), BTreeMap<IpAddr, Endpoint>>::new();
    for (ip, instance) in instances {
        let is_ready = instance.takes_calls() && (instance.health == Health::Up || !has_up);
        let conditions = Conditions {
            ready: Some(is_ready),
            serving: Some(is_ready),
            terminating: Some(instance.health == Health::Draining),
        };
        let zone = Some(instance.zone.clone()).filter(|zone| is_label_value(zone));
        let endpoint = Endpoint { addresses: vec![ip.to_string()], conditions, zone, ..Endpoint::default() };

        let served = ports_of(instance).filter(|(name, _)| port_names.iter().any(|known| known == name));
        let ports = served.map(|(name, port)| Port::tcp(name, port)).collect();
        let group = groups.entry((ip.is_ipv6(), ports)).or_default();
        // A restarted instance has two records until the old lease expires.
        if is_ready || !group.contains_key(ip) {
            group.insert(*ip, endpoint);
        }
    }

    let mut slices = Vec::new();
    for ((is_ipv6, ports), endpoints) in groups {
        let address_type = if is_ipv6 { "IPv6" } else { "IPv4" };
        let numbers: String =
            ports.iter().map(|port| format!(" {}={}", port.name, port.port.unwrap_or(0))).collect();
        let endpoints: Vec<_> = endpoints.into_values().collect();
        for (position, part) in endpoints.chunks(ENDPOINTS_MAX).enumerate() {
            let group = format!("{address_type} {position}{numbers}");
            slices.push(WantedSlice { group, address_type, ports: ports.clone(), endpoints: part.to_vec() });
        }
    }
    slices
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn no_local_address_becomes_an_endpoint() {
        let address = |address: &str| endpoint_address(&Instance::new("api", address));
        let local =
            "127.0.0.1 [::ffff:127.0.0.1] [::127.0.0.1] [64:ff9b::169.254.0.1] [fd00:ec2::254] localhost";
        for host in local.split(' ') {
            assert!(address(&format!("{host}:80")).is_err(), "{host}");
        }
        assert_eq!(address("[::ffff:10.0.0.1]:80"), Ok([10, 0, 0, 1].into()));
    }

    #[test]
    fn a_last_resort_is_ready_only_while_no_instance_is_up() {
        let is_ready_beside = |health| {
            let mut last_resort = Instance::new("api", "10.0.0.1:80");
            last_resort.make_last_resort("its lease has expired");
            let other = Instance::new("api", "10.0.0.2:80").health(health);
            let instances = [([10, 0, 0, 1].into(), last_resort), ([10, 0, 0, 2].into(), other)];
            slices_of(&instances, &[MAIN_PORT.to_owned()])[0].endpoints[0].conditions.is_ready()
        };
        assert!(!is_ready_beside(Health::Up));
        assert!([Health::Starting, Health::Draining, Health::Down].into_iter().all(is_ready_beside));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn slices_are_valid_and_hold_every_healthy_instance(
            specs in prop::collection::vec((any::<bool>(), 1..3000u32, 80..82u16, any::<bool>()), 0..6000),
        ) {
            let instance = |&(is_ipv6, host, port, is_up): &(bool, u32, u16, bool)| {
                let ip: IpAddr = match is_ipv6 && host % 8 == 0 {
                    true => std::net::Ipv6Addr::from_bits(0xfd00 << 112 | u128::from(host)).into(),
                    false => std::net::Ipv4Addr::from_bits(10 << 24 | host).into(),
                };
                let address = std::net::SocketAddr::new(ip, port).to_string();
                (ip, Instance::new("api", address).health(if is_up { Health::Up } else { Health::Down }))
            };
            let instances: Vec<_> = specs.iter().map(instance).collect();

            let slices = slices_of(&instances, &[MAIN_PORT.to_owned()]);

            let mut ready = BTreeSet::new();
            for slice in &slices {
                prop_assert!(slice.endpoints.len() <= 1000);
                for endpoint in &slice.endpoints {
                    let ip: IpAddr = endpoint.addresses[0].parse().unwrap();
                    prop_assert_eq!(ip.is_ipv6(), slice.address_type == "IPv6");
                    if endpoint.conditions.ready == Some(true) {
                        prop_assert!(ready.insert((ip, slice.ports[0].number().unwrap())));
                    }
                }
            }
            let healthy = instances.iter().filter(|(_, instance)| instance.health == Health::Up);
            prop_assert_eq!(ready, healthy.map(|(ip, instance)| (*ip, instance.port)).collect());
            prop_assert_eq!(BTreeSet::from_iter(slices.iter().map(|slice| &slice.group)).len(), slices.len());
        }
    }
}
