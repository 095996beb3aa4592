//! A token that has ended never works again: each kind of token, with each end, after each event.

use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use super::member::{Member, Members, eventually, run_text};
use crate::support::{folkmoot, post, run, text};

#[derive(Clone, Copy, PartialEq, Debug)]
enum End {
    Expiry,
    NewPassword,
    NewUser,
    Disabled,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Event {
    Crash,
    Restart,
    Restore,
    NewCluster,
    Join,
    CatchUp,
    Pause,
    Snapshot,
}

const SHORT_TTL: Duration = Duration::from_secs(2);

fn log_in(member: &Member, name: &str) -> String {
    let login = json!({ "name": name, "password": "x" });
    let response = post(member.process.settings.client, "auth/authenticate", "", &login);
    response["token"].as_str().unwrap_or_default().to_owned()
}

/// Returns whether the call succeeds. It may fail only because of its token.
fn accepts(member: &Member, token: &str, method: &str, body: &Value) -> bool {
    let response = post(member.process.settings.client, method, token, body);
    let Some(error) = response["message"].as_str() else { return true };
    assert!(error.contains("invalid auth token") || error.contains("auth store is old"), "{method}: {error}");
    false
}

fn as_root(member: &Member, method: &str, body: &Value) {
    eventually(method, || accepts(member, &log_in(member, "root"), method, body).then_some(()));
}

fn add_user(member: &Member, name: &str) {
    as_root(member, "auth/user/add", &json!({ "name": name, "password": "x" }));
    as_root(member, "auth/user/grant", &json!({ "user": name, "role": "root" }));
}

fn start_with_users(member: &mut Member) {
    member.start();
    add_user(member, "root");
    add_user(member, "ann");
    as_root(member, "auth/enable", &json!({}));
}

fn ended_token(member: &Member, end: End, event: Event) -> String {
    // The token gets an auth revision that the backup has not reached.
    for number in 0..2 {
        as_root(member, "auth/role/add", &json!({ "name": format!("{event:?}{number}") }));
    }
    let token = log_in(member, "ann");
    match end {
        // Polling would keep a simple token alive.
        End::Expiry => thread::sleep(SHORT_TTL),
        End::NewPassword => as_root(member, "auth/user/changepw", &json!({ "name": "ann", "password": "x" })),
        End::NewUser => {
            as_root(member, "auth/user/delete", &json!({ "name": "ann" }));
            add_user(member, "ann");
        }
        End::Disabled => {
            as_root(member, "auth/disable", &json!({}));
            as_root(member, "auth/enable", &json!({}));
        }
    }
    token
}

fn wipe(member: &mut Member) {
    member.process.kill();
    std::fs::remove_dir_all(&member.process.settings.data_dir).unwrap();
}

fn restore(member: &mut Member, backup: &str) {
    wipe(member);
    let settings = &member.process.settings;
    let mut command = folkmoot(["snapshot", "restore", backup, "--name", &settings.name]);
    command.args([
        "--initial-cluster",
        &settings.initial_cluster,
        "--initial-cluster-token",
        &settings.token,
    ]);
    command
        .args(["--initial-advertise-peer-urls", &settings.peer_url(), "--data-dir"])
        .arg(&settings.data_dir);
    text(&run(&mut command, ""));
    member.start();
}

/// Returns the cases in which an ended token was accepted.
fn revivals(is_signed: bool, end: End) -> Vec<(End, Event)> {
    use Event::{CatchUp, Crash, Join, NewCluster, Pause, Restart, Restore, Snapshot};
    let mut members = Members::prepare(1, "one");
    let mut observer = members.joiner("m1");
    let mut voter = members.0.remove(0);
    let [secret, backup] =
        ["key", "db"].map(|name| voter.process.settings.log.with_extension(name).display().to_string());
    std::fs::write(&secret, "secret").unwrap();
    let ttl = if end == End::Expiry { SHORT_TTL.as_secs() } else { 3600 };
    let kind = match is_signed {
        true => format!("--auth-token=jwt,sign-method=HS256,priv-key={secret},ttl={ttl}s"),
        false => format!("--auth-token-ttl={ttl}"),
    };
    for member in [&mut voter, &mut observer] {
        member
            .process
            .settings
            .flags
            .extend([&kind, "--bcrypt-cost=4", "--snapshot-catchup-entries=2"].map(String::from));
    }
    start_with_users(&mut voter);
    let key = json!({ "key": "YQ==" });
    let mut found = Vec::new();
    for event in [Crash, Restart, Restore, NewCluster, Join, CatchUp, Pause, Snapshot] {
        match event {
            Restore => _ = run_text(&voter.endpoint(), ["snapshot", "save", &backup, "--user=root:x"]),
            CatchUp | Snapshot => _ = observer.process.kill(),
            Pause => assert!(observer.process.pause()),
            _ => {}
        }
        let token = ended_token(&voter, end, event);
        match event {
            Crash => voter.start(),
            Restart => {
                voter.process.stop();
                voter.start();
            }
            Restore => restore(&mut voter, &backup),
            NewCluster => {
                wipe(&mut voter);
                start_with_users(&mut voter);
            }
            Join => {
                let added = json!({ "peerURLs": [observer.process.settings.peer_url()], "isObserver": true });
                as_root(&voter, "cluster/member/add", &added);
                observer.start();
            }
            CatchUp => observer.start(),
            Pause => assert!(observer.process.resume()),
            Snapshot => {
                // Otherwise the leader keeps all entries since the snapshot of the join.
                voter.start();
                (0..40).for_each(|_| as_root(&voter, "kv/put", &key));
                observer.start();
                assert!(observer.log().contains("received a snapshot"));
            }
        }
        for member in [&voter, &observer].into_iter().filter(|member| member.process.pid().is_some()) {
            eventually("a new token to work", || {
                accepts(member, &log_in(&voter, "ann"), "kv/range", &key).then_some(())
            });
            if ["kv/range", "kv/put"].iter().any(|method| accepts(member, &token, method, &key)) {
                found.push((end, event));
            }
        }
    }
    found
}

fn assert_no_revival(is_signed: bool) {
    let ends = [End::Expiry, End::NewPassword, End::NewUser, End::Disabled];
    assert_eq!(ends.map(|end| revivals(is_signed, end)).concat(), []);
}

#[test]
fn a_simple_token_that_has_ended_never_works_again() {
    assert_no_revival(false);
}

#[test]
fn a_signed_token_that_has_ended_never_works_again() {
    assert_no_revival(true);
}
