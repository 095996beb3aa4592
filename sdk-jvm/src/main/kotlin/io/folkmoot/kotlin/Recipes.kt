package io.folkmoot.kotlin

import io.folkmoot.Bytes
import io.folkmoot.KeyValue
import io.folkmoot.ViewSnapshot
import io.folkmoot.drainAsync
import io.folkmoot.endAsync
import io.folkmoot.internal.calls.NativeClaims
import io.folkmoot.leaveAsync
import java.util.concurrent.CompletableFuture
import kotlin.jvm.optionals.getOrNull
import kotlin.time.Duration
import kotlin.time.toJavaDuration
import kotlinx.coroutines.CoroutineScope
import kotlinx.coroutines.CoroutineStart
import kotlinx.coroutines.DelicateCoroutinesApi
import kotlinx.coroutines.NonCancellable
import kotlinx.coroutines.SupervisorJob
import kotlinx.coroutines.cancelAndJoin
import kotlinx.coroutines.currentCoroutineContext
import kotlinx.coroutines.isActive
import kotlinx.coroutines.launch
import kotlinx.coroutines.withContext

/** The loop of jobs, shards and consumers: runs [block] in a coroutine for each claim. */
@OptIn(DelicateCoroutinesApi::class)
internal suspend fun <J : io.folkmoot.Held, H : Held> NativeClaims.serve(
    next: NativeClaims.() -> CompletableFuture<J>, wrap: (J) -> H, block: suspend (H) -> Unit,
) {
    // Children of the caller would be cancelled with it, before their grace.
    val workers = SupervisorJob()
    val scope = CoroutineScope(currentCoroutineContext() + workers)

    // The coroutine must end the claim even if it is cancelled before it starts.
    fun startWork(held: J) = scope.launch(start = CoroutineStart.ATOMIC) {
        val failure = runCatching { wrap(held).untilLost(block) }.exceptionOrNull()
        val ended = held.endAsync(failure, isCancelled = !isActive)
        withContext(NonCancellable) { ended.await() }
    }

    var pending: CompletableFuture<J>? = null
    try {
        while (true) {
            pending = next()
            // A cancellation reaches only the copy, because the claim may just have won a tick (J-11).
            val held = pending.copy().await()
            pending = null
            startWork(held)
        }
    } finally {
        withContext(NonCancellable) {
            // The drain ends the pending claim, and also waits for its work.
            val drained = drainAsync()
            val last = runCatching { pending?.await() }.getOrNull()
            if (last != null) startWork(last)
            drained.await()
            workers.cancelAndJoin()
            leaveAsync().await()
        }
    }
}

/** The claim on one tick of a job. */
public class Tick internal constructor(private val java: io.folkmoot.Tick) : Held(java) {
    /** The scheduled time, in milliseconds since 1970. */
    public val timeMs: Long get() = java.timeMs()

    /** The number of this run of the tick, from 1. */
    public val attempt: Int get() = java.attempt()
}

/** An owned partition. It reports a loss when it must move; [txn] then succeeds until the block has ended. */
public class Partition internal constructor(private val java: io.folkmoot.Partition) : Held(java) {
    /** The number of the partition, from 0. */
    public val index: Int get() = java.index()
}

/** A received message. If it is closed or lost before [ack], the queue delivers it again. */
public class Message internal constructor(private val java: io.folkmoot.Message) : Held(java) {
    /** The id that [Client.enqueue] has returned. */
    public val id: String get() = java.id()

    public val value: Bytes get() = java.value()

    /** The number of this delivery, from 1. */
    public val attempt: Int get() = java.attempt()

    /** Removes the message from the queue. Fails with `NotHeld` after a loss. */
    public suspend fun ack() {
        java.ackAsync().await()
    }

    /** Makes the message a dead letter at once, with [reason] as its error. Fails as [ack] does. */
    public suspend fun reject(reason: String) {
        java.rejectAsync(reason).await()
    }

    /** Puts the message back, and returns whether it was still held. Cancelling does not stop the release. */
    public suspend fun release(): Boolean = java.releaseAsync().await()
}

/** A local copy of the keys with a prefix, which follows the store. Reads send no request. */
public class View internal constructor(private val java: io.folkmoot.View) : AutoCloseable {
    /** Reads one key. Its name includes the prefix. */
    public operator fun get(key: String): KeyValue? = java.get(key).getOrNull()

    /** Returns all keys at one revision. */
    public fun snapshot(): ViewSnapshot = java.snapshot()

    /** Waits until the view has reached this revision, such as that of the caller's last write. */
    public suspend fun waitFor(revision: Long, timeout: Duration? = null) {
        java.waitForAsync(revision, timeout?.toJavaDuration()).await()
    }

    override fun close(): Unit = java.close()
}

/** The transaction of [Client.stm]. It reads one revision and its own writes, and sends the writes at the end. */
public class Stm internal constructor(private val java: io.folkmoot.Stm) {
    public suspend fun get(key: String): Bytes? = java.getAsync(key).await().getOrNull()

    public fun put(key: String, value: String): Unit = java.put(key, value)

    public fun put(key: String, value: Bytes): Unit = java.put(key, value)

    public fun delete(key: String): Unit = java.delete(key)
}
