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

    /** Sets whether a tick runs again if its runner died; false by default. */
    public JobOptions repeat(boolean repeat) {
        this.repeat = repeat;
        return this;
    }

    /** Sets how long a claim survives without contact with the store; 15 s by default. */
    public JobOptions ttl(@Nullable Duration ttl) {
        this.ttl = Checks.duration(ttl, "ttl");
        return this;
    }

    io.folkmoot.internal.records.JobOptions toNative() {
        return new io.folkmoot.internal.records.JobOptions(timeZone, Records.toNative(missed), repeat, ttl);
    }
}
