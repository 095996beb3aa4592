"""Service registration for ASGI servers, which listen only between lifespan startup and shutdown."""

from __future__ import annotations

import asyncio
import logging
import signal
import threading
from collections.abc import AsyncGenerator, Generator
from contextlib import asynccontextmanager, contextmanager, suppress
from types import FrameType
from typing import TYPE_CHECKING

from ._errors import FolkmootError
from ._types import Health

if TYPE_CHECKING:
    from ._registry import Registration
    from ._scope import Acquire

log = logging.getLogger("folkmoot")

LISTENS_AFTER_MAX = 10.0
"""Seconds to wait for the port to open. The wait is limited because the port may be unreachable from here."""


@asynccontextmanager
async def lifespan(
    registering: Acquire[Registration], host: str | None, port: int, grace: float
) -> AsyncGenerator[Registration, None]:
    """Register an instance as starting, announce it once its port is open, and drain it on SIGTERM."""
    async with registering as registration:
        announcing = asyncio.create_task(_announce(registration, host, port))
        try:
            with _drained_first(registration, grace, announcing):
                yield registration
        finally:
            announcing.cancel()
            with suppress(asyncio.CancelledError):
                await announcing


async def _announce(registration: Registration, host: str | None, port: int) -> None:
    """Report the instance as up once its port accepts connections."""
    loop = asyncio.get_running_loop()
    until = loop.time() + LISTENS_AFTER_MAX
    # The server may listen on a single address, and its public address may not be reachable from here.
    hosts = ["127.0.0.1", "::1"] if host is None else [host, "127.0.0.1", "::1"]
    while loop.time() < until:
        for address in hosts:
            try:
                _, writer = await asyncio.wait_for(asyncio.open_connection(address, port), 1)
            except (OSError, asyncio.TimeoutError):
                continue
            writer.close()
            registration.set_health(Health.UP)
            return
        await asyncio.sleep(0.02)
    log.warning("port does not accept connections, announcing the instance anyway port=%d", port)
    registration.set_health(Health.UP)


@contextmanager
def _drained_first(
    registration: Registration, grace: float, announcing: asyncio.Task[None]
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
        announcing.cancel()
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
