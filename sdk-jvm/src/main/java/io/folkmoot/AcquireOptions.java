package io.folkmoot;

import java.time.Duration;
import org.jspecify.annotations.Nullable;

/** Options of a lock, leadership or double barrier that has a session of its own. */
public final class AcquireOptions {
    private String value = "";
    private Duration ttl, timeout;

    /** Creates the defaults. */
    public AcquireOptions() {}

    /** Sets the label of a lock's owner, or the value that a leader publishes; {@code instance:pid} by default. */
    public AcquireOptions value(String value) {
        this.value = value;
        return this;
    }

    /** Sets how long it survives without contact with the store; 15 s by default, at least 5 s. */
    public AcquireOptions ttl(@Nullable Duration ttl) {
        this.ttl = Checks.duration(ttl, "ttl");
        return this;
    }

    /** Ends the wait with {@code DeadlineExceeded} after this time; never by default. */
    public AcquireOptions timeout(@Nullable Duration timeout) {
        this.timeout = Checks.duration(timeout, "timeout");
        return this;
    }

    io.folkmoot.internal.records.AcquireOptions toNative() {
        return new io.folkmoot.internal.records.AcquireOptions(Bytes.of(value).array, ttl, timeout);
    }
}
