//! The names of the zone, and their records. Performs no I/O.

use std::cmp::Reverse;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use folkmoot_client::recipes::registry::Health;
use hickory_proto::op::{Header, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{DNSClass, RecordType};
use hickory_proto::serialize::binary::{BinDecodable as _, BinDecoder};

use super::nodes;
use super::response::{
    HEADER_BYTES, PAYLOAD_MAX, PAYLOAD_MIN, QUESTION_NAME, Response, Section, TTL, encode_name,
};
use crate::catalog::{Catalog, Entry, Namespace, Service, is_label};
use crate::details::{Details, is_from_agent};
use crate::metrics::DNS_TRUNCATED;

/// Most records that a query may have in its authority section, and in its additional section.
const EXTRA_RECORDS_MAX: u16 = 2;
const SRV_PRIORITY: u16 = 1;
/// HAProxy divides weights by 256. So a weight has this many steps of that size.
const WEIGHT_STEPS: u32 = 255;
const WEIGHT_STEP: u16 = 256;

/// The protocol of a query, which limits the size of its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// 512 bytes, or up to 8,192 with EDNS.
    Udp,
    /// 65,535 bytes.
    Tcp,
}

/// Answers queries for one domain.
pub struct Zone {
    /// In lower case, without the final dot.
    domain: String,
    catalog: Catalog,
}

/// The service that a query names.
pub(crate) enum Subject<'a> {
    Known(&'a Service),
    /// The view cannot answer for this name, so the response is `SERVFAIL` in any case.
    Unread(&'a Arc<Namespace>, &'a str),
}

/// The meaning of a name in the domain.
enum NameKind<'a> {
    /// The domain itself.
    Apex,
    /// A name that only has names below it. It must not get NXDOMAIN, which denies all of them (RFC 8020).
    Parent,
    /// `HEX.addr`, with its first label.
    Address(&'a str),
    /// A name below `service`, with its namespace and the labels that select the instances.
    Service(&'a Arc<Namespace>, &'a [&'a str]),
    /// A name below `node`, with its namespace and the labels of the node's name.
    Node(&'a Namespace, &'a [&'a str]),
    Unknown,
}

/// The instances that a name selects.
struct Selector<'a> {
    service: &'a str,
    tag: Option<String>,
    port_name: Option<&'a str>,
}

/// An instance in an answer.
struct Target<'a> {
    entry: &'a Entry,
    port: u16,
}

impl Zone {
    /// `domain` must be a valid name of at most 100 characters.
    pub fn new(domain: &str, catalog: Catalog) -> Self {
        Self { domain: domain.trim_end_matches('.').to_ascii_lowercase(), catalog }
    }

    /// Returns the response to any bytes, or `None` if they are not a query.
    pub fn respond(&self, request: &[u8], client: IpAddr, transport: Transport) -> Option<Vec<u8>> {
        self.respond_if(request, client, transport, &mut |_| true)
    }

    /// Like [`Self::respond`], but responds with `SERVFAIL` if `admits` rejects the service that is asked for.
    pub(crate) fn respond_if(
        &self,
        request: &[u8],
        client: IpAddr,
        transport: Transport,
        admits: &mut dyn FnMut(Subject) -> bool,
    ) -> Option<Vec<u8>> {
        let Header { metadata, counts } = Header::from_bytes(request).ok()?;
        if metadata.message_type != MessageType::Query {
            return None;
        }

        let is_query = metadata.op_code == OpCode::Query;
        // The decoder allocates by the counts in the header.
        let is_plausible = counts.queries == 1
            && counts.answers == 0
            && counts.authorities.max(counts.additionals) <= EXTRA_RECORDS_MAX;
        let decoded = if is_query && is_plausible { decode(request) } else { None };
        let Some((message, question)) = decoded else {
            let mut response = Response::new(&metadata, &[], PAYLOAD_MIN, false);
            response.metadata.response_code =
                if is_query { ResponseCode::FormErr } else { ResponseCode::NotImp };
            return Some(response.finish());
        };

        let limit = match transport {
            Transport::Udp => message.max_payload().min(PAYLOAD_MAX),
            Transport::Tcp => u16::MAX,
        };
        let mut response = Response::new(&metadata, question, limit, message.edns.is_some());
        let code = match message.version() {
            0 => self.answer(&message.queries[0], client, &mut response, admits),
            _ => ResponseCode::BADVERS,
        };

        response.metadata.response_code = code;
        response.metadata.authoritative = matches!(code, ResponseCode::NoError | ResponseCode::NXDomain);
        if response.metadata.authoritative && !response.has_answer() && !response.metadata.truncation {
            self.add_soa(Section::Authority, &mut response);
        }

        DNS_TRUNCATED.add(response.metadata.truncation.into());
        // nginx rejects a response with TC over TCP.
        if transport == Transport::Tcp {
            response.metadata.truncation = false;
        }
        Some(response.finish())
    }

    /// Adds the records for a query to `response`, and returns the response code. Refuses names outside the domain.
    fn answer(
        &self,
        query: &Query,
        client: IpAddr,
        response: &mut Response,
        admits: &mut dyn FnMut(Subject) -> bool,
    ) -> ResponseCode {
        let name = query.name.to_lowercase();
        let kind = query.query_type;
        let mut labels: Vec<&str> =
            name.iter().map(|label| str::from_utf8(label).unwrap_or_default()).collect();
        for domain_label in self.domain.rsplit('.') {
            if labels.pop() != Some(domain_label) {
                return ResponseCode::Refused;
            }
        }
        let is_zone_transfer = matches!(kind, RecordType::AXFR | RecordType::IXFR);
        if query.query_class != DNSClass::IN || is_zone_transfer {
            return ResponseCode::Refused;
        }

        match self.classify(&labels) {
            NameKind::Apex if kind == RecordType::SOA => exists(self.add_soa(Section::Answer, response)),
            NameKind::Apex | NameKind::Parent => ResponseCode::NoError,
            NameKind::Address(hex) => {
                let ip = decode_ip(hex);
                add_addresses(response, kind, ip.into_iter());
                exists(ip.is_some())
            }
            NameKind::Service(namespace, labels) => {
                self.answer_service(self.catalog.routed(namespace), labels, kind, client, response, admits)
            }
            NameKind::Node(_, []) => ResponseCode::NoError,
            NameKind::Node(namespace, labels) => {
                nodes::answer(namespace, &labels.join("."), kind, response, admits)
            }
            NameKind::Unknown => ResponseCode::NXDomain,
        }
    }

    /// Returns the kind of a queried name. `labels` are those before the domain.
    fn classify<'a>(&'a self, labels: &'a [&'a str]) -> NameKind<'a> {
        let default_namespace = self.catalog.default_namespace();
        let is_namespace = |label: &str| self.catalog.find(label).is_some();
        let service_in = |namespace: &str, labels| match self.catalog.find(namespace) {
            Some(namespace) => NameKind::Service(namespace, labels),
            None => NameKind::Unknown,
        };

        match *labels {
            [] => NameKind::Apex,
            ["addr"] => NameKind::Parent,
            [hex, "addr"] => NameKind::Address(hex),
            [ref rest @ .., "service"] => NameKind::Service(default_namespace, rest),
            [ref rest @ .., "service", namespace] => service_in(namespace, rest),
            [hex, "addr", namespace] if is_namespace(namespace) => NameKind::Address(hex),
            ["addr", namespace] if is_namespace(namespace) => NameKind::Parent,
            // The label `service` is optional after `_SERVICE._TAG`.
            [tag] | [_, tag] if has_underscore(tag) && has_underscore(labels[0]) => {
                NameKind::Service(default_namespace, labels)
            }
            [tag, namespace] | [_, tag, namespace] if has_underscore(tag) && has_underscore(labels[0]) => {
                service_in(namespace, &labels[..labels.len() - 1])
            }
            [ref name @ .., "node"] => NameKind::Node(default_namespace, name),
            [ref name @ .., "node", namespace] => self
                .catalog
                .find(namespace)
                .map_or(NameKind::Unknown, |namespace| NameKind::Node(namespace, name)),
            [namespace] if is_namespace(namespace) => NameKind::Parent,
            _ => NameKind::Unknown,
        }
    }

    /// Adds the records of the instances that `labels` select, and returns the response code. Degraded instances are
    /// served only if no healthy one has a record.
    fn answer_service(
        &self,
        namespace: &Arc<Namespace>,
        labels: &[&str],
        kind: RecordType,
        client: IpAddr,
        response: &mut Response,
        admits: &mut dyn FnMut(Subject) -> bool,
    ) -> ResponseCode {
        let has_dotted_names = namespace.view.borrow().has_dotted_names;
        let dotted;
        let selector = match *labels {
            // These only have names below them.
            [] | ["_tcp"] => return ResponseCode::NoError,
            _ if has_dotted_names => {
                dotted = labels.join(".");
                Selector::of_dotted(&dotted)
            }
            [service, "_tcp"] if has_underscore(service) => Selector::all(&service[1..]),
            [service, tag] if has_underscore(service) && has_underscore(tag) => {
                Selector { tag: Some(tag[1..].to_owned()), ..Selector::all(&service[1..]) }
            }
            [port, "_tcp", service] if has_underscore(port) => {
                Selector { port_name: Some(&port[1..]), ..Selector::all(service) }
            }
            [service] => Selector::all(service),
            [ref tag @ .., service] => Selector { tag: Some(tag.join(".")), ..Selector::all(service) },
        };

        namespace.touch(selector.service);
        let known_service = {
            let view = namespace.view.borrow();
            let is_dns_name = view.is_dns_name(selector.service);
            if is_dns_name && !view.can_answer(selector.service) {
                admits(Subject::Unread(namespace, selector.service));
                return ResponseCode::ServFail;
            }
            if !view.is_ready {
                return ResponseCode::ServFail;
            }
            view.services.get(selector.service).filter(|_| is_dns_name).cloned()
        };
        let Some(service) = known_service else {
            // A name that has names below it must not get NXDOMAIN: the end of a dotted name, or the `_TAG` of
            // `_SERVICE._TAG`.
            let is_below =
                |name: &String| name.strip_suffix(selector.service).is_some_and(|rest| rest.ends_with('.'));
            // On demand, the view cannot rule such names out.
            let view = namespace.view.borrow();
            let is_parent = has_dotted_names && (view.is_on_demand || view.services.keys().any(is_below));
            return exists(is_parent || matches!(labels, [tag] if has_underscore(tag)));
        };
        if !admits(Subject::Known(&service)) {
            return ResponseCode::ServFail;
        }

        let has_record = |target: &Target| kind == RecordType::SRV || target.entry.ip.is_some();
        let mut targets = selector.targets(&service, Health::Up, kind);
        if !targets.iter().any(has_record) {
            targets.extend(selector.targets(&service, Health::Degraded, kind));
        }
        if let Some(entry) = alias(&targets, kind) {
            return nodes::add_alias(response, kind, &entry.instance.host, entry.ip);
        }
        // There are instances, but none of their host names is resolved. Resolvers keep their last addresses after
        // this error, but not after an empty answer.
        if !targets.is_empty() && !targets.iter().any(has_record) {
            return ResponseCode::ServFail;
        }

        match kind {
            RecordType::SRV => self.add_srv(response, targets, client),
            _ => add_addresses(response, kind, targets.iter().filter_map(|target| target.entry.ip)),
        }
        ResponseCode::NoError
    }

    /// Adds an SRV record for each target, and their addresses as additional records. Marks the response as truncated
    /// if a target does not fit.
    fn add_srv(&self, response: &mut Response, mut targets: Vec<Target>, client: IpAddr) {
        // HAProxy uses a truncated answer, and replaces its servers if the next one differs. So each client gets its own
        // fixed order. Of two records with one address, the newer counts.
        let rank = |Target { entry, port }: &Target| {
            BuildHasherDefault::<DefaultHasher>::new().hash_one((client, &entry.instance.host, port))
        };
        targets.sort_by_cached_key(|target| (rank(target), Reverse(target.entry.index)));
        targets.dedup_by_key(|&mut Target { entry, port }| (entry.instance.host.as_str(), port));

        // Large weights are scaled down to `WEIGHT_STEPS`. Small ones are not scaled up.
        let heaviest = targets.iter().map(|target| served_weight(target.entry)).fold(WEIGHT_STEPS, u32::max);
        let mut additionals = Vec::new();
        for Target { entry, port } in targets {
            let weight = srv_weight(served_weight(entry), heaviest);
            // The target of an SRV record must be a name, so an IP address becomes `HEX.addr.DOMAIN`.
            let ip = if entry.has_host_name() { None } else { entry.ip };
            let target = match ip {
                Some(IpAddr::V4(ip)) => encode_name(&format!("{:08x}.addr.{}", ip.to_bits(), self.domain)),
                Some(IpAddr::V6(ip)) => encode_name(&format!("{:032x}.addr.{}", ip.to_bits(), self.domain)),
                None => encode_name(&entry.instance.host),
            };

            let numbers = [SRV_PRIORITY, weight, port].map(u16::to_be_bytes);
            let data = [numbers.as_flattened(), &target];
            let Some(offset) = response.add(Section::Answer, QUESTION_NAME, RecordType::SRV, &data) else {
                response.metadata.truncation = true;
                return;
            };
            if let Some(ip) = ip {
                // The additional record points to the name in this one, instead of repeating it.
                let target_offset = offset + size_of_val(&numbers);
                additionals.push((target_offset, ip));
            }
        }

        additionals.sort_unstable_by_key(|&(_, ip)| ip);
        additionals.dedup_by_key(|&mut (_, ip)| ip);
        response.add_additionals(&additionals);
    }

    /// Adds the SOA record of the domain, and returns whether it fits.
    fn add_soa(&self, section: Section, response: &mut Response) -> bool {
        let name = encode_name(&self.domain);
        // Serial, refresh, retry, expiry, and the time to cache a negative answer.
        let numbers = [1, 3600, 600, 86_400, TTL].map(u32::to_be_bytes);
        response.add(section, &name, RecordType::SOA, &[&name, &[0], numbers.as_flattened()]).is_some()
    }
}

impl<'a> Selector<'a> {
    fn all(service: &'a str) -> Self {
        Self { service, tag: None, port_name: None }
    }

    /// Parses `SERVICE`, `_SERVICE._tcp` or `_PORT._tcp.SERVICE`, where the service can have several labels.
    fn of_dotted(name: &'a str) -> Self {
        let unmarked = name.strip_prefix('_').unwrap_or(name);
        if let Some((port, service)) = unmarked.split_once("._tcp.") {
            return Self { port_name: Some(port), ..Self::all(service) };
        }
        if let Some(service) = unmarked.strip_suffix("._tcp") {
            return Self::all(service);
        }
        // `_tcp.SERVICE` must exist, because it has names below it.
        Self::all(name.strip_prefix("_tcp.").unwrap_or(name))
    }

    /// Returns the selected instances that have this health.
    fn targets<'s>(&self, service: &'s Service, health: Health, kind: RecordType) -> Vec<Target<'s>> {
        let mut targets = Vec::new();
        for entry in &service.entries {
            let is_usable = served_health(entry) == health && entry.instance.weight != 0;
            let is_selected = is_usable && self.tag.as_ref().is_none_or(|tag| entry.has_tag(tag));
            if is_selected && let Some(port) = self.port(entry, kind) {
                targets.push(Target { entry, port });
            }
        }
        targets
    }

    /// Returns the named port of an instance, or else its main one; `None` if it lacks the port that the answer needs.
    fn port(&self, entry: &Entry, kind: RecordType) -> Option<u16> {
        let instance = &entry.instance;
        match self.port_name {
            Some(name) => {
                let (_, port) =
                    instance.ports.iter().find(|(port_name, _)| port_name.eq_ignore_ascii_case(name))?;
                Some(*port)
            }
            None if kind == RecordType::SRV && instance.port == 0 => None,
            None => Some(instance.port),
        }
    }
}

/// Returns the instance whose host name becomes the CNAME of its service. A name has only one, so several hosts are served
/// as addresses if any is resolved.
fn alias<'a>(targets: &[Target<'a>], kind: RecordType) -> Option<&'a Entry> {
    if !matches!(kind, RecordType::A | RecordType::AAAA | RecordType::CNAME | RecordType::ANY) {
        return None;
    }

    let mut entries = targets.iter().map(|target| target.entry);
    let first = entries.clone().next()?;
    // A resolver that follows the alias applies no search domain to a name without a dot.
    let is_candidate =
        is_from_agent(&first.instance) && first.has_host_name() && first.instance.host.contains('.');
    let hides_no_address = |entry: &Entry| entry.instance.host == first.instance.host || entry.ip.is_none();
    (is_candidate && entries.all(hides_no_address)).then_some(first)
}

/// Returns the response code for a name that exists, or does not.
fn exists(is_known: bool) -> ResponseCode {
    if is_known { ResponseCode::NoError } else { ResponseCode::NXDomain }
}

/// Returns whether a label begins with `_`, as the service and protocol of an SRV name do (RFC 2782).
fn has_underscore(label: &str) -> bool {
    label.starts_with('_')
}

/// Returns whether an instance has Consul's status `warning`, which keeps it in DNS with another weight.
fn has_warning(entry: &Entry) -> bool {
    let instance = &entry.instance;
    instance.health == Health::Degraded && is_from_agent(instance) && !instance.is_last_resort()
}

fn served_health(entry: &Entry) -> Health {
    if has_warning(entry) { Health::Up } else { entry.health() }
}

fn served_weight(entry: &Entry) -> u32 {
    if has_warning(entry) { Details::of(&entry.instance).warning_weight() } else { entry.instance.weight }
}

/// Scales a weight so that `heaviest` gets all steps, and rounds it up to a step.
fn srv_weight(weight: u32, heaviest: u32) -> u16 {
    let steps = (u64::from(weight) * u64::from(WEIGHT_STEPS)).div_ceil(heaviest.into());
    WEIGHT_STEP * steps as u16
}

/// Returns a query, and its question as it was sent.
fn decode(request: &[u8]) -> Option<(Message, &[u8])> {
    let body = &request[HEADER_BYTES..];
    // The response echoes the bytes of the question, so they must not contain a compression pointer. Decoding them
    // without the header rejects one, because it has no target.
    let mut decoder = BinDecoder::new(body);
    Query::read(&mut decoder).ok()?;
    let question = &body[..decoder.index()];

    let message = Message::from_vec(request).ok()?;
    Some((message, question))
}

/// Parses the label of `HEX.addr`: 8 hexadecimal digits for IPv4, or 32 for IPv6.
fn decode_ip(hex: &str) -> Option<IpAddr> {
    // `from_str_radix` also accepts a plus sign.
    if !is_label(hex) {
        return None;
    }
    let bits = u128::from_str_radix(hex, 16).ok()?;
    match hex.len() {
        8 => Some(Ipv4Addr::from_bits(bits as u32).into()),
        32 => Some(Ipv6Addr::from_bits(bits).into()),
        _ => None,
    }
}

pub(super) fn is_requested(kind: RecordType, ip: IpAddr) -> bool {
    let own_kind = if ip.is_ipv4() { RecordType::A } else { RecordType::AAAA };
    kind == own_kind || kind == RecordType::ANY
}

/// Adds the addresses of the requested type. They rotate, because many clients use only the first.
pub(super) fn add_addresses(response: &mut Response, kind: RecordType, ips: impl Iterator<Item = IpAddr>) {
    let mut ips: Vec<_> = ips.filter(|ip| is_requested(kind, *ip)).collect();
    ips.sort_unstable();
    ips.dedup();

    let first = rand::random_range(0..ips.len().max(1));
    ips.rotate_left(first);
    for ip in ips {
        if response.add_address(Section::Answer, QUESTION_NAME, ip).is_none() {
            response.metadata.truncation = true;
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use folkmoot_client::recipes::registry::Instance;
    use hickory_proto::op::Edns;
    use hickory_proto::rr::{Name, RData};
    use proptest::prelude::*;

    use super::*;
    use crate::catalog::tests::{catalog, instances};

    const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    fn query(name: &str, kind: RecordType) -> Message {
        let mut message = Message::query();
        message.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
        message
    }

    fn exchange(zone: &Zone, query: &Message, transport: Transport) -> (Message, usize) {
        let bytes = zone.respond(&query.to_vec().unwrap(), CLIENT, transport).unwrap();
        (Message::from_vec(&bytes).unwrap(), bytes.len())
    }

    #[test]
    fn only_a_name_that_does_not_exist_gets_nxdomain() {
        use RecordType::*;
        use ResponseCode::*;
        let api = Instance::new("api", "10.0.0.1:80").tag("v1.2").tag("x").port_named("admin", 81);
        let down = Instance::new("down", "10.0.0.1:80").health(Health::Down);
        let zone = Zone::new("F.", catalog(vec![api, Instance::new("API", "10.0.0.2:80"), down]));
        for (name, kind, code, answers) in [
            ("aPi.Service.f.", A, NoError, 2),
            ("api.service.default.f.", SRV, NoError, 2),
            ("_api._tcp.service.f.", SRV, NoError, 2),
            ("_api._x.service.f.", SRV, NoError, 1),
            ("_admin._tcp.api.service.f.", SRV, NoError, 1),
            ("v1.2.api.service.f.", A, NoError, 1),
            ("0a000001.addr.f.", A, NoError, 1),
            ("0a000001.addr.default.f.", A, NoError, 1),
            ("_api._tcp.f.", SRV, NoError, 2),
            ("_api._x.default.f.", SRV, NoError, 1),
            ("_tcp.default.f.", A, NoError, 0),
            ("f.", SOA, NoError, 1),
            ("0a000001.addr.f.", AAAA, NoError, 0),
            ("api.service.f.", AAAA, NoError, 0),
            ("down.service.f.", A, NoError, 0),
            ("_tcp.api.service.f.", A, NoError, 0),
            ("_x.service.f.", A, NoError, 0),
            ("service.f.", A, NoError, 0),
            ("default.f.", A, NoError, 0),
            ("unknown.service.f.", A, NXDomain, 0),
            ("api.service.unknown.f.", A, NXDomain, 0),
            ("api.service.other.f.", A, ServFail, 0),
            ("example.org.", A, Refused, 0),
            (".", NS, Refused, 0),
            ("f.", AXFR, Refused, 0),
        ] {
            let (response, _) = exchange(&zone, &query(name, kind), Transport::Udp);
            assert_eq!((response.metadata.response_code, response.answers.len()), (code, answers), "{name}");
            assert_eq!(response.queries[0].name.to_ascii(), name);
            assert_eq!(
                response.authorities.len() == 1,
                answers == 0 && matches!(code, NoError | NXDomain),
                "{name}"
            );
        }
    }

    #[test]
    fn a_malformed_query_gets_an_error_or_no_reply() {
        let zone = Zone::new("f", catalog(Vec::new()));
        let mut valid = query("f.", RecordType::A);
        let code = |at: usize, edit: &[u8]| {
            let mut bytes = valid.to_vec().unwrap();
            bytes[at..at + edit.len()].copy_from_slice(edit);
            Some(
                Message::from_vec(&zone.respond(&bytes, CLIENT, Transport::Udp)?)
                    .unwrap()
                    .metadata
                    .response_code,
            )
        };
        assert_eq!(zone.respond(&[0; 11], CLIENT, Transport::Udp), None);
        assert_eq!(code(2, &[0x80]), None);
        assert_eq!(code(2, &[5 << 3]), Some(ResponseCode::NotImp));
        assert_eq!(code(5, &[2]), Some(ResponseCode::FormErr));
        assert_eq!(code(12, QUESTION_NAME), Some(ResponseCode::FormErr));
        assert_eq!(code(12, &[0xc0, 4]), Some(ResponseCode::FormErr));
        assert_eq!(code(18, &[3]), Some(ResponseCode::Refused));
        valid.edns.insert(Edns::new()).set_version(1);
        assert_eq!(u16::from(exchange(&zone, &valid, Transport::Udp).0.metadata.response_code), 16);
    }

    #[test]
    fn a_huge_service_fills_a_tcp_response_without_tc() {
        let all = (1..=5000).map(|port| Instance::new("a", format!("10.0.0.1:{port}")).id(port.to_string()));
        let zone = Zone::new("f", catalog(all.collect()));
        let (response, bytes) = exchange(&zone, &query("a.service.f.", RecordType::SRV), Transport::Tcp);
        assert!(!response.metadata.truncation && (65_490..=65_535).contains(&bytes));
    }

    proptest! {
        #[test]
        fn an_srv_answer_is_complete_or_a_full_and_stable_part_with_tc(all in instances("a", 120), size in 512..3000u16) {
            let with = |health| -> BTreeSet<_> {
                all.iter().filter(|one| one.health == health && one.weight > 0 && one.port > 0).map(Instance::addr).collect()
            };
            let usable = if with(Health::Up).is_empty() { with(Health::Degraded) } else { with(Health::Up) };
            let zone = Zone::new("f", catalog(all));
            let mut query = query("a.service.f.", RecordType::SRV);
            query.edns.insert(Edns::new()).set_max_payload(size);
            let (whole, _) = exchange(&zone, &query, Transport::Tcp);
            let (part, bytes) = exchange(&zone, &query, Transport::Udp);
            prop_assert_eq!(whole.answers.len(), usable.len());
            prop_assert!(whole.answers.starts_with(&part.answers) && part.edns.is_some() && bytes <= size.into());
            prop_assert_eq!(part.metadata.truncation, part.answers.len() < usable.len());
            prop_assert!(!part.metadata.truncation || bytes + 60 > size.into());
            for record in &whole.answers {
                let RData::SRV(srv) = &record.data else { panic!("{record}") };
                let ip = whole.additionals.iter().find(|one| one.name == srv.target).and_then(|one| one.data.ip_addr());
                let named = srv.target.to_ascii().replace('.', ":") + &srv.port.to_string();
                let address = ip.map_or(named, |ip| std::net::SocketAddr::new(ip, srv.port).to_string());
                prop_assert!(usable.contains(&address) && srv.weight >= 256 && srv.weight % 256 == 0);
            }
        }
    }
}
