"""A short-lived process that keeps an instance registered between its last worker and the next one.

It serves nothing: the supervisor keeps the port open, so connections wait for the next worker.
"""

from __future__ import annotations

import logging
import os
import pickle
import signal
import subprocess
import sys
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from . import _os
from ._errors import FolkmootError

log = logging.getLogger("folkmoot")

LIFETIME = 30.0
"""Seconds after which callers are better off with another instance."""
POLL_INTERVAL = 0.1
PROGRAM = "import sys; sys.path[0] = sys.argv[1]; from folkmoot._stand_in import main; main()"


@dataclass
class Orders:
    """What a worker tells its stand-in."""

    client: Any
    """The options of the client."""
    namespace: str
    instance: dict[str, Any]
    key: str
    supervisor: int
    port_inode: int | None
    predecessor: int
    turn_file: str
    """The file that a process locks while it leaves the record."""

    def is_server_running(self) -> bool:
        """Return whether the supervisor runs, and has not closed its port."""
        has_closed = (
            self.port_inode is not None and _os.holds_socket(self.supervisor, self.port_inode) is False
        )
        return _os.is_running(self.supervisor) and not has_closed


def spawn(orders: Orders) -> subprocess.Popen[bytes]:
    """Start a stand-in. The orders may contain a password, so they go through a pipe."""
    command = [sys.executable, "-c", PROGRAM, str(Path(__file__).parents[1])]
    process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL)
    assert process.stdin is not None
    with process.stdin as pipe:
        pickle.dump(orders, pipe)
    return process


def main() -> None:
    """Stay registered until a new worker is, the server stops, or the time is up."""
    from .sync import Client
    from .sync._handover import workers

    for number in signal.SIGTERM, signal.SIGINT:
        signal.signal(number, lambda _number, _frame: sys.exit(0))
    orders: Orders = pickle.load(sys.stdin.buffer)
    client = Client.__new__(Client)
    client.__setstate__(orders.client)

    def has_successor() -> bool:
        healths = workers(client, orders.key)
        successors = healths.keys() - {os.getpid(), orders.predecessor}
        return any(healths[pid] not in ("starting", "draining") for pid in successors)

    deadline = time.monotonic() + LIFETIME
    with client, client.registry(orders.namespace).register(**orders.instance, drain=0) as registration:
        while orders.is_server_running():
            # It takes its turn like a worker. A successor that ends at once would otherwise rely on it.
            with suppress(FolkmootError, OSError), open(orders.turn_file, "rb") as turn:
                if has_successor() and not _os.is_locked_elsewhere(turn.fileno()) and has_successor():
                    registration.deregister()
                    return
            if time.monotonic() > deadline:
                log.warning(
                    "no new worker has started, deregistering key=%s waited=%gs", orders.key, LIFETIME
                )
                return
            time.sleep(POLL_INTERVAL)
