//! A command that waits or follows reports an outage, and outlasts it.

use std::fs;
use std::io::Write as _;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::Path;

use crate::support::{Server, eventually, failure, run, spawn, spawn_with_log};

fn await_log(log: &Path, text: &str) {
    eventually(text, || fs::read_to_string(log).expect("the log exists").contains(text));
}

/// Waits until the lock `l` has one waiter, and returns its key.
fn waiter_behind(server: &Server, holder: &str) -> String {
    let mut waiter = None;
    eventually("a waiter", || {
        let keys = server.text(["get", "l/", "--prefix", "--keys-only"]);
        waiter = keys.lines().find(|key| *key != holder).map(str::to_owned);
        waiter.is_some()
    });
    waiter.expect("was found")
}

#[test]
fn a_waiter_that_loses_its_session_queues_again_except_as_etcdctl() {
    let server = Server::start();
    for (name, code) in [("folkmoot", 0), ("etcdctl", 1)] {
        let mut holder = server.spawn(["lock", "l"]);
        let held = holder.lines().next();
        let mut waiter = spawn(server.command(["lock", "l", "true"]).arg0(name));

        let key = waiter_behind(&server, &held);
        server.text(["lease", "revoke", key.strip_prefix("l/").expect("names the lease")]);
        server.text(["del", &held]);

        assert_eq!(waiter.wait().code(), Some(code), "{name}");
        assert_eq!(waiter.errors().contains("\twarn\t"), name == "folkmoot");
    }
}

#[test]
fn m_12_a_failed_release_keeps_the_exit_code_except_as_etcdctl() {
    let mut server = Server::start();
    let job = ["--", "sh", "-c", "echo started; until [ -e finish ]; do sleep 0.05; done"];
    let cases = [("folkmoot", "lock a"), ("folkmoot", "elect b v"), ("etcdctl", "lock c")];
    let holders = cases.map(|(name, line)| {
        let line = line.replacen(' ', " --ttl=600 --command-timeout=2s ", 1);
        let mut command = server.command(line.split(' '));
        let mut holder = spawn(command.arg0(name).args(job).current_dir(server.folder.path()));
        assert_eq!(holder.lines().next(), "started");
        (name, holder)
    });

    server.member.kill();
    fs::write(server.folder.path().join("finish"), "").expect("is writable");

    for (name, mut holder) in holders {
        assert_eq!(holder.wait().success(), name == "folkmoot");
        assert_eq!(holder.errors().contains("wait for the TTL"), name == "folkmoot");
    }
}

#[test]
fn a_full_standard_error_does_not_stop_a_command() {
    let server = Server::start();
    let mut holder = server.spawn(["lock", "l"]);
    let held = holder.lines().next();

    let (_unread, mut full) = UnixStream::pair().expect("has sockets");
    full.set_nonblocking(true).expect("is open");
    while full.write(b"x").is_ok() {}
    full.set_nonblocking(false).expect("is open");
    let mut command = server.command(["lock", "l", "true"]);
    let mut waiter = command.stderr(OwnedFd::from(full)).spawn().expect("starts");

    // The waiter logs the loss of its session.
    let key = waiter_behind(&server, &held);
    server.text(["lease", "revoke", key.strip_prefix("l/").expect("names the lease")]);
    server.text(["del", &held]);
    eventually("the exit", || waiter.try_wait().expect("is a child").is_some());
    assert!(waiter.wait().expect("has exited").success());
}

#[test]
fn commands_report_an_outage_and_a_waiter_outlasts_its_ttl() {
    let mut server = Server::start();
    let mut holder = server.spawn(["lock", "--ttl", "600", "l"]);
    let held = holder.lines().next();
    let waiter_log = server.folder.path().join("waiter");
    let _waiter = spawn_with_log(&mut server.command(["lock", "--ttl", "2", "l"]), &waiter_log);
    let first_key = waiter_behind(&server, &held);

    let instance_log = server.folder.path().join("instance");
    let register = ["service", "register", "s", "h:1", "--ttl", "5"];
    let _instance = spawn_with_log(&mut server.command(register), &instance_log);
    eventually("the instance", || server.text(["service", "list", "s"]).contains("h:1"));

    server.member.kill();
    await_log(&instance_log, "store unavailable");
    await_log(&waiter_log, "wait for the lock was interrupted");

    server.restart();
    server.text(["del", &first_key]);
    assert_ne!(waiter_behind(&server, &held), first_key);
}

#[test]
fn r_11_a_wrapped_service_starts_during_an_outage_but_not_after_a_refusal() {
    let mut server = Server::start();
    let register = |address: &'static str| ["registry", "register", "s", address, "--id=a"];
    let service = ["--", "sh", "-c", "echo started; exec sleep 600"];
    server.member.kill();

    let mut wrapper = spawn(server.command(register("h:1")).arg("--command-timeout=1s").args(service));
    assert_eq!(wrapper.lines().next(), "started");
    server.restart();
    eventually("the instance", || server.text(["registry", "list", "s"]).contains("h:1"));

    let assert_refused = |flags: &[&str], reason: &str| {
        let output = run(server.command(register("h:2")).args(flags).args(["--", "echo", "started"]), "");
        assert!(failure(&output, 1).contains(reason), "{output:?}");
        assert!(output.stdout.is_empty());
    };
    assert_refused(&[], "another instance");
    server.text(["user", "add", "root:secret"]);
    server.text(["auth", "enable"]);
    assert_refused(&["--user=root:wrong"], "authentication failed");
}
