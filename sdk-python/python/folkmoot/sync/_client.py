# Generated from ../_client.py by `make python-sync`. Do not edit.
"""The client for threads."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from types import TracebackType
from typing import NoReturn, TypeVar

from .. import _convert as conv
from .. import _encode as enc
from .. import _tracing
from .._balancer import pinger, prober
from .._crash import crash_reason
from .._encode import Text
from .._errors import FolkmootError
from .._ops import Keys
from .._requests import AuthBase, ClientBase, acquire_options, receive_options
from .._types import (
    Activity,
    Alarm,
    BindLeases,
    DeleteResult,
    HashKv,
    Header,
    JobRun,
    KeyValue,
    KeyVersion,
    Leader,
    Lease,
    LeaseTtl,
    LockStatus,
    Member,
    MemberStatus,
    MissedTicks,
    Permission,
    PutResult,
    RangeResult,
    SortBy,
    Tls,
    WatchBatch,
)
from ._call import Call, run, same, settle
from ._config import Config
from ._recipes import Message, Partition, Stm, Tick, View
from ._registry import HealthCheck, Registry
from ._scope import (
    callback_loop,
    current_caller,
    for_each_claim,
    perform,
    until_done,
    wait_for_stops,
)
from ._session import Leadership, LeaderWatch, LockGuard, Session
from ._stream import Stream
from ._txn import Txn

T = TypeVar("T")


class Watch(Stream[WatchBatch]):
    """A running watch. It delivers every change once, in order, with all changes of a revision in one batch.

    It continues after failures of the store. If it cannot continue, it raises the reason.
    """


class Snapshot(Stream[bytes]):
    """A snapshot of one member, in chunks. The last 32 bytes are the SHA-256 hash of the rest."""


class Client(ClientBase):
    """A client of one store, Folkmoot or etcd, which connects to any of its members.

    ``with Client("n1:2379,n2:2379") as client:`` waits for the store to respond on entry, and closes
    the client on exit. Without ``with``, the client connects at its first call. Any number of tasks,
    event loops and threads can share a client. In a forked child it opens new connections. Pickling a client
    saves only its configuration.

    A call is retried on other members until ``request_timeout``. A write applies at most once, and raises
    ``Ambiguous`` if its outcome stays unknown. A cancelled call may or may not have been applied.
    """

    def __init__(
        self,
        endpoints: str | Iterable[str] | None = None,
        *,
        user: str | None = None,
        password: str | None = None,
        password_command: str | None = None,
        tls: Tls | bool | None = None,
        namespace: Text = b"",
        connect_timeout: float | None = None,
        request_timeout: float | None = None,
        auto_sync: float | None = None,
        bind_leases: BindLeases | None = None,
        instance_id: str | None = None,
        environment: str | None = None,
    ) -> None:
        """Configure the client, without connecting yet.

        :param endpoints: ``host:port``, ``http://…``, ``https://…`` or ``dns:///host:port``; several
            endpoints as a list, or as one comma-separated string. The default port is 2379. Without
            endpoints, the environment variable ``FOLKMOOT_ENDPOINTS`` is used.
        :param user: user name for authentication. Tokens are renewed automatically.
        :param password: password of ``user``. Without both, ``FOLKMOOT_USER`` and its siblings are used.
        :param password_command: shell command that prints the password, such as a short-lived token. Each
            login runs it again.
        :param tls: TLS settings. ``https://`` endpoints use TLS even if this is not set.
        :param namespace: prefix for all keys.
        :param connect_timeout: timeout of one connection attempt in seconds, 2 by default.
        :param request_timeout: timeout of a call in seconds, 5 by default. It does not limit waits, such as
            for a lock.
        :param auto_sync: interval in seconds, at least 1, at which the client reads the member list and adds
            new members to its endpoints. Disabled by default.
        :param bind_leases: the leases that end about a second after this process dies; by default those of
            registrations. With ``"all"``, a faulty proxy can let two leaders work for a moment.
        :param instance_id: names this application in all recipes. The default is ``FOLKMOOT_INSTANCE_ID``, or
            else an id generated from the pod or host name, which the workers of one server share.
        :param environment: the environment, such as ``prod``, whose keys, services, configurations and jobs
            are separate from all others. The default is ``FOLKMOOT_ENVIRONMENT``, and ``""`` selects none.
        """
        super().__init__(
            endpoints,
            user,
            password,
            password_command,
            tls,
            namespace,
            connect_timeout,
            request_timeout,
            auto_sync,
            bind_leases,
            instance_id,
            environment,
        )

    def __enter__(self) -> Client:
        self.verify()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        # A close would end the grace of a tick, and leave its claim until the TTL.
        try:
            wait_for_stops(self._stops)
            # It would also leave the key of a cancelled wait. This fails if the client is closed already.
            with suppress(FolkmootError):
                settle(self._native.finish_cleanups())
        finally:
            # The close would end the remaining registrations in order.
            if (reason := crash_reason(error)) is not None:
                self._native.fail_registrations(reason)
            self.close()

    def verify(self) -> None:
        """Authenticate if a user is configured, and wait for any member to respond."""
        run(self._verify())

    def namespace(self, prefix: Text) -> Client:
        """Return a client of the same store that adds this prefix to every key. Namespaces can be nested."""
        inner = object.__new__(type(self))
        inner._open(*self._within(prefix))
        inner._stops = self._stops
        return inner

    def in_environment(self, name: str) -> Client:
        """Return a client with the same connections that works in another environment; in none for ``""``."""
        other = object.__new__(type(self))
        other._open(*self._moved_to(name))
        other._stops = self._stops
        return other

    def get(self, key: Text, *, revision: int = 0, serializable: bool = False) -> KeyValue | None:
        """Read one key; return ``None`` if it does not exist. The read is linearizable by default.

        :param revision: revision at which to read; 0 for the latest.
        :param serializable: let one member respond from its own state. It may be stale, but never older than
            an earlier response to this client.
        """
        return run(self._get(key, revision, serializable))

    def get_range(
        self,
        keys: Text | Keys,
        *,
        limit: int = 0,
        revision: int = 0,
        sort_by: SortBy | None = None,
        descending: bool = False,
        serializable: bool = False,
        keys_only: bool = False,
        count_only: bool = False,
        min_mod_revision: int = 0,
        max_mod_revision: int = 0,
        min_create_revision: int = 0,
        max_create_revision: int = 0,
    ) -> RangeResult:
        """Read a range of keys: ``client.get_range(Keys.prefix("a/"), limit=10)``.

        A ``limit`` of 0 means no limit, and ``revision`` 0 means the latest. The ``min_`` and ``max_``
        arguments filter keys by mod or create revision; 0 disables a filter.
        """
        return run(
            self._get_range(
                keys,
                {
                    "limit": limit,
                    "revision": revision,
                    "sort_by": sort_by,
                    "descending": descending,
                    "serializable": serializable,
                    "keys_only": keys_only,
                    "count_only": count_only,
                    "min_mod_revision": min_mod_revision,
                    "max_mod_revision": max_mod_revision,
                    "min_create_revision": min_create_revision,
                    "max_create_revision": max_create_revision,
                },
            )
        )

    def get_prefix(self, prefix: Text, *, limit: int = 0, serializable: bool = False) -> RangeResult:
        """Read all keys with this prefix."""
        return run(self._get_range(Keys.prefix(prefix), {"limit": limit, "serializable": serializable}))

    def put(
        self,
        key: Text,
        value: Text,
        *,
        lease: int = 0,
        prev: bool = False,
        keep_value: bool = False,
        keep_lease: bool = False,
    ) -> PutResult:
        """Set the value of a key.

        :param lease: lease to attach the key to; the key is deleted when the lease ends.
        :param prev: return the previous key and value.
        :param keep_value: keep the current value; ``value`` must be empty.
        :param keep_lease: keep the current lease.
        """
        return settle(self._put(key, value, lease, prev, keep_value, keep_lease))

    def delete(self, keys: Text | Keys, *, prev: bool = False) -> DeleteResult:
        """Delete a key or a range of keys; with ``prev``, return the deleted keys and values."""
        return run(self._delete(keys, prev))

    def delete_prefix(self, prefix: Text, *, prev: bool = False) -> DeleteResult:
        """Delete all keys with this prefix."""
        return run(self._delete(Keys.prefix(prefix), prev))

    def txn(self) -> Txn:
        """Create a transaction."""
        return Txn(self._native.commit)

    def compact(self, revision: int, *, physical: bool = False) -> Header:
        """Compact the history before this revision; with ``physical``, wait until the space is free."""
        return run(self._compact(revision, physical))

    def watch(
        self,
        keys: Text | Keys,
        *,
        from_revision: int | None = None,
        prev: bool = False,
        puts: bool = True,
        deletes: bool = True,
        progress: bool = False,
        fail_when_full: bool = False,
        buffer: tuple[int, int] | None = None,
    ) -> Watch:
        """Watch keys: ``with client.watch(Keys.prefix("a/")) as watch: for batch in watch:``.

        The watch delivers every change after ``with`` was entered.

        :param from_revision: first revision to deliver, instead of the next one.
        :param prev: include the previous key and value in each event.
        :param puts: deliver puts.
        :param deletes: deliver deletions.
        :param progress: deliver an empty batch when the store reports its progress.
        :param fail_when_full: raise ``Overflow`` if the consumer is too slow, instead of pausing the watch.
        :param buffer: maximum number of batches and bytes buffered for the consumer, 16,384 and 64 MiB by
            default.
        """
        options = self._watch(keys, from_revision, prev, puts, deletes, progress, fail_when_full, buffer)
        return Watch(lambda: self._native.watch(*options), same)

    def session(self, *, ttl: float | None = None, allow_short_ttl: bool = False) -> Session:
        """Create a session: ``with client.session(ttl=15) as session:``.

        :param ttl: seconds the session survives without reaching the store, 15 by default, at least 5.
        :param allow_short_ttl: allow a TTL below 5 s. A short interruption may then end the session.
        """
        seconds = enc.optional_seconds(ttl, "ttl", zero=False)
        return Session(self._native, seconds, enc.flag(allow_short_ttl, "allow_short_ttl"))

    def lock(
        self, name: str, *, timeout: float | None = None, ttl: float | None = None, owner: Text = b""
    ) -> LockGuard:
        """Acquire a lock, without a session: ``with client.lock("locks/import") as guard:``.

        The wait continues through outages of the store, and raises ``DeadlineExceeded`` after ``timeout``
        seconds. The lock survives ``ttl`` seconds without contact with the store, 15 by default.
        """
        return self._lock(name, ("lock", 0), timeout, ttl, owner)

    def try_lock(self, name: str, *, ttl: float | None = None, owner: Text = b"") -> LockGuard:
        """Acquire a lock like ``lock`` if it has no holder and no waiter; otherwise raise ``WouldBlock``."""
        name = enc.text(name, "name")
        options = acquire_options(enc.data(owner, "owner"), ttl, None)

        def acquire() -> LockGuard:
            return LockGuard(settle(self._native.try_lock(name, options)))

        return acquire()

    def semaphore(
        self,
        name: str,
        limit: int,
        *,
        timeout: float | None = None,
        ttl: float | None = None,
        owner: Text = b"",
    ) -> LockGuard:
        """Acquire one of ``limit`` permits, like ``lock``. If the limits differ, the smallest holds."""
        return self._lock(name, ("semaphore", enc.u32(limit, "limit")), timeout, ttl, owner)

    def read_lock(
        self, name: str, *, timeout: float | None = None, ttl: float | None = None, owner: Text = b""
    ) -> LockGuard:
        """Acquire a lock that readers share, like ``lock``. A reader never overtakes a waiting writer."""
        return self._lock(name, ("read", 0), timeout, ttl, owner)

    def write_lock(
        self, name: str, *, timeout: float | None = None, ttl: float | None = None, owner: Text = b""
    ) -> LockGuard:
        """Acquire a lock that excludes readers and writers, like ``lock``. Release a read lock first."""
        return self._lock(name, ("write", 0), timeout, ttl, owner)

    def _lock(
        self, name: str, mode: tuple[str, int], timeout: float | None, ttl: float | None, owner: Text
    ) -> LockGuard:
        name, options = enc.text(name, "name"), acquire_options(enc.data(owner, "owner"), ttl, timeout)

        def acquire() -> LockGuard:
            with _tracing.spans.lock_wait(name, mode[0]):
                held = settle(self._native.lock_as(name, mode, options, current_caller()))
            return LockGuard(held)

        return acquire()

    def lead(
        self,
        name: str,
        work: Callable[[Leadership], T],
        *,
        value: Text = b"",
        ttl: float | None = None,
        timeout: float | None = None,
        health: HealthCheck | None = None,
    ) -> T:
        """Run ``work`` as the leader of an election, resign, and return its result.

        If the leadership is lost, or ``work`` fails during an outage of the store, ``work`` runs again when
        this process is next elected. Any other exception is logged and raised. A loss cancels a coroutine; a
        thread must call ``leadership.check()``.

        :param value: published during the leadership; ``instance:pid`` by default.
        :param ttl: seconds that the leadership survives without contact with the store, 15 by default.
        :param timeout: seconds after which a campaign raises ``DeadlineExceeded``.
        :param health: a check that runs every five seconds during the leadership. After three failures in a
            row, the leader resigns. It campaigns again once ``work`` has ended and the check has passed
            twice. ``UP``, ``DEGRADED`` and ``STARTING`` pass.
        """
        options = acquire_options(enc.data(value, "value"), ttl, timeout)
        enc.function(work, "work")

        loop = callback_loop()
        claims = self._native.candidate(enc.text(name, "name"), options, prober(health, loop), pinger(loop))
        return until_done(claims, Leadership, work)

    def leader(self, name: str) -> Leader | None:
        """Return the leader of an election, or ``None``."""
        return run(self._leader(name))

    def observe(self, name: str) -> LeaderWatch:
        """Observe the leaders of an election, without being a candidate."""
        election = enc.text(name, "name")
        return LeaderWatch(lambda: self._native.observe(election), conv.leader_event)

    def every(
        self,
        name: str,
        schedule: str,
        work: Callable[[Tick], object],
        *,
        time_zone: str | None = None,
        missed: MissedTicks = "latest",
        repeat: bool = False,
        ttl: float | None = None,
        time_limit: float | None = None,
        grace: float | None = None,
        retries: int = 0,
        retry_delay: float | None = None,
    ) -> NoReturn:
        """Run ``work`` once for each tick among all replicas, until cancelled or the client is closed.

        An exception of ``work`` is recorded and logged, and the job continues. A loss of the claim cancels a
        coroutine; a thread must call ``tick.check()``.

        :param schedule: an interval such as ``30s`` or ``1h30m``, or a cron expression of 5 or 6 fields.
        :param time_zone: time zone of a cron expression, such as ``Europe/Berlin``; UTC by default.
        :param missed: policy for ticks that could not run in time.
        :param repeat: run a tick again if its runner died, or if it failed during an outage of the store.
        :param ttl: seconds that a claim survives without contact with the store, 15 by default.
        :param time_limit: seconds after which a run is stopped as after a loss, and recorded as failed.
        :param grace: seconds for which a running tick may continue when this call is cancelled or
            interrupted. With a grace, blocking work runs in a thread of its own.
        :param retries: how often a failed tick runs again. Later ticks wait for these retries.
        :param retry_delay: seconds before the first retry, 1 by default. The delay doubles up to 5 minutes.
        """
        enc.function(work, "work")
        claims = self._job(
            name, schedule, time_zone, missed, repeat, ttl, time_limit, grace, retries, retry_delay
        )

        def run_tick(tick: Tick) -> None:
            with _tracing.spans.tick(name, tick.time_ms, tick.attempt, tick.check):
                perform(work, tick)

        for_each_claim(claims, Tick, run_tick, self._stops, needs_threads=bool(grace))

    def last_run(self, name: str) -> JobRun | None:
        """Return the latest run of a job, or ``None``."""
        return settle(self._native.last_run(enc.text(name, "name")))

    def shards(
        self,
        name: str,
        partitions: int,
        work: Callable[[Partition], object],
        *,
        ttl: float | None = None,
    ) -> NoReturn:
        """Share partitions evenly among all replicas, until cancelled or the client is closed.

        ``work`` runs in a task or thread for each owned partition, and starts again a second after it returns
        or fails. A partition moves only after its work has ended. For that, a coroutine is cancelled; a
        thread must call ``partition.check()`` or ``partition.lost()``.
        """
        enc.function(work, "work")
        seconds = enc.optional_seconds(ttl, "ttl", zero=False)
        claims = self._native.shards(enc.text(name, "name"), enc.u32(partitions, "partitions"), seconds)
        for_each_claim(claims, Partition, work, self._stops, needs_threads=True)

    def view(self, prefix: Text) -> View:
        """Keep a local copy of a prefix: ``with client.view("routes/") as view:``."""
        encoded = enc.data(prefix, "prefix")

        def load() -> View:
            return View(settle(self._native.view(encoded)))

        return load()

    def increment(self, key: Text, by: int = 1) -> int:
        """Add to a 64-bit counter, and return its new value. A missing key counts as 0; ``by=0`` reads."""
        return settle(self._native.increment(enc.key(key), enc.integer(by, "by")))

    def stm(self, body: Callable[[Stm], T]) -> T:
        """Run ``body`` as one serializable transaction, and return its result.

        ``body`` runs again after a conflict, so it must have no other effects. If it raises an exception,
        nothing is written. A commit whose outcome stays unknown raises ``Ambiguous``.
        """
        enc.function(body, "body")
        stm = self._native.stm()
        while True:
            result = perform(body, Stm(stm))
            if settle(stm.commit()):
                return result

    def hold_barrier(self, name: str) -> bool:
        """Hold a barrier until any client releases it; return ``False`` if it was already held."""
        return settle(self._native.hold_barrier(enc.text(name, "name")))

    def release_barrier(self, name: str) -> bool:
        """Release a barrier; return whether it was held."""
        return settle(self._native.release_barrier(enc.text(name, "name")))

    def wait_barrier(self, name: str, *, timeout: float | None = None) -> None:
        """Wait while a barrier is held. Raises ``DeadlineExceeded`` after ``timeout`` seconds."""
        settle(self._native.wait_barrier(enc.text(name, "name"), enc.optional_seconds(timeout, "timeout")))

    def double_barrier(
        self,
        name: str,
        count: int,
        work: Callable[[LockGuard], T],
        *,
        timeout: float | None = None,
        ttl: float | None = None,
    ) -> T:
        """Run ``work`` when ``count`` participants have entered, and return its result when all have left.

        ``timeout`` limits each of the two waits. If ``work`` raises an exception, the call leaves at once.
        """
        name, options = enc.text(name, "name"), acquire_options(b"", ttl, timeout)
        enc.function(work, "work")
        held = settle(self._native.enter_barrier(name, enc.u32(count, "count"), options))
        with LockGuard(held) as guard:
            result = perform(work, guard)
            settle(held.finish(None))
            return result

    def enqueue(self, name: str, value: Text) -> str:
        """Append a message to a queue, and return its id. Raises ``Ambiguous`` if the outcome is unknown."""
        return settle(self._native.enqueue(enc.text(name, "name"), enc.data(value, "value")))

    def consume(
        self,
        name: str,
        work: Callable[[Message], object],
        *,
        ttl: float | None = None,
        retry_delay: float | None = None,
        max_attempts: int | None = None,
        time_limit: float | None = None,
        grace: float | None = None,
    ) -> NoReturn:
        """Run ``work`` for one message after the other, until cancelled or the client is closed.

        If ``work`` returns, the message is acknowledged. An exception is logged and recorded, and the message
        is delivered again, unless ``work`` has called ``message.reject``. The other options are those of
        ``receive``.

        :param time_limit: seconds after which ``work`` is stopped as after a loss, and has failed.
        :param grace: seconds for which ``work`` may continue when this call is cancelled or interrupted, 10
            by default. Unless it is 0, blocking work runs in a thread of its own.
        """
        enc.function(work, "work")
        claims = self._consumer(name, ttl, retry_delay, max_attempts, time_limit, grace)
        for_each_claim(claims, Message, work, self._stops, needs_threads=grace != 0)

    def receive(
        self,
        name: str,
        *,
        timeout: float | None = None,
        ttl: float | None = None,
        retry_delay: float | None = None,
        max_attempts: int | None = None,
    ) -> Message:
        """Wait for the next message of a queue: ``with client.receive("mail") as message:``.

        ``timeout`` and ``ttl`` are those of ``lock``.

        :param retry_delay: seconds until a message that was not acknowledged returns, 1 by default. The delay
            doubles with each attempt, up to 5 minutes.
        :param max_attempts: failed attempts after which a message becomes a dead letter, 25 by default.
        """
        name = enc.text(name, "name")
        options = receive_options(ttl, timeout, retry_delay, max_attempts)

        def acquire() -> Message:
            return Message(settle(self._native.receive(name, options)))

        return acquire()

    def registry(self, namespace: str = "default", *, zone: str = "") -> Registry:
        """Return the service registry. ``zone`` is this process's zone, which balancers prefer."""
        registry = self._native.registry(enc.text(namespace, "namespace"), enc.text(zone, "zone", empty=True))
        return Registry(registry, namespace, self._native)

    def config(self, namespace: str) -> Config:
        """Return the configuration of a namespace."""
        return Config(self._native.config(enc.text(namespace, "namespace")), namespace)

    def configs(self) -> tuple[str, ...]:
        """Return the names of the configuration namespaces."""
        return settle(self._native.configs())

    def locks(self, prefix: str = "") -> tuple[LockStatus, ...]:
        """Return each holder of the locks and other resources whose names begin with ``prefix``."""
        return settle(self._native.locks(enc.text(prefix, "prefix", empty=True)))

    def history(self, key: Text, *, limit: int = 0) -> tuple[KeyVersion, ...]:
        """Return the versions of a key with time and author, newest first.

        A ``limit`` of 0 means all. Not available on etcd.
        """
        return settle(self._native.history(enc.key(key), enc.u32(limit, "limit")))

    def top(self, endpoint: str, duration: float) -> Activity:
        """Measure the busiest clients and prefixes of one endpoint, for up to a minute.

        Needs the role ``root``. Not available on etcd.
        """
        return settle(self._native.top(enc.text(endpoint, "endpoint"), enc.seconds(duration, "duration")))

    def lease_grant(self, ttl: float, *, id: int | None = None) -> Lease:  # noqa: A002
        """Grant a lease with this TTL in seconds. It is not renewed automatically; use a session for that."""
        return run(self._lease_grant(ttl, id))

    def lease_revoke(self, lease: int) -> bool:
        """Revoke a lease and delete its keys; return whether the lease existed."""
        return run(self._lease_revoke(lease))

    def lease_ttl(self, lease: int, *, keys: bool = False) -> LeaseTtl | None:
        """Return a lease's remaining TTL, or ``None`` if it does not exist. ``keys`` also lists its keys."""
        return run(self._lease_ttl(lease, keys))

    def lease_renew(self, lease: int) -> Lease:
        """Renew a lease once. Sessions renew theirs automatically."""
        return run(self._lease_renew(lease))

    def leases(self) -> tuple[int, ...]:
        """Return the ids of all leases."""
        return run(self._leases())

    def members(self) -> tuple[Member, ...]:
        """Return all members."""
        return run(self._members())

    def member_add(self, peer_urls: Iterable[str], *, learner: bool = False) -> Member:
        """Add a member. Start it afterwards."""
        return run(self._member_add(peer_urls, learner))

    def member_remove(self, member: int) -> tuple[Member, ...]:
        """Remove a member permanently; return the remaining members."""
        return run(self._member_remove(member))

    def member_update(self, member: int, peer_urls: Iterable[str]) -> tuple[Member, ...]:
        """Change the peer URLs of a member; return all members."""
        return run(self._member_update(member, peer_urls))

    def member_promote(self, member: int) -> tuple[Member, ...]:
        """Promote a learner to a voting member; return all members."""
        return run(self._member_promote(member))

    def status(self, endpoint: str) -> MemberStatus:
        """Return the status of the member at this endpoint."""
        return run(self._status(endpoint))

    def alarms(self) -> tuple[Alarm, ...]:
        """Return all active alarms."""
        return run(self._alarms())

    def alarm_disarm(self, alarm: Alarm) -> tuple[Alarm, ...]:
        """Clear an alarm; return the cleared alarm, or an empty tuple if it was not active."""
        return run(self._alarm_disarm(alarm))

    def defragment(self, endpoint: str) -> None:
        """Defragment the member at this endpoint: return unused space to its file system."""
        run(self._defragment(endpoint))

    def hash_kv(self, endpoint: str, revision: int = 0) -> HashKv:
        """Return the hash of the keys of the member at this endpoint, up to a revision; 0 for the latest."""
        return run(self._hash_kv(endpoint, revision))

    def move_leader(self, endpoint: str, member: int) -> None:
        """Transfer leadership to another member. The endpoint must be that of the current leader."""
        run(self._move_leader(endpoint, member))

    def snapshot(self, endpoint: str) -> Snapshot:
        """Download a snapshot of the member at this endpoint."""
        member = enc.text(endpoint, "endpoint")
        return Snapshot(lambda: self._native.snapshot(member), same)

    @property
    def auth(self) -> Auth:
        """The administration of users and roles."""
        return Auth(self._native.auth())


class Auth(AuthBase):
    """Users and roles. Keys are full keys of the store: the client's namespace is not added."""

    def enable(self) -> None:
        """Enable authentication; requires a user ``root`` with the role ``root``."""
        run(Call(self._native.enable(), same))

    def disable(self) -> None:
        """Disable authentication."""
        run(Call(self._native.disable(), same))

    def is_enabled(self) -> bool:
        """Return whether authentication is enabled."""
        return run(Call(self._native.is_enabled(), same))

    def user_add(self, name: str, password: str | None = None) -> None:
        """Add a user. Without a password, the user can authenticate only by certificate."""
        secret = enc.optional_text(password, "password")
        run(Call(self._native.user_add(enc.text(name, "name"), secret), same))

    def user_delete(self, name: str) -> None:
        """Delete a user."""
        run(Call(self._native.user_delete(enc.text(name, "name")), same))

    def user_change_password(self, name: str, password: str) -> None:
        """Change the password of a user."""
        secret = enc.text(password, "password")
        run(Call(self._native.user_change_password(enc.text(name, "name"), secret), same))

    def user_roles(self, name: str) -> tuple[str, ...]:
        """Return the roles of a user."""
        return run(Call(self._native.user_roles(enc.text(name, "name")), same))

    def users(self) -> tuple[str, ...]:
        """Return all users."""
        return run(Call(self._native.users(), same))

    def user_grant_role(self, user: str, role: str) -> None:
        """Grant a role to a user."""
        run(Call(self._native.user_grant_role(enc.text(user, "user"), enc.text(role, "role")), same))

    def user_revoke_role(self, user: str, role: str) -> None:
        """Revoke a role from a user."""
        run(Call(self._native.user_revoke_role(enc.text(user, "user"), enc.text(role, "role")), same))

    def role_add(self, name: str) -> None:
        """Add a role."""
        run(Call(self._native.role_add(enc.text(name, "name")), same))

    def role_delete(self, role: str) -> None:
        """Delete a role."""
        run(Call(self._native.role_delete(enc.text(role, "role")), same))

    def roles(self) -> tuple[str, ...]:
        """Return all roles."""
        return run(Call(self._native.roles(), same))

    def role_grant(self, role: str, keys: Text | Keys, *, read: bool = False, write: bool = False) -> None:
        """Grant a role permission to read or write these keys, or both."""
        run(self._grant(role, keys, read, write))

    def role_revoke(self, role: str, keys: Text | Keys) -> None:
        """Revoke the permissions of a role for exactly these keys."""
        run(self._revoke(role, keys))

    def role_permissions(self, role: str) -> tuple[Permission, ...]:
        """Return the permissions of a role."""
        return run(self._permissions(role))
