//! Tests of DNS discovery. They run a small DNS server and stub members on the loopback interface.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::JoinSet;

use crate::client::Client;
use crate::error::Result;
use crate::transport::names::look_up;

/// Timeout for everything that must happen eventually.
const HANG_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Debug)]
enum Record {
    A(Ipv4Addr),
    /// Priority, target and port.
    Srv(u16, &'static str, u16),
}

impl Record {
    fn kind(&self) -> u16 {
        match self {
            Self::A(_) => 1,
            Self::Srv(..) => 33,
        }
    }

    fn data(&self) -> Vec<u8> {
        match self {
            Self::A(ip) => ip.octets().into(),
            Self::Srv(priority, target, port) => {
                let mut data: Vec<u8> = [*priority, 0, *port].iter().flat_map(|n| n.to_be_bytes()).collect();
                for label in target.split('.').filter(|label| !label.is_empty()) {
                    data.push(label.len() as u8);
                    data.extend(label.as_bytes());
                }
                data.push(0);
                data
            }
        }
    }
}

/// Records by name.
type Zone = BTreeMap<&'static str, Vec<Record>>;

/// A DNS server with the records that a test sets. Without a zone, it answers with an error.
#[derive(Clone, Debug)]
struct Dns {
    address: SocketAddr,
    zone: Arc<Mutex<Option<Zone>>>,
}

impl Dns {
    async fn start() -> Self {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let dns =
            Self { address: socket.local_addr().unwrap(), zone: Arc::new(Mutex::new(Some(Zone::new()))) };
        let server = dns.clone();
        tokio::spawn(async move {
            let mut buffer = [0; 512];
            while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
                let _ = socket.send_to(&server.respond(&buffer[..length]), from).await;
            }
        });
        dns
    }

    fn set(&self, name: &'static str, records: Vec<Record>) {
        self.zone.lock().get_or_insert_default().insert(name, records);
    }

    fn set_addresses(&self, name: &'static str, last: &[u8]) {
        self.set(name, last.iter().map(|last| Record::A(Ipv4Addr::new(127, 0, 0, *last))).collect());
    }

    fn fail(&self) {
        *self.zone.lock() = None;
    }

    fn respond(&self, query: &[u8]) -> Vec<u8> {
        const HEADER: usize = 12;
        let mut labels = Vec::new();
        let mut at = HEADER;
        while query[at] != 0 {
            let label = &query[at + 1..][..query[at].into()];
            labels.push(String::from_utf8_lossy(label).to_lowercase());
            at += 1 + label.len();
        }
        let kind = u16::from_be_bytes([query[at + 1], query[at + 2]]);
        let zone = self.zone.lock();
        let all = zone.as_ref().and_then(|zone| zone.get(&*labels.join(".")));
        let records: Vec<_> = all.into_iter().flatten().filter(|record| record.kind() == kind).collect();
        let code = match (&*zone, all) {
            (None, _) => 2,
            (_, None) => 3,
            _ => 0,
        };
        let mut response = query[..2].to_vec();
        response.extend([0x81, 0x80 | code, 0, 1, 0, records.len() as u8, 0, 0, 0, 0]);
        response.extend(&query[HEADER..at + 5]);
        for record in records {
            // Record header: a pointer to the queried name, the type, the class, and a TTL of one hour.
            response.extend([0xc0, HEADER as u8, 0, record.kind() as u8, 0, 1, 0, 0, 0x0e, 0x10]);
            let data = record.data();
            response.extend((data.len() as u16).to_be_bytes());
            response.extend(data);
        }
        response
    }
}

/// Answers all requests with an empty message, and records each request's `:authority` header.
async fn serve(io: impl AsyncRead + AsyncWrite + Unpin, authorities: Arc<Mutex<Vec<String>>>) {
    let Ok(mut connection) = h2::server::handshake(io).await else { return };
    while let Some(Ok((request, mut respond))) = connection.accept().await {
        authorities.lock().push(request.uri().authority().map(ToString::to_string).unwrap_or_default());
        let response = http::Response::builder().header("content-type", "application/grpc").body(()).unwrap();
        let mut body = respond.send_response(response, false).unwrap();
        body.send_data(Bytes::from_static(&[0; 5]), false).unwrap();
        body.send_trailers(
            [("grpc-status", "0")]
                .map(|(k, v)| (k.parse().unwrap(), v.parse().unwrap()))
                .into_iter()
                .collect(),
        )
        .unwrap();
    }
}

/// A stub server that acts as a single-member store until it is dropped.
struct Member {
    port: u16,
    authorities: Arc<Mutex<Vec<String>>>,
    _tasks: JoinSet<()>,
}

impl Member {
    async fn start() -> Self {
        Self::at(1, 0).await.unwrap()
    }

    /// Starts a member at `127.0.0.last`.
    async fn at(last: u8, port: u16) -> std::io::Result<Self> {
        Self::with(last, port, async |tcp| Some(tcp)).await
    }

    async fn with<S, F>(
        last: u8,
        port: u16,
        accept: impl Fn(TcpStream) -> F + Send + 'static,
    ) -> std::io::Result<Self>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
        F: Future<Output = Option<S>> + Send,
    {
        let listener = TcpListener::bind((IpAddr::from([127, 0, 0, last]), port)).await?;
        let port = listener.local_addr()?.port();
        let authorities = Arc::<Mutex<Vec<String>>>::default();
        let mut tasks = JoinSet::new();
        let log = authorities.clone();
        tasks.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((tcp, _)) = listener.accept().await {
                if let Some(stream) = accept(tcp).await {
                    connections.spawn(serve(stream, log.clone()));
                }
            }
        });
        Ok(Self { port, authorities, _tasks: tasks })
    }

    /// Returns the `:authority` of each request received since this method was last called.
    fn authorities(&self) -> Vec<String> {
        std::mem::take(&mut *self.authorities.lock())
    }
}

/// Starts members on 127.0.0.1, 127.0.0.2 and so on, all using the same port.
#[cfg(target_os = "linux")]
async fn members(count: u8) -> Vec<Member> {
    loop {
        let mut members = vec![Member::start().await];
        for last in 2..=count {
            // Another process might already be using the port at this address.
            let Ok(member) = Member::at(last, members[0].port).await else { break };
            members.push(member);
        }
        if members.len() == usize::from(count) {
            return members;
        }
    }
}

async fn connect(dns: &Dns, endpoints: &[&str]) -> Result<Client> {
    let builder = Client::builder().endpoints(endpoints.iter().copied()).name_server(dns.address);
    builder.request_timeout(HANG_TIMEOUT).connect().await
}

/// Sends `count` reads, and returns how many of them each member received.
async fn call(client: &Client, count: usize, members: &[&Member]) -> Vec<usize> {
    members.iter().for_each(|member| drop(member.authorities()));
    for _ in 0..count {
        client.get("k").await.unwrap();
    }
    members.iter().map(|member| member.authorities().len()).collect()
}

async fn look_up_again(client: &Client) {
    look_up(&client.connections().unwrap()).await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn c_1_endpoints_follow_the_a_records_of_a_host() {
    let dns = Dns::start().await;
    let members = members(3).await;
    let members: Vec<_> = members.iter().collect();
    let port = members[0].port;
    dns.set_addresses("store.test", &[1, 2]);
    let client = connect(&dns, &[&format!("dns:///store.test:{port}")]).await.unwrap();
    assert_eq!(call(&client, 4, &members).await, [2, 2, 0]);
    client.get("k").await.unwrap();
    let authorities: Vec<_> = members.iter().flat_map(|member| member.authorities()).collect();
    assert_eq!(authorities, [format!("store.test:{port}")], "the host is the authority");
    assert_eq!(client.endpoints().unwrap(), [1, 2].map(|last| format!("http://127.0.0.{last}:{port}")));
    for endpoint in client.endpoints().unwrap() {
        client.status(&endpoint).await.unwrap();
    }

    dns.set_addresses("store.test", &[2, 3]);
    look_up_again(&client).await;
    assert_eq!(call(&client, 4, &members).await, [0, 2, 2]);
    dns.set_addresses("store.test", &[]);
    look_up_again(&client).await;
    assert_eq!(call(&client, 4, &members).await, [0, 2, 2], "an empty answer keeps the endpoints");
    dns.fail();
    look_up_again(&client).await;
    assert_eq!(call(&client, 4, &members).await, [0, 2, 2], "a DNS error keeps the endpoints");
    dns.set_addresses("store.test", &[1]);
    look_up_again(&client).await;
    assert_eq!(call(&client, 4, &members).await, [4, 0, 0], "a removed address is used again");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn c_1_a_member_failure_triggers_a_new_dns_lookup() {
    let dns = Dns::start().await;
    let mut members = members(2).await;
    dns.set_addresses("store.test", &[1]);
    let endpoint = format!("dns:///store.test:{}", members[0].port);
    let client = connect(&dns, &[&endpoint]).await.unwrap();
    dns.set_addresses("store.test", &[2]);
    drop(members.remove(0));
    let until_the_second_is_asked = async {
        while members[0].authorities().is_empty() {
            client.get("k").await.unwrap();
        }
    };
    tokio::time::timeout(HANG_TIMEOUT, until_the_second_is_asked).await.expect("the new member is used");
}

#[tokio::test]
async fn c_1_endpoints_follow_srv_records() {
    let dns = Dns::start().await;
    let members = [Member::start().await, Member::start().await, Member::start().await];
    let [one, two, three] = members.each_ref().map(|member| member.port);
    let members: Vec<_> = members.iter().collect();
    for (endpoint, records) in [
        ("dns+srv://store.test", "_etcd-client._tcp.store.test"),
        ("dns+srv:///_client._tcp.pods.test", "_client._tcp.pods.test"),
    ] {
        let target = |priority, port| Record::Srv(priority, "localhost", port);
        dns.set(records, vec![target(7, one), target(7, two), target(8, three)]);
        let client = connect(&dns, &[endpoint]).await.unwrap();
        assert_eq!(call(&client, 4, &members).await, [2, 2, 0], "only the best priority is used");
        dns.set(records, vec![target(7, three), target(9, one)]);
        look_up_again(&client).await;
        assert_eq!(call(&client, 4, &members).await, [0, 0, 4]);
        assert_eq!(client.endpoints().unwrap(), [format!("http://localhost:{three}")]);
        dns.set(records, vec![Record::Srv(0, ".", 0)]);
        look_up_again(&client).await;
        assert_eq!(call(&client, 4, &members).await, [0, 0, 4], "an empty answer keeps the endpoints");
    }
}

#[tokio::test]
async fn c_1_connect_fails_with_the_endpoint_if_its_name_does_not_resolve() {
    let dns = Dns::start().await;
    for (endpoint, advice) in [
        ("dns:///nowhere.test:2379", "check the name and its records"),
        ("dns+srv://nowhere.test", "check the domain records=_etcd-client._tcp.nowhere.test"),
    ] {
        let error = connect(&dns, &[endpoint]).await.expect_err("there is no such name");
        assert_eq!((error.code(), error.endpoint()), ("UNAVAILABLE", Some(endpoint)));
        assert!(error.message().contains(advice), "{error}");
    }
}

#[tokio::test]
async fn c_1_a_lazy_client_connects_once_its_name_resolves() {
    let dns = Dns::start().await;
    let member = Member::start().await;
    let builder = Client::builder().endpoints(["dns+srv://store.test"]).name_server(dns.address);
    let client = builder.request_timeout(HANG_TIMEOUT).connect_lazy().unwrap();
    assert_eq!(client.endpoints().unwrap(), ["dns+srv://store.test"]);
    dns.set("_etcd-client._tcp.store.test", vec![Record::Srv(0, "localhost", member.port)]);
    client.get("k").await.unwrap();
    assert_eq!(member.authorities().len(), 1);
}

#[tokio::test]
async fn c_1_names_and_urls_may_be_mixed() {
    let dns = Dns::start().await;
    let members = [Member::start().await, Member::start().await, Member::start().await];
    let [one, two, three] = members.each_ref().map(|member| member.port);
    dns.set_addresses("store.test", &[1]);
    dns.set("_etcd-client._tcp.store.test", vec![Record::Srv(0, "localhost", two)]);
    let host = format!("dns:///store.test:{one}");
    let plain = format!("127.0.0.1:{three}");
    let client = connect(&dns, &[&host, "dns+srv://store.test", &plain]).await.unwrap();
    assert_eq!(call(&client, 6, &members.iter().collect::<Vec<_>>()).await, [2, 2, 2]);
    // An unresolvable name is not an error as long as there is another endpoint.
    let client = connect(&dns, &["dns+srv://nowhere.test", &plain]).await.unwrap();
    client.get("k").await.unwrap();
}

#[cfg(feature = "tls")]
#[tokio::test]
async fn c_1_a_certificate_must_match_the_configured_name() {
    use rcgen::{CertificateParams, KeyPair};
    use tokio_rustls::TlsAcceptor;
    use tokio_rustls::rustls::ServerConfig;
    use tokio_rustls::rustls::crypto::ring;
    use tokio_rustls::rustls::pki_types::PrivateKeyDer;

    let key = KeyPair::generate().unwrap();
    let certificate =
        CertificateParams::new(vec!["store.test".to_owned()]).unwrap().self_signed(&key).unwrap();
    let mut config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(
            vec![certificate.der().clone()],
            PrivateKeyDer::try_from(key.serialize_der()).unwrap(),
        )
        .unwrap();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let accept = move |tcp| {
        let accepting = acceptor.accept(tcp);
        async { accepting.await.ok() }
    };
    let dns = Dns::start().await;
    let member = Member::with(1, 0, accept).await.unwrap();
    let port = member.port;
    for name in ["store.test", "other.test"] {
        dns.set_addresses(name, &[1]);
    }
    for records in ["_etcd-client-ssl._tcp.store.test", "_etcd-client-ssl._tcp.other.test"] {
        dns.set(records, vec![Record::Srv(0, "localhost", port)]);
    }
    let connect = |endpoint: &str, timeout| {
        let builder = Client::builder().endpoints([endpoint]).name_server(dns.address);
        builder
            .tls(crate::transport::tls::Tls::from_pem(certificate.pem()))
            .request_timeout(timeout)
            .connect_lazy()
            .unwrap()
    };
    for endpoint in [format!("dns:///store.test:{port}"), "dns+srv://store.test".to_owned()] {
        let client = connect(&endpoint, HANG_TIMEOUT);
        client.connections().unwrap().names_looked_up().await.unwrap();
        client.get("k").await.unwrap();
        assert_eq!(member.authorities(), [format!("store.test:{port}")]);
    }
    for endpoint in [format!("dns:///other.test:{port}"), "dns+srv://other.test".to_owned()] {
        let client = connect(&endpoint, Duration::from_secs(3));
        client.connections().unwrap().names_looked_up().await.unwrap();
        let refused = client.get("k").await.expect_err("the name does not match");
        assert!(refused.to_string().contains("not valid for"), "{refused}");
        assert!(member.authorities().is_empty());
    }
}
