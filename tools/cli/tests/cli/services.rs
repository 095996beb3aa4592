//! Tests `status`, `service show` and `service delete`, with real processes.

use folkmoot_client::Client;
use folkmoot_client::recipes::registry::{Instance, Policy};
use serde_json::Value;
use tokio::runtime::Runtime;

use crate::support::{Process, STORES, Server, eventually, failure, run, spawn, text};

fn output(server: &Server, line: &str) -> String {
    text(&run(&mut server.command(line.split(' ')), ""))
}

/// Returns all lines on standard error.
fn refused(server: &Server, line: &str, code: i32) -> String {
    let result = run(&mut server.command(line.split(' ')), "");
    assert_eq!(result.status.code(), Some(code), "{result:?}");
    String::from_utf8_lossy(&result.stderr).into_owned()
}

fn start_as(server: &Server, instance: &str, line: &str) -> Process {
    spawn(server.command(line.split(' ')).env("FOLKMOOT_INSTANCE_ID", instance))
}

/// Returns the text at `pointer` of each entry in one list of a service's summary.
fn shown(server: &Server, service: &str, list: &str, pointer: &str) -> Vec<String> {
    let result = server.run(["service", "show", service, "-w", "json"]);
    let summary: Value = serde_json::from_slice(&result.stdout).unwrap_or_default();
    let entries = summary[list].as_array().into_iter().flatten();
    entries.filter_map(|entry| Some(entry.pointer(pointer)?.as_str()?.to_owned())).collect()
}

/// Omits the notes of open problems, which the Raft leader writes and removes at any moment.
fn keys(server: &Server) -> Vec<String> {
    let keys = output(server, "get  --prefix --keys-only");
    keys.split_whitespace().filter(|key| !key.contains("/.open.")).map(str::to_owned).collect()
}

#[test]
fn a_service_is_shown_with_its_own_work_and_its_neighbours() {
    for kind in STORES {
        let server = Server::start_as(kind);
        let _processes = [
            start_as(&server, "orders-1", "registry register orders h:1 --attr folkmoot-calls=ledger"),
            start_as(&server, "orders-1", "every invoices 1s -- false"),
            start_as(&server, "orders-1", "elect indexer a"),
            start_as(&server, "shop-1", "registry register shop h:2 --attr folkmoot-calls=orders"),
            start_as(&server, "shop-1", "every report 1s -- false"),
            start_as(&server, "shop-1", "elect crawler a"),
        ];
        output(&server, "config set orders rps s3cret");

        eventually("all problems", || {
            String::from_utf8_lossy(&server.run(["status"]).stdout).contains("2 problems")
        });
        eventually("the leaders", || {
            shown(&server, "orders", "elections", "/name") == ["indexer"]
                && shown(&server, "shop", "elections", "/name") == ["crawler"]
        });
        assert_eq!(shown(&server, "orders", "jobs", "/name"), ["invoices"]);
        assert_eq!(shown(&server, "orders", "problems", "/subject/name"), ["invoices"]);
        assert_eq!(shown(&server, "orders", "callers", "/service/name"), ["shop"]);
        assert_eq!(shown(&server, "ledger", "callers", "/service/name"), ["orders"]);

        let page = output(&server, "service show orders");
        assert!(page.starts_with("orders: 1 of 1 instance healthy, 1 problem\n"), "{page}");
        assert!(
            page.contains("ledger  no instances") && page.contains("\nrps ") && !page.contains("report"),
            "{page}"
        );
        assert!(
            !output(&server, "service show orders -w json").contains("s3cret") && !page.contains("s3cret")
        );
        assert!(failure(&server.run(["service", "show", "order"]), 1).contains("service not found"));
        assert_eq!(server.run(["status"]).status.code(), Some(3));
    }
}

#[test]
fn a_weight_lasts_while_the_instance_rewrites_its_record() {
    let server = Server::start();
    let mut instance = start_as(&server, "a", "registry register api h:1");
    instance.lines().next();

    output(&server, "service weigh api a 7");
    output(&server, "service drain api a");
    output(&server, "service drain api a --undo");

    assert_eq!(server.json(["service", "list", "api"])[0]["weight"], 7);
    output(&server, "service weigh api a 0");
    assert!(output(&server, "service show api").starts_with("api: 0 of 1 instance healthy"));
    assert!(output(&server, "status").contains("0 of 1 service available"));
    assert!(failure(&server.run(["service", "weigh", "api", "b", "7"]), 1).contains("instance not found"));
}

#[test]
fn r_28_another_client_counts_while_the_process_has_one_service() {
    let server = Server::start();
    let runtime = Runtime::new().unwrap();
    let connect = || runtime.block_on(Client::connect([server.endpoint()])).unwrap().default_registry();
    let own = connect();
    let other = connect();
    let adapter = connect();
    let callees = |service| shown(&server, service, "callees", "/service/name");

    let _shop = runtime.block_on(own.register(Instance::new("shop", "h:1")).open()).unwrap();
    runtime.block_on(adapter.balancer("orders", Policy::P2c)).unwrap();
    eventually("the adapter's call", || callees("shop") == ["orders"]);

    let _admin = runtime.block_on(other.register(Instance::new("admin", "h:2")).open()).unwrap();
    runtime.block_on(adapter.balancer("unclear", Policy::P2c)).unwrap();
    runtime.block_on(other.balancer("users", Policy::P2c)).unwrap();
    runtime.block_on(own.balancer("search", Policy::P2c)).unwrap();
    eventually("each client's call", || {
        callees("shop") == ["orders", "search"] && callees("admin") == ["users"]
    });
}

#[test]
fn a_retired_service_leaves_nothing_behind_and_takes_nothing_of_another() {
    let server = Server::start();
    for line in ["put apps/orders-v2/a 1", "config set orders-v2 rps 1", "service expect orders-v2 --min 1"] {
        output(&server, line);
    }
    let mut caller = start_as(&server, "shop-1", "registry register shop h:2 --attr folkmoot-calls=orders");
    caller.lines().next();
    let of_others = keys(&server);

    // The job has any name, so only its declaration ties it to the service.
    let runtime = Runtime::new().unwrap();
    let declarations =
        runtime.block_on(Client::connect([server.endpoint()])).unwrap().declarations("orders", "default");
    runtime.block_on(declarations.declare(&["invoices".into()], None)).unwrap();
    let mut processes = [
        start_as(&server, "orders-1", "registry register orders h:1 --drain 1ms"),
        start_as(&server, "worker-1", "every invoices 1s -- true"),
    ];
    for line in [
        "service add orders",
        "config set orders rps 10",
        "put apps/orders/cursor 7",
        r#"put services/default/orders/static {"Addr":"h:3"}"#,
        "service expect orders --min 1",
        "problems threshold job-runs-long 3h invoices",
    ] {
        output(&server, line);
    }
    eventually("the start", || {
        shown(&server, "orders", "jobs", "/name") == ["invoices"]
            && shown(&server, "orders", "instances", "/id").len() == 2
    });

    let refusal = refused(&server, "service delete orders --yes", 1);
    assert!(
        refusal.contains("Instances are still registered") && refusal.contains("runs the job invoices"),
        "{refusal}"
    );
    runtime.block_on(declarations.close());
    for process in &mut processes {
        process.signal(rustix::process::Signal::TERM);
        process.wait();
    }

    let before = keys(&server);
    assert!(output(&server, "service delete orders --dry-run").contains("the job invoices"));
    assert!(refused(&server, "service delete orders", 2).contains("still called by shop"));
    assert_eq!(keys(&server), before);

    output(&server, "service delete orders --yes");
    assert_eq!(keys(&server), of_others);
    assert!(
        !output(&server, "role list").contains("orders") && !output(&server, "token list").contains("orders")
    );
    assert!(refused(&server, "service delete orders --yes", 1).contains("nothing to delete"));
}

#[test]
fn a_service_that_crashed_is_no_problem_once_it_is_retired() {
    let server = Server::start();
    assert!(output(&server, "status").contains("Cluster       no problems; 1 of 1 member up"));
    output(&server, "problems threshold service-lost 0s");
    start_as(&server, "a", "registry register api h:1 --ttl 2s").lines().next();
    eventually("the loss", || shown(&server, "api", "problems", "/kind") == ["service-lost"]);

    output(&server, "service delete api --yes");

    assert!(output(&server, "status").contains("Applications  no problems (1 dismissed)"));
}

#[test]
fn a_service_is_retired_by_its_name_and_only_when_it_runs_in_no_namespace() {
    let server = Server::start();
    for line in ["service add orders", "config set orders rps 10", "put apps/orders/cursor 7"] {
        output(&server, line);
    }
    let mut instance = start_as(&server, "a", "registry register orders h:1 --namespace west --drain 1ms");
    instance.lines().next();
    let before = keys(&server);

    assert!(refused(&server, "service delete orders --yes", 1).contains("still registered as west/orders"));
    for name in ["west/orders", "typo/orders", "", "/", "default/", "default.nodes/a"] {
        for flag in ["--yes", "--access-only"] {
            refused(&server, &format!("service delete {name} {flag}"), 2);
        }
    }
    assert_eq!(keys(&server), before);
    assert!(output(&server, "role list").contains("service/orders"));

    instance.signal(rustix::process::Signal::TERM);
    instance.wait();
    output(&server, "service expect orders --namespace west --min 1");
    output(&server, "service delete orders --yes");
    assert_eq!(keys(&server), [""; 0]);
}

#[test]
fn a_user_who_cannot_see_all_namespaces_retires_nothing() {
    let server = Server::start();
    for line in [
        "config set orders rps 10",
        "role add ops",
        "role permit ops --register default --publish orders",
        "user add kim:kim",
        "user grant-role kim ops",
        "user add root:root",
        "auth enable",
    ] {
        output(&server, line);
    }

    let refusal = refused(&server, "service delete orders --yes --user kim:kim", 1);

    assert!(refusal.contains("read all of services/"), "{refusal}");
    assert_eq!(output(&server, "config get orders rps --user kim:kim").trim(), "10");
}
