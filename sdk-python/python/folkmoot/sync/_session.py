"""Sessions, locks and elections for threads."""

from __future__ import annotations

import logging
import threading
from abc import ABC, abstractmethod
from types import TracebackType
from typing import TypeVar

from .. import _convert as conv
from .. import _encode as enc
from .. import _native as native
from .._call import Call, same, wait
from .._encode import Text
from .._errors import FolkmootError
from .._held import Fenced, SessionBase, caller_id
from .._ops import Compare, Keys, Op, TxnBase
from .._types import Contender, Leader, LeaderEvent, SessionState, TxnResult
from ._stream import Stream

log = logging.getLogger("folkmoot")

H = TypeVar("H", bound="Held")
E = TypeVar("E", bound="Exclusive")


class Txn(TxnBase):
    """A transaction, which runs one list of operations if all conditions hold, and another one otherwise."""

    __slots__ = ()

    def when(self, *compares: Compare) -> Txn:
        """Add conditions. All of them must hold."""
        self._add_when(compares)
        return self

    def then(self, *ops: Op) -> Txn:
        """Add operations that run if all conditions hold."""
        self._add_then(ops)
        return self

    def otherwise(self, *ops: Op) -> Txn:
        """Add operations that run if a condition does not hold."""
        self._add_otherwise(ops)
        return self

    def put(self, key: Text, value: Text, *, lease: int = 0) -> Txn:
        """Add a put that runs if all conditions hold."""
        return self.then(Op.put(key, value, lease=lease))

    def get(self, keys: Text | Keys) -> Txn:
        """Add a read that runs if all conditions hold."""
        return self.then(Op.get(keys))

    def delete(self, keys: Text | Keys) -> Txn:
        """Add a deletion that runs if all conditions hold."""
        return self.then(Op.delete(keys))

    def commit(self) -> TxnResult:
        """Run the transaction. It is sent once, and raises ``Ambiguous`` if the response is lost."""
        return wait(Call(self._commit(self._build()), conv.txn_result))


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
    if seconds is None:
        return wait(Call(pending, same))
    return pending.fetch() if pending.wait_for(seconds) else None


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
        wait(Call(self._native.leave(), same))


class LockGuard(Exclusive):
    """A held lock.

    It is unlocked at the end of ``with``, by ``unlock()``, or with its session.
    """

    def unlock(self) -> bool:
        """Release the lock, and return whether it was still held. The lock of a newer holder is not affected.

        If the store does not respond, the call keeps waiting until the session ends.
        """
        return wait(Call(self._native.release(), same))

    def detach(self) -> None:
        """Keep the lock until the session ends, without a warning if this object is dropped."""
        self._native.detach()


class Mutex:
    """A distributed lock, identified by its name.

    The lock is granted to one holder at a time, in request order, even among threads of one process.
    If a process is paused for longer than its session's TTL, it resumes without noticing that the lock is
    lost. Protect work that must not be done twice: write to the store with ``guard.txn()``, and send
    ``guard.token`` to other resources.
    """

    def __init__(self, mutex: native.Mutex, name: str) -> None:
        self._native = mutex
        self._name = name

    @property
    def name(self) -> str:
        """The name of the lock."""
        return self._name

    def lock(self, *, timeout: float | None = None) -> LockGuard:
        """Acquire the lock: ``with mutex.lock() as guard:``.

        After ``timeout`` seconds, the call raises ``DeadlineExceeded`` (a ``TimeoutError``). A wait that
        times out, or that Ctrl-C ends, leaves no key in the queue.
        """
        seconds, caller = enc.optional_seconds(timeout, "timeout"), caller_id(threading.current_thread())
        return LockGuard(wait(Call(self._native.lock(seconds, caller), same)))

    def try_lock(self) -> LockGuard:
        """Acquire the lock if it has no holder and no waiters, and otherwise raise ``WouldBlock``."""
        return LockGuard(wait(Call(self._native.try_lock(), same)))

    def contenders(self) -> tuple[Contender, ...]:
        """Return the holder and the waiters, in the order of the queue."""
        return wait(Call(self._native.contenders(), conv.contenders))


class Leadership(Exclusive):
    """A held leadership.

    It is resigned at the end of ``with``, by ``resign()``, or with its session.
    """

    def proclaim(self, value: Text) -> None:
        """Change the published value, without losing the leadership."""
        wait(Call(self._native.proclaim(enc.data(value, "value")), same))

    def resign(self) -> bool:
        """Resign, and return whether the leadership was still held."""
        return wait(Call(self._native.release(), same))


class LeaderWatch(Stream[LeaderEvent]):
    """Yields the current leader (or none), then each change. It may skip some, but never the latest."""


class Election:
    """An election of one leader among several candidates, identified by its name."""

    def __init__(self, election: native.Election, name: str) -> None:
        self._native = election
        self._name = name

    @property
    def name(self) -> str:
        """The name of the election."""
        return self._name

    def campaign(self, value: Text = b"", *, timeout: float | None = None) -> Leadership:
        """Wait to be elected: ``with election.campaign("node-1") as leadership:``.

        ``value`` is published while this candidate leads. After ``timeout`` seconds, the call raises
        ``DeadlineExceeded``. If the call fails or is interrupted, the candidacy is withdrawn.
        """
        proposal = enc.data(value, "value")
        seconds = enc.optional_seconds(timeout, "timeout")
        return Leadership(wait(Call(self._native.campaign(proposal, seconds), same)))

    def leader(self) -> Leader | None:
        """Return the current leader, or ``None``."""
        return wait(Call(self._native.leader(), conv.leader))

    def observe(self) -> LeaderWatch:
        """Observe the leaders of the election."""
        return LeaderWatch(wait(Call(self._native.observe(), same)), conv.leader_event)


class StateWatch(Stream[SessionState]):
    """The states of a session: the current one, then each change. It ends after the final state."""


class Session(SessionBase):
    """A lease that is kept alive in the background, and that reliably reports its loss.

    Leaving the ``with`` block closes it. A native thread sends the keepalives, so a busy interpreter does not
    lose the session.
    """

    def __init__(self, session: native.Session) -> None:
        self._session = session

    def __enter__(self) -> Session:
        self.check()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            self.close()
        except FolkmootError as problem:
            # The lease expires after its TTL.
            log.warning("session could not be closed, its lease expires after the TTL: %s", problem)

    def states(self) -> StateWatch:
        """Watch the state of the session."""
        return StateWatch(self._native.watch_state(), same)

    def lost(self, timeout: float | None = None) -> FolkmootError | None:
        """Wait until the session ends, and return the reason; ``None`` after ``timeout`` seconds."""
        pending = self._native.lost()
        seconds = enc.optional_seconds(timeout, "timeout")
        if seconds is None:
            return wait(Call(pending, same))
        return pending.fetch() if pending.wait_for(seconds) else None

    def mutex(self, name: str, *, owner: Text = b"", lock_delay: float = 0.0) -> Mutex:
        """Return the lock with this name.

        ``owner`` is shown to other clients that list the contenders. ``lock_delay`` is an extra wait, in
        seconds, after the previous holder has lost its session. It lets that holder finish work that no
        fencing token protects.
        """
        return Mutex(self._mutex(name, owner, lock_delay), name)

    def election(self, name: str) -> Election:
        """Return the election with this name."""
        return Election(self._election(name), name)

    def close(self) -> None:
        """Close the session, and release its locks and leaderships.

        The call waits for the store for at most five seconds. After that, the lease is left to expire.
        """
        wait(Call(self._native.end(), same))
