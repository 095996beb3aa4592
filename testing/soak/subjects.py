"""The processes of a run: how each is started, kept busy and measured. Requires Linux."""

import asyncio
import contextlib
import http.client
import json
import math
import os
import re
import secrets
import socket
import string
import struct
import subprocess
import sys
import time
from pathlib import Path

import year
from churn import Churn

from harness import HANG_SECONDS, HOST, Failure, Member, Site, start_all, until

HERE = Path(__file__).resolve().parent
MIB = 1 << 20

# The live data is small, so that it hides no leak.
KEYS = 1000
VALUE_BYTES = 256
# Retention must set in during the first quarter, also in a short run.
RELEASES_KEPT = 10
BACKUPS_KEPT = 3
TOKEN_TTL_SECONDS = 30
# The block cache keeps blocks of deleted files until it is full. At its default size, that takes longer than a run.
CACHE_BYTES = 4 * MIB
# The clients may use all keys, but not as root, whose permissions are never looked up.
PREFIXES = [".", "/", *string.ascii_lowercase]

PROBES_PER_SECOND = 5
REPORT_BYTES_MAX = MIB


def folder_usage(folder: Path, without: str = "") -> dict[str, float]:
    """Returns the number and size of the files below a folder, except for one subfolder."""
    sizes = []
    for parent, folders, names in os.walk(folder):
        folders[:] = [name for name in folders if name != without]
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                sizes.append(Path(parent, name).stat().st_size)
    return {"files": len(sizes), "disk_mib": sum(sizes) / MIB}


def gauge(metrics: str, name: str) -> float:
    """Returns the value of a metric without labels."""
    return float(re.search(rf"\n{name} (\S+)", metrics)[1])


class Process:
    """A process, its folder, and the operations per second that it must complete."""

    def __init__(self, name: str, process: subprocess.Popen, folder: Path, rates: dict[str, float]) -> None:
        self.name = name
        self.process = process
        self.folder = folder
        self.rates = rates
        self.churn = Churn()
        self._cpu_seconds = self._used_cpu_seconds()
        self._sampled_at = time.monotonic()

    def resources(self) -> dict[str, float]:
        """Returns the resources in use. Raises `Failure` if the process has ended."""
        if self.process.poll() is not None:
            raise Failure(f"process ended, see its log name={self.name} status={self.process.returncode}")

        proc = Path(f"/proc/{self.process.pid}")
        status = dict(re.findall(r"^(\w+):\s+(\d+)", (proc / "status").read_text(), re.MULTILINE))
        # The mapped binary would dilute the growth of the heap.
        memory_kib = int(status["RssAnon"]) + int(status["VmSwap"])
        return {
            "memory_mib": memory_kib / 1024,
            "descriptors": len(os.listdir(proc / "fd")),
            "threads": int(status["Threads"]),
            "cpu_cores": self._cores_since_last_sample(),
            **folder_usage(self.folder, without="wal"),
        }

    def _used_cpu_seconds(self) -> float:
        fields_after_name = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        user_ticks, system_ticks = fields_after_name[11:13]
        return (int(user_ticks) + int(system_ticks)) / os.sysconf("SC_CLK_TCK")

    def _cores_since_last_sample(self) -> float:
        cpu_seconds = self._used_cpu_seconds()
        now = time.monotonic()

        cores = (cpu_seconds - self._cpu_seconds) / (now - self._sampled_at)
        self._cpu_seconds = cpu_seconds
        self._sampled_at = now
        return cores


class ProbedMember(Process):
    """A member, whose latency is that of a put on a new connection."""

    def __init__(self, member: Member, token: str) -> None:
        super().__init__(member.name, member.process, member.data_dir, {"probes": PROBES_PER_SECOND})
        self.member = member
        self.token = token

    async def work(self) -> None:
        await self.churn.repeat("probes", PROBES_PER_SECOND, lambda _: asyncio.to_thread(self._probe))

    def _probe(self) -> None:
        start = time.monotonic()
        self.member.put("probe", "", token=self.token)
        self.churn.record_latency(start)

    def resources(self) -> dict[str, float]:
        # The segments of the log are so large that they would hide the growth of the database.
        return {**super().resources(), "wal_mib": folder_usage(self.folder / "member/wal")["disk_mib"]}


class Store:
    """Three members with users, compaction and backups. Its resources are the live data and the backups."""

    name = "store"

    def __init__(self, site: Site, pace: float, logs: Path) -> None:
        """Starts and fills the cluster, and points the later processes of the site to it."""
        self.rates = year.rates(year.OF_STORE, pace)
        self.churn = Churn()
        self.backups = site.folder / "backups"

        self._password = secrets.token_hex()
        password_file = site.folder / "password"
        password_file.write_text(self._password)
        login = {"password-file": str(password_file)}
        users = site.folder / "users.json"
        users.write_text(json.dumps({"root": login, "app": {**login, "readwrite": PREFIXES}}))

        flags = [
            f"--auth-file={users}",
            f"--auth-token-ttl={TOKEN_TTL_SECONDS}",
            f"--auto-compaction-retention={1000 / self.rates['compactions']:.0f}ms",
            f"--backup-to=file://{self.backups}",
            f"--backup-interval={1000 / self.rates['backups']:.0f}ms",
            "--backup-changes-interval=1s",
            f"--backup-keep={BACKUPS_KEPT}",
            f"--block-cache-bytes={CACHE_BYTES}",
        ]
        self.members = site.cluster(3, flags=flags)
        for member in self.members:
            member.log = logs / member.log.name
        start_all(self.members)

        token = self.log_in()
        for number in range(KEYS):
            self.members[0].put(f"state/{number}", os.urandom(VALUE_BYTES), token=token)
        site.env["FOLKMOOT_ENDPOINTS"] = ",".join(member.endpoint for member in self.members)
        site.env["FOLKMOOT_USER"] = f"app:{self._password}"

    def log_in(self) -> str:
        """Returns a new token."""
        return self.members[0].call("auth/authenticate", name="app", password=self._password)["token"]

    async def work(self) -> None:
        """Counts the backups and compactions in the logs of the members."""
        messages = {"backups": "saved a full backup", "compactions": "completed auto periodic compaction"}
        with contextlib.ExitStack() as stack:
            logs = [stack.enter_context(member.log.open()) for member in self.members]
            for log in logs:
                log.seek(0, os.SEEK_END)
            while True:
                text = "".join(log.read() for log in logs)
                self.churn.done.update({kind: text.count(message) for kind, message in messages.items()})
                await asyncio.sleep(1)

    def resources(self) -> dict[str, float]:
        metrics = [member.request("/metrics").decode() for member in self.members]
        return {
            "keys": gauge(metrics[0], "etcd_debugging_mvcc_keys_total"),
            "leases": gauge(metrics[0], "folkmoot_leases"),
            "watchers": sum(gauge(of_member, "etcd_debugging_mvcc_watcher_total") for of_member in metrics),
            **folder_usage(self.backups),
        }


class Agent(Process):
    """An agent, whose latency is that of a lookup by HTTP and one by DNS."""

    def __init__(self, site: Site, pace: float, logs: Path) -> None:
        self.http = site.address()
        self.dns_port = site.port()
        folder = site.folder / "agent"
        flags = [
            f"--data-dir={folder}",
            f"--advertise-address={HOST}",
            f"--http-listen={self.http}",
            f"--dns-listen={HOST}:{self.dns_port}",
            f"--xds-listen={site.address()}",
        ]
        process = site.spawn(site.folkmoot, "agent", *flags, log=logs / "agent.log")
        super().__init__("agent", process, folder, year.rates(year.OF_AGENT, pace))

        until(lambda: self._request("GET", "/readyz") is not None)
        self._request("PUT", "/v1/agent/service/register", {"Name": "web", "Port": 82})
        until(lambda: self._instances("web"))

    async def work(self) -> None:
        def repeat(kind, operation):
            return self.churn.repeat(kind, self.rates[kind], lambda number: asyncio.to_thread(operation, number))

        await asyncio.gather(repeat("lookups", self._look_up), repeat("registrations", self._register))

    def _look_up(self, _number: int) -> None:
        start = time.monotonic()
        assert self._instances("web")
        assert self._count_dns_answers()
        self.churn.record_latency(start)

    def _register(self, number: int) -> None:
        # The service is new too, as in the preview environment of a branch.
        name = f"preview-{number}"
        self._request("PUT", "/v1/agent/service/register", {"Name": name, "Port": 80, "Check": {"TTL": "1m"}})
        self._request("PUT", f"/v1/agent/check/pass/service:{name}")
        until(lambda: self._instances(name))
        self._request("PUT", f"/v1/agent/service/deregister/{name}")

    def _instances(self, service: str) -> list:
        return json.loads(self._request("GET", f"/v1/health/service/{service}?passing"))

    def _count_dns_answers(self) -> int:
        # The id, the flags, and the lengths of the four sections.
        header = struct.Struct(">6H")
        # The name, the type A and the class IN.
        question = b"\3web\7service\10folkmoot\0" + struct.pack(">2H", 1, 1)
        with socket.socket(type=socket.SOCK_DGRAM) as resolver:
            resolver.settimeout(HANG_SECONDS)
            resolver.sendto(header.pack(0, 0, 1, 0, 0, 0) + question, (HOST, self.dns_port))
            _id, _flags, _questions, answers, *_ = header.unpack(resolver.recv(header.size))
        return answers

    def _request(self, method: str, path: str, body: object = None) -> bytes:
        with contextlib.closing(http.client.HTTPConnection(self.http, timeout=HANG_SECONDS)) as connection:
            connection.request(method, path, body and json.dumps(body))
            response = connection.getresponse()
            content = response.read()
        if response.status != http.client.OK:
            raise OSError(f"request failed path={path} status={response.status} body={content!r}")
        return content


class Service(Process):
    """service.py or service.mjs, whose latency is that of a put through its SDK."""

    def __init__(self, site: Site, name: str, rates: dict[str, float], logs: Path, node_sdk: Path) -> None:
        folder = site.folder / name
        folder.mkdir()
        settings = {
            "rates": {kind: rate for kind, rate in rates.items() if kind != "ticks"},
            # Each job has one tick a second.
            "jobs": math.ceil(rates["ticks"]),
            "keys": KEYS,
            "value_bytes": VALUE_BYTES,
            "releases_kept": RELEASES_KEPT,
            "folder": str(folder),
            "node_sdk": str(node_sdk.resolve()),
        }
        commands = {
            "python": [sys.executable, HERE / "service.py"],
            # V8 would otherwise enlarge its young generation in steps, at any time of the run.
            "node": ["node", "--max-semi-space-size=2", "--expose-gc", HERE / "service.mjs"],
        }
        process = site.spawn(*commands[name], json.dumps(settings), log=logs / f"{name}.log", stdout=subprocess.PIPE)
        super().__init__(name, process, folder, rates)

    async def work(self) -> None:
        """Collects the reports of the service."""
        lines = asyncio.StreamReader(REPORT_BYTES_MAX)
        loop = asyncio.get_running_loop()
        await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), self.process.stdout)
        async for line in lines:
            self.churn.add(json.loads(line))
