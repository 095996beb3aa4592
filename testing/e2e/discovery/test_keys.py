"""An agent with `--kv-writes`: the cases that no comparison with Consul can show."""

import contextlib
import http.client
import itertools
import json
import random
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import b64
from stage import PATIENCE, kill, request, until

WRITES = ["--kv-prefix=consul/", "--kv-writes"]
STORES = ["folkmoot", pytest.param("etcd", marks=pytest.mark.nightly)]


def put(stage, target, value="x", **options):
    return stage.api(f"/v1/kv/{target}", value, **options)


def row(stage, target):
    return stage.api(f"/v1/kv/{target}").body[0]


def txn(stage, *operations, **options):
    return stage.api("/v1/txn", json.dumps([{"KV": operation} for operation in operations]), **options)


def session(stage, **fields):
    return stage.api("/v1/session/create", {"LockDelay": "0s", **fields}).body["ID"]


def hold(stage, key, **fields):
    holder = session(stage, **fields)
    assert put(stage, f"{key}?acquire={holder}").body is True
    return holder


def start_agent(stage, node, port, *flags):
    own = [f"--node={node}", f"--data-dir={node}", f"--http-listen=127.0.0.1:{port}", "--advertise-address=127.0.0.1"]
    agent = stage.start(node, *stage.client, "agent", "--dns-listen=off", "--xds-listen=off", *own, *flags)
    until(lambda: request(port, "/readyz").status == 200)
    return agent


class Relay:
    """Forwards the agent's connections to the store. It calls `on_request` before it forwards the agent's bytes."""

    def __init__(self, stage):
        self.on_request = lambda _data: None
        self.alive = set()
        self.listener = stage.enter_context(socket.create_server(("127.0.0.1", 0)))
        stage.client[-1] = f"127.0.0.1:{self.listener.getsockname()[1]}"
        threading.Thread(target=self.accept, args=[stage], daemon=True).start()

    def before_first(self, marker, action):
        """Runs `action` once, before the store receives the first request that contains `marker`."""
        pending = [action]
        self.on_request = lambda data: marker in data and pending and pending.pop()()

    def accept(self, stage):
        with contextlib.suppress(OSError):
            while True:
                agent = stage.enter_context(self.listener.accept()[0])
                store = stage.enter_context(socket.create_connection(("127.0.0.1", stage.client_port)))
                self.alive.add(agent)
                for ends in [(agent, store), (store, agent)]:
                    threading.Thread(target=self.forward, args=[agent, *ends], daemon=True).start()

    def forward(self, agent, source, target):
        with contextlib.suppress(OSError):
            while (data := source.recv(1 << 16)) and agent in self.alive:
                if source is agent:
                    self.on_request(data)
                target.sendall(data)


def test_a_write_without_cas_loses_no_race_against_other_values(stage):
    relay = Relay(stage)
    stage.start_agent(*WRITES)
    holder = session(stage)
    relay.on_request = lambda data: b"consul/busy" in data and stage.store.put("consul/busy", "other")

    for query in ["", "flags=1", f"acquire={holder}", "", f"release={holder}"]:
        assert put(stage, f"busy?{query}").body is True
    assert put(stage, f"busy?cas={row(stage, 'busy')['ModifyIndex']}").body is False
    assert stage.api("/v1/kv/busy", method="DELETE").body is True


@pytest.mark.parametrize("stage", STORES, indirect=True)
def test_a_transaction_on_a_busy_key_succeeds_and_returns_the_keys_that_its_commit_found(stage):
    relay = Relay(stage)
    stage.start_agent(*WRITES)
    holder = session(stage)
    generator = random.Random(69)
    numbers = itertools.count()

    def disturb(data):
        if b"consul/busy" in data:
            stage.store.put("consul/busy", str(next(numbers)))

    def stored_at(revision):
        return stage.store.call("kv/range", key=b64("consul/busy"), revision=revision).get("kvs", [{}])[0]

    relay.on_request = disturb
    verbs = ["set", "lock", "get", "get-or-empty", "get-tree", "check-session"]
    for case, (first, second) in enumerate(itertools.product(verbs, [*verbs, "unlock", "delete", "delete-tree"])):
        assert put(stage, f"busy?acquire={holder}").body is True
        busy = [{"Verb": verb, "Key": "busy", "Session": holder, "Value": b64("own")} for verb in [first, second]]
        others = [{"Verb": "set", "Key": f"other/{case}/{at}"} for at in range(generator.choice([1, 1, 62]))]
        response = txn(stage, *busy, *others)
        assert response.status == 200, (first, second, response.body)

        rows = [result["KV"] for result in response.body["Results"]]
        revision = rows[-1]["ModifyIndex"]
        found = stored_at(revision - 1)
        assert rows[0]["ModifyIndex"] == (revision if first in ["set", "lock"] else int(found["mod_revision"]))
        assert rows[0]["Value"] == (found["value"] if first.startswith("get") else None)

        value = b64("own") if {first, second} & {"set", "lock", "unlock"} else found["value"]
        assert stored_at(revision).get("value") == (None if second.startswith("delete") else value)


@pytest.mark.parametrize("stage", STORES, indirect=True)
@pytest.mark.parametrize("expiring", ["sessions/{}", "nodes/n1"])
def test_the_end_of_a_session_deletes_no_later_value_and_always_starts_the_delay(stage, expiring):
    stage.start_agent(*WRITES)
    holders = {behavior: session(stage, Behavior=behavior, LockDelay="60s") for behavior in ["release", "delete"]}
    moments = ["compacted", "before", "after"]
    keys = {"/".join(case): case for case in itertools.product(holders, moments, ["put", "delete", "replace"])}
    for key, (behavior, _, _) in keys.items():
        assert put(stage, f"{key}?acquire={holders[behavior]}").body is True

    def change_keys(now):
        for key, (_, moment, change) in keys.items():
            if moment == now and change != "put":
                stage.store.call("kv/deleterange", key=b64(f"consul/{key}"))
            if moment == now and change != "delete":
                stage.store.put(f"consul/{key}", "new")

    # Without an agent, the locks outlast their sessions.
    stage.stop_agent()
    change_keys("compacted")
    stage.store.call("kv/compaction", revision=stage.store.call("kv/range", key=b64("x"))["header"]["revision"])
    change_keys("before")
    for holder in holders.values():
        stage.store.call("kv/deleterange", key=b64("consul/.folkmoot/live/" + expiring.format(holder)))
    change_keys("after")

    stage.start_agent(*WRITES)
    until(lambda: stage.api("/v1/session/list").body == [])
    successor = session(stage)
    for key, (behavior, moment, change) in keys.items():
        ends_with_session = behavior == "delete" and change == "put" and moment != "after"
        expected = [] if ends_with_session or change == "delete" else [(b64("new"), None)]
        rows = stage.api(f"/v1/kv/{key}").body or []
        assert [(row["Value"], row.get("Session")) for row in rows] == expected, key
        assert put(stage, f"{key}?acquire={successor}").body is False, key


def test_an_ended_session_guards_no_deletion_in_a_full_store(stage):
    stage.start_agent(*WRITES)
    holder = hold(stage, "lock")
    member = stage.store.call("maintenance/status")["header"]["member_id"]
    stage.store.call("maintenance/alarm", action="ACTIVATE", alarm="NOSPACE", memberID=member)
    assert stage.api(f"/v1/session/destroy/{holder}", "").body is True

    guard = {"Verb": "check-session", "Key": "lock", "Session": holder}
    assert txn(stage, guard, {"Verb": "delete", "Key": "data"}).status == 409


def test_a_repeated_heartbeat_waits_for_the_write_of_the_first(stage):
    relay = Relay(stage)
    stage.start_agent()
    stage.register(Name="db", Check={"CheckID": "db", "TTL": "1h", "Status": "passing"})
    is_writing = threading.Event()

    def forward_slowly(data):
        if b"services/default/db/" in data:
            is_writing.set()
            time.sleep(0.3)

    relay.on_request = forward_slowly
    with ThreadPoolExecutor() as pool:
        pool.submit(stage.api, "/v1/agent/check/fail/db", "")
        until(is_writing.is_set)
        assert stage.api("/v1/agent/check/fail/db", "").status == 200
        assert stage.api("/v1/health/service/db?passing").body == []


@pytest.mark.nightly
def test_s_2b_silently_dead_connections_cost_no_lock_and_no_instance(stage):
    relay = Relay(stage)
    stage.start_agent(*WRITES, "--ttl=12")
    stage.register(Name="db")
    holder = hold(stage, "lock")
    until(lambda: stage.metric("locks") == 1)
    before = stage.store.keys()

    relay.alive.clear()
    stage.store.put("timer", "", lease=stage.store.call("lease/grant", TTL=25)["ID"])
    until(lambda: b64("timer") not in [record["key"] for record in stage.store.keys()])
    assert stage.store.keys() == before
    until(lambda: stage.api("/v1/kv/lock").status == 200)
    assert row(stage, "lock")["Session"] == holder


@pytest.mark.parametrize("stage", STORES, indirect=True)
def test_generated_transactions_of_the_largest_size_match_a_model(stage):
    stage.start_agent(*WRITES)
    generator = random.Random(69)
    sessions = [session(stage) for _ in range(31)]
    model = {}

    for round_ in range(30):
        operations = []
        for position in range(63):
            key = generator.choice(["-", ".f", "a/", "a/b/", "b"]) + str(generator.randrange(200))
            verb = generator.choices(["set", "lock", "delete", "delete-tree"], [20, 40, 5, round_ % 3])[0]
            holder = model.get(key, (0, None))[1]
            if verb == "delete-tree":
                key = key[: generator.randrange(4)]
                model = {name: entry for name, entry in model.items() if not name.startswith(key)}
            elif verb == "delete":
                model.pop(key, None)
            else:
                if verb == "lock":
                    holder = holder or generator.choice(sessions)
                model[key] = (position, holder)
            operations.append({"Verb": verb, "Key": key, "Flags": position, "Session": holder})

        response = txn(stage, *operations, {"Verb": "get-tree", "Key": ""})
        assert response.status == 200, response.body
        rows = stage.api("/v1/kv/?recurse").body or []
        assert {row["Key"]: (row["Flags"], row.get("Session")) for row in rows} == model
        results = [result["KV"] for result in response.body["Results"]]
        assert results[len(results) - len(rows) :] == rows

    until(lambda: stage.api("/v1/kv/?recurse&stale").body == rows)
    assert len(stage.api("/v1/session/list").body) == len(sessions)


@pytest.mark.parametrize("stage", STORES, indirect=True)
def test_a_lock_outlasts_a_restart_of_its_agent_but_not_its_end(stage):
    stage.start_agent(*WRITES)
    port = stage.port()
    other = start_agent(stage, "n2", port, *WRITES, "--ttl=5")
    holder = request(port, "/v1/session/create", {}).body["ID"]
    lasting = request(port, "/v1/session/create", {"Checks": []}).body["ID"]
    assert put(stage, f"lock?acquire={holder}").body is True

    kill(other)
    other = start_agent(stage, "n2", port, *WRITES, "--ttl=5")
    # A lease that is not renewed shows when the TTL has passed.
    stage.store.put("consul/timer", "", lease=stage.store.call("lease/grant", TTL=6)["ID"])
    until(lambda: stage.api("/v1/kv/timer").status == 404)
    held = row(stage, "lock")
    assert held["Session"] == holder

    kill(other)
    assert "Session" not in row(stage, f"lock?index={held['ModifyIndex']}")
    assert put(stage, f"lock?acquire={lasting}").body is False, "the lock delay"
    until(lambda: "ended a session" in stage.log("agent"))


def test_a_check_that_fails_for_a_moment_ends_its_session(stage):
    stage.start_agent(*WRITES)
    stage.register(Name="db", Check={"CheckID": "db", "TTL": "1h", "Status": "passing"})
    hold(stage, "primary", Checks=["db"], Behavior="delete")
    until(lambda: stage.metric("locks") == 1)

    stage.api("/v1/agent/check/fail/db", "")
    stage.api("/v1/agent/check/pass/db", "")
    until(lambda: stage.api("/v1/kv/primary?stale").status == 404)


def test_an_outage_fails_writes_and_the_query_of_a_holder_but_no_stale_read(stage):
    stage.start_agent(*WRITES)
    holder = hold(stage, "lock")
    held = row(stage, "lock")
    until(lambda: stage.api("/v1/kv/lock?stale").body == [held])

    with ThreadPoolExecutor() as pool:
        query = pool.submit(stage.api, f"/v1/kv/lock?index={held['ModifyIndex']}")
        until(lambda: stage.metric("blocking_queries") == 1)
        stage.store.kill()
        refused = put(stage, "late")
        assert (refused.status, query.result().status) == (500, 500)
    assert "no effect" in refused.body
    assert row(stage, "lock?stale") == held
    assert stage.metric("failing_kv_tasks") > 0

    stage.store.start()
    until(lambda: stage.metric("failing_kv_tasks") == 0)
    assert stage.api("/v1/kv/late").status == 404
    assert row(stage, "lock")["Session"] == holder


@pytest.mark.nightly
def test_a_holder_that_is_silently_cut_off_gets_errors_before_its_session_ends(stage):
    stage.start_agent(*WRITES, "--ttl=15")
    holder = hold(stage, "lock")
    query = f"/v1/kv/lock?index={row(stage, 'lock')['ModifyIndex']}"

    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(stage.api, query)
        until(lambda: stage.metric("blocking_queries") == 1)
        stage.store.pause()
        assert waiting.result().status == 500
    assert stage.api(query).status == 500

    # The leases of a paused store run on, so a late error would have cost the node its lease.
    stage.store.resume()
    until(lambda: stage.metric("failing_kv_tasks") == 0)
    [node] = stage.store.call("kv/range", key=b64("consul/.folkmoot/live/nodes/n1"))["kvs"]
    assert int(stage.store.call("lease/timetolive", ID=node["lease"])["TTL"]) > 0
    assert row(stage, "lock")["Session"] == holder


@pytest.mark.nightly
@pytest.mark.parametrize("name_bytes", [8, 3800])
def test_the_sessions_of_many_creators_end_at_the_limit_and_can_be_listed(stage, name_bytes):
    stage.start_agent(*WRITES)
    generator = random.Random(69)
    for created in range(30_000):  # noqa: B007
        name = "".join(generator.choices("ghijklmnop", k=name_bytes))
        response = stage.api("/v1/session/create", {"Name": name, "Checks": []})
        if response.status != 200:
            break

    assert response.status == 429
    assert len(stage.api("/v1/session/list").body) == created
    until(lambda: stage.metric("sessions") == created)


def test_an_agent_is_ready_without_reading_all_keys_that_exceed_its_memory(stage):
    for start in range(0, 1500, 100):
        puts = [{"key": b64(f"consul/vault/{at:04}"), "value": b64("v" * 4000)} for at in range(start, start + 100)]
        stage.store.call("kv/txn", success=[{"request_put": one} for one in puts])
    relay = Relay(stage)
    requests = []
    relay.on_request = requests.append

    # The copy has room for 500 keys. A request for a page names the last key of the previous one.
    stage.start_agent(*WRITES, "--max-memory-bytes=64MiB")
    assert b"consul/vault/1" not in b"".join(requests)
    assert stage.metric("keys_uncopied_since_seconds") and "stale reads fail" in stage.log("agent")
    assert len(stage.api("/v1/kv/vault/?keys&stale").body) == 1500


def test_keys_beyond_the_agents_memory_are_read_listed_and_watched(stage):
    stage.start_agent(*WRITES, "--max-memory-bytes=67108864")
    value = "v" * (512 << 10)
    for number in range(6):
        assert put(stage, f"vault/{number}", value).body is True
    for folder in "abc":
        txn(stage, *({"Verb": "set", "Key": f"vault/{folder}/{number}"} for number in range(64)))
    until(lambda: stage.metric("keys_uncopied_since_seconds"))

    assert all(stage.api(f"/v1/kv/vault/{number}?raw&stale").body == value for number in range(6))
    names = stage.api("/v1/kv/vault/?keys&separator=/").body
    assert names == [f"vault/{name}" for name in [*range(6), "a/", "b/", "c/"]]
    rows = stage.api("/v1/kv/vault/?recurse").body
    assert [row["Value"] for row in rows] == [b64(value)] * 6 + [None] * 3 * 64
    assert stage.api("/v1/kv/vault/?recurse&stale").body == rows
    results = txn(stage, {"Verb": "delete", "Key": "vault/5"}, {"Verb": "get-tree", "Key": "vault/"}).body["Results"]
    assert [result["KV"] for result in results] == rows[:5] + rows[6:]

    with ThreadPoolExecutor() as pool:
        query = pool.submit(stage.api, f"/v1/kv/vault/0?stale&index={row(stage, 'vault/0')['ModifyIndex']}")
        until(lambda: stage.metric("blocking_queries") == 1)
        stage.api("/v1/kv/vault/0", method="DELETE")
        assert query.result().status == 404


@pytest.mark.parametrize("stage", STORES, indirect=True)
@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_streamed_listing_shows_one_revision_or_visibly_breaks(stage, is_compacted):
    stage.start_agent(*WRITES, "--max-memory-bytes=64MiB")
    names = [f"big/{number}" for number in range(10)]
    for name in names:
        assert put(stage, name, "v" * (512 << 10)).body is True

    # A small buffer keeps the agent from running ahead. In HTTP/1.0, a closed connection can be a normal end.
    client = stage.enter_context(socket.socket())
    client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 << 10)
    client.settimeout(PATIENCE)
    client.connect(("127.0.0.1", stage.http))
    client.sendall(b"GET /v1/kv/big/?recurse HTTP/1.0\r\nHost: localhost\r\n\r\n")
    response = stage.enter_context(http.client.HTTPResponse(client))
    response.begin()
    assert response.status == 200
    assert stage.metric("connection_bytes") < response.length / 2

    assert stage.api("/v1/kv/big/?recurse", method="DELETE").body is True
    if is_compacted:
        stage.store.call("kv/compaction", revision=stage.revision())
        with pytest.raises(http.client.IncompleteRead) as broken:
            response.read()
        assert not broken.value.partial.endswith(b"]")
    else:
        assert [row["Key"] for row in json.load(response)] == names
    assert stage.metric("broken_listings_total") == is_compacted


@pytest.mark.parametrize("stage", STORES, indirect=True)
def test_a_long_transaction_that_loses_the_race_for_its_last_key_writes_nothing(stage):
    relay = Relay(stage)
    stage.start_agent(*WRITES)
    relay.before_first(b"sentinel", lambda: stage.store.put("consul/key/127", "other"))

    operations = [{"Verb": "cas", "Key": f"key/{at:03}", "Value": b64("sentinel")} for at in range(128)]
    assert txn(stage, *operations).status == 409
    assert stage.api("/v1/kv/?keys").body == ["key/127"]


@pytest.mark.parametrize("stage", STORES, indirect=True)
def test_a_transaction_has_128_operations_and_a_refusal_names_the_setting(stage):
    stage.start_agent(*WRITES, "--kv-max-value-bytes=3MiB", "--min-session-ttl=2s", "--http-max-header-bytes=1MiB")

    def write(verb, count, **fields):
        return txn(stage, *({"Verb": verb, "Key": f"key/{at}", **fields} for at in range(count)))

    for verb, count, fields in [
        ("cas", 128, {}),
        ("set", 128, {"Value": b64("new")}),
        ("delete", 128, {}),
        ("lock", 128, {"Flags": 1, "Session": session(stage)}),
        ("set", 128, {"Flags": 2}),
    ]:
        assert write(verb, count, **fields).status == 200, verb
    assert put(stage, "large", "v" * (1 << 20), headers={"Cookie": "c" * 100_000}).body is True
    until(lambda: len(stage.api("/v1/kv/large?raw&stale").body) == 1 << 20)
    assert txn(stage, *[{"Verb": "set", "Key": "large"}] * 128).status == 200

    before = stage.api("/v1/kv/?recurse").body
    for advice, response in [
        ("limit=128", write("set", 129)),
        ("--max-request-bytes", put(stage, "large", "v" * (1600 << 10))),
        ("--max-request-bytes", put(stage, "large", "v" * (3 << 20))),
        ("--kv-max-value-bytes", put(stage, "large", "v" * (4 << 20))),
    ]:
        assert response.status == 413 and advice in response.body, response.body
    assert stage.api("/v1/kv/?recurse").body == before

    assert session(stage, TTL="2s")
    assert "--min-session-ttl" in stage.api("/v1/session/create", {"TTL": "1s"}).body


def test_writes_need_the_flag_and_a_scope(stage):
    stage.start_agent("--kv-prefix=consul/")
    assert "--kv-writes" in put(stage, "app/a").body
    stage.stop_agent()

    token = "0123456789abcdef"
    stage.start_agent(*WRITES, "--http-token-file", stage.write("tokens", f"{token} read:app/a write:app/\n"))
    headers = {"X-Consul-Token": token}
    assert put(stage, "app/a", headers=headers).body is True

    assert stage.api("/v1/kv/app/a?raw", headers=headers).body == "x"

    allowed = {"Verb": "delete", "Key": "app/a"}
    refused = [
        put(stage, "other", headers=headers),
        stage.api("/v1/kv/app/?keys&stale", headers=headers),
        stage.api("/v1/kv/app?recurse", method="DELETE", headers=headers),
        stage.api("/v1/session/create", {}, headers=headers),
        txn(stage, allowed, {"Verb": "delete-tree", "Key": ""}, headers=headers),
        txn(stage, allowed, {"Verb": "get-tree", "Key": "app/"}, headers=headers),
    ]
    assert {response.status for response in refused} == {403}
    assert b64("consul/app/a") in [record["key"] for record in stage.store.keys()]


def test_records_of_other_clients_of_the_store_do_no_harm(stage):
    stage.start_agent(*WRITES)
    holder = hold(stage, "replaced")
    stage.store.call("kv/deleterange", key=b64("consul/replaced"))
    stage.store.put("consul/replaced", "new")
    assert "Session" not in row(stage, "replaced")

    stage.store.put("consul/damaged", "kept")
    for name in ["damaged", "missing", "", f".folkmoot/live/sessions/{holder}"]:
        stage.store.put(f"consul/.folkmoot/live/locks/{name}", "{")
    assert stage.api("/v1/kv/?keys").body == ["damaged", "replaced"]
    assert put(stage, f"damaged?acquire={holder}").body is False, "the lock delay"
    assert stage.api("/v1/kv/damaged?raw").body == "kept"

    assert put(stage, ".folkmoot/meta/damaged").status == 400
    assert stage.api("/v1/kv/.folkmoot/?recurse").status == 404


@pytest.mark.nightly
@pytest.mark.parametrize("stage", STORES, indirect=True)
def test_a_session_lasts_twice_its_ttl_after_a_renewal_and_then_its_delay_begins(stage):
    stage.start_agent(*WRITES)
    holder = hold(stage, "lock", TTL="10s", LockDelay="3s")
    index = row(stage, "lock")["ModifyIndex"]
    assert row(stage, f"lock?index={index}&wait=5s")["Session"] == holder

    start = time.monotonic()
    assert stage.api(f"/v1/session/renew/{holder}", "").status == 200
    successor = session(stage)
    until(lambda: put(stage, f"lock?acquire={successor}").body is True)
    assert time.monotonic() - start >= 2 * 10 + 3
    assert stage.api(f"/v1/session/renew/{holder}", "").status == 404
