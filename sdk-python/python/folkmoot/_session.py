"""Sessions, locks and elections for asyncio."""

from __future__ import annotations

import asyncio
import logging
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Generator
from types import TracebackType
from typing import Any, Generic, TypeVar

from . import _convert as conv
from . import _encode as enc
from . import _native as native
from ._call import Call, run, same
from ._encode import Text
from ._errors import FolkmootError
from ._held import Fenced, SessionBase, caller_id
from ._ops import Compare, Keys, Op, TxnBase
from ._stream import Stream
from ._types import Contender, Leader, LeaderEvent, SessionState, TxnResult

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

    async def commit(self) -> TxnResult:
        """Run the transaction. It is sent once, and raises ``Ambiguous`` if the response is lost."""
        return await run(Call(self._commit(self._build()), conv.txn_result))


class Held(ABC):
    """Base class of objects that are released at the end of ``async with``."""

    @abstractmethod
    async def _leave(self) -> None:
        """Release the object."""

    async def __aenter__(self: H) -> H:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            await self._leave()
        except FolkmootError as problem:
            if error is None:
                raise
            # Only log this, so that it does not mask the exception raised by the block.
            log.warning("release failed: %s", problem)


class Acquire(Generic[H], Coroutine[Any, Any, H]):
    """A pending acquisition. Await it, pass it to a task, or enter it with ``async with``."""

    __slots__ = ("_acquire", "_begun", "_held")

    def __init__(self, acquire: Callable[[], Coroutine[Any, Any, H]]) -> None:
        self._acquire = acquire
        self._held: H | None = None
        self._begun: Coroutine[Any, Any, H] | None = None

    def __await__(self) -> Generator[Any, Any, H]:
        return self._acquire().__await__()

    def _coroutine(self) -> Coroutine[Any, Any, H]:
        if self._begun is None:
            self._begun = self._acquire()
        return self._begun

    # The interface of a coroutine, as used by tasks.

    def send(self, value: Any) -> Any:
        """Resume the coroutine."""
        return self._coroutine().send(value)

    def throw(self, typ: Any, val: Any = None, tb: TracebackType | None = None) -> Any:
        """Resume the coroutine with an exception."""
        if val is None and tb is None:
            return self._coroutine().throw(typ)
        return self._coroutine().throw(typ, val, tb)

    def close(self) -> None:
        """Cancel the acquisition."""
        if self._begun is not None:
            self._begun.close()

    async def __aenter__(self) -> H:
        self._held = await self._acquire()
        return await self._held.__aenter__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        held, self._held = self._held, None
        if held is not None:
            await held.__aexit__(kind, error, trace)


class CancelOnLost:
    """Context manager that cancels its block if the lock or leadership is lost, and raises the reason."""

    def __init__(self, lost: Callable[[], Coroutine[Any, Any, FolkmootError | None]]) -> None:
        self._lost = lost
        self._task: asyncio.Task[Any] | None = None
        self._watch: asyncio.Task[None] | None = None
        self._why: FolkmootError | None = None
        self._cancels = 0

    async def __aenter__(self) -> CancelOnLost:
        task = asyncio.current_task()
        if task is None:
            raise RuntimeError("cancel_on_lost() must be used in a task")
        self._task = task
        cancelling = getattr(task, "cancelling", None)
        self._cancels = 0 if cancelling is None else cancelling()

        async def watch() -> None:
            self._why = await self._lost()
            if self._why is not None:
                task.cancel()

        self._watch = asyncio.ensure_future(watch())
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        task, watch, self._watch = self._task, self._watch, None
        if task is None or watch is None:
            return
        watch.cancel()
        why = self._why
        if why is None:
            return
        uncancel = getattr(task, "uncancel", None)
        if uncancel is not None and uncancel() > self._cancels and isinstance(error, asyncio.CancelledError):
            # The task was also cancelled by other code, so let that cancellation propagate.
            return
        if error is None or isinstance(error, asyncio.CancelledError):
            raise why from error


class Exclusive(Fenced, Held):
    """A held lock or leadership. A loss cancels its ``async with`` block, which then raises the reason."""

    _scope: CancelOnLost | None = None

    def txn(self) -> Txn:
        """Create a transaction whose commit raises ``NotHeld`` or ``NotLeader`` after a loss."""
        return Txn(self._native.commit)

    async def lost(self) -> FolkmootError | None:
        """Wait for the loss, and return the reason; ``None`` after a release by the holder."""
        return await run(Call(self._native.lost(), same))

    def cancel_on_lost(self) -> CancelOnLost:
        """Return an async context manager that cancels its block on a loss, for work in another task.

        Leaving the block then raises the reason, for example ``SessionLost``.
        """
        return CancelOnLost(self.lost)

    async def __aenter__(self: E) -> E:
        self._scope = await self.cancel_on_lost().__aenter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        scope, self._scope = self._scope, None
        try:
            if scope is not None:
                await scope.__aexit__(kind, error, trace)
        except FolkmootError as lost:
            error = lost
            raise
        finally:
            await super().__aexit__(kind, error, trace)

    async def _leave(self) -> None:
        await run(Call(self._native.leave(), same))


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

    The lock is granted to one holder at a time, in request order, even among tasks of one process. If a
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
            caller = caller_id(asyncio.current_task())
            return LockGuard(await run(Call(self._native.lock(seconds, caller), same)))

        return Acquire(acquire)

    def try_lock(self) -> Acquire[LockGuard]:
        """Acquire the lock if it has no holder and no waiters, and otherwise raise ``WouldBlock``."""

        async def acquire() -> LockGuard:
            return LockGuard(await run(Call(self._native.try_lock(), same)))

        return Acquire(acquire)

    async def contenders(self) -> tuple[Contender, ...]:
        """Return the holder and the waiters, in the order of the queue."""
        return await run(Call(self._native.contenders(), conv.contenders))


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
        """Wait to be elected: ``async with election.campaign("node-1") as leadership:``, or await the call.

        ``value`` is published while this candidate leads. After ``timeout`` seconds, the call raises
        ``DeadlineExceeded``. If the call fails or is interrupted, the candidacy is withdrawn.
        """
        proposal = enc.data(value, "value")
        seconds = enc.optional_seconds(timeout, "timeout")

        async def acquire() -> Leadership:
            return Leadership(await run(Call(self._native.campaign(proposal, seconds), same)))

        return Acquire(acquire)

    async def leader(self) -> Leader | None:
        """Return the current leader, or ``None``."""
        return await run(Call(self._native.leader(), conv.leader))

    def observe(self) -> LeaderWatch:
        """Observe the leaders of the election."""
        return LeaderWatch(self._native.observe, conv.leader_event)


class StateWatch(Stream[SessionState]):
    """The states of a session: the current one, then each change. It ends after the final state."""


class Session(SessionBase):
    """A lease that is kept alive in the background, and that reliably reports its loss.

    Open it with ``async with``, or with ``await session.open()``. A native thread sends the keepalives, so a
    busy event loop does not lose the session.
    """

    def __init__(self, client: native.Client, ttl: float | None, allow_short_ttl: bool) -> None:
        self._client = client
        self._ttl = ttl
        self._short = allow_short_ttl

    async def open(self) -> Session:
        """Open the session, if it is not open. A session that has ended cannot be opened again."""
        if self._session is None:
            self._session = await run(Call(self._client.session(self._ttl, self._short), same))
        else:
            self._session.check()
        return self

    async def __aenter__(self) -> Session:
        return await self.open()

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

    async def lost(self) -> FolkmootError:
        """Wait until the session ends, and return the reason."""
        return await run(Call(self._native.lost(), same))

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
