//! Tests that real-world etcd command lines ("start lines") start a member. `tools/cli/src/settings/tests.rs`
//! checks the settings that they parse to.

mod table;

use std::net::SocketAddr;
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use folkmoot_harness::{Authority, Port};
use folkmoot_server::Config;

use crate::support::{
    HANG_TIMEOUT, Process, Server, eventually, exchange, folkmoot, run, spawn_with_log, text,
};
use table::{START_LINES, fill};

/// Returns whether a member answers `GET /health` with success.
fn is_healthy(address: SocketAddr) -> bool {
    exchange(address, "GET /health HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").is_ok_and(
        |response| response.starts_with("HTTP/1.1 200") && response.contains("\"health\":\"true\""),
    )
}

fn serves_foreign_pages(address: SocketAddr) -> bool {
    let request = "GET /version HTTP/1.1\r\nHost: a.example\r\nOrigin: null\r\nConnection: close\r\n\r\n";
    exchange(address, request).is_ok_and(|response| response.starts_with("HTTP/1.1 200"))
}

/// Rewrites a start line to run a single local member, with its certificates in the working directory.
fn on_this_machine(text: &str) -> String {
    let replacements = [
        ("10.0.0.5", "127.0.0.5"),
        ("/pki/", ""),
        ("/ssl/", ""),
        (",infra2=http://127.0.0.1:1", ""),
        ("=existing", "=new"),
    ];
    replacements.iter().fold(text.to_owned(), |text, (from, to)| text.replace(from, to))
}

/// Writes the certificates that the start lines name.
fn write_certificates(folder: &Path) {
    let authority = Authority::create(folder, "authority");
    let issued = authority.issue("issued", &["127.0.0.1", "127.0.0.5"]);
    for (file, names) in [
        (authority.certificate(), "ca.crt ca.pem"),
        (issued.certificate, "server.crt peer.crt member.pem"),
        (issued.key, "server.key peer.key member-key.pem"),
    ] {
        for name in names.split(' ') {
            std::fs::copy(&file, folder.join(name)).expect("is written");
        }
    }
}

/// Starts a member as systemd does with `Type=notify`.
fn spawn_and_wait_until_ready(command: &mut Command, log: &Path) -> Process {
    let path = log.with_extension("notify");
    let socket = UnixDatagram::bind(&path).expect("is new");
    socket.set_read_timeout(Some(HANG_TIMEOUT)).expect("is not zero");
    let member = spawn_with_log(command.env("NOTIFY_SOCKET", path), log);
    let mut state = [0; 7];
    let is_ready = socket.recv(&mut state).is_ok() && state == *b"READY=1";
    assert!(is_ready, "{command:?}\n{}", std::fs::read_to_string(log).unwrap_or_default());
    member
}

#[test]
fn no_password_token_or_value_reaches_a_log_a_metric_or_an_error() {
    let folder = tempfile::tempdir().expect("temp dir");
    let port = Port::reserve().expect("is free");
    let log = folder.path().join("log");
    let address = port.address();
    let flags = format!(
        "serve --listen-client-urls http://0.0.0.0:{} --advertise-client-urls http://{address} --bcrypt-cost 4 \
         --listen-peer-urls http://127.0.0.1:0 --log-level debug --metrics extensive --audit-log audit",
        address.port()
    );
    let _member = spawn_and_wait_until_ready(folkmoot(flags.split(' ')).current_dir(folder.path()), &log);
    let mut shown = String::new();
    for line in [
        "user add root:canary1",
        "auth enable",
        "put a canary2 --user root:canary1",
        "put a canary3 --user root:canary4",
        "put a canary5 --lease 7 --user root:canary1",
    ] {
        let output = run(folkmoot(line.split(' ')).args(["--endpoints", &address.to_string()]), "");
        shown += &String::from_utf8_lossy(&output.stderr);
    }
    let post = |path: &str, token: &str, body: &str| {
        let head =
            format!("POST {path} HTTP/1.0\r\nAuthorization: {token}\r\nContent-Length: {}", body.len());
        exchange(address, &format!("{head}\r\n\r\n{body}")).expect("a response")
    };
    let login = post("/v3/auth/authenticate", "", r#"{"name":"root","password":"canary1"}"#);
    let token = login.rsplit('"').nth(1).filter(|_| login.contains("token")).expect("a token");
    shown += &post("/v3/auth/authenticate", "", r#"{"name":"root","password":31415926535897}"#);
    shown += &post("/v3/kv/range", "canary6", r#"{"key":"YQ=="}"#);
    shown += &post("/v3/kv/deleterange", token, r#"{"key":"YQ=="}"#);
    shown += &post("/metrics", token, "");
    let read = |name: &str| std::fs::read_to_string(folder.path().join(name)).expect("is there");
    eventually("the last line of the audit log", || read("audit").contains("DeleteRange"));
    shown += &(read("audit") + &read("log"));
    for expected in ["request stats", "etcd_server_has_leader", "authentication failed", "without encryption"]
    {
        assert!(shown.contains(expected), "{expected}");
    }
    for secret in ["canary", "Y2FuYXJ5", "31415926535897", token] {
        assert_eq!(shown.lines().find(|line| line.contains(secret)), None);
    }
}

#[test]
fn common_etcd_command_lines_start_a_member() {
    for line in START_LINES {
        let reserved = [(); 3].map(|()| Port::reserve().expect("there are free ports"));
        let ports = reserved.each_ref().map(|port| port.address().port());
        let folder = tempfile::tempdir().expect("a temporary directory");
        // Keep the data in a subdirectory, because the test writes its log to the folder itself.
        let data_dir = folder.path().join("data");
        let data_dir = data_dir.to_str().expect("is text");
        let filled = |text: &str| match line.starts {
            true => fill(text, ports, data_dir),
            false => on_this_machine(&fill(text, ports, data_dir)),
        };
        if !line.file.is_empty() {
            std::fs::create_dir(data_dir).expect("is new");
            std::fs::write(Path::new(data_dir).join("etcd.yml"), filled(line.file)).expect("is written");
        }
        write_certificates(folder.path());
        let flags = filled(line.flags);
        let mut command = folkmoot(flags.split_whitespace());
        command.arg0("etcd").current_dir(folder.path());
        let variables = filled(line.variables);
        command.envs(variables.lines().filter_map(|variable| variable.split_once('=')));
        // Override any default ports, which may be in use on this machine.
        if line.file.is_empty() {
            let has = |setting: &str| {
                let variable = setting.to_uppercase().replace('-', "_");
                line.flags.contains(&format!("-{setting}")) || line.variables.contains(&variable)
            };
            let [client, peer, _] = ports.map(|port| format!("http://127.0.0.1:{port}"));
            if !has("listen-client-urls") {
                command.env("ETCD_LISTEN_CLIENT_URLS", &client).env("ETCD_ADVERTISE_CLIENT_URLS", &client);
            }
            if !has("listen-peer-urls") {
                command.env("ETCD_LISTEN_PEER_URLS", &peer);
            }
        }
        let log = folder.path().join("log");
        let _member = spawn_and_wait_until_ready(&mut command, &log);
        let mut expected = Config::default();
        (line.expected)(&mut expected);
        let endpoint = reserved[0].address().to_string();
        let mut list = folkmoot(["member", "list", "-w", "simple", "--endpoints", &endpoint]);
        match expected.client_tls.cert_file {
            Some(_) => drop(list.args(["--cacert=ca.crt", "--cert=peer.crt", "--key=peer.key"])),
            None => {
                assert!(is_healthy(reserved[0].address()), "{}", line.of);
                assert!(!serves_foreign_pages(reserved[0].address()), "{}", line.of);
            }
        }
        let members = text(&run(list.current_dir(folder.path()), ""));
        assert!(members.contains(&format!(", started, {}, ", expected.name)), "{}: {members}", line.of);
    }
}

#[test]
fn members_of_a_new_cluster_bootstrap_through_a_discovery_service() {
    let registry = Server::start();
    let folder = tempfile::tempdir().expect("a temporary directory");
    let start = |name: &str| {
        let ports = [(); 2].map(|()| Port::reserve().expect("there are free ports"));
        let [client, peer] = ports.each_ref().map(|port| format!("http://{}", port.address()));
        let mut command = folkmoot(["serve", "--name", name, "--listen-client-urls", &client]);
        command
            .args(["--advertise-client-urls", &client, "--listen-peer-urls", &peer])
            .args(["--initial-advertise-peer-urls", &peer, "--discovery-token", "first"])
            .args(["--discovery-endpoints", registry.endpoint(), "--data-dir"])
            .arg(folder.path().join(name));
        let log = folder.path().join(format!("{name}.log"));
        (spawn_with_log(&mut command, &log), ports, log)
    };
    registry.text(["put", "/_etcd/registry/first/_config/size", "2"]);
    let members = ["a", "b"].map(start);
    for (_, ports, log) in &members {
        eventually(&format!("health, see {}", log.display()), || is_healthy(ports[0].address()));
    }
    let endpoint = members[0].1[0].address().to_string();
    let list = text(&run(&mut folkmoot(["member", "list", "-w", "simple", "--endpoints", &endpoint]), ""));
    assert_eq!(list.lines().count(), 2, "{list}");
    let (mut late, _, log) = start("c");
    assert_eq!(late.wait().code(), Some(1));
    let log = std::fs::read_to_string(log).expect("is there");
    assert!(log.contains("discovery: cluster is full"), "{log}");
}

#[test]
fn version_output_has_etcds_format_when_invoked_as_etcd() {
    let version = text(&run(folkmoot(["--version"]).arg0("/usr/local/bin/etcd"), ""));
    let first = version.lines().next().expect("has lines");
    let number = first.strip_prefix("etcd Version: ").expect("has etcd's prefix");
    assert_eq!(number.split('.').count(), 3, "{first}");
    assert_eq!(version.lines().count(), 4);
    let tool = text(&run(folkmoot(["version"]).arg0("etcdctl"), ""));
    assert!(tool.starts_with(&format!("etcdctl version: {number}\n")), "{tool}");
}

#[test]
fn log_lines_are_json_even_before_the_settings_are_parsed() {
    let lines: [(&[&str], &str); 3] =
        [(&["stray"], ""), (&[], "soon"), (&["--auto-compaction-mode=x"], "100")];
    for (words, variable) in lines {
        let output = run(folkmoot(words).arg0("etcd").env("ETCD_HEARTBEAT_INTERVAL", variable), "");
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        let log = String::from_utf8(output.stderr).expect("is text");
        assert!(!log.is_empty());
        for line in log.lines() {
            let line: serde_json::Value = serde_json::from_str(line).unwrap_or_else(|_| panic!("{line}"));
            for field in ["level", "ts", "caller", "msg"] {
                assert!(line[field].as_str().is_some_and(|text| !text.is_empty()), "{line}");
            }
        }
    }
}
