//! An authoritative name server for the services. It never recurses.

mod response;
mod zone;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use folkmoot_tls::{Acceptor, Stream};
use ipnet::IpNet;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UdpSocket;
use tokio::task::JoinSet;

pub use self::zone::{Transport, Zone};
use crate::Result;
use crate::listener::{Listener, bind_error};
use crate::metrics::DNS_DROPPED;

const QUERY_BYTES_MAX: usize = 4096;
const TCP_IDLE_MAX: Duration = Duration::from_secs(10);

/// Returns whether a name can be one label of a host name.
pub(crate) fn is_label(name: &str) -> bool {
    (1..=63).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

pub(crate) fn bind(address: SocketAddr) -> Result<(Listener, UdpSocket)> {
    let tcp = Listener::bind("--dns-listen", address)?;
    let udp = std::net::UdpSocket::bind(tcp.address).and_then(|socket| {
        socket.set_nonblocking(true)?;
        UdpSocket::from_std(socket)
    });
    Ok((tcp, udp.map_err(|error| bind_error("--dns-listen", address, &error))?))
}

pub(crate) fn serve(zone: Zone, networks: &[IpNet], tcp: Listener, udp: UdpSocket, tasks: &mut JoinSet<()>) {
    let server = Arc::new(Server { zone, networks: networks.to_vec() });
    tasks.spawn(server.clone().serve_udp(udp));
    tasks.spawn(tcp.serve(1, Acceptor::plain(), |mut stream, client| async move {
        while server.admits(client)
            && let Ok(Ok(())) = tokio::time::timeout(TCP_IDLE_MAX, server.exchange(&mut stream, client)).await
        {
        }
    }));
}

struct Server {
    zone: Zone,
    networks: Vec<IpNet>,
}

impl Server {
    /// Other sources get no reply at all, because it could go to the victim of a forged query.
    fn admits(&self, client: IpAddr) -> bool {
        let is_allowed =
            client.is_loopback() || self.networks.iter().any(|network| network.contains(&client));
        DNS_DROPPED.add(u64::from(!is_allowed));
        is_allowed
    }

    async fn serve_udp(self: Arc<Self>, socket: UdpSocket) {
        let mut query = vec![0; QUERY_BYTES_MAX];
        loop {
            let Ok((length, source)) = socket.recv_from(&mut query).await else { continue };
            let client = source.ip().to_canonical();
            if self.admits(client)
                && let Some(response) = self.zone.respond(&query[..length], client, Transport::Udp)
            {
                // The client repeats a query whose response is lost.
                let _ = socket.send_to(&response, source).await;
            }
        }
    }

    async fn exchange(&self, stream: &mut Stream, client: IpAddr) -> io::Result<()> {
        let length = usize::from(stream.read_u16().await?);
        if length > QUERY_BYTES_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut query = vec![0; length];
        stream.read_exact(&mut query).await?;
        let response = self.zone.respond(&query, client, Transport::Tcp).ok_or(io::ErrorKind::InvalidData)?;
        stream.write_all(&[&(response.len() as u16).to_be_bytes(), &response[..]].concat()).await?;
        // A client that sends many queries at once must not delay the others.
        tokio::task::yield_now().await;
        Ok(())
    }
}
