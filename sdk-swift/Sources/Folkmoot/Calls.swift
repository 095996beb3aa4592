import CFolkmoot
import FolkmootBindings
import Foundation

let sdkVersion = "0.1.0"

/// A value behind a lock.
final class Locked<Value>: @unchecked Sendable {
    private let lock = NSLock()
    private var value: Value

    init(_ value: Value) { self.value = value }

    func with<T>(_ body: (inout Value) throws -> T) rethrows -> T { try lock.withLock { try body(&value) } }
}

/// Delivers the results ("completions") of native calls. Only the dispatcher's own thread blocks in native code.
enum Dispatcher {
    static let lastId = Locked<Int64>(0)
    static let waiters = Locked<[Int64: CheckedContinuation<Reply, any Error>]>([:])
    static let callbacks = Locked<[Int64: @Sendable (Reply) -> Void]>([:])
    static let log = Locked<@Sendable (String, Bool) -> Void> { text, isWarning in
        if isWarning { try? FileHandle.standardError.write(contentsOf: Data("folkmoot: \(text)\n".utf8)) }
    }

    /// Starts the thread on first use.
    static let started = Result {
        // Check the version first, because the generated code aborts the process on a mismatch.
        let version = String(cString: folkmoot_version())
        guard version == sdkVersion else {
            throw FolkmootError(.failedPrecondition, "native library has version \(version), link version \(sdkVersion)")
        }
        _ = try now(openCompletions)
        Thread.detachNewThread {
            while let completions = try? nextCompletions() { completions.forEach(deliver) }
        }
    }

    static func nextId() -> Int64 {
        lastId.with { id in
            id += 1
            return id
        }
    }

    /// Registers a callback and returns its id. The callback is kept until the native library drops it.
    static func callback(_ body: @escaping @Sendable (Reply) -> Void) -> Int64 {
        let id = nextId()
        callbacks.with { $0[id] = body }
        return id
    }

    static func cancel(_ id: Int64, throwing error: any Error) {
        cancelCall(call: id)
        waiters.with { $0.removeValue(forKey: id) }?.resume(throwing: error)
    }

    private static func deliver(_ completion: Completion) {
        if let waiter = waiters.with({ $0.removeValue(forKey: completion.id) }) {
            return waiter.resume(returning: completion.reply)
        }
        switch completion.reply {
        case .log(let text, let isWarning): DispatchQueue.global().async { log.with { $0 }(text, isWarning) }
        case .done: _ = callbacks.with { $0.removeValue(forKey: completion.id) }
        default:
            // Without a callback, the reply is that of a cancelled call. Dropping it would leave its lock held.
            guard let body = callbacks.with({ $0[completion.id] }) else { return discardReply(reply: completion.reply) }
            DispatchQueue.global().async { body(completion.reply) }
        }
    }
}

/// Runs a native call that does not wait.
func now<T>(_ body: () throws -> T) throws -> T {
    do { return try body() } catch CallError.Failed(let failure) { throw FolkmootError(failure) }
}

/// Runs a native call that waits. `start` starts it with the given id. Cancelling the task cancels the call.
func call<T>(isCancellable: Bool = true, _ start: (Int64) throws -> Void) async throws -> T {
    if isCancellable { try Task.checkCancellation() }
    let id = Dispatcher.nextId()
    let reply = try await withTaskCancellationHandler {
        try await withCheckedThrowingContinuation { continuation in
            Dispatcher.waiters.with { $0[id] = continuation }
            do {
                try start(id)
                // Check again: `onCancel` may have run before there was a call to cancel.
                if isCancellable { try Task.checkCancellation() }
            } catch {
                Dispatcher.cancel(id, throwing: error)
            }
        }
    } onCancel: {
        if isCancellable { Dispatcher.cancel(id, throwing: CancellationError()) }
    }
    return try reply.value()
}

/// Like `call`, for calls without a result.
func perform(isCancellable: Bool = true, _ start: (Int64) throws -> Void) async throws {
    let _: Never? = try await call(isCancellable: isCancellable, start)
}

/// Runs `body` and then `release`. If both throw, the error from `body` takes precedence.
func scoped<T: Sendable>(
    _ body: @Sendable () async throws -> T, release: @Sendable () async throws -> Void
) async throws -> T {
    let result: T
    do { result = try await body() } catch {
        try? await release()
        throw error
    }
    try await release()
    return result
}

extension Duration {
    /// Converts to seconds. Throws for a negative or huge duration, which would crash the generated code.
    func interval(_ name: String) throws -> TimeInterval {
        guard self >= .zero && self <= .seconds(10_000_000_000) else {
            throw FolkmootError(.invalidArgument, "\(name) must be from 0 to 1e10 seconds, not \(self)")
        }
        return self / .seconds(1)
    }
}

extension Reply {
    /// Returns the content. The call determines its type.
    func value<T>() throws -> T {
        guard let value = try content() as? T else { throw FolkmootError(.internal, "reply is not \(T.self): \(self)") }
        return value
    }

    private func content() throws -> Any {
        switch self {
        case .failed(let failure): throw FolkmootError(failure)
        case .lost(let reason): FolkmootError(reason)
        case .done, .log: Never?.none as Any
        case .checkHealth(let value): value
        case .checkConfig(let value): value
        case .items(let value): value
        case .schema(let value): value
        case .released(let value): value
        case .releases(let value): value
        case .itemChanges(let value): value
        case .readers(let value): value
        case .versions(let value): value
        case .locks(let value): value
        case .measured(let value): value
        case .lastRun(let value): value
        case .configChanged(let value): value
        case .flag(let value): value
        case .revision(let value): value
        case .binary(let value): value
        case .names(let value): value
        case .got(let value): value
        case .stored(let value): value
        case .deleted(let value): value
        case .committed(let value): value
        case .compacted(let value): value
        case .batch(let value): value
        case .granted(let value): value
        case .timeToLive(let value): value
        case .leases(let value): value
        case .stateChanged(let value): value
        case .contenders(let value): value
        case .currentLeader(let value): value
        case .leaderChanged(let value): value
        case .instances(let value): value
        case .serviceChanged(let value): value
        case .registrationChanged(let value): value
        case .newMember(let value): value
        case .members(let value): value
        case .status(let value): value
        case .alarms(let value): value
        case .hashed(let value): value
        case .permissions(let value): value
        case .session(let value): value
        case .held(let value): value
        case .stream(let value): value
        case .registration(let value): value
        case .balancer(let value): value
        case .configReader(let value): value
        case .view(let value): value
        }
    }
}
