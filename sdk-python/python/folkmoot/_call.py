"""Pending calls, and the wait for them in an event loop."""

from __future__ import annotations

import atexit
import logging
import os
from asyncio import Future, get_running_loop
from collections.abc import Callable
from typing import Any, Generic, TypeVar

from . import _native

A = TypeVar("A")
T = TypeVar("T")

# Native threads must not be inside the interpreter when it exits.
atexit.register(_native._at_exit)
os.register_at_fork(after_in_child=_native._after_fork)
_native._log_to(logging.getLogger("folkmoot").log)


class Call(Generic[T]):
    """A pending call, and the conversion of its response."""

    __slots__ = ("_convert", "pending")

    _convert: Callable[[Any], T]
    pending: _native.Pending[Any]

    def __init__(self, pending: _native.Pending[A], convert: Callable[[A], T]) -> None:
        self.pending = pending
        self._convert = convert


def same(value: A) -> A:
    """Return the value unchanged, for responses that need no conversion."""
    return value


def complete(queue: _native.CompletionQueue) -> None:
    """Wake the tasks whose calls have completed. Called by an event loop."""
    ready: list[Future[None]] = []
    try:
        queue.take(ready)
    finally:
        _wake(ready)


def _wake(ready: list[Future[None]]) -> None:
    try:
        for future in ready:
            if not future.done():
                future.set_result(None)
    except BaseException:
        # A signal handler has raised an exception. The remaining tasks must still be woken.
        _wake(ready)
        raise


async def settle(pending: _native.Pending[T]) -> T:
    """Wait for a call in the running event loop.

    The response is fetched right after the wait, without another await. If the task is cancelled before that,
    the native part releases what the call has acquired.
    """
    try:
        loop = get_running_loop()
        future = loop.create_future()
        if not pending.notify(loop, future):
            await future
    except BaseException:
        pending.cancel()
        raise
    return pending.fetch()


async def run(call: Call[T]) -> T:
    """Wait for a call in the running event loop, and return the converted response."""
    return call._convert(await settle(call.pending))
