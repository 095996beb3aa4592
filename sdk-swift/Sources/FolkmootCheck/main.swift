// Tests the Swift client against a running store: FolkmootCheck HOST:PORT PID. It uses a namespace of its own, and pauses
// the process of the store.

import Folkmoot
import Foundation

struct Limits: Decodable { let max: Int }
struct Broken: Error {}

func expect(_ condition: Bool, line: UInt = #line) { precondition(condition, line: line) }

func expect(_ code: FolkmootError.Code, line: UInt = #line, _ body: @Sendable () async throws -> Any?) async {
    do {
        _ = try await body()
        preconditionFailure("no error", line: line)
    } catch {
        precondition((error as? FolkmootError)?.code == code, "\(error)", line: line)
    }
}

func eventually(_ condition: @Sendable () async throws -> Bool) async throws {
    while try await !condition() { try await Task.sleep(for: .milliseconds(20)) }
}

func test(_ name: String, _ body: @Sendable (Client) async throws -> Void) async throws {
    // SIGALRM ends a test that hangs.
    alarm(120)
    let client = try await Client.connect(endpoints: [CommandLine.arguments[1]], namespace: "swift-\(UUID())/")
    try await body(client)
    _ = try? await client.delete(.all)
    print("passed: \(name)")
}

try await test("the quick start") { client in
    let session = try await client.session(ttl: .seconds(15))
    try await session.mutex("locks/import").withLock { try await $0.txn().put("import/cursor", "42").commit() }
    try await session.election("jobs/report").withLeadership("node-1") { print("token", $0.token.revision) }
    let registration = try await client.registry("prod").register(Instance(service: "users", address: "10.0.3.7:8080"))
    expect(try await client.registry("prod").balancer("users").pick().addr == "10.0.3.7:8080")
    try await client.config("gateway").publish(["max": "7"])
    for try await change in try await client.config("gateway").watch(Limits.self).prefix(1) { expect(change.new.max == 7) }
    try await registration.deregister()
    try await session.close()
}

try await test("keys, transactions, watches and members") { client in
    let watch = try await client.watch(.prefix("k"))
    let create = client.txn().when(.absent("k")).put("k", Data([0, 255])).orElse(.get(.one("k")))
    expect(try await create.commit().succeeded)
    expect(try await !create.commit().succeeded)
    expect(try await watch.next()?.events.first?.kv == client.get("k"))
    expect(try await client.leader("nothing") == nil)
    expect(try await !client.members().isEmpty)
}

try await test("a cancelled waiter leaves the queue, and a dropped guard stays") { client in
    let (first, second) = try await (client.session().mutex("m"), client.session().mutex("m"))
    try await first.withLock { _ in
        let waiter = Task { try await second.lock() }
        try await eventually { try await first.contenders().count == 2 }
        waiter.cancel()
        try await eventually { try await first.contenders().count == 1 }
        await expect(.deadlineExceeded) { try await second.lock(timeout: .milliseconds(50)) }
    }
    _ = try await first.lock()
    await expect(.deadlineExceeded) { try await second.lock(timeout: .milliseconds(200)) }
}

try await test("locks and leaders without a session") { client in
    let first = try await client.withLock("m") { held in
        await expect(.failedPrecondition) { try await client.lock("m") }
        return held.token
    }
    let last = try await client.lead("e") { leadership in
        if try await client.get("deposed") == nil {
            _ = try await client.put("deposed", "")
            _ = try await client.delete(.prefix("e/"))
            try await Task.sleep(for: .seconds(1000))
        }
        return leadership.token
    }
    expect(try first < last && JSONEncoder().encode(last) == Data("\(last.revision)".utf8))
}

try await test("a job continues after an error, and ends with its task") { client in
    expect(try await client.lastRun("j") == nil)
    let job = Task {
        try await client.every("j", schedule: "10ms") { _ in
            if try await client.increment("runs") < 3 { throw Broken() }
            try await Task.sleep(for: .seconds(1000))
        }
    }
    try await eventually { try await client.increment("runs", by: 0) == 3 }
    job.cancel()
    _ = await job.result
    expect(try await client.lastRun("j")?.state == .interrupted)
}

try await test("a leader works again after outages of 2, 7 and 25 s") { client in
    let leader = Task {
        try await client.lead("e") { leadership -> Void in
            while true {
                _ = try await leadership.txn().put("work", "").commit()
                try await Task.sleep(for: .milliseconds(200))
            }
        }
    }
    let store = pid_t(CommandLine.arguments[2])!
    for seconds in [0, 2, 7, 25] {
        expect(kill(store, SIGSTOP) == 0)
        try await Task.sleep(for: .seconds(seconds))
        expect(kill(store, SIGCONT) == 0)
        let before = try await client.get("work")?.version ?? 0
        try await eventually { try await (client.get("work")?.version ?? 0) > before + 2 }
    }
    leader.cancel()
    _ = await leader.result
}

try await test("a cancelled job lets its tick finish within the grace") { client in
    let job = Task {
        try await client.every("j", schedule: "1s", grace: .seconds(60)) { _ in
            try await client.holdBarrier("gate")
            try await client.waitBarrier("gate")
        }
    }
    try await eventually { try await client.get("gate") != nil }
    job.cancel()
    try await client.releaseBarrier("gate")
    _ = await job.result
    expect(try await client.lastRun("j")?.state == .succeeded)
}

try await test("a consumer sets a failing message aside") { client in
    try await client.enqueue("q", "x")
    let consumer = Task { try await client.consume("q", retryDelay: .zero, maxAttempts: 2) { _ in throw Broken() } }
    try await eventually { try await client.get(.prefix("q/dead/")).kvs.count == 1 }
    consumer.cancel()
    _ = await consumer.result
}

try await test("a tick waits for the cleanup of a lost one") { client in
    let (events, sink) = AsyncStream.makeStream(of: String.self)
    let job = Task {
        try await client.every("j", schedule: "10ms") { _ in
            sink.yield("start")
            try? await Task.sleep(for: .seconds(1000))
            // A slow cleanup, in a task that is not cancelled.
            try await Task { try await Task.sleep(for: .milliseconds(300)) }.value
            sink.yield("end")
        }
    }
    var seen: [String] = []
    for await event in events.prefix(3) {
        if seen.isEmpty { try await client.delete(.one("j/runner")) }
        seen.append(event)
    }
    job.cancel()
    _ = await job.result
    expect(seen == ["start", "end", "start"])
}

try await test("a partition moves after its work has ended") { client in
    let work: @Sendable (Partition) async throws -> Void = { partition in
        _ = try? await client.increment("started")
        try? await Task.sleep(for: .seconds(1000))
        let key = "saved/\(partition.index)/\(partition.token.revision)"
        // A cancelled task cannot start a call.
        _ = try await Task { try await partition.txn().put(key, "").commit() }.value
    }
    var members: [Task<Void, any Error>] = []
    for started: Int64 in [4, 6] {
        members.append(Task { try await client.shards("g", partitions: 4, work) })
        try await eventually { try await client.increment("started", by: 0) == started }
    }
    expect(try await client.get(.prefix("saved/")).count == 2)
    for member in members { member.cancel() }
    for member in members { _ = await member.result }
    expect(try await client.get(.prefix("saved/")).count >= 6)
    expect(try await client.get(.prefix("g/")).count == 0)
}

try await test("shared locks, stm, views, barriers and queues") { client in
    let guards = try await [client.readLock("rw"), client.readLock("rw"), client.semaphore("s", limit: 2)]
    expect(try await client.locks().map(\.kind) == ["read", "read", "semaphore"])
    await expect(.deadlineExceeded) { try await client.writeLock("rw", timeout: .milliseconds(50)) }
    for held in guards { try await held.close() }

    let view = try await client.view(prefix: "v/")
    for _ in 1...2 { try await client.stm { try $0.put("v/a", await ($0.get("v/a") ?? Data()) + [7]) } }
    try await view.waitFor(revision: client.put("v/b", "").header.revision)
    expect(try view.get("v/a")?.value == Data([7, 7]) && view.snapshot().kvs.count == 2)
    view.close()

    expect(try await client.holdBarrier("b"))
    await expect(.deadlineExceeded) { try await client.waitBarrier("b", timeout: .milliseconds(50)) }
    expect(try await client.releaseBarrier("b"))
    async let other = client.doubleBarrier("d", count: 2) { _ in 1 }
    let sum = try await client.doubleBarrier("d", count: 2) { _ in 2 } + other
    expect(sum == 3)

    try await client.enqueue("q", "m")
    try await client.receive("q").release()
    let message = try await client.receive("q")
    expect(message.value == Data("m".utf8) && message.attempt == 2)
    try await message.ack()
    expect(try await client.get(.prefix("q/")).count == 0)
}

try await test("filters, and a number in a field for text") { client in
    var instance = Instance(service: "s", address: "h:1")
    instance.tags = ["a"]
    let registration = try await client.registry("r").register(instance)
    expect(try await client.registry("r").matching(tags: ["a"]).resolve("s").count == 1)
    expect(try await client.registry("r").matching(tags: ["b"]).resolve("s").isEmpty)
    expect(try await client.registry("r").services() == ["s"])
    try await registration.deregister()
    try await client.config("c").publish(["password": "123456"])
    expect(try await client.config("c").typed([String: String].self).current == ["password": "123456"])
}

try await test("releases, readers and the history of a key") { client in
    let config = client.config("staged")
    try await config.setSchema(#"{"properties": {"max": {"type": "integer"}}}"#)
    await expect(.invalidConfig) { try await config.publish(["max": "many"]) }
    try await config.publish(["max": "7"], message: "first")
    let reader = try await config.typed(Limits.self, id: "one")
    let revision = try await config.publish(["max": "8"], labels: ["id": "one"])
    expect(try await config.waitForReaders(revision, timeout: .seconds(60)).map(\.state) == [.current])
    expect(try reader.current.max == 8)
    try await config.promote()
    expect(try await config.rollback().kind == .rollback)
    expect(try await config.diff().first?.after == "7")
    expect(try await client.history("config/staged/items/max").count == 3)
    expect(try await client.locks(prefix: "none").isEmpty)
    reader.close()
}

try await test("random cancellations leak nothing") { client in
    let session = try await client.session(ttl: .seconds(300))
    let calls: [@Sendable () async throws -> Void] = [
        { try await session.mutex("m").withLock { _ in } },
        { try await session.mutex("\(UUID())").tryLock().unlock() },
        { try await session.election("e").withLeadership("v") { _ in } },
        { try await client.registry("r").register(Instance(service: "s", address: "h:1")).deregister() },
    ]
    for call in calls {
        // The delay adapts, so that cancellations race with completions on any machine.
        var (seconds, cancels) = (0.001, 0)
        while cancels < 1000 {
            let task = Task(operation: call)
            try await Task.sleep(for: .seconds(Double.random(in: 0...seconds)))
            task.cancel()
            do {
                try await task.value
                seconds *= 0.9
            } catch is CancellationError {
                (seconds, cancels) = (min(seconds * 1.03, 0.01), cancels + 1)
            }
        }
    }
    // The records of recipes outlast a call (M-15).
    try await eventually { try await client.get(.all).kvs.allSatisfy { $0.key.starts(with: ".folkmoot/recipes/".utf8) } }
    try await session.close()
}

try await test("a lost session cancels the holder") { client in
    let session = try await client.session(ttl: .seconds(5))
    do {
        try await session.mutex("m").withLock { _ in
            try await client.leaseRevoke(session.lease)
            try await Task.sleep(for: .seconds(1000))
        }
        expect(false)
    } catch let error as FolkmootError {
        expect([.sessionLost, .notHeld].contains(error.code))
        expect(try await session.lost().code == .sessionLost)
    }
}

try await test("callbacks that throw, invalid arguments and a closed client") { client in
    let (config, registry) = (client.config("c"), client.registry("r"))
    await expect(.invalidConfig) { try await config.typed(Limits.self) }
    try await config.publish(["max": "7"])
    expect(try await config.typed(Limits.self).current.max == 7)
    await expect(.rejected) { try await config.typed(Limits.self) { _, _ in throw Broken() } }
    let registration = try await registry.register(Instance(service: "s", address: "h:1")) { throw Broken() }
    try await eventually { try await registry.resolve("s").first?.health == .down }
    try await registration.deregister()
    await expect(.invalidArgument) { try await client.session(ttl: .seconds(-1)) }
    try await client.delete(.all)
    client.close()
    await expect(.closed) { try await client.get("k") }
}
