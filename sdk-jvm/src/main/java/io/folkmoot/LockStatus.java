package io.folkmoot;

import java.util.List;
import org.jspecify.annotations.Nullable;

/**
 * A held lock, or an election with a leader. The store does not distinguish them.
 *
 * @param name Name of the lock or election.
 * @param sinceMs Time at which it became first in the queue, in milliseconds since 1970; null on etcd. If that part of
 * the history is compacted, this is the time at which it joined the queue.
 * @param waiters The other contenders, in the order of the queue.
 */
public record LockStatus(String name, Contender holder, @Nullable Long sinceMs, List<Contender> waiters) {}
