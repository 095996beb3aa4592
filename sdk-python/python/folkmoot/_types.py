"""The arguments and results of calls. All are immutable."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import TYPE_CHECKING, Generic, Literal, TypeVar

if TYPE_CHECKING:
    from ._errors import FolkmootError

T = TypeVar("T")

SortBy = Literal["key", "version", "create", "mod", "value"]
"""Sort field: the key, the number of puts, the create revision, the mod revision, or the value."""

SessionState = Literal["active", "suspended", "expired", "lease_gone", "cluster_reset", "closed"]
"""``active``: keepalives are acknowledged. ``suspended``: the store is unreachable, but the lease is still
valid. The other states are final. ``expired``: no keepalive was acknowledged in time. ``lease_gone``: the
lease was revoked or has expired. ``cluster_reset``: the store was replaced or restored. ``closed``: the
session was closed."""

OnConflict = Literal["fail", "takeover", "suffix"]
"""Whether to fail or to replace another instance with the same id. ``suffix`` always adds the address."""

Policy = Literal["round_robin", "weighted_random", "p2c", "ring_hash"]
"""Load balancing policy: weighted round-robin, weighted random, the less loaded of two, or by key."""

ConfigSource = Literal["live", "disk_cache", "fallback"]
"""Source of a configuration: the store, the disk cache, or the stable release."""


@dataclass(frozen=True, slots=True)
class Tls:
    """TLS settings.

    Each PEM value is the path of a file or its text. Without ``ca``, the system's
    certificate authorities are trusted.

    Files are read when the client is created, and again for new connections if they have changed.
    """

    ca: str | bytes | None = field(default=None, repr=False)
    """Trusted certificate authorities."""
    cert: str | bytes | None = field(default=None, repr=False)
    """Client certificate; requires ``key``."""
    key: str | bytes | None = field(default=None, repr=False)
    """Private key of the client certificate."""
    server_name: str | None = None
    """Expected name in the members' certificates, instead of the host of the endpoint."""
    skip_verify: bool = False
    """Accept any server certificate; cannot be combined with ``ca``.

    **Dangerous**: an attacker in the middle can read and change all data. Use it only for tests.
    """


@dataclass(frozen=True, slots=True)
class Header:
    """The member that responded, and the revision of the store."""

    cluster_id: int
    member_id: int
    revision: int
    raft_term: int


@dataclass(frozen=True, slots=True)
class KeyValue:
    """A key with its value at a revision."""

    key: bytes
    """The key, without the client's namespace."""
    value: bytes
    create_revision: int
    """Revision at which the key was created; 0 in a deletion."""
    mod_revision: int
    """Revision of the last modification."""
    version: int
    """Number of puts since the key was created; 0 in a deletion."""
    lease: int
    """The lease of the key; 0 for none."""


@dataclass(frozen=True, slots=True)
class RangeResult:
    """Response to a read of a range."""

    header: Header
    kvs: tuple[KeyValue, ...]
    more: bool
    """Whether the limit left out further keys."""
    count: int
    """Number of keys in the range, regardless of the limit."""

    def __iter__(self) -> Iterator[KeyValue]:
        return iter(self.kvs)


@dataclass(frozen=True, slots=True)
class PutResult:
    """Response to a put."""

    header: Header
    """Its revision is that of the put."""
    prev: KeyValue | None
    """The previous key and value, if requested."""


@dataclass(frozen=True, slots=True)
class DeleteResult:
    """Response to a deletion."""

    header: Header
    deleted: int
    """Number of deleted keys."""
    prev: tuple[KeyValue, ...]
    """The deleted keys and values, if requested."""


@dataclass(frozen=True, slots=True)
class TxnResult:
    """Response to a transaction."""

    header: Header
    succeeded: bool
    """Whether all conditions held."""
    responses: tuple[RangeResult | PutResult | DeleteResult | TxnResult, ...]
    """One response for each operation that ran."""


@dataclass(frozen=True, slots=True)
class Event:
    """A change of one key."""

    kind: Literal["put", "delete"]
    kv: KeyValue
    """The key after the change; for a deletion, only key and ``mod_revision``."""
    prev: KeyValue | None
    """The previous key and value, if requested and not compacted."""

    @property
    def is_create(self) -> bool:
        """Whether the key did not exist before."""
        return self.kind == "put" and self.kv.create_revision == self.kv.mod_revision


@dataclass(frozen=True, slots=True)
class WatchBatch:
    """All changes of the watched keys at one revision."""

    revision: int
    events: tuple[Event, ...]
    """In the order of the transaction; empty in a progress notification."""

    def __iter__(self) -> Iterator[Event]:
        return iter(self.events)


class FencingToken(int):
    """A fencing token: a number that grows with every holder.

    Send it to every resource that an old holder must not change. The resource must store the largest token
    that it has received, and reject smaller ones. It is an ``int``, also in comparisons and in JSON.
    """

    cluster_id: int
    """Id of the cluster. It changes after a restore from backup, when token numbers may start over."""
    revision: int
    """The number."""
    key: bytes
    """Key of the holder in the store."""

    def __new__(cls, cluster_id: int, revision: int, key: bytes) -> FencingToken:
        """Create the token whose value is ``revision``."""
        token = super().__new__(cls, revision)
        token.cluster_id, token.revision, token.key = cluster_id, revision, key
        return token

    def __reduce__(self) -> tuple[type[FencingToken], tuple[int, int, bytes]]:
        return FencingToken, (self.cluster_id, self.revision, self.key)


@dataclass(frozen=True, slots=True)
class Contender:
    """The holder of a lock, or a waiter."""

    key: bytes
    owner: bytes
    """The text that the contender passed as ``owner``, or else ``instance:pid``."""
    lease: int
    revision: int
    """Position in the queue; for the holder, the fencing token."""


@dataclass(frozen=True, slots=True)
class Leader:
    """The leader of an election."""

    key: bytes
    value: bytes
    """The value that the leader published."""
    token: int
    revision: int
    """Revision at which the value was published."""


@dataclass(frozen=True, slots=True)
class LeaderEvent:
    """A change of the leader."""

    kind: Literal["elected", "updated", "vacant"]
    leader: Leader | None
    """``None`` if there is no leader."""
    revision: int
    """Revision of the change, or at which it was observed."""


@dataclass(frozen=True, slots=True)
class Lease:
    """A lease that was granted."""

    id: int
    ttl: float
    """Seconds until the lease expires if it is not renewed."""


@dataclass(frozen=True, slots=True)
class LeaseTtl:
    """Granted and remaining TTL of a lease, in seconds."""

    granted: float
    remaining: float
    keys: tuple[bytes, ...]
    """The keys attached to the lease, if requested."""


@dataclass(frozen=True, slots=True)
class Member:
    """A member of the store."""

    id: int
    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    is_learner: bool


@dataclass(frozen=True, slots=True)
class MemberStatus:
    """The status of a member."""

    header: Header
    version: str
    db_size_bytes: int
    db_size_in_use_bytes: int
    leader: int
    """The id of the leader that the member reports; 0 for none."""
    raft_index: int
    raft_term: int
    raft_applied_index: int
    errors: tuple[str, ...]
    is_learner: bool


@dataclass(frozen=True, slots=True)
class Alarm:
    """An alarm of a member: ``no_space`` if its quota is exceeded, ``corrupt`` if its state is corrupt."""

    member_id: int
    kind: Literal["no_space", "corrupt"]


@dataclass(frozen=True, slots=True)
class HashKv:
    """A hash of the keys of a member."""

    header: Header
    hash: int
    compact_revision: int


@dataclass(frozen=True, slots=True)
class Permission:
    """A permission of a role for a range of keys."""

    read: bool
    write: bool
    key: bytes
    range_end: bytes
    """End of the range, exclusive; empty for a single key, a zero byte for no end."""


class Health(str, Enum):
    """Health of an instance."""

    STARTING = "STARTING"
    """Not ready yet."""
    UP = "UP"
    """Ready for requests."""
    DEGRADED = "DEGRADED"
    """Works, but receives requests only if no instance is up."""
    DRAINING = "DRAINING"
    """Completes its current requests, and receives no new ones."""
    DOWN = "DOWN"
    """Does not work."""
    MAINTENANCE = "MAINTENANCE"
    """Disabled by an operator."""

    def __str__(self) -> str:
        return self.value


@dataclass(frozen=True, slots=True)
class Instance:
    """An instance of a service."""

    id: str
    service: str
    namespace: str
    host: str
    port: int
    """Port of the instance; 0 for none."""
    ports: Mapping[str, int]
    """Additional ports by name."""
    weight: int
    health: Health
    version: str
    zone: str
    attrs: Mapping[str, str]
    incarnation: str
    """Changes when an instance restarts with the same id."""
    ttl: int
    """TTL of the session of the instance, in seconds."""
    addr: str
    """``host:port``."""
    tags: tuple[str, ...] = ()
    reason: str = ""
    """Why the instance is not up, such as ``status 503``; empty if it is up."""
    since_ms: int = 0
    """Start of the current health, in milliseconds since 1970; 0 if it is unknown."""


@dataclass(frozen=True, slots=True)
class RegistrationEvent:
    """An event of a registration.

    ``reregistered``: the session was lost or the key deleted, and the instance was registered again.
    ``conflict``: another client has taken over the id, and the registration has ended.
    """

    kind: Literal["reregistered", "conflict"]
    epoch: int
    """Counter that increases each time the registration opens a new session; 0 for ``conflict``."""


@dataclass(frozen=True, slots=True)
class ServiceEvent:
    """A change of the instances of a service.

    ``snapshot``: the first event, with all instances in ``added``. ``delta``: the changes of one revision.
    ``stale``: the store is unreachable, and the last known instances remain valid. ``fresh``: the store is
    reachable again.
    """

    kind: Literal["snapshot", "delta", "stale", "fresh"]
    added: tuple[Instance, ...] = ()
    updated: tuple[Instance, ...] = ()
    removed: tuple[Instance, ...] = ()
    revision: int = 0
    resync: bool = False
    """True if events were missed, and this delta was computed by comparing two snapshots."""


@dataclass(frozen=True, slots=True)
class ConfigItems:
    """All items of a namespace at one revision."""

    items: Mapping[str, bytes]
    revision: int
    """Revision for ``publish(based_on=…)``."""


@dataclass(frozen=True, slots=True)
class ConfigChange(Generic[T]):
    """A new valid configuration."""

    old: T | None
    """The configuration that this watch delivered before; ``None`` in the first event."""
    new: T
    changed_paths: Sequence[str]
    """Paths of the changed values."""
    revision: int
    source: ConfigSource

    @property
    def stale(self) -> bool:
        """Whether the configuration comes from the disk cache or an older release, and so may be stale."""
        return self.source != "live"


@dataclass(frozen=True, slots=True)
class ConfigRejected:
    """A rejected configuration. The last valid one remains."""

    revision: int
    error: FolkmootError


@dataclass(frozen=True, slots=True)
class ConfigHeard:
    """Whether the store is reachable. If not, the last configuration stays in use and may be stale."""

    heard: bool


ReleaseKind = Literal["publish", "rollback", "rollout", "promote", "abort", "schema", "outside"]
"""The cause of a release. Plain puts and deletions of items are ``outside``."""


NameKind = Literal["item", "path"]
"""Whether a name is that of a configuration item, or the dotted path of a value."""

ReleaseState = Literal["pending", "stable", "failed"]
"""What the readers have found out about a release."""


ReaderState = Literal["current", "lagging", "rejected", "gone"]
"""A reader's response to the newest configuration."""


@dataclass(frozen=True, slots=True)
class Release:
    """One numbered change of a configuration."""

    number: int
    """Position in the history of the namespace, from 1."""
    kind: ReleaseKind
    target: str
    """The readers of a rollout, such as ``zone=eu 10%``, or the release that a rollback restored; else
    empty."""
    time_ms: int | None
    """Time of the release, in milliseconds since 1970. A change from outside has none on etcd."""
    author: str
    """The user that the store has authenticated. Without a login, and on etcd, the stated author."""
    stated_author: str
    """Beside an authenticated author: ``FOLKMOOT_AUTHOR`` of the publisher, or ``user@host``. Else empty."""
    message: str
    """The publisher's description."""
    paths: tuple[str, ...]
    """Paths of the changed items."""
    revision: int
    """Revision of the store that contains the release."""
    state: ReleaseState
    rejected_by: str
    """Id of the reader that has rejected it; else empty."""
    reason: str
    """That reader's reason."""


@dataclass(frozen=True, slots=True)
class ItemChange:
    """An item that differs between two releases. If only hidden parts differ, both texts are equal."""

    path: str
    before: str | None
    """The earlier text; ``None`` if the item was added."""
    after: str | None
    """The later text; ``None`` if the item was removed."""


@dataclass(frozen=True, slots=True)
class ReaderStatus:
    """The report of a reader."""

    id: str
    user: str
    """The user that the store has authenticated; empty without a login, and on etcd."""
    process: str
    """Instance id and process id, as ``instance:pid``."""
    labels: Mapping[str, str]
    release: int
    """The release that it runs; 0 for none."""
    state: ReaderState
    """Its response to the newest configuration."""
    reason: str
    """Reason for a rejection; else empty."""


@dataclass(frozen=True, slots=True)
class KeyVersion:
    """One change of a key."""

    revision: int
    value: bytes | None
    """The value; ``None`` for a deletion."""
    lease: int
    """Lease of the key, or of the deleted key; 0 for none."""
    time_ms: int | None
    """Time on the leader, in milliseconds since 1970; ``None`` if time and author were not recorded."""
    user: str
    """The authenticated user; empty without authentication."""
    address: str
    """IP address of the client; empty for the expiry of a lease, and for a Unix socket."""


@dataclass(frozen=True, slots=True)
class LockStatus:
    """One holder of a lock or of another held resource."""

    name: str
    """Name of the resource."""
    holder: Contender
    since_ms: int | None
    """Time at which it became first in the queue, in milliseconds since 1970; ``None`` on etcd. If that part
    of the history is compacted, this is the time at which it joined the queue."""
    waiters: tuple[Contender, ...]
    """The other contenders, in the order of the queue."""
    kind: str
    """``lock``, ``election``, ``blocked``, ``oversized``, ``read``, ``write``, ``semaphore``, ``job``,
    ``partition``, ``message`` or ``barrier``."""


@dataclass(frozen=True, slots=True)
class ClientActivity:
    """The connections from one address with one user."""

    address: str
    """IP address; empty for a Unix socket."""
    user: str
    """The authenticated user, or empty."""
    calls: int
    received_bytes: int
    sent_bytes: int
    connections: int
    """Connections that are open at the end."""
    watches: int
    """Watches that are open at the end."""


@dataclass(frozen=True, slots=True)
class PrefixActivity:
    """The requests to one prefix. A transaction counts for its first key."""

    prefix: str
    """Up to two leading directories, or a key without any. Empty for the prefixes beyond the first 4,096."""
    reads: int
    writes: int
    written_bytes: int
    """Size of the write requests."""


@dataclass(frozen=True, slots=True)
class Activity:
    """The load on a member: up to 100 clients and prefixes, busiest first."""

    clients: tuple[ClientActivity, ...]
    prefixes: tuple[PrefixActivity, ...]


BindLeases = Literal["none", "registrations", "all"]
"""The leases that end about a second after their process dies, instead of after their TTL."""

MissedTicks = Literal["latest", "all", "skip"]
"""Policy for ticks that could not run in time: run the latest one, run all in order, or run none."""

RunState = Literal["running", "succeeded", "failed", "interrupted"]
"""The state of a run. ``interrupted``: the runner died, lost its claim or was cancelled."""


@dataclass(frozen=True, slots=True)
class JobRun:
    """One run of a job. Times are in milliseconds since 1970."""

    tick_ms: int
    """The scheduled time."""
    attempt: int
    """Number of the attempt at this tick, from 1."""
    runner: str
    """The process that claimed the tick."""
    state: RunState
    error: str | None
    """Text of the exception, if the run failed."""
    started_ms: int
    ended_ms: int | None
    skipped: int
    """Number of ticks that were skipped just before this run."""


@dataclass(frozen=True, slots=True)
class ViewSnapshot:
    """All keys of a view at one revision."""

    revision: int
    stale: bool
    """Whether the store is unreachable, so that the keys may be outdated."""
    kvs: tuple[KeyValue, ...]
    """The keys and values, in the order of the keys."""
