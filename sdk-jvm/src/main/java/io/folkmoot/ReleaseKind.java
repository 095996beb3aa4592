package io.folkmoot;

/** The cause of a release. Plain puts and deletions of items are {@code OUTSIDE}. */
public enum ReleaseKind { PUBLISH, ROLLBACK, ROLLOUT, PROMOTE, ABORT, SCHEMA, OUTSIDE }
