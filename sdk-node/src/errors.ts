/**
 * All errors of this package. A failed call rejects with a {@link FolkmootError}, which has a stable `code`.
 * An aborted call rejects with the reason of its signal, and an invalid argument causes a `TypeError` or
 * `RangeError`.
 */

/** Base class of all errors of the store and the client. */
export class FolkmootError extends Error {
  override name = 'FolkmootError'
  /** Stable name of the error for logs and metrics, such as `UNAVAILABLE`. */
  readonly code: string
  /** Whether the same call may succeed later. */
  readonly retryable: boolean
  /** Whether the store may have applied the call despite the error. */
  readonly maybeApplied: boolean
  /** The member that was called, if any. */
  readonly endpoint: string | undefined
  /** Further details, which depend on the code. */
  readonly details: Readonly<Record<string, unknown>>

  /** @internal */
  constructor(said: Said) {
    super(said.endpoint ? `${said.message} endpoint=${said.endpoint}` : said.message)
    this.code = said.code
    this.retryable = said.retryable
    this.maybeApplied = said.maybeApplied
    this.endpoint = said.endpoint ?? undefined
    this.details = said.details ?? {}
  }
}

/** @internal */
export interface Said {
  code: string
  message: string
  retryable: boolean
  maybeApplied: boolean
  endpoint?: string | null
  details?: Record<string, unknown>
}

/** The call timed out. A write may have been applied. */
export class DeadlineExceededError extends FolkmootError {
  override name = 'DeadlineExceededError'
}
/** No member was able to serve the call. Nothing was applied. */
export class UnavailableError extends FolkmootError {
  override name = 'UnavailableError'
}
/** The outcome of a write is unknown. It may have been applied, or may be applied later. */
export class AmbiguousError extends FolkmootError {
  override name = 'AmbiguousError'
}
/** The store rejected the user name, password or certificate, or the user has no permission for the call. */
export class AuthError extends FolkmootError {
  override name = 'AuthError'
}
/** Base class: the session is lost. */
export class SessionError extends FolkmootError {
  override name = 'SessionError'
}
/** The session is lost, and with it all its locks and leaderships. */
export class SessionLostError extends SessionError {
  override name = 'SessionLostError'
}
/** Base class: the lock or leadership is not held. */
export class LockError extends FolkmootError {
  override name = 'LockError'
}
/** The lock was never acquired, or is no longer held. */
export class NotHeldError extends LockError {
  override name = 'NotHeldError'
}
/** The caller is not the leader, or has lost the leadership. */
export class NotLeaderError extends LockError {
  override name = 'NotLeaderError'
}
/** The lock has a holder or waiters, and the call does not wait. */
export class WouldBlockError extends LockError {
  override name = 'WouldBlockError'
}
/** A transaction was rejected. */
export class TxnError extends FolkmootError {
  override name = 'TxnError'
}
/** The data was changed concurrently. */
export class ConflictError extends TxnError {
  override name = 'ConflictError'
}
/** A watch cannot continue. */
export class WatchError extends FolkmootError {
  override name = 'WatchError'
}
/** The requested revision has been compacted. */
export class CompactedError extends WatchError {
  override name = 'CompactedError'
  /** The oldest revision that can be read; 0 if unknown. */
  get compactRevision(): bigint {
    return BigInt((this.details['compact_revision'] as number | undefined) ?? 0)
  }
}
/** The buffer of a watch was full because the consumer was too slow. */
export class OverflowError extends WatchError {
  override name = 'OverflowError'
  /** The revision from which to continue; 0 if unknown. */
  get resumeRevision(): bigint {
    return BigInt((this.details['resume_revision'] as number | undefined) ?? 0)
  }
}
/** A configuration does not parse, or was rejected by the validator. */
export class ConfigError extends FolkmootError {
  override name = 'ConfigError'
}
/** The service has no available instance, or another client has registered the id. */
export class RegistryError extends FolkmootError {
  override name = 'RegistryError'
}
/** The client or the store rejected an argument as invalid. */
export class InvalidArgumentError extends FolkmootError {
  override name = 'InvalidArgumentError'
}
/** The client, session or stream was closed. */
export class ClosedError extends FolkmootError {
  override name = 'ClosedError'
}

const CLASSES: Readonly<Record<string, new (said: Said) => FolkmootError>> = {
  DEADLINE_EXCEEDED: DeadlineExceededError,
  UNAVAILABLE: UnavailableError,
  AMBIGUOUS: AmbiguousError,
  AUTH_FAILED: AuthError,
  PERMISSION_DENIED: AuthError,
  SESSION_LOST: SessionLostError,
  FORKED: SessionError,
  NOT_HELD: NotHeldError,
  NOT_LEADER: NotLeaderError,
  WOULD_BLOCK: WouldBlockError,
  CONFLICT: ConflictError,
  TOO_MANY_OPS: TxnError,
  COMPACTED: CompactedError,
  OVERFLOW: OverflowError,
  CLUSTER_RESET: WatchError,
  INVALID_CONFIG: ConfigError,
  REJECTED: ConfigError,
  NO_INSTANCES: RegistryError,
  ALREADY_REGISTERED: RegistryError,
  INVALID_ARGUMENT: InvalidArgumentError,
  CLOSED: ClosedError,
}

function made(said: Said): FolkmootError {
  return new (CLASSES[said.code] ?? FolkmootError)(said)
}

/** @internal Creates an error that originates in TypeScript rather than in the native layer. */
export function errorWith(code: string, message: string): FolkmootError {
  return made({ code, message, retryable: false, maybeApplied: false })
}

/** @internal Creates an error from the JSON text of the native layer. */
export function errorOf(text: string): FolkmootError {
  try {
    return made(JSON.parse(text) as Said)
  } catch {
    return errorWith('INTERNAL', text)
  }
}

/** @internal Converts anything that the native layer throws. */
export function translated(thrown: unknown): unknown {
  if (!(thrown instanceof Error)) return thrown
  if (thrown instanceof FolkmootError) return thrown
  if (!thrown.message.startsWith('{"')) return thrown
  const error = errorOf(thrown.message)
  error.cause = thrown
  return error
}
