package io.folkmoot;

/** Selects which ticks of a job still run after their time has passed. */
public enum MissedTicks {
    /** Runs the most recent one. */
    LATEST,
    /** Runs all of them, in order. */
    ALL,
    /** Runs none, and waits for the next tick. */
    SKIP
}
