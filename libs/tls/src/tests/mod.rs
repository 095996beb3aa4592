//! Handshakes over loopback sockets, with certificates made for each test.

mod trust;

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use folkmoot_harness::{Authority, Issued};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UnixStream};

use crate::acceptor::{AcceptError, Acceptor};
use crate::connector::Connector;
use crate::error::{TlsError, explain};
use crate::options::{TlsOptions, TlsProtocol};
use crate::stream::Stream;

const HOST: &str = "127.0.0.1";

/// An authority, and the certificates of a server and a client.
struct TestPki {
    folder: TempDir,
    authority: Authority,
    server: Issued,
    client: Issued,
}

impl TestPki {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::create(folder.path(), "ca");
        let server = authority.issue("server", &[HOST]);
        let client = authority.issue("alice", &["client.test"]);
        Self { folder, authority, server, client }
    }

    /// Returns the options of a server that verifies its clients.
    fn server(&self) -> TlsOptions {
        TlsOptions { trusted_ca_file: Some(self.authority.certificate()), ..identity(&self.server) }
    }

    fn client(&self) -> TlsOptions {
        TlsOptions { trusted_ca_file: Some(self.authority.certificate()), ..identity(&self.client) }
    }
}

fn identity(issued: &Issued) -> TlsOptions {
    let cert_file = Some(issued.certificate.clone());
    let key_file = Some(issued.key.clone());
    TlsOptions { cert_file, key_file, ..TlsOptions::default() }
}

fn acceptor(options: &TlsOptions) -> Acceptor {
    Acceptor::new(options, &TlsProtocol::default(), &[b"h2"]).unwrap()
}

fn connector(options: &TlsOptions) -> Connector {
    Connector::new(options, &TlsProtocol::default()).unwrap()
}

fn refusal(options: &TlsOptions) -> String {
    let TlsError(text) = Acceptor::new(options, &TlsProtocol::default(), &[]).err().expect("is refused");
    text
}

/// Runs a handshake between the two sides. The client then reads once, because a server's rejection arrives only after
/// the client's side of the handshake has finished.
async fn shake(
    acceptor: &Acceptor,
    connector: &Connector,
) -> (Result<Stream, AcceptError>, io::Result<Stream>) {
    let listener = TcpListener::bind((HOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    let accept = async {
        let mut stream = acceptor.accept(listener.accept().await.unwrap().0).await?;
        stream.write_all(b"!").await.unwrap();
        stream.flush().await.unwrap();
        Ok(stream)
    };
    let connect = async {
        let socket = TcpStream::connect(address).await.unwrap();
        let mut stream = connector.connect(socket, HOST).await?;
        assert_eq!(stream.read_u8().await?, b'!');
        Ok(stream)
    };
    tokio::join!(accept, connect)
}

async fn echoes(server: &mut Stream, client: &mut Stream) {
    client.write_all(b"question").await.unwrap();
    client.flush().await.unwrap();
    let mut read = [0; 8];
    server.read_exact(&mut read).await.unwrap();
    server.write_all(&read).await.unwrap();
    server.flush().await.unwrap();
    client.read_exact(&mut read).await.unwrap();
    assert_eq!(&read, b"question");
}

#[tokio::test]
async fn client_and_server_see_each_others_verified_certificate() {
    let pki = TestPki::new();
    let (server, client) = shake(&acceptor(&pki.server()), &connector(&pki.client())).await;
    let mut server = server.unwrap();
    let mut client = client.unwrap();
    assert!(server.is_encrypted() && client.is_encrypted());
    let alice = server.certificate().expect("is there");
    assert_eq!((alice.common_name(), alice.subject()), ("alice", "CN=alice"));
    assert!(alice.covers("client.test") && !alice.covers("alice") && !alice.covers(HOST));
    assert!(client.certificate().expect("is there").covers(HOST));
    echoes(&mut server, &mut client).await;
}

#[tokio::test]
async fn the_certificate_of_an_open_connection_counts_once_it_would_fail_the_next_handshake() {
    let pki = TestPki::new();
    let trusted = pki.folder.path().join("trusted.pem");
    fs::copy(pki.authority.certificate(), &trusted).unwrap();
    let acceptor = acceptor(&TlsOptions { trusted_ca_file: Some(trusted.clone()), ..pki.server() });
    let connector = connector(&pki.client());
    let counts = |now| {
        let state = acceptor.client_certificates(now);
        [state.expiring, state.untrusted, state.refused]
    };

    let connections = [shake(&acceptor, &connector).await, shake(&acceptor, &connector).await];
    assert_eq!(counts(0), [0, 0, 0]);
    assert_eq!(counts(i64::MAX), [1, 0, 0]);

    fs::copy(Authority::create(pki.folder.path(), "other").certificate(), &trusted).unwrap();
    let noticed = async {
        while counts(0) != [0, 1, 0] {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), noticed).await.unwrap();

    drop(connections);
    assert!(shake(&acceptor, &connector).await.0.is_err());
    assert_eq!(counts(i64::MAX), [0, 0, 1]);
}

#[tokio::test]
async fn an_invalid_client_certificate_is_refused_with_its_subject() {
    let pki = TestPki::new();
    let other = Authority::create(pki.folder.path(), "other");
    let trusting = |issued: &Issued| {
        let trusted_ca_file = Some(pki.authority.certificate());
        connector(&TlsOptions { trusted_ca_file, ..identity(issued) })
    };
    let revoked = pki.authority.issue("revoked", &[]);
    let options = TlsOptions { crl_file: Some(pki.authority.revoke(&[&revoked])), ..pki.server() };
    let acceptor = acceptor(&options);
    let cases = [
        (trusting(&other.issue("stranger", &[])), "not signed by a trusted authority", "CN=stranger"),
        (trusting(&pki.authority.issue_expired("late", &[])), "expired", "CN=late"),
        (trusting(&revoked), "was revoked", "CN=revoked"),
    ];
    for (connector, reason, subject) in cases {
        let (server, client) = shake(&acceptor, &connector).await;
        let error = server.expect_err("is refused");
        let text = error.to_string();
        assert!(error.is_notable() && text.contains(reason) && text.contains(subject), "{text}");
        let text = explain(&client.expect_err("is refused"));
        assert!(text.contains("other side"), "{text}");
    }
    let anonymous =
        TlsOptions { trusted_ca_file: Some(pki.authority.certificate()), ..TlsOptions::default() };
    let (server, client) = shake(&acceptor, &connector(&anonymous)).await;
    assert!(server.expect_err("is refused").to_string().contains("sent no certificate"));
    assert!(explain(&client.expect_err("is refused")).contains("requires a certificate"));
}

#[tokio::test]
async fn a_server_is_refused_unless_its_certificate_covers_the_host() {
    let pki = TestPki::new();
    let client = connector(&pki.client());
    let elsewhere = pki.authority.issue("elsewhere", &["elsewhere.test"]);
    let (_, refused) = shake(&acceptor(&identity(&elsewhere)), &client).await;
    let text = explain(&refused.expect_err("is refused"));
    assert!(text.contains("elsewhere.test"), "{text}");
    let other = Authority::create(pki.folder.path(), "other");
    let (_, refused) = shake(&acceptor(&identity(&other.issue("other-server", &[HOST]))), &client).await;
    assert!(explain(&refused.expect_err("is refused")).contains("not signed by a trusted authority"));
    let (_, refused) = shake(&acceptor(&identity(&elsewhere)), &Connector::default()).await;
    assert!(refused.expect_err("has no authority").to_string().contains("trusted-ca-file"));
}

#[tokio::test]
async fn only_allowed_names_may_connect() {
    let pki = TestPki::new();
    let client = connector(&pki.client());
    let list = |name: &str| vec!["other".to_owned(), name.to_owned()];
    for (cn, host, is_allowed) in [
        (list("alice"), vec![], true),
        (list("client.test"), vec![], false),
        (vec![], list("client.test"), true),
        (vec![], list("alice"), false),
    ] {
        let options = TlsOptions { allowed_cn: cn, allowed_hostname: host, ..pki.server() };
        let (server, client) = shake(&acceptor(&options), &client).await;
        assert_eq!((server.is_ok(), client.is_ok()), (is_allowed, is_allowed), "{options:?}");
        if let Err(error) = server {
            let text = error.to_string();
            assert!(text.contains("allowed names") && text.contains("CN=alice"), "{text}");
        }
    }
}

#[tokio::test]
async fn a_port_can_accept_both_tls_and_plaintext() {
    let pki = TestPki::new();
    let options = identity(&pki.server);
    let both = acceptor(&options).or_plain();
    let (server, _) = shake(&both, &connector(&pki.client())).await;
    assert!(server.unwrap().is_encrypted());
    for (acceptor, is_accepted) in [(both, true), (acceptor(&options), false), (Acceptor::plain(), true)] {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let mut theirs = Stream::plain(theirs).unwrap();
        theirs.write_all(b"PRI").await.unwrap();
        match acceptor.accept(ours).await {
            Ok(mut stream) => {
                assert!(is_accepted && !stream.is_encrypted() && stream.certificate().is_none());
                let mut read = [0; 3];
                stream.read_exact(&mut read).await.unwrap();
                assert_eq!(&read, b"PRI", "the first byte is not lost");
            }
            Err(error) => assert!(!is_accepted && matches!(error, AcceptError::NotTls), "{error}"),
        }
    }
}

#[tokio::test]
async fn silent_clients_delay_no_others() {
    let pki = TestPki::new();
    let acceptor = acceptor(&identity(&pki.server));
    let mut silent = Vec::new();
    for count in 0..200 {
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        // Half of them begin a handshake.
        if count % 2 == 0 {
            theirs.write_all(b"\x16\x03\x01\x02\x00\x01").await.unwrap();
        }
        let acceptor = acceptor.clone();
        silent.push((theirs, tokio::spawn(async move { acceptor.accept(ours).await })));
    }
    shake(&acceptor, &connector(&pki.client())).await.0.unwrap();
    assert!(silent.iter().all(|(_, accepted)| !accepted.is_finished()), "handshakes are still pending");
}

#[tokio::test]
async fn a_client_has_a_limited_time_for_the_handshake() {
    let pki = TestPki::new();
    let (ours, _theirs) = UnixStream::pair().unwrap();
    let error = acceptor(&identity(&pki.server)).accept(ours).await.expect_err("no handshake");
    assert!(matches!(error, AcceptError::TimedOut(_)) && !error.is_notable());
    let (ours, theirs) = UnixStream::pair().unwrap();
    drop(theirs);
    let error = acceptor(&identity(&pki.server)).accept(ours).await.expect_err("no handshake");
    assert!(matches!(error, AcceptError::Closed));
}

#[tokio::test]
async fn a_replaced_certificate_applies_to_new_connections_only() {
    let pki = TestPki::new();
    let acceptor = acceptor(&pki.server());
    let connector = connector(&pki.client());
    let (server, client) = shake(&acceptor, &connector).await;
    let mut server = server.unwrap();
    let mut client = client.unwrap();
    // While the new certificate and key do not match, the old pair stays in use.
    fs::write(&pki.server.key, fs::read(&pki.client.key).unwrap()).unwrap();
    let (_, same) = shake(&acceptor, &connector).await;
    assert_eq!(same.unwrap().certificate(), client.certificate());
    pki.authority.issue("server", &[HOST, "renewed.test"]);
    loop {
        let (_, renewed) = shake(&acceptor, &connector).await;
        if renewed.unwrap().certificate().expect("is there").covers("renewed.test") {
            break;
        }
    }
    fs::remove_file(&pki.server.certificate).unwrap();
    tokio::time::sleep(Duration::from_millis(50)).await;
    shake(&acceptor, &connector).await.0.unwrap();
    echoes(&mut server, &mut client).await;
}

#[tokio::test]
async fn a_connection_ends_when_a_certificate_of_its_chain_is_revoked() {
    let pki = TestPki::new();
    let department = pki.authority.subordinate("department");
    let bob = identity(&department.issue("bob", &[]));
    let bob = connector(&TlsOptions { trusted_ca_file: Some(pki.authority.certificate()), ..bob });
    let options = TlsOptions { crl_file: Some(pki.authority.revoke(&[])), ..pki.server() };
    let acceptor = acceptor(&options);
    let (alice_here, alice) = shake(&acceptor, &connector(&pki.client())).await;
    let (bob_here, _bob) = shake(&acceptor, &bob).await;
    let mut alice_here = alice_here.unwrap();
    let mut alice = alice.unwrap();
    let mut bob_here = bob_here.unwrap();
    pki.authority.revoke_authority(&department);
    let error = bob_here.read_u8().await.expect_err("ends");
    assert_eq!(error.kind(), io::ErrorKind::PermissionDenied);
    echoes(&mut alice_here, &mut alice).await;
    let error = shake(&acceptor, &bob).await.0.expect_err("is refused").to_string();
    assert!(error.contains("was revoked") && error.contains("CN=bob"), "{error}");
}

#[test]
fn unusable_files_are_reported_at_startup() {
    let pki = TestPki::new();
    let good = pki.server();
    let path = |name: &str, text: &str| {
        let path = pki.folder.path().join(name);
        fs::write(&path, text).unwrap();
        Some(path)
    };
    let cases = [
        (TlsOptions { key_file: Some(pki.client.key.clone()), ..good.clone() }, "alice.key"),
        (TlsOptions { cert_file: Some("/no/such.pem".into()), ..good.clone() }, "cert-file=/no/such.pem"),
        (TlsOptions { cert_file: Some(pki.folder.path().into()), ..good.clone() }, "not a regular file"),
        (TlsOptions { trusted_ca_file: path("empty.pem", ""), ..good.clone() }, "empty.pem"),
        (TlsOptions { key_file: path("text.key", "secret"), ..good.clone() }, "text.key"),
        (TlsOptions { crl_file: path("text.crl", "nothing"), ..good.clone() }, "text.crl"),
        (TlsOptions { key_file: None, ..good.clone() }, "KeyFile and CertFile must both be present[key: , "),
        (TlsOptions { client_cert_auth: true, ..identity(&pki.server) }, "requires trusted-ca-file"),
        (TlsOptions::default(), "cert-file"),
    ];
    for (options, named) in cases {
        let text = refusal(&options);
        assert!(text.contains(named), "{named}: {text}");
    }
    let unverified = TlsOptions { auto_tls: true, cert_file: None, key_file: None, ..good.clone() };
    let error = Connector::new(&unverified, &TlsProtocol::default()).expect_err("is refused").to_string();
    assert!(error.contains("trusted-ca-file"), "{error}");
    let names = vec!["a".to_owned()];
    let both = TlsOptions { allowed_cn: names.clone(), allowed_hostname: names, ..good };
    assert!(refusal(&both).contains("mutually exclusive"));
}

fn self_signed(dir: &Path, hosts: &[&str], years: u32) -> Result<TlsOptions, TlsError> {
    let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
    let protocol = TlsProtocol { self_signed_cert_validity: years, ..TlsProtocol::default() };
    let options = TlsOptions { auto_tls: true, ..TlsOptions::default() };
    options.with_self_signed(dir, &hosts, &protocol)
}

#[tokio::test]
async fn a_self_signed_certificate_is_reused_while_it_is_valid() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path().join("tls/client");
    let options = self_signed(&dir, &[HOST], 1).unwrap();
    let certificate = options.cert_file.clone().unwrap();
    let key = options.key_file.clone().unwrap();
    assert_eq!(fs::metadata(&key).unwrap().permissions().mode() & 0o777, 0o600);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let days = (acceptor(&options).state().certificate.unwrap().time_seconds - now as i64) / (24 * 3600);
    assert!((364..=365).contains(&days), "{days}");
    let first = fs::read(&certificate).unwrap();
    assert_eq!(self_signed(&dir, &[HOST], 1).unwrap(), options);
    assert_eq!(fs::read(&certificate).unwrap(), first);

    // Members accept each other's self-signed certificates without verification. Other clients can use the certificate
    // as their CA file.
    let any = connector(&TlsOptions { auto_tls: true, ..TlsOptions::default() });
    let (server, client) = shake(&acceptor(&options), &any).await;
    assert!(server.is_ok() && client.unwrap().certificate().is_none());
    let trusting =
        connector(&TlsOptions { trusted_ca_file: Some(certificate.clone()), ..TlsOptions::default() });
    shake(&acceptor(&options), &trusting).await.1.unwrap();

    self_signed(&dir, &[HOST, "new.test"], 1).unwrap();
    let second = fs::read(&certificate).unwrap();
    assert_ne!(second, first);
    fs::write(&key, "damaged").unwrap();
    self_signed(&dir, &[HOST], 1).unwrap();
    assert_ne!(fs::read(&certificate).unwrap(), second);
    assert!(self_signed(&dir, &[HOST], 0).unwrap_err().to_string().contains("self-signed-cert-validity=0"));
}
