// Converts between the generated types and the public records. It is written in Kotlin because Java cannot call members
// with unsigned types.
@file:JvmName("Records")

package io.folkmoot.internal

import io.folkmoot.*
import io.folkmoot.internal.calls.NativeClient
import io.folkmoot.internal.calls.Reply
import io.folkmoot.internal.calls.newInstance
import io.folkmoot.internal.records.Access as RawAccess
import io.folkmoot.internal.records.AcquireOptions as RawAcquireOptions
import io.folkmoot.internal.records.Activity as RawActivity
import io.folkmoot.internal.records.Alarm as RawAlarm
import io.folkmoot.internal.records.AlarmKind as RawAlarmKind
import io.folkmoot.internal.records.BindLeases as RawBindLeases
import io.folkmoot.internal.records.ClaimInfo
import io.folkmoot.internal.records.ClientActivity as RawClientActivity
import io.folkmoot.internal.records.Contender as RawContender
import io.folkmoot.internal.records.DeleteResponse as RawDeleteResponse
import io.folkmoot.internal.records.Event as RawEvent
import io.folkmoot.internal.records.FencingToken as RawFencingToken
import io.folkmoot.internal.records.GetResponse as RawGetResponse
import io.folkmoot.internal.records.Header as RawHeader
import io.folkmoot.internal.records.Health as RawHealth
import io.folkmoot.internal.records.Instance as RawInstance
import io.folkmoot.internal.records.ItemChange as RawItemChange
import io.folkmoot.internal.records.JobOptions as RawJobOptions
import io.folkmoot.internal.records.JobRun as RawJobRun
import io.folkmoot.internal.records.KeyValue as RawKeyValue
import io.folkmoot.internal.records.KeyVersion as RawKeyVersion
import io.folkmoot.internal.records.Leader as RawLeader
import io.folkmoot.internal.records.LeaderEvent as RawLeaderEvent
import io.folkmoot.internal.records.LifecycleVariables as RawLifecycleVariables
import io.folkmoot.internal.records.LockMode
import io.folkmoot.internal.records.LockStatus as RawLockStatus
import io.folkmoot.internal.records.Member as RawMember
import io.folkmoot.internal.records.MemberStatus as RawMemberStatus
import io.folkmoot.internal.records.MissedTicks as RawMissedTicks
import io.folkmoot.internal.records.OpResponse as RawOpResponse
import io.folkmoot.internal.records.Policy as RawPolicy
import io.folkmoot.internal.records.PrefixActivity as RawPrefixActivity
import io.folkmoot.internal.records.PutResponse as RawPutResponse
import io.folkmoot.internal.records.ReaderStatus as RawReaderStatus
import io.folkmoot.internal.records.ReceiveOptions as RawReceiveOptions
import io.folkmoot.internal.records.RegistrationEvent as RawRegistrationEvent
import io.folkmoot.internal.records.Release as RawRelease
import io.folkmoot.internal.records.ServiceEvent as RawServiceEvent
import io.folkmoot.internal.records.SessionState as RawSessionState
import io.folkmoot.internal.records.TxnResponse as RawTxnResponse
import io.folkmoot.internal.records.ViewSnapshot as RawViewSnapshot
import java.time.Duration

/** Returns the content of a reply: a public record, a native object, or null. The call determines the type. */
@Suppress("UNCHECKED_CAST")
internal fun <T> value(reply: Reply): T = when (reply) {
    Reply.Done, is Reply.Log -> null
    is Reply.Failed -> reply.value
    is Reply.Lost -> reply.value
    is Reply.CheckHealth -> reply.value
    is Reply.CheckConfig -> reply.value
    is Reply.ConfigChanged -> reply.value
    is Reply.Flag -> reply.value
    is Reply.Revision -> reply.value
    is Reply.Names -> reply.value
    is Reply.Leases -> reply.value
    is Reply.Session -> reply.value
    is Reply.Held -> reply.value
    is Reply.Stream -> reply.value
    is Reply.Registration -> reply.value
    is Reply.Balancer -> reply.value
    is Reply.ConfigReader -> reply.value
    is Reply.View -> reply.value
    is Reply.LastRun -> of(reply.value)
    is Reply.Binary -> of(reply.value)
    is Reply.Got -> of(reply.value)
    is Reply.Stored -> of(reply.value)
    is Reply.Deleted -> of(reply.value)
    is Reply.Committed -> of(reply.value)
    is Reply.Compacted -> of(reply.value)
    is Reply.StateChanged -> of(reply.value)
    is Reply.CurrentLeader -> of(reply.value)
    is Reply.LeaderChanged -> of(reply.value)
    is Reply.ServiceChanged -> of(reply.value)
    is Reply.RegistrationChanged -> of(reply.value)
    is Reply.NewMember -> of(reply.value)
    is Reply.Status -> of(reply.value)
    is Reply.Text -> reply.value
    is Reply.Released -> of(reply.value)
    is Reply.Releases -> reply.value.map(::of)
    is Reply.ItemChanges -> reply.value.map(::of)
    is Reply.Readers -> reply.value.map(::of)
    is Reply.Versions -> reply.value.map(::of)
    is Reply.Locks -> reply.value.map(::of)
    is Reply.Measured -> of(reply.value)
    is Reply.Instances -> reply.value.map(::of)
    is Reply.Members -> reply.value.map(::of)
    is Reply.Items -> with(reply.value) { ConfigItems(items.mapValues { of(it.value) }.toSortedMap(), revision) }
    is Reply.Batch -> with(reply.value) { WatchBatch(revision, events.map(::of)) }
    is Reply.Granted -> with(reply.value) { Lease(id, ttl) }
    is Reply.TimeToLive -> with(reply.value) { LeaseTtl(granted, remaining, keys.map(::of)) }
    is Reply.Hashed -> with(reply.value) { HashKv(of(header), hash.toLong(), compactRevision) }
    is Reply.Contenders -> reply.value.map(::of)
    is Reply.Alarms -> reply.value.map { Alarm(it.memberId.toLong(), AlarmKind.valueOf(it.kind.name)) }
    is Reply.Permissions -> reply.value.map { Permission(Access.valueOf(it.access.name), of(it.key), of(it.rangeEnd)) }
} as T

private fun of(bytes: ByteArray) = Bytes.of(bytes)

private fun of(it: RawHeader) = Header(it.clusterId.toLong(), it.memberId.toLong(), it.revision, it.raftTerm.toLong())

internal fun of(it: RawKeyValue) =
    KeyValue(of(it.key), of(it.value), it.createRevision, it.modRevision, it.version, it.lease)

private fun of(it: RawEvent): Event = Event(EventKind.valueOf(it.kind.name), of(it.kv), it.prev?.let(::of))

private fun of(it: RawGetResponse): GetResponse = GetResponse(of(it.header), it.kvs.map(::of), it.more, it.count)

private fun of(it: RawPutResponse): PutResponse = PutResponse(of(it.header), it.prev?.let(::of))

private fun of(it: RawDeleteResponse): DeleteResponse = DeleteResponse(of(it.header), it.deleted, it.prev.map(::of))

private fun of(it: RawTxnResponse): TxnResponse = TxnResponse(of(it.header), it.succeeded, it.responses.map(::of))

private fun of(it: RawOpResponse): OpResponse = when (it) {
    is RawOpResponse.Get -> of(it.v1)
    is RawOpResponse.Put -> of(it.v1)
    is RawOpResponse.Delete -> of(it.v1)
    is RawOpResponse.Txn -> of(it.v1)
}

private fun of(it: RawContender): Contender = Contender(of(it.key), of(it.owner), it.lease, it.revision)

private fun of(it: RawRelease): Release = Release(
    it.number, ReleaseKind.valueOf(it.kind.name), it.target, it.timeMs, it.author, it.statedAuthor, it.message,
    it.paths, it.revision, ReleaseState.valueOf(it.state.name), it.rejectedBy, it.reason,
)

private fun of(it: RawItemChange): ItemChange = ItemChange(it.path, it.before, it.after)

private fun of(it: RawReaderStatus): ReaderStatus =
    ReaderStatus(it.id, it.user, it.process, it.labels, it.release, ReaderState.valueOf(it.state.name), it.reason)

private fun of(it: RawKeyVersion): KeyVersion =
    KeyVersion(it.revision, it.value?.let(::of), it.lease, it.timeMs, it.user, it.address)

private fun of(it: RawLockStatus): LockStatus =
    LockStatus(it.name, of(it.holder), it.sinceMs, it.waiters.map(::of), it.kind)

private fun of(it: RawJobRun): JobRun =
    JobRun(
        it.tickMs, it.attempt.toInt(), it.runner, RunState.valueOf(it.state.name), it.error, it.startedMs, it.endedMs,
        it.skipped.toLong(),
    )

internal fun of(it: RawViewSnapshot): ViewSnapshot = ViewSnapshot(it.revision, it.stale, it.kvs.map(::of))

private fun of(it: RawClientActivity): ClientActivity =
    ClientActivity(it.address, it.user, it.calls, it.receivedBytes, it.sentBytes, it.connections, it.watches)

private fun of(it: RawPrefixActivity): PrefixActivity = PrefixActivity(it.prefix, it.reads, it.writes, it.writtenBytes)

private fun of(it: RawActivity): Activity = Activity(it.clients.map(::of), it.prefixes.map(::of))

internal fun of(it: RawSessionState) = when (it) {
    RawSessionState.Active -> SessionState.ACTIVE
    RawSessionState.Suspended -> SessionState.SUSPENDED
    is RawSessionState.Lost -> SessionState.LOST
    RawSessionState.Closed -> SessionState.CLOSED
}

internal fun of(it: RawFencingToken) = FencingToken(it.clusterId.toLong(), it.revision, of(it.key))

private fun of(it: RawLeader) = Leader(of(it.key), of(it.value), it.token, it.revision)

private fun of(it: RawLeaderEvent): LeaderEvent = when (it) {
    is RawLeaderEvent.Elected -> LeaderEvent.Elected(of(it.v1))
    is RawLeaderEvent.Updated -> LeaderEvent.Updated(of(it.v1))
    is RawLeaderEvent.Vacant -> LeaderEvent.Vacant(it.revision)
}

internal fun of(instance: RawInstance) = with(instance) {
    Instance(
        id, service, namespace, host, port.toInt(), ports.mapValues { it.value.toInt() }, weight.toLong(),
        Health.valueOf(health.name), version, zone, attrs, tags, incarnation, ttl.toLong(), reason, sinceMs,
    )
}

private fun of(it: RawServiceEvent): ServiceEvent = when (it) {
    is RawServiceEvent.Snapshot -> ServiceEvent.Snapshot(it.instances.map(::of), it.revision)
    is RawServiceEvent.Delta ->
        ServiceEvent.Delta(it.added.map(::of), it.updated.map(::of), it.removed.map(::of), it.revision, it.resync)
    RawServiceEvent.Stale -> ServiceEvent.Stale()
    RawServiceEvent.Fresh -> ServiceEvent.Fresh()
}

private fun of(it: RawRegistrationEvent): RegistrationEvent = when (it) {
    is RawRegistrationEvent.Reregistered -> RegistrationEvent.Reregistered(it.epoch.toLong())
    RawRegistrationEvent.Conflict -> RegistrationEvent.Conflict()
}

private fun of(it: RawMember) = Member(it.id.toLong(), it.name, it.peerUrls, it.clientUrls, it.isLearner)

private fun of(it: RawMemberStatus) = MemberStatus(
    of(it.header), it.version, it.dbSizeBytes, it.dbSizeInUseBytes, it.leader.toLong(), it.raftIndex.toLong(),
    it.raftTerm.toLong(), it.raftAppliedIndex.toLong(), it.errors, it.isLearner,
)

internal fun toNative(health: Health) = RawHealth.valueOf(health.name)

internal fun toNative(policy: Policy) = RawPolicy.valueOf(policy.name)

internal fun toNative(access: Access) = RawAccess.valueOf(access.name)

internal fun toNative(missed: MissedTicks) = RawMissedTicks.valueOf(missed.name)

internal fun toNative(leases: BindLeases) = RawBindLeases.valueOf(leases.name)

internal fun receiveOptions(
    ttl: Duration?, timeout: Duration?, retryDelay: Duration?, maxAttempts: Int?, timeLimit: Duration?, grace: Duration?,
) = RawReceiveOptions(ttl, timeout, retryDelay, maxAttempts?.toUInt(), timeLimit, grace)

internal fun jobOptions(
    timeZone: String?, missed: MissedTicks, repeat: Boolean, ttl: Duration?, timeLimit: Duration?, grace: Duration?,
    retries: Int, retryDelay: Duration?,
) = RawJobOptions(timeZone, toNative(missed), repeat, ttl, timeLimit, grace, retries.toUInt(), retryDelay)

internal fun instance(
    service: String, address: String, id: String, ports: Map<String, Int>, weight: Int?, status: Health,
    version: String, zone: String, attrs: Map<String, String>, tags: List<String>,
): RawInstance {
    val defaults = newInstance(service, address)
    return defaults.copy(
        id = id, ports = ports.mapValues { it.value.toUShort() }, weight = weight?.toUInt() ?: defaults.weight,
        health = toNative(status), version = version, zone = zone, attrs = attrs, tags = tags.toList(),
    )
}

internal fun attempt(info: ClaimInfo) = info.attempt.toInt()

internal fun index(info: ClaimInfo) = info.index.toInt()

internal fun lifecycleVariables(raw: RawLifecycleVariables) =
    LifecycleVariables(raw.host, raw.port?.toInt(), raw.drain, raw.passive)

internal fun advertisedHost(client: NativeClient, call: Long, listening: List<String>, port: Int?) =
    client.advertisedHost(call, listening, port?.toUShort())

internal fun semaphore(limit: Int): LockMode = LockMode.Semaphore(limit.toUInt())

internal fun shards(client: NativeClient, name: String, count: Int, ttl: Duration?) =
    client.shards(name, count.toUInt(), ttl)

internal fun enterBarrier(client: NativeClient, call: Long, name: String, count: Int, options: RawAcquireOptions) =
    client.enterBarrier(call, name, count.toUInt(), options)

internal fun clusterId(client: NativeClient) = client.clusterId().toLong()

internal fun memberRemove(client: NativeClient, call: Long, id: Long) = client.memberRemove(call, id.toULong())

internal fun memberPromote(client: NativeClient, call: Long, id: Long) = client.memberPromote(call, id.toULong())

internal fun memberUpdate(client: NativeClient, call: Long, id: Long, peerUrls: List<String>) =
    client.memberUpdate(call, id.toULong(), peerUrls)

internal fun moveLeader(client: NativeClient, call: Long, endpoint: String, target: Long) =
    client.moveLeader(call, endpoint, target.toULong())

internal fun alarmDisarm(client: NativeClient, call: Long, alarm: Alarm) =
    client.alarmDisarm(call, RawAlarm(alarm.memberId.toULong(), RawAlarmKind.valueOf(alarm.kind.name)))
