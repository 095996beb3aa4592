//! Tests `problems`, `registry expect` and the problems in `inspect`, with real processes.

use serde_json::Value;

use crate::support::{STORES, Server, eventually, failure, run, text};

fn output(server: &Server, line: &str) -> String {
    text(&run(&mut server.command(line.split(' ')), ""))
}

/// Returns the kind and the subject's name of each problem that the command lists.
fn listed(server: &Server, line: &str) -> Vec<String> {
    let result = run(server.command(line.split(' ')).args(["-w", "json"]), "");
    let list: Vec<Value> = serde_json::from_slice(&result.stdout).expect("is a list");
    let has_open_problem = list.iter().any(|problem| problem["is_dismissed"] == false);
    assert_eq!(result.status.code(), Some(if has_open_problem { 3 } else { 0 }), "{result:?}");

    let entry =
        |problem: &Value| format!("{} {}", problem["kind"], problem["subject"]["name"]).replace('"', "");
    list.iter().map(entry).collect()
}

/// Registers an instance, and kills its process.
fn crash(server: &Server, service: &str) {
    let mut instance = server.spawn(["registry", "register", service, "h:1", "--ttl", "2s"]);
    instance.lines().next();
}

#[test]
fn a_crash_is_listed_until_it_is_dismissed_and_again_when_it_recurs() {
    let server = Server::start();
    output(&server, "problems threshold service-lost 0s");
    crash(&server, "api");
    eventually("the loss", || listed(&server, "problems") == ["service-lost api"]);

    let shown = output(&server, "inspect");
    assert!(shown.contains("- service api, service-lost since "), "{shown}");
    assert!(!shown.contains("Nothing needs attention"), "{shown}");
    assert_eq!(server.run(["inspect", "--fail-on-problems"]).status.code(), Some(3));
    let document = server.json(["inspect"]);
    let command = document["problems"][0]["command"].as_str().expect("has a command");
    assert!(output(&server, command.trim_start_matches("folkmoot ")).contains("api"));

    output(&server, "problems dismiss api");
    assert!(output(&server, "inspect --fail-on-problems").contains("Nothing needs attention"));
    assert_eq!(listed(&server, "problems --all"), ["service-lost api"]);
    output(&server, "problems restore api service-lost");
    assert_eq!(listed(&server, "problems api"), ["service-lost api"]);
    assert!(failure(&server.run(["problems", "dismiss", "web"]), 1).contains("no such subject"));

    output(&server, "problems dismiss api");
    crash(&server, "api");
    eventually("the second loss", || listed(&server, "problems") == ["service-lost api"]);
}

#[test]
fn an_election_is_listed_from_the_crash_of_its_leader_until_a_candidate_returns() {
    let server = Server::start();
    output(&server, "problems threshold election-without-candidate 0s report");
    let leader = server.spawn(["elect", "report", "a", "--ttl", "2s"]);
    eventually("the record", || !output(&server, "get .folkmoot/recipes/report/election").is_empty());
    drop(leader);
    eventually("the loss", || listed(&server, "problems") == ["election-without-candidate report"]);

    let _successor = server.spawn(["elect", "report", "b"]);
    eventually("the recovery", || listed(&server, "problems").is_empty());
}

#[test]
fn a_leader_whose_command_fails_is_lost_and_three_of_them_flap() {
    let server = Server::start();
    output(&server, "problems threshold election-without-candidate 0s");
    for kind in ["election-without-candidate", "election-without-candidate", "election-flapping"] {
        server.run(["elect", "report", "a", "--once", "--", "sh", "-c", "exit 7"]);
        assert_eq!(listed(&server, "problems"), [format!("{kind} report")]);
    }
    assert!(output(&server, "events").contains("failed: exit code 7"));

    let _successor = server.spawn(["elect", "report", "b"]);
    eventually("the flapping", || listed(&server, "problems") == ["election-flapping report"]);
}

#[test]
fn e_9_a_command_that_hangs_or_never_starts_is_killed_and_its_check_is_the_cause() {
    let server = Server::start();
    output(&server, "problems threshold election-without-candidate 0s");
    let folder = tempfile::tempdir().expect("has a folder");
    let check = folder.path().join("check");
    // A slow start of two checks, one success, and then a failure with another status.
    let script =
        "echo >> $0.runs; case $(($(wc -l < $0.runs))) in 1|2) exit 2;; 3) exit 0;; *) exit 1;; esac";
    std::fs::write(&check, script).expect("is written");
    let check = format!("--check-command=sh {}", check.display());

    for (name, start_timeout) in [("hangs", "1h"), ("never-starts", "3s")] {
        let flags = "--once --kill-after 1s --check-interval 1s --check-failures 1";
        let line = format!("elect {name} a {flags} --start-timeout {start_timeout}");
        let command = [check.as_str(), "--", "sh", "-c", "trap '' TERM; sleep 600"];
        let ended = run(&mut server.command(line.split(' ').chain(command)), "");

        let reason = "health check failed: exited with status 1";
        assert_eq!(ended.status.code(), Some(1), "{ended:?}");
        assert!(
            String::from_utf8_lossy(&server.run(["problems", name, "-w", "json"]).stdout).contains(reason)
        );
        assert!(output(&server, &format!("events {name}")).contains(reason));
    }
}

#[test]
fn e_9_a_candidate_without_a_command_does_not_campaign_while_its_check_fails() {
    let server = Server::start();
    let ended = server.run(["elect", "report", "a", "--check-command=false", "--timeout=1s"]);
    assert!(String::from_utf8_lossy(&ended.stderr).contains("health check failed"), "{ended:?}");
    assert!(!output(&server, "events").contains("report"));
}

#[test]
fn a_stalled_leader_is_listed_from_its_start_and_counts_as_no_failure() {
    for kind in STORES {
        let server = Server::start_as(kind);
        let record = ".folkmoot/recipes/report/election";
        for _ in 0..3 {
            server.run(["put", record, "stalled 1700000000000"]);
            assert_eq!(listed(&server, "problems report"), ["leader-stalled report"]);
            assert!(
                String::from_utf8_lossy(&server.run(["problems", "report", "-w", "json"]).stdout)
                    .contains("1700000000000")
            );

            server.run(["put", record, ""]);
            assert_eq!(listed(&server, "problems report"), [""; 0]);
        }
    }
}

#[test]
fn a_compaction_raises_no_problem_before_its_threshold() {
    let server = Server::start();
    output(&server, "problems threshold service-lost 1h");
    output(&server, "registry expect api --min 1");
    output(&server, r#"put services/default/api/a {"Addr":"h:1"}"#);
    output(&server, "delete services/default/api/a");
    let put = server.json(["put", "unrelated", "key"]);
    output(&server, &format!("compact {} --physical", put["header"]["revision"]));
    assert_eq!(listed(&server, "problems"), [""; 0]);
}

#[test]
fn a_declared_service_is_listed_without_a_history() {
    for kind in STORES {
        let server = Server::start_as(kind);
        output(&server, "registry expect api --min 1");
        output(&server, r#"put services/default/api/a {"Addr":"h:1"}"#);
        assert_eq!(listed(&server, "problems"), [""; 0]);

        output(&server, "problems threshold service-lost 0s");
        output(&server, "delete services/default/api/a");
        let put = server.json(["put", "services/default/web/a", "{"]);
        output(&server, &format!("compact {}", put["header"]["revision"]));
        assert_eq!(listed(&server, "problems"), ["service-lost api", "damaged-record web"], "{kind:?}");

        output(&server, "registry expect api --min 0");
        assert_eq!(listed(&server, "problems"), ["damaged-record web"], "{kind:?}");
        assert!(failure(&server.run(["problems", "api"]), 1).contains("no such subject"));
    }
}

#[test]
fn a_user_sees_the_problems_that_it_may_read_and_dismisses_those_that_it_may_write() {
    let server = Server::start();
    for line in [
        "registry expect own --min 1",
        "registry expect called --min 1",
        "registry expect secret --min 1",
        "user add root:pw",
        "user add kim:pw",
        "role add team",
        "user grant-role kim team",
        "role permit team --register default/own --discover default/called",
        "auth enable",
    ] {
        output(&server, line);
    }

    assert_eq!(listed(&server, "problems --user kim:pw"), ["service-lost called", "service-lost own"]);
    let denial = failure(&server.run(["problems", "dismiss", "called", "--user", "kim:pw"]), 1);
    assert!(denial.contains("permission denied"), "{denial}");
    output(&server, "problems dismiss own --user kim:pw");
    assert_eq!(listed(&server, "problems --user root:pw"), ["service-lost called", "service-lost secret"]);
}
