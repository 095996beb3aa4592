//! Finds out which process has a port, for error messages. It reads Linux's `/proc`, and finds nothing elsewhere.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use socket2::Type;

/// A row of `/proc/net/tcp` or one of its siblings.
struct BoundSocket {
    address: SocketAddr,
    user_id: u32,
    inode: u64,
}

/// Describes the process that has `address`, as in `etcd (pid 812)`. Only root can see the processes of other users, so
/// others get `a process of the user etcd`.
pub fn describe(address: SocketAddr, kind: Type) -> Option<String> {
    let tables = if kind == Type::STREAM { ["tcp", "tcp6"] } else { ["udp", "udp6"] };
    let rows =
        tables.map(|name| fs::read_to_string(format!("/proc/net/{name}")).unwrap_or_default()).concat();
    let socket = rows.lines().filter_map(parse_row).find(|socket| overlaps(socket.address, address))?;

    process_with(socket.inode).or_else(|| {
        let user = user_name(socket.user_id).unwrap_or_else(|| socket.user_id.to_string());
        Some(format!("a process of the user {user}"))
    })
}

fn overlaps(one: SocketAddr, other: SocketAddr) -> bool {
    let one_ip = one.ip().to_canonical();
    let other_ip = other.ip().to_canonical();
    one.port() == other.port() && (one_ip == other_ip || one_ip.is_unspecified() || other_ip.is_unspecified())
}

/// Returns `None` for the heading, and for a socket that no process has any more.
fn parse_row(row: &str) -> Option<BoundSocket> {
    // See proc_net(5).
    const LOCAL_ADDRESS: usize = 1;
    const USER_ID: usize = 7;
    const INODE: usize = 9;

    let fields: Vec<&str> = row.split_whitespace().collect();
    let (ip, port) = fields.get(LOCAL_ADDRESS)?.split_once(':')?;
    let address = SocketAddr::new(parse_ip(ip)?, u16::from_str_radix(port, 16).ok()?);
    let user_id = fields.get(USER_ID)?.parse().ok()?;
    let inode = fields.get(INODE)?.parse().ok().filter(|inode| *inode != 0)?;
    Some(BoundSocket { address, user_id, inode })
}

/// The kernel prints an address as 32-bit words in the machine's byte order.
fn parse_ip(hex: &str) -> Option<IpAddr> {
    const WORD_DIGITS: usize = 8;

    let mut bytes = Vec::new();
    for start in (0..hex.len()).step_by(WORD_DIGITS) {
        let word = u32::from_str_radix(hex.get(start..start + WORD_DIGITS)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    let v4 = <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from)).ok()
}

fn process_with(inode: u64) -> Option<String> {
    let link = format!("socket:[{inode}]");
    let is_socket = |file: fs::DirEntry| fs::read_link(file.path()).is_ok_and(|to| to == Path::new(&link));

    fs::read_dir("/proc").ok()?.flatten().find_map(|process| {
        let id: u32 = process.file_name().to_str()?.parse().ok()?;
        let has_socket = fs::read_dir(process.path().join("fd")).ok()?.flatten().any(is_socket);
        let name = has_socket.then(|| fs::read_to_string(process.path().join("comm")))?.ok()?;
        // A process chooses its own name, which must not control the terminal.
        Some(format!("{} (pid {id})", name.trim_end().escape_debug()))
    })
}

fn user_name(id: u32) -> Option<String> {
    let users = fs::read_to_string("/etc/passwd").ok()?;
    users.lines().find_map(|line| {
        let [name, _password, user_id, ..] = line.split(':').collect::<Vec<_>>()[..] else { return None };
        (user_id.parse() == Ok(id)).then(|| name.to_owned())
    })
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::{TcpListener, UdpSocket};

    use super::*;

    #[test]
    fn the_owner_is_found_for_each_address_that_collides() {
        let own = format!("(pid {})", std::process::id());
        for (bound, wanted) in [("127.0.0.1", "127.0.0.1"), ("0.0.0.0", "127.0.0.1"), ("127.0.0.1", "::")] {
            let tcp = TcpListener::bind((bound, 0)).unwrap();
            let udp = UdpSocket::bind((bound, 0)).unwrap();

            for (kind, address) in [(Type::STREAM, tcp.local_addr()), (Type::DGRAM, udp.local_addr())] {
                let wanted = SocketAddr::new(wanted.parse().unwrap(), address.unwrap().port());
                let owner = describe(wanted, kind).expect("is found");
                assert!(owner.ends_with(&own), "{owner}");
            }
        }
    }

    #[test]
    fn the_same_port_on_another_address_is_not_blamed() {
        let other = TcpListener::bind("127.0.0.77:0").unwrap();
        let wanted = SocketAddr::new("127.0.0.78".parse().unwrap(), other.local_addr().unwrap().port());
        assert_eq!(describe(wanted, Type::STREAM), None);
    }
}
