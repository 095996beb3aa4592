//! The address of a member: `HOST[:CLIENT_PORT[:PEER_PORT]]`.

use std::fmt;
use std::net::{IpAddr, ToSocketAddrs as _, UdpSocket};
use std::str::FromStr;

use serde::Deserialize;

const CLIENT_PORT: u16 = 2379;
const HOST_BYTES_MAX: usize = 253;
const FORM: &str =
    "expected a host name or an IP address, optionally with :CLIENT_PORT or :CLIENT_PORT:PEER_PORT";

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Address {
    /// A name in lowercase, or an IP address without brackets.
    host: String,
    client_port: u16,
    peer_port: u16,
}

impl Address {
    /// Returns the address of a member whose client port is the one before its peer port, as it is by default.
    pub fn beside_peer_port(host: &str, peer_port: u16) -> Self {
        Self { host: host.into(), client_port: peer_port.saturating_sub(1), peer_port }
    }

    pub fn client_url(&self) -> String {
        url(&self.host, self.client_port)
    }

    pub fn peer_url(&self) -> String {
        url(&self.host, self.peer_port)
    }

    /// Returns the address to listen on. A name may lead to any of the machine's addresses.
    pub fn for_listening(&self) -> Self {
        let is_ip = self.host.parse::<IpAddr>().is_ok();
        let host = if is_ip || self.host == "localhost" { &self.host } else { "0.0.0.0" };
        Self { host: host.into(), ..*self }
    }

    /// Returns whether the host is this machine. Looks up a name.
    pub fn is_local(&self) -> bool {
        let any_port = 0;
        let found = (self.host.as_str(), any_port).to_socket_addrs();
        found.is_ok_and(|mut addresses| addresses.any(|address| UdpSocket::bind(address).is_ok()))
    }
}

fn url(host: &str, port: u16) -> String {
    format!("https://{}:{port}", bracketed(host))
}

fn bracketed(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}

/// Returns a host in its canonical form.
pub fn parse_host(text: &str) -> Option<String> {
    if let Ok(ip) = text.parse::<IpAddr>() {
        return (!ip.is_unspecified() && !ip.is_multicast()).then(|| ip.to_string());
    }

    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    // This is a mistyped IP address.
    let ends_in_number = text.rsplit('.').next()?.bytes().all(|byte| byte.is_ascii_digit());
    let is_name = text.len() <= HOST_BYTES_MAX && text.split('.').all(is_label) && !ends_in_number;
    is_name.then(|| text.to_ascii_lowercase())
}

fn parse(text: &str) -> Option<Address> {
    let (host, ports) = match text.strip_prefix('[') {
        Some(rest) => rest.split_once(']')?,
        None if text.parse::<IpAddr>().is_ok() => (text, ""),
        None => text.split_at(text.find(':').unwrap_or(text.len())),
    };

    let port = |text: &str| text.parse::<u16>().ok().filter(|port| *port > 0);
    let (client_port, peer_port) = match Vec::from_iter(ports.split(':'))[..] {
        [""] => (CLIENT_PORT, CLIENT_PORT + 1),
        ["", client] => (port(client)?, port(client)?.checked_add(1)?),
        ["", client, peer] if client != peer => (port(client)?, port(peer)?),
        _ => return None,
    };
    Some(Address { host: parse_host(host)?, client_port, peer_port })
}

impl FromStr for Address {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse(text).ok_or(FORM)
    }
}

impl TryFrom<String> for Address {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

/// Leaves out the ports that have their default.
impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, client_port, peer_port } = self;
        let has_next_port = client_port.checked_add(1) == Some(*peer_port);
        match (*client_port, has_next_port) {
            (CLIENT_PORT, true) => f.write_str(host),
            (_, true) => write!(f, "{}:{client_port}", bracketed(host)),
            (_, false) => write!(f, "{}:{client_port}:{peer_port}", bracketed(host)),
        }
    }
}
