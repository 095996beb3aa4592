"""Real members of Folkmoot and etcd for the tests of operations. The variable FOLKMOOT names the binary."""

import base64
import contextlib
import http.client
import itertools
import json
import os
import subprocess
import time
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
FOLKMOOT = os.path.abspath(os.environ.get("FOLKMOOT", ROOT / "target/release/folkmoot"))
SITES = itertools.count()


def pytest_configure(config):
    config.addinivalue_line("markers", "soak: slow, or needs programs that only `make soak` installs")


def b64(data):
    return base64.b64encode(data.encode() if isinstance(data, str) else data).decode()


def until(condition, seconds=60):
    """Returns the first true result. The limit only ends a test that hangs."""
    deadline, last = time.monotonic() + seconds, None
    while time.monotonic() < deadline:
        try:
            if last := condition():
                return last
        except (OSError, http.client.HTTPException) as error:
            last = error
        time.sleep(0.02)
    raise AssertionError(f"condition did not come true last={last!r}")


class Member:
    """The name, addresses and data directory of a member, and its process once it is launched."""

    def __init__(self, site, number, program):
        self.site, self.program, self.name, self.process = site, program, f"m{number}", None
        self.endpoint = f"{site.host}:{7000 + 2 * number}"
        self.peer = f"http://{site.host}:{7001 + 2 * number}"
        self.dir, self.log = site.folder / self.name, site.folder / f"{self.name}.log"
        self.cluster = f"{self.name}={self.peer}"

    def place(self):
        """Returns the flags that a server, a restore and an import share."""
        peers = ["--initial-cluster", self.cluster, "--initial-advertise-peer-urls", self.peer]
        return ["--name", self.name, "--data-dir", self.dir, *peers]

    def launch(self, *flags, env=None):
        url = f"http://{self.endpoint}"
        urls = ["--listen-client-urls", url, "--advertise-client-urls", url, "--listen-peer-urls", self.peer]
        self.process = self.site.spawn(self.program, *self.place(), *urls, *flags, log=self.log, env=env)
        return self

    def ready(self):
        until(lambda: self.process.poll() is not None or self.request("/health"))
        assert self.process.poll() is None, self.log.read_text()[-3000:]
        return self

    def start(self, *flags, env=None):
        return self.launch(*flags, env=env).ready()

    def stop(self, kill=False):
        self.process.kill() if kill else self.process.terminate()
        self.process.wait(60)

    def request(self, path, body=None, token=None):
        """Returns the body of a response. Raises OSError unless its status is 200."""
        with contextlib.closing(http.client.HTTPConnection(self.endpoint, timeout=60)) as connection:
            connection.request("POST" if body else "GET", path, body, {"Authorization": token} if token else {})
            response = connection.getresponse()
            text = response.read()
        if response.status != 200:
            raise OSError(f"{path}: {text!r}")
        return text

    def call(self, path, token=None, **fields):
        return json.loads(self.request(f"/v3/{path}", json.dumps(fields), token))

    def put(self, key, value, **fields):
        """Returns the revision."""
        return int(self.call("kv/put", key=b64(key), value=b64(value), **fields)["header"]["revision"])

    def keys(self, **fields):
        return self.call("kv/range", key=b64("\0"), range_end=b64("\0"), **fields).get("kvs", [])

    def run(self, *words, **options):
        return self.site.run("--endpoints", self.endpoint, "--command-timeout=60s", *words, **options)


class Site:
    """A folder and a loopback address for one test, which can therefore use fixed ports."""

    def __init__(self, folder):
        self.folder, self.processes, self.numbers = folder, [], itertools.count(1)
        self.host = f"127.{1 + (os.getpid() >> 8) % 250}.{os.getpid() % 256}.{1 + next(SITES) % 250}"
        self.env = {"PATH": os.environ["PATH"]}

    def member(self, program=FOLKMOOT):
        return Member(self, next(self.numbers), program)

    def cluster(self, count=3, program=FOLKMOOT):
        members = [self.member(program) for _ in range(count)]
        cluster = ",".join(member.cluster for member in members)
        for member in members:
            member.cluster = cluster
        return members

    def spawn(self, *words, log, env=None):
        with open(log, "a") as out:
            options = {"cwd": self.folder, "env": self.env | (env or {}), "stdout": out, "stderr": out}
            self.processes.append(subprocess.Popen(list(map(str, words)), stdin=subprocess.DEVNULL, **options))
        return self.processes[-1]

    def run(self, *words, program=FOLKMOOT, fails=False, env=None):
        """Returns standard output, followed by standard error."""
        options = {"cwd": self.folder, "env": self.env | (env or {}), "capture_output": True, "timeout": 600}
        done = subprocess.run([program, *map(str, words)], stdin=subprocess.DEVNULL, **options)
        output = (done.stdout + done.stderr).decode(errors="replace")
        assert (done.returncode != 0) == fails and "panicked" not in output, output
        return output


@pytest.fixture
def site(tmp_path):
    site = Site(tmp_path)
    yield site
    for process in site.processes:
        process.kill()
        process.wait()
