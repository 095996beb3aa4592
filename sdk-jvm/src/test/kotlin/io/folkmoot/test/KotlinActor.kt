package io.folkmoot.test

import io.folkmoot.Health
import io.folkmoot.HealthReport
import io.folkmoot.Keys
import io.folkmoot.MissedTicks
import io.folkmoot.OnConflict
import io.folkmoot.Policy
import io.folkmoot.kotlin.*
import java.nio.file.Path
import java.util.concurrent.ConcurrentHashMap
import kotlin.time.toKotlinDuration
import kotlinx.coroutines.*
import kotlinx.coroutines.flow.first

/** The Kotlin client as an actor of the conformance scenarios. */
object KotlinActor {
    private val scope = CoroutineScope(SupervisorJob() + Dispatchers.Default)
    private val objects = ConcurrentHashMap<String, Any>()
    private val streams = ConcurrentHashMap<String, Receiver<*>>()
    private lateinit var client: Client
    private lateinit var session: Session
    private lateinit var folder: Path

    @JvmStatic
    fun main(arguments: Array<String>) = serve { request ->
        val job = scope.launch(start = CoroutineStart.UNDISPATCHED) {
            val outcome = runCatching { perform(request.text("op"), request.`object`("args"), request.text("save")) }
            respond(request, outcome.getOrNull(), outcome.exceptionOrNull())
        }
        Runnable { job.cancel() }
    }

    private fun Args.time(name: String, fallback: Double = 0.0) = seconds(name, fallback).toKotlinDuration()

    private val Args.timeout get() = timeout()?.toKotlinDuration()

    private val Args.ttl get() = ttl()?.toKotlinDuration()

    private val Args.retryDelay get() = secondsOrNull("retry_delay")?.toKotlinDuration()

    private val Args.maxAttempts get() = numberOrNull("max_attempts")?.toInt()

    private inline fun <reified T> Args.handle() = objects[text("handle")] as T

    private suspend fun perform(op: String, a: Args, save: String): Any? {
        fun <T : Any> keep(it: T) = it.also { objects[save] = it }
        suspend fun follow(events: Events<*>) = streams.set(save, events.open())
        fun mutex() = session.mutex(a.text("name"), a.text("owner"), a.time("lock_delay"))
        fun election() = session.election(a.text("name"))
        fun registry() = with(a.`object`("filter")) {
            client.registry(a.text("namespace"), a.text("zone"))
                .matching(textOrNull("version"), textOrNull("zone"), texts("tags"), attrs())
        }.let { if (a.flag("cache")) it.cacheDir(folder).cacheMaxAge(a.time("cache_max_age", 3600.0)) else it }
        fun config() = client.config(a.text("namespace"))
        return when (op) {
            "hello" -> hello(a)
            "bye" -> bye()
            "kv.put" -> client.put(a.text("key"), a.text("value")) {
                lease(if (a.text("lease") == "session") session.lease else a.lease())
                if (a.flag("prev")) prev()
            }
            "kv.get" -> client.get(a.keys()) { a.configure(this) }
            "kv.delete" -> client.delete(a.keys())
            "kv.txn" -> client.txn().onlyIf(*a.compares()).andThen(*a.ops("then")).orElse(*a.ops("else")).commit()
            "lease.grant" -> client.leaseGrant(a.time("ttl"))
            "lease.revoke" -> mapOf("existed" to client.leaseRevoke(a.lease()))
            "watch.open" -> follow(client.watch(a.keys()) { a.configure(this) })
            "session.check" -> session.check()
            "session.lost" -> session.lost()
            "session.close" -> session.close()
            "session.lease" -> mapOf("id" to session.lease.toULong().toString(16))
            "session.states" -> follow(session.states())
            "mutex.lock" -> keep(mutex().lock()).token
            "client.lock" -> keep(lock(a)).token
            "client.with_lock" ->
                client.withLock(a.text("name")) { if (a.flag("nested")) client.lock(a.text("name")) else work(a, it) }
            "client.lead" -> client.lead(a.text("name"), a.text("value"), health = health(a)) { work(a, it) }
            "mutex.try_lock" -> keep(mutex().tryLock()).token
            "mutex.unlock" -> mapOf("held" to a.handle<Guard>().unlock())
            "mutex.contenders" -> mutex().contenders()
            "mutex.run" -> mutex().withLock { work(a, it) }
            "election.campaign" -> keep(election().campaign(a.text("value"))).token
            "election.run" -> election().withLeadership(a.text("value")) { work(a, it) }
            "election.proclaim" -> a.handle<Leadership>().proclaim(a.text("value"))
            "election.resign" -> mapOf("held" to a.handle<Leadership>().resign())
            "election.leader" -> client.leader(a.text("name"))
            "election.observe" -> follow(client.observe(a.text("name")))
            "guard.put" -> a.handle<Held>().txn().put(a.text("key"), a.text("value")).commit()
            "guard.check" -> a.handle<Held>().check()
            "guard.lost" -> a.handle<Held>().lost()
            "guard.drop" ->
                scope.launch(start = CoroutineStart.UNDISPATCHED) { runCatching { a.handle<Held>().close() } }.cancel()
            "registry.register" -> {
                val registration = registry().register(
                    a.text("service"), a.text("addr"), a.text("id"), a.numberOrNull("weight")?.toInt(), a.text("zone"),
                    tags = a.texts("tags"), ttl = a.time("ttl", 15.0), onConflict = a.choice("on_conflict", OnConflict.FAIL),
                )
                follow(keep(registration).events())
                mapOf("id" to registration.id)
            }
            "registry.resolve" -> registry().resolve(a.text("service"))
            "registry.subscribe" -> follow(registry().subscribe(a.text("service")))
            "registry.services" -> mapOf("names" to registry().services())
            "registry.subscribe_all" -> follow(registry().subscribeAll())
            "registry.balancer" ->
                objects.set(save, registry().balancer(a.text("service"), a.choice("policy", Policy.ROUND_ROBIN)))
            "registration.health" -> a.handle<Registration>().setHealth(a.choice("health", Health.UP))
            "registration.drain" -> a.handle<Registration>().drain(a.time("grace", 5.0))
            "registration.deregister" -> a.handle<Registration>().deregister()
            "balancer.instances" -> a.handle<io.folkmoot.Balancer>().instances()
            "balancer.pick" -> pick(a.handle(), a)
            "config.get" -> config().get(a.text("path"), a.nameKind(), a.textOrNull("profile"))
            "config.publish" -> {
                val basedOn = a.numberOrNull("based_on")
                val revision = config().publish(
                    a.items(),
                    basedOn,
                    a.text("message"),
                    labels = a.attrs(),
                    kind = a.nameKind(),
                    profile = a.textOrNull("profile"),
                )
                mapOf("revision" to revision)
            }
            "config.history" -> config().history()
            "config.diff" -> config().diff()
            "config.rollback" -> config().rollback(a.numberOrNull("to"))
            "config.promote" -> config().promote()
            "config.abort" -> config().abort()
            "config.set_schema" -> config().apply { setSchema(a.text("value")) }.schema()
            "config.readers" -> config().readers()
            "config.wait" -> config()
                .waitForReaders(a.number("revision"), a.time("timeout", 60.0), true, a.number("min_readers").toInt())
            "client.configs" -> client.configs()
            "client.locks" -> client.locks()
            "client.every" -> every(a)
            "client.keep_leading" -> client.lead<Unit>(a.text("name")) {
                while (true) {
                    it.txn().put(a.text("key"), "").commit()
                    delay(200)
                }
            }
            "client.last_run" -> client.lastRun(a.text("name"))
            "client.shards" -> client.shards(a.text("name"), a.count(), a.ttl) {
                it.txn().put(a.text("key") + it.index, a.text("value")).commit()
                awaitCancellation()
            }
            "client.increment" -> mapOf("value" to client.increment(a.text("key"), a.number("by")))
            "client.stm" -> stm(a)
            "view.open" -> objects.set(save, client.view(a.text("prefix")))
            "view.get" -> a.handle<View>()[a.text("key")]
            "view.snapshot" -> a.handle<View>().snapshot()
            "view.wait_for" -> a.handle<View>().waitFor(a.number("revision"))
            "view.close" -> a.handle<View>().close()
            "barrier.hold" -> mapOf("changed" to client.holdBarrier(a.text("name")))
            "barrier.release" -> mapOf("changed" to client.releaseBarrier(a.text("name")))
            "barrier.wait" -> client.waitBarrier(a.text("name"), a.timeout)
            "barrier.double" -> client.doubleBarrier<Unit>(a.text("name"), a.count(), a.timeout, a.ttl) { work(a, it) }
            "queue.enqueue" -> client.enqueue(a.text("name"), a.text("value")).let {}
            "queue.receive" -> with(keep(client.receive(a.text("name"), a.timeout, a.ttl, a.retryDelay, a.maxAttempts))) {
                mapOf("value" to value.toString(), "attempt" to attempt)
            }
            "queue.consume" -> consume(a)
            "queue.ack" -> a.handle<Message>().ack()
            "queue.release" -> a.handle<Message>().release().let {}
            "config.open" -> {
                val cache = folder.takeIf { a.flag("cache") }
                val timeout = a.time("initial_timeout", 5.0)
                val bases = a.texts("extends")
                val watch = config().typed(
                    Settings.serializer(), bases, cache, timeout, labels = a.attrs(), profiles = a.texts("profiles"),
                ) { _, new ->
                    if (a.flag("validate")) new.validate()
                }
                follow(keep(watch).watch())
            }
            "config.current" -> a.handle<ConfigWatch<*>>().current
            "stream.next" -> streams.getValue(a.text("handle")).receive()
            "stream.close" -> {
                (objects[a.text("handle")] as? AutoCloseable)?.close()
                streams.getValue(a.text("handle")).close()
            }
            else -> error("there is no operation $op")
        }
    }

    private suspend fun lock(a: Args) = when (a.text("mode")) {
        "try" -> client.tryLock(a.text("name"), a.ttl)
        "read" -> client.readLock(a.text("name"), a.timeout, a.ttl)
        "write" -> client.writeLock(a.text("name"), a.timeout, a.ttl)
        "semaphore" -> client.semaphore(a.text("name"), a.number("limit").toInt(), a.timeout, a.ttl)
        else -> client.lock(a.text("name"), a.timeout, a.ttl)
    }

    private suspend fun consume(a: Args) {
        val limit = a.secondsOrNull("time_limit")?.toKotlinDuration()
        val grace = a.secondsOrNull("grace")?.toKotlinDuration()
        client.consume(a.text("name"), a.ttl, a.retryDelay, a.maxAttempts, limit, grace) {
            it.txn().put("${a.text("key")}${it.value}/${it.attempt}", "").commit()
            when (it.value.toString()) {
                "boom" -> throw Boom()
                "bad" -> it.reject(it.id)
                "hang" -> kotlinx.coroutines.awaitCancellation()
            }
        }
    }

    private suspend fun every(a: Args) {
        val missed = a.choice("missed", MissedTicks.LATEST)
        val limit = a.secondsOrNull("time_limit")?.toKotlinDuration()
        client.every(
            a.text("name"), a.text("schedule"), a.timeZone(), missed, a.flag("repeat"), a.ttl, limit,
            retries = a.number("retries").toInt(), retryDelay = a.retryDelay,
        ) { tick ->
            val key = "${a.text("key")}${tick.timeMs}/${tick.attempt}"
            val revision = tick.txn().put(key, a.text("value")).commit().header.revision
            if (a.flag("hold")) client.watch(Keys.one(key)) { fromRevision(revision + 1) }.first()
            if (a.flag("fail")) throw Boom()
        }
    }

    private suspend fun stm(a: Args): Any = try {
        client.stm { tx ->
            suspend fun number(index: Int) = tx.get(a.text("prefix") + index)?.toString()?.toLong() ?: 0
            repeat(a.count()) { tx.put(a.text("prefix") + it, "${number(it) + 1}") }
            if (a.flag("fail")) throw Boom()
            mapOf("value" to number(0))
        }
    } catch (expected: Boom) {
        mapOf("raised" to true)
    }

    private suspend fun hello(a: Args): Any {
        val (user, password) = a.textOrNull("user") to a.textOrNull("password")
        client = Client.connect(
            a.texts("endpoints"), user, password, a.tls(),
            lazy = a.flag("lazy"), passwordCommand = a.textOrNull("password_command"), environment = a.text("environment"),
        )
        folder = Path.of(a.text("folder"))
        if (a.has("ttl")) session = client.session(a.time("ttl"), allowShortTtl = true)
        return mapOf("language" to "kotlin", "version" to KotlinVersion.CURRENT.toString())
    }

    private suspend fun bye() {
        objects.values.filterIsInstance<Registration>().forEach { it.deregister() }
        if (::session.isInitialized) session.close()
        if (::client.isInitialized) client.close()
    }

    /** Puts a key, and returns when another client deletes it. */
    private fun health(a: Args): (suspend () -> HealthReport)? {
        val key = a.text("down_while").ifEmpty { return null }
        return { if (client.get(key) == null) Health.UP else Health.DOWN.because("stuck") }
    }

    private suspend fun work(a: Args, held: Held): Any {
        val revision = client.put(a.text("key"), "").header.revision
        client.watch(Keys.one(a.text("key"))) { fromRevision(revision + 1) }.first()
        return held.token
    }
}
