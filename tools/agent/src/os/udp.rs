//! A UDP socket that replies from the address that a request went to.
//!
//! On a wildcard address, the kernel would choose the source of a reply by its routes. On a host with several addresses
//! that can be another one than the client expects, and resolvers ignore such a reply. Only Linux is supported:
//! elsewhere, the kernel still chooses.

use std::io;
use std::net::SocketAddr;

use tokio::net::UdpSocket;

use self::system::Destination;

pub struct Socket {
    socket: UdpSocket,
    /// Whether the kernel reports each request's destination. A socket with one address doesn't need that.
    has_destinations: bool,
}

/// The way back to the sender of a request.
#[derive(Clone, Copy)]
pub struct ReturnPath {
    /// A client that uses IPv4 may have the form `::ffff:10.0.0.1`.
    pub client: SocketAddr,
    destination: Option<Destination>,
}

impl Socket {
    /// Takes a bound, non-blocking socket.
    pub fn new(socket: std::net::UdpSocket) -> io::Result<Self> {
        let address = socket.local_addr()?;
        let socket = UdpSocket::from_std(socket)?;
        // Some sandboxes lack the option, and a host with one address works without it.
        let has_destinations = address.ip().is_unspecified()
            && system::report_destinations(&socket, address)
                .inspect_err(|error| {
                    tracing::warn!(
                        %error,
                        "UDP replies may come from another address than the query went to: if this host has \
                         several, give --dns-listen one of them"
                    );
                })
                .is_ok();
        Ok(Self { socket, has_destinations })
    }

    /// Waits for a request, and returns its length in bytes. What doesn't fit into `buffer` is lost.
    pub async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, ReturnPath)> {
        if self.has_destinations {
            return system::receive(&self.socket, buffer).await;
        }
        let (length, client) = self.socket.recv_from(buffer).await?;
        Ok((length, ReturnPath { client, destination: None }))
    }

    /// Sends a reply, and returns its length in bytes.
    pub async fn reply(&self, bytes: &[u8], path: ReturnPath) -> io::Result<usize> {
        match path.destination {
            Some(source) => system::send(&self.socket, bytes, source, path.client).await,
            None => self.socket.send_to(bytes, path.client).await,
        }
    }
}

#[cfg(target_os = "linux")]
mod system {
    use std::io::{self, IoSlice, IoSliceMut};
    use std::net::{Ipv6Addr, SocketAddr};
    use std::os::fd::AsRawFd as _;

    use nix::libc::{in_pktinfo, in6_pktinfo};
    use nix::sys::socket::{
        ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt, sockopt,
    };
    use tokio::io::Interest;
    use tokio::net::UdpSocket;

    use super::ReturnPath;

    /// Lets the routes choose the interface of a reply, which need not be the one that the request came in on.
    const ANY_INTERFACE: u8 = 0;

    /// Room for one control message of either family, with the alignment of its header.
    #[repr(align(8))]
    struct ControlBuffer([u8; 64]);

    /// The address that a request went to, in the form that sets the source of a reply.
    #[derive(Clone, Copy)]
    pub enum Destination {
        V4(in_pktinfo),
        /// On a socket for both families, this also covers IPv4.
        V6(in6_pktinfo),
    }

    impl Destination {
        fn of(message: ControlMessageOwned) -> Option<Self> {
            match message {
                ControlMessageOwned::Ipv4PacketInfo(info) => {
                    Some(Self::V4(in_pktinfo { ipi_ifindex: ANY_INTERFACE.into(), ..info }))
                }
                ControlMessageOwned::Ipv6PacketInfo(mut info) => {
                    // A link-local address means nothing without its interface.
                    if !Ipv6Addr::from(info.ipi6_addr.s6_addr).is_unicast_link_local() {
                        info.ipi6_ifindex = ANY_INTERFACE.into();
                    }
                    Some(Self::V6(info))
                }
                _ => None,
            }
        }
    }

    pub fn report_destinations(socket: &UdpSocket, address: SocketAddr) -> io::Result<()> {
        match address {
            SocketAddr::V4(_) => setsockopt(socket, sockopt::Ipv4PacketInfo, &true)?,
            SocketAddr::V6(_) => setsockopt(socket, sockopt::Ipv6RecvPacketInfo, &true)?,
        }
        Ok(())
    }

    pub async fn receive(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<(usize, ReturnPath)> {
        socket.async_io(Interest::READABLE, || receive_now(socket, buffer)).await
    }

    fn receive_now(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<(usize, ReturnPath)> {
        let mut control = ControlBuffer([0; _]);
        let mut parts = [IoSliceMut::new(buffer)];
        let request = recvmsg::<SockaddrStorage>(
            socket.as_raw_fd(),
            &mut parts,
            Some(&mut control.0),
            MsgFlags::empty(),
        )?;

        let client = request.address.as_ref().and_then(socket_address).ok_or(io::ErrorKind::InvalidData)?;
        let destination = request.cmsgs().ok().and_then(|mut messages| messages.find_map(Destination::of));
        Ok((request.bytes, ReturnPath { client, destination }))
    }

    fn socket_address(address: &SockaddrStorage) -> Option<SocketAddr> {
        let of_ipv6 = address.as_sockaddr_in6().map(|&address| address.into());
        of_ipv6.or_else(|| address.as_sockaddr_in().map(|&address| address.into()))
    }

    pub async fn send(
        socket: &UdpSocket,
        bytes: &[u8],
        source: Destination,
        client: SocketAddr,
    ) -> io::Result<usize> {
        let send_now = || {
            let control = match &source {
                Destination::V4(info) => ControlMessage::Ipv4PacketInfo(info),
                Destination::V6(info) => ControlMessage::Ipv6PacketInfo(info),
            };
            let client = SockaddrStorage::from(client);
            Ok(sendmsg(
                socket.as_raw_fd(),
                &[IoSlice::new(bytes)],
                &[control],
                MsgFlags::empty(),
                Some(&client),
            )?)
        };
        socket.async_io(Interest::WRITABLE, send_now).await
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    use std::io;
    use std::net::SocketAddr;

    use tokio::net::UdpSocket;

    use super::ReturnPath;

    #[derive(Clone, Copy)]
    pub enum Destination {}

    pub fn report_destinations(_: &UdpSocket, _: SocketAddr) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub async fn receive(_: &UdpSocket, _: &mut [u8]) -> io::Result<(usize, ReturnPath)> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub async fn send(_: &UdpSocket, _: &[u8], source: Destination, _: SocketAddr) -> io::Result<usize> {
        match source {}
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_reply_comes_from_the_address_of_its_own_request() {
        let of_both_families = folkmoot_tls::listen::bind_udp("0.0.0.0:0".parse().unwrap()).unwrap();
        let of_ipv4 = std::net::UdpSocket::bind("0.0.0.0:0").unwrap();
        of_ipv4.set_nonblocking(true).unwrap();

        for socket in [of_both_families, of_ipv4] {
            let port = socket.local_addr().unwrap().port();
            let server = Socket::new(socket).unwrap();
            let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
            let mut buffer = [0; 64];

            let mut requests = Vec::new();
            for host in ["127.0.0.2", "127.0.0.1", "127.9.8.7"] {
                client.send_to(host.as_bytes(), (host, port)).await.unwrap();
                let (length, path) = server.receive(&mut buffer).await.unwrap();
                requests.push((buffer[..length].to_vec(), path));
            }

            for (host, path) in requests {
                server.reply(&host, path).await.unwrap();
                let (length, source) = client.recv_from(&mut buffer).await.unwrap();
                assert_eq!((&buffer[..length], source.ip().to_string().as_bytes()), (&host[..], &host[..]));
            }
        }
    }
}
