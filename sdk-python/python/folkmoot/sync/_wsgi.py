"""Runs a lifecycle in a WSGI server: a worker of gunicorn, or a server with threads such as Waitress."""

from __future__ import annotations

import atexit
import logging
import os
import sys
import threading
import time
from typing import TYPE_CHECKING, Any
from weakref import WeakSet

from .._errors import FolkmootError
from .._servers import Gunicorn, Server, is_importing, threaded_server_addresses
from .._sigterm import DelayedSigterm, can_handle_signals

if TYPE_CHECKING:
    from ._lifecycle import Lifecycle

log = logging.getLogger("folkmoot")

POLL_INTERVAL = 0.1
RETRY_DELAY = 1.0
LISTEN_WAIT = 60.0
"""Seconds for which a program that may never start a server is watched."""

_workers: WeakSet[Any] = WeakSet()


def runs_in(worker: Any) -> bool:
    """Return whether this worker of gunicorn has its lifecycle."""
    return worker in _workers


def start_in_gunicorn(lifecycle: Lifecycle[Any], worker: Any) -> None:
    """Start the lifecycle in a worker that has loaded the application, and drain it at SIGTERM."""
    _workers.add(worker)
    stopping = threading.Event()
    sigterm = DelayedSigterm(stopping.set)
    if not worker.alive:
        # The worker was stopped while it loaded the application.
        return

    # gunicorn replaces no worker during a reload, so this one has to wait for the store itself.
    server = Gunicorn(worker)
    while not _try_start(lifecycle, server):
        time.sleep(RETRY_DELAY)
        if stopping.is_set() or not server.can_wait():
            sys.exit(0)
    _stop_in_background(lifecycle, stopping, sigterm)


def _try_start(lifecycle: Lifecycle[Any], server: Gunicorn) -> bool:
    """Start the lifecycle, or return ``False`` if the store is unavailable."""
    worker = server.worker
    try:
        lifecycle._start_in(server, server.addresses() or [])
    except FolkmootError as error:
        if error.retryable:
            worker.log.warning("worker could not start, trying again: %s", error)
            return False
        is_among_the_first = worker.age <= worker.cfg.workers
        if is_among_the_first:
            raise
        # An exception would make gunicorn stop its healthy workers too. After an exit, it tries again.
        worker.log.error("worker could not start, and will be replaced: %s", error)
        time.sleep(RETRY_DELAY)
        sys.exit(1)
    return True


def _stop_in_background(
    lifecycle: Lifecycle[Any], stopping: threading.Event, sigterm: DelayedSigterm
) -> None:
    def stop() -> None:
        stopping.wait()
        try:
            lifecycle._prepare_stop()
        finally:
            sigterm.forward()

    threading.Thread(target=stop, name="folkmoot-stop", daemon=True).start()


def run_in_threaded_server(lifecycle: Lifecycle[Any], *, is_certain: bool) -> None:
    """Start the lifecycle once a server runs in this process, and close it at the exit.

    :param is_certain: whether a server has launched the process. Otherwise its signals are left alone.
    """
    stopping = threading.Event()
    if is_certain and can_handle_signals():
        _stop_in_background(lifecycle, stopping, DelayedSigterm(stopping.set))

    creator = threading.get_ident()
    is_late = threaded_server_addresses() is not None

    def start() -> None:
        # Django imports its views at the first request. Their module has yet to declare its leaders and jobs.
        while is_late and is_importing(creator):
            time.sleep(POLL_INTERVAL)

        deadline = time.monotonic() + LISTEN_WAIT
        while (addresses := threaded_server_addresses()) is None:
            if stopping.wait(POLL_INTERVAL) or (not is_certain and time.monotonic() > deadline):
                return
        if lifecycle._is_started or lifecycle._override is not None or not lifecycle._claim_start("server"):
            return
        if not is_certain:
            log.warning("SIGTERM will skip the drain, start the server with its own command or use gunicorn")

        close_at_exit(lifecycle)
        try:
            _start_when_reachable(lifecycle, addresses, stopping)
        except Exception as error:
            log.exception("service could not start")
            lifecycle.close(error)
            # No exception gets from this thread to the server's.
            os._exit(1)

    threading.Thread(target=start, name="folkmoot-start", daemon=True).start()


def close_at_exit(lifecycle: Lifecycle[Any]) -> None:
    """Close the lifecycle when this process exits, but not when a forked child does."""
    pid = os.getpid()

    def close() -> None:
        if pid == os.getpid():
            lifecycle.close()

    atexit.register(close)


def _start_when_reachable(lifecycle: Lifecycle[Any], addresses: list[Any], stopping: threading.Event) -> None:
    """Start the lifecycle, and wait for the store through an outage."""
    while not stopping.is_set():
        try:
            return lifecycle._start_in(Server(), addresses)
        except FolkmootError as error:
            if not error.retryable:
                raise
            log.warning("service could not start, trying again: %s", error)
        stopping.wait(RETRY_DELAY)
    return None
