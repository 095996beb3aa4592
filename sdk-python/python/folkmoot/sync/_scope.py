"""Held resources for threads. ``../_scope.py`` has the same names for asyncio."""

from __future__ import annotations

import asyncio
import inspect
import logging
import queue
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import suppress
from types import TracebackType
from typing import NamedTuple, NoReturn, TypeVar

from .. import _encode as enc
from .. import _native as native
from .._errors import CallCancelled, FolkmootError, SessionLost
from .._held import Fenced, SessionBase, caller_id, failure, with_stack
from ._call import Call, run, same, settle, wait_for
from ._task import current_task, on_cancel
from ._txn import Txn

STOP_WAIT = 2.0
"""Seconds after its grace in which the work of another thread must end and release its claim."""


class _Loop(NamedTuple):
    """A running recipe."""

    stops: object
    """Identifies its client."""
    claims: native.Claims
    interrupt: Callable[[], None]


_loops: dict[threading.Event, _Loop] = {}
"""Each event is set when its recipe ends."""

log = logging.getLogger("folkmoot")

SIGNAL_INTERVAL = 0.05
"""Seconds between checks for signals. A signal that arrives in another thread doesn't end a wait."""

A = TypeVar("A")
T = TypeVar("T")
H = TypeVar("H", bound="Held")
E = TypeVar("E", bound="Exclusive")
S = TypeVar("S", bound="SessionScope")


def current_caller() -> int:
    """Return the id of this thread."""
    return caller_id(threading.current_thread())


def callback_loop() -> asyncio.AbstractEventLoop | None:
    """Return no event loop, so that asynchronous callbacks are rejected."""
    return None


def blocking(work: Callable[[], T]) -> T:
    """Run a function that may block."""
    return work()


def perform(work: Callable[[A], T], argument: A) -> T:
    """Run the caller's work to its end."""
    result = work(argument)
    if inspect.isawaitable(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise TypeError("work must be no coroutine or generator, which would run after the release")
    return result


class Held(ABC):
    """Base class of objects that are released at the end of ``with``."""

    @abstractmethod
    def _leave(self) -> None:
        """Release the object."""

    def __enter__(self: H) -> H:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            self._leave()
        except FolkmootError as problem:
            if error is None:
                raise
            # Only log this, so that it does not mask the exception raised by the block.
            # The native part has logged the loss of a session.
            if not isinstance(problem, SessionLost):
                log.warning("release failed: %s", problem)


def wait_lost(pending: native.Pending[FolkmootError | None], timeout: object) -> FolkmootError | None:
    """Wait for a lock or leadership to be lost, for at most ``timeout`` seconds."""
    seconds = enc.optional_seconds(timeout, "timeout")
    return pending.fetch() if wait_for(pending, seconds) else None


class Exclusive(Fenced, Held):
    """A held resource. Python cannot stop a thread, so call ``check()`` during the work."""

    def __init__(self, held: native.Held) -> None:
        super().__init__(held)
        self._stopped: FolkmootError | None = None
        self._waits: set[native.Pending[FolkmootError | None]] = set()

    def _stop(self) -> None:
        """Report a loss to the work, but keep the resource."""
        self._stopped = CallCancelled("work was stopped by its caller")
        for pending in self._waits.copy():
            pending.cancel()

    def check(self) -> None:
        """Raise an error if the resource was released or is known to be lost. Sends no request."""
        super().check()
        if self._stopped is not None:
            raise self._stopped

    def txn(self) -> Txn:
        """Create a transaction whose commit raises ``NotHeld`` or ``NotLeader`` after a loss."""
        return Txn(self._native.commit)

    def lost(self, timeout: float | None = None) -> FolkmootError | None:
        """Wait for the loss, and return the reason; ``None`` after ``timeout`` seconds or a release."""
        pending = self._native.lost()
        self._waits.add(pending)
        try:
            return self._stopped or wait_lost(pending, timeout)
        except RuntimeError:
            # A call that `_stop` has cancelled has no result.
            if self._stopped is None:
                raise
            return self._stopped
        finally:
            self._waits.discard(pending)

    def __enter__(self: E) -> E:
        # While this call runs, `check` also detects that another client has deleted the key.
        self._loss = self._native.lost()
        return self

    def _leave(self) -> None:
        run(Call(self._native.leave(), same))


def hides_exit(error: Exception) -> bool:
    """Return whether the cleanup after Ctrl-C or ``sys.exit`` has raised this error."""
    return isinstance(error.__context__, (KeyboardInterrupt, SystemExit))


def until_done(claims: native.Claims, kind: type[E], work: Callable[[E], T]) -> T:
    """Run ``work`` under a leadership, and again for as long as the native part decides so."""
    while True:
        with on_cancel(claims.drain):
            held = kind(settle(claims.claim()))
        try:
            with held, on_cancel(held._stop):
                try:
                    return perform(work, held)
                except Exception as error:
                    # Records the failure, so that the resignation does not look like an orderly end.
                    if not hides_exit(error) and not held._stopped:
                        settle(held._native.finish("failed"))
                    raise
        except Exception as error:
            if hides_exit(error) or held._stopped or not held._native.should_retry(with_stack(error)):
                raise


def wait_for_stops(stops: object) -> None:
    """Stop the recipes that other threads run, and wait for them. Python interrupts only the main thread."""
    loops = {ended: loop for ended, loop in _loops.copy().items() if loop.stops is stops}
    drains: list[tuple[native.Pending[None], _Loop]] = []
    for loop in loops.values():
        with suppress(FolkmootError):
            drains.append((loop.claims.drain(), loop))
    for drain, loop in drains:
        with suppress(FolkmootError):
            settle(drain)
        loop.interrupt()

    deadline = time.monotonic() + STOP_WAIT
    for ended in loops:
        ended.wait(max(0.0, deadline - time.monotonic()))


def shield(loop: Callable[[], NoReturn]) -> NoReturn:
    """Run ``loop`` in another thread, and raise its error. Ctrl-C ends only the wait."""
    errors: queue.Queue[BaseException] = queue.Queue()

    def main() -> None:
        try:
            loop()
        except BaseException as error:  # noqa: BLE001
            errors.put(error)

    threading.Thread(target=main, name="folkmoot-claims", daemon=True).start()
    while True:
        with suppress(queue.Empty):
            raise errors.get(timeout=SIGNAL_INTERVAL)


def for_each_claim(
    claims: native.Claims, kind: type[E], work: Callable[[E], object], stops: object, *, needs_threads: bool
) -> NoReturn:
    """Run ``work`` for each claim. A claim is released only after its work has ended.

    The work runs in the caller's thread if possible, because only there can Ctrl-C interrupt it.
    """
    needs_threads = needs_threads or current_task() is not None
    threads: dict[threading.Thread, E] = {}
    is_stopped = False
    lock = threading.Lock()

    def serve(held: E) -> None:
        error = None
        try:
            try:
                perform(work, held.__enter__())
            except Exception as raised:
                if hides_exit(raised) and not needs_threads:
                    raise
                error = failure(raised)
            except BaseException as raised:
                # In a thread of its own, an exit would only start the work again, silently and at once.
                if not needs_threads:
                    raise
                error = repr(raised)
            if held._stopped is None:
                # The claim ends with its session at the latest.
                with suppress(FolkmootError):
                    settle(held._native.finish(error))
        finally:
            held._native.work_ended()
            with suppress(FolkmootError):
                settle(held._native.release())

    def claim_all() -> NoReturn:
        nonlocal threads
        while True:
            held = kind(settle(claims.claim()))
            # As a daemon, it lets a second Ctrl-C end a process whose work ignores the stop.
            thread = threading.Thread(target=serve, args=(held,), name=repr(held), daemon=True)
            with lock:
                if is_stopped:
                    held._native.work_ended()
                    settle(held._native.release())
                    raise CallCancelled("work was stopped by its caller")
                threads = {other: its for other, its in threads.items() if other.is_alive()}
                threads[thread] = held
                thread.start()

    def stop_all() -> None:
        nonlocal is_stopped
        try:
            settle(claims.drain())
        finally:
            with lock:
                is_stopped = True
            for held in threads.values():
                held._stop()
        for thread in threads:
            if thread.is_alive():
                thread.join()
        # After an error, the keys expire with their lease.
        with suppress(FolkmootError):
            settle(claims.leave())

    def interrupt() -> None:
        if in_this_thread is not None:
            in_this_thread._stop()

    in_this_thread: E | None = None
    ended = threading.Event()
    try:
        _loops[ended] = _Loop(stops, claims, interrupt)
        if needs_threads:
            # The drain ends the loop. Interrupting it would lose a tick whose claim is in flight (J-11).
            with on_cancel(claims.drain):
                shield(claim_all)
        while True:
            in_this_thread = kind(settle(claims.claim()))
            serve(in_this_thread)
            in_this_thread = None
    finally:
        try:
            stop_all()
        finally:
            _loops.pop(ended, None)
            ended.set()


class SessionScope(SessionBase):
    """A session that opens when it is created."""

    def __init__(self, client: native.Client, ttl: float | None, allow_short_ttl: bool) -> None:
        self._session = run(Call(client.session(ttl, allow_short_ttl), same))

    def __enter__(self: S) -> S:
        self.check()
        return self

    def lost(self, timeout: float | None = None) -> FolkmootError | None:
        """Wait until the session ends, and return the reason; ``None`` after ``timeout`` seconds."""
        return wait_lost(self._native.lost(), timeout)
