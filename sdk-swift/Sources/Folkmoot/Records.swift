import FolkmootBindings
import Foundation

// Keys and values are `Data`, and times in records are seconds.
public typealias Access = FolkmootBindings.Access
public typealias Activity = FolkmootBindings.Activity
public typealias Alarm = FolkmootBindings.Alarm
public typealias AlarmKind = FolkmootBindings.AlarmKind
public typealias BindLeases = FolkmootBindings.BindLeases
public typealias ClientActivity = FolkmootBindings.ClientActivity
public typealias Compare = FolkmootBindings.Compare
public typealias ConfigItems = FolkmootBindings.ConfigItems
public typealias Contender = FolkmootBindings.Contender
public typealias DeleteResponse = FolkmootBindings.DeleteResponse
public typealias Event = FolkmootBindings.Event
public typealias EventKind = FolkmootBindings.EventKind
public typealias FencingToken = FolkmootBindings.FencingToken
public typealias GetOptions = FolkmootBindings.GetOptions
public typealias GetResponse = FolkmootBindings.GetResponse
public typealias HashKv = FolkmootBindings.HashKv
public typealias Header = FolkmootBindings.Header
public typealias Health = FolkmootBindings.Health
public typealias Instance = FolkmootBindings.Instance
public typealias Is = FolkmootBindings.Is
public typealias ItemChange = FolkmootBindings.ItemChange
public typealias JobRun = FolkmootBindings.JobRun
public typealias KeyValue = FolkmootBindings.KeyValue
public typealias KeyVersion = FolkmootBindings.KeyVersion
public typealias Keys = FolkmootBindings.Keys
public typealias Leader = FolkmootBindings.Leader
public typealias LeaderEvent = FolkmootBindings.LeaderEvent
public typealias Lease = FolkmootBindings.Lease
public typealias LeaseTtl = FolkmootBindings.LeaseTtl
public typealias LockStatus = FolkmootBindings.LockStatus
public typealias LostReason = FolkmootBindings.LostReason
public typealias Member = FolkmootBindings.Member
public typealias MemberStatus = FolkmootBindings.MemberStatus
public typealias MissedTicks = FolkmootBindings.MissedTicks
public typealias OnConflict = FolkmootBindings.OnConflict
public typealias Op = FolkmootBindings.Op
public typealias OpResponse = FolkmootBindings.OpResponse
public typealias Operand = FolkmootBindings.Operand
public typealias Permission = FolkmootBindings.Permission
public typealias Policy = FolkmootBindings.Policy
public typealias PrefixActivity = FolkmootBindings.PrefixActivity
public typealias PutResponse = FolkmootBindings.PutResponse
public typealias ReaderState = FolkmootBindings.ReaderState
public typealias ReaderStatus = FolkmootBindings.ReaderStatus
public typealias RegistrationEvent = FolkmootBindings.RegistrationEvent
public typealias Release = FolkmootBindings.Release
public typealias ReleaseKind = FolkmootBindings.ReleaseKind
public typealias RunState = FolkmootBindings.RunState
public typealias ServiceEvent = FolkmootBindings.ServiceEvent
public typealias SessionState = FolkmootBindings.SessionState
public typealias SortBy = FolkmootBindings.SortBy
public typealias Source = FolkmootBindings.Source
public typealias TlsOptions = FolkmootBindings.TlsOptions
public typealias TxnResponse = FolkmootBindings.TxnResponse
public typealias ViewSnapshot = FolkmootBindings.ViewSnapshot
public typealias WatchBatch = FolkmootBindings.WatchBatch

/// A key or value: `Data`, or a `String` as UTF-8.
public protocol DataConvertible: Sendable {
    var folkmootData: Data { get }
}

extension Data: DataConvertible {
    public var folkmootData: Data { self }
}

extension String: DataConvertible {
    public var folkmootData: Data { Data(utf8) }
}

extension Keys {
    public static var all: Keys { prefix("") }

    public static func one(_ key: some DataConvertible) -> Keys { Keys(key: key.folkmootData, end: Data()) }

    public static func prefix(_ prefix: some DataConvertible) -> Keys { keysWithPrefix(prefix: prefix.folkmootData) }

    /// Returns `start` and all greater keys.
    public static func from(_ start: some DataConvertible) -> Keys { keysFrom(start: start.folkmootData) }

    /// Returns the keys from `start` up to, but not including, `end`.
    public static func from(_ start: some DataConvertible, to end: some DataConvertible) -> Keys {
        Keys(key: start.folkmootData, end: end.folkmootData)
    }
}

extension GetOptions {
    /// A limit or revision of 0 means none. A serializable read does not ask the leader, and may be outdated.
    public init(
        limit: Int64 = 0, revision: Int64 = 0, sort: SortBy? = nil, descending: Bool = false,
        serializable: Bool = false, keysOnly: Bool = false, countOnly: Bool = false
    ) {
        self.init(
            limit: limit, revision: revision, sort: sort, descending: descending, serializable: serializable,
            keysOnly: keysOnly, countOnly: countOnly, minModRevision: 0, maxModRevision: 0, minCreateRevision: 0,
            maxCreateRevision: 0)
    }
}

extension Put {
    init(_ key: some DataConvertible, _ value: some DataConvertible, _ lease: Int64, _ prev: Bool) {
        let options = PutOptions(lease: lease, prev: prev, keepValue: false, keepLease: false)
        self.init(key: key.folkmootData, value: value.folkmootData, options: options)
    }
}

extension Op {
    public static func get(_ keys: Keys, options: GetOptions = GetOptions()) -> Op {
        .get(Get(keys: keys, options: options))
    }

    public static func put(
        _ key: some DataConvertible, _ value: some DataConvertible, lease: Int64 = 0, prev: Bool = false
    ) -> Op {
        .put(Put(key, value, lease, prev))
    }

    public static func delete(_ keys: Keys, prev: Bool = false) -> Op { .delete(Delete(keys: keys, prev: prev)) }
}

extension Compare {
    public static func absent(_ key: some DataConvertible) -> Compare {
        Compare(keys: .one(key), relation: .equal, operand: .createRevision(0))
    }

    public static func exists(_ key: some DataConvertible) -> Compare {
        Compare(keys: .one(key), relation: .greater, operand: .createRevision(0))
    }
}

extension TlsOptions {
    /// Takes paths of PEM files. Without `ca`, the system's CAs are trusted.
    public init(ca: String? = nil, cert: String? = nil, key: String? = nil, serverName: String? = nil) {
        self.init(
            caFile: ca, caPem: nil, certFile: cert, certPem: nil, keyFile: key, keyPem: nil, serverName: serverName,
            skipVerify: false)
    }
}

extension Instance {
    /// Describes an instance of a service at `host:port`. Set further properties before the registration.
    public init(service: String, address: String) { self = newInstance(service: service, address: address) }

    /// `host:port`, or the host alone if there is no port.
    public var addr: String { port == 0 ? host : host.contains(":") ? "[\(host)]:\(port)" : "\(host):\(port)" }
}

/// A transaction: runs one list of operations if all conditions hold, and another one otherwise.
public struct Transaction: Sendable {
    var request = Txn(compare: [], success: [], failure: [])
    let start: @Sendable (Int64, Txn) -> Void

    /// Adds conditions. All of them must hold.
    public func when(_ conditions: Compare...) -> Transaction { adding(conditions, to: \.compare) }

    /// Adds operations that run if all conditions hold.
    public func andThen(_ ops: Op...) -> Transaction { adding(ops, to: \.success) }

    /// Adds operations that run if a condition does not hold.
    public func orElse(_ ops: Op...) -> Transaction { adding(ops, to: \.failure) }

    /// Adds a put that runs if all conditions hold.
    public func put(_ key: some DataConvertible, _ value: some DataConvertible) -> Transaction {
        andThen(.put(key, value))
    }

    /// Deletes keys if all conditions hold.
    public func delete(_ keys: Keys) -> Transaction { andThen(.delete(keys)) }

    /// Runs the transaction. It is sent once, and fails with `ambiguous` if the response is lost.
    @discardableResult
    public func commit() async throws -> TxnResponse { try await call { start($0, request) } }

    private func adding<T>(_ items: [T], to part: WritableKeyPath<Txn, [T]>) -> Transaction {
        var copy = self
        copy.request[keyPath: part] += items
        return copy
    }
}

/// Tokens are compared and encoded as their revisions.
extension FencingToken: Comparable, Encodable {
    public static func < (left: Self, right: Self) -> Bool { left.revision < right.revision }

    public func encode(to encoder: any Encoder) throws { try revision.encode(to: encoder) }
}

extension GetResponse: Sequence {
    public func makeIterator() -> IndexingIterator<[KeyValue]> { kvs.makeIterator() }
}

extension WatchBatch: Sequence {
    public func makeIterator() -> IndexingIterator<[Event]> { events.makeIterator() }
}
