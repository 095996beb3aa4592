"""Runs a lifecycle in each worker of gunicorn, for Django, Flask and other WSGI applications."""

from __future__ import annotations

import ctypes
import mmap
import os
import pkgutil
import signal
import sys
import threading
import time
from collections.abc import Callable
from types import FrameType
from typing import Any

from ._errors import FolkmootError
from .sync import Lifecycle

__all__ = ["hooks"]

_POLL_INTERVAL = 0.05
_RETRY_DELAY = 1.0


class _Generations(ctypes.Structure):
    """Counts how often gunicorn has read its configuration file, which it does again at each SIGHUP.

    ``serving`` is the newest generation of which a worker has registered, or 0.
    """

    _fields_ = (("configured", ctypes.c_uint32), ("serving", ctypes.c_uint32))


# The master imports this module, so all of its workers share this memory.
_generations = _Generations.from_buffer(mmap.mmap(-1, ctypes.sizeof(_Generations)))


def hooks(target: str) -> tuple[Callable[[Any], None], Callable[[Any, Any], None]]:
    """Return the hooks ``post_worker_init`` and ``worker_exit``, for ``gunicorn.conf.py``.

    :param target: where to find a ``folkmoot.sync.Lifecycle``, as ``module:variable``. Each worker imports it
        after the application, so the module may use Django's models.
    """
    if not isinstance(target, str):  # pyright: ignore[reportUnnecessaryIsInstance]
        raise TypeError(
            f"target must be a str such as 'mysite.service:lifecycle', not {type(target).__name__}"
        )
    _generations.configured += 1
    generation: int = _generations.configured
    lifecycle: Lifecycle[Any] | None = None

    def post_worker_init(worker: Any) -> None:
        nonlocal lifecycle
        lifecycle = _import_lifecycle(target)
        _start(lifecycle, worker, generation)

    def worker_exit(_server: Any, _worker: Any) -> None:
        # gunicorn also calls this in the master, and in a worker that could not load the application.
        if lifecycle is not None:
            lifecycle.close(sys.exc_info()[1])

    return post_worker_init, worker_exit


def _import_lifecycle(target: str) -> Lifecycle[Any]:
    found = pkgutil.resolve_name(target)
    if not isinstance(found, Lifecycle):
        raise TypeError(
            f"target must be a folkmoot.sync.Lifecycle; with ASGI, use lifespan target={target!r}"
        )
    return found


def _start(lifecycle: Lifecycle[Any], worker: Any, generation: int) -> None:
    sigterm = _DelayedSigterm()
    if not worker.alive:
        # The worker was stopped while it loaded the application.
        return

    # gunicorn replaces no worker during a reload, so this one has to wait for the store itself.
    while not _try_start(lifecycle, worker):
        worker.notify()
        time.sleep(_RETRY_DELAY)
        if sigterm.received.is_set() or os.getppid() != worker.ppid:
            sys.exit(0)
    _generations.serving = max(_generations.serving, generation)

    def stop() -> None:
        sigterm.received.wait()
        try:
            _wait_for_successor(generation, timeout=worker.cfg.graceful_timeout / 2)
            lifecycle.drain()
        finally:
            sigterm.forward()

    threading.Thread(target=stop, name="folkmoot-stop", daemon=True).start()


def _try_start(lifecycle: Lifecycle[Any], worker: Any) -> bool:
    """Start the lifecycle, or return ``False`` if the store is unavailable."""
    try:
        lifecycle.start(*(listener.getsockname() for listener in worker.sockets))
    except FolkmootError as error:
        if error.retryable:
            worker.log.warning("worker could not start, trying again: %s", error)
            return False
        if not _generations.serving:
            raise
        # An exception would make gunicorn stop its healthy workers too. After an exit, it tries again.
        worker.log.error("worker could not start, and will be replaced: %s", error)
        time.sleep(_RETRY_DELAY)
        sys.exit(1)
    return True


def _wait_for_successor(generation: int, timeout: float) -> None:
    """Keep the instance up during a reload: gunicorn stops the old workers before a new one is ready."""
    deadline = time.monotonic() + timeout
    while _generations.serving <= generation < _generations.configured and time.monotonic() < deadline:
        time.sleep(_POLL_INTERVAL)


class _DelayedSigterm:
    """Keeps SIGTERM from a worker until ``forward``. It often arrives twice, from systemd and the master."""

    def __init__(self) -> None:
        self.received = threading.Event()
        self._is_first = True
        self._is_forwarding = False
        self._previous: Any = signal.signal(signal.SIGTERM, self._handle)
        # As in gunicorn, the signal must not interrupt the system calls of a request.
        signal.siginterrupt(signal.SIGTERM, False)

    def forward(self) -> None:
        """Stop the worker. A real signal also wakes it from its wait for connections."""
        self._is_forwarding = True
        os.kill(os.getpid(), signal.SIGTERM)

    def _handle(self, number: int, frame: FrameType | None) -> None:
        if self._is_forwarding:
            self._previous(number, frame)
        elif self._is_first:
            # Handlers can nest, and the lock of an event is not reentrant.
            self._is_first = False
            self.received.set()
