//! The sockets of all listeners.
//!
//! As in etcd, `0.0.0.0` and `::` both mean every address of IPv4 and IPv6. On a system without IPv6, both mean every
//! address of IPv4. A client that uses IPv4 has the same address on every kind of listener.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use socket2::{Domain, Socket, Type};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use crate::port_owner;

/// The system reduces this to its own limit. A full backlog makes clients wait a second before they retry.
const BACKLOG: i32 = i32::MAX;

/// Returns a non-blocking TCP listener.
///
/// # Errors
/// The address cannot be bound.
pub fn listen(address: SocketAddr) -> io::Result<std::net::TcpListener> {
    let socket = bind(address, Type::STREAM, open_dual_stack)?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Returns a bound TCP socket, which refuses connections until it listens.
///
/// # Errors
/// The address cannot be bound.
pub fn bind_tcp(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = bind(address, Type::STREAM, open_dual_stack)?;
    Ok(TcpSocket::from_std_stream(socket.into()))
}

/// Returns a non-blocking UDP socket. It may report a source as `::ffff:10.0.0.1`: reply to that form, and identify the
/// client by [`std::net::IpAddr::to_canonical`].
///
/// # Errors
/// The address cannot be bound.
pub fn bind_udp(address: SocketAddr) -> io::Result<UdpSocket> {
    bind(address, Type::DGRAM, open_dual_stack).map(Into::into)
}

/// Accepts a connection, and returns it with the client's address: `10.0.0.1`, never `::ffff:10.0.0.1`. Cancel safe.
///
/// # Errors
/// The system lacks a resource, or the client has aborted the connection.
pub async fn accept(listener: &TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
    let (stream, mut client) = listener.accept().await?;
    client.set_ip(client.ip().to_canonical());
    Ok((stream, client))
}

fn open_dual_stack(kind: Type) -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV6, kind, None)?;
    // The default is a setting of the system.
    socket.set_only_v6(false)?;
    Ok(socket)
}

/// A failed bind never falls back to IPv4, because another program could then receive the clients that use IPv6.
fn bind(
    mut address: SocketAddr,
    kind: Type,
    open_dual_stack: fn(Type) -> io::Result<Socket>,
) -> io::Result<Socket> {
    let socket = if address.ip().is_unspecified() {
        match open_dual_stack(kind) {
            Ok(socket) => {
                address.set_ip(Ipv6Addr::UNSPECIFIED.into());
                socket
            }
            Err(error) => {
                tracing::info!(%error, %address, "IPv6 is unavailable, listening on IPv4 only");
                address.set_ip(Ipv4Addr::UNSPECIFIED.into());
                Socket::new(Domain::IPV4, kind, None)?
            }
        }
    } else {
        Socket::new(Domain::for_address(address), kind, None)?
    };

    // Recently closed connections must not block the port. With UDP, the option would let two programs share it.
    socket.set_reuse_address(kind == Type::STREAM)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into()).map_err(|error| name_owner(error, address, kind))?;
    Ok(socket)
}

/// Adds the process that has the address to the error, if that is the cause.
fn name_owner(error: io::Error, address: SocketAddr, kind: Type) -> io::Error {
    if error.kind() != io::ErrorKind::AddrInUse {
        return error;
    }
    let Some(owner) = port_owner::describe(address, kind) else { return error };
    io::Error::new(error.kind(), format!("Address already in use by {owner}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const WILDCARDS: [&str; 2] = ["0.0.0.0:0", "[::]:0"];

    #[tokio::test]
    async fn a_wildcard_accepts_both_families_and_reports_the_address_that_the_client_has() {
        let mut hosts = vec!["127.0.0.1"];
        if UdpSocket::bind("[::1]:0").is_ok() {
            hosts.push("::1");
        }
        for wildcard in WILDCARDS {
            let listener = TcpListener::from_std(listen(wildcard.parse().unwrap()).unwrap()).unwrap();
            let port = listener.local_addr().unwrap().port();
            for &host in &hosts {
                let client = TcpStream::connect((host, port)).await.unwrap();
                let (_, reported) = accept(&listener).await.unwrap();
                assert_eq!(reported, client.local_addr().unwrap());
            }
        }
    }

    #[test]
    fn a_wildcard_means_ipv4_on_a_system_without_ipv6() {
        for wildcard in WILDCARDS {
            for kind in [Type::STREAM, Type::DGRAM] {
                let unsupported = |_| Err(io::ErrorKind::Unsupported.into());
                let socket = bind(wildcard.parse().unwrap(), kind, unsupported).unwrap();
                let bound = socket.local_addr().unwrap().as_socket().unwrap();
                assert_eq!(bound.ip(), Ipv4Addr::UNSPECIFIED);
            }
        }
    }
}
