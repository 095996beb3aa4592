import FolkmootBindings
import Foundation

/// A client of Folkmoot or etcd. Copies share the connections.
///
/// Reads are retried on other members until the request times out. A write is sent once, and fails with `ambiguous` if
/// its response is lost.
public struct Client: Sendable {
    let handle: NativeClient

    /// Connects to the store.
    ///
    /// - Parameters:
    ///   - endpoints: members, as `host:port` or URLs; by default `FOLKMOOT_ENDPOINTS`
    ///   - namespace: prefix of all keys
    ///   - connectTimeout: timeout of one connection attempt; 2 s by default
    ///   - requestTimeout: timeout of a request, including its retries; 5 s by default
    ///   - autoSync: interval at which the endpoints are updated from the member list
    ///   - bindLeases: the leases that end about a second after this process dies; by default those of registrations.
    ///     For none, write `BindLeases.none`, because `.none` means nil.
    ///   - lazy: whether to return without waiting for a member to respond
    public static func connect(
        endpoints: [String]? = nil, user: String? = nil, password: String? = nil, tls: TlsOptions? = nil,
        namespace: String = "", connectTimeout: Duration? = nil, requestTimeout: Duration? = nil,
        autoSync: Duration? = nil, bindLeases: BindLeases? = nil, lazy: Bool = false
    ) async throws -> Client {
        try Dispatcher.started.get()
        let options = try ConnectOptions(
            endpoints: endpoints, user: user, password: password, tls: tls, namespace: namespace.folkmootData,
            connectTimeout: connectTimeout?.interval("connectTimeout"),
            requestTimeout: requestTimeout?.interval("requestTimeout"), autoSync: autoSync?.interval("autoSync"),
            bindLeases: bindLeases)
        let client = Client(handle: try now { try NativeClient(options: options) })
        if !lazy { try await client.verify() }
        return client
    }

    /// Passes the log records of all clients to `handler`. By default, warnings go to standard error.
    public static func log(to handler: @escaping @Sendable (_ text: String, _ isWarning: Bool) -> Void) {
        Dispatcher.log.with { $0 = handler }
    }

    /// The id of the cluster, or 0 before a member has responded.
    public var clusterId: UInt64 { handle.clusterId() }

    public var endpoints: [String] { get throws { try now(handle.endpoints) } }

    public var auth: Auth { Auth(handle: handle.auth()) }

    /// Checks the connection by waiting for any member to respond.
    public func verify() async throws {
        try await perform { handle.verify(call: $0) }
    }

    /// Returns a client that adds this prefix to all keys. Closing either client closes both.
    public func namespace(_ prefix: String) throws -> Client {
        Client(handle: try now { try handle.namespace(prefix: prefix.folkmootData) })
    }

    public func get(_ key: some DataConvertible) async throws -> KeyValue? { try await get(Keys.one(key)).kvs.first }

    public func get(_ keys: Keys, options: GetOptions = GetOptions()) async throws -> GetResponse {
        try await call { handle.get(call: $0, request: Get(keys: keys, options: options)) }
    }

    /// Stores a value. It is deleted when `lease` ends. With `prev`, also returns the previous value.
    @discardableResult
    public func put(
        _ key: some DataConvertible, _ value: some DataConvertible, lease: Int64 = 0, prev: Bool = false
    ) async throws -> PutResponse {
        try await call { handle.put(call: $0, request: Put(key, value, lease, prev)) }
    }

    @discardableResult
    public func delete(_ keys: Keys, prev: Bool = false) async throws -> DeleteResponse {
        try await call { handle.delete(call: $0, request: Delete(keys: keys, prev: prev)) }
    }

    public func txn() -> Transaction { Transaction { handle.commit(call: $0, txn: $1) } }

    /// Discards the history before this revision. With `physical`, waits until the space is freed.
    public func compact(revision: Int64, physical: Bool = false) async throws -> Header {
        try await call { handle.compact(call: $0, revision: revision, physical: physical) }
    }

    /// Watches keys. Each later change is delivered once and in order, even across reconnects.
    ///
    /// `progress` adds empty batches with the current revision. With `failWhenFull`, a reader that falls behind gets
    /// `overflow`, instead of catching up later.
    public func watch(
        _ keys: Keys, fromRevision: Int64? = nil, prev: Bool = false, noPuts: Bool = false, noDeletes: Bool = false,
        progress: Bool = false, failWhenFull: Bool = false
    ) async throws -> Events<WatchBatch> {
        let options = WatchOptions(
            fromRevision: fromRevision, prev: prev, noPuts: noPuts, noDeletes: noDeletes, progress: progress,
            failWhenFull: failWhenFull, buffer: nil)
        return Events(handle: try await call { handle.watch(call: $0, keys: keys, options: options) })
    }

    /// Grants a lease that is not renewed. A ``Session`` renews its lease.
    public func leaseGrant(ttl: Duration, id: Int64? = nil) async throws -> Lease {
        try await call { handle.leaseGrant(call: $0, ttl: try ttl.interval("ttl"), id: id) }
    }

    /// Revokes a lease and deletes its keys. Returns false if it did not exist.
    @discardableResult
    public func leaseRevoke(_ id: Int64) async throws -> Bool {
        try await call { handle.leaseRevoke(call: $0, id: id) }
    }

    /// Returns the remaining time of a lease, and with `keys` also its keys.
    public func leaseTtl(_ id: Int64, keys: Bool = false) async throws -> LeaseTtl? {
        try await call { handle.leaseTtl(call: $0, id: id, keys: keys) }
    }

    public func leaseKeepAliveOnce(_ id: Int64) async throws -> Lease {
        try await call { handle.leaseRenew(call: $0, id: id) }
    }

    public func leases() async throws -> [Int64] {
        try await call { handle.leases(call: $0) }
    }

    /// Opens a session, which survives `ttl` without contact with the store; 15 s by default.
    ///
    /// `allowShortTtl` accepts a TTL so short that the session may expire during a Raft election.
    public func session(ttl: Duration? = nil, allowShortTtl: Bool = false) async throws -> Session {
        let options = SessionOptions(ttl: try ttl?.interval("ttl"), allowShortTtl: allowShortTtl)
        return Session(handle: try await call { handle.session(call: $0, options: options) })
    }

    /// Waits for a lock, without a session. The wait continues through outages of the store, for at most `timeout`.
    /// The lock survives `ttl` without contact with the store; 15 s by default.
    public func lock(
        _ name: String, timeout: Duration? = nil, ttl: Duration? = nil, owner: String = ""
    ) async throws -> Guard {
        try await lock(name, as: .exclusive, AcquireOptions(timeout, ttl, owner))
    }

    /// Runs `body` under a lock. If the lock is lost, cancels `body` and throws the reason.
    @discardableResult
    public func withLock<T: Sendable>(
        _ name: String, timeout: Duration? = nil, ttl: Duration? = nil,
        _ body: @escaping @Sendable (Guard) async throws -> T
    ) async throws -> T {
        try await Callers.withLock(name, body) { try await lock(name, timeout: timeout, ttl: ttl) }
    }

    /// Runs `body` as the leader of an election, resigns, and returns its result. If the leadership is lost, cancels
    /// `body`, and runs it again when this process is next elected.
    /// If `body` throws during an outage of the store, it also runs again. Any other error is logged and thrown.
    @discardableResult
    public func lead<T: Sendable>(
        _ name: String, value: String = "", ttl: Duration? = nil, timeout: Duration? = nil,
        _ body: @escaping @Sendable (Leadership) async throws -> T
    ) async throws -> T {
        let claims = try now { try handle.candidate(name: name, options: AcquireOptions(timeout, ttl, value)) }
        return try await untilDone(body) { try Leadership(await call(claims.claim)) }
    }

    /// Returns the names of the configuration namespaces.
    public func configs() async throws -> [String] {
        try await call { handle.configs(call: $0) }
    }

    /// Returns each holder of a lock, election or other recipe whose name begins with `prefix`.
    public func locks(prefix: String = "") async throws -> [LockStatus] {
        try await call { handle.locks(call: $0, prefix: prefix) }
    }

    /// Returns the versions of a key with time and author, newest first. A `limit` of 0 means all. Not available on
    /// etcd.
    public func history(_ key: some DataConvertible, limit: UInt32 = 0) async throws -> [KeyVersion] {
        try await call { handle.history(call: $0, key: key.folkmootData, limit: Int64(limit)) }
    }

    /// Measures the busiest clients and prefixes of one endpoint, for up to a minute. Needs the role `root`. Not
    /// available on etcd.
    public func top(_ endpoint: String, duration: Duration) async throws -> Activity {
        let duration = try duration.interval("duration")
        return try await call { handle.top(call: $0, endpoint: endpoint, duration: duration) }
    }

    /// Returns the leader of an election.
    public func leader(_ name: String) async throws -> Leader? {
        try await call { handle.leader(call: $0, name: name) }
    }

    /// Observes the leader of an election, without being a candidate.
    public func observe(_ name: String) async throws -> Events<LeaderEvent> {
        Events(handle: try await call { handle.observe(call: $0, name: name) })
    }

    /// Returns a registry. Its balancers prefer instances in `zone`.
    public func registry(_ namespace: String, zone: String = "") -> Registry {
        Registry(handle: handle.registry(namespace: namespace, zone: zone))
    }

    public func config(_ namespace: String) -> Config { Config(handle: handle.config(namespace: namespace)) }

    /// Fails all requests and ends all streams. Close sessions first, or their locks remain for their TTL.
    public func close() { handle.stop() }
}
