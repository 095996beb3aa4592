package io.folkmoot;

import java.util.List;
import org.jspecify.annotations.Nullable;

/**
 * One holder of a lock or of another recipe.
 *
 * @param name Name of the lock or election.
 * @param sinceMs Time at which it became first in the queue, in milliseconds since 1970; null on etcd. If that part of
 * the history is compacted, this is the time at which it joined the queue.
 * @param waiters The other contenders, in the order of the queue.
 * @param kind One of {@code lock}, {@code read}, {@code write}, {@code semaphore}, {@code job}, {@code partition},
 * {@code election}, {@code message}, {@code barrier} and {@code blocked}.
 */
public record LockStatus(String name, Contender holder, @Nullable Long sinceMs, List<Contender> waiters, String kind) {}
