package io.folkmoot.kotlin

import io.folkmoot.EventStream
import io.folkmoot.FolkmootException
import java.util.concurrent.CompletableFuture
import java.util.concurrent.CompletionException
import kotlin.coroutines.resumeWithException
import kotlin.jvm.optionals.getOrNull
import kotlinx.coroutines.NonCancellable
import kotlinx.coroutines.currentCoroutineContext
import kotlinx.coroutines.ensureActive
import kotlinx.coroutines.flow.Flow
import kotlinx.coroutines.flow.flow
import kotlinx.coroutines.suspendCancellableCoroutine
import kotlinx.coroutines.withContext

/**
 * Waits for a call. Cancelling the coroutine cancels the call. If the call has already succeeded by then, its result is
 * passed to [discard].
 */
internal suspend fun <T> CompletableFuture<T>.await(discard: (T) -> Unit = {}): T =
    suspendCancellableCoroutine { continuation ->
        continuation.invokeOnCancellation { cancel(false) }
        whenComplete { result, error ->
            if (error == null) {
                // Old versions of kotlinx.coroutines lack this overload of `resume`. Pass the resulting error to the
                // caller, because the future would swallow it.
                runCatching { continuation.resume(result) { _, _, _ -> discard(result) } }
                    .onFailure(continuation::resumeWithException)
            } else {
                continuation.resumeWithException((error as? CompletionException)?.cause ?: error)
            }
        }
    }

/** A resource whose release waits for the store. See [use]. */
public interface SuspendCloseable {
    /** Releases the resource. In a cancelled coroutine, the release continues in the background. */
    public suspend fun close()
}

/** Runs [block] and closes this resource, even if the coroutine is cancelled. */
public suspend fun <R : SuspendCloseable, T> R.use(block: suspend (R) -> T): T {
    val outcome = runCatching { block(this) }
    val crash = outcome.exceptionOrNull()?.takeUnless { it is java.util.concurrent.CancellationException }
    val registration = this as? Registration
    try {
        withContext(NonCancellable) {
            // The reason omits the message, which can be secret.
            if (crash != null) registration?.fail("application threw ${crash.javaClass.simpleName}")
            close()
        }
    } catch (error: FolkmootException) {
        (outcome.exceptionOrNull() ?: throw error).addSuppressed(error)
    }
    return outcome.getOrThrow()
}

/** A cold flow of events: each collector opens its own stream, and closes it at the end. */
public class Events<T : Any> internal constructor(private val start: suspend () -> Receiver<T>) :
    Flow<T> by flow({ start().use { while (true) emit(it.receive() ?: break) } }) {
    /** Opens a stream now. Use this if you must receive every event from this point on. */
    public suspend fun open(): Receiver<T> = start()
}

/** An open stream of events, for one reader. */
public class Receiver<T : Any> internal constructor(
    private val java: EventStream<T>,
    private val isShared: Boolean = false,
) : AutoCloseable {
    /** Waits for the next event, or returns null at the end. A cancelled wait loses no event. */
    public suspend fun receive(): T? {
        while (true) {
            currentCoroutineContext().ensureActive()
            val event = java.poll().getOrNull()
            if (event != null || java.isDone) return event
            java.readyAsync().await()
        }
    }

    override fun close() {
        if (!isShared) java.close()
    }
}

internal fun <T : Any> events(open: () -> CompletableFuture<EventStream<T>>): Events<T> =
    Events { Receiver(open().await { it.close() }) }
