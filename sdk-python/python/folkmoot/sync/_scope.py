"""Held resources for threads. ``../_scope.py`` has the same names for asyncio."""

from __future__ import annotations

import asyncio
import inspect
import logging
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable
from types import TracebackType
from typing import TypeVar

from .. import _encode as enc
from .. import _native as native
from .._errors import FolkmootError
from .._held import Fenced, SessionBase, caller_id
from ._call import Call, run, same, wait_for
from ._txn import Txn

log = logging.getLogger("folkmoot")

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
            log.warning("release failed: %s", problem)


def wait_lost(pending: native.Pending[FolkmootError | None], timeout: object) -> FolkmootError | None:
    """Wait for a lock or leadership to be lost, for at most ``timeout`` seconds."""
    seconds = enc.optional_seconds(timeout, "timeout")
    return pending.fetch() if wait_for(pending, seconds) else None


class Exclusive(Fenced, Held):
    """A held lock or leadership. Python cannot stop a thread, so call ``check()`` during the work."""

    def txn(self) -> Txn:
        """Create a transaction whose commit raises ``NotHeld`` or ``NotLeader`` after a loss."""
        return Txn(self._native.commit)

    def lost(self, timeout: float | None = None) -> FolkmootError | None:
        """Wait for the loss, and return the reason; ``None`` after ``timeout`` seconds or a release."""
        return wait_lost(self._native.lost(), timeout)

    def __enter__(self: E) -> E:
        # While this call runs, `check` also detects that another client has deleted the key.
        self._loss = self._native.lost()
        return self

    def _leave(self) -> None:
        run(Call(self._native.leave(), same))


def until_done(acquire: Callable[[], E], work: Callable[[E], T]) -> T:
    """Run ``work`` under a resource, and again under a new one after each loss."""
    while True:
        held = acquire()
        try:
            with held:
                result = work(held)
                if inspect.isawaitable(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
                    raise TypeError(
                        "work must be no coroutine or generator, which would run after the release"
                    )
                return result
        except Exception as error:
            if (
                isinstance(error.__context__, (KeyboardInterrupt, SystemExit))
                or not held._native.should_retry()
            ):
                raise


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
