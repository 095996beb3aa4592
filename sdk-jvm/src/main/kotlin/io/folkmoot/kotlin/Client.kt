package io.folkmoot.kotlin

import io.folkmoot.AcquireOptions
import io.folkmoot.Activity
import io.folkmoot.Alarm
import io.folkmoot.BindLeases
import io.folkmoot.Bytes
import io.folkmoot.Compare
import io.folkmoot.Delete
import io.folkmoot.DeleteResponse
import io.folkmoot.Get
import io.folkmoot.GetResponse
import io.folkmoot.HashKv
import io.folkmoot.Header
import io.folkmoot.HealthReport
import io.folkmoot.JobOptions
import io.folkmoot.JobRun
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
import io.folkmoot.MissedTicks
import io.folkmoot.Op
import io.folkmoot.Put
import io.folkmoot.PutResponse
import io.folkmoot.ReceiveOptions
import io.folkmoot.Tls
import io.folkmoot.TxnResponse
import io.folkmoot.Watch
import io.folkmoot.WatchBatch
import io.folkmoot.commitAsync
import io.folkmoot.enterBarrierAsync
import io.folkmoot.finishAsync
import io.folkmoot.internal.records.LockMode
import io.folkmoot.leadershipAsync
import io.folkmoot.lockAsAsync
import io.folkmoot.messageAsync
import io.folkmoot.openCandidate
import io.folkmoot.openConsumer
import io.folkmoot.openJob
import io.folkmoot.openShards
import io.folkmoot.openStm
import io.folkmoot.partitionAsync
import io.folkmoot.semaphoreMode
import io.folkmoot.tickAsync
import java.util.concurrent.Callable
import kotlin.jvm.optionals.getOrNull
import kotlin.time.Duration
import kotlin.time.toJavaDuration
import kotlinx.coroutines.runBlocking

/**
 * A client of Folkmoot or etcd. It is thread-safe; create one, and share it.
 *
 * Calls are retried on other members until the request times out. A write applies at most once, and fails with
 * `Ambiguous` if its outcome stays unknown. Errors are subclasses of the sealed [io.folkmoot.FolkmootException].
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
         * @param bindLeases the leases that end about a second after this process dies; by default those of registrations
         * @param passwordCommand shell command that prints the password of [user]; each login runs it again
         * @param instanceId names this application in all recipes; by default `FOLKMOOT_INSTANCE_ID`, or generated
         * @param environment the environment, such as `prod`; by default `FOLKMOOT_ENVIRONMENT`, and none if empty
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
            bindLeases: BindLeases? = null,
            passwordCommand: String? = null,
            instanceId: String? = null,
            environment: String? = null,
        ): Client {
            val builder = io.folkmoot.Client.builder().auth(user, password).namespace(namespace)
                .connectTimeout(connectTimeout?.toJavaDuration())
                .requestTimeout(requestTimeout?.toJavaDuration())
                .autoSync(autoSync?.toJavaDuration())
            endpoints?.let(builder::endpoints)
            tls?.let(builder::tls)
            bindLeases?.let(builder::bindLeases)
            instanceId?.let(builder::instanceId)
            environment?.let(builder::environment)
            passwordCommand?.let { builder.authCommand(user, it) }
            return Client(if (lazy) builder.connectLazy() else builder.connectAsync().await { it.close() })
        }
    }

    /** The environment that this client works in, if it has one. */
    public val environment: String? get() = java.environment().getOrNull()

    /** The name of this application in all recipes. */
    public val instanceId: String get() = java.instanceId()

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

    /** Returns a client that works in another environment, or for the empty name in none. Closing either closes both. */
    public fun inEnvironment(name: String): Client = Client(java.inEnvironment(name))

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
    public suspend fun lock(name: String, timeout: Duration? = null, ttl: Duration? = null, owner: String = ""): Guard =
        lockAs(name, LockMode.Exclusive, acquireOptions(timeout, ttl, owner))

    /** Acquires a lock if it has no holder and no waiter, and otherwise fails with `WouldBlock`. */
    public suspend fun tryLock(name: String, ttl: Duration? = null, owner: String = ""): Guard =
        Guard(java.tryLockAsync(name, acquireOptions(null, ttl, owner)).await { it.unlockAsync() })

    /** Waits for one of [limit] permits, as [lock] does. */
    public suspend fun semaphore(
        name: String, limit: Int, timeout: Duration? = null, ttl: Duration? = null, owner: String = "",
    ): Guard = lockAs(name, semaphoreMode(limit), acquireOptions(timeout, ttl, owner))

    /** Waits for a lock that readers share. A reader does not overtake a waiting writer. */
    public suspend fun readLock(
        name: String, timeout: Duration? = null, ttl: Duration? = null, owner: String = "",
    ): Guard = lockAs(name, LockMode.Read, acquireOptions(timeout, ttl, owner))

    /** Waits for a lock that excludes readers and other writers. Release a read lock first, or this waits for it. */
    public suspend fun writeLock(
        name: String, timeout: Duration? = null, ttl: Duration? = null, owner: String = "",
    ): Guard = lockAs(name, LockMode.Write, acquireOptions(timeout, ttl, owner))

    private suspend fun lockAs(name: String, mode: LockMode, options: AcquireOptions): Guard =
        Guard(java.lockAsAsync(name, mode, options, callerOf(name)).await { it.unlockAsync() })

    private fun acquireOptions(timeout: Duration?, ttl: Duration?, owner: String = "") =
        AcquireOptions().value(owner).ttl(ttl?.toJavaDuration()).timeout(timeout?.toJavaDuration())

    /** Runs [block] under [lock]. If the lock is lost, cancels the block and throws the reason. */
    public suspend fun <T> withLock(
        name: String, timeout: Duration? = null, ttl: Duration? = null, block: suspend (Guard) -> T,
    ): T = scoped(name, { lock(name, timeout, ttl) }, block)

    /**
     * Runs [block] as the leader of an election, resigns, and returns its result. If the leadership is lost, cancels the
     * block, and runs it again when this process is next elected. A block that throws during an outage of the store also
     * runs again. Any other exception is logged and thrown. [timeout] limits each campaign.
     *
     * [health] runs every 5 s during the leadership. After three failures in a row, the leader cancels the block and
     * resigns. It campaigns again once the block has ended and the check has passed twice.
     */
    public suspend fun <T> lead(
        name: String, value: String = "", ttl: Duration? = null, timeout: Duration? = null,
        health: (suspend () -> HealthReport)? = null, block: suspend (Leadership) -> T,
    ): T {
        // Blocking is safe here, because each check runs on its own thread.
        val blockingCheck = health?.let { check -> Callable { runBlocking { check() } } }
        val claims = java.openCandidate(name, acquireOptions(timeout, ttl, value), blockingCheck)
        return untilDone({ Leadership(claims.leadershipAsync().await { it.resignAsync() }) }, block)
    }

    /**
     * Runs [block] for each tick of a schedule, on one of the replicas that make this call. The block is cancelled if
     * its claim is lost. Its exceptions are recorded and logged, and the job continues.
     *
     * The call runs until it is cancelled or the client is closed. It then cancels the block, and waits for it.
     *
     * @param schedule an interval such as `1h30m`, or a cron expression with 5 or 6 fields
     * @param timeZone time zone of a cron expression, such as `Europe/Berlin`; UTC by default
     * @param repeat whether a tick runs again if its runner died, or if it failed during an outage of the store
     * @param ttl how long a claim survives without contact with the store; 15 s by default
     * @param timeLimit time after which a run is cancelled, and recorded as failed
     * @param grace how long a running tick may continue when this call is cancelled
     * @param retries how often a failed tick runs again; later ticks wait for these retries
     * @param retryDelay time before the first retry; 1 s by default. It doubles up to 5 minutes.
     */
    public suspend fun every(
        name: String, schedule: String, timeZone: String? = null, missed: MissedTicks = MissedTicks.LATEST,
        repeat: Boolean = false, ttl: Duration? = null, timeLimit: Duration? = null, grace: Duration? = null,
        retries: Int = 0, retryDelay: Duration? = null, block: suspend (Tick) -> Unit,
    ) {
        val options = JobOptions().timeZone(timeZone).missed(missed).repeat(repeat).ttl(ttl?.toJavaDuration())
            .timeLimit(timeLimit?.toJavaDuration()).grace(grace?.toJavaDuration())
            .retries(retries).retryDelay(retryDelay?.toJavaDuration())
        java.openJob(name, schedule, options).serve({ tickAsync() }, ::Tick, block)
    }

    /** Returns the latest run of a job. */
    public suspend fun lastRun(name: String): JobRun? = java.lastRunAsync(name).await().getOrNull()

    /**
     * Shares 1 to 4,096 partitions among the replicas that make this call, and runs [block] in one coroutine for each
     * owned partition. The call ends as [every] does.
     *
     * If a partition must move, its block is cancelled, and the partition is released after the block has ended. A block
     * that returns or throws starts again after 1 s.
     */
    public suspend fun shards(name: String, partitions: Int, ttl: Duration? = null, block: suspend (Partition) -> Unit) {
        java.openShards(name, partitions, ttl?.toJavaDuration()).serve({ partitionAsync() }, ::Partition, block)
    }

    /** Loads the keys with this prefix, and keeps them up to date until the view is closed. */
    public suspend fun view(prefix: String): View = View(java.viewAsync(prefix).await { it.close() })

    /**
     * Adds [by] to a counter, and returns the new value; 0 only reads. A missing key counts as 0. Fails with
     * `FailedPrecondition` on overflow, or if the value is no number.
     */
    public suspend fun increment(key: String, by: Long = 1): Long = java.incrementAsync(key, by).await()

    /**
     * Runs [block] as a serializable transaction, and returns its result. The block runs again after each conflict, so
     * it must have no other effects. If it throws, nothing is written.
     */
    public suspend fun <T> stm(block: suspend (Stm) -> T): T {
        val tx = java.openStm()
        while (true) {
            val result = block(Stm(tx))
            if (tx.commitAsync().await()) return result
        }
    }

    /** Holds a barrier until any client releases it. Returns false if it was already held. */
    public suspend fun holdBarrier(name: String): Boolean = java.holdBarrierAsync(name).await()

    /** Releases a barrier. Returns false if it was not held. */
    public suspend fun releaseBarrier(name: String): Boolean = java.releaseBarrierAsync(name).await()

    /** Waits while a barrier is held. Fails with `DeadlineExceeded` after [timeout]. */
    public suspend fun waitBarrier(name: String, timeout: Duration? = null) {
        java.waitBarrierAsync(name, timeout?.toJavaDuration()).await()
    }

    /**
     * Waits until [count] participants have entered, runs [block] as [withLock] does, and waits until all have left. If
     * the block throws, leaves without waiting.
     */
    public suspend fun <T> doubleBarrier(
        name: String, count: Int, timeout: Duration? = null, ttl: Duration? = null, block: suspend (Guard) -> T,
    ): T {
        val entered = java.enterBarrierAsync(name, count, acquireOptions(timeout, ttl)).await { it.unlockAsync() }
        return Guard(entered).use { guard -> guard.untilLost(block).also { entered.finishAsync().await() } }
    }

    /** Appends a message to a queue, and returns its id. */
    public suspend fun enqueue(name: String, value: String): String = enqueue(name, Bytes.of(value))

    public suspend fun enqueue(name: String, value: Bytes): String = java.enqueueAsync(name, value).await()

    /**
     * Runs [block] for one message after the other, also through outages. If the block returns, the message is
     * acknowledged. An exception is recorded and logged, and the message is delivered again. The call ends as [every]
     * does, and has the options of [receive].
     *
     * @param timeLimit time after which the block is cancelled, and the attempt has failed
     * @param grace how long the block may continue when this call is cancelled; 10 s by default
     */
    public suspend fun consume(
        name: String, ttl: Duration? = null, retryDelay: Duration? = null, maxAttempts: Int? = null,
        timeLimit: Duration? = null, grace: Duration? = null, block: suspend (Message) -> Unit,
    ) {
        val options = receiveOptions(ttl, retryDelay, maxAttempts)
            .timeLimit(timeLimit?.toJavaDuration()).grace(grace?.toJavaDuration())
        java.openConsumer(name, options).serve({ messageAsync() }, ::Message, block)
    }

    /**
     * Waits for the next message of a queue. Other receivers skip it while it is held.
     *
     * @param retryDelay time until a failed message returns; 1 s by default. It doubles up to 5 minutes.
     * @param maxAttempts failed attempts after which a message becomes a dead letter; 25 by default
     */
    public suspend fun receive(
        name: String, timeout: Duration? = null, ttl: Duration? = null, retryDelay: Duration? = null,
        maxAttempts: Int? = null,
    ): Message {
        val options = receiveOptions(ttl, retryDelay, maxAttempts).timeout(timeout?.toJavaDuration())
        return Message(java.receiveAsync(name, options).await { it.releaseAsync() })
    }

    private fun receiveOptions(ttl: Duration?, retryDelay: Duration?, maxAttempts: Int?): ReceiveOptions {
        val options = ReceiveOptions().ttl(ttl?.toJavaDuration()).retryDelay(retryDelay?.toJavaDuration())
        return maxAttempts?.let(options::maxAttempts) ?: options
    }

    /** Returns the names of the configuration namespaces. */
    public suspend fun configs(): List<String> = java.configsAsync().await()

    /** Returns each holder of the locks, elections and other recipes whose names begin with `prefix`. */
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
    public fun registry(namespace: String = "default", zone: String = ""): Registry =
        Registry(java.registry(namespace, zone))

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
