"""A blocking query returns when its result changes, and no sooner."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import b64
from stage import until

MODES = {"store": (["--kv-writes"], ""), "stale": (["--kv-writes"], "&stale"), "read-only": ([], "")}


def block(stage, paths, before_waiting=lambda: None):
    """Reads each path, and starts a query with its index. Returns the bodies and the queries by path."""
    pool = ThreadPoolExecutor(len(paths))
    known = {path: stage.api(f"/v1/{path}") for path in paths}
    before_waiting()

    queries = {}
    for path, response in known.items():
        queries[path] = response.body, pool.submit(stage.api, f"/v1/{path}&index={response.headers['X-Consul-Index']}")
    pool.shutdown(wait=False)
    until(lambda: stage.metric("blocking_queries") == len(paths))
    return queries


def unchanged(queries):
    """Returns the paths whose query has ended with the body that the client already had."""
    assert {query.result().status for _, query in queries.values()} <= {200, 404}
    return [path for path, (body, query) in queries.items() if query.result().body == body]


@pytest.mark.parametrize("mode", MODES)
def test_a_query_for_keys_outlasts_changes_that_it_would_not_show(stage, mode):
    flags, stale = MODES[mode]
    stage.start_agent("--kv-prefix=consul/", *flags)

    def put(key, value="x"):
        stage.store.put(f"consul/{key}", value)
        index = stage.revision()
        until(lambda: int(stage.api(f"/v1/kv/none?{stale}").headers["X-Consul-Index"]) >= index)

    stage.wait_for_node()
    for key in "app/a", "app/sub/1", "app/sub/2":
        put(key)
    reads = ["app/new?", "app/new?keys", "new/?recurse", "app/a?raw", "app/a?keys", "app/?keys&separator=/"]
    queries = block(stage, [f"kv/{read}{stale}" for read in reads], lambda: put("busy"))

    stage.store.call("kv/deleterange", key=b64("consul/app/sub/1"))
    for key in "busy", "app/a", "app/sub/3":
        put(key)
    stage.store.call("kv/deleterange", key=b64("consul/app/a"))
    put("app/new")
    put("new/a")
    assert unchanged(queries) == []

    # Spring needs this exception.
    empty = f"kv/app/empty/?recurse{stale}"
    queries = block(stage, [empty])
    put("app/sub/4")
    assert unchanged(queries) == [empty]


def test_a_query_for_a_session_outlasts_other_sessions(stage):
    stage.start_agent("--kv-prefix=consul/", "--kv-writes")
    ids = [stage.api("/v1/session/create", {}).body["ID"] for _ in range(4)]
    stage.store.put("elsewhere", "")
    queries = block(stage, [f"session/info/{ids[-1]}?"])

    for session in ids:
        stage.api(f"/v1/session/destroy/{session}", "")
    assert unchanged(queries) == []


def test_a_query_of_the_catalog_outlasts_changes_of_rows_that_it_does_not_select(stage):
    stage.start_agent()
    stage.register(Name="web", ID="first")
    stage.wait_for_node()
    stage.api("/v1/catalog/nodes?consistent")
    paths = [
        "catalog/services?",
        "catalog/nodes?",
        "catalog/node/far?",
        "catalog/service/web?tag=blue",
        "health/service/web?passing",
        "health/service/web?filter=Service.Port==80",
        "health/state/warning?",
        "health/node/far?",
    ]
    queries = block(stage, paths)

    for number in range(3):
        stage.register(Name="web", ID=f"failing-{number}", Check={"TTL": "1h"})
    # Gateways need this exception.
    queries["catalog/services?"][1].result()

    stage.register(Name="web", ID="blue", Tags=["blue"], Port=80)
    node = {"Node": "far", "Address": "10.0.0.1", "Check": {"Name": "disk", "Status": "warning"}}
    stage.api("/v1/catalog/register", node)
    assert unchanged(queries) == ["catalog/services?"]


def test_the_operator_limits_the_wait(stage):
    stage.start_agent("--max-query-time=1s")
    index = stage.api("/v1/kv/none").headers["X-Consul-Index"]
    assert stage.api(f"/v1/kv/none?index={index}&wait=10m").status == 404
