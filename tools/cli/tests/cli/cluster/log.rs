//! The log reports elections and fatal errors, and has the texts that start scripts wait for.

use std::os::unix::net::UnixDatagram;

use serde_json::json;

use super::REMOVED;
use super::member::{Member, Members, eventually, run_text};
use crate::support::{folkmoot, post, run};

const CONNECTED: &str = "established TCP streaming connection with remote peer";
const OTHER_CLUSTER: &str = r#""error":"cluster ID mismatch""#;
const OTHER_MEMBER: &str = "ignored streaming request; ID mismatch";
const FATAL: &str = r#""level":"fatal""#;

/// Waits for a line that contains all these texts.
fn wait_for(member: &Member, texts: &[&str]) {
    let matches = |line: &str| texts.iter().all(|text| line.contains(text));
    eventually(&format!("{texts:?}"), || member.log().lines().any(matches).then_some(()));
}

#[test]
fn all_members_log_each_new_leader_with_the_cause() {
    let members = Members::start(3, "one");
    for step in [1, 1, 1, 2, 2, 2] {
        let at = members.leader();
        let old = &members.0[at];
        let new = &members.0[(at + step) % 3];
        let id = new.id();
        run_text(&old.endpoint(), ["move-leader", &id]);
        let term = format!("at term {}\"", new.status()["raftTerm"]);
        wait_for(old, &["became follower", &term, "transfer requested by a client"]);
        wait_for(new, &["became candidate", &term, "transfer to this member"]);
        wait_for(new, &["became leader", &term, "a quorum granted the vote"]);
        for member in &members.0 {
            wait_for(member, &[&format!("{id} {term}")]);
        }
    }
}

#[test]
fn all_members_log_changes_of_members_and_alarms() {
    let members = Members::start(2, "one");
    let all_log = |texts: &[&str]| members.0.iter().for_each(|member| wait_for(member, texts));
    let endpoint = members.0[0].endpoint();
    let mut joiner = members.joiner("m2");
    let url = joiner.process.settings.peer_url();
    run_text(&endpoint, ["member", "add", "m2", "--peer-urls", &url, "--learner"]);
    joiner.start();
    let id = joiner.id();
    all_log(&["added member", &id]);
    run_text(&endpoint, ["member", "update", &id, "--peer-urls", "http://127.0.0.1:1"]);
    all_log(&["updated member", &id]);
    run_text(&endpoint, ["member", "remove", &id]);
    all_log(&["removed member", &id]);
    for (action, text) in [("ACTIVATE", "alarm raised"), ("DEACTIVATE", "alarm disarmed")] {
        let request = json!({"action": action, "memberID": 1, "alarm": "NOSPACE"});
        post(members.0[0].process.settings.client, "maintenance/alarm", "", &request);
        all_log(&[text, "NoSpace"]);
    }
}

#[test]
fn a_removed_member_does_not_report_readiness_to_systemd() {
    let mut members = Members::start(2, "one");
    let leader = members.leader();
    let endpoint = members.0[leader].endpoint();
    let gone = &mut members.0[1 - leader];
    run_text(&endpoint, ["member", "remove", &gone.id()]);
    gone.wait();
    let settings = &gone.process.settings;
    let path = settings.data_dir.with_extension("notify");
    let url = settings.client_url();
    let socket = UnixDatagram::bind(&path).expect("is new");
    socket.set_nonblocking(true).expect("is open");
    let line = format!(
        "serve --listen-client-urls={url} --advertise-client-urls={url} --listen-peer-urls={} --data-dir",
        settings.peer_url()
    );
    let ended = run(folkmoot(line.split(' ')).arg(&settings.data_dir).env("NOTIFY_SOCKET", path), "");
    assert!(ended.status.success(), "{ended:?}");
    let mut state = [0; 16];
    let length = socket.recv(&mut state).expect("was sent before the exit");
    assert_eq!(String::from_utf8_lossy(&state[..length]), "STOPPING=1");
}

/// Bitnami's start script waits for one of five texts, and discards the data after all but the first.
#[test]
fn a_returning_member_logs_whether_it_still_belongs_to_the_cluster() {
    for expected in [CONNECTED, REMOVED, OTHER_MEMBER, OTHER_CLUSTER, FATAL] {
        let mut members = Members::start(1, "one");
        let mut returning = members.joiner("m1");
        let stays = &mut members.0[0];
        let url = returning.process.settings.peer_url();
        let endpoint = stays.endpoint();
        run_text(&endpoint, ["member", "add", "m1", "--peer-urls", &url, "--learner"]);
        returning.start();
        let id = returning.id();
        returning.process.stop();
        match expected {
            REMOVED => _ = run_text(&endpoint, ["member", "remove", &id]),
            OTHER_MEMBER => {
                run_text(&endpoint, ["member", "update", &id, "--peer-urls", "http://127.0.0.1:1"]);
                // The id of a new member is derived from its URLs and the current second.
                let urls = format!("{url},http://127.0.0.1:2");
                run_text(&endpoint, ["member", "add", "m2", "--peer-urls", &urls, "--observer"]);
            }
            OTHER_CLUSTER => {
                stays.process.settings.token = "other".into();
                stays.process.settings.data_dir.set_extension("other");
                stays.start();
            }
            FATAL => returning.process.settings.client = stays.process.settings.client,
            _ => {}
        }
        returning.spawn();
        wait_for(&returning, &[expected]);
        match expected {
            REMOVED => assert!(!returning.log().contains("ready to serve")),
            OTHER_CLUSTER => wait_for(stays, &["request cluster ID mismatch"]),
            _ => {}
        }
        for text in [REMOVED, OTHER_MEMBER, OTHER_CLUSTER, FATAL] {
            assert!(!stays.log().contains(text), "{text}");
            assert_eq!(returning.log().contains(text), text == expected, "{text}");
        }
    }
}

#[test]
fn an_error_that_ends_the_process_is_logged_as_fatal_with_all_log_settings() {
    for fault in
        ["--election-timeout=1", "--data-dir=/dev/null/a", "--audit-log=absent/a", "--auth-token=jwt"]
    {
        for (format, fatal) in [("json", FATAL), ("console", "\tfatal\t")] {
            for (level, output) in [("info", "stderr"), ("error", "log"), ("fatal", "stderr")] {
                let folder = tempfile::tempdir().expect("temp dir");
                let url = "http://127.0.0.1:0";
                let line = format!(
                    "serve --listen-client-urls={url} --advertise-client-urls={url} --listen-peer-urls={url} \
                     --log-format={format} --log-level={level} --log-outputs={output} {fault}"
                );
                let ended = run(folkmoot(line.split(' ')).current_dir(folder.path()), "");
                assert_eq!(ended.status.code(), Some(1), "{line}");
                let log =
                    String::from_utf8(std::fs::read(folder.path().join(output)).unwrap_or(ended.stderr))
                        .unwrap();
                assert_eq!(log.matches(fatal).count(), 1, "{line}\n{log}");
            }
        }
    }
}
