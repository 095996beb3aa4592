//! Tests the flags and output formats that existing etcdctl scripts rely on.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::process::Stdio;

use crate::support::{Server, etcdctl, failure, folkmoot, run, text};

#[test]
fn hex_and_fields_output_matches_etcdctl() {
    let server = Server::start();
    server.text(["put", "a", "1"]);
    server.text(["put", "a b", "\"\u{1}é\n"]);
    let lease = server.text(["lease", "grant", "600"]).split(' ').nth(1).expect("names the lease").to_owned();
    server.text(["put", "leased", "x", "--lease", &lease]);
    let time_to_live = format!("lease timetolive {lease} --keys -w fields");
    let lines = [
        "get a --prefix --hex",
        "get a --prefix --hex=false",
        "get a --prefix -w fields",
        "get none -w fields",
        "member list -w fields",
        "endpoint hashkv -w fields",
        "alarm list -w fields",
        "lease list -w fields",
        &time_to_live,
    ];
    for line in lines {
        // The TTL may change between the two calls, and older versions of etcdctl print no `HashRevision`.
        // They also print a revision of 0.
        let is_compared = |line: &&str| {
            !line.starts_with("\"TTL\"")
                && !line.starts_with("\"HashRevision\"")
                && *line != "\"Revision\" : 0"
        };
        let result = |output| {
            let text = text(&output);
            text.lines().filter(is_compared).collect::<Vec<_>>().join("\n")
        };
        let ours = result(run(&mut server.command(line.split(' ')), ""));
        let theirs = result(run(&mut etcdctl(server.endpoint(), line.split(' ')), ""));
        assert_eq!(ours, theirs, "{line}");
    }
}

#[test]
fn every_prefix_selects_the_command_that_it_selects_in_etcds_tools() {
    let recorded = include_str!("../../../../testing/compat/etcd-3.7/commands.txt").lines();
    let lines = recorded.filter(|line| line.starts_with("etcdctl ") || line.starts_with("etcdutl "));

    // The names that may follow a tool or one of its groups.
    let mut names_after: BTreeMap<Vec<&str>, BTreeSet<&str>> = BTreeMap::new();
    for line in lines.chain(["etcdctl help", "etcdutl help"]) {
        let words: Vec<_> = line.split(' ').collect();
        for at in 1..words.len() {
            names_after.entry(words[..at].to_vec()).or_default().insert(words[at]);
        }
    }

    for (parent, names) in &names_after {
        let help = |word: &str| {
            let words = parent[1..].iter().copied().chain([word, "--help"]);
            run(folkmoot(words).arg0(parent[0]), "").stdout
        };
        let unknown = help("frob");
        for name in names {
            let own = help(name);
            for prefix in (1..name.len()).map(|length| &name[..length]) {
                let is_unique = names.iter().filter(|other| other.starts_with(prefix)).count() == 1;
                let wanted = if is_unique { &own } else { &unknown };
                assert!(help(prefix) == *wanted, "{parent:?} {prefix}");
            }
        }
    }
}

#[test]
fn etcdctl_accepts_no_guesses_and_keeps_its_default_ttl() {
    for (line, code) in
        [("delete a", 1), ("rm a", 1), ("members", 1), ("lock --ttl 10s l", 1), ("lease grant 1m", 128)]
    {
        let output = run(folkmoot(line.split(' ')).arg0("etcdctl"), "");
        assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
    }

    let server = Server::start();
    let script = format!(
        "'{}' --endpoints {} lease timetolive ${{ETCD_LOCK_KEY#list/}}",
        env!("CARGO_BIN_EXE_folkmoot"),
        server.endpoint()
    );
    for (name, ttl) in [("etcdctl", "TTL(10s)"), ("folkmoot", "TTL(15s)")] {
        let lease = text(&run(server.command(["lock", "--", "list", "sh", "-c", &script]).arg0(name), ""));
        assert!(lease.contains(ttl), "{name}: {lease}");
    }
}

#[test]
fn a_flag_may_precede_its_command() {
    let server = Server::start();
    server.text(["put", "ab", "1"]);
    assert_eq!(server.text(["--limit", "1", "--prefix=true", "get", "a"]), "ab\n1\n");
}

#[test]
fn an_unhealthy_member_is_reported_only_on_standard_error() {
    for name in ["folkmoot", "etcdctl"] {
        let line = "endpoint health -w simple --command-timeout 200ms --endpoints unix:///no/such.sock";
        let output = run(folkmoot(line.split(' ')).arg0(name), "");
        assert_eq!((output.status.code(), output.stdout.len()), (Some(1), 0), "{output:?}");
        assert!(output.stderr.starts_with(b"unix:///no/such.sock is unhealthy: "), "{output:?}");
    }
}

#[test]
fn flags_without_an_effect_are_accepted() {
    let server = Server::start();
    let flags = "--keepalive-time 5s --keepalive-timeout=9s --insecure-discovery --debug=false";
    text(&run(&mut server.command(format!("{flags} put a 1").split(' ')), ""));
}

#[test]
fn switches_take_values_and_columns_are_those_of_etcdctl() {
    let server = Server::start();
    server.text(["put", "ab", "1"]);
    assert_eq!(server.text(["get", "a", "--prefix=true", "--from-key=false", "--stream"]), "ab\n1\n");
    assert_eq!(server.text(["del", "a", "--prefix=false", "--range"]), "0\n");

    let status = server.text(["endpoint", "status", "--cluster=false", "-w", "simple"]);
    let columns: Vec<_> = status.trim_end().split(", ").collect();
    assert_eq!((columns.len(), columns[8]), (16, "true"), "{status}");
    let members = server.json(["member", "list", "--hex"]);
    assert_eq!([&members["header"]["member_id"], &members["members"][0]["ID"]], [columns[1]; 2]);
}

#[test]
fn lines_of_standard_input_start_watches() {
    let server = Server::start();
    server.text(["put", "a", "1"]);
    let mut command = server.command(["watch", "-i"]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut running = command.spawn().expect("the binary was built");
    let mut input = running.stdin.take().expect("is piped");
    writeln!(input, "frob a\n\nwatch a --rev 1").expect("reads its input");
    let mut lines =
        std::io::BufRead::lines(std::io::BufReader::new(running.stdout.take().expect("is piped")));
    let mut next = || [(); 3].map(|()| lines.next().expect("there is a line").expect("is text"));
    assert_eq!(next(), ["PUT", "a", "1"]);
    writeln!(input, "watch \"b c\" --rev 1").expect("reads its input");
    server.text(["put", "b c", "2"]);
    assert_eq!(next(), ["PUT", "b c", "2"]);
    server.text(["put", "a", "3"]);
    assert_eq!(next(), ["PUT", "a", "3"]);
    // Closing standard input makes the command exit.
    drop(input);
    let output = running.wait_with_output().expect("exits");
    assert!(output.status.success(), "{output:?}");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(errors.starts_with("Error: invalid command: frob a: "), "{errors}");
}

#[test]
fn the_directory_of_a_stopped_member_can_be_defragmented() {
    let mut server = Server::start();
    server.text(["put", "a", "1"]);
    let data = server.member.settings.data_dir.to_str().expect("is text").to_owned();
    failure(&run(&mut folkmoot(["defrag", "--data-dir", &data]), ""), 1);
    server.member.stop();
    assert!(text(&run(&mut folkmoot(["defrag", "--data-dir", &data]), "")).contains(&data));
    server.restart();
    assert_eq!(server.text(["get", "a"]), "a\n1\n");
}

#[test]
fn a_check_can_compact_and_defragment_afterwards() {
    let server = Server::start();
    server.run(["check", "perf", "--duration", "1s", "--auto-compact", "--auto-defrag"]);
    let hash = &server.json(["endpoint", "hashkv"])[0]["HashKV"];
    assert_eq!(hash["compact_revision"], hash["header"]["revision"]);
}

#[test]
fn a_snapshot_has_the_status_and_the_flags_of_etcdctl() {
    let server = Server::start();
    server.text(["put", "a", "1"]);
    let folder = tempfile::tempdir().expect("a temporary directory");
    let file = folder.path().join("backup.db");
    let data = folder.path().join("data");
    let file = file.to_str().expect("is text");
    let data = data.to_str().expect("is text");
    server.text(["snapshot", "save", file]);
    let status = server.json(["snapshot", "status", file]);
    assert_eq!((&status["revision"], status["hash"].is_u64()), (&2.into(), true), "{status}");
    assert_eq!(status["totalSize"], fs::metadata(file).expect("was written").len() - 32);
    assert!(status["totalKey"].as_u64() > Some(0), "{status}");

    let restore = ["snapshot", "restore", file, "--data-dir", data, "--skip-hash-check", "--drop-auth"];
    let bump = ["--bump-revision", "1000"];
    assert!(failure(&run(folkmoot(restore).args(bump).arg("--keep-revision"), ""), 2).contains("exclude"));
    let restored = text(&run(folkmoot(restore).args(bump).arg("--mark-compacted"), ""));
    let expected = format!("Snapshot restored to {data} at revision 1002\nData of ");
    assert!(restored.starts_with(&expected), "{restored}");
    assert!(server.text(["snapshot", "status", file, "-w", "table"]).contains("TOTAL KEYS"));
}
