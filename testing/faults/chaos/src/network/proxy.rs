//! A proxy in front of each member's peer port, for machines that do not permit namespaces.
//!
//! All members share the loopback interface, so the proxy identifies the connecting member through `/proc`, by mapping
//! the source port to a socket and the socket to a process. Each direction of the connection is then subject to the
//! faults on that link. This is coarser than a real network: data on a blocked link waits instead of being lost, a new
//! connection on such a link is accepted and then stalls, and packet loss resets the connection.

use std::io;
use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::links::{Links, NodeIndex};

/// Maximum size of a chunk in bytes.
const CHUNK_BYTES: usize = 16 * 1024;
/// Maximum number of chunks in flight in one direction; the sender waits when there are more.
const CHUNKS_MAX: usize = 64;
/// How long a new connection waits on a blocked link before it is closed.
const HOLD_TIMEOUT: Duration = Duration::from_secs(5);

/// The process of each member.
#[derive(Default)]
pub struct Processes(Mutex<Vec<(NodeIndex, u32)>>);

impl Processes {
    /// Records the current process of a member.
    pub fn note(&self, node: NodeIndex, process: u32) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|(other, _)| *other != node);
        all.push((node, process));
    }

    fn owner_of(&self, socket: &str) -> Option<NodeIndex> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let name = format!("socket:[{socket}]");
        let holds = |process: u32| {
            let files = std::fs::read_dir(format!("/proc/{process}/fd")).ok();
            files.into_iter().flatten().flatten().any(|file| {
                std::fs::read_link(file.path())
                    .is_ok_and(|link| link.as_os_str().as_bytes() == name.as_bytes())
            })
        };
        all.iter().find(|(_, process)| holds(*process)).map(|(node, _)| *node)
    }
}

/// Returns the inode of the loopback socket that is connected from one address to another.
fn socket_between(from: SocketAddr, to: SocketAddr) -> Option<String> {
    let table = std::fs::read_to_string(Path::new("/proc/net/tcp")).ok()?;
    let text = |at: SocketAddr| match at {
        SocketAddr::V4(at) => Some(format!("{:08X}:{:04X}", u32::from_ne_bytes(at.ip().octets()), at.port())),
        SocketAddr::V6(_) => None,
    };
    let local = text(from)?;
    let remote = text(to)?;
    let fields = |line: &str| {
        let mut words = line.split_ascii_whitespace();
        let _ = words.next()?;
        let a = words.next()?;
        let b = words.next()?;
        (a == local && b == remote).then(|| words.nth(6).map(str::to_owned))?
    };
    table.lines().find_map(fields)
}

/// A proxy in front of one member. Dropping this handle stops the proxy and closes its connections.
pub struct Proxy {
    /// Address that other members connect to.
    pub address: SocketAddr,
    task: AbortHandle,
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Proxy {
    /// Starts the proxy of a member that will listen at `target`.
    pub async fn open(
        node: NodeIndex,
        target: SocketAddr,
        processes: Arc<Processes>,
        links: Arc<Links>,
        seed: u64,
    ) -> io::Result<Proxy> {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await?;
        let address = listener.local_addr()?;
        let accept = async move {
            let mut connections = tokio::task::JoinSet::new();
            let mut seed = seed;
            // Accepting fails if the caller has disconnected or no file descriptor is free. Both errors are temporary.
            loop {
                let Ok((connection, dialler)) = listener.accept().await else {
                    tokio::task::yield_now().await;
                    continue;
                };
                while connections.try_join_next().is_some() {}
                seed = seed.wrapping_add(1);
                let processes = processes.clone();
                let links = links.clone();
                connections.spawn(async move {
                    let from = socket_between(dialler, address).and_then(|inode| processes.owner_of(&inode));
                    if let Some(from) = from {
                        carry(connection, target, Direction { from, to: node, links, seed }).await;
                    }
                });
            }
        };
        Ok(Proxy { address, task: tokio::spawn(accept).abort_handle() })
    }
}

struct Direction {
    from: NodeIndex,
    to: NodeIndex,
    links: Arc<Links>,
    seed: u64,
}

async fn carry(dialler: TcpStream, target: SocketAddr, direction: Direction) {
    let Direction { from, to, links, seed } = direction;
    let clear = async {
        links.unblocked(from, to).await;
        links.unblocked(to, from).await;
    };
    if tokio::time::timeout(HOLD_TIMEOUT, clear).await.is_err() {
        links.count_dropped();
        return;
    }
    let Ok(member) = TcpStream::connect(target).await else { return };
    // Disable Nagle's algorithm so that small messages go out immediately. A failure here only adds latency.
    let _ = (dialler.set_nodelay(true), member.set_nodelay(true));
    let (dialler_reads, dialler_writes) = dialler.into_split();
    let (member_reads, member_writes) = member.into_split();
    let there = Direction { from, to, links: links.clone(), seed };
    let back = Direction { from: to, to: from, links, seed: seed ^ 1 };
    // The connection ends as soon as either direction ends.
    tokio::select! {
        () = pump(dialler_reads, member_writes, there) => {}
        () = pump(member_reads, dialler_writes, back) => {}
    }
}

/// Forwards data in one direction until either side closes, or until simulated packet loss ends the connection.
async fn pump(mut reads: OwnedReadHalf, mut writes: OwnedWriteHalf, direction: Direction) {
    let Direction { from, to, links, seed } = direction;
    let (queue, mut chunks) = mpsc::channel::<(Instant, Vec<u8>)>(CHUNKS_MAX);
    let take = async {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut last = Instant::now();
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            let length = match reads.read(&mut buffer).await {
                Ok(0) | Err(_) => return,
                Ok(length) => length,
            };
            let condition = links.condition(from, to);
            if condition.loss > 0.0 && rng.random_bool(condition.loss.min(1.0)) {
                links.count_dropped();
                return;
            }
            let jitter = condition.jitter.mul_f64(rng.random_range(0.0..1.0));
            last = last.max(Instant::now() + condition.delay + jitter);
            if let Some(rate) = condition.rate {
                last += Duration::from_secs_f64(length as f64 / rate.max(1) as f64);
            }
            if queue.send((last, buffer[..length].to_vec())).await.is_err() {
                return;
            }
        }
    };
    let give = async {
        while let Some((due, chunk)) = chunks.recv().await {
            if due > Instant::now() {
                tokio::time::sleep_until(due).await;
            }
            links.unblocked(from, to).await;
            if writes.write_all(&chunk).await.is_err() {
                return;
            }
            links.count_carried();
        }
    };
    tokio::select! {
        () = take => {}
        () = give => {}
    }
}

#[cfg(test)]
mod tests {
    use super::super::links::{LinkFault, one_way};
    use super::*;

    /// Starts an echo server behind a proxy. This process connects to it as member 0.
    async fn echo() -> (Proxy, Arc<Links>) {
        let server = TcpListener::bind(("127.0.0.1", 0)).await.expect("a port");
        let target = server.local_addr().expect("an address");
        tokio::spawn(async move {
            while let Ok((mut connection, _)) = server.accept().await {
                tokio::spawn(async move {
                    let (mut reads, mut writes) = connection.split();
                    let _ = tokio::io::copy(&mut reads, &mut writes).await;
                });
            }
        });
        let processes = Arc::new(Processes::default());
        let links = Links::new(3);
        processes.note(0, std::process::id());
        let proxy = Proxy::open(1, target, processes, links.clone(), 1).await.expect("a proxy");
        (proxy, links)
    }

    async fn send(connection: &mut TcpStream) -> io::Result<u8> {
        connection.write_all(b"x").await?;
        connection.read_u8().await
    }

    #[tokio::test]
    async fn the_proxy_identifies_the_dialing_member_and_forwards_its_bytes() {
        let (proxy, links) = echo().await;
        let mut connection = TcpStream::connect(proxy.address).await.expect("a connection");
        assert_eq!(send(&mut connection).await.expect("an echo"), b'x');
        assert_eq!(links.counts(), (2, 0));
    }

    #[tokio::test]
    async fn a_response_waits_until_its_direction_is_unblocked() {
        let (proxy, links) = echo().await;
        let mut connection = TcpStream::connect(proxy.address).await.expect("a connection");
        send(&mut connection).await.expect("an echo");
        let hold = links.impose(one_way(&[1], &[0]), LinkFault::Blocked);
        connection.write_all(b"y").await.expect("the write succeeds");
        let response = connection.read_u8();
        tokio::pin!(response);
        // The link to the server is not blocked: the server receives the byte, and one more chunk counts as carried.
        while links.counts().0 < 3 {
            tokio::select! {
                _ = &mut response => panic!("a response in a blocked direction"),
                () = tokio::task::yield_now() => {}
            }
        }
        drop(hold);
        assert_eq!(response.await.expect("an echo"), b'y');
    }

    #[tokio::test]
    async fn a_lost_chunk_ends_the_connection() {
        let (proxy, links) = echo().await;
        let mut connection = TcpStream::connect(proxy.address).await.expect("a connection");
        let _hold = links.impose(one_way(&[0], &[1]), LinkFault::Loss(1.0));
        assert!(send(&mut connection).await.is_err());
        assert_eq!(links.counts().1, 1);
    }
}
