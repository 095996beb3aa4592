//! TLS listeners, Unix socket listeners, and listeners restricted to certain kinds of requests.

use std::io;
use std::net::SocketAddr;
use std::path::Path;

use crate::common::{TestServer, get, put};
use folkmoot_harness::{Authority, Issued, Port};
use folkmoot_proto::etcdserverpb::kv_client::KvClient;
use folkmoot_server::{Config, Server};
use folkmoot_tls::{Connector, Stream, TlsOptions, TlsProtocol};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};
use tonic::Code;
use tonic::transport::{Channel, Endpoint, Uri};

pub const HOST: &str = "127.0.0.1";

/// Returns TLS options that present the `issued` certificate and trust `authority`.
pub fn options(authority: &Authority, issued: &Issued) -> TlsOptions {
    TlsOptions {
        cert_file: Some(issued.certificate.clone()),
        key_file: Some(issued.key.clone()),
        trusted_ca_file: Some(authority.certificate()),
        ..TlsOptions::default()
    }
}

pub fn connector(options: &TlsOptions) -> Connector {
    Connector::new(options, &TlsProtocol::default()).unwrap()
}

/// Opens a gRPC channel over connections that `open` returns.
async fn channel<F>(open: impl Fn() -> F + Clone + Send + 'static) -> Result<Channel, tonic::transport::Error>
where
    F: Future<Output = io::Result<Stream>> + Send + 'static,
{
    let service = tower::service_fn(move |_: Uri| {
        let opened = open();
        async move { opened.await.map(TokioIo::new) }
    });
    Endpoint::from_static("http://server").connect_with_connector(service).await
}

/// Opens a gRPC channel with TLS.
pub async fn secure_channel(
    address: SocketAddr,
    connector: &Connector,
) -> Result<Channel, tonic::transport::Error> {
    let connector = connector.clone();
    let open = move || {
        let connector = connector.clone();
        async move { connector.connect(TcpStream::connect(address).await?, HOST).await }
    };
    channel(open).await
}

/// Sends a request by HTTP/1.1 and returns the response.
async fn request(mut stream: Stream, path: &str) -> io::Result<String> {
    let method = if path.starts_with("/v3/") { "POST" } else { "GET" };
    let request = format!("{method} {path} HTTP/1.1\r\nHost: server\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    Ok(response)
}

async fn plain(address: SocketAddr) -> Stream {
    Stream::plain(TcpStream::connect(address).await.unwrap()).unwrap()
}

fn encrypted(config: &mut Config, options: TlsOptions) {
    config.listen_client_urls = vec![format!("https://{HOST}:0")];
    config.client_tls = options;
}

#[tokio::test]
async fn clients_with_a_certificate_use_grpc_and_http() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::create(folder.path(), "ca");
    let own = options(&authority, &authority.issue("server", &[HOST]));
    let server = TestServer::start_with(|config| encrypted(config, own));
    let advertised = server.server.as_ref().unwrap().client_urls();
    assert_eq!(advertised, [format!("https://{}", server.addr())]);

    let alice = connector(&options(&authority, &authority.issue("alice", &[])));
    let mut kv = KvClient::new(secure_channel(server.addr(), &alice).await.unwrap());
    put(&mut kv, "a", "1").await;
    assert_eq!(&get(&mut kv, "a").await.unwrap().value[..], b"1");
    let tcp = TcpStream::connect(server.addr()).await.unwrap();
    let health = request(alice.connect(tcp, HOST).await.unwrap(), "/health").await.unwrap();
    assert!(health.ends_with("{\"health\":\"true\",\"reason\":\"\"}"), "{health}");
    let tcp = TcpStream::connect(server.addr()).await.unwrap();
    let members = request(alice.connect(tcp, HOST).await.unwrap(), "/v3/cluster/member/list").await.unwrap();
    assert!(members.contains(r#""name":"default""#), "{members}");
    let tcp = TcpStream::connect(server.addr()).await.unwrap();
    let metrics = request(alice.connect(tcp, HOST).await.unwrap(), "/metrics").await.unwrap();
    assert!(metrics.contains("\nfolkmoot_certificate_expiry_timestamp_seconds{purpose=\"client\"} "));

    let trusted_ca_file = Some(authority.certificate());
    let anonymous = connector(&TlsOptions { trusted_ca_file, ..TlsOptions::default() });
    let refused = async {
        let tcp = TcpStream::connect(server.addr()).await?;
        request(anonymous.connect(tcp, HOST).await?, "/health").await
    };
    refused.await.expect_err("has no certificate");
    let silent = request(plain(server.addr()).await, "/health").await;
    assert!(silent.is_err() || silent.is_ok_and(|response| response.is_empty()));
}

#[tokio::test]
async fn one_port_serves_http_and_https() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::create(folder.path(), "ca");
    let own = options(&authority, &authority.issue("server", &[HOST]));
    let client = connector(&own);
    let server = TestServer::start_with(|config| {
        encrypted(config, own);
        config.listen_client_urls.push(format!("http://{HOST}:0"));
    });
    assert_eq!(server.server.as_ref().unwrap().client_addrs().len(), 1);
    put(&mut server.kv().await, "a", "plain").await;
    let mut kv = KvClient::new(secure_channel(server.addr(), &client).await.unwrap());
    assert_eq!(&get(&mut kv, "a").await.unwrap().value[..], b"plain");
}

#[tokio::test]
async fn listeners_for_http_and_for_metrics_answer_only_their_requests() {
    let ports = [Port::reserve().unwrap(), Port::reserve().unwrap()];
    let [http, metrics] = [ports[0].address(), ports[1].address()];
    let server = TestServer::start_with(|config| {
        config.listen_client_http_urls = vec![format!("http://{http}")];
        config.listen_metrics_urls = vec![format!("http://{metrics}")];
    });
    let status = async |address, path: &str| {
        let response = request(plain(address).await, path).await.unwrap();
        response.split(' ').nth(1).expect("a status").to_owned()
    };
    for (address, path, expected) in [
        (http, "/health", "200"),
        (http, "/version", "200"),
        (metrics, "/readyz", "200"),
        (metrics, "/version", "404"),
        (server.addr(), "/health", "404"),
    ] {
        assert_eq!(status(address, path).await, expected, "{address} {path}");
    }
    put(&mut server.kv().await, "a", "1").await;
    for address in [http, metrics] {
        let channel = channel(move || async move { Ok(plain(address).await) }).await.unwrap();
        let refused =
            KvClient::new(channel).range(folkmoot_proto::etcdserverpb::RangeRequest::default()).await;
        assert_eq!(refused.expect_err("is refused").code(), Code::Unimplemented);
    }
}

#[tokio::test]
async fn a_unix_socket_is_served_and_removed() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("socket");
    // Simulate a stale socket file left behind by a killed process.
    drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
    let url = format!("unix://{}", path.display());
    let mut server = TestServer::start_with(|config| config.listen_client_urls = vec![url.clone()]);
    assert_eq!(server.server.as_ref().unwrap().client_urls(), [url]);
    let socket = path.clone();
    let open = move || {
        let socket = socket.clone();
        async move { Stream::plain(UnixStream::connect(socket).await?) }
    };
    let mut kv = KvClient::new(channel(open).await.unwrap());
    put(&mut kv, "a", "1").await;
    let second = Config {
        listen_client_urls: server.config().listen_client_urls,
        ..Config::alone_in(folder.path().join("x"))
    };
    let error = Server::start(second).err().expect("the socket is in use").to_string();
    assert!(error.contains("cannot listen for clients"), "{error}");
    server.stop().await;
    assert!(!path.exists());
}

#[tokio::test]
async fn a_self_signed_certificate_survives_a_restart() {
    let mut server = TestServer::start_with(|config| {
        encrypted(config, TlsOptions { auto_tls: true, ..Default::default() })
    });
    let file = server.config().data_dir.join("tls/client/cert.pem");
    let client = connector(&TlsOptions { trusted_ca_file: Some(file.clone()), ..TlsOptions::default() });
    let first = std::fs::read(&file).unwrap();
    put(&mut KvClient::new(secure_channel(server.addr(), &client).await.unwrap()), "a", "1").await;
    server.restart().await;
    assert_eq!(std::fs::read(&file).unwrap(), first);
    let mut kv = KvClient::new(secure_channel(server.addr(), &client).await.unwrap());
    assert_eq!(&get(&mut kv, "a").await.unwrap().value[..], b"1");
}

#[test]
fn an_unusable_tls_file_is_reported_before_anything_is_created() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::create(folder.path(), "ca");
    let mut own = options(&authority, &authority.issue("server", &[HOST]));
    own.trusted_ca_file = Some(Path::new("/no/such/ca.pem").to_owned());
    let mut config = Config::alone_in(folder.path().join("member"));
    encrypted(&mut config, own.clone());
    let error = Server::start(config).err().expect("is refused").to_string();
    assert!(
        error.contains("TLS for clients") && error.contains("trusted-ca-file=/no/such/ca.pem"),
        "{error}"
    );
    let config = Config { peer_tls: own, ..Config::alone_in(folder.path().join("member")) };
    let error = Server::start(config).err().expect("is refused").to_string();
    assert!(error.contains("TLS for peers") && error.contains("/no/such/ca.pem"), "{error}");
    assert!(!folder.path().join("member").exists());
}

#[tokio::test]
async fn silent_connections_harm_no_client() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::create(folder.path(), "ca");
    let own = options(&authority, &authority.issue("server", &[HOST]));
    let client = connector(&own);
    let server = TestServer::start_with(|config| encrypted(config, own));
    let mut silent = Vec::new();
    for count in 0..300 {
        let mut stream = TcpStream::connect(server.addr()).await.unwrap();
        // Some clients start a TLS handshake and then stall.
        if count % 3 == 0 {
            stream.write_all(b"\x16\x03\x01\x02\x00\x01").await.unwrap();
        }
        silent.push(stream);
    }
    put(&mut KvClient::new(secure_channel(server.addr(), &client).await.unwrap()), "a", "1").await;
    // The server closes them after a few seconds.
    for mut stream in silent {
        let _ = stream.read_to_end(&mut Vec::new()).await;
    }
}

#[test]
fn a_port_in_use_is_named_in_the_error() {
    let first = TestServer::start();
    let folder = tempfile::tempdir().unwrap();
    let url = format!("http://{}", first.addr());
    let config = Config { listen_metrics_urls: vec![url.clone()], ..Config::alone_in(folder.path()) };
    let error = Server::start(config).err().expect("is refused").to_string();
    assert!(
        error.starts_with("cannot listen for metrics: Address already in use") && error.ends_with(&url),
        "{error}"
    );
}
