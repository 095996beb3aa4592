//! The addresses that a check may connect to. Every connection of a check is opened here.

use std::io;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use tokio::net::TcpStream;

use crate::os;

/// The first segments of the private IPv6 address on which AWS serves credentials.
const METADATA_SEGMENTS: [u16; 2] = [0xfd00, 0xec2];

/// The reach of a check.
#[derive(Debug)]
pub enum Targets {
    /// Any address, and commands: the check comes from a local file or flag.
    Any,
    /// This host and some networks: the check comes from the HTTP API.
    Restricted {
        /// The networks beside this host.
        networks: Vec<IpNet>,
        /// The ports of the agent, which are never allowed on this host.
        own_ports: Vec<u16>,
    },
}

/// Returns whether only the operator may choose this address as a target. Clouds serve credentials on link-local
/// addresses, and on one private address for IPv6.
pub(super) fn is_special(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        ip if ip.is_multicast() => true,
        IpAddr::V4(ip) => ip.is_link_local() || ip.is_broadcast() || ip.octets()[0] == 0,
        IpAddr::V6(ip) => {
            ip.is_unicast_link_local() || ip.is_unspecified() || ip.segments()[..2] == METADATA_SEGMENTS
        }
    }
}

impl Targets {
    /// Returns whether a check may connect to this address.
    fn allows(&self, address: &SocketAddr) -> bool {
        let Self::Restricted { networks, own_ports } = self else { return true };
        let ip = address.ip().to_canonical();
        if is_special(ip) {
            false
        } else if os::is_own_address(ip) {
            !own_ports.contains(&address.port())
        } else {
            networks.iter().any(|network| network.contains(&ip))
        }
    }

    /// Returns the allowed addresses of a host. Fails with `PermissionDenied` if it has only others.
    pub(crate) fn select(&self, ips: &[IpAddr], port: u16) -> io::Result<Vec<SocketAddr>> {
        let allowed: Vec<_> =
            ips.iter().map(|&ip| SocketAddr::new(ip, port)).filter(|address| self.allows(address)).collect();
        if allowed.is_empty() {
            let text = "check target not allowed: it must be on the agent's host or in --check-allow, and neither \
                        link-local nor a port of the agent";
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, text));
        }
        Ok(allowed)
    }

    /// Connects to an address that was just checked, so a name that changes its address gains nothing.
    pub(super) async fn connect(&self, ips: &[IpAddr], port: u16) -> io::Result<TcpStream> {
        let allowed = self.select(ips, port)?;
        TcpStream::connect(allowed.as_slice()).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn no_spelling_reaches_a_link_local_address_or_the_agent() {
        let networks = vec!["0.0.0.0/0".parse().unwrap(), "::/0".parse().unwrap()];
        let targets = Targets::Restricted { networks, own_ports: vec![8500] };
        let resolve = async |host, port| targets.select(&os::lookup(host, ()).await?, port);
        let own =
            "127.0.0.1 127.9.9.9 localhost 0.0.0.0 0 127.1 0x7f000001 2130706433 :: ::1 ::ffff:127.0.0.1";
        let special = "169.254.169.254 0xa9fea9fe 0251.0376.0251.0376 ::ffff:a9fe:a9fe fe80::1 fd00:ec2::254";
        for host in own.split(' ').chain(special.split(' ')) {
            assert!(resolve(host, 8500).await.is_err(), "{host}");
        }
        assert!(resolve("203.0.113.9", 8500).await.is_ok() && resolve("localhost", 80).await.is_ok());
    }
}
