"""Sees to it that a new lifecycle gets started. ``../_autostart.py`` has the same name for asyncio.

WSGI has no lifespan, so a lifecycle attaches itself to the server that imports it, if it can.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from .. import _servers, _unstarted
from .._autostart import expect_start
from . import _celery, _wsgi

if TYPE_CHECKING:
    from ._lifecycle import Lifecycle

_for_gunicorn: list[Lifecycle[Any]] = []


def arrange_start(lifecycle: Lifecycle[Any]) -> None:
    """Have the server of this process start the lifecycle, if it can. Without one, do nothing."""
    if "celery" in sys.modules:
        _celery.attach(lifecycle)
    if not lifecycle._registers:
        return

    if _servers.is_called_by("gunicorn"):
        _for_gunicorn.append(lifecycle)
        _attach_to_gunicorn()
    elif name := _servers.server_without_hooks() or _servers.asgi_server_name():
        expect_start(lifecycle, _unsupported(name))
    elif _servers.is_launched_by_threaded_server():
        _wsgi.run_in_threaded_server(lifecycle, is_certain=True)
    elif not (_servers.is_test() or _servers.is_called_by("celery")):
        # The program may go on to call `app.run()` or `waitress.serve()`.
        if {"flask", "waitress"} & sys.modules.keys():
            _wsgi.run_in_threaded_server(lifecycle, is_certain=False)
        # Or it calls `uvicorn.run()`, or this is the thread in which Django imports its views.
        _unstarted.watch(lifecycle, _unsupported("this server"))


def _unsupported(server: str) -> str:
    return (
        f"{server} can't start a folkmoot.sync.Lifecycle; use gunicorn's WSGI workers or waitress-serve, or "
        "folkmoot.Lifecycle in a lifespan under uvicorn (Django has no lifespan, so mount it in Starlette)"
    )


def _attach_to_gunicorn() -> None:
    """Wrap the main loop of this worker. The master of ``--preload`` gets here again in each child."""
    worker = _servers.gunicorn_worker() if _for_gunicorn else None
    if worker is None or _wsgi.runs_in(worker):
        return
    if _servers.is_asgi_worker(worker):
        while _for_gunicorn:
            lifecycle = _for_gunicorn.pop()
            expect_start(lifecycle, _unsupported("an ASGI worker of gunicorn"))
            # With --preload, the work is already declared, and Python ignores what a fork's hook raises.
            if lifecycle._recipes and lifecycle._refusal is not None:
                _refuse_to_run(worker, lifecycle._refusal)
        return
    if worker.booted:
        problem = "it was created after gunicorn's worker had started; import it in wsgi.py, not just views"
        expect_start(_for_gunicorn.pop(), problem)
        return
    if "run" in vars(worker):
        return
    serve: Callable[[], None] = worker.run

    def run() -> None:
        # The hooks of gunicorn.conf.py come first, ours or the application's own.
        if _wsgi.runs_in(worker) or any(lifecycle._is_started for lifecycle in _for_gunicorn):
            return serve()

        # gunicorn gives up after an exception only if the worker has not booted.
        worker.booted = False
        lifecycle = _only_lifecycle()
        lifecycle._claim_start("server")
        try:
            _wsgi.start_in_gunicorn(lifecycle, worker)
            worker.booted = True
            return serve()
        finally:
            lifecycle.close(sys.exc_info()[1])

    worker.run = run


def _refuse_to_run(worker: Any, refusal: BaseException) -> None:
    def run() -> None:
        worker.booted = False
        raise refusal

    worker.run = run


def _only_lifecycle() -> Lifecycle[Any]:
    lifecycle, *others = _for_gunicorn
    if others:
        services = ",".join(one._service for one in _for_gunicorn)
        raise RuntimeError(
            "application has several lifecycles, pass register=False or autostart=False to all but the "
            f"server's services={services}"
        )
    return lifecycle


def _after_fork() -> None:
    worker = _servers.gunicorn_worker() if _for_gunicorn else None
    if worker is not None and not worker.booted:
        _attach_to_gunicorn()


if sys.platform != "win32":
    os.register_at_fork(after_in_child=_after_fork)
