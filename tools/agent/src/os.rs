//! Interfaces of the operating system.

pub mod udp;

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, ToSocketAddrs as _, UdpSocket};
use std::time::Duration;

use rustix::io::Errno;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

/// A UDP socket needs a port to connect to. This is the port of the protocol Discard.
const DISCARD_PORT: u16 = 9;
/// Time after which the kernel probes a silent client and, on Linux, gives up on one that does not read.
const CLIENT_SILENCE_MAX: Duration = Duration::from_secs(30);

/// Returns the address from which this host would reach `target`. Sends no packet.
fn source_address(target: IpAddr) -> Option<IpAddr> {
    let any: IpAddr =
        if target.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((target, DISCARD_PORT)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Returns the address of the default route, if other machines can use it. The targets are reserved for documentation.
pub fn outward_address() -> Option<IpAddr> {
    let targets = [IpAddr::from([198, 51, 100, 1]), IpAddr::from([0x2001, 0xdb8, 0, 0, 0, 0, 0, 1])];
    targets.into_iter().filter_map(source_address).find(|source| match source {
        IpAddr::V4(ip) => !(ip.is_unspecified() || ip.is_loopback() || ip.is_link_local()),
        IpAddr::V6(ip) => !(ip.is_unspecified() || ip.is_loopback() || ip.is_unicast_link_local()),
    })
}

/// Returns an address at which neighbours reach this host, also on a network that has no default route.
pub fn network_address() -> Option<IpAddr> {
    outward_address().or_else(interface_address)
}

/// Returns the first IPv4 address of an interface that is up, other than loopback.
#[cfg(target_os = "linux")]
fn interface_address() -> Option<IpAddr> {
    use nix::net::if_::InterfaceFlags;

    let up = nix::ifaddrs::getifaddrs().ok()?.filter(|one| one.flags.contains(InterfaceFlags::IFF_UP));
    let mut addresses = up.filter_map(|one| Some(one.address?.as_sockaddr_in()?.ip()));
    addresses.find(|ip| !ip.is_loopback() && !ip.is_link_local()).map(IpAddr::from)
}

#[cfg(not(target_os = "linux"))]
fn interface_address() -> Option<IpAddr> {
    None
}

/// Returns whether this host has the address. A bind alone succeeds for any address with `ip_nonlocal_bind`, and
/// `source_address` never returns a secondary IPv4 address.
pub fn is_own_address(ip: IpAddr) -> bool {
    match ip {
        _ if ip.is_loopback() => true,
        IpAddr::V4(_) => {
            UdpSocket::bind((ip, 0)).and_then(|socket| socket.connect((ip, DISCARD_PORT))).is_ok()
        }
        IpAddr::V6(_) => source_address(ip) == Some(ip),
    }
}

/// Returns whether an error means that this process or host lacks files, memory or processes.
pub fn is_shortage(error: &io::Error) -> bool {
    matches!(
        Errno::from_io_error(error),
        Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM | Errno::NOBUFS | Errno::AGAIN)
    )
}

/// Returns the addresses of a host that needs no lookup.
pub fn fixed_addresses(host: &str) -> Option<Vec<IpAddr>> {
    match host {
        "localhost" => Some(vec![Ipv6Addr::LOCALHOST.into(), Ipv4Addr::LOCALHOST.into()]),
        _ => Some(vec![host.parse().ok()?]),
    }
}

/// Resolves a host. A lookup cannot be cancelled, so it holds `permit` until it ends: a dead resolver must not use up
/// all threads.
pub async fn lookup(host: &str, permit: impl Send + 'static) -> io::Result<Vec<IpAddr>> {
    if let Some(ips) = fixed_addresses(host) {
        return Ok(ips);
    }

    let host = host.to_owned();
    let resolve = move || {
        let _permit = permit;
        (host, 0).to_socket_addrs()
    };
    let addresses = tokio::task::spawn_blocking(resolve).await??;
    Ok(addresses.map(|address| address.ip().to_canonical()).collect())
}

/// Makes the kernel close a connection whose client has vanished or, on Linux, has stopped reading. On Linux, an unread
/// response also stays in the agent, where it is charged, instead of in megabytes of the kernel's buffers.
pub fn limit_client(socket: &TcpStream) -> io::Result<()> {
    let socket = SockRef::from(socket);
    #[cfg(target_os = "linux")]
    {
        const UNSENT_BYTES_MAX: u32 = 16 << 10;
        socket.set_tcp_user_timeout(Some(CLIENT_SILENCE_MAX))?;
        // Some sandboxes lack this option, and clients work without it.
        let _ = socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
    }
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(CLIENT_SILENCE_MAX))
}
