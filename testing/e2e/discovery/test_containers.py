"""The Compose file of the migration guide. Two network namespaces on one cable stand in for its containers."""

import json
import re
import shlex
import sys
from pathlib import Path

import pytest
from harness import Failure, Site
from stage import FOLKMOOT, HERE, request, until

ADDRESSES = {"consul": "172.30.0.2", "web": "172.30.0.3"}
GUIDE = (HERE / "../../../docs/guides/from-consul.md").read_text().split("## In a Compose file")[1]
COMPOSE_FILE, COMMANDS = re.findall(r"```\w+\n(.*?)```", GUIDE, re.DOTALL)[:2]
COMMAND = shlex.split(re.search(r"command: (.*)", COMPOSE_FILE)[1], comments=True)
HEALTH_CHECK = re.search(r"test: \[CMD, folkmoot, (.*)\]", COMPOSE_FILE)[1].split(", ")


class Container:
    """Has its own network, and resolves the names of the services."""

    def __init__(self, site: Site, name: str, *unshare: str) -> None:
        self.site = site
        self.log = site.folder / f"{name}.log"
        self.pid = site.spawn(*unshare, "--net", "--mount", "sleep", "infinity", log=self.log).pid
        until(lambda: Path(f"/proc/{self.pid}/comm").read_text().strip() == "sleep")
        self.enter = ["nsenter", f"--target={self.pid}", "--user", "--net", "--mount", "--preserve-credentials"]
        self.shell(f"ip link set lo up; mount --bind {site.folder}/hosts /etc/hosts")

    def run(self, *words: object, fails: bool = False) -> str:
        return self.site.run(*self.enter[1:], *words, program=self.enter[0], fails=fails)

    def shell(self, script: str) -> str:
        return self.run("sh", "-ec", script)

    def succeeds(self, *words: object) -> bool:
        try:
            self.run(*words)
        except Failure:
            return False
        return True

    def start_image(self, *command: str, **variables: str) -> None:
        root = self.site.folder / "image"
        (root / "proc").mkdir(parents=True)
        (root / "proc/mounts").touch()
        self.site.spawn(
            *self.enter, FOLKMOOT, *command, log=self.log, env={"FOLKMOOT_IMAGE_ROOT": str(root), **variables}
        )
        until(lambda: "Ctrl-C" in self.log.read_text() or "Error" in self.log.read_text())
        self.run(FOLKMOOT, *HEALTH_CHECK)

    def reaches(self, port: int) -> bool:
        connect = f"import socket; socket.create_connection(('consul', {port}))"
        return self.succeeds(sys.executable, "-c", connect)

    def members_urls(self) -> list[str]:
        [member] = json.loads(self.run(FOLKMOOT, "--endpoints=consul:2379", "member", "list", "-w", "json"))["members"]
        return member["clientURLs"]


@pytest.fixture
def containers(tmp_path):
    """The containers `consul` and `web`, on a network without a default route."""
    (tmp_path / "hosts").write_text("127.0.0.1 localhost\n" + "".join(f"{ip} {n}\n" for n, ip in ADDRESSES.items()))
    with Site(tmp_path) as site:
        site.env = {name: value for name, value in site.env.items() if not name.lower().endswith("_proxy")}
        consul = Container(site, "consul", "unshare", "--map-root-user")
        web = Container(site, "web", *consul.enter, "unshare")
        consul.shell(f"ip link add eth0 type veth peer name eth0 netns {web.pid}")
        for container, address in zip((consul, web), ADDRESSES.values(), strict=True):
            container.shell(f"ip address add {address}/24 dev eth0; ip link set eth0 up")
        yield consul, web
        print(consul.log.read_text())


def test_the_guides_commands_work_from_another_container(containers):
    consul, web = containers
    consul.start_image(*COMMAND)
    web.site.spawn(*web.enter, sys.executable, HERE / "backend.py", "http", 80, "web", "0.0.0.0", log=web.log)

    register, health, lookup = re.split(r"(?<!\\)\n", COMMANDS.strip())
    web.shell(register)
    [instance] = until(lambda: json.loads(web.shell(health)))
    assert (instance["Service"]["Address"], instance["Node"]["Datacenter"]) == ("web", "dc1")
    assert instance["Node"]["Address"] == ADDRESSES["consul"]
    until(lambda: web.shell(lookup).strip() == ADDRESSES["web"])

    assert web.shell("curl -fsS -X PUT -d blue consul:8500/v1/kv/colour").strip() == "true"
    assert web.members_urls() == [f"http://{ADDRESSES['consul']}:2379"] and web.reaches(8502)
    greeting = consul.shell("\n".join(re.findall(r"(?m)^    (.*)", consul.log.read_text())))
    assert "world" in greeting and '"Port":8080' in greeting


def test_without_the_option_no_port_is_open_to_another_container(containers):
    consul, web = containers
    consul.start_image(*(word for word in COMMAND if word != "--trusted-network"))
    assert [port for port in (2379, 2380, 8500, 8502, 8600) if web.reaches(port)] == []


def test_flags_and_variables_override_the_option(containers):
    consul, web = containers
    consul.start_image("dev", "--xds-listen=off", "--trusted-network", ETCD_ADVERTISE_CLIENT_URLS="http://consul:2379")
    assert web.members_urls() == ["http://consul:2379"]
    assert [port for port in (2380, 8500, 8502) if web.reaches(port)] == [8500]


def test_dns_answers_private_networks_from_the_address_that_was_asked(containers):
    consul, web = containers
    consul.shell("for ip in 172.30.0.9/24 198.51.100.2/24; do ip address add $ip dev eth0; done")
    web.shell("ip address add 198.51.100.3/24 dev eth0")
    servers = [ADDRESSES["consul"], "172.30.0.9"]
    if Path("/proc/net/if_inet6").exists():
        consul.shell("for ip in fd00::2 fd00::9; do ip address add $ip/64 dev eth0 nodad; done")
        web.shell("ip address add fd00::3/64 dev eth0 nodad")
        servers += ["fd00::2", "fd00::9"]
    consul.start_image(*COMMAND)

    # dig ignores a reply from another address.
    for server in servers:
        until(lambda: "NXDOMAIN" in web.shell(f"dig @{server} -p 8600 +timeout=20 none.service.consul"))  # noqa: B023

    web.run(
        sys.executable, "-c", "from socket import *; socket(type=SOCK_DGRAM).sendto(bytes(12), ('198.51.100.2', 8600))"
    )
    until(lambda: "dns_dropped_total 1\n" in web.shell("curl -fsS consul:8500/metrics"))


def test_store_and_agent_accept_the_same_hosts(stage):
    stage.start_agent()
    for host, origin, is_accepted in [
        ("consul", None, True),
        ("shop_consul-1:8500", None, True),
        ("a.localhost", None, True),
        ("[::1]:8500", None, True),
        ("localhost", "http://localhost", True),
        ("consul", "http://consul", False),
        ("evil.example", None, False),
        ("consul.evil.example:8500", None, False),
    ]:
        headers = {"Host": host} | ({"Origin": origin} if origin else {})
        of_agent = stage.api("/v1/catalog/services", headers=headers).status
        of_store = request(stage.client_port, "/version", headers=headers).status
        assert (of_agent, of_store == 200) == (200 if is_accepted else 403, is_accepted), headers


def test_a_command_for_another_image_gets_advice(tmp_path):
    with Site(tmp_path) as site:
        for shell in "sh", "bash", "/bin/sh", "/usr/bin/bash":
            error = site.run(shell, "-c", "etcd --password=SECRET", fails=True)
            assert "has no shell" in error and "SECRET" not in error and "subcommand" not in error
        for line in "agent -dev -client=0.0.0.0", "agent -client 0.0.0.0 -dev", "consul agent -dev":
            assert "dev --trusted-network" in site.run(*line.split(), fails=True), line
