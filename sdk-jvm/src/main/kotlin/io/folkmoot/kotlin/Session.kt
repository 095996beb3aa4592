package io.folkmoot.kotlin

import io.folkmoot.Bytes
import io.folkmoot.Contender
import io.folkmoot.FencingToken
import io.folkmoot.FolkmootException
import io.folkmoot.Leader
import io.folkmoot.LeaderEvent
import io.folkmoot.SessionState
import io.folkmoot.recordFailureAsync
import io.folkmoot.shouldRetryAfter
import java.util.concurrent.atomic.AtomicLong
import kotlin.coroutines.AbstractCoroutineContextElement
import kotlin.coroutines.CoroutineContext
import kotlin.jvm.optionals.getOrNull
import kotlin.time.Duration
import kotlin.time.toJavaDuration
import kotlin.time.toKotlinDuration
import kotlinx.coroutines.coroutineScope
import kotlinx.coroutines.currentCoroutineContext
import kotlinx.coroutines.ensureActive
import kotlinx.coroutines.launch
import kotlinx.coroutines.withContext

/**
 * A lease that native threads keep alive, even while all dispatchers are busy.
 *
 * Locks and leaderships end with their session. A lost session stays lost; open a new one.
 */
public class Session internal constructor(private val java: io.folkmoot.Session) : SuspendCloseable {
    public val lease: Long get() = java.lease()

    public val ttl: Duration get() = java.ttl().toKotlinDuration()

    /** How long the session is certain to last without another keepalive. */
    public val remaining: Duration get() = java.remaining().toKotlinDuration()

    /** The last known state. Call [check] before relying on the session. */
    public val state: SessionState get() = java.state()

    /** Streams the current state, then each change, until the session ends. */
    public fun states(): Events<SessionState> = Events { Receiver(java.states()) }

    /** Throws if the session is over. Sends no request. */
    public fun check(): Unit = java.check()

    /** Waits until the session is over, and returns the reason. */
    public suspend fun lost(): FolkmootException = java.lostAsync().await()

    /**
     * Returns the lock with this name.
     *
     * @param owner label shown to clients that list the holder and waiters
     * @param lockDelay extra wait after the previous holder has lost its session
     */
    public fun mutex(name: String, owner: String = "", lockDelay: Duration = Duration.ZERO): Mutex =
        Mutex(java.mutex(name, owner, lockDelay.toJavaDuration()), name)

    public fun election(name: String): Election = Election(java.election(name))

    /** Stops the keepalives without revoking the lease. Its keys remain for the TTL. */
    public fun detach(): Unit = java.detach()

    /** Revokes the lease, which releases all locks. Waits at most 5 s; on failure, the lease is left to expire. */
    override suspend fun close() {
        java.closeAsync().await()
    }
}

/**
 * A held lock, leadership, tick, partition or message. It stays held until it is released or its session ends.
 *
 * A process that is paused for longer than its session's TTL resumes unaware that it is no longer the holder. So write
 * to the store with [txn], and send [token] to other resources.
 */
public sealed class Held(private val java: io.folkmoot.Held) : SuspendCloseable {
    /** The fencing token. Its revision is greater than those of all earlier holders. */
    public val token: FencingToken get() = java.token()

    /** The key of this holder in the store. */
    public val key: Bytes get() = java.key()

    /**
     * Throws if the resource was released, or the session has ended. This check sends no request, so it
     * detects a deleted key only within scoped work, or while the loss is awaited.
     */
    public fun check(): Unit = java.check()

    internal fun shouldRetry(failure: Throwable) = java.shouldRetryAfter(failure)

    internal suspend fun recordFailure() {
        java.recordFailureAsync().await()
    }

    /** Returns a transaction that the store rejects once the resource is lost. */
    public fun txn(): Txn = Txn(java.txn())

    /** Waits until the resource is lost, and returns the reason; null after a normal release. */
    public suspend fun lost(): FolkmootException? = java.lostAsync().await().getOrNull()

    /**
     * Releases the resource, unless already released. Throws if it was lost earlier, because the caller's
     * work may then have run unprotected.
     */
    override suspend fun close() {
        java.closeAsync().await()
    }
}

/** Identifies the enclosing `withLock` calls, by the name of their lock. Ids are negative, unlike those of threads. */
private class Callers(val ids: Map<String, Long>) : AbstractCoroutineContextElement(Callers) {
    companion object : CoroutineContext.Key<Callers> {
        val last = AtomicLong()
    }
}

internal suspend fun callerOf(name: String): Long = currentCoroutineContext()[Callers]?.ids?.get(name) ?: 0

internal suspend fun <T> scoped(name: String, lock: suspend () -> Guard, block: suspend (Guard) -> T): T {
    val ids = mapOf(name to Callers.last.decrementAndGet()) + currentCoroutineContext()[Callers]?.ids.orEmpty()
    return withContext(Callers(ids)) { lock().runUntilLost(block) }
}

/** Runs [block] under a leadership, and again for as long as the native library decides so. */
internal suspend fun <H : Held, T> untilDone(acquire: suspend () -> H, block: suspend (H) -> T): T {
    while (true) {
        val held = acquire()
        try {
            return held.runUntilLost {
                try {
                    block(it)
                } catch (error: Throwable) {
                    currentCoroutineContext().ensureActive()
                    it.recordFailure()
                    throw error
                }
            }
        } catch (error: Throwable) {
            currentCoroutineContext().ensureActive()
            if (!held.shouldRetry(error)) throw error
        }
    }
}

private suspend fun <H : Held, T> H.runUntilLost(block: suspend (H) -> T): T = use { it.untilLost(block) }

/** Runs [block]. If this resource is lost, cancels the block, waits for it, and throws the reason. */
internal suspend fun <H : Held, T> H.untilLost(block: suspend (H) -> T): T = coroutineScope {
    val watcher = launch { lost()?.let { throw it } }
    block(this@untilLost).also { watcher.cancel() }
}

/** A held lock. */
public class Guard internal constructor(private val java: io.folkmoot.Guard) : Held(java) {
    /** Releases the lock, and returns whether it was still held. Cancelling does not stop the release. */
    public suspend fun unlock(): Boolean = java.unlockAsync().await()

    /** Keeps the lock until the session ends, even if this guard is closed. */
    public fun detach(): Unit = java.detach()
}

/** A held leadership. */
public class Leadership internal constructor(private val java: io.folkmoot.Leadership) : Held(java) {
    /** Changes the published value. */
    public suspend fun proclaim(value: String) {
        java.proclaimAsync(value).await()
    }

    /** Resigns, and returns whether the leadership was still held. Cancelling does not stop the release. */
    public suspend fun resign(): Boolean = java.resignAsync().await()
}

/** A distributed lock. It is granted in request order, and is not reentrant. */
public class Mutex internal constructor(private val java: io.folkmoot.Mutex, private val name: String) {
    /** Runs [block] under the lock. If the lock is lost, cancels the block and throws the reason. */
    public suspend fun <T> withLock(timeout: Duration? = null, block: suspend (Guard) -> T): T =
        scoped(name, { lock(timeout) }, block)

    /**
     * Waits for the lock. After [timeout], leaves the queue and fails with `DeadlineExceeded`.
     *
     * Prefer [timeout] to `withTimeout`, which can time out just after the lock was acquired and discard the guard.
     */
    public suspend fun lock(timeout: Duration? = null): Guard =
        Guard(java.lockAsync(timeout?.toJavaDuration(), callerOf(name)).await { it.unlockAsync() })

    /** Acquires the lock if it has no holder and no waiter, and otherwise fails with `WouldBlock`. */
    public suspend fun tryLock(): Guard = Guard(java.tryLockAsync().await { it.unlockAsync() })

    /** Returns the holder and the waiters, in order. */
    public suspend fun contenders(): List<Contender> = java.contendersAsync().await()
}

/** An election of one leader. Candidates lead in the order of their arrival. */
public class Election internal constructor(private val java: io.folkmoot.Election) {
    /** Runs [block] as the leader. If the leadership is lost, cancels the block and throws the reason. */
    public suspend fun <T> withLeadership(
        value: String,
        timeout: Duration? = null,
        block: suspend (Leadership) -> T,
    ): T = campaign(value, timeout).runUntilLost(block)

    /** Waits until this candidate leads, and publishes [value]. Fails with `DeadlineExceeded` after [timeout]. */
    public suspend fun campaign(value: String, timeout: Duration? = null): Leadership =
        Leadership(java.campaignAsync(value, timeout?.toJavaDuration()).await { it.resignAsync() })

    public suspend fun leader(): Leader? = java.leaderAsync().await().getOrNull()

    /** Streams the current leader, then each change. It may skip leaders, but never the latest. */
    public fun observe(): Events<LeaderEvent> = events(java::observeAsync)
}
