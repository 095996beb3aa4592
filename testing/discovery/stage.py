"""Starts a store, an agent and other programs on loopback, and ends them."""

import contextlib
import http.client
import json
import os
import random
import re
import signal
import socket
import subprocess
import sys
import time
from collections import namedtuple
from pathlib import Path

HERE = Path(__file__).resolve().parent
FOLKMOOT = os.environ["FOLKMOOT_BINARY"]
INSTALLED = Path(sys.prefix)
CONDA = INSTALLED / "conda/bin"
PATIENCE = 120
"""The limit against hangs, in seconds."""

Response = namedtuple("Response", "status body headers")


def until(condition):
    """Polls until the condition is true, and returns its value. A refused connection counts as false."""
    end = time.monotonic() + PATIENCE
    while time.monotonic() < end:
        with contextlib.suppress(ConnectionError):
            if value := condition():
                return value
        time.sleep(0.05)
    raise AssertionError("the condition did not become true")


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


def kill(process):
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


class Stage(contextlib.ExitStack):
    def __init__(self, folder, store="folkmoot"):
        super().__init__()
        self.folder = folder
        self.client_port, peer, self.dns, self.http, self.xds, self.front = (self.port() for _ in range(6))
        self.url = f"http://127.0.0.1:{self.client_port}"
        self.folkmoot = [FOLKMOOT, "--endpoints", self.url]
        self.store_command = [FOLKMOOT, "serve"] if store == "folkmoot" else [os.environ["ETCD"]]
        self.store_flags = ["--listen-client-urls", self.url, "--advertise-client-urls", self.url]
        self.store_flags += ["--listen-peer-urls", f"http://127.0.0.1:{peer}", "--data-dir", "store"]
        self.listen_flags = [f"--{name}-listen=127.0.0.1:{getattr(self, name)}" for name in ("dns", "http", "xds")]
        self.start_store()

    def port(self):
        """Reserves a port in the same way as testing/harness."""
        while True:
            port = random.randrange(10_000, 30_000)
            with contextlib.suppress(OSError), socket.socket() as probe:
                self.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)).bind(f"\0folkmoot-port-{port}")
                probe.bind(("127.0.0.1", port))
                return port

    def start(self, name, *command, stdout=None, **variables):
        with open(self.folder / f"{name}.log", "a") as log:
            process = subprocess.Popen(
                [str(word) for word in command],
                cwd=self.folder,
                env=os.environ | variables,
                text=True,
                stdin=subprocess.DEVNULL,
                stdout=stdout or log,
                stderr=log,
                preexec_fn=os.setpgrp,
            )
        self.callback(kill, process)
        return process

    def log(self, name):
        return (self.folder / f"{name}.log").read_text()

    def print_logs(self):
        for path in self.folder.glob("*.log"):
            print(f"--- {path.stem}\n{path.read_text()[-2000:]}")

    def write(self, name, content):
        path = self.folder / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(content if isinstance(content, str) else json.dumps(content))
        return str(path)

    def guide(self, page, block=0):
        """Returns a block of code from a guide, with the ports of this stage."""
        text = (HERE / f"../../docs/gateways/{page}.md").read_text()
        ports = {"2379": self.client_port, "8600": self.dns, "8500": self.http, "8502": self.xds, "8000": self.front}
        code = re.findall(r"```\w+\n(.*?)```", text, re.DOTALL)[block]
        return re.sub("|".join(ports), lambda port: str(ports[port[0]]), code)

    def cli(self, *words):
        return subprocess.check_output([*self.folkmoot, "--command-timeout=60s", *words], text=True)

    def start_store(self):
        self.store = self.start("store", *self.store_command, *self.store_flags)
        until(lambda: request(self.client_port, "/health").status == 200)

    def start_agent(self, *flags, probe="/readyz"):
        own = ["--node=n1", "--advertise-address=127.0.0.1", "--ttl=600"]
        self.agent = self.start("agent", *self.folkmoot, "agent", *self.listen_flags, *own, *flags)
        if probe:
            until(lambda: self.agent.poll() is not None or self.api(probe).status == 200)
            assert self.agent.poll() is None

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
