package io.folkmoot.test

import io.folkmoot.RunState
import io.folkmoot.kotlin.*
import kotlin.time.Duration.Companion.minutes
import kotlinx.coroutines.*
import kotlinx.coroutines.channels.Channel
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Test

/** Coroutines and cancellation in jobs and shards. */
class KotlinRecipesTest : WithStore() {
    private val client get() = Client(store)
    private val started = Channel<Unit>(Channel.UNLIMITED)

    private suspend fun saveWhenStopped(held: Held, key: String) {
        try {
            started.send(Unit)
            awaitCancellation()
        } finally {
            // An early release would be applied during these round trips.
            withContext(NonCancellable) { repeat(10) { held.txn().put(key, "$it").commit() } }
        }
    }

    private suspend fun saved(key: String) = client.get(key)?.value.toString()

    @Test
    fun `job survives a timeout in its block, and is cancelled after its block`(): Unit = runBlocking {
        var runs = 0
        val job = launch {
            client.every("j", "10ms") { tick ->
                if (runs++ == 0) withTimeout<Unit>(1) { awaitCancellation() }
                saveWhenStopped(tick, "k")
            }
        }
        started.receive()
        job.cancelAndJoin()
        assertEquals("9", saved("k"))
        assertEquals(RunState.INTERRUPTED, client.lastRun("j")?.state)
    }

    @Test
    fun `cancelled job lets its tick finish within the grace`(): Unit = runBlocking {
        launch {
            client.every("j", "10ms", grace = 1.minutes) { tick ->
                this@launch.cancel()
                repeat(10) { tick.txn().put("k", "").commit() }
            }
        }.join()
        assertEquals(RunState.SUCCEEDED, client.lastRun("j")?.state)
    }

    @Test
    fun `tick that is claimed at the moment of the cancellation still runs`(): Unit = runBlocking {
        val job = launch(start = CoroutineStart.UNDISPATCHED) { client.every("j", "10ms", grace = 1.minutes) {} }
        // This blocks the only thread, so the job can't receive its claim yet.
        eventually { store.lastRun("j").isPresent }
        job.cancelAndJoin()
        assertEquals(RunState.SUCCEEDED, client.lastRun("j")?.state)
    }

    @Test
    fun `block that lost its tick ends before the next starts`(): Unit = runBlocking {
        val found = CompletableDeferred<String>()
        val job = launch {
            client.every("j", "10ms") { tick ->
                if (client.increment("runs") > 1) found.complete(saved("k"))
                else withContext(NonCancellable) {
                    client.delete(tick.key.toString())
                    repeat(100) { client.increment("k") }
                }
            }
        }
        assertEquals("100", found.await())
        job.cancelAndJoin()
    }

    @Test
    fun `partition moves after its block has ended`(): Unit = runBlocking {
        val first = launch { client.shards("g", 2) { saveWhenStopped(it, "k${it.index}") } }
        repeat(2) { started.receive() }
        val found = CompletableDeferred<String>()
        val second = launch { client.shards("g", 2) { found.complete(saved("k${it.index}")) } }
        assertEquals("9", found.await())
        first.cancelAndJoin()
        assertEquals("99", saved("k0") + saved("k1"))
        second.cancelAndJoin()
        eventually { keyCount() == 2L }
    }
}
