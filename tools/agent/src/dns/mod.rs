//! An authoritative name server for the services. It never recurses.

mod nodes;
mod response;
mod zone;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use folkmoot_shares::{Holder, Shares, network_of};
use folkmoot_tls::{Acceptor, Stream};
use ipnet::IpNet;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::JoinSet;

use self::zone::Subject;
pub use self::zone::{Transport, Zone};
use crate::catalog::{Namespace, Queue};
use crate::error::Result;
use crate::limits::{Account, Capacity, FairQueue, LIGHT_BYTES, Tenant, Width};
use crate::listener::{Listener, bind_error};
use crate::metrics::{DNS_DROPPED, DNS_QUERIES, DNS_SHED};
use crate::os::udp::{self, ReturnPath};

const QUERY_BYTES_MAX: usize = 4096;
/// Limit of the UDP queries that wait for a permit, and of those that wait for a first read.
const WAITING_MAX: usize = 256;
/// Lets the kernel keep a burst of UDP queries. It may grant less.
const UDP_BUFFER_BYTES: usize = 1 << 20;
const TCP_IDLE_MAX: Duration = Duration::from_secs(10);

/// Opens TCP and UDP on the same port.
pub(crate) fn bind(address: SocketAddr, capacity: Capacity) -> Result<(Listener, udp::Socket)> {
    let tcp = Listener::bind("--dns-listen", address, capacity)?;
    let udp = folkmoot_tls::listen::bind_udp(tcp.address).and_then(|socket| {
        let _ = socket2::SockRef::from(&socket).set_recv_buffer_size(UDP_BUFFER_BYTES);
        udp::Socket::new(socket)
    });
    let udp = udp.map_err(|error| bind_error("--dns-listen", address, &error))?;
    Ok((tcp, udp))
}

/// Spawns the tasks that answer queries from loopback and from `networks`.
pub(crate) fn serve(
    zone: Zone,
    networks: &[IpNet],
    tcp: Listener,
    udp: udp::Socket,
    tasks: &mut JoinSet<()>,
) {
    let server = Arc::new(Server {
        zone,
        networks: networks.to_vec(),
        udp,
        queue: FairQueue::new(Width::ONE),
        waiting_for_permit: Arc::default(),
        waiting_for_read: Arc::default(),
    });

    tasks.spawn(server.clone().serve_udp());
    tasks.spawn(tcp.serve(Acceptor::plain(), |mut stream, account: Account| async move {
        while server.admits(account.address) {
            let exchange = server.exchange(&mut stream, &account);
            // A timeout or an I/O error ends the connection.
            let Ok(Ok(())) = tokio::time::timeout(TCP_IDLE_MAX, exchange).await else { break };
        }
    }));
}

struct Server {
    zone: Zone,
    networks: Vec<IpNet>,
    udp: udp::Socket,
    /// For answers about large services, which take up to milliseconds.
    queue: FairQueue,
    waiting_for_permit: Arc<Mutex<Waiting>>,
    waiting_for_read: Arc<Mutex<Waiting>>,
}

/// UDP queries that wait.
#[derive(Default)]
struct Waiting {
    count: usize,
    shares: Shares<Flow>,
}

/// The queries of one client for one large service, or in one queue of first reads.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Flow {
    tenant: Tenant,
    service: String,
}

impl Holder for Flow {
    fn may_use_reserve(&self) -> bool {
        false
    }
}

struct Answer {
    /// `SERVFAIL` if there is a delay.
    response: Option<Vec<u8>>,
    delay: Option<Delay>,
}

/// The step that must precede a response.
enum Delay {
    Permit(Flow),
    Read { namespace: Arc<Namespace>, name: String, queue: Queue },
}

impl Server {
    /// Returns whether a client is on loopback or in an allowed network, and counts those that are not. They get no
    /// reply at all, because it could go to the victim of a forged query.
    fn admits(&self, client: IpAddr) -> bool {
        let is_allowed =
            client.is_loopback() || self.networks.iter().any(|network| network.contains(&client));
        DNS_DROPPED.add(u64::from(!is_allowed));
        is_allowed
    }

    /// Answers a query at once, unless it is about a large service, which needs a permit, or about an unread one.
    fn answer(&self, query: &[u8], client: IpAddr, transport: Transport) -> Answer {
        let tenant = || Tenant::Address(network_of(client));
        // The closure rejects a large service before its records are encoded. `response` is then an error.
        let mut delay = None;
        let response = self.zone.respond_if(query, client, transport, &mut |subject| {
            delay = match subject {
                Subject::Known(service) => (service.bytes > LIGHT_BYTES)
                    .then(|| Delay::Permit(Flow { tenant: tenant(), service: service.name.clone() })),
                Subject::Unread(namespace, name) => namespace.demand.as_ref().map(|demand| Delay::Read {
                    namespace: namespace.clone(),
                    name: name.into(),
                    queue: demand.queue(tenant(), "dns", name),
                }),
            };
            delay.is_none()
        });
        Answer { response, delay }
    }

    /// Waits for the first read of a service, or for a permit, or for both. Large answers use another thread.
    async fn complete(
        self: &Arc<Self>,
        mut answer: Answer,
        query: Vec<u8>,
        client: IpAddr,
        transport: Transport,
    ) -> Option<Vec<u8>> {
        if let Some(Delay::Read { namespace, name, queue }) = &answer.delay
            && let Some(hold) = namespace.hold(name, |_| queue.clone())
            && namespace.wait_for_read(&hold).await
        {
            answer = self.answer(&query, client, transport);
        }

        let Some(Delay::Permit(flow)) = answer.delay else { return answer.response };
        let server = self.clone();
        let respond = move || server.zone.respond(&query, client, transport);
        self.queue.run(&flow.tenant, &flow.service, respond).await?
    }

    async fn serve_udp(self: Arc<Self>) {
        let mut buffer = vec![0; QUERY_BYTES_MAX];
        loop {
            let Ok((length, path)) = self.udp.receive(&mut buffer).await else { continue };
            let client = path.client.ip().to_canonical();
            if !self.admits(client) {
                continue;
            }

            DNS_QUERIES.add(1);
            self.send(self.answer_or_defer(&buffer[..length], path), path).await;
        }
    }

    async fn send(&self, response: Option<Vec<u8>>, path: ReturnPath) {
        if let Some(response) = response {
            // The client repeats a query whose response is lost.
            let _ = self.udp.reply(&response, path).await;
        }
    }

    /// Returns the response to a UDP query, or leaves it to a task if it must wait. If its flow has used up its share of
    /// the queue, a query for a large service is dropped, and one for an unread service fails.
    fn answer_or_defer(self: &Arc<Self>, query: &[u8], path: ReturnPath) -> Option<Vec<u8>> {
        let client = path.client.ip().to_canonical();
        let answer = self.answer(query, client, Transport::Udp);
        let (waiting, flow) = match &answer.delay {
            None => return answer.response,
            Some(Delay::Permit(flow)) => (&self.waiting_for_permit, flow.clone()),
            Some(Delay::Read { queue, .. }) => (
                &self.waiting_for_read,
                Flow { tenant: queue.tenant.clone(), service: queue.subject.clone() },
            ),
        };

        let Waiting { count, shares } = &mut *waiting.lock();
        if !shares.take(&flow, *count, WAITING_MAX) {
            let (service, response) = match answer.delay {
                Some(Delay::Read { name, .. }) => (name, answer.response),
                _ => (flow.service, None),
            };
            if DNS_SHED.is_worth_a_log_line() {
                tracing::warn!(%client, service, "limit reached, DNS query dropped");
            }
            return response;
        }
        *count += 1;

        let server = self.clone();
        let waiting = waiting.clone();
        let query = query.to_vec();
        tokio::spawn(async move {
            let response = server.complete(answer, query, client, Transport::Udp).await;
            server.send(response, path).await;

            let Waiting { count, shares } = &mut *waiting.lock();
            *count -= 1;
            shares.release(&flow);
        });
        None
    }

    /// Reads one query from a TCP connection, and writes its response. After an error, the connection must end.
    async fn exchange(self: &Arc<Self>, stream: &mut Stream, account: &Account) -> io::Result<()> {
        let length = usize::from(stream.read_u16().await?);
        if length > QUERY_BYTES_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut query = vec![0; length];
        stream.read_exact(&mut query).await?;

        let _keeps_connection_active = account.call();
        DNS_QUERIES.add(1);
        let answer = self.answer(&query, account.address, Transport::Tcp);
        let response = self.complete(answer, query, account.address, Transport::Tcp).await;

        let mut response = response.ok_or(io::ErrorKind::InvalidData)?;
        let length_prefix = (response.len() as u16).to_be_bytes();
        response.splice(..0, length_prefix);
        stream.write_all(&account.charged(response)).await?;

        // A client that sends many queries at once must not delay the others.
        tokio::task::yield_now().await;
        Ok(())
    }
}
