// The protocol of testing/conformance/README.md, for the actors in Java and in Kotlin.
@file:JvmName("Protocol")

package io.folkmoot.test

import com.google.gson.GsonBuilder
import com.google.gson.JsonParser
import io.folkmoot.*
import java.io.PrintStream
import java.util.Optional
import java.util.concurrent.CancellationException
import java.util.function.Function
import kotlinx.serialization.Serializable

@Serializable
data class Limits(val min: Long = 0, val max: Long = 0)

/** The type of all configurations in the scenarios. */
@Serializable
data class Settings(val name: String = "", val limits: Limits = Limits(), val tags: List<String> = emptyList()) {
    fun validate() = require(limits.min <= limits.max) { "min is above max" }
}

/** The error of work that a scenario makes fail. */
class Boom : Exception("boom")

val gson = GsonBuilder().serializeNulls().create()!!
private val output = PrintStream(System.out, true, Charsets.UTF_8)

/** Reads requests until the input ends. [start] starts one, and returns the action that cancels it. */
fun serve(start: Function<Args, Runnable>) {
    val cancels = HashMap<Long, Runnable>()
    System.`in`.bufferedReader().forEachLine { line ->
        val request = Args(JsonParser.parseString(line).asJsonObject)
        if (request.has("cancel")) cancels[request.number("cancel")]?.run()
        else cancels[request.number("id")] = start.apply(request)
    }
}

fun respond(request: Args, result: Any?, error: Throwable?) {
    val outcome = when (error) {
        null -> "result" to show(result)
        is CancellationException, is FolkmootException.Cancelled -> "cancelled" to true
        is FolkmootException -> "error" to show(error)
        is IllegalArgumentException ->
            "error" to mapOf("code" to "INVALID_ARGUMENT", "retryable" to false, "maybe_applied" to false)
        else -> "fault" to error.stackTraceToString()
    }
    output.println(gson.toJson(mapOf("id" to request.number("id"), outcome)))
}

private fun fields(vararg fields: Pair<String, Any?>) = fields.associate { (name, value) -> name to show(value) }

private fun event(event: Any, vararg more: Pair<String, Any?>) =
    fields("event" to event.javaClass.simpleName.lowercase(), *more)

private fun show(it: Any?): Any? = when (it) {
    Unit -> fields()
    is Optional<*> -> show(it.orElse(null))
    is List<*> -> it.map(::show)
    is Bytes, is Health -> it.toString()
    is SessionState -> fields("state" to it.name.lowercase())
    is Enum<*> -> it.name.lowercase()
    is FolkmootException -> fields(
        "code" to it.code(), "retryable" to it.isRetryable, "maybe_applied" to it.maybeApplied(), "text" to it.message,
    )
    is KeyValue -> fields(
        "key" to it.key, "value" to it.value, "create_revision" to it.createRevision, "mod_revision" to it.modRevision,
        "version" to it.version, "leased" to (it.lease != 0L),
    )
    is PutResponse -> fields("revision" to it.header.revision, "prev" to it.prev)
    is GetResponse -> fields("revision" to it.header.revision, "count" to it.count, "more" to it.more, "kvs" to it.kvs)
    is DeleteResponse -> fields("revision" to it.header.revision, "deleted" to it.deleted)
    is TxnResponse ->
        fields("revision" to it.header.revision, "succeeded" to it.succeeded, "responses" to it.responses.map(::part))
    is Lease -> fields("id" to it.id.toULong().toString(16), "ttl" to it.ttl.seconds)
    is WatchBatch -> fields("revision" to it.revision, "events" to it.events)
    is Event -> fields("event" to it.kind, "key" to it.kv.key, "value" to it.kv.value, "prev" to it.prev)
    is FencingToken -> fields("token" to it.revision, "key" to it.key)
    is Contender -> fields("owner" to it.owner, "token" to it.revision, "key" to it.key)
    is LockStatus ->
        fields("name" to it.name, "owner" to it.holder.owner, "waiters" to it.waiters.size, "kind" to it.kind)
    is JobRun -> fields(
        "tick" to it.tickMs, "attempt" to it.attempt, "state" to it.state, "error" to it.error, "skipped" to it.skipped,
    )
    is ViewSnapshot -> fields("revision" to it.revision, "stale" to it.stale, "kvs" to it.kvs)
    is Release -> fields("number" to it.number, "kind" to it.kind, "message" to it.message, "paths" to it.paths)
    is ReaderStatus -> fields("labels" to it.labels, "release" to it.release, "state" to it.state)
    is Leader -> fields("value" to it.value, "token" to it.token, "key" to it.key)
    is Instance ->
        fields("id" to it.id, "addr" to it.addr(), "health" to it.health, "weight" to it.weight, "zone" to it.zone)
    is LeaderEvent.Elected -> event(it, "leader" to it.leader)
    is LeaderEvent.Updated -> event(it, "leader" to it.leader)
    is ServiceEvent.Snapshot -> event(it, "instances" to it.instances)
    is ServiceEvent.Delta -> event(
        it, "added" to it.added, "updated" to it.updated, "removed" to it.removed, "revision" to it.revision,
        "resync" to it.resync,
    )
    is RegistrationEvent.Reregistered -> event(it, "epoch" to it.epoch)
    is ConfigEvent.Changed<*> ->
        event(it, "new" to it.newValue, "changed_paths" to it.changedPaths, "source" to it.source)
    is ConfigEvent.Rejected<*> -> event(it, "code" to it.error.code())
    is LeaderEvent, is ServiceEvent, is RegistrationEvent, is ConfigEvent<*> -> event(it)
    else -> it
}

private fun part(response: OpResponse) = when (response) {
    is GetResponse -> fields("get" to response.kvs)
    is DeleteResponse -> fields("deleted" to response.deleted)
    is PutResponse -> fields("put" to Unit)
    is TxnResponse -> fields("txn" to Unit)
}

fun pick(balancer: Balancer, a: Args): Any = balancer.pick(a.text("key")).use {
    it.done(it.instance().id != a.text("failing"))
    mapOf("id" to it.instance().id)
}
