package io.folkmoot.spring;

import io.folkmoot.Client;
import io.folkmoot.MissedTicks;
import io.folkmoot.Tick;
import java.lang.annotation.Documented;
import java.lang.annotation.ElementType;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;

/**
 * Runs a method of a singleton for each tick of a schedule, in one of the replicas; see {@link Client#every}.
 *
 * <p>The method returns {@code void}, and takes a {@link Tick} or nothing. A lost claim, the time limit and the end
 * of the grace interrupt it. All texts may contain placeholders.
 */
@Documented
@Retention(RetentionPolicy.RUNTIME)
@Target(ElementType.METHOD)
public @interface Every {
    /** The job's key prefix in the store. A service's replicas share the ticks, and another service can't start. */
    String name();

    /** An interval such as {@code 1h30m}, or a cron expression with 5 or 6 fields. */
    String schedule();

    /** The time zone of a cron expression, such as {@code Europe/Berlin}; UTC by default. */
    String timeZone() default "";

    /** The missed ticks that still run. */
    MissedTicks missed() default MissedTicks.LATEST;

    /** Whether a tick runs again if its runner died, or if it failed in an outage. */
    boolean repeat() default false;

    /** The time for which a claim survives without contact with the store. */
    String ttl() default "15s";

    /** The time after which a run is interrupted, and recorded as failed; no limit by default. */
    String timeLimit() default "";

    /** The time for which a running tick may continue at a shutdown. */
    String grace() default "10s";

    /** How often a failed tick runs again. Later ticks wait for these retries. */
    int retries() default 0;

    /** The delay before the first retry. It doubles with each attempt, up to 5 minutes. */
    String retryDelay() default "1s";
}
