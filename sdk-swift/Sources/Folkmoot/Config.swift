import FolkmootBindings
import Foundation

private func decode<T: Decodable>(_ json: String) throws -> T {
    try JSONDecoder().decode(T.self, from: json.folkmootData)
}

/// The configuration items of one namespace.
public struct Config: Sendable {
    let handle: NativeConfig

    public func get(_ path: String) async throws -> Data? {
        try await call { handle.get(call: $0, path: path) }
    }

    public func items() async throws -> ConfigItems {
        try await call { handle.items(call: $0) }
    }

    /// Updates items atomically, and returns the revision. A nil value removes its item. Fails with `conflict` if an
    /// item was set after the revision `basedOn`.
    @discardableResult
    public func publish(_ items: [String: String?], basedOn: Int64? = nil) async throws -> Int64 {
        let encoded = items.mapValues { $0?.folkmootData }
        return try await call { handle.publish(call: $0, items: encoded, basedOn: basedOn) }
    }

    /// Watches the items, decoded into one object. Invalid configurations are logged and skipped.
    public func watch<T: Decodable & Sendable>(_ type: T.Type) async throws -> Events<ConfigChange<T>> {
        let all = try await typed(type).watch()
        return Events(handle: all.handle) { if case .changed(let change) = try all.convert($0) { change } else { nil } }
    }

    /// Decodes the items into one object, and keeps it up to date. Fails if neither the store nor the cache has a valid
    /// configuration.
    ///
    /// - Parameters:
    ///   - extends: fallback namespaces for values that this namespace does not set
    ///   - cacheDir: folder for the last valid configuration, so that the program can start without the store
    ///   - initialTimeout: how long to wait for the store before falling back to the cache
    ///   - debounce: changes are batched until none has arrived for this long
    ///   - validate: throws to reject a configuration
    public func typed<T: Decodable & Sendable>(
        _ type: T.Type, extends: [String] = [], cacheDir: String? = nil, initialTimeout: Duration? = nil,
        debounce: Duration? = nil, validate: (@Sendable (_ old: T?, _ new: T) throws -> Void)? = nil
    ) async throws -> ConfigWatch<T> {
        let options = try ConfigOptions(
            extends: extends, cacheDir: cacheDir, initialTimeout: initialTimeout?.interval("initialTimeout"),
            debounce: debounce?.interval("debounce"))
        @Sendable func check(_ reply: Reply) {
            guard case .checkConfig(let candidate) = reply else { return }
            var refuse = candidate.misfit
            do {
                let new: T = try decode(candidate.newJson())
                refuse = candidate.reject
                try validate?(candidate.oldJson().map(decode), new)
                candidate.accept()
            } catch DecodingError.typeMismatch(let expected, let context) {
                // With the path, the native client offers the other reading of the value.
                let path = context.codingPath.map { $0.intValue.map(String.init) ?? $0.stringValue }
                refuse("expected \(expected) path=\"\(path.joined(separator: "/"))\"")
            } catch {
                refuse("\(error)")
            }
        }
        return ConfigWatch(
            handle: try await call { handle.openReader(call: $0, options: options, check: Dispatcher.callback(check)) })
    }
}

/// A new configuration. `old` is nil in the first event.
public struct ConfigChange<T: Sendable>: Sendable {
    public let old: T?
    public let new: T
    public let changedPaths: [String]
    public let revision: Int64
    public let source: Source
}

/// An event of a ``ConfigWatch``.
public enum ConfigEvent<T: Sendable>: Sendable {
    case changed(ConfigChange<T>)
    /// The store has an invalid configuration. The last valid one stays in use.
    case rejected(revision: Int64, error: FolkmootError)
    /// The store is unreachable.
    case stale
    /// The store is reachable again.
    case fresh
}

/// A configuration that is kept in sync with the store. After an invalid update, it keeps its last valid value.
public struct ConfigWatch<T: Decodable & Sendable>: Sendable {
    let handle: NativeConfigReader
    private let last = Locked<(id: Int64, value: T)?>(nil)

    /// The last valid configuration. Reading it sends no request.
    public var current: T {
        get throws {
            try last.with { last in
                // No configuration has the id 0, so the first call sets `last`.
                if let newer = try now({ try handle.current(known: last?.id ?? 0) }) {
                    last = (newer.id, try decode(newer.json))
                }
                return last!.value
            }
        }
    }

    /// Whether the store is unreachable, in which case the configuration may be outdated.
    public var isStale: Bool { get throws { try now(handle.isStale) } }

    /// Stops updating the configuration once the streams of ``watch()`` are closed too.
    public func close() { handle.stop() }

    /// Streams the current configuration, then each change. It may skip values, but never the latest.
    public func watch() throws -> Events<ConfigEvent<T>> {
        Events(handle: try now(handle.watch)) { reply in
            switch try reply.value() as ConfigEventRecord {
            case .changed(let old, let new, let paths, let revision, let source):
                try .changed(
                    .init(old: old.map(decode), new: decode(new), changedPaths: paths, revision: revision, source: source))
            case .rejected(let revision, let failure): .rejected(revision: revision, error: FolkmootError(failure))
            case .stale: .stale
            case .fresh: .fresh
            }
        }
    }
}
