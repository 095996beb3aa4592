package io.folkmoot;

import java.util.List;

/**
 * The content of a {@link View} at one revision.
 *
 * @param stale Whether the store is unreachable, so that newer changes may be missing.
 * @param kvs The keys, in ascending order.
 */
public record ViewSnapshot(long revision, boolean stale, List<KeyValue> kvs) {}
