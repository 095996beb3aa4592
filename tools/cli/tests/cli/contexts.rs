//! Named contexts. `tools/console/web/tests/single-sign-on.test.ts` covers their logins, which need a browser.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use crate::support::{HANG_TIMEOUT, Server, failure, folkmoot, run, spawn, text};

fn command(home: &Path, line: &str) -> Command {
    let mut command = folkmoot(line.split_whitespace());
    command.env("HOME", home).env("FOLKMOOT_COMMAND_TIMEOUT", format!("{HANG_TIMEOUT:?}"));
    command
}

#[test]
fn a_context_applies_only_to_its_own_endpoints() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let server = Server::start();
    server.text(["user", "add", "root:secret"]);
    server.text(["auth", "enable"]);
    let own = server.endpoint();
    let other = &own.strip_prefix("http://").map_or_else(|| format!("http://{own}"), str::to_owned);

    fs::write(home.join("password"), "secret").unwrap();
    let set = format!("context set prod --endpoints {own} --user root --password-file password");
    text(&run(command(home, &set).current_dir(home), ""));
    text(&run(&mut command(home, "context use prod"), ""));

    for context in ["", "--context=prod"] {
        for flag in [None, Some(own), Some(other)] {
            for variable in [None, Some(own), Some(other)] {
                let mut whoami = command(home, &format!("whoami {context}"));
                whoami.args(flag.map(|endpoint| format!("--endpoints={endpoint}")));
                let output = run(whoami.env("ETCDCTL_ENDPOINTS", variable.unwrap_or_default()), "");

                let given = if context.is_empty() { flag.or(variable) } else { flag };
                match (given == Some(other), context) {
                    (false, _) => assert!(text(&output).contains("User: root")),
                    (true, "") => assert!(failure(&output, 1).contains("user name is empty")),
                    (true, _) => assert!(failure(&output, 2).contains("other endpoints")),
                }
            }
        }
    }

    // A user on the command line does not inherit the password file.
    failure(&run(&mut command(home, "whoami --user root"), ""), 2);
    let mut etcdctl = command(home, &format!("get a --endpoints {own}"));
    let output = run(etcdctl.arg0("etcdctl").env("FOLKMOOT_CONTEXT", "prod"), "");
    assert!(failure(&output, 1).contains("user name is empty"));
}

#[test]
fn a_context_saves_a_password_command_that_flags_and_variables_replace() {
    let home = tempfile::tempdir().unwrap();
    let line = |words: &str| command(home.path(), words);
    let server = Server::start();
    server.text(["user", "add", "root:secret"]);
    server.text(["auth", "enable"]);
    let set = format!("context set prod --endpoints {} --user root --password-command", server.endpoint());

    text(&run(line(&set).arg("[ $PWD = / ] && echo secret"), ""));
    text(&run(&mut line("context use prod"), ""));
    assert!(text(&run(&mut line("whoami"), "")).contains("User: root"));

    failure(&run(&mut line("whoami --user root"), ""), 2);
    let mut with_file = line("whoami");
    with_file.env("FOLKMOOT_PASSWORD_FILE", "missing");
    assert!(failure(&run(&mut with_file, ""), 1).contains("password file"));
    assert!(failure(&run(with_file.arg("--password-command=exit 7"), ""), 1).contains("exit status: 7"));

    // The inner command finds the context's password command, and must not run it.
    let nested = format!("'{}' whoami >&2 && echo secret", env!("CARGO_BIN_EXE_folkmoot"));
    let output = run(line("whoami --password-command").arg(nested), "");
    assert!(failure(&output, 1).contains("exit status: 1"));

    let shared = home.path().join("shared.json");
    fs::write(&shared, r#"{"current": "a", "contexts": {"a": {"password_command": "true"}}}"#).unwrap();
    fs::set_permissions(&shared, fs::Permissions::from_mode(0o666)).unwrap();
    let output = run(line("whoami").env("FOLKMOOT_CONTEXTS_FILE", shared), "");
    assert!(failure(&output, 1).contains("could change a password command"));
}

#[test]
fn a_child_inherits_the_context() {
    let home = tempfile::tempdir().unwrap();
    let output = |line: &str| run(&mut command(home.path(), line), "");
    let server = Server::start();
    text(&output(&format!("context set prod --endpoints {}", server.endpoint())));
    text(&output("context set other --endpoints 127.0.0.1:1"));
    text(&output("context use other"));

    let mut lock = command(home.path(), "--context prod lock z --");
    let program = lock.get_program().to_owned();
    text(&run(lock.arg(program).args(["put", "a", "1"]), ""));
    assert_eq!(server.text(["get", "a"]), "a\n1\n");

    let mut lock = command(home.path(), "--context prod lock z -- env");
    for name in ["USER", "PASSWORD", "ENDPOINTS", "CACERT", "INSECURE_SKIP_TLS_VERIFY"] {
        lock.env(format!("FOLKMOOT_{name}"), "canary").env(format!("ETCDCTL_{name}"), "canary");
    }
    let variables = text(&run(&mut lock, ""));
    assert!(variables.contains("FOLKMOOT_CONTEXT=prod") && !variables.contains("canary"));
}

#[test]
fn an_unsafe_or_damaged_file_is_reported_and_stops_no_explicit_command() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join(".config/folkmoot/contexts.json");
    let output = |line: &str| run(&mut command(home.path(), line), "");
    let warning = |line: &str| {
        let output = output(line);
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    let server = Server::start();
    let address = server.endpoint().trim_start_matches("http://");

    text(&output(&format!("context set prod --endpoints {address}")));
    for mode in [0o666, 0o640, 0o602, 0o600] {
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        assert_eq!(warning("get a --context prod").contains("chmod 600"), mode != 0o600);
    }

    let explicit = format!("get a --endpoints http://{address}");
    for damaged in ["", "{"] {
        fs::write(&path, damaged).unwrap();
        assert!(warning(&explicit).contains("continuing without a context"));
        for line in ["get a", &format!("get a --endpoints {address}"), &format!("{explicit} --context prod")]
        {
            assert!(failure(&output(line), 1).contains("cannot read the contexts"));
        }
    }
}

#[test]
fn the_file_keeps_concurrent_changes_and_its_errors_repeat_no_secret() {
    const WRITERS: usize = 8;
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let output = |line: &str| run(&mut command(home, line), "");

    let set = |number| spawn(&mut command(home, &format!("context set c{number} --endpoints 127.0.0.1:1")));
    for mut writer in Vec::from_iter((0..WRITERS).map(set)) {
        assert!(writer.wait().success());
    }
    assert_eq!(text(&output("context list -w simple")).lines().count(), WRITERS);

    text(&output("context use c0"));
    assert_eq!(text(&output("context current")), "c0\n");
    text(&output("context delete c0"));
    assert!(failure(&output("context current"), 1).contains("none is current"));
    assert!(failure(&output("get a --context c0"), 1).contains("no such context"));
    assert!(
        !failure(&output("context set c --endpoints 127.0.0.1:1 --user kim:SEKRET"), 2).contains("SEKRET")
    );

    let path = home.join(".config/folkmoot/contexts.json");
    let damaged = r#"{"contexts": "SEKRET"}"#;
    fs::write(&path, damaged).unwrap();
    for line in ["get a", "context use --none"] {
        let error = failure(&output(line), 1);
        assert!(error.contains("line 1") && !error.contains("SEKRET"), "{error}");
    }
    assert_eq!(fs::read_to_string(path).unwrap(), damaged);
}
