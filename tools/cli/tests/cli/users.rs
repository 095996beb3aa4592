//! Users, roles and authentication: the commands print what etcdctl prints, and read passwords without showing them.

use std::fs::File;
use std::io::{BufReader, Read as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::process::{Output, Stdio};
use std::sync::mpsc;
use std::thread;

use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{LocalModes, tcgetattr};
use serde_json::Value;

use crate::support::{HANG_TIMEOUT, STORES, Server, etcdctl, failure, run, text};

/// Returns the words of a line, in which `''` is an empty word.
fn words(line: &str) -> Vec<&str> {
    line.split(' ').map(|word| if word == "''" { "" } else { word }).collect()
}

/// Returns the parts that must be equal for both tools: success, output and error message. Strips the response header,
/// which depends on the store, and the log lines that etcdctl prints before its error message.
fn visible(output: &Output) -> (bool, String, String) {
    // Only old versions of etcdctl print an empty prefix. `testing/compat/tools.py` compares that line with 3.7.
    let mut text = String::from_utf8_lossy(&output.stdout).replace(" (prefix )", "");
    if let Ok(mut document) = serde_json::from_str::<Value>(&text)
        && let Some(fields) = document.as_object_mut()
    {
        fields.remove("header");
        text = document.to_string();
    }
    let text = text.lines().filter(|line| !is_header(line)).collect::<Vec<_>>().join("\n");
    let errors = String::from_utf8_lossy(&output.stderr);
    let error = errors.lines().find(|line| line.starts_with("Error: ")).unwrap_or_default();
    // Under its own name, Folkmoot adds the details of a denial.
    let error = error.split_once(" user=").map_or(error, |(fact, _)| fact);
    (output.status.success(), text, error.to_owned())
}

fn is_header(line: &str) -> bool {
    ["\"ClusterID\"", "\"MemberID\"", "\"Revision\"", "\"RaftTerm\""]
        .iter()
        .any(|name| line.starts_with(name))
}

const USERS_AND_ROLES: &[&str] = &[
    "auth enable",
    "user list -w simple",
    "user add a:p",
    "user add a:p",
    "user add :p",
    "user add b --new-user-password q",
    "user add c:d --no-password",
    "user add '' --new-user-password q",
    "user list -w simple",
    "user list -w json",
    "role list -w fields",
    "role add r1",
    "role add r1",
    "role add ''",
    "role add r2 -w json",
    "role grant-permission r1 read k1",
    "role grant-permission r1 write k2 k9",
    "role grant-permission r1 readwrite k3/ --prefix",
    "role grant-permission r1 READ k4 --from-key",
    "role grant-permission r1 read '' --prefix",
    "role grant-permission r1 write ''",
    "role grant-permission r1 read zz aa",
    "role grant-permission none read a",
    "role get r1",
    "role get r1 -w json",
    "role get r1 -w fields",
    "role get none",
    "role list -w simple",
    "role list -w json",
    "role list -w fields",
    "user grant-role a r2",
    "user grant-role a r1",
    "user grant-role a r1",
    "user grant-role a none",
    "user grant-role none r1 -w fields",
    "user get a",
    "user get a -w json",
    "user get a --detail",
    "user get b",
    "user get b --detail",
    "user get none",
    "role revoke-permission r1 k1",
    "role revoke-permission r1 k1",
    "role revoke-permission r1 k2 k9",
    "role revoke-permission r1 k3/ --prefix",
    "role revoke-permission r1 k4 --from-key",
    "role revoke-permission r1 '' --prefix",
    "role revoke-permission r1 ''",
    "role revoke-permission none a",
    "role get r1",
    "user revoke-role a r2",
    "user revoke-role a r2",
    "role delete r1",
    "role delete r1",
    "user get a",
    "user delete b",
    "user delete b",
    "user add root:secret",
];

/// Enabling authentication creates the role `root` and grants it.
const WITH_AUTHENTICATION: &[&str] = &[
    "auth enable",
    "user list -w simple",
    "user list --user root:wrong",
    "user list -w simple --user root:secret",
    "user get root --user root --password secret",
    "role get root --user root:secret",
    "user get a --user a:p",
    "user get root --user a:p",
    "put k v --user a:p",
    "user delete root --user root:secret",
    "user revoke-role root root --user root:secret",
    "role delete root --user root:secret",
    "auth disable --user root:secret",
    "get k",
];

#[test]
fn user_and_role_output_matches_etcdctl() {
    for kind in STORES {
        let store = Server::start_as(kind);
        let other = Server::start_as(kind);
        for line in USERS_AND_ROLES.iter().chain(WITH_AUTHENTICATION) {
            let consent = line.ends_with("read '' --prefix").then_some("--all-keys");
            let ours = run(store.command(words(line)).args(consent), "");
            let theirs = run(&mut etcdctl(other.endpoint(), words(line)), "");
            assert_eq!(visible(&ours), visible(&theirs), "{line} {kind:?}");
        }
    }
}

#[test]
fn a_password_can_come_from_standard_input() {
    for kind in STORES {
        let store = Server::start_as(kind);
        assert_eq!(
            text(&store.run_with(["user", "add", "kim", "--interactive=false"], "a b\n")),
            "User kim created\n"
        );
        assert_eq!(text(&store.run_with(["user", "add", "root"], "secret\nsecret\n")), "User root created\n");
        let different = store.run_with(["user", "add", "ann"], "one\ntwo\n");
        assert!(failure(&different, 2).ends_with("Error: given passwords are different"));
        assert!(
            failure(&store.run_with(["user", "passwd", "kim"], "\n"), 2).ends_with("Error: empty password")
        );
        // Empty input is rejected, because it suggests that an earlier command in the pipeline failed.
        failure(&store.run(["user", "passwd", "kim", "--interactive=false"]), 2);
        store.text(["auth", "enable"]);
        assert!(store.text(["user", "get", "kim", "--user", "kim:a b"]).starts_with("User: kim\n"));
        let changed = ["user", "passwd", "kim", "--interactive=false", "--user", "root:secret"];
        assert_eq!(text(&store.run_with(changed, "new\n")), "Password updated\n");
        store.text(["user", "get", "kim", "--user", "kim:new"]);
        assert!(
            failure(&store.run(["user", "get", "kim", "--user", "kim:a b"]), 1)
                .contains("authentication failed")
        );
    }
}

/// A pseudo-terminal, seen from the side of the terminal emulator.
struct Terminal {
    screen: File,
    shown: mpsc::Receiver<u8>,
    /// The slave side of the pseudo-terminal. Holding it keeps the terminal open.
    device: File,
}

impl Terminal {
    fn open() -> Self {
        let screen = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).expect("a pty is available");
        grantpt(&screen).and_then(|()| unlockpt(&screen)).expect("the pty is unlocked");
        let path = ptsname(&screen, Vec::<u8>::new()).expect("has a name");
        let path = std::ffi::OsStr::from_bytes(path.as_bytes()).to_owned();
        let device = File::options().read(true).write(true).open(path).expect("was unlocked");
        let screen = File::from(screen);
        let (sender, shown) = mpsc::channel();
        let output = screen.try_clone().expect("a free file descriptor");
        thread::spawn(move || {
            BufReader::new(output).bytes().map_while(Result::ok).try_for_each(|byte| sender.send(byte))
        });
        Self { screen, shown, device }
    }

    fn input(&self) -> Stdio {
        self.device.try_clone().expect("a free file descriptor").into()
    }

    /// Reads until the terminal's output ends with `text`.
    fn wait_for(&self, text: &str) -> String {
        let mut shown = Vec::new();
        while !shown.ends_with(text.as_bytes()) {
            shown.push(self.shown.recv_timeout(HANG_TIMEOUT).expect(text));
        }
        String::from_utf8(shown).expect("is text")
    }

    fn enter(&mut self, line: &str) {
        writeln!(self.screen, "{line}").expect("the terminal is open");
    }

    fn shows_input(&self) -> bool {
        tcgetattr(&self.screen).expect("is a terminal").local_modes.contains(LocalModes::ECHO)
    }
}

#[test]
fn a_password_is_not_shown_on_the_terminal() {
    for kind in STORES {
        let store = Server::start_as(kind);
        let mut terminal = Terminal::open();
        let mut command = store.command(["user", "add", "kim"]);
        command.stdin(terminal.input()).stderr(terminal.input()).stdout(Stdio::piped());
        let running = command.spawn().expect("the binary was built");
        terminal.wait_for("Password of kim: ");
        assert!(!terminal.shows_input());
        terminal.enter("secret");
        let shown = terminal.wait_for("Type password of kim again for confirmation: ");
        assert!(!shown.contains("secret"), "{shown}");
        terminal.enter("secret");
        assert_eq!(text(&running.wait_with_output().expect("exits")), "User kim created\n");
        assert!(terminal.shows_input());
    }
}

#[test]
fn the_status_of_authentication_needs_no_user() {
    // Tested against Folkmoot only, because etcd 3.4 does not have this call.
    let store = Server::start();
    assert_eq!(store.text(["auth", "status"]), "Authentication Status: false\nAuthRevision: 1\n");
    store.text(["user", "add", "root:secret"]);
    store.text(["auth", "enable"]);
    assert_eq!(store.json(["auth", "status"])["enabled"], true);
}

#[test]
fn c_11_a_password_in_the_wrong_place_is_not_repeated() {
    let server = Server::start();
    for line in [
        "user add kim canary",
        "put k my canary",
        "get k --endpoints root:canary",
        "get k --user a --password-file canary",
    ] {
        let output = run(&mut server.command(words(line)), "");
        assert!(!output.status.success() && !format!("{output:?}").contains("canary"), "{output:?}");
    }
}
