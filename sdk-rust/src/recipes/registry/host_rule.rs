//! Decides which hosts a server may advertise if the user has named none. Performs no I/O.
//!
//! Callers are wherever the store's clients are. So an address must be one on which the server listens, and on the
//! network through which this machine reaches the store.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

const LOOPBACKS: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];

/// Where the store is, and with it the callers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Store {
    /// Not known to be on another machine. Other machines may still use it, and then reach this one at these addresses.
    Local(Vec<IpAddr>),
    /// On a network, which this machine reaches from these addresses, the best first.
    Remote(Vec<IpAddr>),
}

/// Why no host may be advertised.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// The server listens only on loopback or link-local addresses.
    LocalListener,
    /// The server listens on IPv4 and the store is reached by IPv6.
    OtherFamily,
    /// This machine has no address on the store's network.
    NoRoute,
}

/// Returns the hosts to try for a server that listens on these addresses, the best first and at least one.
///
/// `::` may accept IPv4 too, which only a connection can show.
pub(super) fn candidates(listening: &[IpAddr], store: &Store) -> Result<Vec<IpAddr>, Refusal> {
    let listening: Vec<IpAddr> = listening.iter().map(IpAddr::to_canonical).collect();
    let (Store::Local(routes) | Store::Remote(routes)) = store;
    let routes: Vec<IpAddr> = routes.iter().copied().filter(is_on_network).collect();
    let is_served = |host: &IpAddr| listening.iter().any(|listener| accepts(*listener, *host));

    let mut hosts: Vec<IpAddr> = routes.iter().copied().filter(is_served).collect();
    // Whoever binds one address of a machine has chosen its network.
    hosts.extend(listening.iter().copied().filter(is_on_network));
    if matches!(store, Store::Local(_)) {
        hosts.extend(listening.iter().copied().filter(IpAddr::is_loopback));
        hosts.extend(LOOPBACKS.into_iter().filter(is_served));
    }

    if !hosts.is_empty() {
        Ok(hosts)
    } else if !listening.iter().any(IpAddr::is_unspecified) {
        Err(Refusal::LocalListener)
    } else if routes.is_empty() {
        Err(Refusal::NoRoute)
    } else {
        Err(Refusal::OtherFamily)
    }
}

/// Returns whether another machine can use this address.
pub(super) fn is_on_network(ip: &IpAddr) -> bool {
    let is_link_local = match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    !(ip.is_unspecified() || ip.is_loopback() || is_link_local)
}

fn accepts(listener: IpAddr, host: IpAddr) -> bool {
    listener == host || (listener.is_unspecified() && (listener.is_ipv6() || host.is_ipv4()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NETWORK: [&str; 4] = ["10.0.0.5", "192.168.1.5", "2001:db8::5", "fd00::5"];
    const LOOPBACK: [&str; 3] = ["127.0.0.1", "127.0.1.1", "::1"];
    const LINK_LOCAL: [&str; 2] = ["169.254.0.5", "fe80::5"];

    fn ips(list: &str) -> Vec<IpAddr> {
        list.split_whitespace().map(|ip| ip.parse().unwrap()).collect()
    }

    fn some_of(addresses: &[&str], least: usize) -> impl Strategy<Value = Vec<IpAddr>> + use<> {
        prop::collection::vec(prop::sample::select(ips(&addresses.join(" "))), least..4)
    }

    fn listeners() -> impl Strategy<Value = Vec<IpAddr>> {
        some_of(&[&NETWORK[..], &LOOPBACK, &LINK_LOCAL, &["0.0.0.0", "::", "::ffff:127.0.0.1"]].concat(), 1)
    }

    fn routes() -> impl Strategy<Value = Vec<IpAddr>> {
        some_of(&[&NETWORK[..], &LOOPBACK, &LINK_LOCAL].concat(), 0)
    }

    /// A model of the kernel: the addresses of the machine on which a listener may get connections.
    fn served_by(listener: &IpAddr) -> Vec<IpAddr> {
        let mut all = ips(&[&NETWORK[..], &LOOPBACK, &LINK_LOCAL].concat().join(" "));
        match listener.to_string().as_str() {
            "::" => {}
            "0.0.0.0" => all.retain(IpAddr::is_ipv4),
            _ => all.retain(|ip| *ip == listener.to_canonical()),
        }
        all
    }

    #[test]
    fn r_24_common_servers_get_their_address_or_the_reason() {
        let local = |routes| Store::Local(ips(routes));
        let remote = |routes| Store::Remote(ips(routes));
        for (listening, store, expected) in [
            ("127.0.0.1", local("10.0.0.5"), Ok("127.0.0.1")),
            ("0.0.0.0", local("127.0.0.1"), Ok("127.0.0.1")),
            ("10.0.0.5", local(""), Ok("10.0.0.5")),
            ("0.0.0.0", remote("fd00::5 10.0.0.5"), Ok("10.0.0.5")),
            ("127.0.0.1 192.168.1.5", remote("10.0.0.5"), Ok("192.168.1.5")),
            ("0.0.0.0", local("10.0.0.5"), Ok("10.0.0.5")),
            ("127.0.0.1", remote("10.0.0.5"), Err(Refusal::LocalListener)),
            ("fe80::5", local(""), Err(Refusal::LocalListener)),
            ("0.0.0.0", remote("fd00::5"), Err(Refusal::OtherFamily)),
            ("::", remote("fe80::5"), Err(Refusal::NoRoute)),
        ] {
            let best = candidates(&ips(listening), &store).map(|hosts| hosts[0].to_string());
            assert_eq!(best, expected.map(str::to_owned), "{listening} {store:?}");
        }
    }

    proptest! {
        #[test]
        fn r_24_a_remote_store_gets_a_served_network_address_whenever_there_is_one(
            listening in listeners(),
            routes in routes(),
        ) {
            let served: Vec<IpAddr> = listening.iter().flat_map(served_by).collect();
            let mut reachable = ips(&NETWORK.join(" "));
            reachable.retain(|ip| served.contains(ip) && (routes.contains(ip) || listening.contains(ip)));

            let mut hosts = candidates(&listening, &Store::Remote(routes)).unwrap_or_default();
            hosts.sort();
            hosts.dedup();
            prop_assert_eq!(hosts, reachable);
        }

        #[test]
        fn r_24_a_local_store_gets_served_addresses_and_loopback_last(
            listening in listeners(),
            store in routes().prop_map(Store::Local),
        ) {
            let served: Vec<IpAddr> = listening.iter().flat_map(served_by).collect();
            let link_local = ips(&LINK_LOCAL.join(" "));

            let hosts = candidates(&listening, &store).unwrap_or_default();
            prop_assert!(hosts.iter().all(|ip| served.contains(ip) && !link_local.contains(ip)));
            prop_assert!(hosts.is_sorted_by_key(IpAddr::is_loopback));
            prop_assert_eq!(hosts.is_empty(), listening.iter().all(|ip| link_local.contains(ip)));
        }
    }
}
