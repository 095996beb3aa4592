package io.folkmoot.kotlin

import io.folkmoot.Bytes
import io.folkmoot.ConfigEvent
import io.folkmoot.ConfigItems
import java.nio.file.Path
import kotlin.jvm.optionals.getOrNull
import kotlin.time.Duration
import kotlin.time.toJavaDuration
import kotlinx.coroutines.flow.Flow
import kotlinx.coroutines.flow.emitAll
import kotlinx.coroutines.flow.filterIsInstance
import kotlinx.coroutines.flow.flow
import kotlinx.serialization.DeserializationStrategy
import kotlinx.serialization.json.Json
import kotlinx.serialization.serializer

// A publisher may add an item before all readers have a field for it.
private val json = Json { ignoreUnknownKeys = true }

/** The configuration items of one namespace. */
public class Config internal constructor(private val java: io.folkmoot.Config) {
    public suspend fun get(path: String): Bytes? = java.getAsync(path).await().getOrNull()

    public suspend fun items(): ConfigItems = java.itemsAsync().await()

    /**
     * Updates items atomically, and returns the revision. A null value removes its item. Fails with `Conflict` if an
     * item was set after the revision [basedOn].
     */
    public suspend fun publish(items: Map<String, String?>, basedOn: Long? = null): Long =
        java.publishAsync(items, basedOn).await()

    /** Follows the items as one `@Serializable` object. Invalid configurations are logged and skipped. */
    public inline fun <reified T : Any> watch(): Flow<ConfigEvent.Changed<T>> = flow {
        typed(serializer<T>()).use { emitAll(it.watch().filterIsInstance<ConfigEvent.Changed<T>>()) }
    }

    /**
     * Reads the items as one object and follows them. Fails if neither the store nor the cache has a valid one.
     *
     * @param extends namespaces for values that this one does not set
     * @param cacheDir folder for the last valid configuration, so that the program can start without the store
     * @param initialTimeout wait for the store, after which the cache is used
     * @param debounce time within which changes are combined
     * @param validate throws to reject a configuration
     */
    public suspend fun <T : Any> typed(
        deserializer: DeserializationStrategy<T>,
        extends: List<String> = emptyList(),
        cacheDir: Path? = null,
        initialTimeout: Duration? = null,
        debounce: Duration? = null,
        validate: ((old: T?, new: T) -> Unit)? = null,
    ): ConfigWatch<T> {
        val builder = java.typed { json.decodeFromString(deserializer, it) }
            .initialTimeout(initialTimeout?.toJavaDuration())
            .debounce(debounce?.toJavaDuration())
        extends.forEach(builder::extending)
        cacheDir?.let(builder::cacheDir)
        validate?.let { builder.validate(it) }
        return ConfigWatch(builder.openAsync().await { it.close() })
    }
}

/** A configuration that follows the store, and keeps its last valid value. */
public class ConfigWatch<T : Any> internal constructor(private val java: io.folkmoot.ConfigWatch<T>) : AutoCloseable {
    /** The last valid configuration. Reading it sends no request. */
    public val current: T get() = java.current()

    /** Whether the store is unreachable, so that the configuration may be outdated. */
    public val isStale: Boolean get() = java.isStale

    /** Follows the configuration, from the current one on. It may skip values, but never the latest. */
    public fun watch(): Events<ConfigEvent<T>> = Events { Receiver(java.watch()) }

    /** Stops following the store, once the collectors of [watch] have ended too. */
    override fun close(): Unit = java.close()
}
