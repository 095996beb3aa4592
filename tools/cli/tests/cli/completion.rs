//! Completion of the names in a store, directly and through the script for bash.

use std::net::TcpListener;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use crate::support::{Server, eventually, folkmoot, run, text};

/// Returns the candidates for the last word of `line`. `command` supplies the environment.
fn complete(mut command: Command, line: &str) -> String {
    let output = run(command.args(["__complete", "folkmoot"]).args(line.split(' ')), "secret\n");
    assert_eq!(String::from_utf8_lossy(&output.stderr), "", "{line}");
    text(&output).lines().collect::<Vec<_>>().join(" ")
}

/// Returns the replies of the script for `line`. bash would replace `last_part` of it.
fn complete_in_bash(line: &str, last_part: &str) -> String {
    let script = r#"
        eval "$("$0" completion bash)"
        COMP_LINE="folkmoot $1" COMP_POINT=${#COMP_LINE}
        read -r _ _ function _ <<< "$(complete -p folkmoot)"
        "$function" "$0" "$2"
        echo -n "${COMPREPLY[*]}""#;
    let mut bash = Command::new("bash");
    bash.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    bash.args(["--norc", "-c", script, env!("CARGO_BIN_EXE_folkmoot"), line, last_part]);

    let output = run(&mut bash, "");
    assert_eq!(String::from_utf8_lossy(&output.stderr), "", "{line}");
    text(&output)
}

/// Repeats a completion until it has the expected result, because it times out on a busy machine.
fn expect(line: &str, expected: &str, complete: impl Fn() -> String) {
    eventually(&format!("{expected:?} after {line:?}"), || complete() == expected);
}

fn without_arguments() -> Command {
    folkmoot([""; 0])
}

#[test]
fn each_argument_completes_to_its_kind_of_names() {
    let server = Server::start();
    server.text(["config", "set", "gateway", "limit", "1"]);
    server.text(["config", "set", "shop", "limit", "1"]);
    for record in ["report/job", "billing/close/job", "mail/queue", "scheduler/election"] {
        server.text(["put", &format!(".folkmoot/recipes/{record}"), ""]);
    }
    server.text(["put", "team/.folkmoot/recipes/sweep/job", ""]);
    let _running = [
        server.spawn(["registry", "register", "api", "a:1"]),
        server.spawn(["registry", "register", "ledger", "a:2", "--namespace", "payments"]),
        server.spawn(["lock", "deploy"]),
    ];

    for (line, expected) in [
        ("registry list ", "api"),
        ("registry --namespace payments drain ", "ledger"),
        ("registry watch --namespace ", "default payments"),
        ("render --namespace=p", "--namespace=payments"),
        ("agent --namespace p", "payments"),
        ("config get ", "gateway shop"),
        ("config schema get s", "shop"),
        ("config exec shop --extends g", "gateway"),
        ("config diff shop --against g", "gateway"),
        ("job runs ", "billing/close report"),
        ("job pause --key-prefix team/ ", "sweep"),
        ("every r", "report"),
        ("queue show ", "mail"),
        ("leader s", "scheduler"),
        ("elect s", "scheduler"),
        ("lock d", "deploy"),
    ] {
        expect(line, expected, || complete(server.command([""; 0]), line));
    }
}

#[test]
fn credentials_come_from_the_line_or_the_environment_and_never_from_a_prompt() {
    let server = Server::start();
    server.text(["config", "set", "shop", "limit", "1"]);
    server.text(["user", "add", "root:secret"]);
    server.text(["user", "grant-role", "root", "root"]);
    server.text(["auth", "enable"]);

    let line = "--user root:secret config get ";
    expect(line, "shop", || complete(server.command([""; 0]), line));
    let line = "config get --user root ";
    expect(line, "shop", || {
        let mut command = server.command([""; 0]);
        command.env("FOLKMOOT_PASSWORD", "secret");
        complete(command, line)
    });

    for line in ["config get ", "config get --user root ", "config get --user root:wrong "] {
        assert_eq!(complete(server.command([""; 0]), line), "", "{line}");
    }
}

#[test]
fn a_store_that_never_responds_yields_no_names_and_no_error() {
    let silent = TcpListener::bind("127.0.0.1:0").expect("there are free ports");
    let endpoint = silent.local_addr().expect("is bound");

    // The test would hang if these timeouts applied.
    let line = format!("--endpoints {endpoint} --command-timeout 24h --dial-timeout 24h job runs ");
    assert_eq!(complete(without_arguments(), &line), "");
    assert_eq!(complete(without_arguments(), "--dial-timeout soon job runs "), "");
}

#[test]
fn bash_completes_safe_names_and_runs_no_part_of_the_line() {
    let server = Server::start();
    let folder = tempfile::tempdir().expect("a temporary directory");
    let witness = folder.path().join("ran");
    let attack = format!("$(touch {})", witness.display());
    for name in ["report", "eu:daily", &attack, "a\nb", "\x1b[2J", "*", "--force"] {
        server.text(["put", &format!(".folkmoot/recipes/{name}/job"), ""]);
    }

    let endpoint = server.endpoint();
    for (line, last_part, expected) in [
        (format!("--endpoints {endpoint} job runs "), "", "eu:daily report"),
        (format!("job runs --endpoints='{endpoint}' r"), "r", "report"),
        (format!("--endpoints {endpoint} job runs eu:d"), "d", "daily"),
        (format!("--endpoints {endpoint} job runs \"r"), "r", "report"),
        (format!("--endpoints {endpoint} job runs 'eu:d"), "eu:d", "eu:daily"),
        (format!("get \"{attack}\" --write-out=js"), "js", "json"),
    ] {
        expect(&line, expected, || complete_in_bash(&line, last_part));
    }
    assert!(!witness.exists());
}

#[test]
fn the_script_of_etcdctl_is_static() {
    let script = text(&run(folkmoot(["completion", "bash"]).arg0("etcdctl"), ""));
    assert!(script.contains("_etcdctl()") && !script.contains("__complete"), "{script}");
}
