"""Unchanged programs, with the configurations from their guides in docs/guides/gateways.

A short run waits until a consumer has noticed a drain. With NIGHTLY=1, the drain lasts only as long as the guide says,
the outages of the agent and the store are long, and the split of the weights is measured.
"""

import http.client
import os
import re
import subprocess
import sys
import threading
import time

import pytest
from stage import CONDA, HERE, INSTALLED, PATIENCE, java, kill, nginx_command, request, until

IS_NIGHTLY = bool(os.environ.get("NIGHTLY"))
OUTAGE = 60 if IS_NIGHTLY else 0
AGENT_OUTAGE = 45 if IS_NIGHTLY else 2
"""Seconds. The short outage outlasts the TTL of an answer, and the long one the common timeout of 30 s."""
FABIO = os.environ.get("FABIO")
"""The path of Fabio, which neither Debian nor conda-forge has. Its test runs only with this variable."""
ROUTING_TAGS = ["traefik.enable=true", "traefik.http.routers.api.rule=PathPrefix(`/`)", "urlprefix-/"]
TRAEFIK_BY_TAGS = 3
"""The position of that configuration among the guide's blocks of code."""


def nightly(*values):
    return pytest.param(*values, marks=pytest.mark.nightly)


def spring(stage, _file):
    source = stage.write("LastList.java", stage.guide("spring", 1))
    libraries = (INSTALLED / "spring.classpath").read_text()
    subprocess.run(["javac", "-proc:none", "-cp", libraries, "-d", INSTALLED / "spring", source], check=True)
    return java("spring")


def fabio(stage, _file):
    settings = stage.guide("fabio", 1).replace(":9998", f":{stage.port()}")
    return [FABIO, "-insecure", "-cfg", stage.write("fabio.properties", settings)]


def traefik(stage, file):
    stage.write("routes.yaml", stage.guide("traefik", 1))
    return [CONDA / "traefik", "--configFile", file]


def go(stage):
    (INSTALLED / "go/main.go").write_text(stage.guide("go"))
    subprocess.run(["go", "build", "-trimpath", "-o", stage.folder / "client"], cwd=INSTALLED / "go", check=True)
    return [stage.folder / "client"]


GATEWAYS = {
    "haproxy": lambda stage, file: ["haproxy", "-n", "100", "-f", file],
    "nginx": lambda stage, file: nginx_command(file),
    "traefik": traefik,
    "envoy": lambda stage, file: [INSTALLED / "bin/envoy", "--disable-hot-restart", "-l", "warn", "-c", file],
    "spring": spring,
    "caddy": lambda stage, file: [CONDA / "caddy", "run", "--adapter=caddyfile", "--config", file],
    "fabio": fabio,
}
CLIENTS = {
    "python": lambda stage: [sys.executable, HERE / "client.py", "xds:///api"],
    "proxied": lambda stage: [sys.executable, HERE / "client.py", f"127.0.0.1:{stage.front}"],
    "node": lambda stage: ["node", INSTALLED / "node/client.cjs"],
    "java": lambda stage: java("java"),
    "go": go,
}


def start_gateway(stage, guide, file):
    # Caddy would save its state in the user's home.
    home = str(stage.folder)
    return stage.start(guide, *GATEWAYS[guide](stage, file), XDG_CONFIG_HOME=home, XDG_DATA_HOME=home)


def get_for_ever(port, gateway):
    while gateway.poll() is None:
        try:
            status, body, _ = request(port, "/")
            yield body if status == 200 else f"error {status}"
        except (OSError, http.client.HTTPException) as error:
            yield f"error {error}"
        time.sleep(0.005)


class Load:
    """Collects the name of the instance that answered each request, or an error."""

    def __init__(self, results):
        self.results = []
        threading.Thread(target=lambda: [self.results.append(one.strip()) for one in results], daemon=True).start()

    def settles_on(self, names):
        """Waits until all of these instances, and only these, have answered 100 further requests in a row."""
        start = len(self.results)
        until(lambda: len(self.results) > start + 100 and set(self.results[-100:]) == set(names))

    def take(self):
        taken, self.results = self.results, []
        return taken

    def assert_no_failure(self, step):
        results = self.take()
        assert [one for one in results if one.startswith("error")] == []
        print(f"{step}: {len(results)} requests, 0 failed")


@pytest.mark.parametrize(
    ("guide", "client"),
    [
        ("haproxy", None),
        ("grpc", "python"),
        *[nightly(gateway, None) for gateway in ("nginx", "caddy", "traefik", "envoy", "spring")],
        nightly("traefik by tags", None),
        *([nightly("fabio by tags", None)] if FABIO else []),
        *[nightly("grpc", language) for language in ("go", "java", "node")],
        nightly("envoy", "proxied"),
    ],
)
def test_no_request_fails_in_a_rolling_restart_or_without_store_and_agent(stage, guide, client):
    guide, by_tags, _ = guide.partition(" by tags")
    agent_flags = ["--traefik-weight-tags"] if by_tags else []
    drain = re.search(r"Drain for (\d+) s", (HERE / f"../../../docs/guides/gateways/{guide}.md").read_text())[1]
    protocol, running = "grpc" if client else "http", {}

    def start(name, weight=100):
        backend, port = stage.start_backend(protocol, name)
        flags = [f"--check-grpc=127.0.0.1:{port}" if client else "--check-http=/", "--check-interval=1s"]
        flags += ["--check-timeout=60s", f"--weight={weight}", f"--attr=protocol={protocol}"]
        flags += [f"--tag={tag}" for tag in ROUTING_TAGS if by_tags]
        flags += [f"--drain={drain}s"] if IS_NIGHTLY else ["--drain=1h", "--ttl=600"]
        running[name] = (
            backend,
            stage.start(name, *stage.client, "registry", "register", "api", f"127.0.0.1:{port}", *flags),
        )

    def stop(name):
        backend, registration = running.pop(name)
        before_drain = len(load.results)
        registration.terminate()
        if not IS_NIGHTLY:
            load.settles_on(running)
            registration.terminate()
        assert registration.wait(PATIENCE) == 0
        # Some gateways would hide a late request by retrying it. On a busy machine, a drain has few requests.
        during_drain = load.results[before_drain:]
        last_quarter = during_drain[len(during_drain) * 3 // 4 :]
        assert name not in last_quarter[-30:]
        kill(backend)

    stage.start_agent(*agent_flags)
    block = TRAEFIK_BY_TAGS if by_tags and guide == "traefik" else 0
    file = stage.write("application.yaml", stage.guide(guide, block))
    gateway = guide in GATEWAYS and start_gateway(stage, guide, file)
    if client:
        load = Load(
            stage.start(client, *CLIENTS[client](stage), stdout=subprocess.PIPE, GRPC_XDS_BOOTSTRAP=file).stdout
        )
    else:
        load = Load(get_for_ever(stage.front, gateway))
    for name in "abc":
        start(name)
    load.settles_on("abc")
    load.take()

    for old, new in zip("abc", "def"):
        stop(old)
        start(new)
        load.settles_on(running)
    load.assert_no_failure("rolling restart")

    kill(running.pop("d")[0])
    until(lambda: "critical" in stage.statuses("api"))
    load.settles_on("ef")
    load.take()

    stage.store.kill()
    load.settles_on("ef")
    load.assert_no_failure("without the store")

    stage.stop_agent()
    time.sleep(AGENT_OUTAGE)
    load.assert_no_failure("without the agent")
    load.settles_on("ef")

    stage.start_agent(*agent_flags)
    until(lambda: guide not in ("haproxy", "nginx", "caddy") or stage.metric("dns_queries_total") > 1)
    until(lambda: guide not in ("grpc", "envoy") or stage.metric("xds_streams"))
    time.sleep(OUTAGE)
    load.settles_on("ef")
    stage.store.start()
    start("light", weight=10)
    load.settles_on(running)
    load.assert_no_failure("return of the agent and the store")

    has_weights = bool(by_tags) if guide == "traefik" else guide not in ("spring", "caddy", "fabio")
    if IS_NIGHTLY and has_weights:
        # gRPC picks at random. The margin is more than four standard deviations.
        while len(load.results) < 5000:
            load.settles_on(running)
        light = load.results[:5000].count("light")
        print(f"weights 100 and 10: split {(5000 - light) / 2 / light:.1f} to 1")
        assert abs(light - 5000 / 21) < 70
    assert stage.metric("xds_rejections_total") == 0
    if own_service := {"spring": "gateway", "fabio": "fabio"}.get(guide):
        until(lambda: set(stage.statuses(own_service)) == {"passing"})


def start_with_one_instance(stage, guide, settings):
    stage.start_agent()
    _, port = stage.start_backend("http", "a")
    stage.register(Name="api", Port=port)
    gateway = start_gateway(stage, guide, stage.write("application.yaml", settings))
    load = Load(get_for_ever(stage.front, gateway))
    load.settles_on("a")
    load.take()
    return load


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("guide", "line"), [("haproxy", "hold timeout"), ("caddy", "grace_period"), ("caddy", "reverse_proxy @unresolved")]
)
def test_the_outage_of_the_agent_finds_a_guide_without_this_line(stage, guide, line):
    load = start_with_one_instance(stage, guide, stage.guide(guide).replace(line, "#"))
    stage.stop_agent()
    time.sleep(AGENT_OUTAGE)
    assert set(load.take()) & {"error 502", "error 503"}


@pytest.mark.nightly
@pytest.mark.parametrize("guide", ["haproxy", "spring"])
def test_the_last_list_does_not_outlive_an_empty_answer(stage, guide):
    load = start_with_one_instance(stage, guide, stage.guide(guide))
    stage.api("/v1/agent/service/maintenance/api?enable=true", "")
    load.settles_on(["error 503"])


@pytest.mark.nightly
@pytest.mark.parametrize(("block", "answers"), [(0, {"a"}), (TRAEFIK_BY_TAGS, {"blog"})])
def test_another_service_gets_requests_only_if_traefik_routes_by_tags(stage, block, answers):
    stage.start_agent()
    ports = {name: stage.start_backend("http", name)[1] for name in ("a", "blog")}
    router = "traefik.http.routers.blog"
    claims = [f"{router}.rule=PathPrefix(`/`)", f"{router}.priority=1000"]
    stage.register(Name="blog", Port=ports["blog"], Tags=["traefik.enable=true", *claims])
    stage.register(Name="joiner", Port=ports["blog"], Tags=["traefik.http.services.api.loadbalancer.server.weight=1"])
    stage.register(Name="internal", Port=ports["blog"])
    stage.register(Name="api", Port=ports["a"], Tags=ROUTING_TAGS if block else [])
    until(lambda: {"api", "blog", "joiner", "internal"} <= set(stage.api("/v1/catalog/services").body))

    gateway = start_gateway(stage, "traefik", stage.write("application.yaml", stage.guide("traefik", block)))

    Load(get_for_ever(stage.front, gateway)).settles_on(answers)
    # Traefik's default rule would publish each service under its name.
    assert request(stage.front, "/", headers={"Host": "internal"}).body.strip() in answers


@pytest.mark.nightly
def test_caddy_passes_on_the_body_of_a_request_without_the_agent(stage):
    load = start_with_one_instance(stage, "caddy", stage.guide("caddy"))
    stage.stop_agent()
    # These requests use up the open connections.
    load.settles_on("a")
    body = "order " * 10_000
    assert request(stage.front, "/", body, "POST").body == body


@pytest.mark.parametrize(("program", "block"), [("prometheus", 0), nightly(CONDA / "prometheus", 1)])
def test_prometheus_follows_the_instances_and_finds_them_without_the_store(stage, program, block):
    def start(name):
        backend, port = stage.start_backend("http", name)
        stage.register(Name="api", ID=name, Port=port, Meta={"not a label": "x"})
        return backend, f"127.0.0.1:{port}"

    def targets():
        response = request(stage.front, "/api/v1/targets")
        active = response.body["data"]["activeTargets"] if response.status == 200 else []
        return {one["labels"]["instance"]: one["health"] for one in active if one["labels"]["service"] == "api"}

    stage.start_agent()
    (_, a), (victim, b), (_, c) = map(start, "abc")
    stage.store.kill()
    file = stage.write("prometheus.yaml", stage.guide("prometheus", block))
    stage.start(
        "prometheus",
        program,
        "--config.file",
        file,
        f"--web.listen-address=127.0.0.1:{stage.front}",
        "--storage.tsdb.path=tsdb",
    )
    time.sleep(OUTAGE)
    until(lambda: targets() == {a: "up", b: "up", c: "up"})
    stage.store.start()
    stage.api("/v1/agent/service/deregister/a", "")
    kill(victim)
    _, d = start("d")
    until(lambda: targets() == {b: "down", c: "up", d: "up"})


def test_py_consul_registers_waits_for_a_change_and_reads_without_the_store(stage):
    stage.start_agent()
    names = {}
    exec(stage.guide("consul-clients"), names)
    consul = names["agent"]
    assert [one["Service"]["ID"] for one in names["instances"]] == ["api-1"]
    threading.Thread(
        target=lambda: (until(lambda: stage.metric("blocking_queries")), stage.register(Name="api"))
    ).start()
    assert len(consul.health.service("api", index=names["index"])[1]) == 2
    consul.agent.service.deregister("api-1")
    stage.store.kill()
    assert [one["ServiceID"] for one in consul.catalog.service("api")[1]] == ["api"]


@pytest.mark.nightly
def test_only_an_unsealed_vault_is_found(stage):
    stage.start_agent()
    settings = f"""
        storage "inmem_ha" {{}}
        disable_mlock = true
        api_addr = "http://127.0.0.1:{stage.front}"
        listener "tcp" {{ address = "127.0.0.1:{stage.front}", cluster_address = "127.0.0.1:{stage.port()}", tls_disable = true }}
    """
    file = stage.write("vault.hcl", settings + stage.guide("consul-clients", 1))
    vault = stage.start("vault", CONDA / "vault", "server", "-config", file)
    until(lambda: stage.statuses("vault") == ["critical"])
    keys = until(lambda: request(stage.front, "/v1/sys/init", {"secret_shares": 1, "secret_threshold": 1})).body
    assert stage.addresses("vault") == []
    request(stage.front, "/v1/sys/unseal", {"key": keys["keys"][0]})
    until(lambda: stage.addresses("active.vault"))
    stage.store.kill()
    time.sleep(OUTAGE)
    assert stage.addresses("active.vault") == ["127.0.0.1"]
    stage.store.start()
    vault.terminate()
    until(lambda: stage.statuses("vault") == [])
