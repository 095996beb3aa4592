"""Runs a lifecycle in the lifespan of an ASGI application.

A server opens its port after the lifespan's startup, and closes it before the lifespan's shutdown. So the
start has to wait in the background, and the drain has to come before the server sees SIGTERM.
"""

from __future__ import annotations

import asyncio
import logging
import math
import sys
import time
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any

from . import _os
from ._errors import FolkmootError
from ._servers import Server, find_asgi_server, is_test
from ._sigterm import DelayedSigterm, can_handle_signals
from ._unstarted import note_start

if TYPE_CHECKING:
    from ._lifecycle import Lifecycle

log = logging.getLogger("folkmoot")

POLL_INTERVAL = 0.02
RETRY_DELAY = 1.0
MAPPED_PORT_WAIT = 2.0
"""Seconds after which an unknown server that listens on another port is taken to be behind a port mapping."""
LISTEN_WAIT = 30.0
"""Seconds in which an unknown server must listen."""
STARTUP_FAILURE = 3
"""The exit status of a failed start in uvicorn and gunicorn, which do not replace such a worker."""


class _OtherServer(Server):
    """An unknown server, which is found by its port among the sockets of this process."""

    def __init__(self, port: int) -> None:
        self._port = port
        # Under a test client, nothing ever listens.
        self._began = math.inf if is_test() else time.monotonic()

    def addresses(self) -> list[Any] | None:
        listeners = _os.own_listeners()
        waited = time.monotonic() - self._began
        if own := [address for address in listeners if address[1] == self._port]:
            return own
        # Windows doesn't list the sockets of a process.
        if waited > MAPPED_PORT_WAIT and (listeners or sys.platform == "win32"):
            return listeners
        if waited > LISTEN_WAIT:
            raise RuntimeError(f"no server listens in this process, pass register=False port={self._port}")
        return None


@asynccontextmanager
async def serve(lifecycle: Lifecycle[Any]) -> AsyncGenerator[None]:
    """Load the configuration, run the service during the block, and close it."""
    if lifecycle._override is not None:
        yield
        return

    note_start(lifecycle._service)
    server = _find_server(lifecycle)
    try:
        await _retry_during_outage(lifecycle.load, server or Server())
        if server is None:
            yield
        else:
            async with _running(lifecycle, server):
                yield
    except BaseException as error:
        await lifecycle.close(error)
        raise
    await lifecycle.close()


def _find_server(lifecycle: Lifecycle[Any]) -> Server | None:
    """Return the server, or ``None`` under a test client."""
    if (server := find_asgi_server()) is not None:
        return server
    if lifecycle._registers and lifecycle._port is not None:
        return _OtherServer(lifecycle._port)
    if is_test():
        return None
    if lifecycle._registers:
        raise RuntimeError("server is not one that tells its port, pass port or set FOLKMOOT_ADVERTISE_PORT")
    return Server()


async def _retry_during_outage(step: Callable[[], Awaitable[None]], server: Server) -> None:
    """Wait through an outage, because supervisors stop all of their workers if one of them fails to start."""
    while True:
        try:
            return await step()
        except FolkmootError as error:
            if not error.retryable or not server.can_wait():
                raise
            log.warning("service could not start, trying again: %s", error)
        await asyncio.sleep(RETRY_DELAY)


@asynccontextmanager
async def _running(lifecycle: Lifecycle[Any], server: Server) -> AsyncGenerator[None]:
    """Start once the server listens, and drain when it is told to stop. A failed start stops the server."""
    loop = asyncio.get_running_loop()
    stopping = asyncio.Event()

    def on_sigterm() -> None:
        server.has_sigterm = True
        loop.call_soon_threadsafe(stopping.set)

    async def start() -> None:
        try:
            addresses: list[Any] | None = []
            while lifecycle._registers and (addresses := server.addresses()) is None:  # noqa: ASYNC110
                await asyncio.sleep(POLL_INTERVAL)
            # A loop may install its own socket again between the lifespan's startup and the first request.
            if sigterm is not None:
                sigterm.hide_from_loop()
            await _retry_during_outage(lambda: lifecycle._start_in(server, addresses or []), server)
        except Exception:
            log.exception("service could not start")
            # SIGTERM would look like an orderly stop. asyncio cancels the lifespan, so its cleanup runs.
            loop.call_soon(sys.exit, STARTUP_FAILURE)
            raise

    async def stop() -> None:
        await stopping.wait()
        starting.cancel()
        try:
            await lifecycle._prepare_stop()
        except Exception:
            log.exception("service could not be drained, stopping the server")
        if not server.stop() and sigterm is not None:
            loop.call_soon(sigterm.forward)

    sigterm = DelayedSigterm(on_sigterm) if can_handle_signals() else None
    server.intercept_stop(stopping.set)
    starting = asyncio.create_task(start())
    tasks = [starting, asyncio.create_task(stop())]
    try:
        yield
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
        if sigterm is not None:
            sigterm.restore()

    if not starting.cancelled():
        starting.result()
