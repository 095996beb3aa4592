package io.folkmoot;

import io.folkmoot.internal.Records;
import io.folkmoot.internal.calls.NativeClaims;
import io.folkmoot.internal.calls.NativeClient;
import io.folkmoot.internal.calls.NativeHeld;
import io.folkmoot.internal.records.LockMode;
import io.folkmoot.internal.records.SessionOptions;
import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import org.jspecify.annotations.Nullable;

/**
 * A client of Folkmoot or etcd. It is thread-safe; create one, and share it.
 *
 * <p>Calls are retried on other members until the request times out. A write applies at most once, and fails with
 * {@code Ambiguous} if its outcome stays unknown.
 */
public final class Client implements AutoCloseable {
    private final NativeClient handle;
    private final PutQueue puts;

    Client(NativeClient handle) {
        this.handle = handle;
        puts = new PutQueue(handle);
    }

    public static ClientBuilder builder() {
        return new ClientBuilder();
    }

    /** Connects to these members. If none are given, uses the default; see {@link ClientBuilder#endpoints}. */
    public static Client connect(String... endpoints) {
        return (endpoints.length == 0 ? builder() : builder().endpoints(List.of(endpoints))).connect();
    }

    /** Checks the connection by waiting for any member to respond. */
    public void verify() {
        Calls.await(verifyAsync());
    }

    public CompletableFuture<Void> verifyAsync() {
        return Calls.start(handle::verify);
    }

    /** Returns a client that adds this prefix to all keys. Closing either client closes both. */
    public Client namespace(String prefix) {
        return new Client(Calls.get(() -> handle.namespace(Bytes.of(prefix).array)));
    }

    /** Returns the environment that this client works in, if it has one. */
    public Optional<String> environment() {
        return Optional.ofNullable(handle.environment());
    }

    /** Returns a client that works in another environment, or for the empty name in none. Closing either closes both. */
    public Client inEnvironment(String name) {
        return new Client(Calls.get(() -> handle.inEnvironment(name)));
    }

    /** Returns the name of this application in all recipes. */
    public String instanceId() {
        return handle.instanceId();
    }

    /** Returns the id of the cluster, or 0 before a member has responded. */
    public long clusterId() {
        return Records.clusterId(handle);
    }

    public List<String> endpoints() {
        return Calls.get(handle::endpoints);
    }

    /** Reads one key. */
    public Optional<KeyValue> get(String key) {
        return Calls.await(getAsync(key));
    }

    public CompletableFuture<Optional<KeyValue>> getAsync(String key) {
        var get = Get.of(Keys.one(key)).toNative();
        return Calls.start(call -> handle.get(call, get), (GetResponse found) -> found.kvs().stream().findFirst());
    }

    public GetResponse get(Get get) {
        return Calls.await(getAsync(get));
    }

    public CompletableFuture<GetResponse> getAsync(Get get) {
        return Calls.start(call -> handle.get(call, get.toNative()));
    }

    public PutResponse put(String key, String value) {
        return Calls.await(putAsync(key, value));
    }

    public CompletableFuture<PutResponse> putAsync(String key, String value) {
        return putAsync(Put.of(key, value));
    }

    public PutResponse put(Put put) {
        return Calls.await(putAsync(put));
    }

    public CompletableFuture<PutResponse> putAsync(Put put) {
        return Calls.start(call -> puts.add(call, put.toNative()));
    }

    public DeleteResponse delete(String key) {
        return Calls.await(deleteAsync(key));
    }

    public CompletableFuture<DeleteResponse> deleteAsync(String key) {
        return deleteAsync(Delete.of(Keys.one(key)));
    }

    public DeleteResponse delete(Delete delete) {
        return Calls.await(deleteAsync(delete));
    }

    public CompletableFuture<DeleteResponse> deleteAsync(Delete delete) {
        return Calls.start(call -> handle.delete(call, delete.toNative()));
    }

    public Txn txn() {
        return new Txn((txn, call) -> handle.commit(call, txn), false);
    }

    /** Discards the history before this revision. With {@code physical}, waits until the space is freed. */
    public Header compact(long revision, boolean physical) {
        return Calls.await(compactAsync(revision, physical));
    }

    public CompletableFuture<Header> compactAsync(long revision, boolean physical) {
        return Calls.start(call -> handle.compact(call, revision, physical));
    }

    /** Starts a watch. It delivers each later change once and in order, even across reconnects. */
    public EventStream<WatchBatch> watch(Watch watch) {
        return Calls.await(watchAsync(watch));
    }

    public CompletableFuture<EventStream<WatchBatch>> watchAsync(Watch watch) {
        return Calls.stream(call -> handle.watch(call, watch.keys.range.get(), watch.options()));
    }

    /** Grants a lease that is not renewed. A {@link Session} renews its lease. */
    public Lease leaseGrant(Duration ttl) {
        return Calls.await(leaseGrantAsync(ttl));
    }

    public CompletableFuture<Lease> leaseGrantAsync(Duration ttl) {
        return Calls.start(call -> handle.leaseGrant(call, Checks.duration(ttl, "ttl"), null));
    }

    /** Revokes a lease and deletes its keys. Returns false if it did not exist. */
    public boolean leaseRevoke(long id) {
        return Calls.await(leaseRevokeAsync(id));
    }

    public CompletableFuture<Boolean> leaseRevokeAsync(long id) {
        return Calls.start(call -> handle.leaseRevoke(call, id));
    }

    /** Returns the remaining time of a lease, and with {@code keys} also its keys. */
    public Optional<LeaseTtl> leaseTtl(long id, boolean keys) {
        return Calls.await(leaseTtlAsync(id, keys));
    }

    public CompletableFuture<Optional<LeaseTtl>> leaseTtlAsync(long id, boolean keys) {
        return Calls.optional(call -> handle.leaseTtl(call, id, keys));
    }

    public Lease leaseKeepAliveOnce(long id) {
        return Calls.await(leaseKeepAliveOnceAsync(id));
    }

    public CompletableFuture<Lease> leaseKeepAliveOnceAsync(long id) {
        return Calls.start(call -> handle.leaseRenew(call, id));
    }

    public List<Long> leases() {
        return Calls.await(leasesAsync());
    }

    public CompletableFuture<List<Long>> leasesAsync() {
        return Calls.start(handle::leases);
    }

    /** Opens a session with a TTL of 15 s. */
    public Session session() {
        return Calls.await(sessionAsync());
    }

    public CompletableFuture<Session> sessionAsync() {
        return sessionAsync(null, false);
    }

    /** Opens a session, which survives {@code ttl} without contact with the store. */
    public Session session(Duration ttl) {
        return Calls.await(sessionAsync(ttl));
    }

    public CompletableFuture<Session> sessionAsync(Duration ttl) {
        return sessionAsync(ttl, false);
    }

    /** With {@code allowShortTtl}, accepts a TTL so short that the session may expire during a Raft election. */
    public Session session(@Nullable Duration ttl, boolean allowShortTtl) {
        return Calls.await(sessionAsync(ttl, allowShortTtl));
    }

    public CompletableFuture<Session> sessionAsync(@Nullable Duration ttl, boolean allowShortTtl) {
        var options = new SessionOptions(Checks.duration(ttl, "ttl"), allowShortTtl);
        return Calls.start(call -> handle.session(call, options), Session::new);
    }

    /** Waits for a lock, without a session. The wait continues through outages of the store. */
    public Guard lock(String name) {
        return lock(name, new AcquireOptions());
    }

    public Guard lock(String name, AcquireOptions options) {
        return Calls.await(lockAsync(name, options, Thread.currentThread().getId()));
    }

    public CompletableFuture<Guard> lockAsync(String name) {
        return lockAsync(name, new AcquireOptions());
    }

    public CompletableFuture<Guard> lockAsync(String name, AcquireOptions options) {
        return lockAsync(name, options, 0);
    }

    /** {@code caller} is as for {@link Mutex#lockAsync(Duration, long)}. */
    public CompletableFuture<Guard> lockAsync(String name, AcquireOptions options, long caller) {
        return Calls.start(call -> handle.lock(call, name, options.toNative(), caller), Guard::new);
    }

    /** Acquires a lock if it has no holder and no waiter, and otherwise fails with {@code WouldBlock}. */
    public Guard tryLock(String name) {
        return tryLock(name, new AcquireOptions());
    }

    public Guard tryLock(String name, AcquireOptions options) {
        return Calls.await(tryLockAsync(name, options));
    }

    public CompletableFuture<Guard> tryLockAsync(String name, AcquireOptions options) {
        return Calls.start(call -> handle.tryLock(call, name, options.toNative()), Guard::new);
    }

    /** Runs the work under a lock. If the lock is lost, interrupts the work and throws the reason. */
    public <T, E extends Exception> T withLock(String name, Work<Guard, T, E> work) throws E {
        return withLock(name, new AcquireOptions(), work);
    }

    public <T, E extends Exception> T withLock(String name, AcquireOptions options, Work<Guard, T, E> work) throws E {
        return Held.run(lock(name, options), work);
    }

    /**
     * Runs the work as the leader of an election, resigns, and returns its result. If the leadership is lost, interrupts
     * the work, and runs it again when this process is next elected. Work that throws during an outage of the store
     * also runs again. Any other exception is logged and thrown.
     *
     * <p>An interrupt that coincides with a loss can be mistaken for it. {@link #close} always ends the call.
     */
    public <T, E extends Exception> T lead(String name, Work<Leadership, T, E> work) throws E {
        return lead(name, new AcquireOptions(), work);
    }

    public <T, E extends Exception> T lead(String name, AcquireOptions options, Work<Leadership, T, E> work) throws E {
        return lead(name, options, null, work);
    }

    /**
     * Leads with a health check, which runs every 5 s during the leadership. After three failures in a row, the leader
     * interrupts its work and resigns. It campaigns again once the work has ended and the check has passed twice.
     *
     * <p>{@code UP}, {@code DEGRADED} and {@code STARTING} pass. A check that throws or takes more than 3 s fails.
     */
    public <T, E extends Exception> T lead(
            String name, AcquireOptions options, @Nullable Callable<? extends HealthReport> health,
            Work<Leadership, T, E> work) throws E {
        NativeClaims claims = candidate(name, options, health);
        return Held.untilDone(() -> Calls.await(Calls.<NativeHeld, Leadership>start(claims::claim, Leadership::new)), work);
    }

    NativeClaims candidate(String name, AcquireOptions options, @Nullable Callable<? extends HealthReport> health) {
        return Calls.get(() -> handle.candidate(name, options.toNative(), HealthChecks.callback(health)));
    }

    /** Waits for one of {@code limit} permits, as {@link #lock} does. */
    public Guard semaphore(String name, int limit) {
        return semaphore(name, limit, new AcquireOptions());
    }

    public Guard semaphore(String name, int limit, AcquireOptions options) {
        return Calls.await(lockAs(name, permits(limit), options, Thread.currentThread().getId()));
    }

    public CompletableFuture<Guard> semaphoreAsync(String name, int limit, AcquireOptions options) {
        return lockAs(name, permits(limit), options, 0);
    }

    /** Waits for a lock that readers share. A reader does not overtake a waiting writer. */
    public Guard readLock(String name) {
        return readLock(name, new AcquireOptions());
    }

    public Guard readLock(String name, AcquireOptions options) {
        return Calls.await(lockAs(name, LockMode.Read.INSTANCE, options, Thread.currentThread().getId()));
    }

    public CompletableFuture<Guard> readLockAsync(String name, AcquireOptions options) {
        return lockAs(name, LockMode.Read.INSTANCE, options, 0);
    }

    /** Waits for a lock that excludes readers and other writers. A read lock cannot be upgraded. */
    public Guard writeLock(String name) {
        return writeLock(name, new AcquireOptions());
    }

    public Guard writeLock(String name, AcquireOptions options) {
        return Calls.await(lockAs(name, LockMode.Write.INSTANCE, options, Thread.currentThread().getId()));
    }

    public CompletableFuture<Guard> writeLockAsync(String name, AcquireOptions options) {
        return lockAs(name, LockMode.Write.INSTANCE, options, 0);
    }

    static LockMode permits(int limit) {
        return Records.semaphore(Checks.range(limit, Integer.MAX_VALUE, "limit"));
    }

    CompletableFuture<Guard> lockAs(String name, LockMode mode, AcquireOptions options, long caller) {
        return Calls.start(call -> handle.lockAs(call, name, mode, options.toNative(), caller), Guard::new);
    }

    /**
     * Runs the work for each tick of a schedule, on one of the replicas that make this call. The schedule is an interval
     * such as {@code 1h30m}, or a cron expression with 5 or 6 fields.
     *
     * <p>The work runs on another thread, and is interrupted if its claim is lost. Its exceptions are recorded and
     * logged, and the job continues. The call blocks until the caller is interrupted ({@code Cancelled}) or the client
     * is closed ({@code Closed}). After {@link JobOptions#grace}, it then interrupts the work, and waits for it.
     */
    public void every(String name, String schedule, RecurringWork<Tick> work) {
        every(name, schedule, new JobOptions(), work);
    }

    public void every(String name, String schedule, JobOptions options, RecurringWork<Tick> work) {
        Claims.serve(name, ticks(name, schedule, options), Tick::new, work);
    }

    NativeClaims ticks(String name, String schedule, JobOptions options) {
        return Calls.get(() -> handle.job(name, schedule, options.toNative()));
    }

    /** Returns empty declarations for a service in a registry namespace, for a framework that starts its jobs. */
    public Declarations declarations(String service, String namespace) {
        return new Declarations(this, Calls.get(() -> handle.declarations(service, namespace)));
    }

    /**
     * Returns the host under which callers reach a server, or {@code FOLKMOOT_ADVERTISE_HOST}, for a framework that
     * registers it.
     *
     * @param listening the server's hosts, such as {@code 0.0.0.0}; empty if it listens on all
     * @param port the port on which it already listens, and at which the host is tested; null for no test
     * @throws FolkmootException.FailedPrecondition if callers can't reach the server
     */
    public String advertisedHost(List<String> listening, @Nullable Integer port) {
        if (port != null && (port < 1 || port > 0xffff)) {
            throw new IllegalArgumentException("port must be from 1 to 65535 port=" + port);
        }
        return Calls.await(Calls.<String>start(call -> Records.advertisedHost(handle, call, listening, port)));
    }

    /** Returns the latest run of a job. */
    public Optional<JobRun> lastRun(String name) {
        return Calls.await(lastRunAsync(name));
    }

    public CompletableFuture<Optional<JobRun>> lastRunAsync(String name) {
        return Calls.optional(call -> handle.lastRun(call, name));
    }

    /**
     * Shares 1 to 4,096 partitions among the replicas that make this call, and runs the work on one thread for each
     * owned partition. The call ends as {@link #every} does.
     *
     * <p>If a partition must move, its work is interrupted, and the partition is released after the work has ended. Work
     * that returns or throws starts again after 1 s.
     */
    public void shards(String name, int partitions, RecurringWork<Partition> work) {
        shards(name, partitions, null, work);
    }

    /** The partitions survive {@code ttl} without contact with the store; 15 s by default. */
    public void shards(String name, int partitions, @Nullable Duration ttl, RecurringWork<Partition> work) {
        Claims.serve(name, partitions(name, partitions, ttl), Partition::new, work);
    }

    NativeClaims partitions(String name, int count, @Nullable Duration ttl) {
        Checks.range(count, Integer.MAX_VALUE, "partitions");
        return Calls.get(() -> Records.shards(handle, name, count, Checks.duration(ttl, "ttl")));
    }

    /** Loads the keys with this prefix, and keeps them up to date until the view is closed. */
    public View view(String prefix) {
        return Calls.await(viewAsync(prefix));
    }

    public CompletableFuture<View> viewAsync(String prefix) {
        return Calls.start(call -> handle.view(call, Bytes.of(prefix).array), View::new);
    }

    /** Adds 1 to a counter, and returns the new value. A missing key counts as 0. */
    public long increment(String key) {
        return increment(key, 1);
    }

    /** Adds {@code by}; 0 only reads. Fails with {@code FailedPrecondition} on overflow, or if the value is no number. */
    public long increment(String key, long by) {
        return Calls.await(incrementAsync(key, by));
    }

    public CompletableFuture<Long> incrementAsync(String key, long by) {
        return Calls.start(call -> handle.increment(call, Bytes.of(key).array, by));
    }

    /**
     * Runs the body as a serializable transaction, and returns its result. The body runs again after each conflict, so
     * it must have no other effects. If it throws, nothing is written.
     */
    public <T, E extends Exception> T stm(Work<Stm, T, E> body) throws E {
        Stm tx = newStm();
        while (true) {
            T result = body.run(tx);
            if (Calls.await(tx.commit())) {
                return result;
            }
        }
    }

    Stm newStm() {
        return new Stm(Calls.get(handle::stm));
    }

    /** Holds a barrier until any client releases it. Returns false if it was already held. */
    public boolean holdBarrier(String name) {
        return Calls.await(holdBarrierAsync(name));
    }

    public CompletableFuture<Boolean> holdBarrierAsync(String name) {
        return Calls.start(call -> handle.holdBarrier(call, name));
    }

    /** Releases a barrier. Returns false if it was not held. */
    public boolean releaseBarrier(String name) {
        return Calls.await(releaseBarrierAsync(name));
    }

    public CompletableFuture<Boolean> releaseBarrierAsync(String name) {
        return Calls.start(call -> handle.releaseBarrier(call, name));
    }

    /** Waits while a barrier is held. */
    public void waitBarrier(String name) {
        waitBarrier(name, null);
    }

    /** Fails with {@code DeadlineExceeded} after the timeout. */
    public void waitBarrier(String name, @Nullable Duration timeout) {
        Calls.await(waitBarrierAsync(name, timeout));
    }

    public CompletableFuture<Void> waitBarrierAsync(String name, @Nullable Duration timeout) {
        return Calls.start(call -> handle.waitBarrier(call, name, Checks.duration(timeout, "timeout")));
    }

    /**
     * Waits until {@code count} participants have entered, runs the work as {@link #withLock} does, and waits until all
     * have left. If the work throws, leaves without waiting.
     */
    public <T, E extends Exception> T doubleBarrier(String name, int count, Work<Guard, T, E> work) throws E {
        return doubleBarrier(name, count, new AcquireOptions(), work);
    }

    public <T, E extends Exception> T doubleBarrier(
            String name, int count, AcquireOptions options, Work<Guard, T, E> work) throws E {
        try (Guard guard = Calls.await(enterBarrier(name, count, options))) {
            T result = Held.untilLost(guard, work);
            Calls.await(guard.finish(null));
            return result;
        }
    }

    CompletableFuture<Guard> enterBarrier(String name, int count, AcquireOptions options) {
        Checks.range(count, Integer.MAX_VALUE, "count");
        return Calls.start(call -> Records.enterBarrier(handle, call, name, count, options.toNative()), Guard::new);
    }

    /** Appends a message to a queue, and returns its id. */
    public String enqueue(String name, String value) {
        return enqueue(name, Bytes.of(value));
    }

    public String enqueue(String name, Bytes value) {
        return Calls.await(enqueueAsync(name, value));
    }

    public CompletableFuture<String> enqueueAsync(String name, Bytes value) {
        return Calls.start(call -> handle.enqueue(call, name, value.array));
    }

    /**
     * Runs the work for one message after the other, also through outages. If the work returns, the message is
     * acknowledged. An exception is recorded and logged, and the message is delivered again. The call ends as
     * {@link #every} does.
     */
    public void consume(String name, RecurringWork<Message> work) {
        consume(name, new ReceiveOptions(), work);
    }

    public void consume(String name, ReceiveOptions options, RecurringWork<Message> work) {
        Claims.serve(name, consumer(name, options), Message::new, work);
    }

    NativeClaims consumer(String name, ReceiveOptions options) {
        return Calls.get(() -> handle.consumer(name, options.toNative()));
    }

    /** Waits for the next message of a queue. Other receivers skip it while it is held. */
    public Message receive(String name) {
        return receive(name, new ReceiveOptions());
    }

    public Message receive(String name, ReceiveOptions options) {
        return Calls.await(receiveAsync(name, options));
    }

    public CompletableFuture<Message> receiveAsync(String name, ReceiveOptions options) {
        return Calls.start(call -> handle.receive(call, name, options.toNative()), Message::new);
    }

    /** Returns the names of the configuration namespaces. */
    public List<String> configs() {
        return Calls.await(configsAsync());
    }

    public CompletableFuture<List<String>> configsAsync() {
        return Calls.start(handle::configs);
    }

    /** Returns each holder of the locks, elections and other recipes whose names begin with {@code prefix}. */
    public List<LockStatus> locks(String prefix) {
        return Calls.await(locksAsync(prefix));
    }

    public CompletableFuture<List<LockStatus>> locksAsync(String prefix) {
        return Calls.start(call -> handle.locks(call, prefix));
    }

    /**
     * Returns the versions of a key with time and author, newest first. A {@code limit} of 0 means all. Not available
     * on etcd.
     */
    public List<KeyVersion> history(String key, int limit) {
        return Calls.await(historyAsync(key, limit));
    }

    public CompletableFuture<List<KeyVersion>> historyAsync(String key, int limit) {
        return Calls.start(
                call -> handle.history(call, Bytes.of(key).array, Checks.range(limit, Integer.MAX_VALUE, "limit")));
    }

    /**
     * Measures the busiest clients and prefixes of one endpoint, for up to a minute. Needs the role {@code root}. Not
     * available on etcd.
     */
    public Activity top(String endpoint, Duration duration) {
        return Calls.await(topAsync(endpoint, duration));
    }

    public CompletableFuture<Activity> topAsync(String endpoint, Duration duration) {
        return Calls.start(call -> handle.top(call, endpoint, Checks.duration(duration, "duration")));
    }

    /** Returns the leader of an election. */
    public Optional<Leader> leader(String name) {
        return Calls.await(leaderAsync(name));
    }

    public CompletableFuture<Optional<Leader>> leaderAsync(String name) {
        return Calls.optional(call -> handle.leader(call, name));
    }

    /** Observes the leader of an election, without being a candidate. */
    public EventStream<LeaderEvent> observe(String name) {
        return Calls.await(observeAsync(name));
    }

    public CompletableFuture<EventStream<LeaderEvent>> observeAsync(String name) {
        return Calls.stream(call -> handle.observe(call, name));
    }

    /** Returns the service registry of the default namespace. */
    public Registry registry() {
        return registry("default");
    }

    public Registry registry(String namespace) {
        return registry(namespace, "");
    }

    /** Returns a registry whose balancers prefer instances in this zone. */
    public Registry registry(String namespace, String zone) {
        return new Registry(handle.registry(namespace, zone));
    }

    public Config config(String namespace) {
        return new Config(handle.config(namespace));
    }

    public Auth auth() {
        return new Auth(handle.auth());
    }

    public List<Member> members() {
        return Calls.await(membersAsync());
    }

    public CompletableFuture<List<Member>> membersAsync() {
        return Calls.start(handle::members);
    }

    /** Adds a member. Start it afterwards. */
    public Member memberAdd(List<String> peerUrls, boolean learner) {
        return Calls.await(memberAddAsync(peerUrls, learner));
    }

    public CompletableFuture<Member> memberAddAsync(List<String> peerUrls, boolean learner) {
        return Calls.start(call -> handle.memberAdd(call, List.copyOf(peerUrls), learner));
    }

    /** Removes a member permanently, and returns the remaining ones. */
    public List<Member> memberRemove(long id) {
        return Calls.await(memberRemoveAsync(id));
    }

    public CompletableFuture<List<Member>> memberRemoveAsync(long id) {
        return Calls.start(call -> Records.memberRemove(handle, call, id));
    }

    public List<Member> memberUpdate(long id, List<String> peerUrls) {
        return Calls.await(memberUpdateAsync(id, peerUrls));
    }

    public CompletableFuture<List<Member>> memberUpdateAsync(long id, List<String> peerUrls) {
        return Calls.start(call -> Records.memberUpdate(handle, call, id, List.copyOf(peerUrls)));
    }

    /** Promotes a learner to a voting member. */
    public List<Member> memberPromote(long id) {
        return Calls.await(memberPromoteAsync(id));
    }

    public CompletableFuture<List<Member>> memberPromoteAsync(long id) {
        return Calls.start(call -> Records.memberPromote(handle, call, id));
    }

    public MemberStatus status(String endpoint) {
        return Calls.await(statusAsync(endpoint));
    }

    public CompletableFuture<MemberStatus> statusAsync(String endpoint) {
        return Calls.start(call -> handle.status(call, endpoint));
    }

    public List<Alarm> alarms() {
        return Calls.await(alarmsAsync());
    }

    public CompletableFuture<List<Alarm>> alarmsAsync() {
        return Calls.start(handle::alarms);
    }

    /** Disarms an alarm. Returns it, or an empty list if it was not active. */
    public List<Alarm> alarmDisarm(Alarm alarm) {
        return Calls.await(alarmDisarmAsync(alarm));
    }

    public CompletableFuture<List<Alarm>> alarmDisarmAsync(Alarm alarm) {
        return Calls.start(call -> Records.alarmDisarm(handle, call, alarm));
    }

    /** Defragments one member, which releases its unused disk space. */
    public void defragment(String endpoint) {
        Calls.await(defragmentAsync(endpoint));
    }

    public CompletableFuture<Void> defragmentAsync(String endpoint) {
        return Calls.start(call -> handle.defragment(call, endpoint));
    }

    /** Hashes the keys and values of one member up to {@code revision}; 0 means the latest. */
    public HashKv hashKv(String endpoint, long revision) {
        return Calls.await(hashKvAsync(endpoint, revision));
    }

    public CompletableFuture<HashKv> hashKvAsync(String endpoint, long revision) {
        return Calls.start(call -> handle.hashKv(call, endpoint, revision));
    }

    /** Moves the Raft leadership from the member at {@code endpoint} to the one with the id {@code target}. */
    public void moveLeader(String endpoint, long target) {
        Calls.await(moveLeaderAsync(endpoint, target));
    }

    public CompletableFuture<Void> moveLeaderAsync(String endpoint, long target) {
        return Calls.start(call -> Records.moveLeader(handle, call, endpoint, target));
    }

    /** Streams a backup of one member. */
    public EventStream<Bytes> snapshot(String endpoint) {
        return Calls.await(snapshotAsync(endpoint));
    }

    public CompletableFuture<EventStream<Bytes>> snapshotAsync(String endpoint) {
        return Calls.stream(call -> handle.snapshot(call, endpoint));
    }

    /** Fails all requests and ends all streams. Close sessions first, or their locks remain for their TTL. */
    @Override
    public void close() {
        handle.stop();
    }
}
