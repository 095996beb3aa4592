# Generated from ../_recipes.py by `make python-sync`. Do not edit.
"""Ticks, partitions, messages, views and transactional memory for threads."""

from __future__ import annotations

from .. import _encode as enc
from .. import _native as native
from .._encode import Text
from .._types import KeyValue, ViewSnapshot
from ._call import settle
from ._scope import Exclusive, Held


class Claim(Exclusive):
    """A held resource that stands for a piece of work."""

    def __init__(self, held: native.Held) -> None:
        self._time_ms, self._index, self._attempt, self._id, self._value = held.info()
        super().__init__(held)


class Tick(Claim):
    """The claim on one tick of a job. It is held until the work ends."""

    @property
    def time_ms(self) -> int:
        """The scheduled time, in milliseconds since 1970."""
        return self._time_ms

    @property
    def attempt(self) -> int:
        """The number of this attempt at the tick, from 1."""
        return self._attempt


class Partition(Claim):
    """An owned partition. When it must move, it reports a loss, but ``txn()`` works until the work ends."""

    @property
    def index(self) -> int:
        """The number of the partition, from 0."""
        return self._index


class Message(Claim):
    """A received message. If ``with`` ends without ``ack()``, it is delivered again."""

    @property
    def id(self) -> str:
        """The id that ``enqueue`` has returned."""
        return self._id

    @property
    def value(self) -> bytes:
        """The content of the message."""
        return self._value

    @property
    def attempt(self) -> int:
        """The number of this delivery, from 1."""
        return self._attempt

    def ack(self) -> None:
        """Remove the message from the queue. Raises ``NotHeld`` after a loss."""
        settle(self._native.finish(None))

    def reject(self, reason: str) -> None:
        """Make the message a dead letter at once, with ``reason`` as its error. Fails as ``ack`` does."""
        settle(self._native.reject(enc.text(reason, "reason")))

    def release(self) -> bool:
        """Give the message back for another delivery, and return whether it was still held."""
        return settle(self._native.release())


class View(Held):
    """A local copy of a prefix. It follows the store until ``close()`` or the end of ``with``."""

    def __init__(self, view: native.View) -> None:
        self._native = view

    def get(self, key: Text) -> KeyValue | None:
        """Return one key, or ``None``. The key includes the prefix. Sends no request."""
        return self._native.get(enc.key(key))

    def snapshot(self) -> ViewSnapshot:
        """Return all keys at one revision. Sends no request."""
        return ViewSnapshot(*self._native.snapshot())

    def wait_for(self, revision: int, *, timeout: float | None = None) -> None:
        """Wait until the view has a revision. Raises ``DeadlineExceeded`` after ``timeout`` seconds."""
        seconds = enc.optional_seconds(timeout, "timeout")
        settle(self._native.wait_for(enc.count(revision, "revision"), seconds))

    def close(self) -> None:
        """Stop following the store."""
        self._native.stop()

    def _leave(self) -> None:
        self.close()


class Stm:
    """The transaction of ``Client.stm``. It reads one snapshot, and its own writes."""

    def __init__(self, stm: native.Stm) -> None:
        self._native = stm

    def get(self, key: Text) -> bytes | None:
        """Return the value of a key, or ``None``."""
        return settle(self._native.get(enc.key(key)))

    def put(self, key: Text, value: Text) -> None:
        """Set the value of a key at the commit."""
        self._native.put(enc.key(key), enc.data(value, "value"))

    def delete(self, key: Text) -> None:
        """Delete a key at the commit."""
        self._native.delete(enc.key(key))
