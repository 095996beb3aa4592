"""Runs a lifecycle in the main process of a Celery worker, which has no port and registers nothing.

The processes of the pool come and go, and are killed at a time limit. They only follow the configuration.
"""

from __future__ import annotations

import importlib
import logging
import sys
import threading
import time
from typing import TYPE_CHECKING, Any

from .._errors import FolkmootError
from ._wsgi import close_at_exit

if TYPE_CHECKING:
    from ._lifecycle import Lifecycle

log = logging.getLogger("folkmoot")

RETRY_DELAY = 1.0


def attach(lifecycle: Lifecycle[Any]) -> None:
    """Connect to the signals of a worker. Other processes, such as the senders of tasks, never get them."""
    signals: Any = importlib.import_module("celery.signals")

    def load(**_: object) -> None:
        if lifecycle._override is not None or "celery.contrib.testing.worker" in sys.modules:
            return
        # The pool is forked afterwards, so its processes have the configuration from the start.
        _load_or_exit(lifecycle)
        signals.worker_ready.connect(start, weak=False)
        signals.worker_shutting_down.connect(resign, weak=False)
        signals.worker_shutdown.connect(close, weak=False)
        # A cold shutdown doesn't send that signal.
        close_at_exit(lifecycle)

    def start(**_: object) -> None:
        if not lifecycle._is_started:
            lifecycle._start_work()

    def resign(**_: object) -> None:
        # This is a signal handler, and the worker goes on to wait for its tasks.
        threading.Thread(target=lifecycle._resign, name="folkmoot-stop", daemon=True).start()

    def close(**_: object) -> None:
        lifecycle.close()

    def explain(**_: object) -> None:
        if lifecycle._recipes and not lifecycle._is_started:
            log.info(
                "jobs and leaders run in the web server, pass register=False to run them here service=%s",
                lifecycle._service,
            )

    # A worker also imports the lifecycle of its web application, often just for the configuration.
    if lifecycle._has_callers:
        signals.worker_ready.connect(explain, weak=False)
    else:
        signals.worker_init.connect(load, weak=False)


def _load_or_exit(lifecycle: Lifecycle[Any]) -> None:
    while True:
        try:
            return lifecycle.load()
        except Exception as error:
            if not (isinstance(error, FolkmootError) and error.retryable):
                # Celery logs any other exception of a signal's receiver, and carries on.
                raise SystemExit(f"service could not start: {error!r}") from error
            log.warning("service could not start, trying again: %s", error)
        time.sleep(RETRY_DELAY)
