package io.folkmoot;

/** What the readers have found out about a release. */
public enum ReleaseState { PENDING, STABLE, FAILED }
