//! Forwards client connections to members. This stands in for the `etcd gateway` and `etcd grpc-proxy` commands.
//!
//! Each connection goes to one member, and its bytes are not interpreted. The proxy can terminate the client's TLS and
//! open its own TLS connection to the member. To offload reads and watches from the voters, point the proxy at
//! observers (non-voting members that serve all requests).

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use folkmoot_proto::etcdserverpb::cluster_client::ClusterClient;
use folkmoot_proto::etcdserverpb::{Member, MemberListRequest};
use folkmoot_tls::{Acceptor, Connector, Stream};
use futures_util::future::BoxFuture;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, split};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tonic::transport::Endpoint;

use crate::config::{Scheme, ServiceUrl};
use crate::limits::{ConnectionTable, Usage};
use crate::log::LogThrottle;
use crate::os::enable_keepalive;

pub use folkmoot_tls::{TlsError, TlsOptions, TlsProtocol};

/// Timeout for connecting to a member, including the TLS handshake.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of a request for the member list.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after a failed `accept`, usually for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Number of unanswered connections with the same first bytes from which the proxy assumes a loop.
const REPEATS_MAX: usize = 4096;
/// Number of classes into which the hash of their first bytes divides the connections.
const REPEAT_CLASSES: usize = 4096;

static WARNINGS: LogThrottle = LogThrottle::new(10, Duration::from_secs(10));

/// Settings of a proxy.
#[derive(Debug, Default)]
pub struct ProxyConfig {
    /// Client URLs of the members. With `https`, the proxy encrypts the connection.
    pub members: Vec<ServiceUrl>,
    /// After a failed connection attempt, a member is used only as a last resort for this long.
    pub retry_delay: Duration,
    /// Interval at which `members` is replaced by the member list of the cluster; zero for never.
    pub sync_interval: Duration,
    /// TLS settings for connections from clients.
    pub client_tls: TlsOptions,
    /// TLS settings for connections to members.
    pub member_tls: TlsOptions,
    /// TLS versions and cipher suites for connections from clients.
    pub protocol: TlsProtocol,
}

/// A proxy with its certificates.
pub struct Proxy {
    /// Each member with the time of its last failure.
    members: Mutex<BTreeMap<ServiceUrl, Option<Instant>>>,
    sync_interval: Duration,
    retry_delay: Duration,
    acceptor: Acceptor,
    connector: Connector,
    next_endpoint: AtomicUsize,
    /// The address on which the proxy listens.
    own_address: Option<SocketAddr>,
    connections: Arc<ConnectionTable>,
    /// Bounds the unanswered connections by the hash of their first bytes, which a ring of proxies repeats for ever.
    repeats: Vec<Semaphore>,
    hasher: RandomState,
}

impl Proxy {
    /// Loads the certificates.
    ///
    /// # Errors
    /// Fails if a file is unusable, or if the certificate that the proxy presents to members names a user. Such a
    /// certificate would authenticate every client of the proxy as that user.
    pub fn new(config: ProxyConfig) -> Result<Self, TlsError> {
        let connector = Connector::anonymous(&config.member_tls, &TlsProtocol::default())?;
        let acceptor = if config.client_tls.is_on() {
            Acceptor::new(&config.client_tls, &config.protocol, &[b"h2", b"http/1.1"])?
        } else {
            Acceptor::plain()
        };

        let members = Mutex::new(config.members.into_iter().map(|url| (url, None)).collect());
        crate::os::raise_file_limit();
        let connections = ConnectionTable::of_proxy();
        let repeats_max = REPEATS_MAX.min(connections.limits.connections / 2);
        Ok(Self {
            members,
            sync_interval: config.sync_interval,
            retry_delay: config.retry_delay,
            acceptor,
            connector,
            next_endpoint: AtomicUsize::new(0),
            own_address: None,
            connections,
            repeats: (0..REPEAT_CLASSES).map(|_| Semaphore::new(repeats_max)).collect(),
            hasher: RandomState::new(),
        })
    }

    /// Forwards the connections of `listener`. Never returns.
    pub fn serve(self, listener: TcpListener) -> BoxFuture<'static, ()> {
        // Without the box, the caller's crate would compile the forwarding, and perhaps without optimisation.
        Box::pin(self.accept_all(listener))
    }

    async fn accept_all(mut self, listener: TcpListener) {
        self.own_address = listener.local_addr().ok();
        let proxy = Arc::new(self);
        if !proxy.sync_interval.is_zero() {
            tokio::spawn(Arc::clone(&proxy).follow_members());
        }

        loop {
            match folkmoot_tls::listen::accept(&listener).await {
                Ok((socket, peer)) => {
                    let login_required = false;
                    let admission = proxy.connections.admit_or_evict(Some(peer), 0, login_required);
                    // Over a limit, the socket is dropped, which closes it.
                    let Some(admitted) = admission.await else {
                        continue;
                    };
                    let proxy = Arc::clone(&proxy);
                    tokio::spawn(async move {
                        tokio::select! {
                            () = admitted.usage.must_close() => {}
                            // An error closes both connections, and the client connects again.
                            _ = proxy.forward(socket, &admitted.usage) => {}
                        }
                        // Frees the connection's place in the table.
                        drop(admitted);
                    });
                }
                Err(error) => {
                    if let Some(suppressed) = WARNINGS.admit() {
                        tracing::warn!(%error, suppressed, "cannot accept a connection");
                    }
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Connects a client to a member once it has sent its first bytes, and copies both directions until the connection
    /// ends.
    async fn forward(&self, socket: TcpStream, usage: &Usage) -> Result<(), tower::BoxError> {
        let rejected = |error: &dyn std::fmt::Display| {
            if let Some(suppressed) = WARNINGS.admit() {
                tracing::warn!(%error, suppressed, "rejected a connection");
            }
        };

        enable_keepalive(&socket)?;
        let stream = self.acceptor.accept(socket).await.inspect_err(|error| rejected(error))?;
        let (requests, mut client) = split(stream);
        let mut requests = BufReader::new(requests);

        let first_bytes =
            tokio::time::timeout(self.connections.limits.header_timeout, requests.fill_buf()).await??;
        if first_bytes.is_empty() {
            return Ok(());
        }

        // A ring of proxies would repeat the same first bytes for ever, so limit the unanswered connections that share
        // them.
        let class = self.hasher.hash_one(first_bytes) as usize % REPEAT_CLASSES;
        let repeats = &self.repeats[class];
        let unanswered = repeats.try_acquire().inspect_err(|_| {
            rejected(&"too many equal requests are unanswered, check that --endpoints names members");
        })?;

        let stream = self.connect().await.ok_or("no member is reachable")?;
        let (responses, mut member) = split(stream);
        let send = async {
            tokio::io::copy(&mut requests, &mut member).await?;
            member.shutdown().await?;
            // A frozen member must not keep the permit of a client that has given up.
            tokio::time::sleep(self.connections.limits.idle_timeout).await;
            // `receive` begins a call at the first response, so 0 means that none has arrived.
            if usage.open_calls() == 0 {
                return Ok(());
            }
            std::future::pending::<io::Result<()>>().await
        };
        let receive = async {
            let mut responses = BufReader::new(responses);
            responses.fill_buf().await?;
            // The member has answered, so this connection is not part of a ring.
            drop(unanswered);
            // The proxy cannot see calls, so an answered connection counts as active.
            usage.begin_call();
            tokio::io::copy(&mut responses, &mut client).await?;
            client.shutdown().await
        };

        // The member's close ends the connection, even if the client keeps its side open.
        tokio::select! {
            ended = receive => Ok(ended?),
            ended = send => Ok(ended?),
        }
    }

    /// Keeps the endpoints equal to the member list. Never returns.
    async fn follow_members(self: Arc<Self>) {
        // A sync accepts only URLs with a scheme that one of the initial endpoints has.
        let schemes: Vec<Scheme> = self.members.lock().keys().map(|url| url.scheme).collect();
        loop {
            tokio::time::sleep(self.sync_interval).await;
            if let Err(error) = self.sync_endpoints(&schemes).await
                && let Some(suppressed) = WARNINGS.admit()
            {
                tracing::warn!(%error, suppressed, "cannot sync the endpoints, keeping the current ones");
            }
        }
    }

    /// Replaces the endpoints by the client URLs in the member list. Keeps them if no URL is usable.
    async fn sync_endpoints(self: &Arc<Self>, schemes: &[Scheme]) -> Result<(), tower::BoxError> {
        let members = tokio::time::timeout(SYNC_TIMEOUT, self.list_members()).await??;
        let urls = endpoints_of(&members, schemes, self.own_address);
        if urls.is_empty() {
            return Err("no member advertises a usable client URL".into());
        }
        self.set_endpoints(urls);
        Ok(())
    }

    async fn list_members(self: &Arc<Self>) -> Result<Vec<Member>, tower::BoxError> {
        let proxy = Arc::clone(self);
        let connector = tower::service_fn(move |_| {
            let proxy = Arc::clone(&proxy);
            async move { proxy.connect().await.map(TokioIo::new).ok_or("no member is reachable") }
        });
        // The URL is a placeholder: the connector selects the member.
        let channel = Endpoint::from_static("http://localhost").connect_with_connector(connector).await?;

        // A member that is cut off must not bring back an old list.
        let request = MemberListRequest { linearizable: true };
        Ok(ClusterClient::new(channel).member_list(request).await?.into_inner().members)
    }

    /// Replaces the endpoints. One that stays keeps the time of its last failure.
    fn set_endpoints(&self, urls: Vec<ServiceUrl>) {
        let mut members = self.members.lock();
        let listed: BTreeMap<_, _> =
            urls.into_iter().map(|url| (url.clone(), members.get(&url).copied().flatten())).collect();
        if listed.keys().ne(members.keys()) {
            let endpoints = listed.keys().map(ToString::to_string).collect::<Vec<_>>().join(",");
            *members = listed;
            drop(members);
            tracing::info!(endpoints, "synced the endpoints with the member list");
        }
    }

    /// Returns the members in the order in which to try them. They take turns, and those that have just failed come last.
    fn dial_order(&self) -> Vec<ServiceUrl> {
        let mut usable = Vec::new();
        let mut failed = Vec::new();
        for (url, failed_at) in self.members.lock().iter() {
            if failed_at.is_none_or(|at| at.elapsed() >= self.retry_delay) {
                usable.push(url.clone());
            } else {
                failed.push(url.clone());
            }
        }

        let first = self.next_endpoint.fetch_add(1, Ordering::Relaxed) % usable.len().max(1);
        usable.rotate_left(first);
        usable.append(&mut failed);
        usable
    }

    /// Connects to the next member that is reachable.
    async fn connect(&self) -> Option<Stream> {
        for url in self.dial_order() {
            let dialed = tokio::time::timeout(DIAL_TIMEOUT, self.dial(&url)).await;
            let dialed = dialed.unwrap_or_else(|elapsed| Err(elapsed.into()));
            if let Some(failed_at) = self.members.lock().get_mut(&url) {
                *failed_at = dialed.is_err().then(Instant::now);
            }

            match dialed {
                Ok(stream) => return Some(stream),
                Err(error) => {
                    if let Some(suppressed) = WARNINGS.admit() {
                        tracing::warn!(%url, error = folkmoot_tls::explain(&error), suppressed, "member is unreachable");
                    }
                }
            }
        }
        None
    }

    /// Connects to one member, with TLS if its URL requires that. Fails if the URL leads back to this proxy.
    async fn dial(&self, url: &ServiceUrl) -> io::Result<Stream> {
        let socket = TcpStream::connect((url.host.as_str(), url.port)).await?;

        // `is_own` takes each address that can be bound for a local one. Some machines may bind foreign addresses, so
        // also check that the connection stays on this machine.
        let local = socket.local_addr()?;
        let target = socket.peer_addr()?;
        let is_this_machine = local.ip() == target.ip() || target.ip().is_loopback();
        if is_this_machine && is_own(self.own_address, target) {
            return Err(io::Error::other("endpoint is this proxy, name a member in --endpoints"));
        }

        enable_keepalive(&socket)?;
        if url.is_secure() { self.connector.connect(socket, &url.host).await } else { Stream::plain(socket) }
    }
}

/// Returns whether a connection to `target` reaches the listener at `own_address`.
fn is_own(own_address: Option<SocketAddr>, target: SocketAddr) -> bool {
    let Some(own_address) = own_address else { return false };
    if own_address.port() != target.port() {
        return false;
    }

    let ip = target.ip().to_canonical();
    if own_address.ip() == ip || ip.is_unspecified() {
        return true;
    }

    // A listener on all addresses has each address of this machine, and only those can be bound.
    own_address.ip().is_unspecified() && std::net::UdpSocket::bind((ip, 0)).is_ok()
}

/// Returns the client URLs to forward to. Only the configured `schemes` count, so that a sync never turns TLS off.
/// Members may advertise the proxy's own address, which would make it connect to itself.
fn endpoints_of(members: &[Member], schemes: &[Scheme], own_address: Option<SocketAddr>) -> Vec<ServiceUrl> {
    let is_own =
        |url: &ServiceUrl| url.bind_ip().is_some_and(|ip| is_own(own_address, (ip, url.port).into()));
    let urls = members.iter().filter(|member| !member.is_learner).flat_map(|member| &member.client_urls);
    urls.filter_map(|url| ServiceUrl::parse(url).ok())
        .filter(|url| schemes.contains(&url.scheme) && !is_own(url))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sync_skips_learners_other_schemes_and_the_proxy_itself() {
        let member = |urls: &str, is_learner| Member {
            client_urls: urls.split(' ').map(Into::into).collect(),
            is_learner,
            ..Member::default()
        };
        let members = [
            member("https://a:1 http://a:2 unixs://a https://localhost:1", false),
            member("https://b:1", true),
        ];
        for own in ["127.0.0.1:1", "0.0.0.0:1"] {
            let urls = endpoints_of(&members, &[Scheme::Https], own.parse().ok());
            assert_eq!(urls, [ServiceUrl::parse("https://a:1").unwrap()]);
        }
    }
}
