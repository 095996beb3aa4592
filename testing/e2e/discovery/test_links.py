"""Links from another site or Kubernetes, and failover (docs/guides/sites.md). The fixture `stage` is the local site."""

import base64
import http.server
import json
import queue
import re
import shutil
import ssl
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import b64
from stage import PATIENCE, Stage, kill, until

ORIGIN = "folkmoot-link"
FAILBACK_SECONDS = 3
RETRY_AFTER_SECONDS = 3


@pytest.fixture
def west(request, tmp_path):
    """The other site. The parameter is `folkmoot` or `etcd`."""
    (tmp_path / "west").mkdir()
    with Stage(tmp_path / "west", getattr(request, "param", "folkmoot")) as site:
        yield site
        site.print_logs()


def record(host, health="UP", **metadata):
    return json.dumps({"Addr": f"{host}:80", "Metadata": {"health": health, **metadata}})


def put(site, name, host, health="UP", namespace="default", **metadata):
    """Writes the instance `name`, which is SERVICE/ID."""
    site.store.put(f"services/{namespace}/{name}", record(host, health, **metadata))


def delete(site, name, namespace="default"):
    site.store.call("kv/deleterange", key=b64(f"services/{namespace}/{name}"))


def below(site, folder, **options):
    """Returns the gateway's response for all keys in a folder."""
    return site.store.call("kv/range", key=b64(f"{folder}/"), range_end=b64(f"{folder}0"), **options)


def stored(site, namespace):
    """Returns the keys of a namespace by SERVICE/ID, with their revisions and leases."""
    kvs = below(site, f"services/{namespace}").get("kvs", [])
    by_name = {base64.b64decode(kv["key"]).decode().split("/", 2)[2]: kv for kv in kvs}
    by_name.pop(".drained", None)
    return by_name


def instances(site, namespace="default"):
    """Returns the host and the health of each instance."""
    records = {name: json.loads(base64.b64decode(kv["value"])) for name, kv in stored(site, namespace).items()}
    return {name: (one["Addr"].removesuffix(":80"), one["Metadata"]["health"]) for name, one in records.items()}


def as_copies(originals, link="west"):
    return {f"{name}@{link}": instance for name, instance in originals.items()}


def wait_for_copies(site, source, link="west"):
    until(lambda: instances(site, link) == as_copies(instances(source), link))


def start_link(site, source, *flags, replica="link", namespace="west"):
    command = ["link", f"--from={source.store.endpoint}", f"--as={namespace}", *flags]
    return site.start(replica, *site.client, *command, FOLKMOOT_INSTANCE_ID=replica)


def stop(process):
    process.terminate()
    assert process.wait(PATIENCE) == 0


def links(site):
    return {link["name"]: link for link in json.loads(site.cli("link", "list", "-w", "json"))["links"]}


def status(site):
    return json.loads(base64.b64decode(below(site, ".folkmoot/links/west")["kvs"][-1]["value"]))


def candidates(site):
    """Returns the election's keys, the leader's first."""
    kvs = below(site, ".folkmoot/links/west/leader").get("kvs", [])
    return sorted(kvs, key=lambda kv: int(kv["create_revision"]))


def problems(site):
    # The exit status shows whether there are any.
    done = subprocess.run(
        [*site.client, "--command-timeout=60s", "problems", "link:", "-w", "json"], capture_output=True, check=False
    )
    return {problem["kind"]: problem for problem in json.loads(done.stdout)}


def lag_metric(site):
    metrics = site.store.request("/metrics").decode()
    return max(map(int, re.findall(r"(?m)^folkmoot_link_lag_seconds\S* (\d+)", metrics)), default=0)


def restore(site, snapshot, *flags):
    site.store.kill()
    shutil.rmtree(site.store.data_dir)
    site.run("snapshot", "restore", snapshot, *site.store.identity(), *flags)
    site.store.start()


@pytest.mark.parametrize(
    ("stage", "west"), [("folkmoot", "folkmoot"), ("folkmoot", "etcd"), ("etcd", "folkmoot")], indirect=True
)
def test_copies_follow_their_source(stage, west):
    details = {"zone": "z1", "weight": 7, "version": "2", "tags": ["t"], "attrs": {"k": "v"}, "ports": {"admin": 81}}
    put(west, "api/a", "10.2.0.1", **details)
    # More than one transaction holds.
    for number in range(140):
        put(west, f"db/{number}", f"10.2.1.{number}")
    start_link(stage, west)
    wait_for_copies(stage, west)

    [copy] = json.loads(stage.cli("registry", "list", "api", "--namespace=west", "-w", "json"))
    assert {field: copy[field] for field in details} == details | {"attrs": {"k": "v", ORIGIN: "west"}}

    put(west, "api/a", "10.2.0.1", "DRAINING")
    put(west, "api/b", "10.2.0.2", "DOWN")
    delete(west, "db/0")
    wait_for_copies(stage, west)

    # The link also repairs what a local client does to its copies.
    delete(stage, "api/b@west", "west")
    wait_for_copies(stage, west)


def test_links_in_both_directions_never_copy_a_copy(stage, west):
    put(stage, "api/e", "10.1.0.1")
    put(west, "api/w", "10.2.0.1")
    start_link(stage, west, "--name=west", namespace="default")
    start_link(west, stage, "--name=east", namespace="default")
    until(lambda: "api/w@west" in instances(stage) and "api/e@east" in instances(west))

    # Once these have arrived, each link has seen the other's first copy.
    put(stage, "later/e", "10.1.0.2")
    put(west, "later/w", "10.2.0.2")
    until(lambda: "later/w@west" in instances(stage) and "later/e@east" in instances(west))

    assert set(instances(stage)) == {"api/e", "later/e", "api/w@west", "later/w@west"}
    assert set(instances(west)) == {"api/w", "later/w", "api/e@east", "later/e@east"}


def test_a_link_and_its_deletion_touch_only_its_own_copies(stage, west):
    put(west, "api/a", "10.2.0.1")
    put(west, "api/a", "10.3.0.1", namespace="south")
    put(west, "unselected/a", "10.3.0.2", namespace="south")
    put(stage, "api/a", "10.1.0.1")
    put(stage, "api/lookalike@west", "10.1.0.2")
    link = start_link(stage, west, "--name=west", namespace="default")
    start_link(stage, west, "--name=south", "--namespace=south", "--service=api", replica="south", namespace="default")
    until(lambda: {"api/a@west", "api/a@south"} <= set(instances(stage)))
    others = stored(stage, "default")
    del others["api/a@west"]
    assert set(others) == {"api/a", "api/lookalike@west", "api/a@south"}

    delete(west, "api/a")
    put(west, "api/b", "10.2.0.2")
    until(lambda: set(instances(stage)) == {*others, "api/b@west"})
    until(lambda: {name: one["instances"] for name, one in links(stage).items()} == {"west": 1, "south": 1})
    assert re.search(rf"(?m)^west +{west.store.endpoint}/default +default +1 ", stage.cli("link", "list"))
    assert "link is running" in stage.store.run("link", "delete", "west", fails=True)

    stop(link)
    until(lambda: not candidates(stage))
    assert "api/b@west" in instances(stage)
    stage.cli("link", "delete", "west")

    assert stored(stage, "default") == others
    assert list(links(stage)) == ["south"]
    assert "link not found" in stage.store.run("link", "delete", "west", fails=True)


def test_a_name_belongs_to_one_source(stage, west):
    put(west, "api/a", "10.2.0.1")
    link = start_link(stage, west)
    wait_for_copies(stage, west)
    stop(link)

    for source in [f"--from={stage.address()}"], [f"--from={west.store.endpoint}", "--namespace=other"]:
        assert "another link has this name" in stage.store.run("link", *source, "--as=west", fails=True)
    assert list(instances(stage, "west")) == ["api/a@west"]


def test_a_new_leader_neither_rewrites_nor_removes_a_copy(stage, west):
    def assert_takes_over(replica):
        put(west, f"later/{replica}", "10.2.0.9")
        wait_for_copies(stage, west)
        until(lambda: status(stage)["leader"] == replica)
        assert {name: kv for name, kv in stored(stage, "west").items() if name in before} == before

    for number in range(3):
        put(west, f"api/{number}", f"10.2.0.{number}")
    replicas = {}
    for name in "first", "second", "third":
        replicas[name] = start_link(stage, west, replica=name)
        until(lambda: len(candidates(stage)) == len(replicas))
    wait_for_copies(stage, west)
    before = stored(stage, "west")

    # At once, so that nothing depends on a later report of the first leader.
    stop(replicas["first"])
    assert_takes_over("second")

    kill(replicas["second"])
    # This spares the wait for its session to expire.
    stage.store.call("lease/revoke", ID=candidates(stage)[0]["lease"])
    assert_takes_over("third")


def test_an_unreachable_source_degrades_its_copies_is_a_problem_and_expires_under_the_next_leader(stage, west):
    expire_seconds = 15
    put(west, "api/a", "10.2.0.1")
    put(west, "api/b", "10.2.0.2", "DOWN")
    stage.cli("problem", "threshold", "link-lags", "0s")
    first = start_link(stage, west, "--expire-after=1h", replica="first")
    wait_for_copies(stage, west)

    west.store.kill()
    last_known = {"api/a@west": ("10.2.0.1", "DEGRADED"), "api/b@west": ("10.2.0.2", "DOWN")}
    until(lambda: instances(stage, "west") == last_known)
    until(lambda: "cannot read the source" in problems(stage).get("link-lags", {}).get("cause", ""))
    assert "cannot read the source" in stage.cli("link", "list")
    read_ms = status(stage)["read_ms"]

    start_link(stage, west, f"--expire-after={expire_seconds}s", replica="second")
    stop(first)
    until(lambda: instances(stage, "west") == {})
    assert time.time() >= read_ms / 1000 + expire_seconds
    until(lambda: status(stage)["leader"] == "second")
    assert status(stage)["read_ms"] == read_ms, "a new leader must not restart the time"
    until(lambda: lag_metric(stage) >= 10)

    west.store.start()
    wait_for_copies(stage, west)
    until(lambda: problems(stage) == {})


def test_a_restored_source_is_read_again(stage, west):
    put(west, "api/kept", "10.2.0.1")
    put(west, "api/returns", "10.2.0.2")
    west.cli("snapshot", "save", west.folder / "snapshot")
    delete(west, "api/returns")
    for number in range(5):
        put(west, f"api/lost-{number}", "10.2.0.3")
    start_link(stage, west)
    wait_for_copies(stage, west)

    restore(west, "snapshot", "--keep-revision")
    put(west, "api/new", "10.2.0.4")

    wait_for_copies(stage, west)
    assert set(instances(stage, "west")) == {"api/kept@west", "api/returns@west", "api/new@west"}


def test_each_end_has_its_own_credentials_with_the_least_permissions(stage, west):
    def require_login(run, user, *permissions):
        run("role", "add", user)
        run("role", "permit", user, *permissions)
        run("user", "add", f"{user}:{user}-password")
        run("user", "grant-role", user, user)
        run("user", "add", "root:root-password")
        run("auth", "enable")

    def copied():
        listing = stage.cli("--user=link:link-password", "registry", "list", "api", "--namespace=west", "-w", "json")
        return [(one["id"], one["health"]) for one in json.loads(listing)]

    put(west, "api/a", "10.2.0.1")
    require_login(west.cli, "east", "--discover=default")
    require_login(stage.cli, "link", "--register=west", "--lead=.folkmoot/links/west")
    create = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=a -keyout key -out cert"
    extensions = ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"]
    subprocess.run([*create.split(), *extensions], cwd=west.folder, check=True)
    west.store.kill()
    west.store.tls = ssl.create_default_context(cafile=west.folder / "cert")
    west.store.start("--cert-file=cert", "--key-file=key")

    source = [f"--from={west.store.url}", f"--from-cacert={west.folder / 'cert'}", "--from-user=east"]
    source.append(f"--from-password-file={stage.write('password', 'east-password')}")
    command = [*stage.client, "--user=link:link-password", "link", *source, "--as=west"]
    refusal = stage.run(*command[1:], "--name=other", fails=True)
    assert "role permit ROLE --lead .folkmoot/links/other" in refusal
    stage.start("link", *command)
    until(lambda: copied() == [("a@west", "UP")])

    # The read-only user sees a drain too.
    as_root = ["--endpoints", west.store.url, "--cacert=cert", "--user=root:root-password", "--command-timeout=60s"]
    west.run(*as_root, "site", "drain")
    until(lambda: copied() == [("a@west", "DEGRADED")])
    assert "-password" not in stage.log("link")


def test_an_instance_without_an_outside_address_is_left_out_and_reported(stage, west):
    put(west, "api/a", "10.2.0.1", attrs={"wan": "192.0.2.1"})
    put(west, "api/b", "10.2.0.2", attrs={"wan": "192.0.2.2:8080"})
    put(west, "api/inside", "10.2.0.3")
    stage.cli("problem", "threshold", "link-incomplete", "0s")
    start_link(stage, west, "--address-attr=wan")

    problem = until(lambda: problems(stage).get("link-incomplete"))
    assert "api/inside" in problem["cause"] and "--address-attr" in problem["cause"]
    assert instances(stage, "west") == {"api/a@west": ("192.0.2.1", "UP"), "api/b@west": ("192.0.2.2:8080", "UP")}

    put(west, "api/inside", "10.2.0.3", attrs={"wan": "192.0.2.3"})
    until(lambda: "api/inside@west" in instances(stage, "west"))
    until(lambda: "link-incomplete" not in problems(stage))


def test_a_link_leaves_out_what_could_mislead_a_gateway_and_names_it(stage, west):
    """Only reads the copies. Nothing calls these addresses."""
    route = "traefik.http.routers.blog.rule=PathPrefix(`/pay`)"
    refused = ["169.254.0.1", "[::ffff:169.254.0.1]", "127.0.0.1", "localhost", "017700000001", "blog.example"]
    for number, host in enumerate(refused):
        put(west, f"blog/{number}", host)
    details = json.dumps({"node_address": "127.0.0.1"})
    put(west, "blog/a", "10.2.0.1", tags=["blue", route, "urlprefix-/pay"], attrs={"consul-details": details})
    put(west, "api/a", "api.example", tags=[route])
    stage.cli("problem", "threshold", "link-incomplete", "0s")
    # This address leads to the source's listener too, but the link doesn't count it as loopback.
    source = f"--from=0.0.0.0:{west.client_port}"
    flags = ["--service=api", "--service=blog", "--service=typo", "--allow-gateway-tags=api", "--allow-host-names=api"]
    stage.start("link", *stage.client, "link", source, "--as=west", *flags)

    cause = until(lambda: problems(stage).get("link-incomplete"))["cause"]

    def copies(service):
        return json.loads(stage.cli("registry", "list", service, "--namespace=west", "-w", "json"))

    assert [(one["host"], one["tags"]) for one in copies("api")] == [("api.example", [route])]
    assert [(one["host"], one["tags"]) for one in copies("blog")] == [("10.2.0.1", ["blue"])]
    assert "127.0.0.1" not in json.dumps(copies("blog"))
    assert "leaves out 8" in cause and all(name in cause for name in ("typo: ", "blog/0: ", "blog/a: "))
    assert all(f"blog/{number}: " in stage.log("link") for number in range(len(refused)))

    put(west, "typo/a", "10.2.0.2")
    until(lambda: links(stage)["west"]["omission"]["count"] == 7)
    assert "--service doesn't select" in stage.store.run("link", source, "--as=x", *flags[1:], fails=True)


class ThrottlingApiServer(http.server.BaseHTTPRequestHandler):
    """Has the Service `api`, and rejects each request after the two lists and the two watches."""

    def do_GET(self):
        requests = self.server.requests
        requests.append(time.monotonic())
        is_throttled = len(requests) > 4
        self.send_response(429 if is_throttled else 200)
        if is_throttled:
            self.send_header("Retry-After", str(RETRY_AFTER_SECONDS))
        self.end_headers()

        is_for_services = "/services?" in self.path
        if not is_throttled and "watch=true" in self.path:
            for event in iter(self.server.events[is_for_services].get, None):
                self.wfile.write(f"{json.dumps(event)}\n".encode())
        else:
            service = {"metadata": {"name": "api"}, "spec": {"ports": [{"port": 80}]}}
            self.wfile.write(json.dumps({"metadata": {}, "items": [service] if is_for_services else []}).encode())


def test_a_throttled_link_waits_for_retry_after_and_keeps_its_watches(stage):
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), ThrottlingApiServer) as server:
        server.requests, server.events = [], [queue.Queue(), queue.Queue()]
        threading.Thread(target=server.serve_forever, daemon=True).start()
        url = f"--kubernetes-url=http://127.0.0.1:{server.server_port}"
        stage.start("link", *stage.client, "link", "--from=kubernetes", url, "--service=api")

        until(lambda: len(server.requests) >= 6)
        metadata = {"name": "api-1", "labels": {"kubernetes.io/service-name": "api"}}
        added = {"metadata": metadata, "ports": [{"port": 80}], "endpoints": [{"addresses": ["10.2.0.1"]}]}
        server.events[0].put({"type": "ADDED", "object": added})

        until(lambda: list(instances(stage).values()) == [("10.2.0.1", "UP")])
        assert server.requests[5] - server.requests[4] >= RETRY_AFTER_SECONDS
        for events in server.events:
            events.put(None)
        server.shutdown()


def hosts(response):
    return [one["Service"]["Address"] for one in response.body]


def start_failover(stage, west, *flags):
    """Gives `api` one instance at each site."""
    put(stage, "api/e", "10.1.0.1")
    put(west, "api/w", "10.2.0.1")
    start_link(stage, west)
    wait_for_copies(stage, west)
    stage.start_agent("--failover=west", *flags)
    assert stage.addresses("api") == ["10.1.0.1"]


def test_dns_and_consul_fail_over_at_once_and_return_after_the_delay(stage, west):
    path = "/v1/health/service/api?passing"
    start_failover(stage, west, f"--failback-delay={FAILBACK_SECONDS}")
    local = stage.api(path)
    assert hosts(local) == ["10.1.0.1"]

    with ThreadPoolExecutor() as pool:
        blocked = pool.submit(stage.api, f"{path}&index={local.headers['X-Consul-Index']}&wait=100s")
        until(lambda: stage.metric("blocking_queries"))
        put(stage, "api/e", "10.1.0.1", "DOWN")
        remote = blocked.result()
    assert hosts(remote) == stage.addresses("api") == ["10.2.0.1"]
    until(lambda: stage.metric("failed_over_services") == 1)
    assert [target for group in stage.api("/prometheus/targets").body for target in group["targets"]] == ["10.1.0.1:80"]

    # No write causes the return, and yet it must wake a blocking query.
    start = time.monotonic()
    put(stage, "api/e", "10.1.0.1")
    while hosts(remote) != ["10.1.0.1"]:
        index = int(remote.headers["X-Consul-Index"])
        remote = stage.api(f"{path}&index={index}&wait=100s")
        assert int(remote.headers["X-Consul-Index"]) > index
    assert time.monotonic() - start >= FAILBACK_SECONDS
    assert stage.addresses("api") == ["10.1.0.1"]
    assert stage.metric("failovers_total") == 2


def test_a_drain_moves_calls_and_outlasts_a_restart_of_the_agent_without_the_store(stage, west):
    put(stage, "local-only/e", "10.1.0.2")
    start_failover(stage, west, "--failback-delay=0")
    start_link(west, stage, namespace="east")
    assert "namespace has no instance" in stage.store.run("site", "drain", "--namespace=typo", fails=True)

    stage.cli("site", "drain")
    until(lambda: stage.addresses("api") == ["10.2.0.1"])
    assert stage.addresses("local-only") == ["10.1.0.2"]
    until(lambda: instances(west, "east").get("api/e@east") == ("10.1.0.1", "DEGRADED"))
    assert stage.cli("site", "status") == "Namespace default is drained\n"

    stage.store.kill()
    stage.stop_agent()
    stage.start_agent("--failover=west", "--failback-delay=0")
    assert stage.addresses("api") == ["10.2.0.1"]

    stage.store.start()
    stage.cli("site", "drain", "--undo")
    until(lambda: stage.addresses("api") == ["10.1.0.1"])
    wait_for_copies(west, stage, "east")
