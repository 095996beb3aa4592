package io.folkmoot;

import io.folkmoot.internal.Records;
import java.time.Duration;
import org.jspecify.annotations.Nullable;

/** Options of {@link Client#receive} and {@link Client#consume}. */
public final class ReceiveOptions {
    private Duration ttl;
    private Duration timeout;
    private Duration retryDelay;
    private Integer maxAttempts;
    private Duration timeLimit;
    private Duration grace;

    /** Creates the defaults. */
    public ReceiveOptions() {}

    /** Sets how long a message stays held without contact with the store; 15 s by default, at least 5 s. */
    public ReceiveOptions ttl(@Nullable Duration ttl) {
        this.ttl = Checks.duration(ttl, "ttl");
        return this;
    }

    /** Ends the wait for a message with {@code DeadlineExceeded} after this time; never by default. */
    public ReceiveOptions timeout(@Nullable Duration timeout) {
        this.timeout = Checks.duration(timeout, "timeout");
        return this;
    }

    /** Sets when a failed message returns; after 1 s by default. The delay doubles with each attempt, up to 5 minutes. */
    public ReceiveOptions retryDelay(@Nullable Duration retryDelay) {
        this.retryDelay = Checks.duration(retryDelay, "retryDelay");
        return this;
    }

    /** Sets the number of failed attempts after which a message becomes a dead letter; 25 by default. */
    public ReceiveOptions maxAttempts(int maxAttempts) {
        this.maxAttempts = Checks.range(maxAttempts, Integer.MAX_VALUE, "maxAttempts");
        return this;
    }

    /** Sets the time after which the work on a message is interrupted, and has failed; no limit by default. */
    public ReceiveOptions timeLimit(@Nullable Duration timeLimit) {
        this.timeLimit = Checks.duration(timeLimit, "timeLimit");
        return this;
    }

    /** Sets how long the work may continue when its consumer is stopped; 10 s by default. */
    public ReceiveOptions grace(@Nullable Duration grace) {
        this.grace = Checks.duration(grace, "grace");
        return this;
    }

    io.folkmoot.internal.records.ReceiveOptions toNative() {
        return Records.receiveOptions(ttl, timeout, retryDelay, maxAttempts, timeLimit, grace);
    }
}
