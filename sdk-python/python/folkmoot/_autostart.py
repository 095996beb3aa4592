"""Sees to it that a new lifecycle gets started. ``sync/_autostart.py`` has the same name for threads."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from . import _servers

if TYPE_CHECKING:
    from ._lifecycle import Lifecycle


def arrange_start(lifecycle: Lifecycle[Any]) -> None:
    """Fail under a server that never runs a lifespan. Any other starts the lifecycle through it."""
    worker = _servers.gunicorn_worker()
    is_wsgi = worker is not None and not _servers.is_asgi_worker(worker)
    name = "gunicorn's WSGI worker" if is_wsgi else _servers.server_without_hooks()
    if name is not None and lifecycle._registers:
        raise RuntimeError(
            f"{name} runs no ASGI lifespan, so the lifecycle would never start; use uvicorn, Hypercorn or "
            f"Granian, or pass autostart=False and start it yourself service={lifecycle._service!r}"
        )
