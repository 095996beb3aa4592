import FolkmootBindings
import Foundation

// `ttl` is how long a held resource survives without contact with the store; 15 s by default.
extension Client {
    /// Runs `body` for each tick of a schedule, in only one of the processes that run this job. Runs until the task is
    /// cancelled or the client closes.
    ///
    /// A loss of the tick cancels `body`. An error from `body` is recorded and logged, and the job continues.
    ///
    /// - Parameters:
    ///   - schedule: an interval such as `1h30m`, or a cron expression with 5 or 6 fields
    ///   - timeZone: zone of a cron expression, such as `Europe/Oslo`; UTC by default
    ///   - missed: the missed ticks that still run
    ///   - repeats: whether a tick runs again if its runner died
    ///   - timeLimit: time after which a run is cancelled, and recorded as failed
    ///   - grace: how long a running tick may continue when this task is cancelled
    public func every(
        _ name: String, schedule: String, timeZone: String? = nil, missed: MissedTicks = .latest,
        repeat repeats: Bool = false, ttl: Duration? = nil, timeLimit: Duration? = nil, grace: Duration? = nil,
        _ body: @escaping @Sendable (Tick) async throws -> Void
    ) async throws {
        let options = try JobOptions(
            timeZone: timeZone, missed: missed, repeat: repeats, ttl: ttl?.interval("ttl"),
            timeLimit: timeLimit?.interval("timeLimit"), grace: grace?.interval("grace"))
        let claims = try now { try handle.job(name: name, schedule: schedule, options: options) }
        try await serve(claims, as: Tick.init, body)
    }

    /// Returns the latest run of a job.
    public func lastRun(_ name: String) async throws -> JobRun? {
        try await call { handle.lastRun(call: $0, name: name) }
    }

    /// Joins a group whose members share 1 to 4096 partitions evenly, and runs `body` concurrently for each owned
    /// partition. Runs until the task is cancelled or the client closes.
    ///
    /// `body` is cancelled when its partition is lost or must move. A partition moves only after `body` has ended. If
    /// `body` returns or throws, it starts again after 1 s.
    public func shards(
        _ name: String, partitions: UInt32, ttl: Duration? = nil,
        _ body: @escaping @Sendable (Partition) async throws -> Void
    ) async throws {
        let claims = try now { try handle.shards(name: name, partitions: partitions, ttl: ttl?.interval("ttl")) }
        try await serve(claims, as: Partition.init, body)
    }

    /// Like `lock` if the lock has no holder and no waiter, and otherwise fails with `wouldBlock`.
    public func tryLock(_ name: String, ttl: Duration? = nil, owner: String = "") async throws -> Guard {
        let options = try AcquireOptions(nil, ttl, owner)
        return try Guard(await call { handle.tryLock(call: $0, name: name, options: options) })
    }

    /// Like `lock`, but admits up to `limit` holders. If the limits of callers differ, the smallest holds.
    public func semaphore(
        _ name: String, limit: UInt32, timeout: Duration? = nil, ttl: Duration? = nil, owner: String = ""
    ) async throws -> Guard {
        try await lock(name, as: .semaphore(limit: limit), AcquireOptions(timeout, ttl, owner))
    }

    /// Like `lock`, but shared with other readers. A reader does not overtake a waiting writer.
    public func readLock(
        _ name: String, timeout: Duration? = nil, ttl: Duration? = nil, owner: String = ""
    ) async throws -> Guard {
        try await lock(name, as: .read, AcquireOptions(timeout, ttl, owner))
    }

    /// Like `lock`: excludes readers and other writers. Release a read lock first, or this call waits for it.
    public func writeLock(
        _ name: String, timeout: Duration? = nil, ttl: Duration? = nil, owner: String = ""
    ) async throws -> Guard {
        try await lock(name, as: .write, AcquireOptions(timeout, ttl, owner))
    }

    /// Loads all keys with a prefix into a view.
    public func view(prefix: some DataConvertible) async throws -> View {
        View(handle: try await call { handle.view(call: $0, prefix: prefix.folkmootData) })
    }

    /// Adds to a decimal counter atomically, and returns the sum. A missing key counts as 0. Fails with
    /// `failedPrecondition` on overflow, or if the value is not a number.
    @discardableResult
    public func increment(_ key: some DataConvertible, by amount: Int64 = 1) async throws -> Int64 {
        try await call { handle.increment(call: $0, key: key.folkmootData, by: amount) }
    }

    /// Runs `body`, commits its writes atomically, and returns its result.
    ///
    /// `body` runs again after a conflict, so it must have no other effects. It writes nothing if it throws. Fails with
    /// `ambiguous` if the response to the commit is lost.
    @discardableResult
    public func stm<T: Sendable>(_ body: @Sendable (Stm) async throws -> T) async throws -> T {
        let stm = Stm(handle: try now(handle.stm))
        while true {
            let result = try await body(stm)
            if try await call(stm.handle.commit) { return result }
        }
    }

    /// Holds a barrier until any client releases it, even if this process exits. Returns false if it was already held.
    @discardableResult
    public func holdBarrier(_ name: String) async throws -> Bool {
        try await call { handle.holdBarrier(call: $0, name: name) }
    }

    /// Releases a barrier. Returns false if it was not held.
    @discardableResult
    public func releaseBarrier(_ name: String) async throws -> Bool {
        try await call { handle.releaseBarrier(call: $0, name: name) }
    }

    /// Waits while a barrier is held. Fails with `deadlineExceeded` after `timeout`.
    public func waitBarrier(_ name: String, timeout: Duration? = nil) async throws {
        try await perform { handle.waitBarrier(call: $0, name: name, timeout: try timeout?.interval("timeout")) }
    }

    /// Waits at most `timeout` until `count` callers have entered, and runs `body`. Then waits as long until all have
    /// left, and returns its result. After a loss, cancels `body` and throws the reason.
    @discardableResult
    public func doubleBarrier<T: Sendable>(
        _ name: String, count: UInt32, timeout: Duration? = nil, ttl: Duration? = nil,
        _ body: @escaping @Sendable (Guard) async throws -> T
    ) async throws -> T {
        let options = try AcquireOptions(timeout, ttl)
        let held = try Guard(await call { handle.enterBarrier(call: $0, name: name, count: count, options: options) })
        return try await held.run {
            let result = try await body(held)
            try await perform { held.handle.finish(call: $0, error: nil) }
            return result
        }
    }

    /// Appends a message to a queue. Fails with `ambiguous` if the response is lost.
    public func enqueue(_ name: String, _ value: some DataConvertible) async throws {
        try await perform { handle.enqueue(call: $0, name: name, value: value.folkmootData) }
    }

    /// Waits at most `timeout` for the next message of a queue. It stays held until `ack`, `release` or `close`.
    ///
    /// - Parameters:
    ///   - retryDelay: time until a failed message returns; 1 s by default. It doubles up to 5 minutes.
    ///   - maxAttempts: deliveries after which a message becomes a dead letter; 25 by default
    public func receive(
        _ name: String, timeout: Duration? = nil, ttl: Duration? = nil, retryDelay: Duration? = nil,
        maxAttempts: UInt32? = nil
    ) async throws -> Message {
        let options = try ReceiveOptions(timeout, ttl, retryDelay, maxAttempts)
        return try Message(await call { handle.receive(call: $0, name: name, options: options) })
    }

    /// Runs `body` for one message after the other, until the task is cancelled or the client closes. If `body` returns,
    /// the message is acknowledged. An error is recorded and logged, and the message is delivered again.
    public func consume(
        _ name: String, ttl: Duration? = nil, retryDelay: Duration? = nil, maxAttempts: UInt32? = nil,
        _ body: @escaping @Sendable (Message) async throws -> Void
    ) async throws {
        let options = try ReceiveOptions(nil, ttl, retryDelay, maxAttempts)
        let claims = try now { try handle.consumer(name: name, options: options) }
        try await serve(claims, as: Message.init, body)
    }

    func lock(_ name: String, as mode: LockMode, _ options: AcquireOptions) async throws -> Guard {
        let caller = Callers.ids[name] ?? 0
        return try Guard(await call { handle.lockAs(call: $0, name: name, mode: mode, options: options, caller: caller) })
    }
}

extension AcquireOptions {
    init(_ timeout: Duration?, _ ttl: Duration?, _ value: String = "") throws {
        try self.init(value: value.folkmootData, ttl: ttl?.interval("ttl"), timeout: timeout?.interval("timeout"))
    }
}

extension ReceiveOptions {
    init(_ timeout: Duration?, _ ttl: Duration?, _ retryDelay: Duration?, _ maxAttempts: UInt32?) throws {
        try self.init(
            ttl: ttl?.interval("ttl"), timeout: timeout?.interval("timeout"),
            retryDelay: retryDelay?.interval("retryDelay"), maxAttempts: maxAttempts)
    }
}

/// Runs `body` for each claim. Leaves only after all work has ended, because other processes then take the claims over.
private func serve<H: Held>(
    _ claims: NativeClaims, as wrap: @escaping @Sendable (NativeHeld) throws -> H,
    _ body: @escaping @Sendable (H) async throws -> Void
) async throws {
    // Child tasks would be cancelled with this one, before their grace. An index returns only after its work has ended.
    var workers: [UInt32: Task<Void, Never>] = [:]
    do {
        while true {
            let held = try wrap(await call(claims.claim))
            let index = (held as? Partition)?.index ?? 0
            workers[index] = Task { await held.finish { try await body(held) } }
        }
    } catch {
        try? await perform(isCancellable: false, claims.drain)
        for worker in workers.values { worker.cancel() }
        for worker in workers.values { await worker.value }
        try? await perform(isCancellable: false, claims.leave)
        throw error
    }
}

extension Held {
    /// Runs the work of a claim, and reports its result. Work that the caller has cancelled has no result.
    fileprivate func finish(after body: @escaping @Sendable () async throws -> Void) async {
        var failure: String?
        do { try await untilLost(body) } catch { failure = "\(error)" }
        handle.workEnded()
        // An error needs no handling: the claim ends with its session at the latest.
        try? await perform { handle.finish(call: $0, error: failure) }
        try? await close()
    }
}

/// The claim on one tick of a job.
public final class Tick: Held, @unchecked Sendable {
    /// The scheduled time, in milliseconds since 1970.
    public let timeMs: Int64
    /// The number of this run of the tick, from 1.
    public let attempt: UInt32

    override init(_ handle: NativeHeld) throws {
        let info = try now(handle.info)
        (timeMs, attempt) = (info.timeMs, info.attempt)
        try super.init(handle)
    }
}

/// An owned partition of a group.
public final class Partition: Held, @unchecked Sendable {
    /// The number of the partition, from 0.
    public let index: UInt32

    override init(_ handle: NativeHeld) throws {
        index = try now(handle.info).index
        try super.init(handle)
    }
}

/// A message of a queue. Other receivers skip it while it is held.
public final class Message: Held, @unchecked Sendable {
    public let value: Data
    /// The number of this delivery, from 1.
    public let attempt: UInt32

    override init(_ handle: NativeHeld) throws {
        let info = try now(handle.info)
        (value, attempt) = (info.value, info.attempt)
        try super.init(handle)
    }

    /// Deletes the message from the queue, even in a cancelled task. Fails with `notHeld` after a loss.
    public func ack() async throws {
        try await perform(isCancellable: false) { handle.finish(call: $0, error: nil) }
    }

    /// Releases the message for another delivery, even in a cancelled task. Returns whether it was still held.
    @discardableResult
    override public func release() async throws -> Bool { try await super.release() }
}

/// A local copy of all keys with a prefix, which follows the store.
public struct View: Sendable {
    let handle: NativeView

    /// Returns one key. Sends no request.
    public func get(_ key: some DataConvertible) throws -> KeyValue? { try now { try handle.get(key: key.folkmootData) } }

    /// Returns all keys at one revision. Sends no request.
    public func snapshot() throws -> ViewSnapshot { try now(handle.snapshot) }

    /// Waits until the view has reached a revision, such as that of the caller's own write.
    public func waitFor(revision: Int64, timeout: Duration? = nil) async throws {
        try await perform { handle.waitFor(call: $0, revision: revision, timeout: try timeout?.interval("timeout")) }
    }

    /// Stops following the store.
    public func close() { handle.stop() }
}

/// A transaction that reads from one revision, and buffers its writes until the commit.
public struct Stm: Sendable {
    let handle: NativeStm

    /// Returns the value of a key. Reads include the writes of this transaction.
    public func get(_ key: some DataConvertible) async throws -> Data? {
        try await call { handle.get(call: $0, key: key.folkmootData) }
    }

    public func put(_ key: some DataConvertible, _ value: some DataConvertible) throws {
        try now { try handle.put(key: key.folkmootData, value: value.folkmootData) }
    }

    public func delete(_ key: some DataConvertible) throws { try now { try handle.delete(key: key.folkmootData) } }
}
