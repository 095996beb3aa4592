import FolkmootBindings
import Foundation

/// The services of one namespace.
public struct Registry: Sendable {
    let handle: NativeRegistry

    /// Registers an instance, and registers it again after failures of the store.
    ///
    /// - Parameters:
    ///   - ttl: how long the instance stays listed without contact with the store; 15 s by default
    ///   - health: runs every 5 s. The health changes after three bad or two good results in a row. A check that
    ///     throws, or takes more than 3 s, counts as down.
    public func register(
        _ instance: Instance, ttl: Duration? = nil, onConflict: OnConflict = .fail,
        health: (@Sendable () async throws -> Health)? = nil
    ) async throws -> Registration {
        let options = RegisterOptions(ttl: try ttl?.interval("ttl"), onConflict: onConflict)
        return Registration(
            handle: try await call {
                handle.register(call: $0, instance: instance, options: options, check: health.map(callback))
            })
    }

    private func callback(_ check: @escaping @Sendable () async throws -> Health) -> Int64 {
        Dispatcher.callback { reply in
            guard case .checkHealth(let probe) = reply else { return }
            Task {
                do { probe.answer(health: try await check(), reason: "") } catch {
                    // Only the log gets the message, which can be secret.
                    probe.answer(health: .down, reason: "check threw \(type(of: error))")
                    Dispatcher.log.with { $0 }("health check failed, counting it as down: \(error)", true)
                }
            }
        }
    }

    /// Returns a registry whose `resolve`, `subscribe` and `balancer` find only such instances.
    public func matching(
        version: String? = nil, zone: String? = nil, tags: [String] = [], attrs: [String: String] = [:]
    ) -> Registry {
        Registry(handle: handle.matching(filter: Filter(version: version, zone: zone, tags: tags, attrs: attrs)))
    }

    /// Returns the current instances of a service.
    public func resolve(_ service: String) async throws -> [Instance] {
        try await call { handle.resolve(call: $0, service: service) }
    }

    /// Watches a service: all instances first, then each change.
    public func subscribe(_ service: String) async throws -> Events<ServiceEvent> {
        Events(handle: try await call { handle.subscribe(call: $0, service: service) })
    }

    /// Returns the sorted names of the services that have an instance.
    public func services() async throws -> [String] {
        try await call { handle.services(call: $0) }
    }

    /// Watches all services of the namespace: all instances first, then each change.
    public func subscribeAll() async throws -> Events<ServiceEvent> {
        Events(handle: try await call { handle.subscribeAll(call: $0) })
    }

    public func balancer(_ service: String, policy: Policy = .roundRobin) async throws -> Balancer {
        Balancer(handle: try await call { handle.balancer(call: $0, service: service, policy: policy) })
    }
}

/// A registered instance. It stays until it is deregistered or its client closes.
public struct Registration: Sendable {
    let handle: NativeRegistration

    public var id: String { get throws { try now(handle.id) } }

    /// Sets the health, and why it is not up. Every reader of the service sees the reason.
    public func setHealth(_ health: Health, reason: String = "") throws {
        try now { try handle.setHealth(health: health, reason: reason) }
    }

    /// Returns this registration's event stream, which all callers share. It buffers up to 64 unread events.
    public func events() throws -> Events<RegistrationEvent> { Events(handle: try now(handle.events)) }

    /// Marks the instance as draining, and waits for `grace` so that clients stop sending calls.
    public func drain(grace: Duration = .seconds(5)) async throws {
        try await perform { handle.drain(call: $0, grace: try grace.interval("grace")) }
    }

    /// Removes the instance at once, even in a cancelled task. Further calls have no effect.
    public func deregister() async throws { try await perform(isCancellable: false, handle.deregister) }

    /// Marks the instance as down for this reason, and removes it at once, so that its end counts as a crash.
    public func fail(reason: String) async throws {
        try await perform(isCancellable: false) { handle.fail(call: $0, reason: reason) }
    }

    /// Drains the instance, and deregisters it.
    public func close() async throws {
        try? await drain()
        try await deregister()
    }
}

/// Picks instances of a service locally. While the store is unreachable, it uses the last known instances.
public struct Balancer: Sendable {
    let handle: NativeBalancer

    public var instances: [Instance] { get throws { try now(handle.instances) } }

    /// Ends the subscription. Later picks fail with `closed`.
    public func close() { handle.stop() }

    /// Selects an instance for one call, or fails with `noInstances`. `key` is for the policy `ringHash`.
    public func pick(key: String? = nil) throws -> Pick {
        let pick = try now { try handle.pick(key: key?.folkmootData) }
        return Pick(handle: pick, instance: try now(pick.instance))
    }
}

/// An instance that was selected for one call. Without a report, the call counts as a success.
public struct Pick: Sendable {
    let handle: NativePick
    public let instance: Instance

    /// `host:port`.
    public var addr: String { instance.addr }

    /// Reports the result; only the first report counts. `latency` defaults to the time since the pick.
    public func done(success: Bool, latency: Duration? = nil) throws {
        try now { try handle.finish(success: success, latency: latency?.interval("latency")) }
    }
}
