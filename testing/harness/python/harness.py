"""Runs members of Folkmoot and etcd as child processes, for the tests and tools that are written in Python.

A `Site` owns a folder, ports and processes. A `Member` is a name, two addresses and a data directory, which stay the
same while its process is killed and started again:

    sys.path.append(str(Path(__file__).resolve().parent / "../harness/python"))
    from harness import Site, start_all

    with Site(folkmoot="target/debug/folkmoot") as site:
        members = site.cluster(3, flags=["--storage-engine=btree"])
        start_all(members)
        members[0].put("key", "value")
        members[0].kill()
        assert members[0].start().keys() == members[1].keys()

Under pytest, testing/conftest.py extends the path and provides the fixture `site`. This module uses only the standard
library. The crate in the parent folder does the same for Rust.
"""

from __future__ import annotations

import base64
import contextlib
import functools
import http.client
import itertools
import json
import os
import random
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, TypeVar

ROOT = Path(__file__).resolve().parents[3]
"""The root of the repository."""
FOLKMOOT = os.path.abspath(os.environ.get("FOLKMOOT_BINARY") or ROOT / "target/debug/folkmoot")
"""The binary under test, unless a site names another."""
HOST = "127.0.0.1"
HANG_SECONDS = 60
"""The default limit of each wait. It only ends a test that hangs."""

_COMMAND_SECONDS = 600
_RETRY_SECONDS = 0.02
_LOG_LINES = 30
# Above the fixed ports of Kubernetes. Below the ephemeral ports, so no connection takes the port of a stopped member.
_PORTS = range(11_000, 30_000)
_PORT_TRIES = 1000
# The input of this script ends when its parent does, also after SIGKILL. It then kills its process group.
_GUARD_SCRIPT = "trap '' HUP TERM TSTP; read -r _; kill -KILL 0"

_Result = TypeVar("_Result")


class Failure(Exception):
    """A wait timed out, or a process did not end as expected."""


class ErrorResponse(OSError):
    """A member responded with a status other than 200."""

    def __init__(self, path: str, status: int, body: bytes) -> None:
        super().__init__(f"request failed path={path} status={status} body={body!r}")
        self.status = status
        self.body = body


def b64(data: str | bytes) -> str:
    """Encodes a key or a value for the JSON gateway."""
    return base64.b64encode(data.encode() if isinstance(data, str) else data).decode()


def until(condition: Callable[[], _Result], seconds: float = HANG_SECONDS) -> _Result:
    """Returns the first true result of `condition`. An OSError counts as false. Raises `Failure` after `seconds`."""
    deadline = time.monotonic() + seconds
    last: object = None
    while time.monotonic() < deadline:
        try:
            if result := condition():
                return result
            last = result
        except (OSError, http.client.HTTPException) as error:
            last = error
        time.sleep(_RETRY_SECONDS)
    raise Failure(f"condition did not become true seconds={seconds} last={last!r}")


def exit_on_signals() -> None:
    """Turns SIGTERM and SIGHUP into SystemExit, so that `with` blocks clean up."""
    for number in signal.SIGTERM, signal.SIGHUP:
        signal.signal(number, lambda received, _: sys.exit(128 + received))


def start_all(members: Sequence[Member], *flags: object) -> Sequence[Member]:
    """Launches all members, and then waits for each: a new cluster needs all of them, and a restart a quorum."""
    for member in members:
        member.launch(*flags)
    for member in members:
        member.ready()
    return members


class Site(contextlib.ExitStack):
    """Owns a folder, ports and processes until the end of its `with` block.

    The processes and their children are killed first, before any context that the caller has added. They are also
    killed if this program dies.
    """

    def __init__(
        self, folder: Path | None = None, *, folkmoot: str | Path = FOLKMOOT, env: Mapping[str, str] | None = None
    ) -> None:
        """Without `folder`, the site has a temporary one. Without `env`, processes inherit this program's variables."""
        super().__init__()
        self.folder = folder or Path(self.enter_context(tempfile.TemporaryDirectory(prefix="folkmoot-")))
        """The working directory of all processes, and the default place of data directories and logs."""
        self.folkmoot = _locate(folkmoot)
        """The default program of members and of commands."""
        # The settings of the user's shell may name a real cluster.
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("ETCD", "FOLKMOOT"))}
        self.env = dict(inherited if env is None else env)
        """The environment of each process that is started from now on."""

        self._numbers = itertools.count(1)
        self._processes: list[subprocess.Popen[str]] = []
        guard = ["sh", "-c", _GUARD_SCRIPT]
        self._guard = subprocess.Popen(guard, stdin=subprocess.PIPE, **_in_group(0))

    def __exit__(self, *exception: Any) -> None:  # noqa: PYI036
        try:
            if self._guard.returncode is None:
                os.killpg(self._guard.pid, signal.SIGKILL)
                self._guard.communicate()
            for process in self._processes:
                # A process may have left the guard's group.
                process.kill()
                process.wait()
        finally:
            super().__exit__(*exception)

    def port(self, count: int = 1) -> int:
        """Reserves `count` free ports of `HOST` in a row, and returns the first.

        On Linux, neither another site nor the Rust harness gets the same ones.
        """
        for _ in range(_PORT_TRIES):
            # A test that seeds the global generator must not choose the ports.
            first = random.SystemRandom().choice(_PORTS)
            with contextlib.suppress(OSError):
                for port in range(first, first + count):
                    self._reserve(port)
                return first
        raise Failure(f"no free port range={_PORTS}")

    def _reserve(self, port: int) -> None:
        if sys.platform == "linux":
            reservation = self.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
            reservation.bind(f"\0folkmoot-port-{port}")
        with socket.socket() as probe:
            probe.bind((HOST, port))

    def address(self) -> str:
        """Reserves a port, and returns it as `host:port`."""
        return f"{HOST}:{self.port()}"

    def link(self, name: str) -> Path:
        """Returns a new link to Folkmoot, which acts as etcd's program of that name."""
        link = Path(tempfile.mkdtemp(dir=self.folder)) / name
        link.symlink_to(self.folkmoot)
        return link

    def member(self, program: object = None, **settings: Any) -> Member:
        """Returns the only member of a new cluster, without starting it. The arguments are those of `Member`."""
        settings.setdefault("name", f"m{next(self._numbers)}")
        return Member(self, program or self.folkmoot, **settings)

    def dev(self) -> Member:
        """Returns `folkmoot dev`, the store that the guides start, with free ports for its agent. It isn't started."""
        listeners = [f"--{name}-listen={self.address()}" for name in ("dns", "http", "xds")]
        return self.member([self.folkmoot, "dev"], name="default", flags=listeners)

    def cluster(self, count: int = 3, program: object = None, flags: Iterable[object] = ()) -> list[Member]:
        """Returns the members of a new cluster, without starting them."""
        shared_flags = list(flags)
        return form_cluster([self.member(program, flags=shared_flags) for _ in range(count)])

    def spawn(
        self, *words: object, log: Path, env: Mapping[str, str] | None = None, stdout: int | None = None
    ) -> subprocess.Popen[str]:
        """Starts any program, with `env` added to the site's. Appends its output to `log`, unless `stdout` is given."""
        with open(log, "a") as output:
            process = subprocess.Popen(
                [str(word) for word in words],
                cwd=self.folder,
                env={**self.env, **(env or {})},
                stdin=subprocess.DEVNULL,
                stdout=stdout or output,
                stderr=output,
                text=True,
                **_in_group(self._guard.pid),
            )
        self._processes = [earlier for earlier in self._processes if earlier.returncode is None]
        self._processes.append(process)
        return process

    def run(
        self, *words: object, program: object = None, fails: bool = False, env: Mapping[str, str] | None = None
    ) -> str:
        """Runs a command of Folkmoot or of `program`, and returns its standard output, followed by standard error.

        Raises `Failure` if the command panics, or if its exit status contradicts `fails`.
        """
        command = [str(word) for word in (program or self.folkmoot, *words)]
        done = subprocess.run(
            command,
            cwd=self.folder,
            env={**self.env, **(env or {})},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=_COMMAND_SECONDS,
            check=False,
        )
        output = (done.stdout + done.stderr).decode(errors="replace")
        has_failed = done.returncode != 0
        if has_failed != fails or "panicked" in output:
            raise Failure(f"command ended unexpectedly status={done.returncode} command={command}\n{output}")
        return output

    def repeat(self, pause_seconds: float, function: Callable[..., object], *arguments: object) -> None:
        """Calls a function in the background until the site closes, and ignores its network errors."""
        closed = threading.Event()
        self.callback(closed.set)

        def loop() -> None:
            while not closed.wait(pause_seconds):
                with contextlib.suppress(OSError, http.client.HTTPException):
                    function(*arguments)

        threading.Thread(target=loop, daemon=True).start()

    @contextlib.contextmanager
    def stalled_disks(
        self, processes: Iterable[subprocess.Popen[str]], without_writes: Any = None
    ) -> Iterator[None]:
        """Blocks every sync of these processes. The block begins at the first one. Requires strace.

        strace attaches to one process after another. For one common start, pass a lock that all writers take.
        """
        log = self.folder / f"strace{next(self._numbers)}.log"
        calls = "fsync,fdatasync"
        flags = ["-f", f"--trace={calls}", f"--inject={calls}:delay_enter=1000s"]
        pids = [process.pid for process in processes]
        with without_writes or contextlib.nullcontext():
            tracer = self.spawn("strace", *flags, *(f"--attach={pid}" for pid in pids), log=log)
            until(lambda: all(f"Process {pid} attached" in log.read_text() for pid in pids))

        until(lambda: "sync(" in log.read_text())
        try:
            yield
        finally:
            tracer.kill()

    def stall_disks(self, processes: Iterable[subprocess.Popen[str]], seconds: float) -> None:
        """Like `stalled_disks`, for a fixed time."""
        with self.stalled_disks(processes):
            time.sleep(seconds)


class Member:
    """The settings of a member, and its latest process. A changed attribute takes effect at the next launch."""

    def __init__(
        self,
        site: Site,
        program: object,
        *,
        name: str,
        flags: Iterable[object] = (),
        data_dir: Path | None = None,
        endpoint: str | None = None,
        peer: str | None = None,
    ) -> None:
        """Reserves ports, unless `endpoint` and `peer` are given."""
        self.site = site
        self.program = program
        """Folkmoot or etcd, which both serve if they get only flags. A list is a whole command, such as a wrapper."""
        self.name = name
        self.flags = list(flags)
        """Further flags of each launch."""
        self.data_dir = data_dir or site.folder / name
        self.log = site.folder / f"{name}.log"
        """The file to which each process appends its output."""
        self.endpoint = endpoint or site.address()
        """The address for clients, as `host:port`."""
        self.peer = peer or f"http://{site.address()}"
        """The URL for other members."""
        self.listen_peer: str | None = None
        """The URLs on which it listens for other members, if they differ from `peer`."""
        self.tls: ssl.SSLContext | None = None
        """If set, `url` is https, and requests use this context. The member's own certificate belongs in `flags`."""
        self.initial_cluster = f"{name}={self.peer}"
        self.process: subprocess.Popen[str] | None = None
        self._log_start = 0

    @property
    def url(self) -> str:
        """The URL for clients."""
        scheme = "https" if self.tls else "http"
        return f"{scheme}://{self.endpoint}"

    def identity(self) -> list[object]:
        """Returns the flags that a server, a restore and an import share."""
        peers = ["--initial-cluster", self.initial_cluster, "--initial-advertise-peer-urls", self.peer]
        return ["--name", self.name, "--data-dir", self.data_dir, *peers]

    # The process.

    def launch(self, *flags: object, env: Mapping[str, str] | None = None) -> Member:
        """Starts a process on the existing data, and returns at once. A repeated flag overrides the earlier one."""
        program, *arguments = self.program if isinstance(self.program, list) else [self.program]
        urls = ["--listen-client-urls", self.url, "--advertise-client-urls", self.url]
        urls += ["--listen-peer-urls", self.listen_peer or self.peer]
        return self.launch_command([_locate(program), *arguments, *self.identity(), *urls, *self.flags, *flags], env)

    def launch_command(self, command: Sequence[object], env: Mapping[str, str] | None = None) -> Member:
        """Like `launch`, with a whole command in place of the member's settings."""
        if self.is_running():
            raise self._failure("member is already running")
        self._log_start = self.log.stat().st_size if self.log.exists() else 0
        self.process = self.site.spawn(*command, log=self.log, env=env)
        return self

    def comes_up(self, probe: Callable[[], object] | None = None, seconds: float = HANG_SECONDS) -> bool:
        """Waits until `probe` is true, by default a health check. Returns False if the process exits instead."""
        is_ready = probe or functools.partial(self.request, "/health")
        try:
            until(lambda: not self.is_running() or is_ready(), seconds)
        except Failure as timeout:
            raise self._failure(f"member neither serves nor exits: {timeout}") from None
        return self.is_running()

    def ready(self, probe: Callable[[], object] | None = None, seconds: float = HANG_SECONDS) -> Member:
        """Like `comes_up`, but raises `Failure` if the process exits."""
        if not self.comes_up(probe, seconds):
            raise self._failure(f"member exited unexpectedly status={self.wait()}")
        return self

    def start(self, *flags: object, env: Mapping[str, str] | None = None) -> Member:
        """Launches the member, and waits until it is healthy. See `start_all` for several members."""
        return self.launch(*flags, env=env).ready()

    def is_running(self) -> bool:
        """Returns whether the member has a process, which may be paused."""
        return self.process is not None and self.process.poll() is None

    def wait(self) -> int | None:
        """Waits until the process has ended, and returns its exit status. Returns None if there never was one."""
        try:
            return self.process.wait(HANG_SECONDS) if self.process else None
        except subprocess.TimeoutExpired:
            raise self._failure("member does not exit") from None

    def stop(self) -> int | None:
        """Stops the process with SIGTERM, even if it is paused, and waits until it has ended."""
        self._signal(signal.SIGTERM)
        self.resume()
        return self.wait()

    def kill(self) -> int | None:
        """Kills the process with SIGKILL, and waits until it has ended."""
        self._signal(signal.SIGKILL)
        return self.wait()

    def pause(self) -> None:
        """Pauses the process with SIGSTOP, and waits until all its threads have stopped."""
        if self.process is None or not self.is_running():
            raise self._failure("cannot pause a member that is not running")
        self._signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self.process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def resume(self) -> None:
        """Continues the process with SIGCONT."""
        self._signal(signal.SIGCONT)

    def _signal(self, number: int) -> None:
        if self.process:
            self.process.send_signal(number)

    # The log.

    def latest_log(self) -> str:
        """Returns the log since the latest launch."""
        if not self.log.exists():
            return ""
        with self.log.open("rb") as log:
            log.seek(self._log_start)
            return log.read().decode(errors="replace")

    def log_tail(self) -> str:
        """Returns the last lines of `latest_log`."""
        return "\n".join(self.latest_log().splitlines()[-_LOG_LINES:])

    def _failure(self, problem: str) -> Failure:
        return Failure(f"{problem} name={self.name} program={self.program}; last log lines:\n{self.log_tail()}")

    # Requests.

    def request(self, path: str, body: str | None = None, token: str | None = None) -> bytes:
        """Sends a GET, or a POST if there is a body, and returns the body of the response.

        Raises `ErrorResponse` unless the status is 200, and another OSError if there is no response.
        """
        headers = {"Authorization": token} if token else {}
        try:
            with contextlib.closing(self._connect()) as connection:
                connection.request("POST" if body else "GET", path, body, headers)
                response = connection.getresponse()
                content = response.read()
        except http.client.HTTPException as error:
            raise ConnectionError(f"incomplete response path={path} error={error!r}") from error
        if response.status != http.client.OK:
            raise ErrorResponse(path, response.status, content)
        return content

    def _connect(self) -> http.client.HTTPConnection:
        if self.tls:
            return http.client.HTTPSConnection(self.endpoint, timeout=HANG_SECONDS, context=self.tls)
        return http.client.HTTPConnection(self.endpoint, timeout=HANG_SECONDS)

    def call(self, path: str, token: str | None = None, **fields: object) -> Any:
        """Calls a method of the JSON gateway, such as `kv/range`. Raises as `request` does."""
        return json.loads(self.request(f"/v3/{path}", json.dumps(fields), token))

    def is_leader(self) -> bool:
        """Returns whether the member considers itself the Raft leader."""
        status = self.call("maintenance/status")
        return bool(status.get("leader") == status["header"]["member_id"])

    def put(self, key: str | bytes, value: str | bytes, **fields: Any) -> int:
        """Writes a key, and returns the revision."""
        response = self.call("kv/put", key=b64(key), value=b64(value), **fields)
        return int(response["header"]["revision"])

    def keys(self, **fields: Any) -> list[dict[str, str]]:
        """Returns all keys with their values, as the gateway encodes them."""
        response = self.call("kv/range", key=b64("\0"), range_end=b64("\0"), **fields)
        return list(response.get("kvs", []))

    def run(self, *words: object, **options: Any) -> str:
        """Runs a client command against this member. See `Site.run`."""
        return self.site.run("--endpoints", self.endpoint, f"--command-timeout={HANG_SECONDS}s", *words, **options)


def form_cluster(members: list[Member]) -> list[Member]:
    """Gives the members one initial cluster, from their current names and peer URLs, and returns them."""
    initial_cluster = ",".join(f"{member.name}={member.peer}" for member in members)
    for member in members:
        member.initial_cluster = initial_cluster
    return members


def _in_group(group: int) -> dict[str, Any]:
    """Returns the arguments of `Popen` that put a process into this group, or into a new one for 0."""
    if sys.version_info >= (3, 11):
        return {"process_group": group}
    # This needs a full fork, which is slower. A lone system call takes no lock, so it is safe beside threads.
    return {"preexec_fn": functools.partial(os.setpgid, 0, group)}


def _locate(program: object) -> str:
    """Makes a path absolute, because processes run in the site's folder. A bare name is left to the search in PATH."""
    text = str(program)
    return os.path.abspath(text) if os.sep in text else text
