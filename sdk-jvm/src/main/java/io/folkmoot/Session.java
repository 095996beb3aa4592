package io.folkmoot;

import io.folkmoot.internal.Records;
import io.folkmoot.internal.calls.Failure;
import io.folkmoot.internal.calls.NativeSession;
import io.folkmoot.internal.records.WaiterOptions;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;

/**
 * A lease that native threads keep alive, even during a garbage collection pause.
 *
 * <p>Locks and leaderships end with their session. A lost session stays lost; open a new one.
 */
public final class Session implements AutoCloseable {
    private final NativeSession handle;

    Session(NativeSession handle) {
        this.handle = handle;
    }

    public long lease() {
        return Calls.get(handle::lease);
    }

    public Duration ttl() {
        return Calls.get(handle::ttl);
    }

    /** Returns how long the session is certain to last without another keepalive. */
    public Duration remaining() {
        return Calls.get(handle::remaining);
    }

    /** Returns the last known state. Call {@link #check} before relying on the session. */
    public SessionState state() {
        return Records.of(Calls.get(handle::state));
    }

    /** Streams the current state, then each change, until the session ends. */
    public EventStream<SessionState> states() {
        return EventStream.of(Calls.get(handle::states));
    }

    /** Throws if the session is over. Sends no request. */
    public void check() {
        Calls.run(handle::check);
    }

    /** Waits until the session is over, and returns the reason. */
    public FolkmootException lost() {
        return Calls.await(lostAsync());
    }

    public CompletableFuture<FolkmootException> lostAsync() {
        return Calls.start(handle::lost, (Failure reason) -> FolkmootException.of(reason));
    }

    public Mutex mutex(String name) {
        return mutex(name, "", Duration.ZERO);
    }

    /**
     * Returns the lock with this name.
     *
     * @param owner label shown to clients that list the holder and waiters
     * @param lockDelay extra wait after the previous holder has lost its session
     */
    public Mutex mutex(String name, String owner, Duration lockDelay) {
        var options = new WaiterOptions(Bytes.of(owner).array, Checks.duration(lockDelay, "lockDelay"));
        return new Mutex(Calls.get(() -> handle.mutex(name, options)));
    }

    public Election election(String name) {
        return new Election(Calls.get(() -> handle.election(name)));
    }

    /** Stops the keepalives without revoking the lease. Its keys remain for the TTL. */
    public void detach() {
        Calls.run(handle::detach);
    }

    /** Revokes the lease, which releases all locks. Waits at most 5 s; on failure, the lease is left to expire. */
    @Override
    public void close() {
        Calls.awaitRelease(closeAsync());
    }

    public CompletableFuture<Void> closeAsync() {
        return Calls.start(handle::revoke);
    }
}
