package io.folkmoot.test

import io.folkmoot.FolkmootException
import io.folkmoot.Health
import io.folkmoot.Keys
import io.folkmoot.kotlin.*
import java.util.concurrent.Executor
import java.util.concurrent.LinkedBlockingQueue
import java.util.concurrent.locks.LockSupport
import kotlin.random.Random
import kotlin.time.Duration
import kotlin.time.Duration.Companion.minutes
import kotlin.time.Duration.Companion.seconds
import kotlinx.coroutines.*
import kotlinx.coroutines.flow.*
import kotlinx.serialization.Serializable
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Assertions.assertTrue
import org.junit.jupiter.api.Test

/** Guarantees of the Kotlin client that the conformance scenarios cannot express. */
class KotlinTest : WithStore() {
    private val client get() = Client(store)
    private val random = Random(1)

    @Test
    fun `cancelled coroutine releases the lock that it has just won`(): Unit = runBlocking {
        client.session().use { session ->
            // A free lock can be acquired before the job suspends, which leaves nothing to cancel.
            val holder = session.mutex("m").lock()
            val dispatched = LinkedBlockingQueue<Runnable>()
            val dispatcher = Executor(dispatched::put).asCoroutineDispatcher()
            val job = launch(dispatcher, CoroutineStart.UNDISPATCHED) { session.mutex("m").lock() }
            holder.unlock()
            val resumeWithGuard = dispatched.take()
            assertEquals(1, keyCount())
            job.cancel()
            resumeWithGuard.run()
            eventually { keyCount() == 0L }
        }
    }

    @Test
    fun `cancelled waiter leaves the queue, and cancelled holder unlocks`(): Unit = runBlocking {
        val sessions = List(2) { client.session() }
        val (holder, waiter) = sessions.mapIndexed { index, session ->
            launch(Dispatchers.Default) { session.mutex("m").withLock { awaitCancellation() } }
                .also { eventually { keyCount() == index + 1L } }
        }
        waiter.cancelAndJoin()
        eventually { keyCount() == 1L }
        holder.cancelAndJoin()
        eventually { keyCount() == 0L }
        sessions.forEach { it.close() }
    }

    /** Cancels calls after a random delay, which adapts so that cancellation races with completion on any machine. */
    private suspend fun cancelAtRandom(call: suspend () -> Unit) = coroutineScope {
        var nanos = 1e6
        var cancels = 0
        while (cancels < 1000) {
            val job = launch(Dispatchers.Default, CoroutineStart.UNDISPATCHED) { call() }
            LockSupport.parkNanos((nanos * random.nextDouble()).toLong())
            job.cancelAndJoin()
            if (job.isCancelled) cancels++
            nanos = minOf(nanos * if (job.isCancelled) 1.01 else 0.9, 1e7)
        }
    }

    private fun assertCancellationsLeakNothing(call: suspend (Session) -> Unit): Unit = runBlocking {
        client.session(5.minutes).use { session ->
            cancelAtRandom { call(session) }
            eventually { keyCount() == 0L && store.leases().size == 1 }
        }
    }

    @Test
    fun `cancelled locks leak nothing`() = assertCancellationsLeakNothing {
        it.mutex("m").withLock {}
    }

    @Test
    fun `cancelled attempts to lock leak nothing`() = assertCancellationsLeakNothing {
        it.mutex("m${random.nextLong()}").tryLock().use {}
    }

    @Test
    fun `cancelled campaigns leak nothing`() = assertCancellationsLeakNothing {
        it.election("e").withLeadership("v") {}
    }

    @Test
    fun `cancelled registrations leak nothing`() = assertCancellationsLeakNothing {
        client.registry("r").register("s", "h:1", ttl = 5.seconds, drain = Duration.ZERO).use {}
    }

    @Test
    fun `a check gives its reason, and an exception in use counts as a crash`(): Unit = runBlocking {
        val registry = client.registry("r")
        val registration =
            registry.register("s", "h:1", id = "i", drain = Duration.ZERO) { Health.DEGRADED.because("slow disk") }
        assertEquals("slow disk", registry.resolve("s").single().reason())

        val outcome = runCatching { registration.use { check(false) { "secret" } } }
        assertEquals("secret", outcome.exceptionOrNull()?.message)
        assertTrue(registry.resolve("s").isEmpty())
        val records = client.history("services/r/s/i").joinToString { it.value().toString() }
        assertTrue("application threw IllegalStateException" in records && "secret" !in records, records)
    }

    @Test
    fun `cancelled sessions leak nothing`() = assertCancellationsLeakNothing {
        client.session(5.seconds).use {}
    }

    @Test
    fun `cancelled receive loses no event`(): Unit = runBlocking {
        client.watch(Keys.all()).open().use { watch ->
            val revisions = mutableListOf<Long>()
            val writer = launch(Dispatchers.Default) { while (true) client.put("k", "v") }
            cancelAtRandom { while (true) revisions += watch.receive()!!.revision }
            writer.cancel()
            assertEquals((revisions.first()..revisions.last()).toList(), revisions)
        }
    }

    @Test
    fun `garbage collection releases nothing`() {
        val held = mutableListOf<Any>()
        runBlocking {
            held += client.session().mutex("m").lock()
            held += client.registry("r").register("s", "h:1")
        }
        collect(held)
        assertEquals(2, keyCount())
    }

    @Serializable
    data class Login(val password: String, val pins: List<String>, val codes: Map<String, String>, val ratio: Double)

    @Test
    fun `a text field takes a plain item that looks like a number`() = runBlocking {
        val config = client.config("c")
        config.publish(mapOf("password" to "123456", "pins.yaml" to "[1.10]", "codes/a" to "7", "ratio" to "0.50"))
        val login = config.typed(Login.serializer()).use { it.current }
        assertEquals(Login("123456", listOf("1.10"), mapOf("a" to "7"), 0.5), login)
    }

    @Test
    fun `lost session cancels the block of the holder`(): Unit = runBlocking {
        val session = client.session(5.seconds)
        val error = runCatching {
            session.mutex("m").withLock {
                client.leaseRevoke(session.lease)
                awaitCancellation()
            }
        }.exceptionOrNull()
        assertTrue(error is FolkmootException.SessionLost || error is FolkmootException.NotHeld, "$error")
        assertTrue(session.lost() is FolkmootException.SessionLost)
    }

    @Test
    fun `configuration is a flow of serializable objects`(): Unit = runBlocking {
        val config = client.config("c")
        val values = config.watch<Limits>().map { it.newValue }
            .onEach { config.publish(mapOf("max" to "7", "unknown" to "1")) }
        assertEquals(listOf(Limits(), Limits(max = 7)), values.take(2).toList())
    }
}
