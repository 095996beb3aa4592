//! Translates a service into xDS resources. A client rejects a whole assignment for one invalid endpoint.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use folkmoot_client::recipes::registry::Health;
use prost::Message as _;

use super::messages::*;
use crate::catalog::{Entry, Service};
use crate::checks::severity;

const ZONE_BYTES_MAX: usize = 255;
/// Weights are scaled down to about this sum, which must fit Java's signed 32 bits.
const WEIGHT_SUM_MAX: u64 = 1 << 30;

/// Returns the listener of a gRPC client, which routes all calls to the cluster of the same name.
pub fn listener(name: &str) -> Any {
    let route = Route { r#match: RouteMatch::default(), route: RouteAction { cluster: name.into() } };
    let host = VirtualHost { name: name.into(), domains: vec!["*".into()], routes: vec![route] };
    let manager = HttpConnectionManager {
        route_config: RouteConfiguration { name: name.into(), virtual_hosts: vec![host] },
        http_filters: vec![HttpFilter { name: "router".into(), typed_config: Any::new(ROUTER, &Empty {}) }],
    };
    let api_listener = ApiListener { api_listener: Any::new(CONNECTION_MANAGER, &manager) };
    Any::new(LISTENER, &Listener { name: name.into(), api_listener })
}

/// Returns whether Envoy must use HTTP/2 for the service.
pub fn is_grpc(service: &Service) -> bool {
    service
        .entries
        .iter()
        .any(|entry| entry.instance.attrs.get("protocol").is_some_and(|name| name == "grpc"))
}

/// Returns a cluster whose endpoints come over the same stream. With `is_grpc`, Envoy uses HTTP/2 for them.
pub fn cluster(name: &str, is_grpc: bool) -> Any {
    let http2 = is_grpc.then(|| MapEntry {
        key: PROTOCOL_OPTIONS.into(),
        value: Any::new(format!("type.googleapis.com/{PROTOCOL_OPTIONS}"), &HttpProtocolOptions::default()),
    });
    let cluster = Cluster {
        name: name.into(),
        r#type: EDS,
        eds_cluster_config: EdsClusterConfig {
            eds_config: ConfigSource { ads: Empty {}, resource_api_version: API_V3 },
        },
        typed_extension_protocol_options: http2.into_iter().collect(),
    };
    Any::new(CLUSTER, &cluster)
}

/// Encodes the `ClusterLoadAssignment` of a service.
///
/// An unknown service gets an empty assignment. Without one, calls would hang for 15 s.
pub fn assignment(name: &str, service: Option<&Service>) -> Any {
    let encode = |cluster_name, endpoints| ClusterLoadAssignment { cluster_name, endpoints }.encode_to_vec();
    // Protobuf merges concatenated messages. So the name is encoded alone, as this stream spells it, and is followed by
    // the endpoints, which are encoded once for all streams.
    let mut value = encode(name.into(), Vec::new());
    if let Some(service) = service {
        let endpoints =
            service.xds_endpoints.get_or_init(|| Bytes::from(encode(String::new(), localities(service))));
        value.extend_from_slice(endpoints);
    }
    Any { type_url: ASSIGNMENT.into(), value: value.into() }
}

/// Replaces a very long zone by its hash. Each stream gets a copy, in one response with the other services.
fn zone_name(zone: &str) -> String {
    if zone.len() <= ZONE_BYTES_MAX {
        return zone.to_owned();
    }
    format!("long-zone-{:016x}", xxhash_rust::xxh3::xxh3_64(zone.as_bytes()))
}

/// An instance that becomes an endpoint.
struct Target<'a> {
    ip: IpAddr,
    entry: &'a Entry,
    /// The position of its namespace in the failover order of the service.
    site: usize,
}

/// Returns the instances of a service and of its fallbacks that become endpoints. Each address and port occurs once.
fn targets(service: &Service) -> Vec<Target<'_>> {
    let sites = std::iter::once(service).chain(service.fallbacks.iter().map(Arc::as_ref));
    let mut targets = Vec::new();
    for (site, entry) in
        sites.enumerate().flat_map(|(site, one)| one.entries.iter().map(move |entry| (site, entry)))
    {
        let instance = &entry.instance;
        // Envoy sends calls to the next priority once 28 % of one are unhealthy, which would override the agent's rule.
        let lists_unhealthy = service.fallbacks.is_empty();
        let is_served = matches!(instance.health, Health::Up | Health::Degraded)
            || (instance.health == Health::Down && lists_unhealthy);
        if is_served
            && instance.weight != 0
            && instance.port != 0
            && let Some(ip) = entry.ip
        {
            targets.push(Target { ip, entry, site });
        }
    }

    // A restarted instance has two records until the old lease expires. The healthiest counts, and then the newest.
    targets.sort_by_key(|&Target { ip, entry, site }| {
        (ip, entry.instance.port, severity(entry.health()), site, Reverse(entry.index))
    });
    targets.dedup_by_key(|target| (target.ip, target.entry.instance.port));
    targets
}

/// Groups the endpoints of a service into localities by priority, zone and weight.
///
/// The healthy instances of each namespace have a priority, and the degraded ones follow them. gRPC ignores the weights
/// of endpoints, so each weight gets a locality of its own.
fn localities(service: &Service) -> Vec<LocalityLbEndpoints> {
    let targets = targets(service);
    let has_up = targets.iter().any(|target| target.entry.health() == Health::Up);
    let weight_sum: u64 = targets.iter().map(|target| u64::from(target.entry.instance.weight)).sum();
    let weight_divisor = weight_sum.div_ceil(WEIGHT_SUM_MAX);

    // gRPC rejects an assignment whose priorities have a gap.
    let tier_of = |target: &Target| (target.entry.health() == Health::Degraded && has_up, target.site);
    let tiers: BTreeSet<_> = targets.iter().map(tier_of).collect();

    let mut localities = BTreeMap::new();
    for target in targets {
        let Target { ip, entry, .. } = target;
        let health = entry.instance.health;
        let zone = zone_name(&entry.instance.zone);
        let weight = u64::from(entry.instance.weight).div_ceil(weight_divisor) as u32;
        let priority = tiers.range(..tier_of(&target)).count() as u32;
        let locality =
            localities.entry((priority, zone.clone(), weight)).or_insert_with(|| LocalityLbEndpoints {
                locality: Locality { zone, sub_zone: format!("priority-{priority}-weight-{weight}") },
                priority,
                ..LocalityLbEndpoints::default()
            });

        let is_healthy = health != Health::Down;
        if is_healthy {
            locality.load_balancing_weight.value += weight;
        }
        let socket_address =
            SocketAddress { address: ip.to_string(), port_value: entry.instance.port.into() };
        locality.lb_endpoints.push(LbEndpoint {
            endpoint: Endpoint { address: Address { socket_address } },
            health_status: if is_healthy { HEALTHY } else { UNHEALTHY },
            load_balancing_weight: UInt32Value { value: weight },
        });
    }

    // A locality without a healthy endpoint still needs a weight of at least 1.
    for locality in localities.values_mut().filter(|locality| locality.load_balancing_weight.value == 0) {
        locality.load_balancing_weight.value = 1;
    }
    localities.into_values().collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::catalog::tests::{catalog, instances};

    proptest! {
        #[test]
        fn fallbacks_get_later_priorities_without_gaps_or_repeated_addresses(
            sites in prop::collection::vec(instances("a", 8), 2..4),
        ) {
            let service_of = |all: &Vec<_>| catalog(all.clone()).default_namespace().view.borrow().service("a").cloned();
            let mut services = sites.iter().filter_map(service_of);
            let mut service = services.next().as_deref().cloned().unwrap_or_default();
            let own = localities(&service);
            service.fallbacks = services.collect();

            let combined = localities(&service);

            let priorities = BTreeSet::from_iter(combined.iter().map(|locality| locality.priority));
            prop_assert_eq!(Vec::from_iter(0..priorities.len() as u32), Vec::from_iter(priorities));
            let addresses = |localities: &[LocalityLbEndpoints], priority_max: u32| {
                let selected = localities.iter().filter(|locality| locality.priority <= priority_max);
                let endpoints = selected.flat_map(|locality| &locality.lb_endpoints);
                let healthy = endpoints.filter(|endpoint| endpoint.health_status == HEALTHY);
                Vec::from_iter(healthy.map(|endpoint| format!("{:?}", endpoint.endpoint)))
            };
            let all = addresses(&combined, u32::MAX);
            prop_assert_eq!(BTreeSet::from_iter(&all).len(), all.len());
            if targets(&service).iter().any(|one| one.site == 0 && one.entry.instance.health == Health::Up) {
                prop_assert_eq!(addresses(&combined, 0), addresses(&own, 0));
            }
        }

        #[test]
        fn no_record_makes_an_assignment_invalid_or_hides_a_healthy_instance(all in instances("a", 40)) {
            let service = catalog(all.clone()).default_namespace().view.borrow().service("a").cloned();
            let decoded = ClusterLoadAssignment::decode(assignment("A", service.as_deref()).value).unwrap();
            prop_assert_eq!(decoded.cluster_name, "A");
            let mut seen = BTreeSet::new();
            let mut healthy = BTreeSet::new();
            let mut total = 0;
            for locality in &decoded.endpoints {
                prop_assert!(locality.load_balancing_weight.value > 0 && decoded.endpoints[0].priority == 0);
                total += u64::from(locality.load_balancing_weight.value);
                for endpoint in &locality.lb_endpoints {
                    let SocketAddress { address, port_value } = &endpoint.endpoint.address.socket_address;
                    let address = std::net::SocketAddr::new(address.parse().unwrap(), *port_value as u16);
                    prop_assert!(seen.insert(address) && address.port() > 0 && endpoint.load_balancing_weight.value > 0);
                    healthy.extend((endpoint.health_status == HEALTHY).then_some(address));
                }
            }
            let usable = all.iter().filter(|one| matches!(one.health, Health::Up | Health::Degraded) && one.weight > 0);
            prop_assert_eq!(healthy, usable.filter_map(|one| one.addr().parse().ok()).collect());
            prop_assert!(total < 1 << 31);
        }
    }
}
