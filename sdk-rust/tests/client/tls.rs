//! TLS connections to real servers: verification of the server, and client certificates.

#![cfg(feature = "tls")]

use std::time::Duration;

use crate::authority::Authority;
use crate::support::{self, eventually, kinds, soon};
use folkmoot_client::{Client, ErrorKind, Result, Tls};
use folkmoot_harness::Kind;

/// A server that accepts only TLS.
struct Server(support::Server);

impl Server {
    /// Starts a server with a certificate for these names. It requires client certificates if `clients` is set.
    fn start(kind: Kind, authority: &Authority, names: &[&str], clients: bool) -> Self {
        let mut server = support::Server::prepare(kind, "default");
        let (certificate, key) = authority.sign(names);
        let file = |flag: &str, text: &str| {
            let path = server.folder.path().join(flag);
            std::fs::write(&path, text).unwrap();
            format!("--{flag}={}", path.display())
        };
        let mut flags = vec![file("cert-file", &certificate), file("key-file", &key)];
        if clients {
            flags.extend(["--client-cert-auth".into(), file("trusted-ca-file", &authority.pem)]);
        }
        server.process.settings.flags.extend(flags);
        server.process.settings.tls = true;
        server.restart();
        Self(server)
    }

    fn client(&self, tls: Tls) -> Result<Client> {
        Client::builder()
            .endpoints([self.0.endpoint()])
            .request_timeout(Duration::from_secs(3))
            .tls(tls)
            .connect_lazy()
    }

    async fn answers(&self, tls: Tls) {
        let client = self.client(tls).unwrap();
        eventually("an answer", async || client.get("k").await.ok()).await;
    }

    async fn refuses(&self, tls: Tls) {
        let error = self.client(tls).unwrap().put("k", "").await.expect_err("untrusted server");
        let kinds = [ErrorKind::Unavailable, ErrorKind::AuthFailed, ErrorKind::DeadlineExceeded];
        assert!(kinds.contains(&error.kind()), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_certificate_must_match_the_ca_and_the_name() {
    for kind in kinds() {
        let authority = Authority::new();
        let other = Authority::new();
        let server = Server::start(kind, &authority, &["127.0.0.1"], false);
        server.answers(Tls::from_pem(authority.pem.clone())).await;
        server.refuses(Tls::from_pem(other.pem.clone())).await;
        server.refuses(Tls::from_pem(authority.pem.clone()).server_name("elsewhere.test")).await;
        let named = Server::start(kind, &authority, &["store.test"], false);
        named.answers(Tls::from_pem(authority.pem.clone()).server_name("store.test")).await;
        named.refuses(Tls::from_pem(authority.pem.clone())).await;
        named.answers(Tls::skip_verify()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn client_cert_auth_accepts_only_certificates_of_the_trusted_ca() {
    for kind in kinds() {
        let authority = Authority::new();
        let other = Authority::new();
        let server = Server::start(kind, &authority, &["127.0.0.1"], true);
        let trust = || Tls::from_pem(authority.pem.clone());
        let (certificate, key) = authority.sign(&["client"]);
        let known = trust().identity_pem(certificate, key);
        server.answers(known.clone()).await;
        let (certificate, key) = other.sign(&["client"]);
        for unknown in [trust(), trust().identity_pem(certificate, key)] {
            // The member rejects the certificate after the client has completed its handshake and sent the write.
            let refused = server.client(unknown).unwrap();
            let error = soon("a refusal", refused.put("k", "")).await.expect_err("bad certificate");
            assert_eq!(error.kind(), ErrorKind::AuthFailed, "{kind:?}: {error:?}");
            assert!(!error.maybe_applied());
            assert_eq!(server.client(known.clone()).unwrap().get("k").await.unwrap().count, 0);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_certificate_may_be_of_version_1() {
    for kind in kinds() {
        let authority = Authority::new();
        let server = Server::start(kind, &authority, &["127.0.0.1"], true);
        let shows = |(certificate, key)| Tls::from_pem(authority.pem.clone()).identity_pem(certificate, key);
        server.answers(shows(authority.sign_version_1())).await;
        server.refuses(shows(Authority::new().sign_version_1())).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn c_7_a_client_logs_in_although_its_certificate_names_a_user() {
    for kind in kinds() {
        let authority = Authority::new();
        let server = Server::start(kind, &authority, &["127.0.0.1"], true);
        let (certificate, key) = authority.sign(&["client"]);
        let tls = Tls::from_pem(authority.pem.clone()).identity_pem(certificate, key);
        server.answers(tls.clone()).await;
        let by_certificate = server.client(tls.clone()).unwrap();
        support::create_root(&by_certificate).await;
        let builder = Client::builder().endpoints([server.0.endpoint()]).tls(tls).auth("root", "secret");
        let [writer, admin] = [builder.clone().connect().await.unwrap(), builder.connect().await.unwrap()];
        by_certificate.auth().enable().await.unwrap();
        // The certificate names a user that does not exist.
        assert_eq!(by_certificate.get("k").await.unwrap_err().kind(), ErrorKind::PermissionDenied);
        writer.put("k", "").await.unwrap();
        assert_eq!(admin.auth().users().await.unwrap(), ["root"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_reloads_its_tls_files_to_reach_a_server_with_a_new_ca() {
    for kind in kinds() {
        let old = Authority::new();
        let new = Authority::new();
        let folder = tempfile::tempdir().unwrap();
        let place = |name: &str| folder.path().join(name);
        let replace = |authority: &Authority| {
            let (certificate, key) = authority.sign(&["client"]);
            for (name, text) in [("ca.pem", &authority.pem), ("me.pem", &certificate), ("me.key", &key)] {
                std::fs::write(place("new"), text).unwrap();
                std::fs::rename(place("new"), place(name)).unwrap();
            }
        };
        replace(&old);
        let first = Server::start(kind, &old, &["127.0.0.1"], true);
        let tls = Tls::from_files(place("ca.pem")).identity(place("me.pem"), place("me.key"));
        first.answers(tls.clone()).await;
        let second = Server::start(kind, &new, &["127.0.0.1"], true);
        let endpoints = [&first, &second].map(|server| server.0.endpoint());
        let client = Client::builder().endpoints(endpoints).tls(tls).connect_lazy().unwrap();
        drop(first);
        replace(&new);
        // The first server is gone, and the second one accepts only the new files.
        eventually("an answer", async || client.get("k").await.ok()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn c_13_a_plain_connection_to_a_tls_port_names_the_cause() {
    for kind in kinds() {
        let authority = Authority::new();
        let server = Server::start(kind, &authority, &["127.0.0.1"], false);
        server.answers(Tls::from_pem(authority.pem.clone())).await;
        let plain = Client::builder().endpoints([server.0.endpoint().replace("https", "http")]);
        let lazy = plain.clone().connect_lazy().unwrap();
        let (connect, login, get) =
            tokio::join!(plain.clone().connect(), plain.auth("a", "b").connect(), lazy.get("k"));
        for error in [connect.unwrap_err(), login.unwrap_err(), get.unwrap_err()] {
            assert!(error.message().contains("if it requires TLS"), "{kind:?} {error}");
        }
    }
}
