"""Streams for threads."""

from __future__ import annotations

from collections.abc import Callable
from types import TracebackType
from typing import Any, Generic, TypeVar

from .. import _encode as enc
from .. import _native as native
from .._errors import Closed, DeadlineExceeded
from .._stream import Open
from ._call import settle, wait_for

T = TypeVar("T")
S = TypeVar("S", bound="Stream[Any]")


class Stream(Generic[T]):
    """A blocking iterator, which is also a context manager."""

    def __init__(self, opener: Open, convert: Callable[[Any], T]) -> None:
        opened = opener()
        self._stream = settle(opened) if isinstance(opened, native.Pending) else opened
        self._convert = convert
        self._stopped = False

    def __enter__(self: S) -> S:
        if self._stopped:
            raise Closed("stream is closed, open a new one")
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()

    def __iter__(self: S) -> S:
        return self

    def __next__(self) -> T:
        try:
            return self.get()
        except Closed:
            raise StopIteration from None

    def get(self, timeout: float | None = None) -> T:
        """Wait for the next item; raise ``DeadlineExceeded`` after ``timeout`` seconds.

        An item that arrives later is returned by the next call. Raises ``Closed`` when the stream has ended.
        """
        seconds = enc.optional_seconds(timeout, "timeout")
        while True:
            item = self._stream.take()
            if item is not None:
                return self._convert(item)
            if self._stream.done():
                raise Closed("stream has ended")
            ready = self._stream.ready()
            if wait_for(ready, seconds):
                ready.fetch()
            else:
                raise DeadlineExceeded(f"no item received in time timeout={seconds}", retryable=True)

    def stop(self) -> None:
        """Close the stream, which also ends a pending wait."""
        self._stopped = True
        self._stream.stop()
