//! Clusters of members in separate processes: stops, crashes, removals and joins.

mod log;
mod member;
mod proxy;
mod readiness;
mod tokens;

use std::fs;
use std::os::unix::process::ExitStatusExt as _;

use crate::support::{self, failure};
use member::{Member, Members, eventually, run_json, run_text};
use rustix::process::Signal;

const REMOVED: &str = "the member has been permanently removed from the cluster";
const REMOVE_DATA: &str = "data-dir used by this member must be removed";

#[test]
fn three_members_started_by_flags_form_one_cluster() {
    let members = Members::start(3, "one");
    let list = run_json(&members.endpoints(), ["member", "list"]);
    let mut names: Vec<_> = list["members"].as_array().unwrap().iter().map(|m| m["name"].clone()).collect();
    names.sort_by_key(ToString::to_string);
    assert_eq!(names, ["m0", "m1", "m2"]);
    run_text(&members.0[0].endpoint(), ["put", "a", "1"]);
    for member in &members.0 {
        assert_eq!(run_text(&member.endpoint(), ["get", "a"]), "a\n1\n");
    }
    // With one endpoint given, `--cluster` still queries every member.
    let statuses = run_json(&members.0[1].endpoint(), ["endpoint", "status", "--cluster"]);
    let statuses = statuses.as_array().unwrap();
    assert_eq!(statuses.len(), 3);
    let leaders = statuses.iter().filter(|s| s["Status"]["leader"] == s["Status"]["header"]["member_id"]);
    assert_eq!(leaders.count(), 1);
    assert_eq!(
        run_json(&members.endpoints(), ["endpoint", "health", "--cluster"]).as_array().unwrap().len(),
        3
    );
    for member in &members.0 {
        for line in member.log().lines() {
            let line: serde_json::Value = serde_json::from_str(line).expect("every line is JSON");
            assert_ne!(line["level"], "error", "{line}");
        }
    }
}

#[test]
fn a_leader_that_receives_sigterm_hands_over_leadership() {
    let mut members = Members::start(3, "one");
    let leader = members.leader();
    let other = (leader + 1) % 3;
    let term = members.0[other].status()["raftTerm"].as_u64().unwrap();
    members.0[leader].process.signal(Signal::TERM);
    assert_eq!(members.0[leader].wait().signal(), Some(Signal::TERM.as_raw()));
    run_text(&members.0[other].endpoint(), ["put", "a", "1"]);
    let status = members.0[other].status();
    assert_eq!(status["raftTerm"], term + 1, "leadership was handed over without an election timeout");
    members.0[leader].start();
    assert_eq!(run_text(&members.0[leader].endpoint(), ["get", "a"]), "a\n1\n");
}

#[test]
fn a_killed_member_restarts_with_all_keys() {
    let mut members = Members::start_with_fast_elections(3, "one");
    for round in 0..3 {
        let leader = members.leader();
        members.0[leader].process.kill();
        let other = (leader + 1) % 3;
        run_text(&members.0[other].endpoint(), ["put", &format!("k{round}"), "x"]);
        members.0[leader].start();
        for earlier in 0..=round {
            let key = format!("k{earlier}");
            assert_eq!(run_text(&members.0[leader].endpoint(), ["get", &key]), format!("{key}\nx\n"));
        }
    }
}

#[test]
fn a_lease_is_kept_alive_when_the_leader_is_lost() {
    let mut members = Members::start_with_fast_elections(3, "one");
    let leader = members.leader();
    let endpoints = members.endpoints();
    let lease = run_json(&endpoints, ["lease", "grant", "6"])["ID"].as_i64().expect("is a number");
    let lease = format!("{lease:016x}");
    run_text(&endpoints, ["put", "a", "1", "--lease", &lease]);
    let mut command = support::folkmoot(["lease", "keep-alive", &lease, "--endpoints", &endpoints]);
    let mut keeper = support::spawn(&mut command);
    let mut lines = keeper.lines();
    let renewed = format!("lease {lease} keepalived with TTL(6)");
    assert_eq!(lines.next(), renewed);
    members.0[leader].process.kill();
    // Six renewals take twice the TTL, enough to try every endpoint.
    for _ in 0..6 {
        assert_eq!(lines.next(), renewed);
    }
    assert_eq!(run_text(&endpoints, ["get", "a"]), "a\n1\n");
}

#[test]
fn the_last_of_three_members_serves_reads_but_no_snapshot() {
    let mut members = Members::start(3, "one");
    run_text(&members.endpoints(), ["put", "a", "1"]);
    let endpoints = members.endpoints();
    let last = members.0[0].endpoint();
    eventually("the key on the last member", || {
        (run_text(&last, ["get", "a", "--consistency", "s"]) == "a\n1\n").then_some(())
    });
    for gone in &mut members.0[1..] {
        gone.process.kill();
    }
    let list = run_text(&endpoints, ["member", "list", "--consistency", "s", "-w", "simple"]);
    assert_eq!(list.lines().count(), 3);
    let folder = tempfile::tempdir().expect("a temporary directory");
    let file = folder.path().join("backup.db");
    let file = file.to_str().expect("is text");
    let mut save = support::folkmoot(["snapshot", "save", file, "--endpoints", &last]);
    assert!(failure(&support::run(&mut save, ""), 1).contains("--data-dir"));
    let mut status = support::folkmoot(["endpoint", "status", "--endpoints", &endpoints]);
    let output = support::run(&mut status, "");
    assert!(String::from_utf8_lossy(&output.stdout).contains(&format!("\n{last} ")), "{output:?}");
    assert_eq!(failure(&output, 1).matches("cannot reach endpoint").count(), 2);
}

#[test]
fn a_missing_member_is_reported_with_a_command() {
    let mut members = Members::start(3, "one");
    let leader = members.leader();
    let gone = (leader + 1) % 3;
    let id = members.0[gone].id();
    members.0[gone].process.kill();
    let endpoint = members.0[leader].endpoint();
    let mut inspect =
        support::folkmoot(["inspect", "-w", "json", "--command-timeout=30s", "--endpoints", &endpoint]);
    let output = support::run(&mut inspect, "");
    assert_eq!(failure(&output, 3), "");
    let document: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(document["members"].as_array().unwrap().len(), 3);
    let attention = document["attention"].as_array().unwrap();
    let missing = attention.iter().find(|found| {
        found["problem"]
            .as_str()
            .is_some_and(|problem| problem.starts_with(&format!("m{gone} does not respond")))
    });
    let missing = missing.unwrap_or_else(|| panic!("{document}"));
    assert!(missing["command"].as_str().unwrap().starts_with("folkmoot endpoint status"), "{missing}");
    assert_eq!(missing["remedy"]["command"], format!("folkmoot member remove {id}"));
}

#[test]
fn a_removed_member_exits_with_0_and_logs_the_reason() {
    let mut members = Members::start(3, "one");
    let leader = members.leader();
    let gone = (leader + 1) % 3;
    let id = members.0[gone].id();
    let away = (leader + 2) % 3;
    let away_id = members.0[away].id();
    run_text(&members.0[leader].endpoint(), ["member", "remove", &id]);
    assert_eq!(members.0[gone].wait().code(), Some(0), "{}", members.0[gone].log());
    for words in [REMOVED, REMOVE_DATA] {
        assert!(members.0[gone].log().contains(words), "{}", members.0[gone].log());
    }
    // After a restart it exits again.
    members.0[gone].spawn();
    assert_eq!(members.0[gone].wait().code(), Some(0), "{}", members.0[gone].log());
    assert!(members.0[gone].log().contains(REMOVE_DATA), "{}", members.0[gone].log());

    // Remove the second member, too; the last one serves alone.
    run_text(&members.0[leader].endpoint(), ["member", "remove", &away_id]);
    assert_eq!(members.0[away].wait().code(), Some(0), "{}", members.0[away].log());
    run_text(&members.0[leader].endpoint(), ["put", "a", "1"]);
}

#[test]
fn a_member_with_the_data_of_another_cluster_is_rejected() {
    let mut other = Members::start(3, "other");
    run_text(&other.0[0].endpoint(), ["put", "a", "of the other"]);
    for member in &mut other.0 {
        member.process.kill();
    }
    // The same addresses, but other data directories.
    let mut members = Members::start_at(&other, "one");
    run_text(&members.0[0].endpoint(), ["put", "a", "1"]);
    let leader = members.leader();
    let at = (leader + 1) % 3;
    members.0[at].process.kill();
    let term = members.0[leader].status()["raftTerm"].clone();

    let stranger = &mut other.0[at];
    stranger.spawn();
    eventually("the refusal in the foreign member's log", || {
        stranger.log().contains("members belong to different clusters").then_some(())
    });
    eventually("the refusal in a member's log", || {
        members.0[leader].log().contains("members belong to different clusters").then_some(())
    });
    run_text(&members.0[leader].endpoint(), ["put", "a", "2"]);
    assert_eq!(members.0[leader].status()["raftTerm"], term);
    assert!(!stranger.log().contains("ready to serve client requests"));
    stranger.process.kill();
    members.0[at].start();
    assert_eq!(run_text(&members.0[at].endpoint(), ["get", "a"]), "a\n2\n");
}

#[test]
fn a_member_that_cannot_start_logs_the_reason_and_fails() {
    let mut members = Members::start(3, "one");
    // A second process on the same data directory.
    let mut second = Members::prepare(1, "second").0.remove(0);
    second.process.settings.data_dir.clone_from(&members.0[0].process.settings.data_dir);
    second.spawn();
    assert_eq!(second.wait().code(), Some(1), "{}", second.log());
    assert!(second.log().contains("in use"), "{}", second.log());
    run_text(&members.0[0].endpoint(), ["put", "a", "1"]);

    // A member that has lost its disk.
    let at = (members.leader() + 1) % 3;
    members.0[at].process.kill();
    fs::remove_dir_all(&members.0[at].process.settings.data_dir).unwrap();
    members.0[at].spawn();
    assert_eq!(members.0[at].wait().code(), Some(1));
    assert!(members.0[at].log().contains("has already been bootstrapped"), "{}", members.0[at].log());

    // A member that finds no cluster to join.
    let stopped = Members::prepare(1, "stopped");
    let mut lonely = stopped.joiner("lonely");
    lonely.spawn();
    assert_eq!(lonely.wait().code(), Some(1));
    assert!(lonely.log().contains("cannot fetch cluster info from peer urls"), "{}", lonely.log());
}

#[test]
fn a_member_is_added_started_with_the_printed_flags_and_promoted() {
    let members = Members::start(3, "one");
    let mut fourth = members.joiner("m3");
    let url = fourth.process.settings.peer_url();
    let taken = support::run(
        support::folkmoot(["member", "add", "m1", "--peer-urls", &url])
            .env("FOLKMOOT_ENDPOINTS", members.endpoints()),
        "",
    );
    let remove = format!("'folkmoot member remove {}'", members.0[1].id());
    let said = failure(&taken, 1);
    assert!(said.contains("member name already in use") && said.contains(&remove), "{said}");
    let printed = run_text(&members.endpoints(), ["member", "add", "m3", "--peer-urls", &url, "--learner"]);
    assert!(printed.contains(&url), "{printed}");
    let early = support::run(
        support::folkmoot(["member", "promote", &added_id(&members, &url)])
            .env("FOLKMOOT_ENDPOINTS", members.endpoints()),
        "",
    );
    assert!(failure(&early, 1).contains("in sync with leader"));
    fourth.start();
    let id = added_id(&members, &url);
    eventually("the promotion", || {
        let mut command = support::folkmoot(["member", "promote", &id]);
        support::run(command.env("FOLKMOOT_ENDPOINTS", members.endpoints()), "")
            .status
            .success()
            .then_some(())
    });
    run_text(&fourth.endpoint(), ["put", "a", "1"]);
}

#[test]
fn a_rejected_member_change_names_the_unreachable_member() {
    let mut members = Members::prepare(3, "one");
    for member in &mut members.0 {
        member.process.settings.flags.retain(|flag| !flag.starts_with("--strict-reconfig-check"));
    }
    let mut members = members.started();
    let leader = members.leader();
    let away = (leader + 1) % 3;
    members.0[away].process.signal(Signal::KILL);
    // Use a peer URL that is already taken, so that `member add` cannot succeed while the leader has not yet noticed
    // the killed member.
    let url = members.0[leader].process.settings.peer_url();
    let endpoint = members.0[leader].endpoint();
    let refused = eventually("detection of the failure", || {
        let add = ["--endpoints", &endpoint, "member", "add", "other", "--peer-urls", &url];
        let error = failure(&support::folkmoot(add).output().unwrap(), 1);
        error.contains("unreachable for").then_some(error)
    });
    assert!(refused.contains("unhealthy cluster: ") && refused.contains(&format!("m{away} (")), "{refused}");
}

#[test]
fn a_joining_member_may_be_killed_at_any_time() {
    let members = Members::start(3, "one");
    let value = "v".repeat(10_000);
    for number in 0..50 {
        run_text(&members.0[0].endpoint(), ["put", &format!("k{number:02}"), &value]);
    }
    let mut fourth = members.joiner("m3");
    let url = fourth.process.settings.peer_url();
    run_text(&members.endpoints(), ["member", "add", "m3", "--peer-urls", &url]);
    // The member is killed after each of these log messages. After a restart a message may be missing, so the wait
    // also ends when the member is ready.
    let moments = [
        "starting an etcd server",
        "opened the data directory",
        "connected to a peer",
        "received and saved database snapshot",
        "applied snapshot",
        "ready to serve client requests",
    ];
    for moment in moments {
        fourth.spawn();
        eventually(moment, || {
            let log = fourth.log();
            (log.contains(moment) || log.contains("ready to serve client requests")).then_some(())
        });
        fourth.process.kill();
    }
    fourth.start();
    let count = run_text(&fourth.endpoint(), ["get", "k", "--prefix", "--count-only"]);
    assert_eq!(count, "50\n");
    run_text(&fourth.endpoint(), ["put", "a", "1"]);
    // A member computes the hash without waiting for the revision, unlike for a read.
    for member in &members.0 {
        assert_eq!(run_text(&member.endpoint(), ["get", "a"]), "a\n1\n");
    }
    let hashes = run_json(&members.endpoints(), ["endpoint", "hashkv", "--cluster", "--rev", "52"]);
    let hashes: Vec<_> = hashes.as_array().unwrap().iter().map(|one| one["HashKV"]["hash"].clone()).collect();
    assert_eq!(hashes.len(), 4);
    assert!(hashes.windows(2).all(|pair| pair[0] == pair[1]), "{hashes:?}");
}

#[test]
fn new_members_may_be_killed_while_they_wait_for_each_other() {
    let mut members = Members::prepare(3, "one");
    for signal in [Signal::KILL, Signal::TERM] {
        // Started alone, a member of a new three-member cluster waits for its peers. Either signal must stop it during
        // that wait.
        members.0[0].spawn();
        eventually("the report of the wait", || {
            members.0[0].log().contains("waiting for m1 (does not answer), m2").then_some(())
        });
        members.0[0].process.signal(signal);
        assert_eq!(members.0[0].wait().signal(), Some(signal.as_raw()));
        assert!(!members.0[0].log().contains("ready to serve client requests"));
    }
    members.0.iter_mut().for_each(Member::spawn);
    members.0.iter_mut().for_each(Member::wait_until_it_serves);
    run_text(&members.0[0].endpoint(), ["put", "a", "1"]);
}

/// Returns the hexadecimal id of the member with this peer URL.
fn added_id(members: &Members, url: &str) -> String {
    let list = run_json(&members.endpoints(), ["member", "list"]);
    let list = list["members"].as_array().unwrap();
    let member = list.iter().find(|member| member["peerURLs"][0] == url).expect("is listed");
    format!("{:x}", member["ID"].as_u64().unwrap())
}
