"""A store, an agent and other programs on loopback, for the tests of discovery and configuration."""

import contextlib
import http.client
import json
import os
import re
import subprocess
import sys
from collections import namedtuple
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent / "../../harness/python"))
import harness
from harness import FOLKMOOT, Site

HERE = Path(__file__).resolve().parent
INSTALLED = Path(sys.prefix)
CONDA = INSTALLED / "conda/bin"
PATIENCE = 120
"""The limit against hangs, in seconds."""

Response = namedtuple("Response", "status body headers")


def until(condition):
    """Like `harness.until`, with the time that a JVM or Envoy needs to start on a busy machine."""
    return harness.until(condition, PATIENCE)


def request(port, path, body=None, method=None, headers=None, tls=None):
    """Sends a GET, or a PUT if there is a body."""
    if tls:
        connection = http.client.HTTPSConnection("127.0.0.1", port, timeout=PATIENCE, context=tls)
    else:
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE)
    with contextlib.closing(connection):
        text = json.dumps(body) if isinstance(body, dict) else body
        connection.request(method or ("GET" if body is None else "PUT"), path, text, headers or {})
        response = connection.getresponse()
        text = response.read().decode()
        is_json = text and "json" in response.getheader("Content-Type", "")
        return Response(response.status, json.loads(text) if is_json else text, response.headers)


def java(project):
    """Returns the command for a project that `install` has compiled."""
    libraries = (INSTALLED / f"{project}.classpath").read_text()
    return ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{INSTALLED / project}:{libraries}", "discovery.Main"]


def nginx_command(file):
    return [CONDA / "nginx", "-e", "stderr", "-g", f"daemon off; pid {file}.pid; user root;", "-c", file]


def kill(process):
    process.kill()
    process.wait()


class Stage(Site):
    """A running store, and the ports of an agent and a gateway."""

    def __init__(self, folder, store="folkmoot"):
        """`store` is `folkmoot`, `etcd`, or None if the caller starts its own."""
        super().__init__(folder)
        self.client_port, self.dns, self.http, self.xds, self.front = (self.port() for _ in range(5))
        program = os.environ["ETCD"] if store == "etcd" else FOLKMOOT
        self.store = self.member(program, name="store", endpoint=f"127.0.0.1:{self.client_port}")
        self.client = [FOLKMOOT, "--endpoints", self.store.url]
        """The first words of a client command."""
        self.listen_flags = [f"--{name}-listen=127.0.0.1:{getattr(self, name)}" for name in ("dns", "http", "xds")]
        if store:
            self.store.start()

    def start(self, name, *command, stdout=None, **variables):
        return self.spawn(*command, log=self.folder / f"{name}.log", env=variables, stdout=stdout)

    def log(self, name):
        return (self.folder / f"{name}.log").read_text()

    def print_logs(self):
        for path in self.folder.glob("*.log"):
            print(f"--- {path.stem}\n{path.read_text()[-2000:]}")

    def write(self, name, content):
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(content if isinstance(content, str) else json.dumps(content))
        return str(path)

    def guide(self, page, block=0):
        """Returns a block of code from a guide, with the ports of this stage."""
        text = (HERE / f"../../../docs/guides/gateways/{page}.md").read_text()
        ports = {"2379": self.client_port, "8600": self.dns, "8500": self.http, "8502": self.xds, "8000": self.front}
        code = re.findall(r"```\w+\n(.*?)```", text, re.DOTALL)[block]
        return re.sub("|".join(ports), lambda port: str(ports[port[0]]), code)

    def cli(self, *words):
        return subprocess.check_output([*self.client, "--command-timeout=60s", *words], text=True)

    def service_names(self):
        return [service["name"] for service in json.loads(self.cli("registry", "list", "-w", "json"))]

    def start_agent(self, *flags, probe="/readyz"):
        own = ["--node=n1", "--advertise-address=127.0.0.1", "--ttl=600"]
        self.agent = self.start("agent", *self.client, "agent", *self.listen_flags, *own, *flags)
        if probe:
            until(lambda: self.agent.poll() is not None or self.api(probe).status == 200)
            assert self.agent.poll() is None

    def wait_for_node(self):
        """Waits for the one write that an agent makes at its first start."""
        until(lambda: self.cli("get", "services/default.nodes/n1/agent"))

    def stop_agent(self):
        self.agent.terminate()
        assert self.agent.wait(PATIENCE) == 0

    def start_backend(self, protocol, name, port=None):
        port = port or self.port()
        return self.start(name, sys.executable, HERE / "backend.py", protocol, port, name), port

    def api(self, path, body=None, **options):
        return request(self.http, path, body, **options)

    def register(self, **fields):
        response = self.api("/v1/agent/service/register", fields)
        assert response.status == 200, response.body

    def statuses(self, service):
        return [check["Status"] for check in self.api(f"/v1/health/checks/{service}").body]

    def metric(self, name):
        return int(re.search(rf"(?m)^folkmoot_agent_{name}\b\S* (\d+)", self.api("/metrics").body)[1])

    def revision(self):
        return json.loads(self.cli("get", "any", "-w", "json"))["header"]["revision"]

    def dig(self, name, *words):
        return subprocess.check_output(
            ["dig", "@127.0.0.1", "-p", str(self.dns), "+timeout=60", name, *words], text=True
        )

    def addresses(self, service):
        return sorted(self.dig(f"{service}.service.folkmoot", "+short").split())
