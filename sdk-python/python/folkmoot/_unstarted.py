"""Reports a lifecycle that isn't started although its process serves requests.

This only logs, because the program may start it later, or may have imported it just for its client.
"""

from __future__ import annotations

import logging
import os
import threading
import time
from typing import TYPE_CHECKING, Any

from . import _servers

if TYPE_CHECKING:
    from ._lifecycle import Lifecycle
    from .sync._lifecycle import Lifecycle as SyncLifecycle

log = logging.getLogger("folkmoot")

POLL_INTERVAL = 1.0
START_WAIT = 5.0
"""Seconds in which a program can start its lifecycle by hand, once the server accepts requests."""
SERVER_WAIT = 600.0
"""Seconds for which a program is watched. It may be loading a large model, or never start a server."""

_settled: set[tuple[int, str]] = set()
"""The services that each process has started or reported.

They go by name, because a file that calls ``uvicorn.run("main:app")`` creates its lifecycle twice.
"""


def note_start(service: str) -> None:
    """Note that something in this process starts the service."""
    _settled.add((os.getpid(), service))


def _is_settled(service: str) -> bool:
    return (os.getpid(), service) in _settled


def report(service: str, problem: str) -> str:
    """Log once why a service doesn't run, and return that with the remedies."""
    message = (
        f"{problem}, or pass autostart=False if you start the lifecycle yourself or only read its "
        f"configuration service={service!r}"
    )
    if not _is_settled(service):
        _settled.add((os.getpid(), service))
        log.error("lifecycle has not been started, so it registers nothing and runs no jobs: %s", message)
    return message


def watch(lifecycle: Lifecycle[Any] | SyncLifecycle[Any], problem: str) -> None:
    """Report the problem if a server of this process accepts requests, and nothing starts the lifecycle."""
    service = lifecycle._service
    deadline = time.monotonic() + SERVER_WAIT

    def run() -> None:
        while not _servers.is_serving():
            time.sleep(POLL_INTERVAL)
            if _is_settled(service) or time.monotonic() > deadline:
                return

        time.sleep(START_WAIT)
        is_test = lifecycle._override is not None or _servers.is_test()
        if (lifecycle._has_callers or lifecycle._recipes) and not (lifecycle._is_passive or is_test):
            report(service, problem)

    if not _servers.is_test():
        threading.Thread(target=run, name="folkmoot-unstarted", daemon=True).start()
