//! Tests the CLI's TLS and login options against both Folkmoot and etcd.

use std::fs;
use std::process::Output;

use crate::support::{
    STORES, Server, eventually, failure, folkmoot, member_as, run, spawn, spawn_with_log, text,
};
use folkmoot_harness::{Authority, Kind, Member, Port};
use tempfile::TempDir;

/// A store whose clients must use TLS and a certificate.
struct Secured {
    url: String,
    _member: Member,
    /// Contains the certificates `ca`, `server`, `client` and `other`. `other` is an unrelated CA that signed none of
    /// the rest.
    folder: TempDir,
}

impl Secured {
    fn start(kind: Kind) -> Self {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let mut member = member_as(kind, folder.path().join("data"));
        let authority = Authority::create(folder.path(), "ca");
        Authority::create(folder.path(), "other");
        authority.issue("server", &["127.0.0.1"]);
        authority.issue("client", &[]);
        // Issue a certificate without a Common Name, for the gRPC proxy.
        authority.issue("", &[]);
        let file = |flag: &str, name: &str| format!("--{flag}={}", folder.path().join(name).display());
        member.settings.tls = true;
        member.settings.flags = vec![
            file("cert-file", "server.pem"),
            file("key-file", "server.key"),
            file("trusted-ca-file", "ca.pem"),
            "--client-cert-auth".into(),
        ];
        member.start().expect("the program is there");
        Self { url: member.settings.client_url(), _member: member, folder }
    }

    /// Runs a `folkmoot` command with these flags after it.
    fn run(&self, line: &str, flags: &[&str]) -> Output {
        let mut command = folkmoot(line.split(' '));
        run(command.args(["--endpoints", &self.url]).args(flags), "")
    }

    fn file(&self, name: &str) -> String {
        self.folder.path().join(name).to_str().expect("is text").to_owned()
    }
}

#[test]
fn commands_use_tls_and_present_a_client_certificate() {
    for kind in STORES {
        let store = Secured::start(kind);
        let ca = store.file("ca.pem");
        let cert = store.file("client.pem");
        let key = store.file("client.key");
        let known = ["--cacert", &ca, "--cert", &cert, "--key", &key];
        eventually("the store", || store.run("endpoint health", &known).status.success());
        assert_eq!(text(&store.run("put a 1", &known)), "OK\n");
        assert!(text(&store.run("member list", &known)).contains("started"));
        assert_eq!(text(&store.run("get a", &known)), "a\n1\n");

        // The same with environment variables, and an endpoint without a scheme.
        let address = store.url.trim_start_matches("https://");
        let mut command = folkmoot(["get", "a", "--endpoints", address]);
        command.env("ETCDCTL_CACERT", &ca).env("ETCDCTL_CERT", &cert).env("FOLKMOOT_KEY", &key);
        assert_eq!(text(&run(&mut command, "")), "a\n1\n");

        let other = store.file("other.pem");
        for line in ["get a --command-timeout 1s", "member list"] {
            let stranger = ["--cacert", &other, "--cert", &cert, "--key", &key];
            failure(&store.run(line, &stranger), 1);
            assert!(failure(&store.run(line, &["--cacert", "/no/such.pem"]), 2).contains("/no/such.pem"));
            assert!(failure(&store.run(line, &["--cert", &cert]), 2).contains("--key"));
            failure(&store.run(line, &["--insecure-frob"]), 2);
            let skipping = ["--insecure-skip-tls-verify", "--cacert", &other, "--cert", &cert, "--key", &key];
            text(&store.run(line.trim_end_matches(" --command-timeout 1s"), &skipping));
            // If the client skips verification, the server still requires a client certificate.
            let refused = failure(&store.run(line, &["--insecure-skip-tls-verify"]), 1);
            assert!(refused.to_lowercase().contains("certificate"), "{refused}");
        }
    }
}

#[test]
fn commands_log_in_with_a_name_and_a_password() {
    for kind in STORES {
        let store = Server::start_as(kind);
        let run_with = |line: &str, flags: &[&str]| run(store.command(line.split(' ')).args(flags), "");
        // A store without users accepts any login.
        assert_eq!(text(&run_with("put a 1", &["--user", "root:secret"])), "OK\n");
        assert!(
            text(&run_with("lease list -w simple", &["--user", "root:secret"])).starts_with("found 0 leases")
        );
        store.text(["user", "add", "root:secret"]);
        store.text(["auth", "enable"]);
        let root = ["--user", "root", "--password", "secret"];
        assert_eq!(text(&run_with("get a", &root)), "a\n1\n");
        text(&run_with("endpoint hashkv", &root));
        for line in ["get a", "endpoint hashkv"] {
            let wrong = failure(&run_with(line, &["--user", "root:wrong"]), 1);
            assert!(wrong.contains("authentication failed"), "{wrong}");
            failure(&run_with(line, &[]), 1);
            assert!(failure(&run_with(line, &["--user", "root"]), 2).contains("password missing"));
        }
        assert_eq!(store.text(["--user", "root:secret", "lock", "l", "true"]), "");
    }
}

#[test]
fn proxies_forward_to_a_reachable_member_without_granting_an_identity() {
    let store = Secured::start(Kind::Folkmoot);
    let [down, gateway, proxy] =
        [(); 3].map(|()| format!("127.0.0.1:{}", Port::reserve().expect("a port").keep()));
    let command = |line: &str| {
        let mut command = folkmoot(line.split(' '));
        command.current_dir(store.folder.path());
        command
    };
    let start =
        |name, address| format!("{name} start --listen-addr {address} --endpoints={down},{}", store.url);
    let named = "--cert client.pem --key client.key";
    let verify = "--cacert ca.pem";
    let _gateway = spawn(&mut command(&start("gateway", &gateway)));
    let start = format!("{} {verify}", start("grpc-proxy", &proxy));
    assert!(
        failure(&run(&mut command(&format!("{start} {named}")), ""), 1).contains("non empty Common Name")
    );
    assert!(failure(&run(&mut command(&format!("{start} --namespace=a/")), ""), 2).contains("--namespace"));
    let own = "--cert .pem --key .key --cert-file server.pem --key-file server.key --trusted-ca-file ca.pem";
    let log = store.folder.path().join("proxy.log");
    let _proxy = spawn_with_log(&mut command(&format!("{start} {own} --max-send-bytes 9")), &log);
    for address in [&gateway, &proxy] {
        let call = |line: &str| run(&mut command(&format!("{line} --endpoints {address} {verify}")), "");
        eventually("the proxy", || call(&format!("put a {address} {named}")).status.success());
        assert_eq!(text(&call(&format!("get a {named}"))), format!("a\n{address}\n"));
        failure(&call("get a"), 1);
    }
    // A reload makes the same check as the start.
    for ending in [".pem", ".key"] {
        fs::copy(store.file(&format!("client{ending}")), store.file(ending))
            .expect("the folder can be written");
    }
    eventually("the refusal", || {
        fs::read_to_string(&log).is_ok_and(|log| log.contains("non empty Common Name"))
    });
}
