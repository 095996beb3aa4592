"""Stores for tests, run by ``folkmoot-testd``, which ``testing/conformance/README.md`` describes."""

from __future__ import annotations

import atexit
import json
import os
import subprocess
import urllib.error
import urllib.request
from functools import cache
from pathlib import Path
from typing import Any

BINARY = Path(os.environ.get("FOLKMOOT_BINARY") or Path(__file__).parents[2] / "target/debug/folkmoot")


@cache
def _control() -> str:
    """Start ``folkmoot-testd``, which exits with this process, and return its address."""
    # Under Wine, the tests use one that already runs on Linux.
    if address := os.environ.get("FOLKMOOT_TESTD"):
        return address

    program = subprocess.Popen(
        [BINARY.with_name("folkmoot-testd")], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )
    atexit.register(program.communicate)
    assert program.stdout is not None
    return str(json.loads(program.stdout.readline())["control"])


def _request(method: str, path: str, **arguments: object) -> Any:
    # A body that the server doesn't read can reset the connection, and Windows then discards the response.
    body = json.dumps(arguments).encode() if method == "POST" else None
    request = urllib.request.Request(f"{_control()}/{path}", body, method=method)
    try:
        with urllib.request.urlopen(request) as answer:
            return json.load(answer)
    except urllib.error.HTTPError as error:
        with error:
            raise RuntimeError(f"{path}: {error.read().decode()}") from None


class Store:
    """A store whose members are separate processes with their own data."""

    def __init__(self, kind: str, flags: tuple[str, ...] = (), tls: bool = False, members: int = 1) -> None:
        """Start a store of this kind, ``folkmoot`` or ``etcd``, and wait until it has a leader."""
        program = f"folkmoot={BINARY.as_posix()}" if kind == "folkmoot" else kind
        created = _request("POST", "worlds", store=program, flags=flags, tls=tls, members=members)
        self._path = f"worlds/{created['world']}"
        self.endpoint: str = ",".join(created["addresses"])
        self.tls: dict[str, str] = created["tls"] or {}
        """Files for clients that must use TLS: ``ca``, ``cert`` and ``key``."""

    def control(self, operation: str, **arguments: object) -> Any:
        """Run any operation of ``folkmoot-testd``, and return its result."""
        return _request("POST", f"{self._path}/{operation}", **arguments)

    def kill(self) -> None:
        """Kill the process, like ``kill -9``."""
        _request("POST", f"{self._path}/stop", member=0)

    def start(self) -> None:
        """Start the killed process on the same data, and wait until it has a leader."""
        _request("POST", f"{self._path}/start", member=0)

    def pause(self) -> None:
        """Pause the process."""
        _request("POST", f"{self._path}/pause")

    def resume(self) -> None:
        """Continue the paused process."""
        _request("POST", f"{self._path}/resume")

    def close(self) -> None:
        """Kill the process, and delete its data."""
        _request("DELETE", self._path)
