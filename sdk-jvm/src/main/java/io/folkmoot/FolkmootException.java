package io.folkmoot;

import io.folkmoot.internal.calls.Failure;
import org.jspecify.annotations.Nullable;

/** Base class of all errors of the client. Each code has one subclass. */
@SuppressWarnings("serial")
public abstract sealed class FolkmootException extends RuntimeException {
    private final String code;
    private final boolean retryable;
    private final boolean maybeApplied;
    private final String endpoint;
    final long revision;

    private FolkmootException(Failure failure) {
        super(failure.getText());
        code = failure.getCode();
        retryable = failure.getRetryable();
        maybeApplied = failure.getMaybeApplied();
        endpoint = failure.getEndpoint();
        revision = failure.getRevision();
    }

    /** Returns the name of the error, such as {@code UNAVAILABLE}. It is the same in all SDKs. */
    public String code() {
        return code;
    }

    /** Returns whether the same call may succeed later. */
    public boolean isRetryable() {
        return retryable;
    }

    /** Returns whether a write may have been applied in spite of the error. */
    public boolean maybeApplied() {
        return maybeApplied;
    }

    /** Returns the endpoint at which the call failed, if there is one. */
    public @Nullable String endpoint() {
        return endpoint;
    }

    static FolkmootException of(String code, String text, boolean maybeApplied) {
        return of(new Failure(code, text + " code=" + code, false, maybeApplied, null, 0));
    }

    static FolkmootException of(Failure failure) {
        return switch (failure.getCode()) {
            case "CANCELLED" -> new Cancelled(failure);
            case "DEADLINE_EXCEEDED" -> new DeadlineExceeded(failure);
            case "UNAVAILABLE" -> new Unavailable(failure);
            case "AMBIGUOUS" -> new Ambiguous(failure);
            case "AUTH_FAILED" -> new AuthFailed(failure);
            case "PERMISSION_DENIED" -> new PermissionDenied(failure);
            case "SESSION_LOST" -> new SessionLost(failure);
            case "FORKED" -> new Forked(failure);
            case "NOT_HELD" -> new NotHeld(failure);
            case "NOT_LEADER" -> new NotLeader(failure);
            case "WOULD_BLOCK" -> new WouldBlock(failure);
            case "CONFLICT" -> new Conflict(failure);
            case "TOO_MANY_OPS" -> new TooManyOps(failure);
            case "COMPACTED" -> new Compacted(failure);
            case "OVERFLOW" -> new Overflow(failure);
            case "CLUSTER_RESET" -> new ClusterReset(failure);
            case "STALE_READ" -> new StaleRead(failure);
            case "INVALID_CONFIG" -> new InvalidConfig(failure);
            case "REJECTED" -> new Rejected(failure);
            case "NO_INSTANCES" -> new NoInstances(failure);
            case "ALREADY_REGISTERED" -> new AlreadyRegistered(failure);
            case "INVALID_ARGUMENT" -> new InvalidArgument(failure);
            case "LEASE_NOT_FOUND" -> new LeaseNotFound(failure);
            case "NOT_FOUND" -> new NotFound(failure);
            case "ALREADY_EXISTS" -> new AlreadyExists(failure);
            case "FAILED_PRECONDITION" -> new FailedPrecondition(failure);
            case "RESOURCE_EXHAUSTED" -> new ResourceExhausted(failure);
            case "CLOSED" -> new Closed(failure);
            default -> new Internal(failure);
        };
    }

    /** The call was cancelled. */
    public static final class Cancelled extends FolkmootException {
        private Cancelled(Failure failure) {
            super(failure);
        }
    }

    /** The call timed out; a write may have been applied. */
    public static final class DeadlineExceeded extends FolkmootException {
        private DeadlineExceeded(Failure failure) {
            super(failure);
        }
    }

    /** No member was able to serve the call; nothing was applied. */
    public static final class Unavailable extends FolkmootException {
        private Unavailable(Failure failure) {
            super(failure);
        }
    }

    /** The outcome of a write is unknown. */
    public static final class Ambiguous extends FolkmootException {
        private Ambiguous(Failure failure) {
            super(failure);
        }
    }

    /** The store rejected the name and password, or the certificate. */
    public static final class AuthFailed extends FolkmootException {
        private AuthFailed(Failure failure) {
            super(failure);
        }
    }

    /** The user has no permission for this call. */
    public static final class PermissionDenied extends FolkmootException {
        private PermissionDenied(Failure failure) {
            super(failure);
        }
    }

    /** The session is lost, and with it all its locks and leaderships. */
    public static final class SessionLost extends FolkmootException {
        private SessionLost(Failure failure) {
            super(failure);
        }
    }

    /** The object was created before a fork and is used in the child. */
    public static final class Forked extends FolkmootException {
        private Forked(Failure failure) {
            super(failure);
        }
    }

    /** The lock was never acquired, or is no longer held. */
    public static final class NotHeld extends FolkmootException {
        private NotHeld(Failure failure) {
            super(failure);
        }
    }

    /** The caller is not the leader, or has lost the leadership. */
    public static final class NotLeader extends FolkmootException {
        private NotLeader(Failure failure) {
            super(failure);
        }
    }

    /** The lock has a holder or waiters, and the call does not wait. */
    public static final class WouldBlock extends FolkmootException {
        private WouldBlock(Failure failure) {
            super(failure);
        }
    }

    /** The data was changed concurrently. */
    public static final class Conflict extends FolkmootException {
        private Conflict(Failure failure) {
            super(failure);
        }
    }

    /** The transaction has too many operations. */
    public static final class TooManyOps extends FolkmootException {
        private TooManyOps(Failure failure) {
            super(failure);
        }
    }

    /** The requested revision has been compacted. */
    public static final class Compacted extends FolkmootException {
        private Compacted(Failure failure) {
            super(failure);
        }

        /** Returns the oldest revision that can still be read. */
        public long compactRevision() {
            return revision;
        }
    }

    /** The buffer of a watch was full because the consumer was too slow. */
    public static final class Overflow extends FolkmootException {
        private Overflow(Failure failure) {
            super(failure);
        }

        /** Returns the revision from which a new watch misses no event. */
        public long resumeRevision() {
            return revision;
        }
    }

    /** The store was replaced, or restored from a backup. */
    public static final class ClusterReset extends FolkmootException {
        private ClusterReset(Failure failure) {
            super(failure);
        }
    }

    /** All members that responded returned older data than this client has already seen. */
    public static final class StaleRead extends FolkmootException {
        private StaleRead(Failure failure) {
            super(failure);
        }
    }

    /** The configuration does not parse, or does not fit its type. */
    public static final class InvalidConfig extends FolkmootException {
        private InvalidConfig(Failure failure) {
            super(failure);
        }
    }

    /** The validator rejected the configuration. */
    public static final class Rejected extends FolkmootException {
        private Rejected(Failure failure) {
            super(failure);
        }
    }

    /** The service has no available instance. */
    public static final class NoInstances extends FolkmootException {
        private NoInstances(Failure failure) {
            super(failure);
        }
    }

    /** Another client has registered an instance with this id. */
    public static final class AlreadyRegistered extends FolkmootException {
        private AlreadyRegistered(Failure failure) {
            super(failure);
        }
    }

    /** The client or the store rejected an argument as invalid. */
    public static final class InvalidArgument extends FolkmootException {
        private InvalidArgument(Failure failure) {
            super(failure);
        }
    }

    /** The lease does not exist. */
    public static final class LeaseNotFound extends FolkmootException {
        private LeaseNotFound(Failure failure) {
            super(failure);
        }
    }

    /** The object does not exist. */
    public static final class NotFound extends FolkmootException {
        private NotFound(Failure failure) {
            super(failure);
        }
    }

    /** The object already exists. */
    public static final class AlreadyExists extends FolkmootException {
        private AlreadyExists(Failure failure) {
            super(failure);
        }
    }

    /** The state of the store does not allow the call. */
    public static final class FailedPrecondition extends FolkmootException {
        private FailedPrecondition(Failure failure) {
            super(failure);
        }
    }

    /** The store is full, or a limit is reached. */
    public static final class ResourceExhausted extends FolkmootException {
        private ResourceExhausted(Failure failure) {
            super(failure);
        }
    }

    /** The client, session or stream was closed. */
    public static final class Closed extends FolkmootException {
        private Closed(Failure failure) {
            super(failure);
        }
    }

    /** A bug in the client or in the store. */
    public static final class Internal extends FolkmootException {
        private Internal(Failure failure) {
            super(failure);
        }
    }
}
