"""Names the lifecycle that gunicorn's workers run, if the application doesn't import it while it loads."""

from __future__ import annotations

import pkgutil
import sys
from collections.abc import Callable
from typing import Any

from .sync import Lifecycle
from .sync._wsgi import start_in_gunicorn

__all__ = ["hooks"]


def hooks(target: str) -> tuple[Callable[[Any], None], Callable[[Any, Any], None]]:
    """Return the hooks ``post_worker_init`` and ``worker_exit``, for ``gunicorn.conf.py``.

    :param target: where to find a ``folkmoot.sync.Lifecycle``, as ``module:variable``. Each worker imports it
        after the application, so the module may use Django's models.
    """
    if not isinstance(target, str):  # pyright: ignore[reportUnnecessaryIsInstance]
        raise TypeError(
            f"target must be a str such as 'mysite.service:lifecycle', not {type(target).__name__}"
        )
    lifecycle: Lifecycle[Any] | None = None

    def post_worker_init(worker: Any) -> None:
        nonlocal lifecycle
        lifecycle = _import_lifecycle(target)
        start_in_gunicorn(lifecycle, worker)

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
