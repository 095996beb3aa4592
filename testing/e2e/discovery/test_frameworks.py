"""The records of go-zero and Kratos, read by the command line and the agent."""

import base64
import json
import re
import subprocess
import sys

import pytest
from stage import HERE, PATIENCE, request, until

on_both_stores = pytest.mark.parametrize("stage", ["folkmoot", "etcd"], indirect=True)
LEASE = 0x1234


def post(stage, path, body):
    response = request(stage.client_port, f"/v3/{path}", body, "POST")
    assert response.status == 200, response.body


def put(stage, values, lease=LEASE):
    pairs = [[base64.b64encode(text.encode()).decode() for text in pair] for pair in values.items()]
    puts = [{"request_put": {"key": key, "value": value, "lease": lease}} for key, value in pairs]
    for at in range(0, len(puts), 128):
        post(stage, "kv/txn", {"success": puts[at : at + 128]})


@pytest.fixture(autouse=True)
def lease(stage):
    post(stage, "lease/grant", {"ID": LEASE, "TTL": 3600})


def kratos(*endpoints, name="cart", **metadata):
    return json.dumps({"id": "a", "name": name, "version": "v2", "metadata": metadata or None, "endpoints": endpoints})


def listed(stage, namespace, *service):
    return json.loads(stage.cli("registry", "list", *service, "--namespace", namespace, "-w", "json"))


def ports(stage, name):
    return [int(line.split()[2]) for line in stage.dig(f"{name}.folkmoot", "SRV", "+short").splitlines()]


def start_calls(stage, target):
    server = {"server_uri": f"127.0.0.1:{stage.xds}", "channel_creds": [{"type": "insecure"}]}
    bootstrap = json.dumps({"xds_servers": [server], "node": {"id": "test"}})
    command = sys.executable, HERE / "client.py", target
    client = stage.start("client", *command, stdout=subprocess.PIPE, GRPC_XDS_BOOTSTRAP_CONFIG=bootstrap)
    return client.stdout.readline


@on_both_stores
def test_r_14_unrelated_keys_are_no_instances_and_their_values_are_not_read(stage):
    def sent():
        metrics = request(stage.client_port, "/metrics").body
        return float(re.search(r"(?m)^etcd_network_client_grpc_sent_bytes_total (\S+)", metrics)[1])

    # The records straddle the end of the first page of keys.
    put(stage, {f"a/k{number}": "x" * 1000 for number in range(4950)})
    put(stage, {f"b.rpc/{number}": "h:1" for number in range(100)})
    put(stage, {key: "h:1" for key in (f"election/{LEASE:x}", "c", "c/", "c/x", "c/1/2", "/c/1", "prod/d/1")})
    values = "", "h", "12:30", "0.0.0.0:1", "h;x:1", "http://h:1", '{"Addr":"h:1"}'
    put(stage, {f"e/{number}": value for number, value in enumerate(values)})
    put(stage, {"unleased/1": "h:1"}, lease=0)
    before = sent()
    assert [one["name"] for one in listed(stage, "go-zero:")] == ["b.rpc"]
    assert 0 < sent() - before < 1_000_000
    for namespace in "go-zero:prod", "go-zero:prod/":
        assert [one["name"] for one in listed(stage, namespace)] == ["d"]
    stage.start_agent("--namespace=go-zero:")
    assert len(stage.api("/v1/health/service/b.rpc").body) == 100
    put(stage, {"b.rpc/1": "no address", "f/1": "no address", "g/1": "h:1"})
    assert list(stage.api("/v1/catalog/services?consistent").body) == ["b.rpc", "g"]
    assert len(stage.api("/v1/health/service/b.rpc").body) == 99
    assert stage.metric("invalid_records_total") == 0


def test_the_namespace_selects_the_endpoint_of_a_kratos_record(stage):
    records = {
        "a": kratos("http://h:1", "grpc://h:2?isSecure=false", "ws://other:3", weight="30"),
        "b": kratos("grpcs://[fd00::1]:4", weight="heavy"),
        "c": kratos(7, "", "http://h:5?isSecure=true", weight="-1"),
        "d": kratos("grpc://h:6", name="other"),
        "e": kratos("grpc://user:secret@h:7", "http://h"),
        "f": "[]",
    }
    put(stage, {f"/microservices/cart/{name}": record for name, record in records.items()})

    def read(namespace):
        instances = listed(stage, namespace, "cart")
        return [(one["addr"], one["weight"], one["attrs"]["secure"], one["ports"]) for one in instances]

    both = {"http": 1, "grpc": 2}
    assert read("kratos-grpc:") == [("h:2", 30, "false", both), ("[fd00::1]:4", 100, "true", {"grpcs": 4})]
    assert read("kratos-http:") == [("h:1", 30, "false", both), ("h:5", 0, "true", {"https": 5})]


def test_the_agent_serves_the_records_on_all_interfaces_and_from_its_cache(stage):
    _, port = stage.start_backend("grpc", "backend")
    cart = kratos("grpc://10.0.0.1:1", "http://10.0.0.1:2", name="shop.cart")
    put(stage, {"user.rpc/1": f"127.0.0.1:{port}", "/shop/shop.cart/a": cart})
    flags = "--namespace=default", "--namespace=go-zero:", "--namespace=shop=kratos-grpc:/shop"
    stage.start_agent(*flags)
    stage.register(Name="own")
    assert stage.api("/v1/catalog/datacenters").body == ["default", "go-zero", "shop"]
    [entry] = stage.api("/v1/health/service/shop.cart?dc=shop&passing&consistent").body
    assert (entry["Node"]["Datacenter"], entry["Service"]["Port"]) == ("shop", 1)
    answer = start_calls(stage, "xds:///go-zero/user.rpc")
    until(lambda: answer() == "backend\n")

    stage.stop_agent()
    stage.store.kill()
    stage.start_agent(*flags)
    assert ports(stage, "user.rpc.service.go-zero") == ports(stage, "_user.rpc._tcp.service.go-zero") == [port]
    assert ports(stage, "_http._tcp.shop.cart.service.shop") == [2]
    for name in "rpc", "rpc._tcp", "_tcp.user.rpc":
        assert "NOERROR" in stage.dig(f"{name}.service.go-zero.folkmoot")
    for name in "pc", "user", "x.user.rpc":
        assert "NXDOMAIN" in stage.dig(f"{name}.service.go-zero.folkmoot")
    stage.store.start()
    post(stage, "lease/revoke", {"ID": LEASE})
    until(lambda: ports(stage, "user.rpc.service.go-zero") == [])


def test_writes_and_unsupported_uses_are_refused(stage):
    put(stage, {"s/1": "h:1"})
    before = stage.revision()
    stage.write("services/s.json", {"service": {"name": "s"}})
    stage.write("template", "{{ service('s', 'go-zero:') }}")
    for command, error in {
        "registry register s h:2 --namespace=kratos-grpc:": "read-only",
        "registry drain s 1 --namespace=go-zero:": "read-only",
        "registry list --namespace=kratos:": "kratos-grpc:",
        "role permit r --discover=go-zero:": "grant-permission",
        "render --once template:out": "use the agent",
        "agent --namespace=k=kratos:": "kratos-grpc:",
        "agent --namespace=go-zero:a --namespace=go-zero:b": "repeat a name",
        f"agent --namespace=go-zero: --services-dir=services {' '.join(stage.listen_flags)}": "read-only",
    }.items():
        stage.write("refused.log", "")
        assert stage.start("refused", *stage.client, *command.split()).wait(PATIENCE) != 0
        assert error in stage.log("refused"), command
    stage.start_agent("--namespace=go-zero:")
    response = stage.api("/v1/agent/service/register", {"Name": "s"})
    assert response.status == 400 and "read-only" in response.body
    assert stage.revision() == before


@pytest.mark.nightly
@on_both_stores
def test_the_records_of_the_real_libraries_come_and_go(stage):
    program = stage.folder / "frameworks"
    subprocess.run(["go", "build", "-trimpath", "-o", program], cwd=HERE / "frameworks", check=True)
    stage.start_agent("--namespace=go-zero:", "--namespace=kratos-grpc:", "--namespace=kratos-http:")
    names = "user.rpc.service", "shop.cart.service.kratos-grpc", "shop.cart.service.kratos-http"
    own = [stage.port() for _ in names]
    process = stage.start("frameworks", program, *(f"127.0.0.1:{port}" for port in [stage.client_port, *own]))
    until(lambda: [ports(stage, name) for name in names] == [[port] for port in own])
    assert [one["id"] for one in listed(stage, "go-zero:prod", "order.rpc")] == ["7"]
    assert [(one["version"], one["weight"]) for one in listed(stage, "kratos-grpc:", "shop.cart")] == [("v2", 30)]
    process.terminate()
    until(lambda: not any(ports(stage, name) for name in names))
