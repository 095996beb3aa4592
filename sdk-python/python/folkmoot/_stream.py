"""Streams for asyncio. Cancelling a read loses no item: the next read returns it."""

from __future__ import annotations

from collections.abc import Callable
from types import TracebackType
from typing import Any, Generic, TypeVar

from . import _native as native
from ._call import Call, run, same
from ._errors import Closed

T = TypeVar("T")
S = TypeVar("S", bound="Stream[Any]")

Open = Callable[[], "native.Pending[native.Stream[Any]] | native.Stream[Any]"]


class Stream(Generic[T]):
    """An asynchronous iterator, which is also a context manager.

    It opens on ``async with`` or on the first wait. A wait can be cancelled at any time, for example by a
    timeout. No item is lost or delivered twice.
    """

    def __init__(self, open: Open, convert: Callable[[Any], T]) -> None:  # noqa: A002
        self._opener: Open = open
        self._convert = convert
        self._stream: native.Stream[Any] | None = None
        self._stopped = False

    async def open(self: S) -> S:
        """Open the stream, if it is not open. Raises ``Closed`` if it was closed."""
        if self._stopped:
            raise Closed("stream is closed, open a new one")
        await self._opened()
        return self

    async def _opened(self) -> native.Stream[Any]:
        if self._stream is None:
            opened = self._opener()
            if isinstance(opened, native.Pending):
                opened = await run(Call(opened, same))
            if self._stream is None:
                self._stream = opened
                if self._stopped:
                    opened.stop()
            else:
                # Another task has opened it meanwhile.
                opened.stop()
        return self._stream

    async def __aenter__(self: S) -> S:
        return await self.open()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()

    def __aiter__(self: S) -> S:
        return self

    async def __anext__(self) -> T:
        if self._stopped:
            raise StopAsyncIteration
        stream = self._stream
        if stream is None:
            stream = await self._opened()
        try:
            while True:
                item = stream.take()
                if item is not None:
                    return self._convert(item)
                if stream.done():
                    raise StopAsyncIteration
                await run(Call(stream.ready(), same))
        except Closed:
            # The program has closed the client.
            raise StopAsyncIteration from None

    async def aclose(self) -> None:
        """Close the stream."""
        self.stop()

    def stop(self) -> None:
        """Close the stream, which also ends a pending wait. Requires no event loop."""
        self._stopped = True
        if self._stream is not None:
            self._stream.stop()
