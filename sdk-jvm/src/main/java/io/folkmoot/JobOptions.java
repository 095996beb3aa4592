package io.folkmoot;

import io.folkmoot.internal.Records;
import java.time.Duration;
import org.jspecify.annotations.Nullable;

/** Options of {@link Client#every}. */
public final class JobOptions {
    private String timeZone;
    private MissedTicks missed = MissedTicks.LATEST;
    private boolean repeat;
    private Duration ttl;
    private Duration timeLimit;
    private Duration grace;
    private int retries;
    private Duration retryDelay;

    /** Creates the defaults. */
    public JobOptions() {}

    /** Sets the time zone of a cron expression, such as {@code Europe/Berlin}; UTC by default. */
    public JobOptions timeZone(@Nullable String timeZone) {
        this.timeZone = timeZone;
        return this;
    }

    /** Sets which missed ticks still run; the latest by default. */
    public JobOptions missed(MissedTicks missed) {
        this.missed = missed;
        return this;
    }

    /** Sets whether a tick runs again if its runner died, or if it failed in an outage; false by default. */
    public JobOptions repeat(boolean repeat) {
        this.repeat = repeat;
        return this;
    }

    /** Sets how long a claim survives without contact with the store; 15 s by default. */
    public JobOptions ttl(@Nullable Duration ttl) {
        this.ttl = Checks.duration(ttl, "ttl");
        return this;
    }

    /** Sets the time after which a run is interrupted, and recorded as failed; no limit by default. */
    public JobOptions timeLimit(@Nullable Duration timeLimit) {
        this.timeLimit = Checks.duration(timeLimit, "timeLimit");
        return this;
    }

    /** Sets how long a running tick may continue when the job is stopped; not at all by default. */
    public JobOptions grace(@Nullable Duration grace) {
        this.grace = Checks.duration(grace, "grace");
        return this;
    }

    /** Sets how often a failed tick runs again; never by default. Later ticks wait for these retries. */
    public JobOptions retries(int retries) {
        this.retries = Checks.range(retries, Integer.MAX_VALUE, "retries");
        return this;
    }

    /** Sets the delay before the first retry; 1 s by default. It doubles with each attempt, up to 5 minutes. */
    public JobOptions retryDelay(@Nullable Duration retryDelay) {
        this.retryDelay = Checks.duration(retryDelay, "retryDelay");
        return this;
    }

    io.folkmoot.internal.records.JobOptions toNative() {
        return Records.jobOptions(timeZone, missed, repeat, ttl, timeLimit, grace, retries, retryDelay);
    }
}
