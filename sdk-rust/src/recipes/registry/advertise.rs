//! Finds the host that a server advertises: locates the store, applies [`host_rule`], and tries the result.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

use super::host_rule::{self, Refusal, Store, is_on_network};
use super::variables::LifecycleVariables;
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::outage::is_outage;
use crate::runtime;

/// Longest wait for a DNS lookup, the member list or a connection. A service must also start during an outage.
const STEP_TIMEOUT: Duration = Duration::from_secs(3);
/// Most URLs of the store that are looked up.
const URLS_MAX: usize = 32;
/// Connecting a UDP socket sends nothing, so any port will do.
const ANY_PORT: u16 = 9;
/// Addresses that are reserved for documentation, so that only a default route leads to them.
const ANYWHERE: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(198, 51, 100, 1)), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))];

/// How this machine reaches an address.
struct Route {
    source: IpAddr,
    target: IpAddr,
}

impl Route {
    fn leaves_machine(&self) -> bool {
        self.source != self.target && !self.source.is_loopback() && !self.target.is_loopback()
    }
}

impl Client {
    /// Returns the host under which callers reach a server of this process, or `FOLKMOOT_ADVERTISE_HOST` if that is set.
    ///
    /// `listening` has the hosts on which the server listens, such as `0.0.0.0`, and is empty if they are unknown.
    /// With a `port`, the server must be listening on it, and the result has accepted a connection there.
    ///
    /// # Errors
    /// [`FailedPrecondition`](ErrorKind::FailedPrecondition) if callers can't reach the server;
    /// [`Unavailable`](ErrorKind::Unavailable) if this machine has no network yet.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn advertised_host(&self, listening: &[String], port: Option<u16>) -> Result<String> {
        if let Some(host) = LifecycleVariables::read()?.host {
            return Ok(host);
        }

        let handle = self.connections()?.handle.clone();
        let host = runtime::within(&handle, self.choose_host(listening, port)).await?;
        Ok(host.to_string())
    }

    async fn choose_host(&self, listening: &[String], port: Option<u16>) -> Result<IpAddr> {
        let listeners = listeners(listening).await?;
        let store = match listeners.as_slice() {
            // The store's place would make no difference.
            [only] if is_on_network(only) => Store::Remote(Vec::new()),
            _ if self.is_passive() => Store::Local(Vec::new()),
            _ => self.locate_store().await?,
        };
        let hosts = host_rule::candidates(&listeners, &store).map_err(|why| refused(why, &listeners))?;

        let Some(port) = port else { return Ok(hosts[0]) };
        for host in &hosts {
            if accepts_connections(SocketAddr::new(*host, port)).await {
                return Ok(*host);
            }
        }
        let wildcard = if hosts[0].is_ipv4() { "0.0.0.0" } else { "::" };
        let text = format!(
            "server accepts no connections at the address that callers would use, make it listen on {wildcard} or \
             set FOLKMOOT_ADVERTISE_HOST address={}",
            SocketAddr::new(hosts[0], port)
        );
        Err(Error::new(ErrorKind::FailedPrecondition, text))
    }

    async fn locate_store(&self) -> Result<Store> {
        let connections = self.connections()?;
        // After a failed lookup, the endpoints have no routes.
        let _ = timeout(STEP_TIMEOUT, connections.names_looked_up()).await;
        let mut endpoints = connections.endpoints();
        endpoints.retain(|url| !url.starts_with("unix"));

        let found = routes(&endpoints).await;
        if found.is_empty() && !endpoints.is_empty() {
            // The name of a store that is down may not resolve.
            let defaults = default_sources();
            if defaults.is_empty() {
                let text = "no route to the store, so the address to register is unknown; check the endpoints or \
                            set FOLKMOOT_ADVERTISE_HOST";
                return Err(Error::new(ErrorKind::Unavailable, text).at(&endpoints.join(",")));
            }
            return Ok(Store::Remote(defaults));
        }
        if found.iter().any(Route::leaves_machine) {
            return Ok(Store::Remote(sources(&found)));
        }
        Ok(self.locate_members(found).await)
    }

    /// Locates a store whose endpoints are on this machine, where they may be a proxy or a tunnel.
    async fn locate_members(&self, mut known: Vec<Route>) -> Store {
        let members = match timeout(STEP_TIMEOUT, self.members()).await {
            Ok(Ok(members)) => members,
            Ok(Err(error)) if !is_outage(&error) => return Store::Local(sources(&known)),
            // A network address works for callers on this machine too.
            _ => return Store::Local([sources(&known), default_sources()].concat()),
        };

        let client_urls = members.iter().flat_map(|member| &member.client_urls);
        let peer_urls = members.iter().flat_map(|member| &member.peer_urls);
        let urls: Vec<String> = client_urls.chain(peer_urls).cloned().collect();
        let found = routes(&urls).await;
        // A single member with a foreign address is usually a container on this machine.
        let is_remote = members.len() > 1 && (found.is_empty() || found.iter().any(Route::leaves_machine));

        known.extend(found);
        if is_remote { Store::Remote(sources(&known)) } else { Store::Local(sources(&known)) }
    }
}

/// Resolves the hosts on which a server listens. If they are unknown, it may listen on any.
async fn listeners(listening: &[String]) -> Result<Vec<IpAddr>> {
    if listening.is_empty() {
        return Ok(vec![Ipv6Addr::UNSPECIFIED.into()]);
    }

    let mut listeners = Vec::new();
    for host in listening {
        let found = addresses(host).await;
        if found.is_empty() {
            let text = format!("server's host does not resolve, set FOLKMOOT_ADVERTISE_HOST host={host:?}");
            return Err(Error::invalid(text));
        }
        listeners.extend(found);
    }
    Ok(listeners)
}

/// Resolves a name or an IP address, which may have brackets and a zone. Returns nothing if that fails.
async fn addresses(host: &str) -> Vec<IpAddr> {
    let host = host.trim_matches(['[', ']']);
    let host = host.split_once('%').map_or(host, |(address, _zone)| address);
    match timeout(STEP_TIMEOUT, lookup_host((host, ANY_PORT))).await {
        Ok(Ok(found)) => found.map(|address| address.ip().to_canonical()).collect(),
        _ => Vec::new(),
    }
}

/// Returns the routes to the hosts of these URLs. Those of IPv4 come first, because more callers have it.
async fn routes(urls: &[String]) -> Vec<Route> {
    let lookups = urls.iter().take(URLS_MAX).map(|url| async move {
        let uri = url.replacen(":///", "://", 1).parse::<http::Uri>().ok()?;
        Some(addresses(uri.host()?).await)
    });
    let targets = join_all(lookups).await.into_iter().flatten().flatten();

    let mut routes: Vec<Route> =
        targets.filter_map(|target| Some(Route { source: source_towards(target)?, target })).collect();
    routes.sort_by_key(|route| route.source.is_ipv6());
    routes
}

fn sources(routes: &[Route]) -> Vec<IpAddr> {
    routes.iter().map(|route| route.source).collect()
}

fn default_sources() -> Vec<IpAddr> {
    ANYWHERE.into_iter().filter_map(source_towards).collect()
}

/// Returns the address from which this machine would reach `target`. Sends no packet.
fn source_towards(target: IpAddr) -> Option<IpAddr> {
    let any: IpAddr =
        if target.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((target, ANY_PORT)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// A machine refuses its own connections at once. Silence means that the queue of a busy server is full.
async fn accepts_connections(address: SocketAddr) -> bool {
    !matches!(timeout(STEP_TIMEOUT, TcpStream::connect(address)).await, Ok(Err(_)))
}

fn refused(why: Refusal, listeners: &[IpAddr]) -> Error {
    let text = match why {
        Refusal::LocalListener => {
            "callers on other machines can't reach the server, make it listen on 0.0.0.0, or set \
             FOLKMOOT_ADVERTISE_HOST if a proxy forwards to it, or FOLKMOOT_PASSIVE=1 on a laptop"
        }
        Refusal::OtherFamily => {
            "server listens on IPv4 but the store is reached by IPv6, make it listen on :: or set \
             FOLKMOOT_ADVERTISE_HOST"
        }
        Refusal::NoRoute => {
            "this machine has no address on the store's network, set FOLKMOOT_ADVERTISE_HOST, or \
             FOLKMOOT_PASSIVE=1 on a laptop"
        }
    };
    let listening: Vec<String> = listeners.iter().map(IpAddr::to_string).collect();
    Error::new(ErrorKind::FailedPrecondition, format!("{text} listening={}", listening.join(",")))
}
