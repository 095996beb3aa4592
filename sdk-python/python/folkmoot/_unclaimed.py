"""Ticks and leaderships for tests, which no store has granted."""

from __future__ import annotations

import math
import time
from asyncio import AbstractEventLoop, Future, TimerHandle
from collections.abc import Callable
from typing import Any, cast

from . import _native as native
from ._errors import CallCancelled


def unclaimed(
    name: str, client: Callable[[], native.Client], *, time_ms: int = 0, duration: float = math.inf
) -> native.Held:
    """Return a claim that is lost after ``duration`` seconds. Only its transactions use the client."""
    return cast("native.Held", _Unclaimed(name, client, time_ms, time.monotonic() + duration))


class _Outcome:
    """Has the methods of ``native.Pending``, for a value that is ready at a given time."""

    def __init__(self, value: object, ready_at: float = 0.0) -> None:
        self._value = value
        self._ready_at = ready_at
        self._timer: TimerHandle | None = None

    def _remaining(self) -> float:
        return max(self._ready_at - time.monotonic(), 0.0)

    def wait_for(self, seconds: float) -> bool:
        remaining = self._remaining()
        time.sleep(min(seconds, remaining))
        return remaining <= seconds

    def notify(self, loop: AbstractEventLoop, future: Future[None]) -> bool:
        remaining = self._remaining()
        if 0 < remaining < math.inf:
            self._timer = loop.call_later(
                remaining, lambda: None if future.done() else future.set_result(None)
            )
        return remaining == 0

    def fetch(self) -> object:
        return self._value

    def cancel(self) -> None:
        if self._timer is not None:
            self._timer.cancel()


class _Unclaimed:
    """Has the methods of ``native.Held`` that work can reach."""

    def __init__(self, name: str, client: Callable[[], native.Client], time_ms: int, lost_at: float) -> None:
        self._name = name
        self._client = client
        self._time_ms = time_ms
        self._lost_at = lost_at
        self._loss = CallCancelled("work was stopped by its caller")

    def token(self) -> tuple[int, int, bytes]:
        return 1, 1, self._name.encode()

    def info(self) -> tuple[int, int, int, str, bytes]:
        return self._time_ms, 0, 1, "", b""

    def hand_over(self) -> None:
        """There is nothing to release."""

    def expose_lease(self) -> None:
        """There is no lease."""

    def check(self) -> None:
        if time.monotonic() >= self._lost_at:
            raise self._loss

    def commit(self, txn: Any) -> object:
        self.check()
        return self._client().commit(txn)

    def lost(self) -> _Outcome:
        return _Outcome(self._loss, self._lost_at)

    def proclaim(self, _value: bytes) -> _Outcome:
        return _Outcome(None)

    def release(self) -> _Outcome:
        return _Outcome(True)

    def leave(self) -> _Outcome:
        return _Outcome(None)
