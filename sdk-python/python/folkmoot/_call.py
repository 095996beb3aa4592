"""Pending calls, and the wait for them in an event loop."""

from __future__ import annotations

import atexit
import logging
import os
import socket
import sys
from asyncio import AbstractEventLoop, Future, get_running_loop
from collections.abc import Callable
from typing import Any, Generic, TypeVar

from . import _native

A = TypeVar("A")
T = TypeVar("T")


class _LastAtExit:
    """Keeps native threads out of the interpreter once all exit handlers have run.

    A handler that was registered earlier runs later, and may wait for a thread that makes a call. But Python
    drops its handlers only after the last one, and before it begins to finalize.
    """

    # A forked child may drop the handlers without running them.
    _is_exiting = False

    def note_exit(self) -> None:
        """Note that the exit handlers are running."""
        self._is_exiting = True

    def __del__(self) -> None:
        if self._is_exiting:
            _native._at_exit()


atexit.register(_LastAtExit().note_exit)
if sys.platform != "win32":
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


def attach(loop: AbstractEventLoop, descriptor: int, queue: _native.CompletionQueue) -> None:
    """Make a loop complete the calls of a queue whenever its socket has data. Called by the native part."""
    try:
        loop.add_reader(descriptor, complete, queue)
    except NotImplementedError:
        _Receiver(loop, descriptor, queue).receive()


class _BorrowedSocket(socket.socket):
    """A socket that the native part owns and closes."""

    def __del__(self) -> None:
        self.detach()


class _Receiver:
    """Replaces ``add_reader``, which the default event loop of Windows lacks, by a chain of receives.

    The chain is not a task: ``asyncio.run`` cancels all tasks at its end, and the others still need wake-ups
    to release their locks.
    """

    def __init__(self, loop: AbstractEventLoop, descriptor: int, queue: _native.CompletionQueue) -> None:
        self._loop = loop
        self._queue = queue
        self._socket = _BorrowedSocket(fileno=descriptor)
        self._socket.setblocking(False)

    def receive(self) -> None:
        """Start to receive the next wake-up."""
        receiving: Future[bytes]
        try:
            # The first step of the coroutine yields the future that it awaits, unless a byte is there.
            receiving = self._loop.sock_recv(self._socket, 1).send(None)
        except StopIteration as returned:
            receiving = self._loop.create_future()
            receiving.set_result(returned.value)
        receiving.add_done_callback(self._received)

    def _received(self, receiving: Future[bytes]) -> None:
        if not receiving.result():
            raise ConnectionError("wake-up socket was closed, pending calls of this loop will not return")
        try:
            complete(self._queue)
        finally:
            self.receive()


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
