"""Sees to it that a new lifecycle gets started. ``sync/_autostart.py`` has the same name for threads."""

from __future__ import annotations

import logging
import mmap
import threading
from typing import TYPE_CHECKING, Any

from . import _servers

if TYPE_CHECKING:
    from ._lifecycle import Lifecycle
    from .sync._lifecycle import Lifecycle as SyncLifecycle

log = logging.getLogger("folkmoot")

START_WAIT = 10.0
"""Seconds after which a lifecycle that nothing has started is reported."""


def arrange_start(lifecycle: Lifecycle[Any]) -> None:
    """Expect the program's own start under a server that never runs a lifespan."""
    worker = _servers.gunicorn_worker()
    is_wsgi = worker is not None and not _servers.is_asgi_worker(worker)
    name = "gunicorn's WSGI worker" if is_wsgi else _servers.server_without_hooks()
    if name is not None and lifecycle._registers:
        expect_start(lifecycle, f"{name} runs no ASGI lifespan; use uvicorn, Hypercorn or Granian")


def expect_start(lifecycle: Lifecycle[Any] | SyncLifecycle[Any], problem: str) -> None:
    """Log an error unless the program starts the lifecycle itself, which can't be known at the import."""
    # Forked workers share this memory with the master that has imported the application.
    flag = lifecycle._start_flag = mmap.mmap(-1, 1)

    def check() -> None:
        if not flag[0] and lifecycle._override is None:
            log.error(
                "lifecycle has not started, so nothing is registered and no leaders or jobs run: %s, or "
                "start it yourself, or pass autostart=False if it only reads the configuration service=%s",
                *(problem, lifecycle._service),
            )

    timer = threading.Timer(START_WAIT, check)
    timer.daemon = True
    timer.start()
