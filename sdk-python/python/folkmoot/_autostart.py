"""Sees to it that a new lifecycle gets started. ``sync/_autostart.py`` has the same name for threads."""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING, Any

from . import _servers, _unstarted

if TYPE_CHECKING:
    from ._lifecycle import Lifecycle
    from .sync._lifecycle import Lifecycle as SyncLifecycle

NO_LIFESPAN = (
    "the server hasn't run its lifespan; pass lifecycle.lifespan to the outermost application, not a mounted "
    "one, and serve that with an ASGI server whose lifespan is on"
)


def arrange_start(lifecycle: Lifecycle[Any]) -> None:
    """Refuse work under a server that never runs a lifespan, and otherwise check that it has run."""
    worker = _servers.gunicorn_worker()
    is_wsgi = worker is not None and not _servers.is_asgi_worker(worker)
    name = "gunicorn's WSGI worker" if is_wsgi else _servers.server_without_hooks()
    if name is not None and lifecycle._registers:
        expect_start(lifecycle, f"{name} runs no ASGI lifespan; use uvicorn, Hypercorn or Granian")
    elif worker is None and _servers.is_called_by("gunicorn"):
        _watch_in_workers(lifecycle)
    else:
        _unstarted.watch(lifecycle, NO_LIFESPAN)


def _watch_in_workers(lifecycle: Lifecycle[Any]) -> None:
    """Have each worker check a lifecycle that gunicorn's master has loaded, as with ``--preload``."""

    def after_fork() -> None:
        worker = _servers.gunicorn_worker()
        if worker is None or worker.booted:
            return
        if _servers.is_asgi_worker(worker):
            _unstarted.watch(lifecycle, NO_LIFESPAN)
        elif lifecycle._registers:
            _unstarted.report(lifecycle._service, NO_LIFESPAN)

    if sys.platform != "win32":
        os.register_at_fork(after_in_child=after_fork)


def expect_start(lifecycle: Lifecycle[Any] | SyncLifecycle[Any], problem: str) -> None:
    """Handle a server that can't start the lifecycle. It may still read its configuration there."""
    message = _unstarted.report(lifecycle._service, problem)
    # uWSGI would go on without an application after any other exception.
    refusal = SystemExit if _servers.server_without_hooks() == "uWSGI" else RuntimeError
    lifecycle._refusal = refusal(f"leaders and jobs would never run: {message}")
