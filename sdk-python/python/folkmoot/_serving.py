"""Announces an instance only once its server takes connections (R-15).

An open port proves nothing: the kernel queues connections while the workers still load the application.
"""

from __future__ import annotations

import logging
import socket
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from ._errors import FolkmootError
from ._types import Health

log = logging.getLogger("folkmoot")

PROBE_TIMEOUT = 1.0
"""Seconds for which one probe waits for the server."""
PROBE_INTERVAL = 0.02
WARN_AFTER = 30.0

Address = tuple[str, int] | str | bytes
"""A host with a port, or the path of a Unix socket."""


def _takes_connections(address: Address) -> bool:
    """Send an empty connection. Only a server that has accepted it can close it, whatever its protocol."""
    try:
        if isinstance(address, tuple):
            connection = socket.create_connection(address[:2], PROBE_TIMEOUT)
        else:
            connection = socket.socket(socket.AF_UNIX)
        with connection:
            if not isinstance(address, tuple):
                connection.settimeout(PROBE_TIMEOUT)
                connection.connect(address)
            connection.shutdown(socket.SHUT_WR)
            connection.recv(1)
    except OSError:
        return False
    return True


class Announcer:
    """Keeps an instance ``STARTING`` until one of the addresses serves. A health check then takes over."""

    def __init__(self, addresses: Sequence[Address], check: Callable[[], Any] | None) -> None:
        self._addresses = addresses
        self._check = check
        self._is_serving = False
        self._is_cancelled = False

    def check(self) -> Callable[[], Any] | None:
        """Return the health check for the registration, which cannot pass before the server serves."""
        check = self._check
        if not callable(check):
            return check
        return lambda: check() if self._is_serving else Health.STARTING

    def start(self, set_health: Callable[[Health], None]) -> None:
        """Probe the server in the background."""
        threading.Thread(target=self._run, args=(set_health,), name="folkmoot-announce", daemon=True).start()

    def cancel(self) -> None:
        """Stop the probes, so that they do not undo a drain."""
        self._is_cancelled = True

    def _run(self, set_health: Callable[[Health], None]) -> None:
        warn_at = time.monotonic() + WARN_AFTER
        while not self._is_cancelled and not any(map(_takes_connections, self._addresses)):
            if time.monotonic() > warn_at:
                log.warning("server takes no connections, instance stays STARTING at=%s", self._addresses)
                warn_at += WARN_AFTER
            time.sleep(PROBE_INTERVAL)

        self._is_serving = not self._is_cancelled
        if self._is_serving and self._check is None:
            # The instance may be deregistered already.
            with suppress(FolkmootError):
                set_health(Health.UP)
