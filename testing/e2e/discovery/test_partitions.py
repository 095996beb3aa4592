"""Instances lose the store, or copies their source, while their gateways don't (R-18, R-22).

A seed selects how each instance is cut off, and the order of the incidents at the agent. With NIGHTLY=1, the partition
lasts for two minutes.
"""

import contextlib
import json
import os
import random
import signal
import subprocess
import sys
import time

import pytest
from stage import HERE, PATIENCE, Stage, kill, until
from test_consumers import CLIENTS, IS_NIGHTLY, Load, get_for_ever, nightly, start_gateway

sys.path.append(str(HERE.parent / "rollouts"))
from link import Link

PARTITION_SECONDS = 120 if IS_NIGHTLY else 0
TTL_SECONDS = 15 if IS_NIGHTLY else 5
FOR_EVER = 3600


def open_link(stage):
    link = Link(f"127.0.0.1:{stage.client_port}")
    stage.callback(link.close)
    return link


def passing(stage, service, options=""):
    return sorted(one["Service"]["ID"] for one in stage.api(f"/v1/health/service/{service}?passing{options}").body)


def ask_consul_for_ever(stage):
    while stage.store.is_running():
        try:
            response = stage.api("/v1/health/service/api?passing")
            yield "error no instance" if response.body == [] else "answer"
        except OSError:
            pass  # A gateway keeps its list while the agent restarts.
        time.sleep(0.02)


@pytest.mark.parametrize(
    ("guide", "flags"),
    [
        ("haproxy", []),
        nightly("haproxy", ["--on-demand"]),
        nightly("grpc", []),
        nightly("grpc", ["--on-demand"]),
    ],
)
def test_r_18_no_request_fails_while_all_instances_are_cut_off(stage, guide, flags):
    generator = random.Random(f"{os.environ.get('START', '1')} {guide} {flags}")
    protocol = "grpc" if guide == "grpc" else "http"
    links = {name: open_link(stage) for name in "abc"}
    for name, link in links.items():
        _, port = stage.start_backend(protocol, name)
        options = [f"--id={name}", f"--ttl={TTL_SECONDS}", f"--attr=protocol={protocol}"]
        client = [stage.client[0], "--endpoints", link.endpoint]
        stage.start(name, *client, "registry", "register", "api", f"127.0.0.1:{port}", *options)

    own_link = open_link(stage)
    stage.client[-1] = own_link.endpoint
    stage.start_agent(*flags)
    until(lambda: passing(stage, "api") == list(links))
    file = stage.write("application.yaml", stage.guide(guide))
    if guide == "grpc":
        caller = stage.start(guide, *CLIENTS["python"](stage), stdout=subprocess.PIPE, GRPC_XDS_BOOTSTRAP=file)
        load = Load(caller.stdout)
    else:
        load = Load(get_for_ever(stage.front, start_gateway(stage, guide, file)))
    load.settles_on(links)
    load.take()
    lists = Load(ask_consul_for_ever(stage))

    def restart():
        kill(stage.agent)
        stage.start_agent(*flags)

    def reconnect(compacts=False):
        own_link.cut("reset", FOR_EVER)
        until(lambda: stage.metric("view_stale"))
        if compacts:
            stage.store.put("other", "1")
            stage.store.run("compaction", stage.store.put("other", "2"))
        own_link.heal()

    end = time.monotonic() + PARTITION_SECONDS
    for link in links.values():
        link.cut(generator.choice(["silence", "reset"]), FOR_EVER)
    until(lambda: not stage.cli("get", "--prefix", "services/default/api/"))
    assert passing(stage, "api", "&consistent") == list(links)

    # The compaction comes last, because a restarted agent needs the history.
    for incident in [*generator.sample([restart, reconnect], 2), lambda: reconnect(compacts=True)]:
        incident()
        until(lambda: not stage.metric("view_stale"))
        assert passing(stage, "api", "&consistent") == list(links)
    time.sleep(max(0, end - time.monotonic()))
    load.settles_on(links)
    assert (stage.metric("instances"), stage.metric("expired_instances")) == (0, len(links))

    links["a"].heal()
    load.settles_on("a")
    load.assert_no_failure(f"{guide} {flags}")
    lists.assert_no_failure("Consul's API")


def test_r_22_every_protocol_serves_the_copies_of_a_failed_or_drained_source(stage):
    (stage.folder / "west").mkdir()
    west = stage.enter_context(Stage(stage.folder / "west"))
    _, port = stage.start_backend("grpc", "a")
    put(west, "api/a", port)
    put(west, "api/warns", 1, health="DEGRADED")
    stage.start("link", *stage.client, "link", f"--from={west.store.endpoint}", "--as=west")
    stage.start_agent("--failover=west")
    until(lambda: passing(stage, "api") == ["a@west"])

    def ask_dns_for_ever():
        with contextlib.suppress(subprocess.CalledProcessError):  # The agent ends with the test.
            while True:
                ports = [line.split()[2] for line in stage.dig("api.service.folkmoot", "SRV", "+short").splitlines()]
                yield "answer" if ports == [str(port)] else f"error {ports}"
                time.sleep(0.05)

    def wait_for_copy(health):
        until(lambda: f'"health":"{health}"' in stage.cli("get", "services/west/api/a@west"))
        assert passing(stage, "api", "&consistent") == ["a@west"]
        calls.settles_on("a")

    file = stage.write("application.yaml", stage.guide("grpc"))
    calls = Load(stage.start("grpc", *CLIENTS["python"](stage), stdout=subprocess.PIPE, GRPC_XDS_BOOTSTRAP=file).stdout)
    calls.settles_on("a")
    calls.take()
    loads = {"xDS": calls, "Consul's API": Load(ask_consul_for_ever(stage)), "DNS": Load(ask_dns_for_ever())}

    west.store.process.send_signal(signal.SIGSTOP)
    wait_for_copy("DEGRADED")
    assert sorted(stage.statuses("api")) == ["passing", "warning"]
    west.store.process.send_signal(signal.SIGCONT)
    wait_for_copy("UP")
    west.cli("site", "drain")
    wait_for_copy("DEGRADED")
    for name, load in loads.items():
        load.assert_no_failure(name)

    put(stage, "api/local", port)
    until(lambda: passing(stage, "api") == ["local"])


def put(stage, key, port, lease=0, health="UP", padding_bytes=0):
    record = {"Addr": f"127.0.0.1:{port}", "Metadata": {"health": health}, "Padding": "x" * padding_bytes}
    stage.store.put(f"services/default/{key}", json.dumps(record), lease=lease)


def let_expire(stage, *keys, padding_bytes=0):
    """Registers instances on the ports from 1, shows them to the agent, and waits until their lease has run out."""
    lease = stage.cli("lease", "grant", "4").split()[1]
    keeper = stage.start("keeper", *stage.client, "lease", "keep-alive", lease)
    for port, key in enumerate(keys, 1):
        put(stage, key, port, int(lease, 16), padding_bytes=padding_bytes)
    assert passing(stage, "api", "&consistent")
    kill(keeper)
    until(lambda: not stage.cli("get", f"services/default/{keys[0]}"))


@pytest.mark.parametrize("flags", [["--on-demand"], nightly([])])
def test_r_18_only_callers_see_expired_instances_and_only_until_they_are_replaced(stage, flags):
    stage.start_agent(*flags)
    let_expire(stage, "Api/a", "Api/b", "unasked/c")
    assert passing(stage, "api", "&consistent") == ["a", "b"]
    assert passing(stage, "unasked") == ["c"]
    assert json.loads(stage.cli("registry", "list", "Api", "-w", "json")) == []

    loops = "{% for name in services() %}{% for one in service(name) %}<{{ one.id }}>{% endfor %}{% endfor %}"
    assert "<a><b><c>" in stage.cli("render", f"{stage.write('all.j2', loops)}:{stage.folder}/all", "--dry-run")

    put(stage, "Api/same-address", 1, health="STARTING")
    until(lambda: passing(stage, "api") == ["b"])
    put(stage, "api/other-spelling", 9)
    until(lambda: passing(stage, "api") == ["other-spelling"])
    put(stage, "other/same-address", 3)
    until(lambda: passing(stage, "unasked") == [])
    assert "<c>" not in render(stage, "unasked")


def render(stage, service):
    loop = "{% for one in service('NAME') %}<{{ one.id }}>{% endfor %}".replace("NAME", service)
    return stage.cli("render", f"{stage.write('one.j2', loop)}:{stage.folder}/one", "--dry-run")


def test_r_18_a_reader_that_cannot_check_the_address_keeps_nothing(stage):
    stage.start_agent()
    let_expire(stage, "api/a")
    for name, permission in [("wide", "default"), ("narrow", "default/api")]:
        stage.cli("role", "add", name)
        stage.cli("role", "permit", name, "--discover", permission)
        stage.cli("user", "add", f"{name}:secret")
        stage.cli("user", "grant-role", name, name)
    for command in ["user add root:secret", "user grant-role root root", "auth enable"]:
        stage.cli(*command.split())

    stage.client.append("--user=wide:secret")
    assert "<a>" in render(stage, "api")
    stage.client[-1] = "--user=narrow:secret"
    assert "<a>" not in render(stage, "api")


def test_r_18_a_service_with_too_much_history_empties_no_other(stage, monkeypatch):
    monkeypatch.setenv("FOLKMOOT_MAX_VIEW_BYTES", str(1 << 20))
    stage.start_agent()
    let_expire(stage, "api/a", *(f"busy/{name}" for name in "abcde"), padding_bytes=60 << 10)
    template = stage.write("names.j2", "<{% for name in services() %}{{ name }}{% endfor %}>")
    assert "<api>" in stage.cli("render", f"{template}:{stage.folder}/names", "--dry-run")
    assert passing(stage, "api", "&consistent") == ["a"]

    # The guide removes a dead instance with this command.
    with pytest.raises(subprocess.CalledProcessError):
        stage.cli("registry", "register", "api", "127.0.0.1:1", "--weight", "0", "--", "false")
    assert passing(stage, "api", "&consistent") == []


@pytest.mark.parametrize(
    ("stage", "seconds"), [("folkmoot", 1), nightly("folkmoot", 0), nightly("etcd", 300)], indirect=["stage"]
)
def test_r_18_expired_instances_go_after_their_time_and_on_etcd(stage, seconds):
    stage.env["FOLKMOOT_KEEP_EXPIRED_SECONDS"] = str(seconds)
    stage.start_agent()
    let_expire(stage, "api/a")
    until(lambda: passing(stage, "api") == [])
    assert seconds == 1 or "stay in use" not in stage.log("agent")


def test_r_18_the_last_instance_goes_at_once_if_it_is_killed(stage):
    stage.start_agent()
    for _ in range(10 if IS_NIGHTLY else 1):
        instance = stage.start("a", *stage.client, "registry", "register", "api", "127.0.0.1:1", "--ttl=600")
        until(lambda: passing(stage, "api"))
        index = stage.api("/v1/health/service/api").headers["X-Consul-Index"]

        start = time.monotonic()
        kill(instance)
        assert passing(stage, "api", f"&index={index}&wait={PATIENCE // 2}s") == []
        print(f"gone after {time.monotonic() - start:.2f} s")
