//! Ordinary mistakes that must neither open a store nor hide or delete its data.

use std::fs;
use std::io::Read as _;
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;

use folkmoot_harness::Port;

use crate::support::{
    Process, Server, eventually, failure, folkmoot, folkmoot_at, run, spawn_with_log, text,
};

/// Returns `folkmoot serve` in this folder, on these client and peer ports.
fn serve(folder: &Path, ports: &[Port; 2], flags: &[&str]) -> Command {
    let [client, peer] = ports.each_ref().map(|port| format!("http://{}", port.address()));
    let mut command =
        folkmoot(["serve", "--listen-client-urls", &client, "--advertise-client-urls", &client]);
    command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
    command.args(flags).current_dir(folder);
    command
}

#[test]
fn a_slip_in_the_name_or_directory_does_not_hide_the_data_and_both_remedies_work() {
    let folder = tempfile::tempdir().unwrap();
    let ports = [(); 2].map(|()| Port::reserve().unwrap());
    let client = |words: &[&str]| text(&run(&mut folkmoot_at(&ports[0].address().to_string(), words), ""));
    let start = |flags: &[&str]| -> Process {
        let member = spawn_with_log(&mut serve(folder.path(), &ports, flags), &folder.path().join("log"));
        eventually("the member", || TcpStream::connect(ports[0].address()).is_ok());
        member
    };
    let first = start(&[]);
    client(&["put", "k", "v"]);
    eventually("a file for git", || {
        fs::read(folder.path().join("default.folkmoot/.gitignore")).is_ok_and(|rules| rules == b"*\n")
    });
    drop(first);

    let cluster = format!("m1=http://{},m2=http://127.0.0.1:1", ports[1].address());
    for flags in [&["--name=m1"][..], &["--name=m1", "--initial-cluster", &cluster]] {
        let refusal = failure(&run(&mut serve(folder.path(), &ports, flags), ""), 1);
        assert!(refusal.contains("to keep that data, pass --data-dir default.folkmoot;"), "{refusal}");
        assert!(!folder.path().join("m1.folkmoot").exists());
    }

    fs::rename(folder.path().join("default.folkmoot"), folder.path().join("data")).unwrap();
    for (cwd, flags, found) in [("", &[][..], "data"), ("", &["--data-dir=."], "./data"), ("data", &[], ".")]
    {
        let refusal = failure(&run(&mut serve(&folder.path().join(cwd), &ports, flags), ""), 1);
        assert!(refusal.contains(&format!("to keep that data, pass --data-dir {found};")), "{refusal}");
    }
    fs::rename(folder.path().join("data"), folder.path().join("default.folkmoot")).unwrap();

    for (flags, value) in [
        (&["--name=m1", "--data-dir=default.folkmoot"][..], "v\n"),
        (&["--name=m1", "--data-dir=m1.folkmoot"], ""),
        // Once both directories have data, each name selects its own.
        (&["--name=m1"], ""),
        (&[], "v\n"),
    ] {
        let _member = start(flags);
        assert_eq!(client(&["get", "k", "--print-value-only"]), value, "{flags:?}");
    }
}

#[test]
fn an_empty_key_deletes_or_grants_everything_only_with_consent() {
    let store = Server::start();
    store.text(["put", "k", "v"]);
    store.text(["role", "add", "r"]);

    for range in ["--prefix", "--from-key"] {
        for command in [&["del"][..], &["delete"], &["rm"], &["role", "grant-permission", "r", "read"]] {
            let refusal = failure(&run(store.command(command).args(["", range]), ""), 2);
            assert!(refusal.contains("--all-keys"), "{command:?}: {refusal}");
        }
        assert!(!store.run_with(["txn"], &format!("\ndel \"\" {range}\n\n\n")).status.success());
    }
    failure(&store.run(["role", "grant-permission", "r", "read", "", "z"]), 2);
    for prefix in ["--prefix=", "--dest-prefix="] {
        failure(&store.run(["make-mirror", store.endpoint(), "--delete", prefix]), 2);
    }
    assert!(store.json(["role", "get", "r"])["perm"].is_null());

    store.text(["role", "grant-permission", "r", "read", "", "--prefix", "--all-keys"]);
    assert_eq!(store.text(["delete", "", "--prefix", "--all-keys"]), "1\n");
}

#[test]
fn no_way_to_give_a_password_accepts_an_empty_one() {
    let store = Server::start();
    store.text(["user", "add", "kim:secret"]);

    for words in [
        &["add", "app:"][..],
        &["add", "app", "--new-user-password", ""],
        &["add", "app", "--interactive=false"],
        &["passwd", "kim", "--interactive=false"],
    ] {
        let refusal = failure(&run(store.command(["user"]).args(words), "\n"), 2);
        assert!(refusal.contains("the password is empty"), "{words:?}: {refusal}");
    }
    assert_eq!(store.text(["user", "list", "-w", "simple"]), "kim\n");
}

#[test]
fn a_port_that_does_not_greet_in_http_2_gets_no_password() {
    // Like a TLS port, it waits for the client's first message.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();

    let mut get =
        folkmoot(["get", "k", "--user=root:hunter2", "--command-timeout=2s", "--endpoints", &endpoint]);
    failure(&run(&mut get, ""), 1);

    listener.set_nonblocking(true).unwrap();
    let mut received = Vec::new();
    while let Ok((mut connection, _)) = listener.accept() {
        connection.set_nonblocking(false).unwrap();
        connection.read_to_end(&mut received).unwrap();
    }
    let received = String::from_utf8_lossy(&received);
    assert!(received.starts_with("PRI * HTTP/2.0") && !received.contains("hunter2"), "{received:?}");
}

#[cfg(target_os = "linux")]
#[test]
fn a_running_command_shows_no_password_in_its_arguments() {
    let store = Server::start();
    store.text(["user", "add", "root:hunter2"]);
    store.text(["auth", "enable"]);

    let shown = store.text(["--user", "root:hunter2", "lock", "l", "sh", "-c", PRINT_ANCESTORS]);

    assert!(shown.contains("--user\0root:*******\0lock") && !shown.contains("hunter2"), "{shown:?}");
}

/// Prints the command lines of the watchdog, which is the parent, and of its own parent.
#[cfg(target_os = "linux")]
const PRINT_ANCESTORS: &str = "cat /proc/$PPID/cmdline /proc/$(cut -d ' ' -f 4 /proc/$PPID/stat)/cmdline";
