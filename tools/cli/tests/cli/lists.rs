//! Every list is a table with a header, has a JSON form, and reports when it is empty.

use std::collections::BTreeSet;
use std::process::Output;

use serde_json::{Value, json};

use crate::support::{Server, eventually, failure, folkmoot, post, run, spawn, text};

/// Each command that lists, with its header. `URL` stands for the destination of backups.
const LISTS: [(&str, &str); 26] = [
    ("alarm list", "MEMBER ALARM"),
    ("backup list URL", "TIME REVISION SIZE NAME"),
    ("config history shop", "RELEASE TIME AUTHOR KIND STATE ITEMS MESSAGE"),
    ("config list", "NAMESPACE RELEASE TIME AUTHOR KIND READERS"),
    ("config readers shop", "ID USER PROCESS LABELS RELEASE STATE REASON"),
    ("config settings shop", "NAME TYPE DEFAULT PUBLISHED RUNNING DESCRIPTION"),
    ("context list", "NAME CURRENT ENDPOINTS USER ENVIRONMENT"),
    ("endpoint hashkv", "ENDPOINT HASH HASH REVISION"),
    ("endpoint health", "ENDPOINT HEALTH TOOK ERROR"),
    (
        "endpoint status",
        "ENDPOINT ID LEADER LEARNER VERSION REVISION DB SIZE IN USE QUOTA TERM INDEX APPLIED ERRORS",
    ),
    ("environment list", "NAME KEYS READABLE SELECTED"),
    ("history key", "REVISION TIME USER ADDRESS VALUE"),
    ("job list", "NAME SCHEDULE STATE REPLICAS LAST RUN RESULT"),
    ("job runs report", "TICK ATTEMPT STATE RUNNER STARTED DURATION SKIPPED ERROR"),
    ("lease list", "ID TTL REMAINING"),
    ("locks", "NAME KIND HOLDER SINCE TOKEN WAITERS"),
    ("member list", "ID NAME STATUS ROLE PEER URLS CLIENT URLS"),
    ("problem list", "SUBJECT PROBLEM SINCE CAUSE COMMAND"),
    ("queue list", "NAME MESSAGES HELD RETRYING DEAD"),
    ("queue show mail", "ID STATE BYTES ATTEMPTS SINCE NEXT ERROR"),
    ("registry list", "NAMESPACE SERVICE INSTANCES UP DEGRADED DOWN PAUSED VERSIONS ZONES"),
    ("registry list -A", "NAMESPACE SERVICE INSTANCES UP DEGRADED DOWN PAUSED VERSIONS ZONES"),
    ("registry list api", "ID ADDRESS HEALTH WEIGHT ZONE VERSION ATTRIBUTES SINCE REASON"),
    ("role list", "ROLE READ WRITE"),
    ("token list", "NAME STATE ROLES EXPIRES LAST USED CREATED BY"),
    ("user list", "USER ROLES"),
];

fn run_line(server: &Server, line: &str) -> Output {
    run(server.command(line.split(' ')).env("HOME", server.folder.path()), "")
}

/// Returns the lines of a table, with one blank between their words.
fn rows(table: &str) -> Vec<String> {
    table.lines().map(|line| Vec::from_iter(line.split_whitespace()).join(" ")).collect()
}

/// Returns the commands at or below `path` that have no subcommands, according to the help.
fn commands(path: &str) -> BTreeSet<String> {
    let words = if path.is_empty() { "--all" } else { path };
    let output = run(folkmoot(["help"]).args(words.split_whitespace()), "");
    let help = String::from_utf8_lossy(&output.stdout);
    let Some(usage) = help.lines().find(|line| line.starts_with("Usage: ")) else { return BTreeSet::new() };
    if !usage.ends_with("<COMMAND>") {
        return BTreeSet::from([path.trim().to_owned()]);
    }

    // A word that is no command has no page, and so adds nothing.
    let words = help.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    let names = words.filter(|word| word.starts_with(char::is_lowercase) && *word != "help");
    BTreeSet::from_iter(names).into_iter().flat_map(|name| commands(&format!("{path} {name}"))).collect()
}

#[test]
fn every_list_command_is_tested() {
    let existing: BTreeSet<_> = commands("").into_iter().filter(|path| path.ends_with(" list")).collect();
    let groups = LISTS.iter().filter_map(|(line, _)| line.split_once(" list"));
    let tested: BTreeSet<_> = groups.map(|(group, _)| format!("{group} list")).collect();
    assert_eq!(existing, tested);
}

#[test]
fn an_empty_list_is_reported_only_on_standard_error() {
    let server = Server::start();
    let folder = tempfile::tempdir().expect("a temporary directory");
    let url = format!("file://{}", folder.path().display());

    let is_never_empty = |line: &str| line.starts_with("endpoint") || line.starts_with("member");
    for (line, _) in LISTS.into_iter().filter(|(line, _)| !is_never_empty(line)) {
        let output = run_line(&server, &line.replace("URL", &url));
        assert!(output.stdout.is_empty() && !output.stderr.is_empty(), "{line}: {output:?}");
        // Scripts ask `job runs` whether a job has run.
        assert_eq!(output.status.success(), !line.starts_with("job runs"), "{line}: {output:?}");
    }
}

#[test]
fn every_list_has_a_header_and_a_json_form() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let url = format!("file://{}", folder.path().display());
    let mut server = Server::start();
    server.member.settings.flags.push(format!("--backup-to={url}"));
    server.restart();

    for line in [
        "put key value",
        "put key value --environment prod",
        "put .folkmoot/recipes/mail/queue x",
        "put mail/items/1 hello",
        "registry expect missing --min 1",
        "config set shop colour green",
        "user add kim:secret",
        "role add deployer",
        "token create pipeline --role deployer",
        "context set other --endpoints 127.0.0.1:1",
        "backup now",
    ] {
        text(&run_line(&server, line));
    }
    let _instance = server.spawn(["registry", "register", "api", "h:1"]);
    let _lock = server.spawn(["lock", "deploy"]);
    let _job = server.spawn(["every", "report", "1s", "--", "true"]);
    let _reader = server.spawn(["config", "exec", "shop", "--prefix", "APP_", "--", "sleep", "600"]);

    let check = |(line, header): (&str, &str)| {
        let line = line.replace("URL", &url);
        let print = |flags: &str| {
            let output = run_line(&server, &format!("{line}{flags}"));
            let exit_code = if line == "problem list" { 3 } else { 0 };
            assert_eq!(output.status.code(), Some(exit_code), "{output:?}");
            String::from_utf8(output.stdout).expect("is text")
        };
        eventually(&line, || !run_line(&server, &line).stdout.is_empty());

        let header = header.to_owned();
        for flags in ["", " -w table"] {
            let table = print(flags);
            // Each history of backups has a title above its table.
            let title_lines = if line.starts_with("backup") { 2 } else { 0 };
            assert_eq!(rows(&table)[title_lines], header, "{line}{flags}: {table}");
            assert!(rows(&table).len() > title_lines + 1, "{line}{flags}: {table}");
        }

        let simple = print(" -w simple");
        assert!(!simple.is_empty() && !rows(&simple).contains(&header), "{line}: {simple}");
        let document: Value = serde_json::from_str(&print(" -w json")).expect(&line);
        assert!(document.is_array() || document.is_object(), "{line}: {document}");
    };

    // An alarm stops writes and makes the member unhealthy, so it comes last.
    let [alarms, others @ ..] = LISTS;
    others.into_iter().for_each(check);
    let alarm = json!({ "action": "ACTIVATE", "alarm": "NOSPACE", "memberID": "1" });
    post(server.member.settings.client, "maintenance/alarm", "", &alarm);
    check(alarms);
}

#[test]
fn a_missing_format_is_refused_before_the_request() {
    let server = Server::start();
    for line in ["put key value -w table", "config set shop colour green -w fields"] {
        let refusal = failure(&run_line(&server, line), 2);
        assert!(refusal.contains("use one of: simple, json"), "{refusal}");
    }
    assert_eq!(server.text(["get", "", "--prefix"]), "");

    for line in ["put key value -w fields", "delete key -w fields", "inspect -w table"] {
        assert_ne!(run_line(&server, line).status.code(), Some(2), "{line}");
    }
    let mut put = server.command(["put", "key", "value"]);
    assert_eq!(text(&run(put.env("FOLKMOOT_WRITE_OUT", "table"), "")), "OK\n");
}

#[test]
fn services_are_listed_with_their_health_in_one_namespace_or_in_all() {
    let server = Server::start();
    let register = |flags: &str| {
        let mut instance = spawn(&mut server.command(format!("registry register {flags}").split(' ')));
        assert_ne!(instance.lines().next(), "");
        instance
    };
    let _instances = [
        register("api h:1 --id a --version 1 --zone x"),
        register("api h:2 --id b --version 2"),
        register("cart h:3 --namespace shop"),
    ];
    server.text(["registry", "drain", "api", "b"]);
    // No registry can have this namespace.
    server.text(["put", "services/kratos:/api/a", "{}"]);

    let api = "default api 2 1 0 0 1 1,2 x";
    assert_eq!(rows(&server.text(["registry", "list"]))[1..], [api]);
    assert_eq!(rows(&server.text(["registry", "list", "-A"]))[1..], [api, "shop cart 1 1 0 0 0 - -"]);
    let cart = json!({
        "namespace": "shop", "name": "cart", "instances": 1, "up": 1, "degraded": 0, "down": 0, "paused": 0,
        "versions": [], "zones": [],
    });
    assert_eq!(server.json(["registry", "list", "--all-namespaces"])[1], cart);
    failure(&server.run(["registry", "list", "-A", "--namespace", "shop"]), 2);
}
