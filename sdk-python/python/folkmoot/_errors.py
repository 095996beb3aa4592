"""All exceptions of this package.

Every exception has the attributes ``retryable`` (the same call may succeed later), ``maybe_applied`` (the
store may have applied the call) and ``endpoint`` (the member that was called). Some also have a built-in base
class: ``DeadlineExceeded`` is a ``TimeoutError``, and ``InvalidArgument`` a ``ValueError``.
"""

from __future__ import annotations

import json
from typing import Any, ClassVar


class FolkmootError(Exception):
    """Base class of all errors of the store and the client."""

    code: ClassVar[str] = "INTERNAL"
    """A stable name for logs and metrics."""

    message: str
    """Description of the error, without code and endpoint."""
    retryable: bool
    """Whether the same call may succeed later."""
    maybe_applied: bool
    """Whether the store may have applied the call despite the error."""
    endpoint: str | None
    """The member that was called, if any."""
    details: dict[str, Any]
    """Further details, which depend on the class."""

    def __init__(
        self,
        message: str,
        *,
        retryable: bool = False,
        maybe_applied: bool = False,
        endpoint: str | None = None,
        details: dict[str, Any] | None = None,
    ) -> None:
        super().__init__(message)
        self.message = message
        self.retryable = retryable
        self.maybe_applied = maybe_applied
        self.endpoint = endpoint
        self.details = {} if details is None else details

    def __str__(self) -> str:
        where = "" if self.endpoint is None else f" endpoint={self.endpoint}"
        return f"{self.message}{where} code={self.code}"

    def __reduce__(self) -> tuple[Any, ...]:
        return _restore, (
            type(self),
            self.message,
            self.retryable,
            self.maybe_applied,
            self.endpoint,
            self.details,
        )


def _restore(
    kind: type[FolkmootError],
    message: str,
    retryable: bool,
    maybe_applied: bool,
    endpoint: str | None,
    details: dict[str, Any],
) -> FolkmootError:
    return kind(message, retryable=retryable, maybe_applied=maybe_applied, endpoint=endpoint, details=details)


class DeadlineExceeded(FolkmootError, TimeoutError):
    """The call timed out. A write may have been applied."""

    code = "DEADLINE_EXCEEDED"


class Unavailable(FolkmootError, ConnectionError):
    """No member was able to serve the call. Nothing was applied."""

    code = "UNAVAILABLE"


class Ambiguous(FolkmootError):
    """The outcome of a write is unknown. It may have been applied, or may be applied later."""

    code = "AMBIGUOUS"


class CallCancelled(FolkmootError):
    """The store cancelled the call."""

    code = "CANCELLED"


class AuthError(FolkmootError):
    """Base class: authentication failed, or a permission is missing."""


class AuthFailed(AuthError):
    """The store rejected the name and password, or the certificate."""

    code = "AUTH_FAILED"


class PermissionDenied(AuthError, PermissionError):
    """The user has no permission for this call."""

    code = "PERMISSION_DENIED"


class SessionError(FolkmootError):
    """Base class: the session is lost, or belongs to another process."""


class SessionLost(SessionError):
    """The session is lost, and with it all its locks and leaderships."""

    code = "SESSION_LOST"


class ForkedError(SessionError):
    """The object was created before a fork, and cannot be used in the child."""

    code = "FORKED"


class LockError(FolkmootError):
    """Base class: the lock or leadership is not held."""


class NotHeld(LockError):
    """The lock was never acquired, or is no longer held."""

    code = "NOT_HELD"


class NotLeader(LockError):
    """The caller is not the leader, or has lost the leadership."""

    code = "NOT_LEADER"


class WouldBlock(LockError):
    """The lock has a holder or waiters, and the call does not wait."""

    code = "WOULD_BLOCK"


class TxnError(FolkmootError):
    """Base class: a transaction was rejected."""


class Conflict(TxnError):
    """The data was changed concurrently."""

    code = "CONFLICT"


class TooManyOps(TxnError):
    """The transaction has too many operations."""

    code = "TOO_MANY_OPS"


class WatchError(FolkmootError):
    """Base class: a watch cannot continue."""


class Compacted(WatchError):
    """The requested revision has been compacted."""

    code = "COMPACTED"

    @property
    def compact_revision(self) -> int:
        """The oldest revision that can be read; 0 if unknown."""
        return int(self.details.get("compact_revision", 0))


class Overflow(WatchError):
    """The buffer of the watch was full because the consumer was too slow."""

    code = "OVERFLOW"

    @property
    def resume_revision(self) -> int:
        """The revision from which to continue; 0 if unknown."""
        return int(self.details.get("resume_revision", 0))


class ClusterReset(WatchError):
    """The store was replaced, or restored from a backup."""

    code = "CLUSTER_RESET"


class StaleRead(FolkmootError):
    """All members that responded returned older data than this client has already seen."""

    code = "STALE_READ"


class ConfigError(FolkmootError, ValueError):
    """Base class: a configuration is invalid."""


class InvalidConfig(ConfigError):
    """The configuration does not parse, or does not fit its model."""

    code = "INVALID_CONFIG"


class Rejected(ConfigError):
    """The validator rejected the configuration."""

    code = "REJECTED"


class NoInstances(FolkmootError, LookupError):
    """The service has no available instance."""

    code = "NO_INSTANCES"


class AlreadyRegistered(FolkmootError):
    """Another client has registered an instance with this id."""

    code = "ALREADY_REGISTERED"


class InvalidArgument(FolkmootError, ValueError):
    """The client or the store rejected an argument as invalid."""

    code = "INVALID_ARGUMENT"


class LeaseNotFound(FolkmootError, LookupError):
    """The lease does not exist."""

    code = "LEASE_NOT_FOUND"


class NotFound(FolkmootError, LookupError):
    """The object does not exist."""

    code = "NOT_FOUND"


class AlreadyExists(FolkmootError):
    """The object already exists."""

    code = "ALREADY_EXISTS"


class FailedPrecondition(FolkmootError):
    """The state of the store does not allow the call."""

    code = "FAILED_PRECONDITION"


class ResourceExhausted(FolkmootError):
    """The store is full, or a limit is reached."""

    code = "RESOURCE_EXHAUSTED"


class Closed(FolkmootError):
    """The client, session or stream was closed."""

    code = "CLOSED"


class InternalError(FolkmootError, RuntimeError):
    """A bug in the client or in the store."""

    code = "INTERNAL"


def _leaves(kind: type[FolkmootError]) -> dict[str, type[FolkmootError]]:
    classes: dict[str, type[FolkmootError]] = {}
    for child in kind.__subclasses__():
        if "code" in vars(child):
            classes[child.code] = child
        classes |= _leaves(child)
    return classes


_BY_CODE = _leaves(FolkmootError)


def from_native(
    code: str,
    message: str,
    retryable: bool,
    maybe_applied: bool,
    endpoint: str | None,
    details: str,
) -> FolkmootError:
    """Return the exception for an error of the native part."""
    return _BY_CODE.get(code, InternalError)(
        message,
        retryable=retryable,
        maybe_applied=maybe_applied,
        endpoint=endpoint,
        details=json.loads(details),
    )
