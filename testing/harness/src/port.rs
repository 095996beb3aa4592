//! Ports that are reserved across processes.

use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;

use tokio::net::TcpSocket;

/// The first port and the size of the range to pick from. The range lies below the OS's ephemeral ports, so an outgoing
/// connection cannot take a stopped member's port.
const FIRST: u16 = 10_000;
const COUNT: u64 = 20_000;
const TRIES_MAX: usize = 1000;

/// A port of the loopback interface, reserved until this value is dropped. No other process that uses this type gets
/// the same port.
#[derive(Debug)]
pub struct Port {
    number: u16,
    /// The kernel frees it when the process ends.
    reservation: OwnedFd,
}

impl Port {
    /// Reserves a free port.
    ///
    /// # Errors
    /// No port is free.
    pub fn reserve() -> io::Result<Port> {
        for _ in 0..TRIES_MAX {
            // Every new `RandomState` has different keys, so hashing a constant gives a random number.
            let number = FIRST + (RandomState::new().hash_one(0) % COUNT) as u16;
            if let Ok(reservation) = claim(number)
                && is_free(number)
            {
                return Ok(Port { number, reservation });
            }
        }
        Err(io::Error::other("no free port between 10000 and 29999"))
    }

    /// Returns the address on the loopback interface.
    pub fn address(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.number).into()
    }

    /// Returns the number of the port, which stays reserved until this process ends.
    pub fn keep(self) -> u16 {
        std::mem::forget(self.reservation);
        self.number
    }
}

/// Binds a Unix socket to an abstract name that contains the port number.
#[cfg(target_os = "linux")]
fn claim(number: u16) -> io::Result<OwnedFd> {
    use std::os::linux::net::SocketAddrExt as _;
    use std::os::unix::net::{SocketAddr as SocketName, UnixDatagram};

    let name = SocketName::from_abstract_name(format!("folkmoot-port-{number}"))?;
    UnixDatagram::bind_addr(&name).map(OwnedFd::from)
}

/// Binds the UDP port of that number, because other systems have no abstract names.
#[cfg(not(target_os = "linux"))]
fn claim(number: u16) -> io::Result<OwnedFd> {
    std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, number)).map(OwnedFd::from)
}

/// Returns whether a server could listen on this port. The probe socket binds but does not listen. A concurrently
/// spawned child process can briefly inherit it, and would keep the port busy if it were listening.
fn is_free(number: u16) -> bool {
    let bind = |socket: TcpSocket| {
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv4Addr::LOCALHOST, number).into())
    };
    TcpSocket::new_v4().and_then(bind).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_port_is_reserved_twice() {
        let ports: Vec<Port> = (0..500).map(|_| Port::reserve().unwrap()).collect();
        let numbers: std::collections::BTreeSet<u16> = ports.iter().map(|port| port.number).collect();
        assert_eq!(numbers.len(), ports.len());
    }
}
