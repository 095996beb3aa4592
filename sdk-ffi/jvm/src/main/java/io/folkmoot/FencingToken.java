package io.folkmoot;

/** Identifies one holder of a lock. A resource rejects revisions below the highest that it has seen. */
public record FencingToken(long clusterId, long revision, Bytes key) {}
