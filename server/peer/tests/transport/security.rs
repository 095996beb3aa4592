//! TLS between members: which certificates are accepted, and migrating from http to https.

use std::net::TcpStream;
use std::time::Duration;

use crate::common::{Member, Setup, TIMEOUT, connect_all};
use folkmoot_core::types::MemberId;
use folkmoot_harness::{Authority, Issued};
use folkmoot_peer::{Event, PeerMember, PeerTls, Refusal, fetch_cluster, probe};
use folkmoot_tls::{TlsOptions, TlsProtocol};

const HOST: &str = "127.0.0.1";

pub fn options(authority: &Authority, issued: &Issued) -> TlsOptions {
    TlsOptions {
        cert_file: Some(issued.certificate.clone()),
        key_file: Some(issued.key.clone()),
        trusted_ca_file: Some(authority.certificate()),
        client_cert_auth: true,
        ..TlsOptions::default()
    }
}

/// Returns two members with certificates of their own.
pub fn pair(authority: &Authority) -> (Member, Member) {
    let start = |id, name| Setup::new(id).tls(&options(authority, &authority.issue(name, &[HOST]))).start();
    (start(1, "m1"), start(2, "m2"))
}

async fn refusal(dialler: &mut Member) -> Refusal {
    let refused =
        |event: &Event| if let Event::Refused { refusal, .. } = event { Some(refusal.clone()) } else { None };
    dialler.wait(refused).await
}

/// Waits until `member` has failed to connect to `peer`, and returns the reason.
async fn problem(member: &Member, peer: MemberId) -> String {
    loop {
        if let Some(problem) = member.handle.problem(peer) {
            return problem;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn members_with_certificates_exchange_messages() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::create(folder.path(), "ca");
    let (mut a, mut b) = pair(&authority);
    assert!(a.url().starts_with("https://"));
    connect_all(&mut [&mut a, &mut b]).await;
    let large = vec![7; 3 << 20];
    a.handle.send(b.id, "small".into());
    a.handle.send(b.id, large.clone().into());
    assert_eq!(b.message().await.1, b"small");
    assert_eq!(b.message().await.1, large);

    let tls = &options(&authority, &authority.issue("m3", &[]));
    let anonymous = PeerTls::default();
    let tls = PeerTls::new(tls, &TlsProtocol::default()).unwrap();
    assert_eq!(probe(&tls, &a.url(), TIMEOUT).await.unwrap().member, a.id);
    assert_eq!(fetch_cluster(&tls, &[a.url()], TIMEOUT).await.unwrap().members[0].peer_urls, [a.url()]);
    let error = probe(&anonymous, &a.url(), TIMEOUT).await.unwrap_err().to_string();
    assert!(error.contains("trusted-ca-file") && error.contains(&a.url()), "{error}");
}

#[tokio::test]
async fn the_certificate_of_another_member_is_refused_by_name() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::create(folder.path(), "ca");
    let acceptor = Setup::new(1).tls(&options(&authority, &authority.issue("m1", &[HOST]))).start();
    // Member 2 connects with a certificate for m3, whose private key it has stolen.
    let mut stolen = options(&authority, &authority.issue("m2", &[HOST]));
    let other = authority.issue("m3", &["m3.test"]);
    (stolen.client_cert_file, stolen.client_key_file) = (Some(other.certificate), Some(other.key));
    let mut dialler = Setup::new(2).tls(&stolen).start();
    acceptor.knows(&[dialler.as_peer()]);
    dialler.knows(&[acceptor.as_peer()]);
    let Refusal::Certificate(text) = refusal(&mut dialler).await else { panic!("unexpected refusal") };
    for named in ["CN=m3", "m3.test", &dialler.url()] {
        assert!(text.contains(named), "{named}: {text}");
    }
}

#[tokio::test]
async fn certificate_names_are_checked_by_the_acceptors_rules() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::create(folder.path(), "ca");
    let own = authority.issue("m1", &[HOST]);
    let shared = authority.issue("all", &["member.test"]);
    let mut of_dialler = options(&authority, &own);
    (of_dialler.client_cert_file, of_dialler.client_key_file) = (Some(shared.certificate), Some(shared.key));
    let names = |name: &str| vec![name.to_owned()];
    let skips = TlsOptions { skip_client_san_verification: true, ..options(&authority, &own) };
    for (rules, is_accepted) in [
        (skips.clone(), true),
        (TlsOptions { allowed_cn: names("all"), ..skips.clone() }, true),
        (TlsOptions { allowed_cn: names("m1"), ..skips.clone() }, false),
        (TlsOptions { allowed_hostname: names("member.test"), ..skips.clone() }, true),
        (TlsOptions { allowed_hostname: names("all"), ..skips }, false),
    ] {
        let acceptor = Setup::new(1).tls(&rules).start();
        let mut dialler = Setup::new(2).tls(&of_dialler).start();
        acceptor.knows(&[dialler.as_peer()]);
        dialler.knows(&[acceptor.as_peer()]);
        match is_accepted {
            true => dialler.connected(acceptor.id).await,
            false => assert!(matches!(refusal(&mut dialler).await, Refusal::Certificate(_)), "{rules:?}"),
        }
        // The rules also apply to servers that are not members yet.
        let tls = PeerTls::new(&of_dialler, &TlsProtocol::default()).unwrap();
        assert_eq!(fetch_cluster(&tls, &[acceptor.url()], TIMEOUT).await.is_ok(), is_accepted, "{rules:?}");
    }
}

#[tokio::test]
async fn a_member_with_an_untrusted_ca_connects_in_neither_direction() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::create(folder.path(), "ca");
    let foreign = Authority::create(folder.path(), "foreign");
    let a = Setup::new(1).tls(&options(&authority, &authority.issue("m1", &[HOST]))).start();
    // Member 2 trusts the other member's CA, but its own certificate is from a different CA.
    let b = Setup::new(2).tls(&options(&authority, &foreign.issue("m2", &[HOST]))).start();
    a.knows(&[b.as_peer()]);
    b.knows(&[a.as_peer()]);
    let text = problem(&a, b.id).await;
    assert!(text.contains("not signed by a trusted authority"), "{text}");
    let text = problem(&b, a.id).await;
    assert!(text.contains("does not trust the authority"), "{text}");
    // A client that does not use TLS receives nothing.
    drop(TcpStream::connect(a.address).unwrap());
    assert!(a.handle.connected(b.id).is_none() && b.handle.connected(a.id).is_none());
}

#[tokio::test]
async fn members_change_from_http_to_https_one_by_one() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::create(folder.path(), "ca");
    let both = |id, name| {
        let setup = Setup::new(id).tls(&options(&authority, &authority.issue(name, &[HOST])));
        setup.change(|setup| setup.acceptor = setup.acceptor.clone().or_plain()).start()
    };
    let mut a = both(1, "m1");
    let mut b = both(2, "m2");
    let plain =
        |member: &Member| PeerMember { urls: vec![format!("http://{}", member.address)], ..member.as_peer() };
    a.knows(&[plain(&b)]);
    b.knows(&[plain(&a)]);
    a.connected(b.id).await;
    b.connected(a.id).await;
    // Switch one member's URL to https first. The change affects only new connections.
    a.knows(&[b.as_peer()]);
    a.handle.send(b.id, "before".into());
    assert_eq!(b.message().await.1, b"before");
    let mut restarted = Setup::new(1)
        .tls(&options(&authority, &authority.issue("m1", &[HOST])))
        .change(|setup| setup.me.generation = 2)
        .start();
    a.handle.shutdown().await;
    b.knows(&[restarted.as_peer()]);
    restarted.knows(&[b.as_peer()]);
    restarted.connected(b.id).await;
    b.connected(restarted.id).await;
    restarted.handle.send(b.id, "after".into());
    assert_eq!(b.message().await.1, b"after");
}
