"""Background work of a lifecycle, for threads. ``../_task.py`` has the same names for asyncio."""

from __future__ import annotations

import inspect
import sys
import threading
import time
from collections.abc import Callable, Generator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TypeVar

A = TypeVar("A")

_CURRENT: ContextVar[Task | None] = ContextVar("folkmoot_task", default=None)


class Task:
    """Runs a function, which receives this object, in the background.

    Python cannot interrupt a thread, so the recipes say with ``on_cancel`` how to end their waits.
    """

    def __init__(self, name: str, run: Callable[[Task], None]) -> None:
        self._cancelled = threading.Event()
        self._interrupts: list[Callable[[], None]] = []

        def main() -> None:
            _CURRENT.set(self)
            run(self)

        # As a daemon, work that ignores the stop cannot keep the process alive.
        self._thread = threading.Thread(target=main, name=name, daemon=True)
        self._thread.start()

    @property
    def is_cancelled(self) -> bool:
        """Whether ``cancel`` was called."""
        return self._cancelled.is_set()

    def cancel(self) -> None:
        """Stop the task's recipe."""
        self._cancelled.set()
        for interrupt in self._interrupts.copy():
            interrupt()

    def sleep(self, seconds: float) -> None:
        """Pause the task, unless it is cancelled."""
        self._cancelled.wait(seconds)

    def join(self, timeout: float) -> bool:
        """Return whether the task ends within ``timeout`` seconds."""
        self._thread.join(max(timeout, 0))
        return not self._thread.is_alive()


def current_task() -> Task | None:
    """Return the task of this thread."""
    return _CURRENT.get()


@contextmanager
def on_cancel(callback: Callable[[], object]) -> Generator[None]:
    """Call ``callback`` at least once if the current task is cancelled before the block ends."""
    task = current_task()
    if task is None:
        yield
        return

    # The callback may start a native call, which runs only while something refers to it.
    results: list[object] = []

    def interrupt() -> None:
        results.append(callback())

    task._interrupts.append(interrupt)
    try:
        if task.is_cancelled:
            interrupt()
        yield
    finally:
        task._interrupts.remove(interrupt)


def as_work(work: Callable[[A], object]) -> Callable[[A], object]:
    """Check a leader's or job's function, and prepare it for running in the background."""
    if not callable(work) or inspect.iscoroutinefunction(work):
        raise TypeError("work must be a plain function, use folkmoot.Lifecycle for `async def`")

    def run(held: A) -> object:
        try:
            return work(held)
        except SystemExit as error:
            # It would end only this thread, in silence and for good.
            raise RuntimeError("work has called sys.exit()") from error
        finally:
            # Django closes a thread's connections only after a request. A broken one would fail every run.
            if database := sys.modules.get("django.db"):
                database.connections.close_all()

    return run


def pause(seconds: float) -> None:
    """Let other threads run for a while."""
    time.sleep(seconds)


def load_on_demand(load: Callable[[], object]) -> None:
    """Load the configuration where no server has done so, as in a management command."""
    load()
