"""Sessions, locks and elections for asyncio."""

from __future__ import annotations

import logging
from types import TracebackType

from . import _convert as conv
from . import _encode as enc
from . import _native as native
from . import _tracing
from ._balancer import pinger
from ._call import Call, run, same
from ._encode import Text
from ._errors import FolkmootError
from ._scope import Acquire, Exclusive, SessionScope, callback_loop, current_caller
from ._stream import Stream
from ._types import Contender, Leader, LeaderEvent, SessionState

log = logging.getLogger("folkmoot")


class LockGuard(Exclusive):
    """A held lock.

    It is unlocked at the end of ``async with``, by ``unlock()``, or with its session.
    """

    async def unlock(self) -> bool:
        """Release the lock, and return whether it was still held. The lock of a newer holder is not affected.

        If the store does not respond, the call keeps waiting until the session ends. If the wait is
        cancelled, the lock is released in the background.
        """
        return await run(Call(self._native.release(), same))

    def detach(self) -> None:
        """Keep the lock until the session ends, without a warning if this object is dropped."""
        self._native.detach()


class Mutex:
    """A distributed lock, identified by its name.

    The lock is granted to one holder at a time, in request order, even within one process. If a
    process is paused for longer than its session's TTL, it resumes without noticing that the lock is lost.
    Protect work that must not be done twice: write to the store with ``guard.txn()``, and send
    ``guard.token`` to other resources.
    """

    def __init__(self, mutex: native.Mutex, name: str) -> None:
        self._native = mutex
        self._name = name

    @property
    def name(self) -> str:
        """The name of the lock."""
        return self._name

    def lock(self, *, timeout: float | None = None) -> Acquire[LockGuard]:
        """Acquire the lock: ``async with mutex.lock() as guard:`` or ``guard = await mutex.lock()``.

        After ``timeout`` seconds, the call raises ``DeadlineExceeded`` (a ``TimeoutError``). A wait that
        times out or is cancelled leaves no key in the queue.
        """
        seconds = enc.optional_seconds(timeout, "timeout")

        async def acquire() -> LockGuard:
            with _tracing.spans.lock_wait(self._name, "lock"):
                held = await run(Call(self._native.lock(seconds, current_caller()), same))
            return LockGuard(held)

        return Acquire(acquire)

    def try_lock(self) -> Acquire[LockGuard]:
        """Acquire the lock if it has no holder and no waiters, and otherwise raise ``WouldBlock``."""

        async def acquire() -> LockGuard:
            return LockGuard(await run(Call(self._native.try_lock(), same)))

        return Acquire(acquire)

    async def contenders(self) -> tuple[Contender, ...]:
        """Return the holder and the waiters, in the order of the queue."""
        return await run(Call(self._native.contenders(), same))


class Leadership(Exclusive):
    """A held leadership.

    It is resigned at the end of ``async with``, by ``resign()``, or with its session.
    """

    async def proclaim(self, value: Text) -> None:
        """Change the published value, without losing the leadership."""
        await run(Call(self._native.proclaim(enc.data(value, "value")), same))

    async def resign(self) -> bool:
        """Resign, and return whether the leadership was still held."""
        return await run(Call(self._native.release(), same))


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

    def campaign(self, value: Text = b"", *, timeout: float | None = None) -> Acquire[Leadership]:
        """Wait to be elected: ``async with election.campaign("node-1") as leadership:``.

        ``value`` is published while this candidate leads. After ``timeout`` seconds, the call raises
        ``DeadlineExceeded``. If the call fails or is interrupted, the candidacy is withdrawn.
        """
        proposal = enc.data(value, "value")
        seconds = enc.optional_seconds(timeout, "timeout")

        async def acquire() -> Leadership:
            pending = self._native.campaign(proposal, seconds, pinger(callback_loop()))
            return Leadership(await run(Call(pending, same)))

        return Acquire(acquire)

    async def leader(self) -> Leader | None:
        """Return the current leader, or ``None``."""
        return await run(Call(self._native.leader(), conv.leader))

    def observe(self) -> LeaderWatch:
        """Observe the leaders of the election."""
        return LeaderWatch(self._native.observe, conv.leader_event)


class StateWatch(Stream[SessionState]):
    """The states of a session: the current one, then each change. It ends after the final state."""


class Session(SessionScope):
    """A lease that is kept alive in the background, and that reliably reports its loss.

    Leaving ``async with`` closes it. A native thread sends the keepalives, so a busy program does not lose
    the session.
    """

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            await self.close()
        except FolkmootError as problem:
            # The lease expires after its TTL.
            log.warning("session could not be closed, its lease expires after the TTL: %s", problem)

    def states(self) -> StateWatch:
        """Watch the state of the session."""
        return StateWatch(lambda: self._native.watch_state(), same)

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

    async def close(self) -> None:
        """Close the session, and release its locks and leaderships.

        The call waits for the store for at most five seconds. After that, the lease is left to expire.
        """
        if self._session is not None:
            await run(Call(self._session.end(), same))
