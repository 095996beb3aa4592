"""The agent's responses in Consul's format: across agents and restarts, and when the store refuses a write."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from stage import kill, until

REGISTER = "/v1/agent/service/register"


def index(stage, path):
    return int(stage.api(f"/v1/{path}").headers["X-Consul-Index"])


def start_store_with_room_for_one_instance(stage):
    stage.store.start("--prefix-quotas=services/default/:keys=1")


def test_every_agent_gives_back_what_was_registered(stage):
    stage.start_agent()
    fields = {"Address": "a.invalid", "Port": 80, "Tags": ["b", "a"], "Meta": {"version": "", "zone": "z"}}
    fields |= {"Weights": {"Passing": 3, "Warning": 2}, "EnableTagOverride": True}
    fields |= {"TaggedAddresses": {"grpc": {"Address": "grpc://a.invalid:9000", "Port": 9000}}}
    stage.register(Name="api", Check={"CheckID": "c", "TTL": "1h", "Notes": "a note"}, **fields)
    names_index = index(stage, "catalog/services")
    stage.api("/v1/agent/check/pass/c?note=fine", "")
    stage.api("/v1/agent/service/maintenance/api?enable=true&reason=upgrade", "")
    assert index(stage, "catalog/services") == names_index
    assert stage.api("/v1/agent/checks").body["c"]["Output"] == "fine"
    assert stage.api("/v1/agent/services?dc=unknown").body["api"].items() >= fields.items()

    for flags in [], ["--data-dir=other", "--node=n2", "--advertise-address=10.0.0.2"]:
        stage.stop_agent()
        stage.start_agent(*flags)
        [health] = stage.api("/v1/health/service/api").body
        [catalog] = stage.api("/v1/catalog/service/api").body
        assert health["Service"].items() >= fields.items()
        assert {name: catalog[f"Service{name}"] for name in fields} == fields
        assert flags or catalog["CreateIndex"] == names_index
        assert health["Node"]["TaggedAddresses"]["wan"] == catalog["Address"] == "127.0.0.1"
        assert [(one["CheckID"], one["Type"], one["Notes"]) for one in health["Checks"]] == [
            ("serfHealth", "", ""),
            ("c", "ttl", "a note"),
            ("_service_maintenance:api", "maintenance", "upgrade"),
        ]
    assert "consul" not in str(stage.api("/prometheus/targets").body)


def test_a_changed_check_keeps_its_note(stage):
    stage.start_agent()
    stage.register(Name="api", Check={"CheckID": "c", "TTL": "1h"})
    stage.api("/v1/agent/check/warn/c?note=slow", "")
    stage.register(Name="api", Check={"CheckID": "c", "TTL": "2h"})
    assert stage.api("/v1/agent/checks").body["c"]["Output"] == "slow"


def test_an_instance_with_a_warning_stays_in_dns_and_moves_the_list_of_services(stage):
    stage.start_agent()
    weights = {"Passing": 4, "Warning": 2}
    stage.register(Name="api", ID="1", Port=1, Weights=weights)
    before = index(stage, "catalog/services")
    stage.register(Name="api", ID="2", Port=2, Weights=weights, Check={"TTL": "1h", "Status": "warning"})

    assert index(stage, "catalog/services") > before
    records = [line.split() for line in stage.dig("_api._tcp.folkmoot", "SRV", "+short").splitlines()]
    assert {port: int(weight) // 256 for _, weight, port, _ in records} == {"1": 4, "2": 2}


def test_the_indexes_of_a_deleted_service_do_not_go_back_without_the_cache(stage):
    stage.start_agent()
    stage.register(Name="api")
    stage.api("/v1/agent/service/deregister/api", "")
    before = {path: index(stage, path) for path in ("health/service/api", "health/state/any", "catalog/services")}
    for directory in "agent.folkmoot", "empty":
        stage.stop_agent()
        stage.start_agent(f"--data-dir={directory}")
        for path, earlier in before.items():
            assert index(stage, path) >= earlier > 1, path


def test_a_query_with_the_hash_of_a_registration_blocks_until_that_changes(stage):
    stage.start_agent()
    stage.register(Name="api", Port=1)
    known = stage.api("/v1/agent/service/api").headers["X-Consul-ContentHash"]
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(stage.api, f"/v1/agent/service/api?hash={known}")
        until(lambda: stage.metric("blocking_queries") == 1)
        stage.register(Name="other")
        stage.register(Name="api", Port=2)
        assert waiting.result().body["Port"] == 2


def test_the_indexes_of_keys_show_every_change_also_across_a_restart(stage):
    stage.cli("put", "public/app/old", "1")
    stage.start_agent("--kv-prefix=public/")
    stage.wait_for_node()
    for value in "12":
        stage.cli("put", "public/app/new", value)
    revision = stage.revision()
    [key] = stage.api("/v1/kv/app/new?consistent").body
    assert (key["CreateIndex"], key["ModifyIndex"]) == (revision - 1, revision)
    assert {index(stage, f"kv/{path}") for path in ("app/new", "app/?recurse", "none", "none/?recurse")} == {revision}

    kill(stage.agent)
    stage.cli("del", "public/app/old")
    stage.start_agent("--kv-prefix=public/")
    assert stage.api("/v1/kv/app/new").body == [key]
    assert index(stage, "kv/app/?recurse") > revision
    assert stage.api("/v1/kv//app/new?raw").headers["Location"] == "/v1/kv/app/new?raw"

    stage.stop_agent()
    stage.store.kill()
    stage.start_agent("--kv-prefix=public/", probe="/readyz?exclude=keys")
    assert stage.api("/readyz").status == stage.api("/v1/kv/app/new").status == 503


def test_a_registration_beyond_a_quota_is_refused_and_undone(stage):
    stage.store.kill()
    start_store_with_room_for_one_instance(stage)
    stage.start_agent()
    stage.register(Name="first")

    refused = stage.api(REGISTER, {"Name": "second"})
    assert refused.status == 507 and "--prefix-quotas" in refused.body
    assert list(stage.api("/v1/agent/services").body) == ["first"]


@pytest.mark.nightly
def test_a_registration_that_the_store_refuses_after_an_outage_is_reported(stage):
    stage.start_agent()
    stage.register(Name="first")
    stage.store.kill()
    stage.register(Name="second")
    start_store_with_room_for_one_instance(stage)
    until(lambda: stage.metric("view_stale") == 0 and stage.metric("unpublished_services") == 1)
    assert "not served as registered" in stage.log("agent")

    stage.api("/v1/agent/service/deregister/first", "")
    until(lambda: stage.addresses("second") and stage.metric("unpublished_services") == 0)


def test_the_data_fields_of_newer_clients_come_back(stage):
    stage.start_agent()
    http = {"Name": "http", "Port": 8080, "Default": True}
    admin = {"Name": "admin", "Port": 9090, "Default": False}
    locality = {"Region": "eu", "Zone": "eu-1"}
    services = {"web": {"Ports": [http, admin], "Locality": locality}, "local": {"SocketPath": "/run/a.sock"}}
    for name, fields in services.items():
        stage.register(Name=name, **fields)
        node = {"Node": "far", "Address": "10.0.0.1", "Locality": locality, "Service": {"Service": name, **fields}}
        assert stage.api("/v1/catalog/register", node).status == 200

    stage.stop_agent()
    stage.start_agent()
    for name, fields in services.items():
        rows = [stage.api(f"/v1/agent/service/{name}").body]
        rows += [row["Service"] for row in stage.api(f"/v1/health/service/{name}?consistent").body]
        for row in stage.api(f"/v1/catalog/service/{name}").body:
            rows.append({key.removeprefix("Service"): value for key, value in row.items()})
        assert [{key: row[key] for key in fields} for row in rows] == [fields] * 5
        assert {row["Port"] for row in rows} == {8080 if name == "web" else 0}
    assert stage.api("/v1/catalog/node/far").body["Node"]["Locality"] == locality
    assert ["10.0.0.1:9090"] in [row["targets"] for row in stage.api("/prometheus/targets?port=admin").body]

    for port, ports in [(80, [http]), (0, [admin]), (0, [http, http | {"Name": "b"}]), (0, [http, admin, admin])]:
        response = stage.api("/v1/agent/service/register", {"Name": "web", "Port": port, "Ports": ports})
        assert response.status == 400 and "field=Ports" in response.body
