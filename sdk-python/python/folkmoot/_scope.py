"""Held resources for asyncio. ``sync/_scope.py`` has the same names for threads."""

from __future__ import annotations

import asyncio
import logging
import sys
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine, Generator
from contextlib import contextmanager, suppress
from types import TracebackType
from typing import Any, Generic, NoReturn, TypeVar, Union

from . import _native as native
from ._call import Call, run, same, settle
from ._errors import CallCancelled, FolkmootError, SessionLost
from ._held import Fenced, SessionBase, caller_id, failure, with_stack
from ._txn import Txn

log = logging.getLogger("folkmoot")

A = TypeVar("A")
T = TypeVar("T")
H = TypeVar("H", bound="Held")
E = TypeVar("E", bound="Exclusive")
S = TypeVar("S", bound="SessionScope")

MaybeAwaitable = Union[T, Awaitable[T]]
"""The result of a callback, which may be a coroutine function."""


def current_caller() -> int:
    """Return the id of this task."""
    return caller_id(asyncio.current_task())


def callback_loop() -> asyncio.AbstractEventLoop | None:
    """Return the event loop in which asynchronous callbacks run."""
    return asyncio.get_running_loop()


async def blocking(work: Callable[[], T]) -> T:
    """Run a function that may block."""
    return await asyncio.to_thread(work)


async def perform(work: Callable[[A], Awaitable[T]], argument: A) -> T:
    """Run the caller's work to its end."""
    return await work(argument)


class Held(ABC):
    """Base class of objects that are released at the end of ``async with``."""

    @abstractmethod
    async def _leave(self) -> None:
        """Release the object."""

    async def __aenter__(self: H) -> H:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            await self._leave()
        except FolkmootError as problem:
            if error is None:
                raise
            # Only log this, so that it does not mask the exception raised by the block.
            # The native part has logged the loss of a session.
            if not isinstance(problem, SessionLost):
                log.warning("release failed: %s", problem)


class Acquire(Generic[H], Coroutine[Any, Any, H]):
    """A pending acquisition. Await it, pass it to a task, or enter it with ``async with``."""

    __slots__ = ("_acquire", "_begun", "_held")

    def __init__(self, acquire: Callable[[], Coroutine[Any, Any, H]]) -> None:
        self._acquire = acquire
        self._held: H | None = None
        self._begun: Coroutine[Any, Any, H] | None = None

    def __await__(self) -> Generator[Any, Any, H]:
        return self._acquire().__await__()

    def _coroutine(self) -> Coroutine[Any, Any, H]:
        if self._begun is None:
            self._begun = self._acquire()
        return self._begun

    # The interface of a coroutine, as used by tasks.

    def send(self, value: Any) -> Any:
        """Resume the coroutine."""
        return self._coroutine().send(value)

    def throw(self, typ: Any, val: Any = None, tb: TracebackType | None = None) -> Any:
        """Resume the coroutine with an exception."""
        if val is None and tb is None:
            return self._coroutine().throw(typ)
        return self._coroutine().throw(typ, val, tb)

    def close(self) -> None:
        """Cancel the acquisition."""
        if self._begun is not None:
            self._begun.close()

    async def __aenter__(self) -> H:
        self._held = await self._acquire()
        return await self._held.__aenter__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        held, self._held = self._held, None
        if held is not None:
            await held.__aexit__(kind, error, trace)


class CancelOnLost:
    """Context manager that cancels its block if the lock or leadership is lost, and raises the reason."""

    def __init__(self, lost: Callable[[], Coroutine[Any, Any, FolkmootError | None]]) -> None:
        self._lost = lost
        self._task: asyncio.Task[Any] | None = None
        self._watch: asyncio.Task[None] | None = None
        self._why: FolkmootError | None = None
        self._cancels = 0

    async def __aenter__(self) -> CancelOnLost:
        task = asyncio.current_task()
        if task is None:
            raise RuntimeError("cancel_on_lost() must be used in a task")
        self._task = task
        cancelling = getattr(task, "cancelling", None)
        self._cancels = 0 if cancelling is None else cancelling()

        async def watch() -> None:
            self._why = await self._lost()
            if self._why is not None:
                task.cancel()

        self._watch = asyncio.ensure_future(watch())
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        task, watch, self._watch = self._task, self._watch, None
        if task is None or watch is None:
            return
        watch.cancel()
        why = self._why
        if why is None:
            return
        uncancel = getattr(task, "uncancel", None)
        if uncancel is not None and uncancel() > self._cancels and isinstance(error, asyncio.CancelledError):
            # The task was also cancelled by other code, so let that cancellation propagate.
            return
        if error is None or isinstance(error, asyncio.CancelledError):
            raise why from error


class Exclusive(Fenced, Held):
    """A held resource. A loss cancels its ``async with`` block, which then raises the reason."""

    _scope: CancelOnLost | None = None

    def txn(self) -> Txn:
        """Create a transaction whose commit raises ``NotHeld`` or ``NotLeader`` after a loss."""
        return Txn(self._native.commit)

    async def lost(self) -> FolkmootError | None:
        """Wait for the loss, and return the reason; ``None`` after a release by the holder."""
        return await run(Call(self._native.lost(), same))

    def cancel_on_lost(self) -> CancelOnLost:
        """Return an async context manager that cancels its block on a loss, for work in another task.

        Leaving the block then raises the reason, for example ``SessionLost``.
        """
        return CancelOnLost(self.lost)

    async def __aenter__(self: E) -> E:
        self._scope = await self.cancel_on_lost().__aenter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        scope, self._scope = self._scope, None
        try:
            if scope is not None:
                await scope.__aexit__(kind, error, trace)
        except FolkmootError as lost:
            error = lost
            raise
        finally:
            await super().__aexit__(kind, error, trace)

    async def _leave(self) -> None:
        await run(Call(self._native.leave(), same))


# Work that awaits a cancelled task has failed. Before Python 3.11, that looks like a stop by the caller.
WORK_FAILURES = (Exception, asyncio.CancelledError) if sys.version_info >= (3, 11) else (Exception,)


def cancellations() -> int:
    """Return the number of requests to cancel this task; always 0 before Python 3.11."""
    count: Callable[[], int] = getattr(asyncio.current_task(), "cancelling", lambda: 0)
    return count()


async def until_done(claims: native.Claims, kind: type[E], work: Callable[[E], Awaitable[T]]) -> T:
    """Run ``work`` under a leadership, and again for as long as the native part decides so."""
    cancels = cancellations()
    while True:
        held = kind(await settle(claims.claim()))
        try:
            async with held:
                # The leadership may have been won and given up while the event loop was blocked.
                held.check()
                try:
                    return await work(held)
                except Exception:
                    # Records the failure, so that the resignation does not look like an orderly end.
                    await settle(held._native.finish("failed"))
                    raise
        except WORK_FAILURES as error:
            # An error in the cleanup of the work can hide a cancellation.
            if cancellations() > cancels or not held._native.should_retry(with_stack(error)):
                raise


@contextmanager
def listed_in(stops: set[asyncio.Future[None]]) -> Generator[None]:
    """Let :func:`wait_for_stops` wait for the end of the block."""
    ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    stops.add(ended)
    try:
        yield
    finally:
        stops.discard(ended)
        ended.set_result(None)


async def wait_for_stops(stops: set[asyncio.Future[None]]) -> None:
    """Wait for the recipes that are stopping in this event loop."""
    # A task that has just been cancelled needs one turn to begin its stop.
    await asyncio.sleep(0)
    loop = asyncio.get_running_loop()
    if own := [stop for stop in stops.copy() if stop.get_loop() is loop]:
        await asyncio.wait(own)


class ShutdownDetector:
    """Detects that all tasks of the event loop were cancelled, by a task that no other code refers to.

    ``Task.cancelling`` cannot show that: the work may reset it, and a ``TaskGroup`` may leave it raised.
    """

    def __init__(self) -> None:
        self._closed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._task = asyncio.create_task(self._wait())

    async def _wait(self) -> None:
        await self._closed

    def has_cancelled_all(self) -> bool:
        """Return whether that has happened. Cancelling a task cancels the future that it awaits at once."""
        return self._closed.cancelled()

    def close(self) -> None:
        """End the task."""
        if not self._closed.done():
            self._closed.set_result(None)


async def for_each_claim(
    claims: native.Claims,
    kind: type[E],
    work: Callable[[E], Awaitable[object]],
    stops: set[asyncio.Future[None]],
    *,
    needs_threads: bool,
) -> NoReturn:
    """Run ``work`` for each claim, in a task. A claim is released only after its work has ended.

    While this call stops, ``stops`` contains a future for its end.
    """
    del needs_threads
    stopping: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    tasks: set[asyncio.Task[None]] = set()
    shutdown = ShutdownDetector()

    async def lost_or_stopped(held: E) -> FolkmootError | None:
        # Both cancel the work through one scope, because a second cancellation would interrupt its cleanup.
        lost = asyncio.create_task(held.lost())
        try:
            await asyncio.wait((lost, stopping), return_when=asyncio.FIRST_COMPLETED)
            return lost.result() if lost.done() else CallCancelled("work was stopped by its caller")
        finally:
            lost.cancel()

    async def serve(claim: native.Held) -> None:
        held = kind(claim)
        error = None
        try:
            try:
                async with CancelOnLost(lambda: lost_or_stopped(held)):
                    await work(held)
                # Work that has swallowed the cancellation of a shutdown has not succeeded.
                if shutdown.has_cancelled_all():
                    raise asyncio.CancelledError
            except Exception as raised:  # noqa: BLE001
                error = failure(raised)
            except asyncio.CancelledError:
                if stopping.done():
                    raise
                if shutdown.has_cancelled_all():
                    log.warning("%r was cancelled without a grace, cancel only its recipe", held)
                    raise
                # The work has cancelled itself, or has awaited a cancelled task.
                error = "CancelledError"
            if not stopping.done():
                # The claim ends with its session at the latest.
                with suppress(FolkmootError):
                    await settle(claim.finish(error))
        finally:
            claim.work_ended()
            with suppress(FolkmootError):
                await settle(claim.release())

    async def claim_all() -> NoReturn:
        while True:
            # In a task of its own, the work cannot swallow the cancellation of this loop.
            task = asyncio.create_task(serve(await settle(claims.claim())))
            tasks.add(task)
            task.add_done_callback(tasks.discard)

    async def stop() -> None:
        stopping.set_result(None)
        shutdown.close()
        claiming.cancel()
        try:
            # This passes a further cancellation on to the tasks, and still waits for them.
            await asyncio.gather(claiming, *tasks, return_exceptions=True)
        finally:
            # After an error, the keys expire with their lease.
            with suppress(FolkmootError):
                await settle(claims.leave())

    # The drain ends this task. Cancelling it earlier would lose a tick whose claim is in flight (J-11).
    claiming = asyncio.create_task(claim_all())
    try:
        await asyncio.wait([claiming])
        claiming.result()
    finally:
        with listed_in(stops):
            try:
                await settle(claims.drain())
            finally:
                await stop()


class SessionScope(SessionBase):
    """A session that opens with ``async with``, or with ``await session.open()``."""

    def __init__(self, client: native.Client, ttl: float | None, allow_short_ttl: bool) -> None:
        self._client = client
        self._ttl = ttl
        self._short = allow_short_ttl

    async def open(self: S) -> S:
        """Open the session, if it is not open. A session that has ended cannot be opened again."""
        if self._session is None:
            self._session = await run(Call(self._client.session(self._ttl, self._short), same))
        else:
            self._session.check()
        return self

    async def __aenter__(self: S) -> S:
        return await self.open()

    async def lost(self) -> FolkmootError:
        """Wait until the session ends, and return the reason."""
        return await run(Call(self._native.lost(), same))
