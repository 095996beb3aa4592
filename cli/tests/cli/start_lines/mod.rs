//! Usual start lines of etcd start a member. `cli/src/serve/settings/tests.rs` checks their settings.

mod table;

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use folkmoot_harness::Port;
use folkmoot_server::Config;

use crate::support::{PATIENCE, Server, eventually, folkmoot, run, spawn_with_log, text};
use table::{START_LINES, fill};

/// Returns whether a member answers `GET /health` with success.
fn is_healthy(address: SocketAddr) -> bool {
    let ask = || -> std::io::Result<String> {
        let mut connection = TcpStream::connect(address)?;
        connection.set_read_timeout(Some(Duration::from_secs(5)))?;
        connection.write_all(b"GET /health HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
        let mut response = String::new();
        connection.read_to_string(&mut response)?;
        Ok(response)
    };
    ask().is_ok_and(|response| {
        response.starts_with("HTTP/1.1 200") && response.contains("\"health\":\"true\"")
    })
}

#[test]
fn usual_start_lines_start_a_member() {
    for line in START_LINES.iter().filter(|line| line.starts) {
        let reserved = [(); 3].map(|()| Port::reserve().expect("there are free ports"));
        let ports = reserved.each_ref().map(|port| port.address().port());
        let folder = tempfile::tempdir().expect("there is room for a folder");
        // The folder itself also contains the log of the test.
        let data_dir = folder.path().join("data");
        let data_dir = data_dir.to_str().expect("is text");
        let filled = |text: &str| fill(text, ports, data_dir);
        if !line.file.is_empty() {
            std::fs::create_dir(data_dir).expect("is new");
            std::fs::write(Path::new(data_dir).join("etcd.yml"), filled(line.file)).expect("is written");
        }
        let flags = filled(line.flags);
        let mut command = folkmoot(flags.split_whitespace());
        command.arg0("etcd").current_dir(folder.path());
        let variables = filled(line.variables);
        command.envs(variables.lines().filter_map(|variable| variable.split_once('=')));
        // The usual ports may be in use on this machine.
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
        let mut member = spawn_with_log(&mut command, &log);
        let until = Instant::now() + PATIENCE;
        while !is_healthy(reserved[0].address()) {
            if member.has_exited() || Instant::now() > until {
                panic!("{} does not start:\n{}", line.of, std::fs::read_to_string(&log).unwrap_or_default());
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        let mut expected = Config::default();
        (line.expected)(&mut expected);
        let endpoint = reserved[0].address().to_string();
        let members = text(&run(&mut folkmoot(["member", "list", "--endpoints", &endpoint]), ""));
        assert!(members.contains(&format!(", started, {}, ", expected.name)), "{}: {members}", line.of);
    }
}

#[test]
fn members_of_a_new_cluster_find_each_other_in_a_store() {
    let registry = Server::start();
    let folder = tempfile::tempdir().expect("there is room for a folder");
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
    let list = text(&run(&mut folkmoot(["member", "list", "--endpoints", &endpoint]), ""));
    assert_eq!(list.lines().count(), 2, "{list}");
    let (mut late, _, log) = start("c");
    assert_eq!(late.wait().code(), Some(1));
    let log = std::fs::read_to_string(log).expect("is there");
    assert!(log.contains("discovery: cluster is full"), "{log}");
}

#[test]
fn the_version_is_etcds_for_programs_that_look_for_etcd() {
    let version = text(&run(folkmoot(["--version"]).arg0("/usr/local/bin/etcd"), ""));
    let first = version.lines().next().expect("has lines");
    let number = first.strip_prefix("etcd Version: ").expect("begins as etcd's");
    assert_eq!(number.split('.').count(), 3, "{first}");
    assert_eq!(version.lines().count(), 4);
    let tool = text(&run(folkmoot(["version"]).arg0("etcdctl"), ""));
    assert!(tool.starts_with(&format!("etcdctl version: {number}\n")), "{tool}");
}

#[test]
fn a_log_has_only_json_lines_also_before_the_settings_are_known() {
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
