//! Tests the differential and crash test tool against real etcd. Two etcd servers must compare equal.
//! Corrupted answers must be detected, and the failing script shrunk. The crash test must pass, and must fail when a
//! revision is deliberately hidden from it.
//!
//! Needs an etcd program (`ETCD`, by default the one in `PATH`).

use std::process::{Command, Output};

fn etcd() -> String {
    std::env::var("ETCD").unwrap_or_else(|_| "etcd".into())
}

fn run_tool(args: &[&str]) -> (Output, String) {
    let output =
        Command::new(env!("CARGO_BIN_EXE_folkmoot-differential")).args(args).output().expect("the tool runs");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    (output, text)
}

fn diff(args: &[&str]) -> (Output, String) {
    let target = format!("etcd:{}", etcd());
    run_tool(&[&["diff", "--left", &target, "--right", &target], args].concat())
}

#[test]
fn two_etcds_do_not_differ() {
    let (output, text) = diff(&["--seeds", "100"]);
    assert!(output.status.success(), "{text}");
    assert!(text.contains(": 0 differences, 0 flaky"), "{text}");
}

/// Returns the newest etcd that is installed. Older versions differ in their errors and their JSON gateway.
fn newest_etcd() -> String {
    let setup = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../scripts/setup");
    let output = Command::new(setup).arg("which-etcd").output().expect("the script runs");
    format!("etcd:{}", String::from_utf8_lossy(&output.stdout).trim())
}

fn assert_two_etcds_do_not_differ(profile: &str) {
    let etcd = newest_etcd();
    let (output, text) =
        run_tool(&["diff", "--profile", profile, "--left", &etcd, "--right", &etcd, "--seeds", "60"]);
    assert!(output.status.success(), "{text}");
}

#[test]
fn two_etcds_do_not_differ_with_users() {
    assert_two_etcds_do_not_differ("auth");
}

#[test]
fn two_etcds_do_not_differ_through_the_gateway() {
    assert_two_etcds_do_not_differ("gateway");
}

#[test]
fn a_lost_role_is_detected() {
    let etcd = newest_etcd();
    let (output, text) = run_tool(&[
        "diff",
        "--profile",
        "auth",
        "--left",
        &etcd,
        "--right",
        &etcd,
        "--findings-max",
        "1",
        "--mutate",
        "drop-role",
    ]);
    assert!(!output.status.success(), "{text}");
    assert!(text.contains("UserGet"), "{text}");
}

#[test]
fn every_mutation_of_a_response_is_detected_and_shrunk() {
    let mutations = [
        "drop-event",
        "swap-events",
        "drop-prev-kv",
        "revision",
        "count",
        "drop-key",
        "more",
        "txn-version",
        "error-text",
        "error-code",
        "lease-key",
        "hash",
        "cancel-reason",
    ];
    let check = |mutation: &&str| {
        let (output, text) =
            diff(&["--seeds", "200", "--findings-max", "1", "--lanes", "1", "--mutate", mutation]);
        assert!(!output.status.success(), "{mutation}: {text}");
        let finding =
            text.lines().find(|line| line.starts_with("difference seed=") && line.contains("requests="));
        let count = finding
            .and_then(|line| line.rsplit_once("requests="))
            .and_then(|(_, count)| count.parse::<usize>().ok());
        assert!(count.is_some_and(|count| count <= 6), "{mutation}: {text}");
    };
    // Shrinking mostly waits for servers to start.
    std::thread::scope(|scope| {
        for chunk in mutations.chunks(4) {
            scope.spawn(move || chunk.iter().for_each(check));
        }
    });
}

#[test]
fn etcd_keeps_acknowledged_writes_across_crashes() {
    let (output, text) = run_tool(&["crash", "--etcd", &etcd(), "--rounds", "3"]);
    assert!(output.status.success(), "{text}");
}

#[test]
fn a_lost_revision_is_noticed() {
    let root = tempfile::tempdir().expect("a temporary directory");
    let path = root.path().to_str().expect("a path in UTF-8");
    let (output, text) =
        run_tool(&["crash", "--etcd", &etcd(), "--rounds", "3", "--mutate", "--data-root", path]);
    assert!(!output.status.success(), "{text}");
    assert!(text.contains("is missing"), "{text}");
}
