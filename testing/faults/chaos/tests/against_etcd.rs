//! Runs `folkmoot-chaos` against real etcd clusters, to check that it reports no false positives, notices falsified
//! histories, finds known bugs of etcd 3.4, and leaves no process or file behind.
//!
//! Needs an etcd program (`ETCD`, default `etcd`), so these tests run only in `make test-nightly`, or by
//! `cargo test -p folkmoot-chaos -- --ignored`.

use std::path::Path;
use std::process::{Command, Output, Stdio};

fn etcd() -> String {
    std::env::var("ETCD").unwrap_or_else(|_| "etcd".into())
}

fn command(words: &[&str], data_root: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_folkmoot-chaos"));
    command.args(words).args(["--program", "etcd", "--binary", &etcd()]).arg("--data-root").arg(data_root);
    command
}

fn chaos(words: &[&str]) -> (Output, String) {
    let root = tempfile::tempdir().expect("a temporary directory");
    let output = command(words, root.path()).output().expect("the program runs");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        let left: Vec<_> = std::fs::read_dir(root.path()).expect("a directory").collect();
        assert!(left.is_empty(), "files were left: {left:?}");
    }
    (output, text)
}

#[test]
#[ignore = "needs a real etcd"]
fn etcd_passes_and_every_mutated_history_is_detected() {
    let (output, text) = chaos(&["run", "--rounds", "4", "--seconds", "5", "--mutate"]);
    assert!(output.status.success(), "{text}");
    assert!(text.contains("4 rounds, no problems") && text.contains("mutations were detected"), "{text}");
}

#[test]
#[ignore = "needs a real etcd"]
fn faults_can_be_injected_through_loopback_proxies() {
    let words = ["run", "--rounds", "3", "--seconds", "4", "--links", "loopback"];
    let (output, text) = chaos(&words);
    assert!(output.status.success(), "{text}");
}

#[test]
#[ignore = "needs a real etcd"]
fn a_five_member_cluster_passes() {
    let (output, text) = chaos(&["run", "--rounds", "2", "--seconds", "5", "--members", "5"]);
    assert!(output.status.success(), "{text}");
    assert!(text.contains("5 members"), "{text}");
}

#[test]
#[ignore = "needs a real etcd of version 3.4, and minutes"]
fn known_bugs_of_etcd_are_found() {
    let (output, text) = chaos(&["run", "--rounds", "60", "--seconds", "8", "--etcd-bugs", "on"]);
    assert_eq!(output.status.code(), Some(1), "{text}");
    let rules = ["WatchProgress:", "WatchGap:", "WatchPrevKv:", "LeaseEarly:", "LockExclusion:"];
    assert!(rules.iter().any(|rule| text.contains(rule)), "{text}");
}

#[test]
#[ignore = "needs a real etcd"]
fn leaderless_time_is_measured() {
    for event in ["failover", "move", "restart", "pause"] {
        let (output, text) = chaos(&[event, "--runs", "2", "--against", &etcd()]);
        assert!(output.status.success(), "{text}");
        assert_eq!(text.lines().filter(|line| line.starts_with("ratio")).count(), 2, "{text}");
    }
}

/// Returns the command lines of the members with data below `root`.
fn processes(root: &Path) -> Vec<String> {
    let root = root.to_string_lossy().into_owned();
    let mut found = Vec::new();
    for entry in std::fs::read_dir("/proc").expect("proc").flatten() {
        let line = std::fs::read(entry.path().join("cmdline")).unwrap_or_default();
        let line = String::from_utf8_lossy(&line).replace('\0', " ");
        if line.contains("--initial-cluster ") && line.contains(&root) {
            found.push(line);
        }
    }
    found
}

#[test]
#[ignore = "needs a real etcd"]
fn no_member_outlives_the_program_however_it_ends() {
    for signal in ["TERM", "INT", "KILL"] {
        let root = tempfile::tempdir().expect("a temporary directory");
        let mut child = command(&["run", "--rounds", "1", "--seconds", "30"], root.path())
            .stdout(Stdio::null())
            .spawn()
            .expect("the program runs");
        while processes(root.path()).len() < 3 {
            assert!(child.try_wait().expect("a child").is_none(), "the program exited early");
            std::thread::yield_now();
        }
        let pid = child.id().to_string();
        let killed = Command::new("kill").args(["-s", signal, &pid]).status().expect("kill runs");
        assert!(killed.success());
        let status = child.wait().expect("a child");
        assert!(!status.success(), "{signal}");
        // After SIGKILL the kernel ends the members, which may take a moment.
        while !processes(root.path()).is_empty() {
            std::thread::yield_now();
        }
        if signal != "KILL" {
            assert_eq!(status.code(), Some(2), "{signal}");
            assert_eq!(std::fs::read_dir(root.path()).expect("a directory").count(), 0, "{signal}");
        }
    }
}
