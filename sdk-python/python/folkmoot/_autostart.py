"""Sees to it that a new lifecycle gets started. ``sync/_autostart.py`` has the same name for threads."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any

from . import _servers

if TYPE_CHECKING:
    from ._lifecycle import Lifecycle
    from .sync._lifecycle import Lifecycle as SyncLifecycle

log = logging.getLogger("folkmoot")


def arrange_start(lifecycle: Lifecycle[Any]) -> None:
    """Expect the program's own start under a server that never runs a lifespan."""
    worker = _servers.gunicorn_worker()
    is_wsgi = worker is not None and not _servers.is_asgi_worker(worker)
    name = "gunicorn's WSGI worker" if is_wsgi else _servers.server_without_hooks()
    if name is not None and lifecycle._registers:
        expect_start(lifecycle, f"{name} runs no ASGI lifespan; use uvicorn, Hypercorn or Granian")


def expect_start(lifecycle: Lifecycle[Any] | SyncLifecycle[Any], problem: str) -> None:
    """Handle a server that can't start the lifecycle. It may still read its configuration there."""
    message = (
        f"{problem}, or pass autostart=False if you start the lifecycle yourself or only read its "
        f"configuration service={lifecycle._service!r}"
    )
    log.warning("lifecycle won't register by itself: %s", message)
    # uWSGI would go on without an application after any other exception.
    refusal = SystemExit if _servers.server_without_hooks() == "uWSGI" else RuntimeError
    lifecycle._refusal = refusal(f"leaders and jobs would never run: {message}")
