"""The agent as a process: outages, blocking queries, checks, bad input and access control."""

import json
import os
import random
import re
import signal
import socket
import ssl
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
from stage import FOLKMOOT, PATIENCE, kill, until

REGISTER = "/v1/agent/service/register"
ADS = "/envoy.service.discovery.v3.AggregatedDiscoveryService/"
on_both_stores = pytest.mark.parametrize("stage", ["folkmoot", "etcd"], indirect=True)


def put(stage, key, address, **metadata):
    stage.cli("put", f"services/default/{key}", json.dumps({"Addr": address, "Metadata": metadata}))


def births(stage):
    records = json.loads(stage.cli("get", "services/default/", "--prefix", "-w", "json"))["kvs"]
    return [kv["create_revision"] for kv in records]


@on_both_stores
def test_views_registrations_and_drains_survive_a_crash_during_an_outage(stage):
    stage.store.kill()
    stage.start_agent(probe="/livez")
    assert "SERVFAIL" in stage.dig("api.service.folkmoot")
    assert {stage.api(path).status for path in ("/readyz", "/v1/health/service/api", "/prometheus/targets")} == {503}
    for number in 1, 2, 3:
        stage.register(Name="api", ID=str(number), Address=f"10.0.0.{number}", Check={"TTL": "1h"})
        stage.api(f"/v1/agent/check/pass/service:{number}", "")
    stage.store.start()
    until(lambda: len(stage.addresses("api")) == 3)
    stage.cli("registry", "drain", "api", "3@n1")
    until(lambda: "DRAINING" in "".join(one.read_text() for one in stage.folder.glob("agent.folkmoot/views*/*.jsonl")))
    before = births(stage)

    stage.store.kill()
    stage.register(Name="api", ID="4", Address="10.0.0.4")
    kill(stage.agent)
    stage.start_agent()
    assert stage.addresses("api") == ["10.0.0.1", "10.0.0.2"]
    assert (stage.metric("view_stale"), stage.api("/v1/health/service/api?consistent").status) == (1, 503)
    stage.api("/v1/agent/service/deregister/2", "")
    stage.store.start()
    until(lambda: stage.addresses("api") == ["10.0.0.1", "10.0.0.4"])
    assert births(stage)[:2] == before[::2]

    # After a long stop, the programs must prove their health again.
    stage.stop_agent()
    os.utime(stage.folder / "agent.folkmoot/LOCK", (0, 0))
    stage.start_agent()
    until(lambda: stage.addresses("api") == ["10.0.0.4"])


@pytest.mark.nightly
@on_both_stores
def test_no_lookup_fails_and_no_record_is_deleted_in_outages_around_the_ttl(stage):
    stage.start_agent("--ttl=15")
    for number in range(1, 21):
        stage.register(Name="api", ID=str(number), Address=f"10.0.0.{number}")
    before, lookups = births(stage), 0
    for outage in 5, 20, 25, 120:
        for step, seconds in (stage.store.kill, outage), (stage.store.start, 20):
            step()
            end = time.monotonic() + seconds
            while time.monotonic() < end:
                assert len(stage.addresses("api")) == 20
                lookups += 1
                time.sleep(0.2)
    assert births(stage) == before
    print(f"outages: {lookups} lookups, 0 failed")


def test_the_store_ends_with_exactly_the_acknowledged_changes_after_generated_faults(stage):
    chance, expected = random.Random(os.environ.get("PROPTEST_RNG_SEED", "1")), {}

    def stored():
        checks = stage.api("/v1/health/state/any?consistent")
        return checks.status == 200 and sorted(
            [one["ServiceID"], one["ServiceName"], one["Status"]] for one in checks.body if one["ServiceID"]
        )

    # A record that is removed just before a crash stays until the lease of that process ends.
    stage.start_agent("--ttl=20")
    for _ in range(60):
        id, step = (
            chance.choice("1234"),
            chance.choice(["register"] * 4 + ["fail", "deregister"] * 2 + ["store", "agent"]),
        )
        if step == "register":
            expected[id] = [id, chance.choice("ab"), "passing"]
            stage.register(Name=expected[id][1], ID=id, Check={"TTL": "1h"})
            stage.api(f"/v1/agent/check/pass/service:{id}", "")
        elif step == "fail" and id in expected:
            stage.api(f"/v1/agent/check/fail/service:{id}", "")
            expected[id][2] = "critical"
        elif step == "deregister":
            assert stage.api(f"/v1/agent/service/deregister/{id}", "").status == (
                200 if expected.pop(id, None) else 404
            )
        elif step == "store":
            stage.store.kill() if stage.store.is_running() else stage.store.start()
        elif step == "agent":
            kill(stage.agent)
            stage.start_agent("--ttl=20", probe="/livez")
    if not stage.store.is_running():
        stage.store.start()
    until(lambda: stored() == sorted(expected.values()))


def test_xds_counts_a_rejection_and_limits_names_and_dns_closes_an_idle_connection(stage):
    def field(number, text):
        return bytes([number << 3 | 2, len(text)]) + text.encode()

    def request(names):
        kind = "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment"
        return b"".join(field(3, name) for name in names) + field(4, kind)

    stage.start_agent()
    idle = stage.enter_context(socket.create_connection(("127.0.0.1", stage.dns), PATIENCE))
    call = stage.enter_context(grpc.insecure_channel(f"127.0.0.1:{stage.xds}")).stream_stream(
        f"{ADS}StreamAggregatedResources"
    )
    rejection = request("a") + field(5, "1") + field(6, "")
    assert len(list(call(iter([request("a"), rejection]), PATIENCE))) == 1
    assert stage.metric("xds_rejections_total") == 1
    for names in map(str, range(10_001)), ["A" * upper + "a" * (20 - upper) for upper in range(20)]:
        assert call(iter([request(names)]), PATIENCE).code().name == "RESOURCE_EXHAUSTED"
    assert idle.recv(1) == b""


def test_dig_finds_all_usable_instances_beside_damaged_records(stage):
    stage.cli("put", "services/default/api/damaged", "{")
    put(stage, "api/new", "10.1.0.1:1", health="NEW")
    put(stage, "api/unresolved", "host.invalid:1")
    stage.start_agent()
    put(stage, "api/named", "localhost:1")
    for number in range(100):
        stage.register(Name="api", ID=str(number), Address=f"10.0.0.{number}", Port=80, Weights={"Passing": 100})
    until(lambda: len(stage.addresses("api")) == 101)
    put(stage, "wide/1", "10.0.0.1:1", tags=["t"] * 999, checks=[{"id": "", "name": "", "status": "UP"}] * 999)
    until(lambda: stage.metric("invalid_records_total") == 2)
    assert stage.statuses("wide") == []
    for options in ["+noedns"], ["+tcp"], ["+bufsize=8192", "+ignore"]:
        assert stage.dig("api.service.folkmoot", "SRV", "+short", *options).count("1 25600 ") == 102
    assert (stage.metric("invalid_records_total"), stage.metric("unresolved_instances")) == (2, 1)


def test_a_record_that_becomes_invalid_is_removed(stage):
    put(stage, "api/1", "10.0.0.1:1")
    stage.start_agent()
    assert stage.addresses("api")
    stage.cli("put", "services/default/api/1", "{")
    assert stage.api("/v1/health/service/api?consistent").body == []


def test_a_blocking_query_returns_only_for_a_change_of_its_result(stage):
    stage.start_agent("--kv-prefix=public/")
    stage.register(Name="other", Check={"TTL": "1h"})
    stage.cli("put", "public/fabio/config/b", "1")
    stage.cli("put", "secret", "1")
    until(lambda: stage.api("/v1/kv/secret").status == 404)
    for number, (path, change) in enumerate(
        [
            ("health/service/api?passing=true", lambda: put(stage, "api/1", "10.0.0.1:1")),
            ("health/checks/API?stale=", lambda: put(stage, "api/1", "10.0.0.2:1")),
            ("catalog/services?consistent", lambda: put(stage, "api/1", "10.0.0.2:1", tags=["t"])),
            ("catalog/service/api?consistent", lambda: stage.cli("registry", "drain", "api", "1")),
            ("kv/fabio/config?recurse&consistent", lambda: stage.cli("put", "public/fabio/config/a", "1")),
            ("kv/fabio/config/a?raw", lambda: stage.cli("put", "public/fabio/config/a", "2")),
            ("kv/fabio/config/?keys&separator=/", lambda: stage.cli("del", "public/fabio/config/a")),
        ]
    ):
        before = stage.api(f"/v1/{path}&index=99999")
        index = before.headers["X-Consul-Index"]
        assert stage.api(f"/v1/{path}&index={index}&wait=1ms").body == before.body
        with ThreadPoolExecutor() as pool:
            waiting = pool.submit(stage.api, f"/v1/{path}&index={index}")
            until(lambda: stage.metric("blocking_queries") == 1)
            stage.cli("put", "public/other", "1")
            stage.api("/v1/agent/check/update/service:other", {"Status": ["passing", "warning"][number % 2]})
            change()
            after = waiting.result()
        assert after.body != before.body and int(after.headers["X-Consul-Index"]) > int(index), path


def test_the_requests_of_apisix_fabio_and_consul_template_get_the_fields_that_they_read(stage):
    stage.start_agent()
    stage.register(
        Name="api",
        ID="a/b:c%2F",
        Port=80,
        Tags=["urlprefix-/"],
        Meta={"zone": "z"},
        Checks=[{"CheckID": "c", "TTL": "1h"}],
    )
    stage.api("/v1/agent/check/update/c", {"Status": "passing", "Output": ""})
    response = stage.api("/v1/health/service/api?passing=true&token=&stale")
    assert response.body[0]["Service"].items() >= {"Address": "127.0.0.1", "Port": 80, "Meta": {"zone": "z"}}.items()
    assert response.headers["X-Consul-LastContact"] == "0"
    assert stage.api("/v1/agent/self").body["Config"]["Datacenter"] == "default"
    assert list(stage.api("/v1/agent/services").body) == ["a/b:c%2F"]
    stage.api("/v1/agent/service/maintenance/a/b:c%252F?enable=true", "")
    _, own, maintenance = stage.api("/v1/health/state/any?consistent").body
    assert [own[name] for name in ("Node", "ServiceID", "ServiceName", "ServiceTags")] == [
        "n1",
        "a/b:c%2F",
        "api",
        ["urlprefix-/"],
    ]
    assert (maintenance["CheckID"], stage.addresses("api")) == ("_service_maintenance:a/b:c%2F", [])
    stage.api("/v1/agent/service/maintenance/a/b:c%252F?enable=false", "")
    assert stage.addresses("api") == ["127.0.0.1"]


def test_bad_requests_are_rejected_and_change_nothing(stage):
    stage.start_agent()
    stage.wait_for_node()
    before = stage.revision()
    for query in "index=abc index=-1 wait=1 passing=maybe stale&consistent filter=a ns=a peer=a".split():
        assert stage.api(f"/v1/health/service/a?{query}").status == 400, query
    for status, path, body in [
        (400, "/v1/health/service/", None),
        (500, "/v1/catalog/services?dc=x", None),
        (405, REGISTER, None),
        (400, REGISTER, "{"),
        (400, REGISTER, {}),
        (413, REGISTER, " " * 2_000_000),
        (404, "/v1/agent/check/pass/x", ""),
        (404, "/v1/agent/service/deregister/x", ""),
        (501, "/v1/session/create", ""),
        (501, "/v1/kv/a", "1"),
    ]:
        assert stage.api(path, body).status == status, path
    http = {"HTTP": "http://127.0.0.1:1/SECRET", "Interval": "1s"}
    checks = [http | {"Interval": None}, http | {"Method": "POST"}, http | {"Body": "SECRET"}, http | {"TCP": "a:1"}]
    checks += [http | {"HTTP": url} for url in ("file:///SECRET", "http://u:SECRET@", "http://localhost:99999")]
    checks += [{"TTL": "1s", "Interval": "1s"}, {"TTL": "10"}, {"Args": ["true"], "Interval": "1s"}]
    invalid = {"Port": ["80", 70000, -1], "Address": ["0.0.0.0", "a\nb"], "Name": ["a/b"], "Check": checks}
    for field, values in (invalid | {"Kind": ["x"], "Connect": [{"Native": True}], "Unknown": [1]}).items():
        for value in values:
            status, text, _ = stage.api(REGISTER, {"Name": "a", field: value})
            assert status == 400 and "SECRET" not in text, (field, value)
    for target in "169.254.169.254:80", "203.0.113.9:80", f"localhost:{stage.http}", f"0:{stage.xds}":
        assert stage.api(REGISTER, {"Name": "a", "Check": {"TCP": target, "Interval": "1s"}}).status == 403
    assert stage.api(REGISTER, {"Name": "a"}, headers={"Host": "evil.example"}).status == 403
    assert (stage.revision(), stage.api("/v1/agent/services").body) == (before, {})
    stage.register(name="a", tags=None, Kind="", Check={}, checks=[{"ttl": 10**10, "Args": None}])


def test_each_kind_of_check_sets_its_status_and_then_writes_nothing(stage):
    (backend, web), (_, rpc) = stage.start_backend("http", "web"), stage.start_backend("grpc", "rpc")
    cases = [
        ({"http": f"http://localhost:{web}"}, "passing"),
        ({"tcp": f"127.0.0.1:{web}"}, "passing"),
        ({"http": f"http://127.0.0.1:{web}/429"}, "warning"),
        ({"http": f"http://127.0.0.1:{web}/302", "disable_redirects": True}, "critical"),
        ({"grpc": f"127.0.0.1:{rpc}"}, "passing"),
        ({"grpc": f"127.0.0.1:{rpc}/sick"}, "critical"),
        ({"args": ["true"]}, "passing"),
        ({"args": ["false"]}, "warning"),
        ({"args": ["/missing"]}, "critical"),
        ({"args": ["sh", "-c", "sleep 600 & echo $! >>pids; wait"], "timeout": "1s"}, "critical"),
    ]
    checks = [{"interval": "1ms", "timeout": "60s"} | check for check, _ in cases]
    stage.write("d/a.json", {"service": {"name": "api", "checks": checks}})
    os.mkfifo(stage.folder / "d/pipe.json")
    stage.start_agent("--services-dir=d")
    until(lambda: stage.statuses("api") == [status for _, status in cases])
    stage.register(Name="beats", Check={"TTL": "1h"})
    stage.api("/v1/agent/check/pass/service:beats", "")
    revision, probes = stage.revision(), stage.metric("probes_total")
    stage.register(Name="beats", Check={"TTL": "1h"})
    stage.api("/v1/agent/check/pass/service:beats?note=other", "")
    until(lambda: stage.metric("probes_total") > probes + 3 * len(cases))
    assert stage.revision() == revision
    child = until(lambda: (stage.folder / "pids").read_text().split())[0]
    until(lambda: subprocess.run(["ps", "-ostat=", child], capture_output=True).stdout[:1] in (b"", b"Z"))

    kill(backend)
    until(lambda: stage.statuses("api")[:3] == ["critical"] * 3)
    stage.start_backend("http", "web", web)
    until(lambda: stage.statuses("api")[:3] == ["passing", "passing", "warning"])
    stage.register(Name="beats", Check={"TTL": "1s", "Status": "passing"})
    until(lambda: stage.statuses("beats") == ["critical"])
    stage.api("/v1/agent/service/deregister/beats", "")

    assert stage.api("/v1/agent/check/register", {"Name": "c", "ServiceID": "api", "TTL": "1h"}).status == 403
    stage.register(Name="squatter", Check={"CheckID": "service:new", "TTL": "1h"})
    stage.write("d/a.json", {"services": [{"name": "new", "check": {"ttl": "1h"}}]})
    broken = stage.write("d/b.json", "{")
    stage.agent.send_signal(signal.SIGHUP)
    until(lambda: "reload failed" in stage.log("agent"))
    assert stage.metric("reload_failures_total") == 1
    assert list(stage.api("/v1/agent/services").body) == ["api", "squatter"]
    os.remove(broken)
    stage.agent.send_signal(signal.SIGHUP)
    until(lambda: stage.service_names() == ["new"])


def test_the_end_of_a_drain_restores_the_verdict_of_the_check(stage):
    check = ["--check-command=false", "--check-interval=10000h", "--check-timeout=60s"]
    stage.start("api", *stage.client, "registry", "register", "api", "10.0.0.1:1", "--id=a", "--ttl=600", *check)
    for _ in range(2):
        until(lambda: "DEGRADED" in stage.cli("registry", "list", "api"))
        stage.cli("registry", "drain", "api", "a")
        stage.cli("registry", "drain", "api", "a", "--undo")
    stage.start_agent()
    stage.register(Name="new", Check={"TTL": "1h"})
    stage.cli("registry", "drain", "new", "new@n1")
    assert stage.cli("registry", "drain", "new", "new@n1", "--undo") == "new@n1 is starting\n"


def test_r_16_the_record_of_a_failing_instance_has_the_reason_but_no_note(stage):
    def reason(service):
        return json.loads(stage.cli("registry", "list", service, "-w", "json"))[0]["reason"]

    stage.start_agent()
    stage.register(Name="closed", Check={"TCP": "127.0.0.1:1", "Interval": "1s"})
    stage.register(Name="silent", Check={"TTL": "1s", "Status": "passing"})
    stage.register(Name="failing", Check={"TTL": "1h"})
    stage.api("/v1/agent/check/fail/service:failing?note=secret", "")
    until(lambda: reason("failing") == "ttl check reported a failure")
    until(lambda: reason("closed") == "connection refused")
    until(lambda: reason("silent") == "ttl check expired")


def test_a_failed_write_to_the_disk_is_undone_or_repeated(stage):
    stage.start_agent()
    stage.register(Name="old")
    folder = stage.folder / "agent.folkmoot/services-1"
    moved = folder.rename(stage.folder / "moved")
    folder.symlink_to(stage.folder / "back")  # The agent would create a missing folder again.
    assert stage.api(REGISTER, {"Name": "new"}).status == 500
    assert stage.api("/v1/agent/service/deregister/old", "").status == 500
    moved.rename(stage.folder / "back")
    until(lambda: not list(folder.iterdir()) and stage.cli("registry", "list") == "")


def test_a_registration_that_the_store_denies_is_undone(stage):
    for line in [
        "user add root:r",
        "user add a:a",
        "role add a",
        "user grant-role a a",
        "role permit a --discover default --register default/api",
        "auth enable",
    ]:
        stage.cli(*line.split())
    stage.start_agent("--user=a:a")
    stage.register(Name="api", ID="1")
    before = stage.api("/v1/health/service/api").body
    for id in "1", "2":
        assert stage.api(REGISTER, {"Name": "other", "ID": id}).status == 403
    assert [one["Service"] for one in stage.api("/v1/agent/services").body.values()] == ["api"]
    until(lambda: len(stage.api("/v1/health/service/api").body) == len(before))


def test_listeners_beyond_loopback_need_their_protection(stage):
    for name in "dns", "http", "xds":
        refused = subprocess.run([FOLKMOOT, "agent", f"--{name}-listen=0.0.0.0:0"], capture_output=True, text=True)
        assert refused.returncode == 2 and "beyond loopback" in refused.stderr
    # The agent still listens on loopback. Only the source of the query is another address of this host.
    stage.start_agent()
    addresses = subprocess.check_output(["ip", "-4", "address", "show", "scope", "global"], text=True)
    for source in re.findall(r"inet ([\d.]+)", addresses)[:1]:
        with socket.socket(type=socket.SOCK_DGRAM) as outsider:
            outsider.bind((source, 0))
            outsider.sendto(bytes(12), ("127.0.0.1", stage.dns))
            until(lambda: stage.metric("dns_dropped_total") == 1)
            assert stage.metric("dns_queries_total") == 0


def test_tokens_and_certificates_decide_on_access(stage):
    create = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=a -keyout key -out cert"
    subprocess.run([*create.split(), "-addext", "subjectAltName=IP:127.0.0.1"], cwd=stage.folder, check=True)
    reader, writer = "reader-0123456789", "writer-0123456789"
    stage.write("tokens", f"{reader} read register:db\n{writer} register:web # a comment\n")
    own = {"http": f"https://127.0.0.1:{stage.http}/livez", "interval": "1s"}
    checks = [own, own | {"tls_server_name": "other"}, own | {"tls_server_name": "other", "tls_skip_verify": True}]
    cert, key = ((stage.folder / name).read_bytes() for name in ("cert", "key"))
    serving = {"Check": grpc.unary_unary_rpc_method_handler(lambda *_: b"\x08\x01")}
    server = grpc.server(
        ThreadPoolExecutor(1), [grpc.method_handlers_generic_handler("grpc.health.v1.Health", serving)]
    )
    server.add_secure_port(f"127.0.0.1:{stage.front}", grpc.ssl_server_credentials([(key, cert)]))
    checks.append({"grpc": f"127.0.0.1:{stage.front}", "grpc_use_tls": True})
    stage.write("d/a.json", {"service": {"name": "tls", "checks": checks}})
    files = [f"--{name}-{kind}-file={kind}" for name in ("http", "xds") for kind in ("cert", "key")]
    files += ["--http-token-file=tokens", "--xds-trusted-ca-file=cert", "--services-dir=d"]
    agent = stage.start("agent", *stage.client, "agent", *stage.listen_flags, *files, SSL_CERT_FILE="cert")
    server.start()
    stage.callback(server.stop, None)
    tls = ssl.create_default_context(cafile=stage.folder / "cert")

    def status(token, path, body=None):
        return stage.api(path, body, tls=tls, headers={"X-Consul-Token": token}).status

    until(lambda: status("", "/readyz") == 200)
    for path in "/v1/catalog/services", "/v1/agent/self", "/prometheus/targets", "/metrics":
        assert [status(token, path) for token in (reader, writer, "", "wrong")] == [200, 403, 403, 403]
    assert stage.api("/metrics", tls=tls, headers={"Authorization": f"Bearer {reader}"}).status == 200
    assert status(reader, REGISTER, {"Name": "db", "Check": {"TTL": "1h"}}) == 200
    assert status(writer, REGISTER, {"Name": "web-1"}) == 200
    for path, body in [
        ("service/register", {"Name": "db2"}),
        ("service/register", {"Name": "web", "ID": "db"}),
        ("service/deregister/db", ""),
        ("service/maintenance/db?enable=true", ""),
        ("check/pass/service:db", ""),
        ("check/deregister/service:db", ""),
        ("check/register", {"Name": "c", "ServiceID": "db", "TTL": "1h"}),
    ]:
        assert status(writer, f"/v1/agent/{path}", body) == 403, path
    path = f"/v1/health/checks/tls?token={reader}"
    until(
        lambda: (
            [one["Status"] for one in stage.api(path, tls=tls).body] == ["passing", "critical", "passing", "passing"]
        )
    )
    stage.write("tokens", "")
    agent.send_signal(signal.SIGHUP)
    until(lambda: status(reader, "/metrics") == 403)
    assert "0123456789" not in stage.log("agent")

    for identity, method, code in [
        ((), "Stream", "UNAVAILABLE"),
        ((key, cert), "Stream", "OK"),
        ((key, cert), "Delta", "UNIMPLEMENTED"),
    ]:
        with grpc.secure_channel(f"127.0.0.1:{stage.xds}", grpc.ssl_channel_credentials(cert, *identity)) as channel:
            assert channel.stream_stream(f"{ADS}{method}AggregatedResources")(iter([]), PATIENCE).code().name == code


def test_tokens_follow_a_secret_of_kubernetes_without_a_signal(stage):
    kept, old, new = (f"{name}-0123456789abcdef" for name in ("kept", "old", "new"))

    def mount(version, text):
        """Swaps the link to the folder, as the kubelet does. Sizes and times need not differ."""
        os.utime(stage.write(f"{version}/tokens", text.ljust(100)), (0, 0))
        (stage.folder / "..next").symlink_to(version)
        (stage.folder / "..next").rename(stage.folder / "..data")

    def accepted():
        return [token for token in (kept, old, new) if stage.api(f"/metrics?token={token}").status == 200]

    def failing_since():
        page = stage.api(f"/metrics?token={kept}").body
        return int(re.search(r"token_file_failing_since_seconds (\d+)", page)[1])

    mount("first", f"{kept} read\n{old} read")
    (stage.folder / "tokens").symlink_to("..data/tokens")
    stage.start_agent("--http-token-file=tokens")
    assert accepted() == [kept, old] and not failing_since()

    (stage.folder / "..data").unlink()
    until(lambda: "cannot read --http-token-file" in stage.log("agent"))
    first_failure = failing_since()
    assert accepted() == [kept, old] and first_failure

    mount("typo", f"{kept} read\n{new} raed")
    until(lambda: "line=2" in stage.log("agent"))
    assert accepted() == [kept] and failing_since() == first_failure

    mount("corrected", f"{kept} read\n{new} read")
    until(lambda: not failing_since())
    assert accepted() == [kept, new]
    assert "0123456789" not in stage.log("agent")


def test_the_commands_in_the_greeting_of_dev_work(stage):
    stage.store.kill()
    stage.store.program = [FOLKMOOT, "dev"]
    stage.store.launch("--dns-domain", "consul", *stage.listen_flags)
    until(lambda: "Ctrl-C" in stage.store.latest_log() and stage.api("/readyz").status == 200)
    output = subprocess.check_output(
        ["sh", "-ec", "\n".join(re.findall(r"(?m)^    (.*)", stage.store.latest_log()))], text=True
    )
    assert '"Port":8080' in output and "8080 7f000001.addr.consul." in output


def test_dev_prints_only_its_greeting_from_the_first_start_to_the_end(stage):
    dev = stage.member([FOLKMOOT, "dev"], name="default")
    for _ in "first start", "restart":
        dev.launch(*stage.listen_flags)
        until(lambda: "Ctrl-C" in dev.latest_log() and stage.api("/readyz").status == 200)
        dev.stop()
        assert re.fullmatch(r"\nFolkmoot is ready [^\t]*its data stays.\n\n", dev.latest_log())
        assert "export FOLKMOOT_DRAIN_SECONDS=0" in dev.latest_log()

    dev.launch(*stage.listen_flags, "--log-level=info")
    until(lambda: "starting an etcd server" in dev.latest_log())


def test_dev_names_the_process_that_has_its_port(stage):
    dev = stage.member([FOLKMOOT, "dev"], endpoint=stage.store.endpoint, data_dir=stage.store.data_dir)
    assert dev.launch(*stage.listen_flags).wait() == 1

    error, advice = dev.latest_log().splitlines()
    assert f"in use by folkmoot (pid {stage.store.process.pid})" in error

    flags = advice.removeprefix("To run beside it, add: ").split()
    stage.start("beside", FOLKMOOT, "dev", "--data-dir", stage.store.data_dir, *flags, *stage.listen_flags)
    until(lambda: "Ctrl-C" in stage.log("beside"))
