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
import kotlinx.serialization.SerializationException
import kotlinx.serialization.descriptors.SerialDescriptor
import kotlinx.serialization.descriptors.StructureKind
import kotlinx.serialization.descriptors.elementNames
import kotlinx.serialization.json.Json
import kotlinx.serialization.json.jsonObject
import kotlinx.serialization.serializer

// Unknown items are no error: a publisher may add one before every reader has a field for it.
private val json = Json { ignoreUnknownKeys = true }

private fun warnOfUnused(model: SerialDescriptor, text: String) {
    val unused = json.parseToJsonElement(text).jsonObject.keys - model.elementNames.toSet()
    if (model.kind == StructureKind.CLASS && unused.isNotEmpty()) {
        val fact = "the model has no field for these items; to put a file at the root, name it _ as in _.yaml"
        System.getLogger("io.folkmoot").log(System.Logger.Level.WARNING, "$fact unused=${unused.joinToString(",")}")
    }
}

private fun <T> decode(deserializer: DeserializationStrategy<T>, text: String): T = try {
    json.decodeFromString(deserializer, text).also { warnOfUnused(deserializer.descriptor, text) }
} catch (error: SerializationException) {
    // The further lines quote the input. The native client expects the path in its own form.
    val fault = error.message.orEmpty().lineSequence().first()
    val path = fault.substringAfterLast(" at path: $", "").replace(Regex("""\['?(.*?)'?]|\."""), "/$1").drop(1)
    throw SerializationException("${fault.substringBeforeLast(" at path: $")} path=\"$path\"")
}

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

    /** Watches the items, decoded into one `@Serializable` object. Invalid configurations are logged and skipped. */
    public inline fun <reified T : Any> watch(): Flow<ConfigEvent.Changed<T>> = flow {
        typed(serializer<T>()).use { emitAll(it.watch().filterIsInstance<ConfigEvent.Changed<T>>()) }
    }

    /**
     * Decodes the items into one object, and keeps it up to date. Fails if neither the store nor the cache has a valid
     * configuration.
     *
     * @param extends fallback namespaces for values that this namespace does not set
     * @param cacheDir folder for the last valid configuration, so that the program can start without the store
     * @param initialTimeout how long to wait for the store before falling back to the cache
     * @param debounce changes are batched until none has arrived for this long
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
        val builder = java.typed { decode(deserializer, it) }
            .initialTimeout(initialTimeout?.toJavaDuration())
            .debounce(debounce?.toJavaDuration())
        extends.forEach(builder::extending)
        cacheDir?.let(builder::cacheDir)
        validate?.let { builder.validate(it) }
        return ConfigWatch(builder.openAsync().await { it.close() })
    }
}

/** A configuration that is kept in sync with the store. After an invalid update, it keeps its last valid value. */
public class ConfigWatch<T : Any> internal constructor(private val java: io.folkmoot.ConfigWatch<T>) : AutoCloseable {
    /** The last valid configuration. Reading it sends no request. */
    public val current: T get() = java.current()

    /** Whether the store is unreachable, in which case the configuration may be outdated. */
    public val isStale: Boolean get() = java.isStale

    /** Streams the current configuration, then each change. It may skip values, but never the latest. */
    public fun watch(): Events<ConfigEvent<T>> = Events { Receiver(java.watch()) }

    /** Stops updating the configuration once the collectors of [watch] have ended too. */
    override fun close(): Unit = java.close()
}
