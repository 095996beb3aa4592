import FolkmootBindings
import Foundation

/// A lease that native threads keep alive. It is revoked when no copy, lock or election refers to it.
///
/// Locks and leaderships end with their session. A lost session stays lost; open a new one.
public struct Session: Sendable {
    let handle: NativeSession

    public var lease: Int64 { get throws { try now(handle.lease) } }

    public var ttl: Duration { get throws { .seconds(try now(handle.ttl)) } }

    /// How long the session is certain to last without another keepalive.
    public var remaining: Duration { get throws { .seconds(try now(handle.remaining)) } }

    /// The last known state. Call ``check()`` before relying on the session.
    public var state: SessionState { get throws { try now(handle.state) } }

    /// Streams the current state, then each change, until the session ends.
    public func states() throws -> Events<SessionState> { Events(handle: try now(handle.states)) }

    /// Throws if the session is over. Sends no request.
    public func check() throws { try now(handle.check) }

    /// Waits until the session is over, and returns the reason.
    public func lost() async throws -> FolkmootError {
        try await call { handle.lost(call: $0) }
    }

    /// Returns the lock with this name. `owner` is a label shown to clients that list the holder and waiters.
    /// `lockDelay` is an extra wait after the previous holder has lost its session.
    public func mutex(_ name: String, owner: String = "", lockDelay: Duration = .zero) throws -> Mutex {
        let options = WaiterOptions(value: owner.folkmootData, lockDelay: try lockDelay.interval("lockDelay"))
        return Mutex(handle: try now { try handle.mutex(name: name, options: options) }, name: name)
    }

    public func election(_ name: String) throws -> Election {
        Election(handle: try now { try handle.election(name: name) })
    }

    /// Stops the keepalives without revoking the lease. Its keys remain for the TTL.
    public func detach() throws { try now(handle.detach) }

    /// Revokes the lease, which releases all locks. Waits at most 5 s, even in a cancelled task.
    public func close() async throws { try await perform(isCancellable: false, handle.revoke) }
}

/// A held lock, leadership, tick, partition or message. It stays held until it is released or its session ends.
///
/// A process that is paused for longer than its session's TTL resumes unaware that it is no longer the holder. So write
/// to the store with ``txn()``, and send ``token`` to other resources.
public class Held: @unchecked Sendable {
    let handle: NativeHeld
    /// The fencing token. Its revision is greater than those of all earlier holders.
    public let token: FencingToken

    init(_ handle: NativeHeld) throws {
        self.handle = handle
        token = try now(handle.token)
    }

    /// Throws if the lock or leadership was released, or the session has ended. This check sends no request, so it
    /// detects a deleted key only within scoped work, or while the loss is awaited.
    public func check() throws { try now(handle.check) }

    /// The key of this holder in the store.
    public var key: Data { token.key }

    /// Returns a transaction that the store rejects once the lock or leadership is lost.
    public func txn() -> Transaction { Transaction { [handle] in handle.commit(call: $0, txn: $1) } }

    /// Waits until the lock or leadership is lost, and returns the reason; nil after a normal release.
    public func lost() async throws -> FolkmootError? {
        try await call { handle.lost(call: $0) }
    }

    /// Releases the lock or leadership, unless already released. Throws if it was lost earlier.
    public func close() async throws { try await perform(isCancellable: false, handle.leave) }

    func release() async throws -> Bool {
        try await call(isCancellable: false, handle.release)
    }

    /// Runs `body`. After a loss, cancels it, waits until it has ended, and throws the reason.
    func untilLost<T: Sendable>(_ body: @escaping @Sendable () async throws -> T) async throws -> T {
        try await withThrowingTaskGroup(of: T?.self) { group in
            group.addTask { .some(try await body()) }
            group.addTask { try await self.lost().map { throw $0 } }
            defer { group.cancelAll() }
            for try await case .some(let result) in group { return result }
            throw CancellationError()
        }
    }

    /// Runs `body`, then releases the lock or leadership. If it is lost first, cancels `body` and throws the reason.
    func run<T: Sendable>(_ body: @escaping @Sendable () async throws -> T) async throws -> T {
        try await scoped {
            try await self.untilLost(body)
        } release: {
            try await self.close()
        }
    }
}

/// Identifies the enclosing `withLock` calls, by the name of their lock.
enum Callers {
    @TaskLocal static var ids: [String: Int64] = [:]

    static func withLock<T: Sendable>(
        _ name: String, _ body: @escaping @Sendable (Guard) async throws -> T, lock: () async throws -> Guard
    ) async throws -> T {
        try await $ids.withValue(ids.merging([name: .random(in: 1 ... .max)]) { outer, _ in outer }) {
            let held = try await lock()
            return try await held.run { try await body(held) }
        }
    }
}

/// Runs `body` under a leadership, and again for as long as the native library decides so.
func untilDone<H: Held, T: Sendable>(
    _ body: @escaping @Sendable (H) async throws -> T, acquire: () async throws -> H
) async throws -> T {
    while true {
        let held = try await acquire()
        do { return try await held.run { try await body(held) } } catch {
            if Task.isCancelled || !held.handle.shouldRetry(failure: String(reflecting: error)) { throw error }
        }
    }
}

/// A held lock.
public final class Guard: Held, @unchecked Sendable {
    /// Releases the lock, even in a cancelled task. Returns whether it was still held.
    @discardableResult
    public func unlock() async throws -> Bool { try await release() }

    /// Keeps the lock until the session ends, even without a reference to this guard.
    public func detach() throws {
        try now(handle.detach)
    }
}

/// A held leadership.
public final class Leadership: Held, @unchecked Sendable {
    /// Changes the published value.
    public func proclaim(_ value: some DataConvertible) async throws {
        try await perform { handle.proclaim(call: $0, value: value.folkmootData) }
    }

    /// Resigns, even in a cancelled task. Returns whether the leadership was still held.
    @discardableResult
    public func resign() async throws -> Bool { try await release() }
}

/// A distributed lock. It is granted in request order, and is not reentrant.
public struct Mutex: Sendable {
    let handle: NativeMutex
    let name: String

    /// Runs `body` under the lock. If the lock is lost, cancels `body` and throws the reason.
    @discardableResult
    public func withLock<T: Sendable>(
        timeout: Duration? = nil, _ body: @escaping @Sendable (Guard) async throws -> T
    ) async throws -> T {
        try await Callers.withLock(name, body) { try await lock(timeout: timeout) }
    }

    /// Waits for the lock. After `timeout`, leaves the queue and fails with `deadlineExceeded`.
    public func lock(timeout: Duration? = nil) async throws -> Guard {
        let (seconds, caller) = (try timeout?.interval("timeout"), Callers.ids[name] ?? 0)
        return try Guard(await call { handle.lock(call: $0, timeout: seconds, caller: caller) })
    }

    /// Acquires the lock if it has no holder and no waiter, and otherwise fails with `wouldBlock`.
    public func tryLock() async throws -> Guard { try Guard(await call(handle.tryLock)) }

    /// Returns the holder and the waiters, in order.
    public func contenders() async throws -> [Contender] {
        try await call { handle.contenders(call: $0) }
    }
}

/// An election of one leader. Candidates lead in the order of their arrival.
public struct Election: Sendable {
    let handle: NativeElection

    /// Runs `body` as the leader. If the leadership is lost, cancels `body` and throws the reason.
    @discardableResult
    public func withLeadership<T: Sendable>(
        _ value: some DataConvertible, timeout: Duration? = nil,
        _ body: @escaping @Sendable (Leadership) async throws -> T
    ) async throws -> T {
        let held = try await campaign(value, timeout: timeout)
        return try await held.run { try await body(held) }
    }

    /// Waits until this candidate leads, and publishes `value`. Fails with `deadlineExceeded` after `timeout`.
    public func campaign(_ value: some DataConvertible, timeout: Duration? = nil) async throws -> Leadership {
        let seconds = try timeout?.interval("timeout")
        return try Leadership(await call { handle.campaign(call: $0, value: value.folkmootData, timeout: seconds) })
    }

    public func leader() async throws -> Leader? {
        try await call { handle.leader(call: $0) }
    }

    /// Streams the current leader, then each change. It may skip leaders, but never the latest.
    public func observe() async throws -> Events<LeaderEvent> { Events(handle: try await call(handle.observe)) }
}
