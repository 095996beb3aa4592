package io.folkmoot;

/** The state of a run of a job. It is {@code INTERRUPTED} if the claim ended before a result was recorded. */
public enum RunState { RUNNING, SUCCEEDED, FAILED, INTERRUPTED }
