"""Runs a lifecycle in the lifespan of an ASGI application.

A server opens its port after the lifespan's startup, and closes it before the lifespan's shutdown. So the
start has to wait in the background, and the drain has to come before the server sees SIGTERM.
"""

from __future__ import annotations

import asyncio
import logging
import signal
import socket
import sys
import threading
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator
from contextlib import asynccontextmanager, contextmanager
from typing import TYPE_CHECKING, Any

from ._errors import FolkmootError

if TYPE_CHECKING:
    from ._lifecycle import Lifecycle

log = logging.getLogger("folkmoot")

POLL_INTERVAL = 0.02
PROBE_TIMEOUT = 1.0
"""Seconds for which one probe waits for the server."""
RETRY_DELAY = 1.0
WARN_INTERVAL = 30.0
STARTUP_FAILURE = 3
"""The exit status of a failed start in uvicorn, whose supervisor does not replace such a worker."""


@asynccontextmanager
async def serve(lifecycle: Lifecycle[Any]) -> AsyncGenerator[None]:
    """Load the configuration, run the service during the block, and close it."""
    uvicorn = _find_uvicorn()
    try:
        await _retry_during_outage(lifecycle.load, uvicorn)
        async with _running(lifecycle, uvicorn):
            yield
    except BaseException as error:
        await lifecycle.close(error)
        raise
    await lifecycle.close()


async def _retry_during_outage(step: Callable[[], Awaitable[None]], uvicorn: Any) -> None:
    """Wait through an outage, because uvicorn stops all of its workers if one of them fails to start."""
    while True:
        try:
            return await step()
        except FolkmootError as error:
            if not error.retryable or uvicorn is None or uvicorn.should_exit:
                raise
            log.warning("service could not start, trying again: %s", error)
        await asyncio.sleep(RETRY_DELAY)


@asynccontextmanager
async def _running(lifecycle: Lifecycle[Any], uvicorn: Any) -> AsyncGenerator[None]:
    """Start once the server listens, and drain at SIGTERM. A failed start stops the server."""
    loop = asyncio.get_running_loop()
    stopping = asyncio.Event()

    async def start() -> None:
        try:
            await _retry_during_outage(lambda: _start_when_listening(lifecycle, uvicorn), uvicorn)
        except Exception:
            log.exception("service could not start")
            if uvicorn is None:
                stopping.set()
            elif not uvicorn.should_exit:
                # SIGTERM would look like an orderly stop. asyncio cancels the lifespan, so its cleanup runs.
                loop.call_soon(sys.exit, STARTUP_FAILURE)
            raise

    async def stop() -> None:
        await stopping.wait()
        starting.cancel()
        try:
            await lifecycle.drain()
        except Exception:
            log.exception("service could not be drained, stopping the server")
        stop_server()

    with _intercept_sigterm(lambda: loop.call_soon_threadsafe(stopping.set)) as stop_server:
        starting = asyncio.create_task(start())
        tasks = [starting, asyncio.create_task(stop())]
        try:
            yield
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)

    if not starting.cancelled():
        starting.result()


@contextmanager
def _intercept_sigterm(callback: Callable[[], object]) -> Generator[Callable[[], None]]:
    """Call ``callback`` at SIGTERM, and yield a function that passes the signal on to the server."""
    if threading.current_thread() is not threading.main_thread():
        # Only the main thread can handle signals. A server in another thread is stopped in another way.
        yield lambda: None
        return

    def forward() -> None:
        signal.signal(signal.SIGTERM, previous)
        signal.raise_signal(signal.SIGTERM)

    # A handler that was not installed from Python is returned as None, and cannot be restored.
    previous = signal.signal(signal.SIGTERM, lambda _number, _frame: callback()) or signal.SIG_DFL
    try:
        yield forward
    finally:
        signal.signal(signal.SIGTERM, previous)


def _find_uvicorn() -> Any:
    """Return uvicorn's server, or ``None``. ASGI does not expose it, but it handles the signals."""
    for number in signal.SIGTERM, signal.SIGINT:
        owner = getattr(signal.getsignal(number), "__self__", None)
        if hasattr(owner, "started") and hasattr(owner, "server_state"):
            return owner
    return None


async def _start_when_listening(lifecycle: Lifecycle[Any], uvicorn: Any) -> None:
    if uvicorn is not None:
        while not uvicorn.started:  # noqa: ASYNC110
            await asyncio.sleep(POLL_INTERVAL)
        listeners = [listener for server in uvicorn.servers for listener in server.sockets]
        await lifecycle.start(*(listener.getsockname() for listener in listeners))
    elif lifecycle._port is not None:
        await _wait_for_port(lifecycle._host, lifecycle._port)
        await lifecycle.start()
    else:
        log.warning("no server found, so nothing is registered and no leaders or jobs run; pass port")


async def _wait_for_port(host: str | None, port: int) -> None:
    # The server may listen on a single address, and its public address may not be reachable from here.
    addresses = [(one, port) for one in ("127.0.0.1", "::1", host) if one]
    warn_at = time.monotonic() + WARN_INTERVAL
    while not await asyncio.to_thread(any, map(_accepts_connections, addresses)):
        if time.monotonic() > warn_at:
            log.warning("server accepts no connections, so it is not registered yet at=%s", addresses)
            warn_at += WARN_INTERVAL
        await asyncio.sleep(POLL_INTERVAL)


def _accepts_connections(address: tuple[str, int]) -> bool:
    """Send an empty connection. The kernel queues it for any open port, but only a server closes it."""
    try:
        with socket.create_connection(address, PROBE_TIMEOUT) as connection:
            connection.shutdown(socket.SHUT_WR)
            connection.recv(1)
    except OSError:
        return False
    return True
