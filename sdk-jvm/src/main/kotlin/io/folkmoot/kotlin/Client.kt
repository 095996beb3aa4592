package io.folkmoot.kotlin

import io.folkmoot.AcquireOptions
import io.folkmoot.Activity
import io.folkmoot.Alarm
import io.folkmoot.Bytes
import io.folkmoot.Compare
import io.folkmoot.Delete
import io.folkmoot.DeleteResponse
import io.folkmoot.Get
import io.folkmoot.GetResponse
import io.folkmoot.HashKv
import io.folkmoot.Header
import io.folkmoot.KeyValue
import io.folkmoot.KeyVersion
import io.folkmoot.Keys
import io.folkmoot.Leader
import io.folkmoot.LeaderEvent
import io.folkmoot.Lease
import io.folkmoot.LeaseTtl
import io.folkmoot.LockStatus
import io.folkmoot.Member
import io.folkmoot.MemberStatus
import io.folkmoot.Op
import io.folkmoot.Put
import io.folkmoot.PutResponse
import io.folkmoot.Tls
import io.folkmoot.TxnResponse
import io.folkmoot.Watch
import io.folkmoot.WatchBatch
import kotlin.jvm.optionals.getOrNull
import kotlin.time.Duration
import kotlin.time.toJavaDuration

/**
 * A client of Folkmoot or etcd. It is thread-safe; create one, and share it.
 *
 * Reads are retried on other members until the request times out. A write is sent once, and fails with `Ambiguous` if
 * its response is lost. Errors are subclasses of the sealed [io.folkmoot.FolkmootException].
 *
 * @property java the same client, for code in Java
 */
public class Client(public val java: io.folkmoot.Client) : AutoCloseable {
    public companion object {
        /**
         * Connects to the store.
         *
         * @param endpoints members, as `host:port` or URLs; by default `FOLKMOOT_ENDPOINTS`
         * @param namespace prefix of all keys
         * @param connectTimeout timeout of one connection attempt; 2 s by default
         * @param requestTimeout timeout of a request, including its retries; 5 s by default
         * @param autoSync interval at which the endpoints are updated from the member list
         * @param lazy whether to return without waiting for a member to respond
         */
        public suspend fun connect(
            endpoints: List<String>? = null,
            user: String? = null,
            password: String? = null,
            tls: Tls? = null,
            namespace: String = "",
            connectTimeout: Duration? = null,
            requestTimeout: Duration? = null,
            autoSync: Duration? = null,
            lazy: Boolean = false,
        ): Client {
            val builder = io.folkmoot.Client.builder().auth(user, password).namespace(namespace)
                .connectTimeout(connectTimeout?.toJavaDuration())
                .requestTimeout(requestTimeout?.toJavaDuration())
                .autoSync(autoSync?.toJavaDuration())
            endpoints?.let(builder::endpoints)
            tls?.let(builder::tls)
            return Client(if (lazy) builder.connectLazy() else builder.connectAsync().await { it.close() })
        }
    }

    /** The id of the cluster, or 0 before a member has responded. */
    public val clusterId: Long get() = java.clusterId()

    public val endpoints: List<String> get() = java.endpoints()

    public val auth: Auth get() = Auth(java.auth())

    /** Checks the connection by waiting for any member to respond. */
    public suspend fun verify() {
        java.verifyAsync().await()
    }

    /** Returns a client that adds this prefix to all keys. Closing either client closes both. */
    public fun namespace(prefix: String): Client = Client(java.namespace(prefix))

    public suspend fun get(key: String): KeyValue? = java.getAsync(key).await().getOrNull()

    /** Reads keys: `get(Keys.prefix("jobs/")) { limit(10) }`. */
    public suspend fun get(keys: Keys, options: Get.() -> Unit = {}): GetResponse =
        java.getAsync(Get.of(keys).apply(options)).await()

    /** Stores a value: `put("key", "value") { lease(session.lease) }`. */
    public suspend fun put(key: String, value: String, options: Put.() -> Unit = {}): PutResponse =
        put(Bytes.of(key), Bytes.of(value), options)

    public suspend fun put(key: Bytes, value: Bytes, options: Put.() -> Unit = {}): PutResponse =
        java.putAsync(Put.of(key, value).apply(options)).await()

    public suspend fun delete(key: String): DeleteResponse = java.deleteAsync(key).await()

    public suspend fun delete(keys: Keys, options: Delete.() -> Unit = {}): DeleteResponse =
        java.deleteAsync(Delete.of(keys).apply(options)).await()

    public fun txn(): Txn = Txn(java.txn())

    /** Discards the history before this revision. With [physical], waits until the space is freed. */
    public suspend fun compact(revision: Long, physical: Boolean = false): Header =
        java.compactAsync(revision, physical).await()

    /** Watches keys. Each change is delivered once and in order, even across reconnects. */
    public fun watch(keys: Keys, options: Watch.() -> Unit = {}): Events<WatchBatch> =
        events { java.watchAsync(Watch.of(keys).apply(options)) }

    /** Grants a lease that is not renewed. A [Session] renews its lease. */
    public suspend fun leaseGrant(ttl: Duration): Lease = java.leaseGrantAsync(ttl.toJavaDuration()).await()

    /** Revokes a lease and deletes its keys. Returns false if it did not exist. */
    public suspend fun leaseRevoke(id: Long): Boolean = java.leaseRevokeAsync(id).await()

    /** Returns the remaining time of a lease, and with [keys] also its keys. */
    public suspend fun leaseTtl(id: Long, keys: Boolean = false): LeaseTtl? =
        java.leaseTtlAsync(id, keys).await().getOrNull()

    public suspend fun leaseKeepAliveOnce(id: Long): Lease = java.leaseKeepAliveOnceAsync(id).await()

    public suspend fun leases(): List<Long> = java.leasesAsync().await()

    /**
     * Opens a session, which survives [ttl] without contact with the store; 15 s by default.
     *
     * @param allowShortTtl whether to accept a TTL so short that the session may expire during a Raft election
     */
    public suspend fun session(ttl: Duration? = null, allowShortTtl: Boolean = false): Session =
        Session(java.sessionAsync(ttl?.toJavaDuration(), allowShortTtl).await { it.closeAsync() })

    /**
     * Waits for a lock, without a session. The wait continues through outages of the store, for at most [timeout]. The
     * lock survives [ttl] without contact with the store; 15 s by default.
     */
    public suspend fun lock(name: String, timeout: Duration? = null, ttl: Duration? = null, owner: String = ""): Guard {
        val options = AcquireOptions().value(owner).ttl(ttl?.toJavaDuration()).timeout(timeout?.toJavaDuration())
        return Guard(java.lockAsync(name, options, callerOf(name)).await { it.unlockAsync() })
    }

    /** Runs [block] under [lock]. If the lock is lost, cancels the block and throws the reason. */
    public suspend fun <T> withLock(
        name: String, timeout: Duration? = null, ttl: Duration? = null, block: suspend (Guard) -> T,
    ): T = scoped(name, { lock(name, timeout, ttl) }, block)

    /**
     * Runs [block] as the leader of an election, resigns, and returns its result. If the leadership is lost, cancels the
     * block, and runs it again when this process is next elected.
     */
    public suspend fun <T> lead(
        name: String, value: String = "", ttl: Duration? = null, block: suspend (Leadership) -> T,
    ): T {
        val options = AcquireOptions().value(value).ttl(ttl?.toJavaDuration())
        return untilDone({ Leadership(java.campaignAsync(name, options).await { it.resignAsync() }) }, block)
    }

    /** Returns the names of the configuration namespaces. */
    public suspend fun configs(): List<String> = java.configsAsync().await()

    /** Returns the held locks and the elections whose names begin with `prefix`. */
    public suspend fun locks(prefix: String = ""): List<LockStatus> = java.locksAsync(prefix).await()

    /**
     * Returns the versions of a key with time and author, newest first. A `limit` of 0 means all. Not available on
     * etcd.
     */
    public suspend fun history(key: String, limit: Int = 0): List<KeyVersion> = java.historyAsync(key, limit).await()

    /**
     * Measures the busiest clients and prefixes of one endpoint, for up to a minute. Needs the role `root`. Not
     * available on etcd.
     */
    public suspend fun top(endpoint: String, duration: Duration): Activity =
        java.topAsync(endpoint, duration.toJavaDuration()).await()

    /** Returns the leader of an election. */
    public suspend fun leader(name: String): Leader? = java.leaderAsync(name).await().getOrNull()

    /** Observes the leader of an election, without being a candidate. */
    public fun observe(name: String): Events<LeaderEvent> = events { java.observeAsync(name) }

    /** Returns a registry. Its balancers prefer instances in [zone]. */
    public fun registry(namespace: String, zone: String = ""): Registry = Registry(java.registry(namespace, zone))

    public fun config(namespace: String): Config = Config(java.config(namespace))

    public suspend fun members(): List<Member> = java.membersAsync().await()

    /** Adds a member. Start it afterwards. */
    public suspend fun memberAdd(peerUrls: List<String>, learner: Boolean = false): Member =
        java.memberAddAsync(peerUrls, learner).await()

    /** Removes a member permanently, and returns the remaining ones. */
    public suspend fun memberRemove(id: Long): List<Member> = java.memberRemoveAsync(id).await()

    public suspend fun memberUpdate(id: Long, peerUrls: List<String>): List<Member> =
        java.memberUpdateAsync(id, peerUrls).await()

    /** Promotes a learner to a voting member. */
    public suspend fun memberPromote(id: Long): List<Member> = java.memberPromoteAsync(id).await()

    public suspend fun status(endpoint: String): MemberStatus = java.statusAsync(endpoint).await()

    public suspend fun alarms(): List<Alarm> = java.alarmsAsync().await()

    /** Disarms an alarm. Returns it, or an empty list if it was not active. */
    public suspend fun alarmDisarm(alarm: Alarm): List<Alarm> = java.alarmDisarmAsync(alarm).await()

    /** Defragments one member, which releases its unused disk space. */
    public suspend fun defragment(endpoint: String) {
        java.defragmentAsync(endpoint).await()
    }

    /** Hashes the keys and values of one member up to [revision]; 0 means the latest. */
    public suspend fun hashKv(endpoint: String, revision: Long = 0): HashKv =
        java.hashKvAsync(endpoint, revision).await()

    /** Moves the Raft leadership from the member at [endpoint] to the one with the id [target]. */
    public suspend fun moveLeader(endpoint: String, target: Long) {
        java.moveLeaderAsync(endpoint, target).await()
    }

    /** Streams a backup of one member. */
    public fun snapshot(endpoint: String): Events<Bytes> = events { java.snapshotAsync(endpoint) }

    /** Fails all requests and ends all streams. Close sessions first, or their locks remain for their TTL. */
    override fun close(): Unit = java.close()
}

/** A transaction: runs one list of operations if all conditions hold, and another one otherwise. */
public class Txn internal constructor(private val java: io.folkmoot.Txn) {
    /** Adds conditions. All of them must hold. */
    public fun onlyIf(vararg compares: Compare): Txn = apply { java.`when`(*compares) }

    /** Adds operations that run if all conditions hold. */
    public fun andThen(vararg ops: Op): Txn = apply { java.andThen(*ops) }

    /** Adds operations that run if a condition does not hold. */
    public fun orElse(vararg ops: Op): Txn = apply { java.orElse(*ops) }

    /** Adds a put that runs if all conditions hold. */
    public fun put(key: String, value: String): Txn = apply { java.put(key, value) }

    /** Adds a deletion that runs if all conditions hold. */
    public fun delete(key: String): Txn = apply { java.delete(key) }

    /** Returns this transaction as an operation of another one. */
    public fun asOp(): Op = java

    public suspend fun commit(): TxnResponse = java.commitAsync().await()
}
