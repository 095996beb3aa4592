//! The network of a cluster, in which faults can be injected on any link, separately for each direction.
//!
//! One of two mechanisms, called carriers, applies the faults in [`Links`]. The preferred one puts each member in a
//! network namespace and routes all traffic through a software switch (`switch`). Where namespaces are not permitted,
//! loopback proxies (`proxy`) are used instead; they affect only peer traffic.

pub mod isolation;
pub mod links;
mod proxy;
mod switch;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use folkmoot_harness::{Host, Member, Port};
use isolation::Isolated;
pub use links::{Links, NodeIndex};
use proxy::{Processes, Proxy};
use switch::Switch;

/// Ports of every member in its own namespace.
const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;

/// How the members are connected: through network namespaces or through proxies on loopback.
#[derive(Clone, Copy, Debug)]
pub enum Carrier {
    /// One network namespace per member.
    Namespaces(Isolated),
    /// Ports of the loopback interface.
    Loopback,
}

/// Addresses of a member.
#[derive(Clone, Copy, Debug)]
pub struct MemberAddresses {
    /// Address for clients.
    pub client: SocketAddr,
    /// Address on which it listens for other members.
    pub peer_listen: SocketAddr,
    /// Address that other members connect to.
    pub peer_advertise: SocketAddr,
}

enum Backend {
    Switch { _switch: Switch },
    Proxies { _proxies: Vec<Proxy>, _ports: Vec<Port>, processes: Arc<Processes> },
}

/// The network of a cluster and the addresses in it.
pub struct Network {
    /// Conditions of all links.
    pub links: Arc<Links>,
    /// The threads that start processes in the members' namespaces.
    hosts: Vec<Host>,
    addresses: Vec<MemberAddresses>,
    wires: Backend,
}

impl Network {
    /// Creates the network for this many members and the clients.
    pub async fn open(carrier: Carrier, member_count: usize, seed: u64) -> Result<Network, String> {
        let links = Links::new(member_count + 1);
        match carrier {
            Carrier::Namespaces(isolated) => Network::with_namespaces(isolated, member_count, links, seed),
            Carrier::Loopback => Network::with_proxies(member_count, links, seed).await,
        }
    }

    /// Gives each member its own namespace. The clients all use this program's namespace and its one tunnel device.
    fn with_namespaces(
        isolated: Isolated,
        member_count: usize,
        links: Arc<Links>,
        seed: u64,
    ) -> Result<Network, String> {
        let mut hosts = Vec::new();
        let mut devices = Vec::new();
        let mut addresses = Vec::new();
        for node in 0..member_count {
            let address = switch::address(node);
            let enter = move || {
                isolated.enter_another_network()?;
                isolated.device(address, switch::PREFIX_BITS)
            };
            let (host, device) = Host::start(&format!("host-{node}"), enter)?;
            hosts.push(host);
            devices.push(device);
            let peer = SocketAddr::from((address, PEER_PORT));
            addresses.push(MemberAddresses {
                client: SocketAddr::from((address, CLIENT_PORT)),
                peer_listen: peer,
                peer_advertise: peer,
            });
        }
        devices.push(isolated.device(switch::address(member_count), switch::PREFIX_BITS)?);
        let switch = Switch::start(devices, links.clone(), seed)?;
        Ok(Network { links, hosts, addresses, wires: Backend::Switch { _switch: switch } })
    }

    async fn with_proxies(member_count: usize, links: Arc<Links>, seed: u64) -> Result<Network, String> {
        let problem = |e: io::Error| format!("cannot open ports on loopback: {e}");
        let processes = Arc::new(Processes::default());
        let mut ports = Vec::new();
        let mut proxies = Vec::new();
        let mut addresses = Vec::new();
        for node in 0..member_count {
            let mut reserve = || {
                let port = Port::reserve().map_err(problem)?;
                let address = port.address();
                ports.push(port);
                Ok::<_, String>(address)
            };
            let client = reserve()?;
            let peer_listen = reserve()?;
            let seed = seed.wrapping_add(node as u64);
            let proxy = Proxy::open(node, peer_listen, processes.clone(), links.clone(), seed);
            let proxy = proxy.await.map_err(problem)?;
            addresses.push(MemberAddresses { client, peer_listen, peer_advertise: proxy.address });
            proxies.push(proxy);
        }
        let wires = Backend::Proxies { _proxies: proxies, _ports: ports, processes };
        Ok(Network { links, hosts: Vec::new(), addresses, wires })
    }

    /// Returns the addresses of a member.
    pub fn addresses(&self, node: NodeIndex) -> MemberAddresses {
        self.addresses[node]
    }

    /// Starts the process of the member at this index.
    pub fn start(&self, node: NodeIndex, member: &mut Member) -> Result<(), String> {
        let Backend::Proxies { processes, .. } = &self.wires else {
            return member.start_on(&self.hosts[node]);
        };
        member.start()?;
        processes.note(node, member.pid().unwrap_or_default());
        Ok(())
    }
}
