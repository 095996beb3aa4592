"""Nodes: their records, checks and maintenance, outside nodes, and their names in DNS."""

import itertools
import json
import random
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from stage import kill, request, until
from test_keys import Relay

both_stores = pytest.mark.parametrize("stage", ["folkmoot", "etcd"], indirect=True)
CONSUL_FILE = """
node_meta { rack = "r1" room = "a" }
check { id = "disk" ttl = "1h" status = "passing" }
service { name = "web" port = 80 }
"""


def start_second_agent(stage, *flags):
    """Starts the node n2, and returns its process and its HTTP port."""
    port = stage.port()
    listeners = [f"--http-listen=127.0.0.1:{port}", "--dns-listen=off", "--xds-listen=off"]
    own = ["--node=n2", "--advertise-address=127.0.0.2", f"--data-dir={stage.folder / 'n2'}"]
    process = stage.start("n2", *stage.client, "agent", *listeners, *own, *flags)
    until(lambda: request(port, "/v1/catalog/nodes").status == 200)
    until(lambda: "n2" in [node["Node"] for node in request(port, "/v1/catalog/nodes").body])
    return process, port


def put(stage, path, body="", **options):
    response = stage.api(f"/v1/{path}", body, **options)
    assert response.status == 200, response.body


def names(stage):
    return [node["Node"] for node in stage.api("/v1/catalog/nodes").body]


def checks(stage, node):
    return {check["CheckID"]: check["Status"] for check in stage.api(f"/v1/health/node/{node}").body}


def problems(stage, *words):
    """Returns the problems of hosts and services."""
    listed = subprocess.run([*stage.client, "problems", *words, "-w", "json"], stdout=subprocess.PIPE, check=False)
    return [problem for problem in json.loads(listed.stdout) if problem["subject"]["kind"] in ("host", "service")]


def console_rows(stage, call):
    headers = {"Origin": stage.store.url, "Content-Type": "application/json"}
    return request(stage.client_port, f"/console/api/{call}", {}, "POST", headers).body["rows"]


def stored(stage, key):
    return json.loads(stage.cli("get", key, "-w", "json"))["kvs"][0]


def health_for_sdks(stage, instance, *flags):
    record = stage.cli("get", f"services/default/{instance}", "--print-value-only", *flags)
    return json.loads(record)["Metadata"]["health"]


def outside(node, **fields):
    return {"Node": node, "Address": "10.0.0.9", **fields}


@both_stores
def test_an_agent_without_services_is_a_node_until_it_stops(stage):
    stage.start_agent()
    until(lambda: names(stage))
    first = stage.api("/v1/catalog/nodes")
    assert [node["Node"] for node in first.body] == ["n1"]
    assert stage.api("/v1/agent/members").body == [stage.api("/v1/agent/self").body["Member"]]
    assert stage.api("/v1/catalog/node/n2").body is None

    with ThreadPoolExecutor() as pool:
        blocked = pool.submit(stage.api, f"/v1/catalog/nodes?index={first.headers['X-Consul-Index']}")
        until(lambda: stage.metric("blocking_queries") == 1)
        second, _ = start_second_agent(stage, "--ttl=2", "--node-meta=rack:r2")
        assert blocked.result().body[1]["Meta"]["rack"] == "r2"

    kill(second)
    until(lambda: names(stage) == ["n1"])
    assert "NXDOMAIN" in stage.dig("n2.node.folkmoot")
    stage.cli("problems", "threshold", "service-lost", "0s")
    assert problems(stage, "service:") == []


def test_a_dead_agent_is_reported_once_with_its_services(stage):
    second, port = start_second_agent(stage, "--ttl=5")
    for name in ["api", "web"]:
        assert request(port, "/v1/agent/service/register", {"Name": name, "Port": 80}).status == 200
    [row] = console_rows(stage, "services/hosts")
    assert (row["namespace"], row["name"], row["address"], row["has_agent"]) == ("default", "n2", "127.0.0.2", True)
    assert [row["name"] for row in console_rows(stage, "services/list")] == ["api", "web"]
    stage.cli("problems", "threshold", "service-lost", "0s")

    kill(second)

    until(lambda: [len(problem.get("effects", [])) for problem in problems(stage)] == [2])
    [host] = problems(stage, "host:default/n2")
    assert host["kind"] == "host-down" and "instances of api, web" in host["cause"]
    assert "crashed or was cut off" in stage.cli(*host["command"].split()[1:])
    for selector in ["web", "default/web"]:
        [outage] = problems(stage, selector)
        assert "its agent on host n2" in outage["cause"] and "start its agent" in outage["next_step"]

    stage.cli("problems", "dismiss", "host:n2")
    assert [problem["subject"]["name"] for problem in problems(stage)] == ["api", "web"]
    start_second_agent(stage)
    until(lambda: problems(stage, "--all") == [])


def test_a_stopped_agent_stays_a_healthy_node_for_its_ttl_and_is_no_problem(stage):
    stage.start_agent()
    stage.cli("problems", "threshold", "host-down", "0s")
    second, _ = start_second_agent(stage, "--ttl=10")

    second.terminate()

    until(lambda: "The agent of host n2 stopped" in stage.cli("events", "host:"))
    assert checks(stage, "n2?consistent") == {"serfHealth": "passing"}
    until(lambda: names(stage) == ["n1"])
    assert problems(stage, "host:") == []


def test_a_failed_node_takes_its_instances_out_also_across_a_restart(stage):
    stage.write("consul.d/node.hcl", CONSUL_FILE)
    flags = [f"--services-dir={stage.folder / 'consul.d'}", "--node-meta=room:b"]
    stage.start_agent(*flags)
    until(lambda: stage.addresses("web"))
    assert {'"rack=r1"', '"room=b"'} <= set(stage.dig("N1.node.default.folkmoot", "TXT", "+short").split())
    assert stage.api("/v1/agent/check/deregister/disk", "").status == 403
    put(stage, "agent/check/register", {"Name": "load", "TTL": "1h", "Status": "passing"})

    for path, health, status in [
        ("check/fail/disk", "DOWN", 503),
        ("check/warn/load", "DOWN", 503),
        ("check/pass/disk", "DEGRADED", 429),
        ("check/deregister/load", "UP", 200),
        ("maintenance?enable=true&reason=kernel", "MAINTENANCE", 503),
    ]:
        put(stage, f"agent/{path}")
        assert health_for_sdks(stage, "web/web@n1") == health
        assert stage.api("/v1/agent/health/service/name/web").status == status
        assert bool(stage.addresses("web")) == (status != 503)
        assert bool(stage.api("/v1/health/service/web?passing").body) == (status == 200)
    assert checks(stage, "n1") == {"_node_maintenance": "critical", "disk": "passing", "serfHealth": "passing"}

    keys = ["services/default.nodes/n1/agent", "services/default/web/web@n1"]
    before = {key: stored(stage, key) for key in keys}
    revision = stage.revision()
    kill(stage.agent)
    stage.start_agent(*flags)
    until(lambda: all(stored(stage, key)["lease"] != before[key]["lease"] for key in keys))
    assert all(stored(stage, key)["create_revision"] == before[key]["create_revision"] for key in keys)
    for past in range(revision, stage.revision() + 1):
        assert health_for_sdks(stage, "web/web@n1", f"--rev={past}") == "MAINTENANCE"
    assert stage.api("/v1/agent/checks").body["_node_maintenance"]["Notes"] == "kernel"

    put(stage, "agent/maintenance?enable=false")
    put(stage, "agent/check/fail/disk")
    stage.write("consul.d/node.hcl", 'node_meta { consul-x = "y" }')
    assert "node.hcl" in stage.api("/v1/agent/reload", "").body
    stage.write("consul.d/node.hcl", 'service { name = "web" port = 80 }')
    put(stage, "agent/reload")
    until(lambda: checks(stage, "n1") == {"serfHealth": "passing"} and stage.addresses("web"))


def test_nodes_are_served_and_maintenance_is_kept_during_an_outage(stage):
    stage.start_agent()
    stage.register(Name="web", Port=80)
    put(stage, "catalog/register", outside("db"))
    stage.stop_agent()
    stage.store.kill()

    stage.start_agent()
    assert names(stage) == ["db", "n1"]
    assert stage.metric("nodes_incomplete") == 1
    put(stage, "agent/maintenance?enable=true")
    stage.store.start()
    until(lambda: health_for_sdks(stage, "web/web@n1") == "MAINTENANCE")


def use_a_role_without_nodes(stage, *grants):
    for command in [
        "user add root:secret",
        "user grant-role root root",
        "role add agent",
        "role permit agent --register default",
        *grants,
        "user add agent:secret",
        "user grant-role agent agent",
        "auth enable",
    ]:
        stage.cli(*command.split())
    stage.client.append("--user=agent:secret")


@pytest.mark.parametrize("flags", [[], ["--on-demand"]])
def test_cached_nodes_are_forgotten_with_the_right_to_read_them(stage, flags):
    record = json.dumps({"Addr": "10.0.0.9", "Metadata": {"node": "db"}})
    stage.cli("put", "services/default.nodes/db/catalog", record)
    use_a_role_without_nodes(stage, "role permit agent --discover default.nodes")
    stage.start_agent(*flags)
    until(lambda: "10.0.0.9" in stage.dig("db.node.folkmoot"))
    stage.stop_agent()
    stage.start_agent(*flags)

    # The change shows that the watch runs when the right is revoked.
    stage.client[-1] = "--user=root:secret"
    stage.cli("put", "services/default.nodes/db/catalog", record.replace("10.0.0.9", "10.0.0.8"))
    until(lambda: "10.0.0.8" in stage.dig("db.node.folkmoot"))
    stage.cli("role", "revoke-permission", "agent", "services/default.nodes/", "--prefix")
    stage.cli("delete", "services/default.nodes/db/catalog")
    until(lambda: "SERVFAIL" in stage.dig("db.node.folkmoot"))


def test_an_agent_without_the_right_to_nodes_goes_on_and_reports_it(stage):
    use_a_role_without_nodes(stage)
    stage.start_agent()

    stage.register(Name="web", Port=80)
    assert stage.addresses("web") == ["127.0.0.1"]
    put(stage, "agent/maintenance?enable=true")
    [row] = stage.api("/v1/health/service/web").body
    assert {check["CheckID"]: check["Status"] for check in row["Checks"]}["_node_maintenance"] == "critical"
    assert stage.api("/v1/catalog/register", outside("db")).status == 403
    until(lambda: stage.metric("node_unpublished_since_seconds"))
    until(lambda: "--register default.nodes" in stage.log("agent"))


def test_maintenance_outlasts_a_damaged_file(stage):
    folder = stage.folder / "agent.folkmoot"
    stage.start_agent()
    stage.register(Name="web", Port=80)
    stage.register(Name="own", Port=80)
    put(stage, "agent/service/maintenance/own?enable=true")
    put(stage, "agent/maintenance?enable=true")
    stage.register(Name="late", Port=80)
    kill(stage.agent)

    [file] = folder.glob("node-1/*.json")
    file.write_text("{")
    stage.start_agent()
    assert "damaged file" in stage.api("/v1/agent/checks").body["_node_maintenance"]["Notes"]
    until(lambda: "node starts in maintenance" in stage.log("agent"))

    put(stage, "agent/maintenance?enable=false")
    assert list(stage.api("/v1/agent/checks").body) == ["_service_maintenance:own"]
    saved_maintenance = [json.loads(file.read_text())[2] for file in folder.glob("services-1/*.json")]
    assert saved_maintenance.count(True) == 1


@both_stores
def test_an_outside_node_is_restored_from_its_instances(stage):
    stage.start_agent()
    key = "services/default.nodes/db/catalog"
    without_list = json.dumps({"Addr": "10.0.0.9", "Metadata": {"node": "DB"}})
    for damage in [("put", key, "junk"), ("put", key, without_list), ("delete", key)]:
        for instance in ["a", "b/c"]:
            put(stage, "catalog/register", outside("DB", Service={"ID": instance, "Service": "pg"}))

        for action, fields, left in [
            ("register", {"Address": "10.7.7.7"}, 2),
            ("deregister", {"ServiceID": "b/c"}, 1),
            ("deregister", {}, 0),
        ]:
            stage.cli(*damage)
            put(stage, f"catalog/{action}", {"Node": "db", **fields})
            rows = stage.api("/v1/catalog/service/pg").body
            assert len(rows) == left
            if action == "register":
                assert {row["Address"] for row in rows} == {"10.7.7.7"}


def test_records_of_other_writers_appear_on_a_node_and_cannot_describe_another(stage):
    for key, address, node in [
        ("default/api/1", "10.0.0.1:80", ""),
        ("default/web/1", "10.0.0.1:81", ""),
        ("default/web/web@old", "10.0.0.2:80", "old"),
        ("default.nodes/forged/agent", "10.6.6.6", "old"),
    ]:
        stage.cli("put", f"services/{key}", json.dumps({"Addr": address, "Metadata": {"node": node}}))
    stage.cli("put", "services/default.nodes/db/catalog", "{")
    stage.start_agent()
    put(stage, "catalog/register", outside("db"))

    assert names(stage) == ["10.0.0.1", "db", "n1"]
    assert [member["Addr"] for member in stage.api("/v1/agent/members").body] == ["127.0.0.1"]
    assert len(stage.api("/v1/catalog/node/10.0.0.1").body["Services"]) == 2
    for action in ["register", "deregister"]:
        assert stage.api(f"/v1/catalog/{action}", outside("n1")).status == 409


def test_an_instance_defines_no_node_whatever_its_record_states(stage):
    lease = int(stage.cli("lease", "grant", "600").split()[1], 16)
    dead = {"id": "serfHealth", "name": "dead", "status": "DOWN"}
    stage.start_agent()

    for number, (is_named, is_outside, is_leased) in enumerate(itertools.product([True, False], repeat=3)):
        node = f"db{number}"
        stated = {"is_outside": is_outside, "checks": [{"state": dead, "details": {"kind": ""}}]}
        details = json.dumps({"node_address": "10.6.6.6", "node": stated})
        metadata = {"node": node * is_named, "health": "DOWN", "checks": [dead], "attrs": {"consul-details": details}}
        record = {"Addr": "10.6.6.6:80" if is_named else f"{node}:80", "Metadata": metadata}
        stage.store.put(f"services/default/blog/blog@{node}", json.dumps(record), lease=lease * is_leased)
        stage.api("/v1/catalog/service/blog?consistent")
        put(stage, "catalog/deregister", {"Node": node, "CheckID": "unknown"})

        assert "10.6.6.6" not in stage.dig(f"{node}.node.folkmoot") + json.dumps(stage.api("/v1/catalog/nodes").body)
        assert "serfHealth" not in [check["CheckID"] for check in stage.api("/v1/health/state/critical").body]
        put(stage, "catalog/register", outside(node, SkipNodeUpdate=True))
        assert stage.dig(f"{node}.node.folkmoot", "+short").split() == ["10.0.0.9"]


@pytest.mark.parametrize("flags", [[], ["--on-demand"]])
def test_r_23_an_agent_refuses_a_second_spelling(stage, flags):
    stage.store.put("services/default/pay/1", json.dumps({"Addr": "10.0.0.1:80"}))
    stage.start_agent(*flags)

    refusals = [stage.api("/v1/agent/service/register", {"Name": "Pay", "Port": 80})]
    if not flags:
        refusals.append(stage.api("/v1/catalog/register", outside("db", Service={"Service": "PAY"})))
    for refusal in refusals:
        assert refusal.status == 409 and 'registered="pay"' in refusal.body
    assert stage.api("/v1/agent/services").body == {}

    stage.register(Name="pay", Port=80)
    until(lambda: stage.addresses("pay") == ["10.0.0.1", "127.0.0.1"])


def test_an_agent_on_demand_reads_single_nodes(stage):
    _, port = start_second_agent(stage, "--node-meta=rack:r2")
    request(port, "/v1/agent/service/register", {"Name": "web"})
    stage.start_agent("--on-demand")

    assert stage.dig("n2.node.folkmoot", "+short").split() == ["127.0.0.2"]
    assert "NXDOMAIN" in stage.dig("n3.node.folkmoot")
    assert stage.api("/v1/health/service/web").body[0]["Node"]["Meta"]["rack"] == "r2"
    assert stage.api("/v1/catalog/nodes").status == 501
    assert stage.api("/v1/catalog/deregister", {"Node": "n3"}).status == 501


@both_stores
def test_an_outside_node_follows_generated_requests(stage):
    stage.start_agent()
    rng = random.Random(72)
    services = {}
    stated = {}
    for _ in range(80):
        instance = rng.choice(["a", "b/c"])
        check = rng.choice("xyz")
        put(stage, "catalog/register", outside("db"))
        match rng.choices(["service", "check", "no service", "no check", "no node"], [4, 6, 1, 2, 1])[0]:
            case "service":
                services[instance] = rng.choice(["pg", "redis"])
                put(stage, "catalog/register", outside("DB", Service={"ID": instance, "Service": services[instance]}))
            case "check":
                status = rng.choice(["passing", "critical"])
                stated[check] = {"CheckID": check, "ServiceID": rng.choice(["", *services]), "Status": status}
                put(stage, "catalog/register", outside("db", Check=stated[check]))
            case "no service":
                services.pop(instance, None)
                stated = {name: one for name, one in stated.items() if one["ServiceID"] != instance}
                put(stage, "catalog/deregister", {"Node": "db", "ServiceID": instance})
            case "no check":
                stated.pop(check, None)
                put(stage, "catalog/deregister", {"Node": "db", "CheckID": check})
            case "no node":
                services.clear()
                stated.clear()
                put(stage, "catalog/deregister", {"Node": "db"})
                assert names(stage) == ["n1"]

        assert checks(stage, "db") == {name: one["Status"] for name, one in stated.items()}
        failed = {one["ServiceID"] for one in stated.values() if one["Status"] == "critical"}
        passing = {one for one, name in services.items() if name == "pg" and not failed & {"", one}}
        assert {row["Service"]["ID"] for row in stage.api("/v1/health/service/pg?passing").body} == passing


@both_stores
def test_two_agents_fill_an_outside_node_and_each_change_of_it_is_atomic(stage):
    stage.start_agent()
    ports = [stage.http, start_second_agent(stage)[1]]

    def register(number):
        body = outside("db", Service={"ID": str(number), "Service": "pg"})
        return request(ports[number % 2], "/v1/catalog/register", body).status

    with ThreadPoolExecutor(2) as pool:
        assert set(pool.map(register, range(140))) == {200}
    assert len(stage.api("/v1/catalog/node-services/db?consistent").body["Services"]) == 140

    stage.stop_agent()
    relay = Relay(stage)
    stage.start_agent()
    until(lambda: not stage.metric("view_stale"))

    # The drain comes between the agent's read and its write, and hits the last key of the transaction.
    last_key = "services/default/pg/99@db"
    drained = stage.cli("get", last_key, "--print-value-only").replace('"UP"', '"DRAINING"')
    relay.before_first(b"10.9.9.9", lambda: stage.store.put(last_key, drained))
    put(stage, "catalog/register", outside("db", Address="10.9.9.9"))
    assert [row["Address"] for row in stage.api("/v1/catalog/service/pg").body] == ["10.9.9.9"] * 139
    assert health_for_sdks(stage, "pg/99@db") == "DRAINING"
    records = json.loads(stage.cli("get", "services/default/pg/", "--prefix", "-w", "json"))["kvs"]
    assert len({record["mod_revision"] for record in records}) == 1

    put(stage, "catalog/deregister", {"Node": "db"})
    assert stage.service_names() == []


def test_an_outside_host_name_is_an_alias_and_keeps_its_drain(stage):
    stage.start_agent()
    body = outside("db", Address="db.example.invalid", Service={"Service": "pg", "Port": 5432})
    put(stage, "catalog/register", body)
    assert stage.addresses("pg") == stage.dig("db.node.folkmoot", "+short").split() == ["db.example.invalid."]

    revision = stage.revision()
    put(stage, "catalog/register", body)
    for status, refused in [
        (409, outside("n1")),
        (400, outside("a/b")),
        (400, outside("db", Address="http://db")),
        (400, outside("db", Check={"Name": "c", "ServiceID": "unknown"})),
        (400, outside("db", NodeMeta={"large": "x" * 50_000})),
    ]:
        assert stage.api("/v1/catalog/register", refused).status == status
    assert "or a port" in stage.api("/v1/catalog/register", outside("db", Address="db:5432")).body
    assert stage.revision() == revision

    stage.cli("registry", "drain", "pg", "pg@db")
    put(stage, "catalog/register", body)
    assert health_for_sdks(stage, "pg/pg@db") == "DRAINING"


def test_scopes_and_shares_cover_nodes(stage):
    scopes = {"services": "register:*", "own": "node:n1", "db": "node:db register:pg", "all": "node:* register:*"}
    tokens = {name: name.ljust(32, "x") for name in scopes}
    file = stage.write("tokens", "".join(f"{tokens[name]} {scopes[name]}\n" for name in scopes))
    stage.start_agent(f"--http-token-file={file}", "--max-memory-bytes=64MiB")

    def status(name, path, body):
        return stage.api(f"/v1/{path}", body, headers={"X-Consul-Token": tokens[name]}).status

    for path, body, allowed in [
        ("agent/maintenance?enable=true", "", "own"),
        ("agent/check/deregister/_node_maintenance", "", "own"),
        ("agent/check/register", {"Name": "load", "TTL": "1h"}, "own"),
        ("agent/check/pass/load", "", "own"),
        ("agent/check/deregister/load", "", "own"),
        ("agent/reload", "", "own"),
        ("catalog/register", outside("db1", Service={"Service": "pg"}), "db"),
        ("catalog/register", outside("db1", Service={"Service": "web"}), "all"),
        ("catalog/deregister", {"Node": "db1"}, "db"),
    ]:
        assert {status(name, path, body) for name in scopes if name not in (allowed, "all")} == {403}, path
        assert status(allowed, path, body) == 200

    large = {"Service": "pg", "Meta": {"padding": "x" * 50_000}}
    assert {status("db", "catalog/register", outside(f"db{at}", Service=large)) for at in range(15)} == {200, 507}
    assert status("all", "catalog/register", outside("other", Service=large)) == 200


def test_a_full_record_still_receives_the_health_of_its_node(stage):
    stage.start_agent()
    stage.register(Name="web", Meta={"padding": "x" * 62_000})
    put(stage, "agent/check/register", {"Name": "load", "TTL": "1h", "Notes": "x" * 7000})
    assert stage.statuses("web") == ["critical"]
    assert stage.api("/v1/agent/check/register", {"Name": "more", "TTL": "1h", "Notes": "x" * 43_000}).status == 400


def test_a_node_has_room_for_consuls_largest_meta_data_and_for_many_checks(stage):
    meta = {f"{at:0128}": "v" * 512 for at in range(64)}
    of_file = [{"id": f"c{at}", "ttl": "1h"} for at in range(64)]
    stage.write("consul.d/node.json", {"node_meta": meta})
    stage.start_agent("--services-dir=consul.d")
    stage.register(Name="web", Checks=[{"TTL": "1h"}] * 31)
    put(stage, "agent/service/maintenance/web?enable=true")
    put(stage, "catalog/register", outside("db", NodeMeta=meta, Service={"Service": "pg"}))

    for service in "web", "pg":
        assert meta.items() <= stage.api(f"/v1/catalog/service/{service}").body[0]["NodeMeta"].items()
    assert len(stage.statuses("web")) == 32

    stage.write("consul.d/node.json", {"checks": of_file})
    put(stage, "agent/reload")
    until(lambda: {check["id"] for check in of_file} <= checks(stage, "n1").keys())

    # Each quote takes four bytes in the record, which couldn't hold this node.
    assert stage.api("/v1/agent/check/register", {"Name": "q", "TTL": "1h", "Notes": '"' * 16_000}).status == 400


def test_the_parts_that_are_left_out_are_named(stage):
    stage.start_agent()
    parts = {"acl/tokens": "ACL", "query": "prepared queries", "event/list": "events", "agent/connect/ca": "Connect"}
    for path, name in parts.items():
        response = stage.api(f"/v1/{path}")
        assert response.status == 501 and name in response.body


@both_stores
def test_an_operator_begins_and_ends_the_maintenance_of_a_host_through_the_store(stage):
    stage.start_agent()
    stage.register(Name="web", Port=80)
    stage.wait_for_node()

    for reason in "reboot", "new disk":
        stage.cli("registry", "maintenance", "N1", "--reason", reason)
        assert reason in stage.cli("registry", "list", "web")
    assert health_for_sdks(stage, "web/web@n1") == "MAINTENANCE"
    stage.cli("registry", "drain", "web", "web@n1")
    assert stage.cli("registry", "drain", "web", "web@n1", "--undo") == "web@n1 is maintenance\n"
    stage.cli("registry", "maintenance", "n1", "--undo")
    assert health_for_sdks(stage, "web/web@n1") == "UP"

    kill(stage.agent)
    for host, cause in ("n1", "hasn't confirmed"), ("n9", "no agent runs"):
        refused = subprocess.run([*stage.client, "registry", "maintenance", host], capture_output=True, check=False)
        assert refused.returncode == 1
        assert cause in refused.stderr.decode()
    stage.start_agent()
    assert "_node_maintenance" not in checks(stage, "n1")


def test_r_20_a_drain_outlasts_the_expiry_of_its_agent(stage):
    stage.start_agent()
    stage.register(Name="web", Port=80)
    stage.cli("registry", "drain", "web", "web@n1")

    kill(stage.agent)
    stage.cli("lease", "revoke", f"{stored(stage, 'services/default/web/web@n1')['lease']:x}")
    stage.start_agent()
    until(lambda: stage.cli("get", "services/default/web/web@n1"))
    assert health_for_sdks(stage, "web/web@n1") == "DRAINING"
