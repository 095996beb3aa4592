package io.folkmoot;

import org.jspecify.annotations.Nullable;

/**
 * One run of a job. Times are in milliseconds since 1970.
 *
 * @param tickMs Scheduled time of the tick.
 * @param attempt Number of this run of the tick, from 1.
 * @param runner Label of the replica that claimed the tick.
 * @param error Text of the error, if the run failed.
 * @param endedMs Time at which the result was recorded, or null if there is none.
 * @param skipped Number of ticks that were skipped just before this run.
 */
public record JobRun(
        long tickMs, int attempt, String runner, RunState state, @Nullable String error, long startedMs,
        @Nullable Long endedMs, long skipped) {}
