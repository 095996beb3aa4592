package io.folkmoot.kotlin

import io.folkmoot.Bytes
import io.folkmoot.ConfigEvent
import io.folkmoot.ConfigItems
import io.folkmoot.Decoder
import io.folkmoot.ItemChange
import io.folkmoot.NameKind
import io.folkmoot.PublishOptions
import io.folkmoot.ReaderStatus
import io.folkmoot.Release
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

private fun unusedNames(model: SerialDescriptor, text: String): List<String> {
    if (model.kind != StructureKind.CLASS) return emptyList()
    return json.parseToJsonElement(text).jsonObject.keys.toList() - model.elementNames.toSet()
}

private fun warnOfUnused(model: SerialDescriptor, text: String) {
    val unused = unusedNames(model, text)
    if (unused.isNotEmpty()) {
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

private class ModelDecoder<T : Any>(private val deserializer: DeserializationStrategy<T>) : Decoder<T> {
    override fun decode(json: String): T = decode(deserializer, json)

    override fun unused(json: String): List<String> = unusedNames(deserializer.descriptor, json)
}

/** The configuration items of one namespace. */
public class Config internal constructor(private val java: io.folkmoot.Config) {
    /** Returns an item as stored, or the value at a dotted path. See [publish] for the options. */
    public suspend fun get(path: String, kind: NameKind? = null, profile: String? = null): Bytes? =
        java.getAsync(path, kind, profile).await().getOrNull()

    public suspend fun items(): ConfigItems = java.itemsAsync().await()

    /**
     * Updates items atomically, and returns the revision. A null value removes its item. Fails with `Conflict` if an
     * item was set after the revision [basedOn].
     *
     * The change is one release, which `message` describes. `replace` removes all other items. `labels` and `percent`
     * limit it to some readers, until `promote` or `abort`. `keep` sets how many releases the namespace keeps.
     *
     * A dotted path such as `db.pool_size` changes that value in the file that holds it. `kind` chooses if a name is
     * both an item and a path, and `profile` if several documents have the value.
     */
    public suspend fun publish(
        items: Map<String, String?>,
        basedOn: Long? = null,
        message: String = "",
        replace: Boolean = false,
        labels: Map<String, String> = emptyMap(),
        percent: Int? = null,
        keep: Int? = null,
        kind: NameKind? = null,
        profile: String? = null,
    ): Long {
        val options = PublishOptions().basedOn(basedOn).message(message).replace(replace).keep(keep)
        return java.publishAsync(items, options.labels(labels).percent(percent).kind(kind).profile(profile)).await()
    }

    /** Returns the kept releases, newest first. */
    public suspend fun history(): List<Release> = java.historyAsync().await()

    /**
     * Returns the items that differ between two releases. By default, these are the changes of the newest one, without
     * secrets.
     */
    public suspend fun diff(before: Long? = null, after: Long? = null, showSecrets: Boolean = false): List<ItemChange> =
        java.diffAsync(before, after, showSecrets).await()

    /**
     * Publishes the items of the release `to` again. By default, this aborts the rollout, or else takes the last change
     * back.
     */
    public suspend fun rollback(to: Long? = null, message: String = ""): Release =
        java.rollbackAsync(to, message).await()

    /** Publishes the values of the rollout to all readers. */
    public suspend fun promote(message: String = ""): Release = java.promoteAsync(message).await()

    /** Ends the rollout. Its readers return to the items of all others. */
    public suspend fun abort(message: String = ""): Release = java.abortAsync(message).await()

    /** Stores the JSON Schema that each publication must match. Null removes it. */
    public suspend fun setSchema(schema: String?) {
        java.setSchemaAsync(schema).await()
    }

    /** Returns the text of the JSON Schema. */
    public suspend fun schema(): String? = java.schemaAsync().await().getOrNull()

    /** Returns the readers that report, with the release that each one runs. */
    public suspend fun readers(): List<ReaderStatus> = java.readersAsync().await()

    /**
     * Waits until all readers run the publication at `revision`. The errors `REJECTED` and `DEADLINE_EXCEEDED` name the
     * readers that refuse it or lag. The default timeout is 30 s, plus the time for readers that restart in turns.
     * Fails with `FAILED_PRECONDITION` if fewer than `minReaders` confirm the release; pass 0 for a first deployment.
     */
    public suspend fun waitForReaders(
        revision: Long,
        timeout: Duration? = null,
        rollbackOnReject: Boolean = false,
        minReaders: Int = 1,
    ): List<ReaderStatus> =
        java.waitForReadersAsync(revision, timeout?.toJavaDuration(), rollbackOnReject, minReaders).await()

    /** Watches the items, decoded into one `@Serializable` object. Invalid configurations are logged and skipped. */
    public inline fun <reified T : Any> watch(): Flow<ConfigEvent.Changed<T>> = flow {
        typed(serializer<T>()).use { emitAll(it.watch().filterIsInstance<ConfigEvent.Changed<T>>()) }
    }

    /**
     * Decodes the items into one object, and keeps it up to date. Fails if neither the store, the cache nor another
     * reader has a valid configuration.
     *
     * @param extends fallback namespaces for values that this namespace does not set
     * @param cacheDir folder for the last valid configuration, so that the program can start without the store
     * @param initialTimeout how long to wait for the store before falling back to the cache
     * @param debounce changes are batched until none has arrived for this long
     * @param id id in reports and in rollouts to a percentage; the instance id by default
     * @param labels labels by which a rollout can select this reader
     * @param profiles select the documents of YAML and properties items, as in Spring
     * @param ageKeyFile file with the private keys that decrypt secrets; `FOLKMOOT_AGE_KEY_FILE` by default
     * @param onChange puts each valid configuration into effect; if it throws, it receives the last accepted one again
     * @param validate receives the old configuration (null at first) and the new one, and throws to reject the new one
     */
    public suspend fun <T : Any> typed(
        deserializer: DeserializationStrategy<T>,
        extends: List<String> = emptyList(),
        cacheDir: Path? = null,
        initialTimeout: Duration? = null,
        debounce: Duration? = null,
        id: String? = null,
        labels: Map<String, String> = emptyMap(),
        profiles: List<String> = emptyList(),
        ageKeyFile: Path? = null,
        onChange: ((old: T?, new: T) -> Unit)? = null,
        validate: ((old: T?, new: T) -> Unit)? = null,
    ): ConfigWatch<T> {
        val builder = java.typed(ModelDecoder(deserializer))
            .initialTimeout(initialTimeout?.toJavaDuration())
            .debounce(debounce?.toJavaDuration())
            .id(id)
            .labels(labels)
            // `decode` requests the written text for the fields that need it.
            .asWritten(false)
        profiles.forEach(builder::profile)
        extends.forEach(builder::extending)
        cacheDir?.let(builder::cacheDir)
        ageKeyFile?.let(builder::ageKeyFile)
        onChange?.let { builder.onChange(it) }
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
