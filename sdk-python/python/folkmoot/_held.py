"""Base classes of sessions, locks and leaderships, shared by the asyncio and blocking clients."""

from __future__ import annotations

import itertools
import logging
from traceback import format_exception, format_exception_only
from weakref import WeakKeyDictionary

from . import _convert as conv
from . import _encode as enc
from . import _native as native
from ._encode import Text
from ._errors import Closed
from ._types import FencingToken, SessionState

_CALLERS: WeakKeyDictionary[object, int] = WeakKeyDictionary()
_CALLER_IDS = itertools.count(1)


def caller_id(caller: object) -> int:
    """Return a number for a task or thread. Unlike ``id``, it is never reused."""
    return 0 if caller is None else _CALLERS.setdefault(caller, next(_CALLER_IDS))


def failure(error: Exception) -> str:
    """Return the text that is recorded for an exception of the work, and log its traceback for debugging."""
    logging.getLogger("folkmoot").debug("work raised an exception", exc_info=error)
    return _joined(format_exception_only(error))


def with_stack(error: BaseException) -> str:
    """Return an exception with its traceback and its causes."""
    return _joined(format_exception(error))


def _joined(lines: list[str]) -> str:
    # The name of a file may contain surrogates, which the native part rejects.
    return "".join(lines).strip().encode(errors="backslashreplace").decode()


class Fenced:
    """A held resource, with its fencing token."""

    def __init__(self, held: native.Held) -> None:
        self._native = held
        self._token = conv.token(held.token())
        held.hand_over()

    def __repr__(self) -> str:
        return f"{type(self).__name__}(key={self._token.key!r}, token={self._token.revision})"

    @property
    def token(self) -> FencingToken:
        """The fencing token, a number that grows with every holder."""
        # Its key contains the lease id, so the lease must not serve another lock (M-13).
        self._native.expose_lease()
        return self._token

    @property
    def key(self) -> bytes:
        """The key of this holder in the store."""
        return self.token.key

    def check(self) -> None:
        """Raise an error if the resource was released or is known to be lost. Sends no request."""
        self._native.check()


class SessionBase:
    """A lease that is kept alive in the background."""

    _session: native.Session | None = None

    def __repr__(self) -> str:
        if self._session is None:
            return "Session(not open)"
        return f"Session(lease_id={self._session.lease():x}, state={self._session.state()!r})"

    @property
    def _native(self) -> native.Session:
        if self._session is None:
            raise Closed("session is not open, use `async with` or await session.open()")
        return self._session

    @property
    def lease_id(self) -> int:
        """The id of the session's lease, to attach keys to."""
        return self._native.lease()

    @property
    def ttl(self) -> float:
        """The TTL of the session in seconds."""
        return self._native.ttl()

    @property
    def state(self) -> SessionState:
        """The last reported state, which may be outdated. Call ``check()`` before relying on it."""
        return self._native.state()

    @property
    def remaining(self) -> float:
        """The seconds until the session is lost if no further keepalive is acknowledged."""
        return self._native.remaining()

    def check(self) -> None:
        """Raise an error if the session is lost. Sends no request.

        Call it right before work that relies on the session.
        """
        self._native.check()

    def detach(self) -> None:
        """Stop renewing the lease, which then expires after its TTL."""
        self._native.detach()

    def _mutex(self, name: object, owner: Text, lock_delay: object) -> native.Mutex:
        delay = enc.seconds(lock_delay, "lock_delay")
        return self._native.mutex(enc.text(name, "name"), enc.data(owner, "owner"), delay)

    def _election(self, name: object) -> native.Election:
        return self._native.election(enc.text(name, "name"))
