"""Base classes of sessions, locks and leaderships, shared by the asyncio and blocking clients."""

from __future__ import annotations

import warnings

from . import _convert as conv
from . import _encode as enc
from . import _native as native
from ._encode import Text
from ._errors import Closed
from ._types import FencingToken, SessionState


class Fenced:
    """A held lock or leadership, with its fencing token."""

    def __init__(self, held: native.Guard | native.Leadership) -> None:
        self._held = held
        self._token = conv.token(held.token())

    def __repr__(self) -> str:
        return f"{type(self).__name__}(key={self.key!r}, token={self._token.revision})"

    def __del__(self) -> None:
        try:
            self._held.check()
        except Exception:  # noqa: BLE001
            # Nothing to release: it was already released or lost, or `__init__` failed.
            return
        text = (
            f"{type(self).__name__} was garbage-collected while held, releasing it now; use a with block "
            f"or keep a reference key={self.key!r} token={self._token.revision}"
        )
        # Drop the native handle to release it now, because a recorded warning may keep this object alive.
        self.__dict__.clear()
        warnings.warn(text, ResourceWarning, stacklevel=2)

    @property
    def token(self) -> FencingToken:
        """The fencing token, a number that grows with every holder."""
        return self._token

    @property
    def key(self) -> bytes:
        """The key of this holder in the store."""
        return self._token.key

    def check(self) -> None:
        """Raise an error if the lock or leadership was released or the session is lost. Sends no request."""
        self._held.check()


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
