//! Client commands against a member in another process.

use std::fs;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::os::unix::net::UnixListener;
use std::os::unix::process::ExitStatusExt as _;

use crate::support::{Server, eventually, failure, folkmoot, run, text};
use rustix::process::Signal;
use serde_json::Value;

#[test]
fn a_value_is_read_back_as_text_and_as_json() {
    let server = Server::start();
    assert_eq!(server.text(["put", "a", "1"]), "OK\n");
    assert_eq!(server.text(["put", "a", "2", "--prev-kv"]), "OK\na\n1\n");
    assert_eq!(server.text(["get", "a"]), "a\n2\n");
    let document = server.json(["get", "a"]);
    assert_eq!(document["kvs"][0]["key"], "YQ==");
    assert_eq!(document["kvs"][0]["value"], "Mg==");
    assert_eq!(document["kvs"][0]["version"], 2);
    assert_eq!(document["count"], 1);
    assert_eq!(document["header"]["revision"], document["kvs"][0]["mod_revision"]);
    let first = document["kvs"][0]["create_revision"].to_string();
    assert_eq!(server.text(["get", "a", "--rev", &first, "--print-value-only"]), "1\n");
}

#[test]
fn a_value_can_come_from_standard_input() {
    let server = Server::start();
    assert_eq!(text(&server.run_with(["put", "a"], "two\nlines")), "OK\n");
    assert_eq!(server.text(["get", "a", "--print-value-only"]), "two\nlines\n");
}

#[test]
fn a_prefix_matches_only_keys_that_begin_with_it() {
    let server = Server::start();
    for key in ["b", "c/1", "c/2", "c0"] {
        server.text(["put", key, "x"]);
    }
    assert_eq!(server.text(["get", "c/", "--prefix", "--keys-only"]), "c/1\nc/2\n");
    assert_eq!(server.text(["get", "", "--prefix", "--count-only"]), "4\n");
    assert_eq!(server.text(["get", "c/2", "--from-key", "--keys-only"]), "c/2\nc0\n");
    assert_eq!(server.text(["get", "b", "c/2", "--keys-only"]), "b\nc/1\n");
    let youngest = ["get", "", "--prefix", "--sort-by", "create", "--order", "descend", "--limit", "1"];
    assert_eq!(server.text(youngest), "c0\nx\n");
    assert_eq!(server.text(["del", "c/", "--prefix"]), "2\n");
    assert_eq!(server.text(["get", "", "--prefix", "--keys-only"]), "b\nc0\n");
}

#[test]
fn keys_can_be_filtered_by_revision() {
    let server = Server::start();
    for key in ["a", "b", "a"] {
        server.text(["put", key, "x"]);
    }
    // The puts have revisions 2, 3 and 4.
    let read = |flag: &str| server.text(["get", "", "--prefix", "--keys-only", flag]);
    assert_eq!(read("--min-mod-rev=4"), "a\n");
    assert_eq!(read("--max-mod-rev=3"), "b\n");
    assert_eq!(read("--min-create-rev=3"), "b\n");
    assert_eq!(read("--max-create-rev=2"), "a\n");
}

#[test]
fn a_transaction_runs_one_branch() {
    let server = Server::start();
    let take = "create(\"name\") = \"0\"\n\nput name mine\n\nget name\n\n";
    assert_eq!(text(&server.run_with(["txn"], take)), "SUCCESS\n\nOK\n");
    assert_eq!(text(&server.run_with(["txn"], take)), "FAILURE\n\nname\nmine\n");
    let senseless = server.run_with(["txn"], "name = 0\n\n\n\n");
    assert!(failure(&senseless, 2).starts_with("Error: malformed comparison: "));
}

#[test]
fn a_watch_shows_events_until_it_is_interrupted() {
    let server = Server::start();
    server.text(["put", "w/1", "a"]);
    let revision = server.json(["get", "w/1"])["header"]["revision"].to_string();
    let mut watch = server.spawn(["watch", "w/", "--prefix", "--rev", &revision, "--prev-kv"]);
    let mut lines = watch.lines();
    assert_eq!([lines.next(), lines.next(), lines.next()], ["PUT", "w/1", "a"]);
    server.text(["del", "w/1"]);
    assert_eq!([lines.next(), lines.next(), lines.next()], ["DELETE", "w/1", "a"]);
    assert_eq!([lines.next(), lines.next()], ["w/1", ""]);
    watch.signal(Signal::INT);
    assert!(watch.wait().success());
}

#[test]
fn a_watch_response_names_the_member() {
    let server = Server::start();
    let mut watch = server.spawn(["watch", "a", "--rev", "1", "-w", "json"]);
    server.text(["put", "a", "1"]);
    let put = server.json(["get", "a"])["header"].clone();
    let seen: Value = serde_json::from_str(&watch.lines().next()).expect("is one document");
    assert_eq!(seen["Header"], put);
    assert!(put["member_id"].is_u64() && put["raft_term"].is_u64(), "{put}");
}

#[test]
fn a_watch_runs_a_command_for_each_event() {
    let server = Server::start();
    server.text(["put", "w/1", "two\nlines"]);
    server.text(["del", "w/1"]);
    let variables = "$FOLKMOOT_WATCH_KEY $FOLKMOOT_WATCH_EVENT_TYPE $FOLKMOOT_WATCH_REVISION";
    let script =
        format!("echo \"{variables} $ETCD_WATCH_KEY\"; wc -l; [ $FOLKMOOT_WATCH_REVISION -lt 4 ] || exit 7");
    let mut watch = server.spawn(["watch", "w/", "--prefix", "--rev", "1", "--", "sh", "-c", &script]);
    let mut lines = watch.lines();
    let mut next = |count: usize| (0..count).map(|_| lines.next()).collect::<Vec<_>>();
    assert_eq!(next(6), ["PUT", "w/1", "two", "lines", "w/1 PUT 2 \"w/1\"", "1"]);
    assert_eq!(next(5), ["DELETE", "w/1", "", "w/1 DELETE 3 \"w/1\"", "0"]);
    // A command that fails ends the watch and is not run again.
    server.text(["put", "w/2", ""]);
    assert_eq!(next(6), ["PUT", "w/2", "", "w/2 PUT 4 \"w/2\"", "0", ""]);
    assert_eq!(watch.wait().code(), Some(7));
}

#[test]
fn a_watch_that_is_interrupted_stops_its_command() {
    let server = Server::start();
    server.text(["put", "a", "1"]);
    let script = "trap 'echo stopped; exit 0' TERM; echo runs; while :; do sleep 0.1; done";
    let mut watch = server.spawn(["watch", "a", "--rev", "1", "--", "sh", "-c", script]);
    let mut lines = watch.lines();
    assert_eq!([lines.next(), lines.next(), lines.next(), lines.next()], ["PUT", "a", "1", "runs"]);
    watch.signal(Signal::TERM);
    assert_eq!(lines.next(), "stopped");
    assert!(watch.wait().success());
}

#[test]
fn a_watch_of_compacted_history_fails_with_the_reason() {
    let server = Server::start();
    server.text(["put", "a", "1"]);
    server.text(["put", "a", "2"]);
    assert_eq!(server.text(["compact", "3"]), "compacted revision 3\n");
    let reason = failure(&server.run(["watch", "a", "--rev", "1"]), 1);
    assert!(reason.contains("required revision has been compacted"), "{reason}");
}

#[test]
fn a_revoked_lease_deletes_its_keys() {
    let server = Server::start();
    let grant = server.text(["lease", "grant", "600"]);
    let lease = grant.split(' ').nth(1).expect("names the lease").to_owned();
    assert_eq!(grant, format!("lease {lease} granted with TTL(600s)\n"));
    server.text(["put", "a", "1", "--lease", &lease]);
    assert_eq!(server.text(["lease", "list", "-w", "simple"]), format!("found 1 leases\n{lease}\n"));
    let life = server.text(["lease", "timetolive", &lease, "--keys"]);
    assert!(life.ends_with("attached keys([a])\n"), "{life}");
    let alive = server.text(["lease", "keep-alive", &lease, "--once"]);
    assert_eq!(alive, format!("lease {lease} keepalived with TTL(600)\n"));
    assert_eq!(server.text(["lease", "revoke", &lease]), format!("lease {lease} revoked\n"));
    assert_eq!(server.text(["get", "a"]), "");
    failure(&server.run(["lease", "keep-alive", &lease, "--once"]), 1);
}

#[test]
fn keep_alive_survives_a_server_restart_and_ends_with_the_lease() {
    let mut server = Server::start();
    let lease = server.text(["lease", "grant", "6"]).split(' ').nth(1).expect("names the lease").to_owned();
    let mut keeper = server.spawn(["lease", "keep-alive", &lease]);
    let mut lines = keeper.lines();
    let renewed = format!("lease {lease} keepalived with TTL(6)");
    assert_eq!(lines.next(), renewed);
    server.restart();
    // Four renewals take longer than the TTL.
    for _ in 0..4 {
        assert_eq!(lines.next(), renewed);
    }
    server.text(["lease", "revoke", &lease]);
    while !lines.next().is_empty() {}
    assert_eq!(keeper.wait().code(), Some(1));
    let errors = keeper.errors();
    assert!(errors.ends_with(&format!("Error: lease {lease} expired or revoked\n")), "{errors}");
}

#[test]
fn the_command_run_under_a_lock_gets_an_increasing_fencing_token() {
    let server = Server::start();
    let token = || server.text(["lock", "l", "sh", "-c", "echo $FOLKMOOT_LOCK_KEY $FOLKMOOT_LOCK_REV"]);
    let read = |line: String| {
        let (key, revision) = line.trim_end().split_once(' ').expect("two words");
        assert!(key.starts_with("l/"), "{key}");
        revision.parse::<i64>().expect("is a number")
    };
    let first = read(token());
    let second = read(token());
    assert!(first < second);
    assert_eq!(server.run(["lock", "l", "sh", "-c", "exit 7"]).status.code(), Some(7));
    assert!(failure(&server.run(["lock", "l", "/no/such/command"]), 1).contains("/no/such/command"));
    assert_eq!(server.text(["get", "l", "--prefix"]), "");
    assert_eq!(server.text(["lease", "list", "-w", "simple"]), "found 0 leases\n");
}

#[test]
fn a_lock_has_one_holder_at_a_time() {
    let server = Server::start();
    let mut first = server.spawn(["lock", "l"]);
    let held = first.lines().next();
    assert!(held.starts_with("l/"), "{held}");
    let mut second = server.spawn(["lock", "l"]);
    let mut second_lines = second.lines();
    // Wait until the second client's key exists, which means that it is queued for the lock.
    while server.text(["get", "l/", "--prefix", "--count-only"]) != "2\n" {}
    first.signal(Signal::TERM);
    assert!(first.wait().success());
    let next_held = second_lines.next();
    assert!(next_held.starts_with("l/") && next_held != held, "{next_held}");
    assert_eq!(server.text(["get", "l/", "--prefix", "--keys-only"]), format!("{next_held}\n"));
}

#[test]
fn an_interrupted_waiter_leaves_no_key_and_no_lease() {
    let server = Server::start();
    let mut first = server.spawn(["lock", "l"]);
    first.lines().next();
    let mut second = server.spawn(["lock", "l", "true"]);
    while server.text(["get", "l/", "--prefix", "--count-only"]) != "2\n" {}
    second.signal(Signal::INT);
    assert_eq!(second.wait().code(), Some(1));
    assert_eq!(second.errors(), "Error: interrupted while waiting for the lock\n");
    assert_eq!(server.text(["get", "l/", "--prefix", "--count-only"]), "1\n");
    assert!(server.text(["lease", "list", "-w", "simple"]).starts_with("found 1 leases\n"));
}

#[test]
fn an_observer_prints_each_leader() {
    let server = Server::start();
    let mut observer = server.spawn(["elect", "-l", "e"]);
    let mut seen = observer.lines();
    let mut leader = server.spawn(["elect", "e", "host-a"]);
    let mut says = leader.lines();
    let key = says.next();
    let value = says.next();
    assert!(key.starts_with("e/"), "{key}");
    assert_eq!(value, "host-a");
    assert_eq!([seen.next(), seen.next()], [key, value]);
    leader.signal(Signal::INT);
    assert!(leader.wait().success());
    assert_eq!(server.text(["get", "e/", "--prefix", "--count-only"]), "0\n");
}

#[test]
fn members_report_their_status() {
    let server = Server::start();
    let list = server.json(["member", "list"]);
    let member = &list["members"][0];
    assert_eq!(member["name"], "default");
    assert_eq!(member["ID"], list["header"]["member_id"]);
    let status = server.json(["endpoint", "status", "--cluster"]);
    assert_eq!(status[0]["Status"]["leader"], member["ID"]);
    assert!(server.text(["endpoint", "health", "-w", "simple"]).contains(" is healthy: "));
    assert!(server.json(["endpoint", "hashkv"])[0]["HashKV"]["hash"].is_u64());
    assert_eq!(server.text(["alarm", "list"]), "");
    assert!(server.text(["defrag"]).starts_with("Finished defragmenting etcd member["));
}

#[test]
fn a_mirror_copies_existing_keys_and_then_follows_changes() {
    let source = Server::start();
    let destination = Server::start();
    // More keys than one read returns or one transaction holds.
    for hundred in 0..3 {
        let puts: String = (0..100).map(|number| format!("put c/{hundred}{number:02} old\n")).collect();
        text(&source.run_with(["txn"], &format!("\n{puts}\n\n")));
    }
    source.text(["put", "other", "x"]);
    destination.text(["put", "m/surplus", "x"]);
    destination.text(["put", "surplus", "x"]);
    let to = destination.endpoint();
    let mirror = ["make-mirror", to, "--prefix", "c/", "--dest-prefix", "m/", "--delete"];
    let mut running = source.spawn(mirror);
    let mut lines = running.lines();
    assert_eq!(lines.next(), "copied 300 keys of revision 5");
    assert_eq!(destination.text(["get", "", "--prefix", "--count-only"]), "301\n");
    assert_eq!(destination.text(["get", "m/299"]), "m/299\nold\n");
    text(&source.run_with(["txn"], "\nput c/000 new\ndel c/001\n\n\n"));
    source.text(["put", "other", "y"]);
    eventually("the change", || destination.text(["get", "m/000", "--print-value-only"]) == "new\n");
    assert_eq!(destination.text(["get", "m/001"]), "", "the put and delete were mirrored atomically");
    running.signal(Signal::INT);
    assert_eq!(lines.next(), "complete up to revision 6");
    assert!(running.wait().success());

    source.text(["put", "c/000", "newer"]);
    let go_on = ["make-mirror", to, "--prefix", "c/", "--no-dest-prefix", "--rev", "7"];
    let mut running = source.spawn(go_on);
    eventually("the missed changes", || destination.text(["get", "000"]) == "000\nnewer\n");
    running.signal(Signal::TERM);
    assert!(running.wait().success());
    let itself = source.run(["make-mirror", source.endpoint()]);
    assert!(failure(&itself, 2).contains("are the same store"));
}

#[test]
fn a_check_leaves_no_keys_behind() {
    let server = Server::start();
    let check = server.run(["check", "perf", "--duration", "1s"]);
    let lines = String::from_utf8(check.stdout.clone()).expect("is text");
    // The exit code must match the verdict, however fast this machine is.
    assert_eq!(check.status.success(), lines.ends_with("\nPASS\n"), "{check:?}");
    assert!(lines.contains(": Throughput is ") && lines.contains(": Stddev is "), "{lines}");
    assert_eq!(server.text(["get", "", "--prefix", "--count-only"]), "0\n");
    let revision = server.json(["get", "a"])["header"]["revision"].as_i64().expect("is a number");
    assert!(revision > 10, "the check wrote keys");
    server.text(["put", "mine", "1"]);
    failure(&server.run(["check", "perf", "--prefix", "m"]), 2);
    failure(&server.run(["check", "perf", "--prefix", ""]), 2);
    assert_eq!(server.text(["get", "mine"]), "mine\n1\n");
}

#[test]
fn a_saved_snapshot_is_complete() {
    let server = Server::start();
    server.text(["put", "a", "1"]);
    let folder = tempfile::tempdir().expect("a temporary directory");
    let file = folder.path().join("backup.db");
    let name = file.to_str().expect("is text");
    let saved = server.json(["snapshot", "save", name]);
    let size_bytes = fs::metadata(&file).expect("was written").len();
    assert_eq!(saved["size"], size_bytes);
    // etcd's tools expect a snapshot's size to be a multiple of 512 bytes plus the 32-byte hash.
    assert_eq!(size_bytes % 512, 32);
    assert_eq!(fs::metadata(&file).expect("was written").mode() & 0o777, 0o600, "owner-only permissions");
    assert_eq!(fs::read_dir(folder.path()).expect("is there").count(), 1, "no incomplete file is left");
}

#[test]
fn a_snapshot_replaces_only_regular_files() {
    let server = Server::start();
    let folder = tempfile::tempdir().expect("a temporary directory");
    let socket = folder.path().join("backup.db");
    let _held = UnixListener::bind(&socket).expect("the socket is bound");
    let name = socket.to_str().expect("is text");
    assert!(failure(&server.run(["snapshot", "save", name]), 1).contains(name));
    assert!(fs::metadata(&socket).expect("is still there").file_type().is_socket());
    assert_eq!(fs::read_dir(folder.path()).expect("is there").count(), 1, "no incomplete file is left");
}

#[test]
fn a_restored_member_continues_at_the_revision_of_the_snapshot() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let file = folder.path().join("backup.db");
    let data = folder.path().join("data");
    let file = file.to_str().expect("is text");
    let data = data.to_str().expect("is text");
    let old = Server::start();
    old.text(["put", "a", "1"]);
    old.text(["put", "a", "2"]);
    let lease = old.json(["lease", "grant", "600"])["ID"].as_i64().expect("is a number");
    old.text(["put", "b", "x", "--lease", &format!("{lease:x}")]);
    let before = old.json(["get", "", "--prefix"]);
    old.text(["snapshot", "save", file]);
    old.text(["put", "a", "too late"]);

    let restore = || {
        run(
            &mut folkmoot([
                "snapshot",
                "restore",
                file,
                "--data-dir",
                data,
                "--initial-cluster-token",
                "new",
                "--keep-revision",
            ]),
            "",
        )
    };
    assert!(text(&restore()).contains(data));
    assert!(failure(&restore(), 1).contains(data), "existing data is never overwritten");

    let new = Server::start_in(folder);
    let after = new.json(["get", "", "--prefix"]);
    assert_eq!(after["kvs"], before["kvs"]);
    assert_eq!(after["header"]["revision"], before["header"]["revision"]);
    assert_ne!(after["header"]["cluster_id"], before["header"]["cluster_id"]);
    assert_ne!(after["header"]["member_id"], before["header"]["member_id"]);
    let first = before["kvs"][0]["create_revision"].to_string();
    assert_eq!(new.text(["get", "a", "--rev", &first, "--print-value-only"]), "1\n");
    assert_eq!(new.text(["lease", "list", "-w", "simple"]), format!("found 1 leases\n{lease:016x}\n"));
    assert_eq!(new.json(["member", "list"])["members"].as_array().expect("is a list").len(), 1);
    new.text(["put", "a", "3"]);
    let next = before["header"]["revision"].as_i64().expect("is a number") + 1;
    assert_eq!(new.json(["get", "a"])["kvs"][0]["mod_revision"], next);
}

#[test]
fn a_damaged_snapshot_is_not_restored() {
    let server = Server::start();
    server.text(["put", "a", "1"]);
    let folder = tempfile::tempdir().expect("a temporary directory");
    let file = folder.path().join("backup.db");
    let data = folder.path().join("data");
    let name = file.to_str().expect("is text");
    server.text(["snapshot", "save", name]);
    let mut bytes = fs::read(&file).expect("was written");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&file, bytes).expect("there is room");
    let target = data.to_str().expect("is text");
    failure(&run(&mut folkmoot(["snapshot", "restore", name, "--data-dir", target]), ""), 1);
    assert!(!data.exists(), "no incomplete file is left");
}

#[test]
fn a_failure_prints_one_line_and_sets_the_exit_code() {
    let server = Server::start();
    assert_eq!(failure(&server.run(["get", ""]), 1), "Error: etcdserver: key is not provided");
    let unknown = server.run(["lease", "revoke", "123"]);
    assert_eq!(failure(&unknown, 1), "Error: etcdserver: requested lease not found");
    failure(&server.run(["get"]), 2);
    failure(&server.run(["frob"]), 2);
    failure(&server.run(["get", "a", "b", "--prefix"]), 2);
    // No server can listen on port 0.
    for line in ["get a", "lease list", "member list", "alarm list", "endpoint status", "defrag"] {
        let nowhere = run(folkmoot(line.split(' ')).args(["--endpoints", "127.0.0.1:0"]), "");
        assert!(
            failure(&nowhere, 1).starts_with("Error: cannot reach endpoint 127.0.0.1:0: "),
            "{nowhere:?}"
        );
    }
}

#[test]
fn an_unreachable_endpoint_is_skipped() {
    let server = Server::start();
    let mut command = server.command(["put", "a", "1"]);
    let endpoint =
        command.get_envs().find_map(|(name, value)| (name == "FOLKMOOT_ENDPOINTS").then_some(value?));
    let endpoints = format!("127.0.0.1:0,{}", endpoint.expect("is set").to_str().expect("is text"));
    assert_eq!(text(&run(command.args(["--endpoints", &endpoints]), "")), "OK\n");
    let mut command = folkmoot(["lease", "list", "-w", "simple", "--endpoints", &endpoints]);
    assert_eq!(text(&run(&mut command, "")), "found 0 leases\n");
}

#[test]
fn an_endpoint_can_be_a_dns_target() {
    let server = Server::start();
    let (_, port) = server.endpoint().rsplit_once(':').expect("has a port");
    let name = format!("dns:///localhost:{port}");
    for line in ["put a 1", "endpoint health", "endpoint hashkv"] {
        text(&run(folkmoot(line.split(' ')).args(["--endpoints", &name]), ""));
    }
}

#[test]
fn a_server_exits_by_the_signal_that_it_received() {
    let mut server = Server::start();
    server.text(["put", "a", "1"]);
    let status = server.member.stop().expect("was started");
    assert_eq!(status.signal(), Some(Signal::TERM.as_raw()));
}

#[test]
fn a_server_with_invalid_settings_does_not_start() {
    let unit = failure(&run(&mut folkmoot(["serve", "--max-txn-ops", "many"]), ""), 2);
    assert!(unit.contains("invalid value \"many\" for --max-txn-ops"), "{unit}");
    let mut command = folkmoot(["serve", "--name", "a"]);
    let twice = run(command.env("ETCD_NAME", "b"), "");
    let twice = failure(&twice, 1);
    assert!(twice.contains("conflicting environment variable") && twice.contains("ETCD_NAME"), "{twice}");
    let election = run(&mut folkmoot(["serve", "--election-timeout", "100"]), "");
    assert_eq!(election.status.code(), Some(1), "{election:?}");
}

#[test]
fn offline_commands_work_without_a_server() {
    assert!(text(&run(&mut folkmoot(["version"]), "")).starts_with("folkmoot version: "));
    assert!(text(&run(&mut folkmoot(["completion", "bash"]), "")).contains("folkmoot"));
    assert!(text(&run(&mut folkmoot(["watch", "--help"]), "")).contains("Examples:"));
}
