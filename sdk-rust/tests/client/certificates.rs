//! Tests of certificate rotation, rejection and skipped verification, against a stub store with adjustable TLS
//! settings.

#![cfg(feature = "tls")]

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::authority::Authority;
use crate::support::{HANG_TIMEOUT, eventually, soon};
use folkmoot_client::{Client, ErrorKind, Tls};
use folkmoot_harness::{ED448_KEY, Proxy};
use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::etcdserverpb::kv_server::{Kv, KvServer};
use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    date_time_ymd,
};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::version::{TLS12, TLS13};
use tokio_rustls::rustls::{RootCertStore, ServerConfig, SupportedProtocolVersion};
use tonic::{Request, Response, Status};

const H2: &[u8] = b"h2";

/// TLS settings of a member.
struct Side<'a> {
    /// Certificate and key.
    shows: (String, String),
    /// Authority that must have signed client certificates; `None` if clients need none.
    asks: Option<&'a Authority>,
    version: &'static SupportedProtocolVersion,
    protocol: &'a [u8],
}

impl<'a> Side<'a> {
    fn new(authority: &Authority, name: &str) -> Self {
        Self { shows: authority.sign(&[name]), asks: None, version: &TLS13, protocol: H2 }
    }

    fn asks(mut self, authority: &'a Authority) -> Self {
        self.asks = Some(authority);
        self
    }

    fn build(&self) -> Arc<ServerConfig> {
        let provider = Arc::new(ring::default_provider());
        let builder = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[self.version])
            .unwrap();
        let builder = match self.asks {
            Some(authority) => {
                let mut roots = RootCertStore::empty();
                roots.add(CertificateDer::from_pem_slice(authority.pem.as_bytes()).unwrap()).unwrap();
                let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
                builder.with_client_cert_verifier(verifier.build().unwrap())
            }
            None => builder.with_no_client_auth(),
        };
        let chain = vec![CertificateDer::from_pem_slice(self.shows.0.as_bytes()).unwrap()];
        let key = PrivateKeyDer::from_pem_slice(self.shows.1.as_bytes()).unwrap();
        // Unlike `with_single_cert`, this allows a key that does not belong to the certificate.
        let shows = CertifiedKey::new(chain, ring::sign::any_supported_type(&key).unwrap());
        let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(shows)));
        config.alpn_protocols = vec![self.protocol.to_vec()];
        Arc::new(config)
    }
}

/// An empty store that counts puts.
#[derive(Clone, Debug, Default)]
struct Store {
    put_count: Arc<AtomicU64>,
}

type Answer<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl Kv for Store {
    type RangeStreamStream = futures_util::stream::Empty<Result<pb::RangeStreamResponse, Status>>;

    async fn range(&self, _: Request<pb::RangeRequest>) -> Answer<pb::RangeResponse> {
        Ok(Response::new(Default::default()))
    }

    async fn put(&self, _: Request<pb::PutRequest>) -> Answer<pb::PutResponse> {
        self.put_count.fetch_add(1, Ordering::SeqCst);
        Ok(Response::new(Default::default()))
    }

    async fn range_stream(&self, _: Request<pb::RangeRequest>) -> Answer<Self::RangeStreamStream> {
        Err(Status::unimplemented(""))
    }

    async fn delete_range(&self, _: Request<pb::DeleteRangeRequest>) -> Answer<pb::DeleteRangeResponse> {
        Err(Status::unimplemented(""))
    }

    async fn txn(&self, _: Request<pb::TxnRequest>) -> Answer<pb::TxnResponse> {
        Err(Status::unimplemented(""))
    }

    async fn compact(&self, _: Request<pb::CompactionRequest>) -> Answer<pb::CompactionResponse> {
        Err(Status::unimplemented(""))
    }
}

/// A member that serves until the test ends.
struct Member {
    address: SocketAddr,
    side: watch::Sender<Arc<ServerConfig>>,
    store: Store,
    connection_count: Arc<AtomicU64>,
}

impl Member {
    async fn start(side: Side<'_>) -> Self {
        Self::at("127.0.0.1", side).await.unwrap()
    }

    async fn at(host: &str, side: Side<'_>) -> io::Result<Self> {
        let listener = TcpListener::bind((host, 0)).await?;
        let address = listener.local_addr()?;
        let (side, now) = watch::channel(side.build());
        let store = Store::default();
        let connection_count = Arc::<AtomicU64>::default();
        let (accepted, connections) = mpsc::channel::<io::Result<_>>(16);
        let count = connection_count.clone();
        tokio::spawn(async move {
            while let Ok((tcp, _)) = listener.accept().await {
                count.fetch_add(1, Ordering::SeqCst);
                let acceptor = TlsAcceptor::from(now.borrow().clone());
                let accepted = accepted.clone();
                tokio::spawn(async move {
                    // Nothing more to do on failure: the handshake has already sent the client a TLS alert.
                    let Ok(mut tls) = acceptor.accept(tcp).await else { return };
                    // Hand tonic a plaintext pipe, because enabling its TLS feature would mean compiling tonic a second
                    // time.
                    let (mut ours, theirs) = tokio::io::duplex(64 * 1024);
                    if accepted.send(Ok::<_, io::Error>(theirs)).await.is_ok() {
                        let _ = tokio::io::copy_bidirectional(&mut tls, &mut ours).await;
                    }
                });
            }
        });
        let incoming = futures_util::stream::unfold(connections, |mut connections| async {
            connections.recv().await.map(|connection| (connection, connections))
        });
        let service = KvServer::new(store.clone());
        tokio::spawn(tonic::transport::Server::builder().serve_with_incoming(service, incoming));
        Ok(Self { address, side, store, connection_count })
    }

    /// Changes the TLS settings for new connections.
    fn turn(&self, side: Side<'_>) {
        self.side.send_replace(side.build());
    }

    fn client(&self, tls: Tls) -> Client {
        client(self.address, tls)
    }

    fn put_count(&self) -> u64 {
        self.store.put_count.load(Ordering::SeqCst)
    }

    fn connection_count(&self) -> u64 {
        self.connection_count.load(Ordering::SeqCst)
    }
}

fn client(address: SocketAddr, tls: Tls) -> Client {
    let endpoint = format!("https://{address}");
    // The request timeout exceeds the test's own timeout, so a client that wrongly keeps retrying fails the test.
    Client::builder().endpoints([endpoint]).request_timeout(2 * HANG_TIMEOUT).tls(tls).connect_lazy().unwrap()
}

fn impatient(address: SocketAddr, tls: Tls) -> Client {
    let builder = Client::builder().endpoints([format!("https://{address}")]).tls(tls);
    let builder = builder.connect_timeout(Duration::from_millis(200));
    builder.request_timeout(Duration::from_secs(3)).connect_lazy().unwrap()
}

/// Replaces a file atomically, as tools that rotate certificates do.
fn replace(folder: &Path, name: &str, text: &str) {
    let new = folder.join("new");
    fs::write(&new, text).unwrap();
    fs::rename(new, folder.join(name)).unwrap();
}

fn replace_identity(folder: &Path, authority: &Authority) {
    let (certificate, key) = authority.sign(&["client"]);
    replace(folder, "me.pem", &certificate);
    replace(folder, "me.key", &key);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_reloads_its_ca_file() {
    let old = Authority::new();
    let new = Authority::new();
    let folder = tempfile::tempdir().unwrap();
    replace(folder.path(), "ca.pem", &old.pem);
    let member = Member::start(Side::new(&old, "127.0.0.1")).await;
    let proxy = Proxy::open(member.address).await.unwrap();
    let through = proxy.address();
    let client = client(through, Tls::from_files(folder.path().join("ca.pem")));
    soon("an answer", client.get("k")).await.unwrap();

    // If the CA file temporarily holds no certificate, the client keeps using the last valid one.
    replace(folder.path(), "ca.pem", "to be replaced");
    let before = member.connection_count();
    proxy.interrupt().await;
    soon("an answer", client.get("k")).await.unwrap();
    assert!(member.connection_count() > before);

    member.turn(Side::new(&new, "127.0.0.1"));
    replace(folder.path(), "ca.pem", &new.pem);
    let before = member.connection_count();
    proxy.interrupt().await;
    soon("an answer", client.get("k")).await.unwrap();
    assert!(member.connection_count() > before);

    // The old authority is no longer trusted.
    member.turn(Side::new(&old, "127.0.0.1"));
    proxy.interrupt().await;
    let error = impatient(through, Tls::from_files(folder.path().join("ca.pem"))).get("k").await;
    assert_eq!(error.expect_err("untrusted CA").kind(), ErrorKind::Unavailable);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_reloads_its_certificate_file() {
    let old = Authority::new();
    let new = Authority::new();
    let folder = tempfile::tempdir().unwrap();
    replace_identity(folder.path(), &old);
    let member = Member::start(Side::new(&old, "127.0.0.1").asks(&old)).await;
    let proxy = Proxy::open(member.address).await.unwrap();
    let tls = Tls::from_pem(old.pem.clone());
    let tls = tls.identity(folder.path().join("me.pem"), folder.path().join("me.key"));
    let client = client(proxy.address(), tls);
    soon("an answer", client.put("k", "1")).await.unwrap();

    member.turn(Side::new(&old, "127.0.0.1").asks(&new));
    proxy.interrupt().await;
    // The first put may fail because the connection was closed.
    let refused = eventually("a refusal", async || {
        client.put("k", "2").await.err().filter(|error| error.kind() == ErrorKind::AuthFailed)
    });
    assert!(!refused.await.maybe_applied());
    replace_identity(folder.path(), &new);
    eventually("an answer", async || client.put("k", "3").await.ok()).await;
    assert_eq!(member.put_count(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rejected_client_certificate_is_reported_and_no_write_is_applied() {
    let ours = Authority::new();
    let other = Authority::new();
    let trust = || Tls::from_pem(ours.pem.clone());
    let shows = |(certificate, key): (String, String)| trust().identity_pem(certificate, key);
    for version in [&TLS12, &TLS13] {
        let side = Side { version, ..Side::new(&ours, "127.0.0.1") };
        let member = Member::start(side.asks(&ours)).await;
        soon("an answer", member.client(shows(ours.sign(&["client"]))).put("k", "")).await.unwrap();
        for tls in [trust(), shows(other.sign(&["client"])), shows(ours.sign_expired(&["client"]))] {
            for _ in 0..20 {
                let client = member.client(tls.clone());
                let error = soon("a refusal", client.put("k", "")).await.expect_err("bad certificate");
                assert_eq!(error.kind(), ErrorKind::AuthFailed, "{version:?}: {error:?}");
                assert!(!error.maybe_applied() && !error.is_retryable());
                assert!(error.to_string().contains("certificate"), "{error}");
                assert!(error.endpoint().is_some());
                let error = soon("a refusal", client.get("k")).await.expect_err("bad certificate");
                assert_eq!(error.kind(), ErrorKind::AuthFailed, "{version:?}: {error:?}");
            }
        }
        assert_eq!(member.put_count(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_skips_verification_accepts_any_certificate() {
    let ours = Authority::new();
    let other = Authority::new();
    for version in [&TLS12, &TLS13] {
        let member = Member::start(Side { version, ..Side::new(&other, "elsewhere.test") }).await;
        let strict = impatient(member.address, Tls::from_pem(ours.pem.clone()));
        assert_eq!(strict.get("k").await.expect_err("untrusted CA").kind(), ErrorKind::Unavailable);
        soon("an answer", member.client(Tls::skip_verify()).put("k", "")).await.unwrap();
        // A client that skips server verification can still present a certificate.
        member.turn(Side { version, ..Side::new(&other, "elsewhere.test") }.asks(&ours));
        let (certificate, key) = ours.sign(&["client"]);
        let known = Tls::skip_verify().identity_pem(certificate, key);
        soon("an answer", member.client(known).put("k", "")).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_is_reachable_at_an_ipv6_address() {
    let authority = Authority::new();
    let Ok(member) = Member::at("::1", Side::new(&authority, "::1")).await else {
        return folkmoot_harness::skip("the loopback interface has no IPv6 address");
    };
    soon("an answer", member.client(Tls::from_pem(authority.pem.clone())).get("k")).await.unwrap();
    let named = Tls::from_pem(authority.pem.clone()).server_name("elsewhere.test");
    let error = impatient(member.address, named).get("k").await.expect_err("name mismatch");
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    member.turn(Side::new(&authority, "store.test"));
    let named = Tls::from_pem(authority.pem.clone()).server_name("store.test");
    soon("an answer", member.client(named).get("k")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_must_offer_http2_in_alpn() {
    let authority = Authority::new();
    let side = Side { protocol: b"", ..Side::new(&authority, "127.0.0.1") };
    let mut config = (*side.build()).clone();
    config.alpn_protocols.clear();
    let member = Member::start(side).await;
    member.side.send_replace(Arc::new(config));
    let client = impatient(member.address, Tls::from_pem(authority.pem.clone()));
    // On a busy machine, the handshake may time out first.
    let error = crate::support::eventually("the error of the handshake", async || {
        let error = client.put("k", "").await.expect_err("no protocol was negotiated");
        error.to_string().contains("does not offer HTTP/2").then_some(error)
    });
    assert_eq!(error.await.kind(), ErrorKind::Unavailable);
    assert_eq!(member.put_count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_handshake_times_out() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (certificate, _) = Authority::new().sign(&["127.0.0.1"]);
    let endpoint = format!("https://{address}");
    let tls = Tls::from_pem(certificate);
    let dialing = folkmoot_client::unstable::dial(&endpoint, Some(&tls), Duration::from_millis(200));
    let error = soon("the timeout", dialing).await.expect_err("the handshake stalls");
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(error.to_string().contains("connect_timeout=200ms"), "{error}");
    // The call retries the handshake until it times out. The put is never sent, so the error is not ambiguous.
    let client = impatient(address, tls);
    let error = soon("the timeout", client.put("k", "")).await.expect_err("the handshake stalls");
    assert_ne!(error.kind(), ErrorKind::Ambiguous, "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_verifies_the_member_again_instead_of_resuming_a_session() {
    let authority = Authority::new();
    for version in [&TLS12, &TLS13] {
        let side = || Side { version, ..Side::new(&authority, "127.0.0.1") };
        let member = Member::start(side()).await;
        let proxy = Proxy::open(member.address).await.unwrap();
        let client = impatient(proxy.address(), Tls::from_pem(authority.pem.clone()));
        eventually("an answer", async || client.get("k").await.ok()).await;
        let expired = Side { shows: authority.sign_expired(&["127.0.0.1"]), ..side() };
        let mut expired = (*expired.build()).clone();
        expired.session_storage = member.side.borrow().session_storage.clone();
        member.side.send_replace(Arc::new(expired));
        proxy.interrupt().await;
        eventually("the error of the handshake", async || {
            let error = client.get("k").await.expect_err("the certificate has expired");
            error.to_string().contains("certificate expired").then_some(())
        })
        .await;
    }
}

type Change = fn(&mut CertificateParams);

/// Returns a certificate like that of `openssl req -x509`, self-signed with `CA:TRUE`, and its key.
fn self_signed(key: &KeyPair, change: Change) -> (String, String) {
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    change(&mut params);
    (params.self_signed(key).unwrap().pem(), key.serialize_pem())
}

/// Checks in both TLS versions that a client accepts a member, or refuses it for the expected reason.
async fn check_member(trusted: &str, shows: &(String, String), expected: Result<(), &str>) {
    for version in [&TLS12, &TLS13] {
        let member = Member::start(Side { shows: shows.clone(), asks: None, version, protocol: H2 }).await;
        let endpoint = format!("https://{}", member.address);
        let tls = Tls::from_pem(trusted);
        match (folkmoot_client::unstable::dial(&endpoint, Some(&tls), HANG_TIMEOUT).await.map(drop), expected)
        {
            (Ok(()), Ok(())) => drop(soon("an answer", member.client(tls).get("k")).await.unwrap()),
            (Err(error), Err(reason)) => assert!(error.to_string().contains(reason), "{reason}: {error}"),
            (outcome, _) => panic!("{version:?}: expected {expected:?}, got {outcome:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_in_the_ca_file_is_accepted_while_it_is_valid_for_the_member() {
    use ExtendedKeyUsagePurpose::{Any, ClientAuth, ServerAuth};
    let critical: Change = |params| {
        let mut extension = CustomExtension::from_oid_content(&[1, 3, 6, 1, 4, 1, 99999], vec![5, 0]);
        extension.set_criticality(true);
        params.custom_extensions.push(extension);
    };
    let expired_for_any: Change = |params| {
        params.extended_key_usages = vec![Any];
        params.not_after = date_time_ymd(2001, 1, 1);
    };
    let cases: [(Change, _); 9] = [
        (|_| {}, Ok(())),
        (|params| params.extended_key_usages = vec![ClientAuth, ServerAuth], Ok(())),
        (|params| params.extended_key_usages = vec![Any], Ok(())),
        (|params| params.extended_key_usages = vec![ClientAuth], Err("extended key usage")),
        (|params| params.not_after = date_time_ymd(2001, 1, 1), Err("expired")),
        (expired_for_any, Err("expired")),
        (|params| params.not_before = date_time_ymd(4000, 1, 1), Err("not valid yet")),
        (
            |params| params.subject_alt_names = vec![rcgen::SanType::IpAddress([10, 0, 0, 1].into())],
            Err("not valid for name"),
        ),
        (critical, Err("unknown critical extension")),
    ];
    for (change, expected) in cases {
        // The second one has no `CA:TRUE`, and its issuer is not trusted.
        let leaf = Authority::new().sign_with(&["127.0.0.1"], change);
        for shows in [self_signed(&KeyPair::generate().unwrap(), change), leaf] {
            check_member(&shows.0, &shows, expected).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_needs_the_exact_certificate_in_the_ca_file_and_its_key() {
    let key = KeyPair::generate().unwrap();
    let other_key = KeyPair::generate().unwrap();
    let (trusted, _) = self_signed(&key, |_| {});
    let other_serial = self_signed(&key, |params| params.serial_number = Some(8.into()));
    for (shows, reason) in
        [(self_signed(&other_key, |_| {}), "of its authority is wrong"), (other_serial, "not signed by")]
    {
        check_member(&trusted, &shows, Err(reason)).await;
    }
    check_member(&trusted, &(trusted.clone(), other_key.serialize_pem()), Err("signature of the member"))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_version_1_certificate_can_identify_the_client_but_not_a_member() {
    let authority = Authority::new();
    let old = authority.sign_version_1();
    let load = |key: &str| {
        let tls = Tls::from_pem(authority.pem.clone()).identity_pem(old.0.clone(), key);
        Client::builder().endpoints(["https://127.0.0.1:1"]).tls(tls).connect_lazy()
    };
    load(&old.1).unwrap();
    let error = load(&authority.sign_version_1().1).expect_err("the key belongs to another certificate");
    assert!(error.to_string().contains("cannot be used together"), "{error}");
    for trusted in [&authority.pem, &old.0] {
        check_member(trusted, &old, Err("not X.509 version 3")).await;
    }
}

#[tokio::test]
async fn the_error_for_an_unsupported_key_lists_the_supported_types() {
    let tls = Tls::skip_verify().identity_pem(Authority::new().sign(&["client"]).0, ED448_KEY);
    let client = Client::builder().endpoints(["https://127.0.0.1:1"]).tls(tls).connect_lazy();
    let error = client.expect_err("Ed448 is not supported");
    assert!(error.to_string().contains("unsupported type, use RSA with 2048"), "{error}");
}
