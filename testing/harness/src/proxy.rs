//! A fault-injecting TCP proxy between clients and one member (called the store below).
//!
//! Data that is held back is not lost: it arrives in order when the fault ends, as if TCP had retransmitted it, even if
//! the client has closed the connection. Connections that are cut are reset, and their data in flight is lost.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

use crate::Port;

const CHUNK_BYTES: usize = 16 << 10;
/// Maximum number of chunks in flight in each direction; beyond it, no more data is read from the sender.
const CHUNKS_MAX: usize = 64;
/// Size of the preface of an HTTP/2 connection.
const PREFACE_BYTES: usize = 24;
/// Time for clients to notice that they have lost their connections.
const INTERRUPTION: Duration = Duration::from_millis(30);
/// Interval between two attempts to reopen a port.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Faults of a proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Faults {
    /// Data to the store is held back.
    pub hold_to_store: bool,
    /// Data to the client is held back.
    pub hold_from_store: bool,
    /// The member is paused: both directions are held back, regardless of the two `hold_*` fields.
    pub paused: bool,
    /// All data is discarded, and connections stay open.
    pub discard: bool,
    /// Connections are reset, and the port is closed.
    pub refuse: bool,
    /// Delay of all data, in each direction.
    pub delay: Duration,
    /// Pause after the delivery of each chunk that was held back.
    pub spacing: Duration,
    /// Data to the store is delivered up to this value of [`Proxy::held`], although later data is still held back.
    pub released_bytes: usize,
}

impl Faults {
    /// No faults.
    pub const NONE: Faults = Faults {
        hold_to_store: false,
        hold_from_store: false,
        paused: false,
        discard: false,
        refuse: false,
        delay: Duration::ZERO,
        spacing: Duration::ZERO,
        released_bytes: 0,
    };
    /// Discards all data.
    pub const BLACK_HOLE: Faults = Faults { discard: true, ..Faults::NONE };
    /// Resets connections and closes the port.
    pub const CUT: Faults = Faults { refuse: true, ..Faults::NONE };
    /// Holds back requests. Once released, the chunks arrive spaced apart, as on a congested network. This gives the
    /// server time to handle a request before a later chunk or the connection's close cancels it.
    pub const HOLD: Faults =
        Faults { hold_to_store: true, spacing: Duration::from_millis(200), ..Faults::NONE };

    fn holds(&self, direction: Direction) -> bool {
        self.paused
            || match direction {
                Direction::ToStore => self.hold_to_store,
                Direction::FromStore => self.hold_from_store,
            }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Direction {
    ToStore,
    FromStore,
}

#[derive(Debug)]
struct State {
    faults: Faults,
    /// Incrementing this resets all connections that were opened under an earlier value.
    era: u64,
}

#[derive(Debug, Default)]
struct Counts {
    connections: AtomicUsize,
    carried_bytes: AtomicU64,
    requests: AtomicU64,
    /// A record of all client-to-store bytes that have ever been held back.
    held: Mutex<Vec<u8>>,
    /// The marker of [`Proxy::mute_after`], until a request contains it.
    marker: Mutex<Option<Vec<u8>>>,
}

impl Counts {
    fn marker(&self) -> MutexGuard<'_, Option<Vec<u8>>> {
        self.marker.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn held(&self) -> MutexGuard<'_, Vec<u8>> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A port that forwards connections. Dropping it closes the port and resets the connections.
#[derive(Debug)]
pub struct Proxy {
    port: Port,
    state: watch::Sender<State>,
    /// Whether the port is open.
    open: watch::Receiver<bool>,
    counts: Arc<Counts>,
}

impl Proxy {
    /// Opens a port that forwards connections to this address.
    ///
    /// # Errors
    /// No port is free.
    pub async fn open(target: SocketAddr) -> io::Result<Proxy> {
        let port = Port::reserve()?;
        let listener = TcpListener::bind(port.address()).await?;
        let state = watch::Sender::new(State { faults: Faults::NONE, era: 0 });
        let (is_open, open) = watch::channel(true);
        let counts = Arc::<Counts>::default();
        let route = Route { target, state: state.subscribe(), counts: counts.clone() };
        tokio::spawn(listen(route, port.address(), listener, is_open));
        Ok(Proxy { port, state, open, counts })
    }

    /// Returns the address for clients.
    pub fn address(&self) -> SocketAddr {
        self.port.address()
    }

    /// Returns the URL for clients.
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address())
    }

    /// Replaces all faults.
    pub fn set(&self, faults: Faults) {
        self.change(|old| *old = faults);
    }

    /// Changes the faults.
    pub fn change(&self, change: impl FnOnce(&mut Faults)) {
        self.state.send_modify(|state| {
            change(&mut state.faults);
            state.era += u64::from(state.faults.refuse);
        });
    }

    /// Returns a future that completes once the listener has been opened or closed to match `Faults::refuse`.
    pub fn settled(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut open = self.open.clone();
        let state = self.state.subscribe();
        async move {
            // Fails only if the proxy was dropped.
            let _ = open.wait_for(|open| *open != state.borrow().faults.refuse).await;
        }
    }

    /// Delivers the next request that contains `marker`, and discards all later responses on its connection.
    ///
    /// The marker must not be empty, and must arrive within one read.
    pub fn mute_after(&self, marker: &[u8]) {
        *self.counts.marker() = Some(marker.to_vec());
    }

    /// Returns whether [`Proxy::mute_after`] still waits for its request.
    pub fn awaits_marker(&self) -> bool {
        self.counts.marker().is_some()
    }

    /// Resets all open connections; new ones are accepted.
    pub fn drop_connections(&self) {
        self.state.send_modify(|state| state.era += 1);
    }

    /// Resets all open connections, refuses new ones for a moment, and ends all faults.
    pub async fn interrupt(&self) {
        self.set(Faults::CUT);
        self.settled().await;
        sleep(INTERRUPTION).await;
        self.set(Faults::NONE);
        self.settled().await;
    }

    /// Returns the number of open connections.
    pub fn connection_count(&self) -> usize {
        self.counts.connections.load(SeqCst)
    }

    /// Returns the number of bytes delivered, in both directions.
    pub fn carried(&self) -> u64 {
        self.counts.carried_bytes.load(SeqCst)
    }

    /// Returns the number of requests that clients have started, streams included.
    pub fn requests(&self) -> u64 {
        self.counts.requests.load(SeqCst)
    }

    /// Returns how many client-to-store bytes have been held back so far.
    pub fn held(&self) -> usize {
        self.counts.held().len()
    }

    /// Returns whether `bytes` occurs in the held-back data, starting the search at offset `after`.
    pub fn holds(&self, after: usize, bytes: &[u8]) -> bool {
        self.counts.held()[after..].windows(bytes.len()).any(|window| window == bytes)
    }
}

/// Accepts connections while the faults permit it, until the proxy is dropped.
async fn listen(route: Route, address: SocketAddr, mut listener: TcpListener, is_open: watch::Sender<bool>) {
    loop {
        tokio::select! {
            biased;
            exists = route.until(|state| state.faults.refuse) => if !exists {
                return;
            },
            () = route.accept(&listener) => {}
        }
        // The operating system now refuses connections, as if no server were running.
        drop(listener);
        is_open.send_replace(false);
        if !route.until(|state| !state.faults.refuse).await {
            return;
        }
        listener = loop {
            match TcpListener::bind(address).await {
                Ok(listener) => break listener,
                // Another program, which ignores port reservations, has taken the port meanwhile.
                Err(_) => sleep(RETRY_INTERVAL).await,
            }
        };
        is_open.send_replace(true);
    }
}

/// Makes the stream close with a reset.
fn reset(stream: &TcpStream) {
    // Fails only if the connection is already closed.
    let _ = stream.set_zero_linger();
}

/// The target of a proxy, and the state that its connections share.
#[derive(Clone)]
struct Route {
    target: SocketAddr,
    state: watch::Receiver<State>,
    counts: Arc<Counts>,
}

impl Route {
    /// Waits until `is_reached` is true for the proxy's state. Returns false if the proxy was dropped.
    async fn until(&self, is_reached: impl Fn(&State) -> bool) -> bool {
        self.state.clone().wait_for(is_reached).await.is_ok()
    }

    async fn accept(&self, listener: &TcpListener) {
        loop {
            // Accepting fails if the client has disconnected or no file descriptor is free. Both errors are temporary.
            let Ok((client, _)) = listener.accept().await else {
                tokio::task::yield_now().await;
                continue;
            };
            let route = self.clone();
            route.counts.connections.fetch_add(1, SeqCst);
            tokio::spawn(async move {
                route.carry(client).await;
                route.counts.connections.fetch_sub(1, SeqCst);
            });
        }
    }

    async fn carry(&self, mut client: TcpStream) {
        let era = self.state.borrow().era;
        let cut = self.until(|state| state.faults.refuse || state.era != era);
        tokio::pin!(cut);
        let connect = async {
            // While data to the store is held back, no connection to it can be established.
            self.until(|state| !state.faults.holds(Direction::ToStore)).await;
            TcpStream::connect(self.target).await.ok()
        };
        let store = tokio::select! {
            biased;
            _ = &mut cut => None,
            store = connect => store,
        };
        let Some(mut store) = store else { return reset(&client) };
        // Disable Nagle's algorithm. A failure only delays small frames, so it is ignored.
        let _ = (client.set_nodelay(true), store.set_nodelay(true));
        let is_cut = {
            let (from_client, to_client) = client.split();
            let (from_store, to_store) = store.split();
            let forward = async {
                let muted = AtomicBool::new(false);
                let requests = self.pump(from_client, to_store, Direction::ToStore, &muted);
                let responses = self.pump(from_store, to_client, Direction::FromStore, &muted);
                tokio::pin!(requests);
                tokio::select! {
                    _ = &mut requests => {}
                    // The client has disconnected, but its held-back requests must still be delivered.
                    has_client_left = responses => if has_client_left {
                        requests.await;
                    },
                }
            };
            tokio::select! {
                biased;
                _ = cut => true,
                () = forward => false,
            }
        };
        if is_cut {
            reset(&client);
            reset(&store);
        }
    }

    /// Forwards data in one direction until one side closes the connection. Returns true if the receiver closed it.
    async fn pump(
        &self,
        mut from: ReadHalf<'_>,
        mut to: WriteHalf<'_>,
        direction: Direction,
        muted: &AtomicBool,
    ) -> bool {
        let (queue, mut chunks) = mpsc::channel::<(Instant, Duration, usize, Vec<u8>)>(CHUNKS_MAX);
        let take = async move {
            let mut frames = Frames { skip: PREFACE_BYTES, head: Vec::new() };
            let mut buffer = vec![0; CHUNK_BYTES];
            while let Ok(size @ 1..) = from.read(&mut buffer).await {
                let chunk = buffer[..size].to_vec();
                let faults = self.state.borrow().faults;
                let is_held = faults.holds(direction);
                let mut held_end = usize::MAX;
                if direction == Direction::ToStore {
                    frames.count(&chunk, &self.counts);
                    let occurs =
                        |marker: &mut Vec<u8>| chunk.windows(marker.len()).any(|part| part == marker);
                    muted.fetch_or(self.counts.marker().take_if(occurs).is_some(), SeqCst);
                    if is_held {
                        let mut held = self.counts.held();
                        held.extend_from_slice(&chunk);
                        held_end = held.len();
                    }
                } else if muted.load(SeqCst) {
                    continue;
                }
                let spacing = if is_held { faults.spacing } else { Duration::ZERO };
                if !faults.discard
                    && queue.send((Instant::now() + faults.delay, spacing, held_end, chunk)).await.is_err()
                {
                    return;
                }
            }
        };
        let give = async {
            while let Some((due, spacing, held_end, chunk)) = chunks.recv().await {
                if due > Instant::now() {
                    sleep_until(due).await;
                }
                let is_free = self
                    .until(|State { faults, .. }| {
                        // A cut also ends a hold, and can come after this task has last checked for one.
                        !faults.refuse && (!faults.holds(direction) || held_end <= faults.released_bytes)
                    })
                    .await;
                // Count before delivering, so that the counter is up to date when the receiver has the data.
                self.counts.carried_bytes.fetch_add(chunk.len() as u64, SeqCst);
                if !is_free || to.write_all(&chunk).await.is_err() {
                    return true;
                }
                if !spacing.is_zero() {
                    sleep(spacing).await;
                }
            }
            false
        };
        tokio::pin!(give);
        tokio::select! {
            has_receiver_left = &mut give => has_receiver_left,
            // Data that was already read is still delivered.
            () = take => give.await,
        }
    }
}

/// Finds the HTTP/2 frames in the bytes from a client. A read may end anywhere in a frame.
struct Frames {
    /// Bytes to skip: the preface of the connection, then the body of each frame.
    skip: usize,
    head: Vec<u8>,
}

impl Frames {
    fn count(&mut self, bytes: &[u8], counts: &Counts) {
        for byte in bytes {
            if self.skip > 0 {
                self.skip -= 1;
                continue;
            }
            self.head.push(*byte);
            if let [a, b, c, kind, _, _, _, _, _] = self.head[..] {
                self.skip = usize::from(a) << 16 | usize::from(b) << 8 | usize::from(c);
                // A HEADERS frame starts a request.
                counts.requests.fetch_add(u64::from(kind == 1), SeqCst);
                self.head.clear();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HANG_TIMEOUT: Duration = Duration::from_secs(30);
    const MOMENT: Duration = Duration::from_millis(60);

    struct Connected {
        proxy: Proxy,
        client: TcpStream,
        store: TcpStream,
        listener: TcpListener,
    }

    async fn connected() -> Connected {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy = Proxy::open(listener.local_addr().unwrap()).await.unwrap();
        let client = TcpStream::connect(proxy.address()).await.unwrap();
        let (store, _) = listener.accept().await.unwrap();
        Connected { proxy, client, store, listener }
    }

    async fn receive(from: &mut TcpStream) -> io::Result<Vec<u8>> {
        let mut buffer = vec![0; 100];
        let size = tokio::time::timeout(HANG_TIMEOUT, from.read(&mut buffer)).await.expect("in time")?;
        buffer.truncate(size);
        Ok(buffer)
    }

    /// Checks that no data arrives for 60 ms.
    async fn receives_nothing(from: &mut TcpStream) {
        let mut buffer = [0; 1];
        assert!(tokio::time::timeout(MOMENT, from.read(&mut buffer)).await.is_err(), "unexpected data");
    }

    #[tokio::test]
    async fn held_data_arrives_later_and_the_other_direction_is_free() {
        let Connected { proxy, mut client, mut store, .. } = connected().await;
        proxy.set(Faults { hold_to_store: true, ..Faults::NONE });
        client.write_all(b"one").await.unwrap();
        store.write_all(b"two").await.unwrap();
        assert_eq!(receive(&mut client).await.unwrap(), b"two");
        receives_nothing(&mut store).await;
        assert!(proxy.held() == 3 && proxy.holds(0, b"one"));
        proxy.change(|faults| faults.hold_from_store = true);
        store.write_all(b"three").await.unwrap();
        receives_nothing(&mut client).await;
        proxy.set(Faults::NONE);
        assert_eq!(receive(&mut store).await.unwrap(), b"one");
        assert_eq!(receive(&mut client).await.unwrap(), b"three");
        assert_eq!(proxy.connection_count(), 1);
    }

    #[tokio::test]
    async fn held_requests_of_a_disconnected_client_arrive_one_by_one() {
        let Connected { proxy, mut client, mut store, .. } = connected().await;
        proxy.set(Faults::HOLD);
        client.write_all(b"one").await.unwrap();
        while proxy.held() < 3 {
            tokio::task::yield_now().await;
        }
        client.write_all(b"two").await.unwrap();
        drop(client);
        // The client does not read this.
        store.write_all(b"late").await.unwrap();
        receives_nothing(&mut store).await;
        proxy.set(Faults::NONE);
        assert_eq!(receive(&mut store).await.unwrap(), b"one");
        assert_eq!(receive(&mut store).await.unwrap(), b"two");
    }

    #[tokio::test]
    async fn connections_are_cut_and_refused_until_the_fault_ends() {
        let Connected { proxy, mut client, mut store, listener } = connected().await;
        client.write_all(b"once").await.unwrap();
        assert_eq!(receive(&mut store).await.unwrap(), b"once");
        proxy.set(Faults::CUT);
        assert!(receive(&mut client).await.is_err(), "a reset");
        assert!(receive(&mut store).await.is_err(), "a reset on the store's side");
        proxy.settled().await;
        let refused = TcpStream::connect(proxy.address()).await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
        proxy.set(Faults::NONE);
        proxy.settled().await;
        let mut client = TcpStream::connect(proxy.address()).await.unwrap();
        tokio::time::timeout(HANG_TIMEOUT, listener.accept()).await.expect("passes").unwrap();
        proxy.drop_connections();
        assert!(receive(&mut client).await.is_err(), "a reset");
    }

    #[tokio::test]
    async fn a_delay_applies_to_each_direction() {
        let Connected { proxy, mut client, mut store, .. } = connected().await;
        proxy.change(|faults| faults.delay = Duration::from_millis(40));
        let begun = Instant::now();
        client.write_all(b"ping").await.unwrap();
        assert_eq!(receive(&mut store).await.unwrap(), b"ping");
        store.write_all(b"pong").await.unwrap();
        assert_eq!(receive(&mut client).await.unwrap(), b"pong");
        assert!(begun.elapsed() >= Duration::from_millis(80));
    }

    #[tokio::test]
    async fn a_closed_connection_is_not_counted_any_more() {
        let Connected { proxy, client, mut store, .. } = connected().await;
        drop(client);
        assert!(receive(&mut store).await.map_or(true, |bytes| bytes.is_empty()));
        while proxy.connection_count() > 0 {
            tokio::task::yield_now().await;
        }
    }

    #[test]
    fn requests_are_counted_across_read_boundaries() {
        let frame =
            |kind: u8, length: u8| [vec![0, 0, length, kind, 0, 0, 0, 0, 1], vec![7; length.into()]].concat();
        let bytes = [vec![0; PREFACE_BYTES], frame(4, 6), frame(1, 3), frame(0, 5), frame(0, 0)].concat();
        let counts = Counts::default();
        let mut frames = Frames { skip: PREFACE_BYTES, head: Vec::new() };
        bytes.chunks(7).for_each(|part| frames.count(part, &counts));
        assert_eq!(counts.requests.load(SeqCst), 1);
    }
}
