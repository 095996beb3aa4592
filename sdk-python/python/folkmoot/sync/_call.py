"""Waits for calls in a thread or a greenlet."""

from __future__ import annotations

import math
import time
from typing import Any, TypeVar

from .. import _native as native
from .._call import Call as Call
from .._call import same as same

T = TypeVar("T")

POLL_MIN, POLL_MAX = 0.0005, 0.02
"""Bounds of the pause between two polls of a greenlet, in seconds."""


def wait_for(pending: native.Pending[Any], seconds: float | None) -> bool:
    """Return whether a call completes in time. Other threads continue to run, and Ctrl-C ends the wait."""
    seconds = math.inf if seconds is None else seconds
    if not time.sleep.__module__.startswith(("gevent", "eventlet")):
        return pending.wait_for(seconds)
    # A native wait would block all greenlets of this thread. The patched `sleep` lets them run.
    until, pause = time.monotonic() + seconds, POLL_MIN
    try:
        while not pending.wait_for(0):
            if time.monotonic() >= until:
                return False
            time.sleep(pause)
            pause = min(2 * pause, POLL_MAX)
    except BaseException:
        pending.cancel()
        raise
    return True


def settle(pending: native.Pending[T]) -> T:
    """Wait for a call, and return its response."""
    wait_for(pending, None)
    return pending.fetch()


def run(call: Call[T]) -> T:
    """Wait for a call, and return the converted response."""
    return call._convert(settle(call.pending))
