"""Background work of a lifecycle, for asyncio. ``sync/_task.py`` has the same names for threads."""

from __future__ import annotations

import asyncio
import inspect
import sys
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, TypeVar

from ._errors import Closed
from ._scope import cancellations

A = TypeVar("A")


class Task:
    """Runs a function, which receives this object, in the background."""

    def __init__(self, name: str, run: Callable[[Task], Coroutine[Any, Any, None]]) -> None:
        self.is_cancelled = False
        self._task = asyncio.create_task(run(self), name=name)

    def cancel(self) -> None:
        """Stop the task's recipe. Only the first call counts: a second one would end a tick's grace."""
        if not self.is_cancelled:
            self.is_cancelled = True
            self._task.cancel()

    async def sleep(self, seconds: float) -> None:
        """Pause the task, unless it is cancelled."""
        if not self.is_cancelled:
            await asyncio.sleep(seconds)

    async def join(self, timeout: float) -> bool:
        """Return whether the task ends within ``timeout`` seconds."""
        await asyncio.wait([self._task], timeout=timeout)
        return self._task.done()


def as_work(work: Callable[[A], Awaitable[object]]) -> Callable[[A], Awaitable[object]]:
    """Check a leader's or job's function, and prepare it for running in the background."""
    if not inspect.iscoroutinefunction(work):
        raise TypeError("work must be declared with `async def`, or it would block the server's event loop")

    async def run(held: A) -> object:
        cancels = cancellations()
        try:
            return await work(held)
        except asyncio.CancelledError as error:
            # Older versions cannot tell who was cancelled.
            if sys.version_info < (3, 11) or cancellations() > cancels:
                raise
            # Passing this on would end the task for good, although nobody has stopped it.
            raise RuntimeError("work has awaited a cancelled task") from error

    return run


async def pause(seconds: float) -> None:
    """Let other tasks run for a while."""
    await asyncio.sleep(seconds)


def load_on_demand(load: Callable[[], object]) -> None:
    """Fail, because a property cannot wait in an event loop."""
    del load
    raise Closed("configuration is not loaded, pass lifecycle.lifespan to the app or await lifecycle.load()")
