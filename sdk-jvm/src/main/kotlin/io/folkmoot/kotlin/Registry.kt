package io.folkmoot.kotlin

import io.folkmoot.Filter
import io.folkmoot.Health
import io.folkmoot.HealthReport
import io.folkmoot.Instance
import io.folkmoot.NewInstance
import io.folkmoot.OnConflict
import io.folkmoot.Policy
import io.folkmoot.RegistrationEvent
import io.folkmoot.ServiceEvent
import java.nio.file.Path
import kotlin.time.Duration
import kotlin.time.toJavaDuration
import kotlinx.coroutines.runBlocking

/** The services of one namespace. */
public class Registry internal constructor(private val java: io.folkmoot.Registry) {
    /**
     * Registers an instance at [address] (`host:port`), and registers it again after failures of the store.
     *
     * [NewInstance] describes the options and their defaults.
     */
    public suspend fun register(
        service: String,
        address: String,
        id: String = "",
        weight: Int? = null,
        zone: String = "",
        version: String = "",
        ports: Map<String, Int> = emptyMap(),
        attrs: Map<String, String> = emptyMap(),
        tags: List<String> = emptyList(),
        status: Health = Health.UP,
        ttl: Duration? = null,
        onConflict: OnConflict = OnConflict.FAIL,
        drain: Duration? = null,
        health: (suspend () -> HealthReport)? = null,
    ): Registration {
        val instance = NewInstance.of(service, address).id(id).zone(zone).version(version).status(status)
            .ttl(ttl?.toJavaDuration()).onConflict(onConflict)
        weight?.let(instance::weight)
        ports.forEach(instance::portNamed)
        attrs.forEach(instance::attr)
        tags.forEach(instance::tag)
        drain?.let { instance.drain(it.toJavaDuration()) }
        // Blocking is safe here, because each check runs on its own thread.
        health?.let { check -> instance.health { runBlocking { check() } } }
        return Registration(java.registerAsync(instance).await { it.deregisterAsync() })
    }

    /** Returns a registry whose [resolve], [subscribe] and [balancer] find only such instances. */
    public fun matching(
        version: String? = null,
        zone: String? = null,
        tags: List<String> = emptyList(),
        attrs: Map<String, String> = emptyMap(),
    ): Registry {
        val filter = Filter().version(version).zone(zone)
        tags.forEach(filter::tag)
        attrs.forEach(filter::attr)
        return Registry(java.matching(filter))
    }

    /** Returns a registry whose subscriptions and balancers can start from this folder while the store is unreachable. */
    public fun cacheDir(folder: Path): Registry = Registry(java.cacheDir(folder))

    /** Returns a registry that uses cached instances for this long after they were last current; an hour by default. */
    public fun cacheMaxAge(maxAge: Duration): Registry = Registry(java.cacheMaxAge(maxAge.toJavaDuration()))

    /** Returns the current instances of a service. */
    public suspend fun resolve(service: String): List<Instance> = java.resolveAsync(service).await()

    /** Watches a service: all instances first, then each change. */
    public fun subscribe(service: String): Events<ServiceEvent> = events { java.subscribeAsync(service) }

    /** Returns the sorted names of the services that have an instance. */
    public suspend fun services(): List<String> = java.servicesAsync().await()

    /** Watches all services of the namespace: all instances first, then each change. */
    public fun subscribeAll(): Events<ServiceEvent> = events { java.subscribeAllAsync() }

    public suspend fun balancer(service: String, policy: Policy = Policy.ROUND_ROBIN): io.folkmoot.Balancer =
        java.balancerAsync(service, policy).await { it.close() }
}

/** A registered instance. It stays until it is deregistered or its client closes. */
public class Registration internal constructor(private val java: io.folkmoot.Registration) : SuspendCloseable {
    public val id: String get() = java.id()

    /** Sets the health with a reason, as for [Health.because]. */
    public fun setHealth(health: Health, reason: String = ""): Unit = java.setHealth(health, reason)

    /** Returns the events of this registration. Each goes to one collector, and up to 64 unread ones are kept. */
    public fun events(): Events<RegistrationEvent> = Events { Receiver(java.events(), isShared = true) }

    /** Marks the instance as draining, and waits for [grace] so that clients stop sending calls. */
    public suspend fun drain(grace: Duration) {
        java.drainAsync(grace.toJavaDuration()).await()
    }

    /** Removes the instance at once. Further calls have no effect. */
    public suspend fun deregister() {
        java.deregisterAsync().await()
    }

    /**
     * Marks the instance as down for this reason, and removes it at once, so that its end counts as a crash. [use]
     * calls this after an exception other than a cancellation.
     */
    public suspend fun fail(reason: String) {
        java.failAsync(reason).await()
    }

    /** Drains the instance, and deregisters it. */
    override suspend fun close() {
        java.closeAsync().await()
    }
}
