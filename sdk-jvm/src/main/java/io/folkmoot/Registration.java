package io.folkmoot;

import io.folkmoot.internal.Records;
import io.folkmoot.internal.calls.NativeRegistration;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;

/** A registered instance. It stays until it is deregistered or its client closes. */
public final class Registration implements AutoCloseable {
    private final NativeRegistration handle;
    private final Duration grace;

    Registration(NativeRegistration handle, Duration grace) {
        this.handle = handle;
        this.grace = grace;
    }

    public String id() {
        return Calls.get(handle::id);
    }

    public void setHealth(Health health) {
        setHealth(health, "");
    }

    /**
     * Sets the health with a reason, as for {@link Health#because}. While the health stays the same, a new reason is
     * written at most once a minute.
     */
    public void setHealth(Health health, String reason) {
        Calls.run(() -> handle.setHealth(Records.toNative(health), reason));
    }

    /** Returns this registration's event stream, which all callers share. It buffers up to 64 unread events. */
    public EventStream<RegistrationEvent> events() {
        return EventStream.of(Calls.get(handle::events));
    }

    /** Marks the instance as draining, and waits for {@code grace} so that clients stop sending calls. */
    public void drain(Duration grace) {
        Calls.await(drainAsync(grace));
    }

    public CompletableFuture<Void> drainAsync(Duration grace) {
        return Calls.start(call -> handle.drain(call, Checks.duration(grace, "grace")));
    }

    /** Removes the instance at once. Further calls have no effect. */
    public void deregister() {
        Calls.await(deregisterAsync());
    }

    public CompletableFuture<Void> deregisterAsync() {
        return Calls.start(handle::deregister);
    }

    /** Marks the instance as down for this reason, and removes it at once, so that its end counts as a crash. */
    public void fail(String reason) {
        Calls.await(failAsync(reason));
    }

    public CompletableFuture<Void> failAsync(String reason) {
        return Calls.start(call -> handle.fail(call, reason));
    }

    /** Drains the instance, and deregisters it. An interrupt or a cancellation ends the draining early. */
    @Override
    public void close() {
        try {
            if (!grace.isZero()) {
                drain(grace);
            }
        } catch (FolkmootException notDrained) {
            // Safe to ignore: either the thread was interrupted, or the instance is already deregistered, or the call
            // below will fail too and report the error.
        }
        Calls.awaitRelease(deregisterAsync());
    }

    public CompletableFuture<Void> closeAsync() {
        if (grace.isZero()) {
            return deregisterAsync();
        }
        var closed = drainAsync(grace).exceptionally(error -> null).thenCompose(done -> deregisterAsync());
        closed.exceptionallyCompose(error -> deregisterAsync());
        return closed;
    }
}
