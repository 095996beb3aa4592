"""Service registration for ASGI servers, which listen only between lifespan startup and shutdown."""

from __future__ import annotations

import asyncio
import logging
import signal
import threading
from collections.abc import AsyncGenerator, Generator
from contextlib import asynccontextmanager, contextmanager
from types import FrameType
from typing import TYPE_CHECKING

from ._errors import FolkmootError
from ._serving import Announcer

if TYPE_CHECKING:
    from ._registry import Registration
    from ._scope import Acquire

log = logging.getLogger("folkmoot")


@asynccontextmanager
async def lifespan(
    registering: Acquire[Registration], announcer: Announcer, grace: float
) -> AsyncGenerator[Registration, None]:
    """Register an instance as starting, announce it once it serves, and drain it on SIGTERM."""
    async with registering as registration:
        announcer.start(registration.set_health)
        try:
            with _drained_first(registration, grace, announcer):
                yield registration
        finally:
            announcer.cancel()


@contextmanager
def _drained_first(
    registration: Registration, grace: float, announcer: Announcer
) -> Generator[None, None, None]:
    """Delay SIGTERM until the instance is drained."""
    if threading.current_thread() is not threading.main_thread():
        # Only the main thread can handle signals. A server in another thread is stopped in another way.
        yield
        return
    loop = asyncio.get_running_loop()
    draining: asyncio.Task[None] | None = None

    def hand_over() -> None:
        """Forward the signal to the server's handler."""
        if signal.getsignal(signal.SIGTERM) is hold_back:
            signal.signal(signal.SIGTERM, before)
            signal.raise_signal(signal.SIGTERM)

    async def drain() -> None:
        announcer.cancel()
        try:
            await registration.drain(grace)
        except FolkmootError as problem:
            log.warning("instance could not be drained before the server stops: %s", problem)
        hand_over()

    def begin() -> None:
        nonlocal draining
        if draining is None:
            draining = asyncio.create_task(drain())
        else:
            # A second signal ends the wait.
            hand_over()

    def hold_back(_number: int, _frame: FrameType | None) -> None:
        loop.call_soon_threadsafe(begin)

    # `signal.signal` returns None if the old handler was not installed from Python. Such a handler cannot be
    # restored, so fall back to the default.
    before = signal.signal(signal.SIGTERM, hold_back) or signal.SIG_DFL
    try:
        yield
    finally:
        if signal.getsignal(signal.SIGTERM) is hold_back:
            signal.signal(signal.SIGTERM, before)
        if draining is not None:
            draining.cancel()
