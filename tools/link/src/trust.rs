//! What a link accepts from its source, which is untrusted. Performs no I/O.
//!
//! A copy may only say where its own service runs. So none of its fields leads a caller to the caller's own machine or
//! to its cloud's metadata service, and none configures a gateway.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use folkmoot_client::recipes::registry::Instance;
use serde_json::{Map, Value};

/// In a set of services, stands for all.
const ALL_SERVICES: &str = "*";
/// The attribute in which an agent stores the rest of a Consul registration, as JSON.
const DETAILS_ATTRIBUTE: &str = "consul-details";
/// The default prefixes of Traefik's and Fabio's tags.
const GATEWAY_PREFIXES: [&str; 2] = ["traefik.", "urlprefix-"];
/// The parts that identify Traefik's tags under any prefix.
const TRAEFIK_SECTIONS: &str = ".http.routers. .http.services. .http.middlewares. .http.serverstransports. \
    .tcp.routers. .tcp.services. .tcp.middlewares. .tcp.serverstransports. .udp.routers. .udp.services. \
    .tls.stores. .consulcatalog.";
/// The names of loopback in the usual `/etc/hosts`, without `.localdomain`.
const LOOPBACK_NAMES: [&str; 5] = ["localhost", "localhost4", "localhost6", "ip6-localhost", "ip6-loopback"];
const METADATA_NAME: &str = "metadata.google.internal";
/// The metadata services that have no link-local address: those of Alibaba and Azure.
const METADATA_IPV4: [Ipv4Addr; 2] = [Ipv4Addr::new(100, 100, 100, 200), Ipv4Addr::new(168, 63, 129, 16)];
/// Limit of a tag's name in a report.
const NAME_CHARS_MAX: usize = 80;

/// The exceptions that an operator makes for a source. In each set of services, `*` stands for all.
#[derive(Clone, Debug, Default)]
pub struct Trust {
    /// The services whose copies keep the tags and attributes that configure a gateway.
    pub gateway_tags: BTreeSet<String>,
    /// The services whose copies may have a host name, which the source can point at any address.
    pub host_names: BTreeSet<String>,
    /// Further prefixes of the tags that configure a gateway.
    pub gateway_prefixes: Vec<String>,
    /// Whether to leave such tags out without a report.
    pub ignores_gateway_tags: bool,
}

impl Trust {
    /// Returns the services that an exception names.
    pub(crate) fn services(&self) -> impl Iterator<Item = &String> {
        self.gateway_tags.union(&self.host_names).filter(|name| *name != ALL_SERVICES)
    }
}

/// Where a host leads its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    /// An IP address that means the same to every caller.
    Network,
    /// Wherever DNS says.
    Name,
    Loopback,
    /// A link-local, unspecified or multicast address, or a cloud's metadata service.
    Special,
    /// Neither a usual IP address nor a name. Resolvers read `0177.1` and `2130706433` as addresses, and not all alike.
    Unclear,
}

impl Reach {
    pub fn of_host(host: &str) -> Self {
        if let Ok(ip) = host.parse() {
            return Self::of_ip(ip);
        }

        let name = host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase();
        let (first, rest) = name.split_once('.').unwrap_or((&name, ""));
        let last = name.rsplit('.').next().unwrap_or_default();
        let is_number = match last.strip_prefix("0x") {
            Some(digits) => digits.bytes().all(|byte| byte.is_ascii_hexdigit()),
            None => last.bytes().all(|byte| byte.is_ascii_digit()),
        };
        let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        let is_in_hosts_file =
            LOOPBACK_NAMES.contains(&first) && (rest.is_empty() || rest.starts_with("localdomain"));

        if is_number || !is_plain {
            Self::Unclear
        } else if is_in_hosts_file || last == "localhost" {
            Self::Loopback
        } else if name == METADATA_NAME {
            Self::Special
        } else {
            Self::Name
        }
    }

    pub fn of_ip(ip: IpAddr) -> Self {
        let is_special = match ip {
            _ if ip.is_loopback() => return Self::Loopback,
            IpAddr::V4(ip) => {
                let is_this_network = ip.octets()[0] == 0;
                is_this_network || ip.is_link_local() || ip.is_broadcast() || METADATA_IPV4.contains(&ip)
            }
            IpAddr::V6(ip) => match embedded_ipv4(ip) {
                Some(embedded) => return Self::of_ip(embedded.into()),
                None => ip.is_unicast_link_local() || is_metadata(ip),
            },
        };
        if is_special || ip.is_multicast() { Self::Special } else { Self::Network }
    }

    /// Classifies a host, `HOST:PORT` or a URL.
    pub fn of_address(text: &str) -> Self {
        let text = text.trim();
        let rest = text.split_once("://").map_or(text, |(_, rest)| rest);
        let authority = rest.split(['/', '?', '#', '\\']).next().unwrap_or_default();
        let authority = authority.rsplit('@').next().unwrap_or_default();

        let host = match (authority.strip_prefix('['), authority.split_once(':')) {
            (Some(bracketed), _) => bracketed.split(']').next().unwrap_or_default(),
            (None, Some((host, port))) if !port.contains(':') => host,
            _ => authority,
        };
        // A zone selects an interface for the same address.
        let without_zone = host.split_once('%').map(|(ip, _)| ip).filter(|ip| ip.contains(':'));
        Self::of_host(without_zone.unwrap_or(host))
    }
}

/// Returns the IPv4 address that an IPv6 address stands for: compatible, mapped, translated, or behind NAT64.
fn embedded_ipv4(ip: Ipv6Addr) -> Option<Ipv4Addr> {
    let [.., first, second, third, fourth] = ip.octets();
    let is_embedded = matches!(
        ip.segments(),
        [0, 0, 0, 0, 0, 0 | 0xffff, ..] | [0, 0, 0, 0, 0xffff, 0, ..] | [0x64, 0xff9b, 0, 0, 0, 0, ..]
    );
    is_embedded.then_some(Ipv4Addr::new(first, second, third, fourth))
}

/// Returns whether this is the metadata service of AWS, Google or Oracle.
fn is_metadata(ip: Ipv6Addr) -> bool {
    matches!(
        ip.segments(),
        [0xfd00, 0xec2, 0, 0, 0, 0, 0, _]
            | [0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254]
            | [0xfd00, 0xc1, 0, 0, 0, 0, 0xa9fe, 0xa9fe]
    )
}

/// Applies the rule to the instances of one source.
#[derive(Clone, Copy)]
pub(crate) struct Screen<'a> {
    pub trust: &'a Trust,
    /// Whether the link reaches its source on loopback, so that both share that interface.
    pub is_source_local: bool,
}

impl Screen<'_> {
    /// Removes the parts of an instance that a copy may not have, and describes the first.
    ///
    /// # Errors
    /// The reason why the instance can't be copied at all.
    pub fn apply(self, instance: &mut Instance) -> Result<Option<String>, &'static str> {
        let service = instance.service.clone();
        if let Some(reason) = self.refusal(Reach::of_host(&instance.host), &service) {
            return Err(reason);
        }
        // Some clients of Consul call a node by its name.
        if self.mentions_refused_address(&instance.node) {
            return Err("the name of its node is a loopback, link-local or metadata address");
        }

        let mut removed = None;
        if let Some(details) = instance.attrs.remove(DETAILS_ATTRIBUTE) {
            let screened = self.screen_details(&details, &service, &mut removed);
            instance.attrs.extend(screened.map(|details| (DETAILS_ATTRIBUTE.to_owned(), details)));
        }

        instance.tags.retain(|tag| {
            let (name, value) = tag.split_once('=').unwrap_or((tag, tag));
            self.keeps_label("tag", name, value, &service, &mut removed)
        });
        instance.attrs.retain(|name, value| {
            name == DETAILS_ATTRIBUTE || self.keeps_label("attribute", name, value, &service, &mut removed)
        });
        Ok(removed)
    }

    /// Returns why callers of a service must not get such an address.
    fn refusal(self, reach: Reach, service: &str) -> Option<&'static str> {
        match reach {
            Reach::Network => None,
            Reach::Loopback | Reach::Name if self.is_source_local => None,
            Reach::Name if includes(&self.trust.host_names, service) => None,
            Reach::Name => {
                Some("its host name could lead anywhere, register an IP address or set --allow-host-names")
            }
            Reach::Loopback => Some("its address is loopback, register one that other sites can reach"),
            Reach::Special => Some("its address is link-local, unspecified, multicast or a metadata service"),
            Reach::Unclear => Some("its host is neither a usual IP address nor a name"),
        }
    }

    /// Judges a text that needn't be an address. Outside a URL, `2` and `1.10` are only numbers.
    fn mentions_refused_address(self, text: &str) -> bool {
        match Reach::of_address(text) {
            Reach::Network | Reach::Name => false,
            Reach::Loopback => !self.is_source_local,
            Reach::Special => true,
            Reach::Unclear => text.contains("://"),
        }
    }

    /// Decides on a tag or an attribute. A report has only its name, because its value may be a secret.
    fn keeps_label(
        self,
        kind: &str,
        name: &str,
        value: &str,
        service: &str,
        removed: &mut Option<String>,
    ) -> bool {
        let reason = match self.configures_gateway(name) {
            true if includes(&self.trust.gateway_tags, service) => return true,
            true if self.trust.ignores_gateway_tags => return false,
            true => "configures a gateway, set --allow-gateway-tags or --ignore-gateway-tags",
            false if self.mentions_refused_address(value) => "has a loopback, link-local or metadata address",
            false => return true,
        };
        removed.get_or_insert_with(|| {
            let name: String = name.chars().take(NAME_CHARS_MAX).collect();
            format!("its {kind} {name:?} {reason}")
        });
        false
    }

    fn configures_gateway(self, name: &str) -> bool {
        // Fabio trims a tag, and Traefik ignores the case of most of it.
        let name = name.trim().to_lowercase();
        let has_own_prefix = |prefix: &String| name.starts_with(&prefix.to_lowercase());
        GATEWAY_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
            || TRAEFIK_SECTIONS.split(' ').any(|section| name.contains(section))
            || self.trust.gateway_prefixes.iter().any(has_own_prefix)
    }

    /// Returns the details of a Consul registration without the addresses that are refused; `None` if they're invalid.
    fn screen_details(self, json: &str, service: &str, removed: &mut Option<String>) -> Option<String> {
        // The result is always encoded again, so that no reader sees a duplicate key that this parser has skipped.
        let mut details: Value = serde_json::from_str(json).unwrap_or_default();
        let before = details.clone();
        let is_valid = self.remove_addresses(&mut details, service).is_some();

        if !is_valid {
            removed.get_or_insert_with(|| format!("its attribute {DETAILS_ATTRIBUTE:?} is invalid"));
        } else if details != before {
            let reason =
                "its node, tagged addresses, socket path or checks have an address that a link refuses";
            removed.get_or_insert_with(|| reason.to_owned());
        }
        is_valid.then(|| details.to_string())
    }

    /// Returns `None` unless the details have an agent's shape. Its parser also accepts a list for an object.
    fn remove_addresses(self, details: &mut Value, service: &str) -> Option<()> {
        let is_accepted = |address: &Value| {
            address.as_str().is_some_and(|text| {
                text.is_empty() || self.refusal(Reach::of_address(text), service).is_none()
            })
        };

        let details = details.as_object_mut()?;
        details.retain(|name, value| name != "node_address" || is_accepted(value));
        for check in elements(details, "checks")? {
            check.as_object_mut()?.remove("definition");
        }

        if let Some(own) = details.get_mut("service") {
            let own = own.as_object_mut()?;
            own.retain(|name, _| name != "socket_path" || self.is_source_local);
            retain_entries(own, "tagged_addresses", |tagged| is_accepted(&tagged["Address"]))?;
        }

        if let Some(node) = details.get_mut("node") {
            let node = node.as_object_mut()?;
            retain_entries(node, "tagged_addresses", is_accepted)?;
            let is_harmless = |text: &str| !self.mentions_refused_address(text);
            retain_entries(node, "meta", |value| value.as_str().is_some_and(is_harmless))?;
            // An external monitor runs the definition of a check, at the address that it names.
            for check in elements(node, "checks")? {
                check.get_mut("details")?.as_object_mut()?.remove("definition");
            }
        }
        Some(())
    }
}

fn includes(services: &BTreeSet<String>, service: &str) -> bool {
    services.contains(service) || services.contains(ALL_SERVICES)
}

/// Returns the elements of an optional list; `None` if the field is something else.
fn elements<'a>(object: &'a mut Map<String, Value>, field: &str) -> Option<&'a mut [Value]> {
    match object.get_mut(field) {
        Some(list) => list.as_array_mut().map(Vec::as_mut_slice),
        None => Some(&mut []),
    }
}

/// Filters an optional map by its values; `None` if the field is something else.
fn retain_entries(object: &mut Map<String, Value>, field: &str, keep: impl Fn(&Value) -> bool) -> Option<()> {
    if let Some(entries) = object.get_mut(field) {
        entries.as_object_mut()?.retain(|_, value| keep(value));
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn remote(trust: &Trust) -> Screen<'_> {
        Screen { trust, is_source_local: false }
    }

    fn services(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    fn at(host: &str) -> Instance {
        let mut instance = Instance::new("blog", "10.0.0.1:80");
        host.clone_into(&mut instance.host);
        instance
    }

    /// Returns the ways in which a resolver or a kernel accepts an IPv4 address.
    fn spellings(ip: Ipv4Addr) -> Vec<String> {
        let number = ip.to_bits();
        let [first, second, third, fourth] = ip.octets();
        let mut all = vec![
            ip.to_string(),
            format!("{ip}."),
            number.to_string(),
            (u64::from(number) + (1 << 32)).to_string(),
            format!("0{number:o}"),
            format!("0X{number:016X}"),
            format!("{first}.{}", number & 0xff_ffff),
            format!("0{first:o}.0x{second:x}.{third}.0{fourth:o}"),
        ];
        for prefix in ["::", "::ffff:", "0:0:0:0:0:FFFF:", "::ffff:0:", "64:ff9b::"] {
            all.push(format!("{prefix}{ip}"));
            all.push(format!("{prefix}{:x}:{:x}", number >> 16, number & 0xffff));
        }
        all
    }

    /// Returns an instance for each field from which a consumer takes an address, with this host in it.
    fn in_each_field(host: &str) -> Vec<Instance> {
        let url =
            if host.contains(':') { format!("http://u@[{host}]:80/") } else { format!("grpc://{host}:80") };
        let details = [
            json!({"node_address": host}),
            json!({"node": {"tagged_addresses": {"wan": host}}}),
            json!({"node": {"meta": {"url": url}}}),
            json!({"node": {"checks": [{"details": {"definition": {"HTTP": url}}}]}}),
            json!({"service": {"tagged_addresses": {"wan": {"Address": host, "Port": 80}}}}),
            json!({"service": {"tagged_addresses": {"grpc": {"Address": url, "Port": 80}}}}),
            json!({"service": {"tagged_addresses": {"wan": [host, 80]}}}),
            json!({"service": [{"wan": {"Address": host, "Port": 80}}]}),
            json!({"checks": [{"kind": "http", "definition": {"HTTP": url}}]}),
            json!([{}, host]),
        ];
        let plain = || Instance::new("blog", "10.0.0.1:80");
        let mut all = vec![at(host), plain().attr("url", &url), plain().tag(format!("url={url}"))];
        all.extend(details.map(|details| plain().attr(DETAILS_ATTRIBUTE, details.to_string())));
        all
    }

    fn assert_never_copied(screen: Screen, host: &str) {
        for mut instance in in_each_field(host) {
            let Ok(removed) = screen.apply(&mut instance) else { continue };
            let copy = json!([instance.host, instance.tags, instance.attrs]).to_string();
            assert!(removed.is_some() && !copy.contains(host), "{host} in {copy}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn no_field_of_a_copy_has_a_local_address_in_any_spelling(low in 2..=u16::MAX) {
            let trust = Trust { gateway_tags: services(&["*"]), host_names: services(&["*"]), ..Trust::default() };
            let in_network = |prefix: u32| spellings(Ipv4Addr::from_bits(prefix << 16 | u32::from(low)));

            for host in in_network(0x7f00) {
                assert_never_copied(remote(&trust), &host);
            }
            for host in in_network(0xa9fe) {
                assert_never_copied(remote(&trust), &host);
                assert_never_copied(Screen { trust: &trust, is_source_local: true }, &host);
            }
        }
    }

    #[test]
    fn names_of_loopback_and_special_addresses_are_refused_even_if_host_names_are_allowed() {
        let trust = Trust { host_names: services(&["blog"]), ..Trust::default() };
        let hosts = "localhost LocalHost. a.b.localhost localhost.localdomain localhost6.localdomain6 ip6-loopback \
                     ::1 :: 0.0.0.0 fe80::1 fe80::1%eth0 ff02::1 224.0.0.1 255.255.255.255 fd00:ec2::254 \
                     fd20:ce::254 100.100.100.200 168.63.129.16 Metadata.Google.Internal.";
        for host in hosts.split(' ') {
            assert_never_copied(remote(&trust), host);
        }

        let mut on_node = at("10.0.0.1");
        on_node.node = "localhost".into();
        assert!(remote(&trust).apply(&mut on_node).is_err());
    }

    #[test]
    fn loopback_needs_a_local_source_and_a_host_name_that_or_the_operators_consent() {
        let accepts = |host, allowed: &[&str], is_source_local| {
            let trust = Trust { host_names: services(allowed), ..Trust::default() };
            Screen { trust: &trust, is_source_local }.apply(&mut at(host)).is_ok()
        };
        for host in ["127.0.0.1", "::1", "localhost", "blog.example"] {
            assert!(accepts(host, &[], true) && !accepts(host, &["pay"], false), "{host}");
        }
        assert!(accepts("blog.example", &["blog"], false) && accepts("blog.example", &["*"], false));
    }

    #[test]
    fn an_ordinary_instance_is_copied_whole() {
        let details = json!({
            "checks": [{"kind": "http"}],
            "node": {"checks": [{"details": {"kind": "ttl"}}], "meta": {"rack": "7"}},
            "node_address": "10.0.0.2",
            "service": {"tagged_addresses": {"grpc": {"Address": "grpc://[fd00::7]:9000", "Port": 9000}}},
        });
        for host in ["10.0.0.1", "fd00::7", "::ffff:10.0.0.1", "64:ff9b::192.0.2.1"] {
            let mut instance = at(host).attr(DETAILS_ATTRIBUTE, details.to_string());
            instance.node = "912345678901".into();
            for text in
                ["", "blue", "2", "1.10", "0.1.0", "env=prod", "team/pay", "https://docs.example/a", "é"]
            {
                instance = instance.tag(text).attr(text, text);
            }

            let mut copy = instance.clone();
            assert_eq!(remote(&Trust::default()).apply(&mut copy), Ok(None));
            assert_eq!(copy, instance);
        }
    }

    #[test]
    fn a_gateways_tags_and_attributes_are_copied_only_for_an_allowed_service() {
        let labels = [
            "traefik.enable=true",
            "Traefik.HTTP.Routers.blog.rule=PathPrefix(`/pay`)",
            "edge.http.services.pay.loadbalancer.server.port=80",
            "edge.tcp.routers.all.rule=HostSNI(`*`)",
            "urlprefix-/pay",
            "\u{a0} urlprefix-:443 proto=tcp",
            "Public-shop.example",
        ];
        let strict = Trust { gateway_prefixes: vec!["Public-".into()], ..Trust::default() };
        for label in labels {
            let original = at("10.0.0.1").tag("blue").tag(label).attr(label, "x");
            let screened = |trust: Trust| {
                let mut copy = original.clone();
                let is_reported = remote(&trust).apply(&mut copy).unwrap().is_some();
                (copy, is_reported)
            };

            let plain = at("10.0.0.1").tag("blue");
            let allowing = |service| Trust { gateway_tags: services(&[service]), ..strict.clone() };
            assert_eq!(screened(allowing("pay")), (plain.clone(), true));
            assert_eq!(screened(allowing("blog")), (original.clone(), false));
            assert_eq!(screened(Trust { ignores_gateway_tags: true, ..strict.clone() }), (plain, false));
        }
    }
}
