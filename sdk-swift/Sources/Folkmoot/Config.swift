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
    ///
    /// The change is one release, which `message` describes. `replace` removes all other items. `labels` and `percent`
    /// limit it to some readers, until `promote` or `abort`. `keep` sets how many releases the namespace keeps.
    @discardableResult
    public func publish(
        _ items: [String: String?], basedOn: Int64? = nil, message: String = "", replace: Bool = false,
        labels: [String: String] = [:], percent: Int64? = nil, keep: Int64? = nil
    ) async throws -> Int64 {
        let options = PublishOptions(
            basedOn: basedOn, message: message, replace: replace, labels: labels, percent: percent, keep: keep)
        let encoded = items.mapValues { $0?.folkmootData }
        return try await call { handle.publish(call: $0, items: encoded, options: options) }
    }

    /// Returns the kept releases, newest first.
    public func history() async throws -> [Release] {
        try await call { handle.history(call: $0) }
    }

    /// Returns the items that differ between two releases. By default, these are the changes of the newest one, without
    /// secrets.
    public func diff(
        before: Int64? = nil, after: Int64? = nil, showSecrets: Bool = false
    ) async throws -> [ItemChange] {
        try await call { handle.diff(call: $0, before: before, after: after, showSecrets: showSecrets) }
    }

    /// Publishes the items of the release `to` again. By default, this aborts the rollout, or else takes the last
    /// change back.
    @discardableResult
    public func rollback(to: Int64? = nil, message: String = "") async throws -> Release {
        try await call { handle.rollback(call: $0, to: to, message: message) }
    }

    /// Publishes the values of the rollout to all readers.
    @discardableResult
    public func promote(message: String = "") async throws -> Release {
        try await call { handle.promote(call: $0, message: message) }
    }

    /// Ends the rollout. Its readers return to the items of all others.
    @discardableResult
    public func abort(message: String = "") async throws -> Release {
        try await call { handle.abort(call: $0, message: message) }
    }

    /// Stores the JSON Schema that each publication must match. Nil removes it.
    public func setSchema(_ schema: String?) async throws {
        try await perform { handle.setSchema(call: $0, schema: schema) }
    }

    /// Returns the text of the JSON Schema.
    public func schema() async throws -> String? {
        try await call { handle.schema(call: $0) }
    }

    /// Returns the readers that report, with the release that each one runs.
    public func readers() async throws -> [ReaderStatus] {
        try await call { handle.readers(call: $0) }
    }

    /// Waits until all readers run the publication at `revision`. The errors `REJECTED` and `DEADLINE_EXCEEDED` name
    /// the readers that refuse it or lag. The default timeout is 30 s, plus the time for readers that restart in turns.
    /// Fails with `FAILED_PRECONDITION` if fewer than `minReaders` confirm the release; pass 0 for a first deployment.
    @discardableResult
    public func waitForReaders(
        _ revision: Int64, timeout: Duration? = nil, rollbackOnReject: Bool = false, minReaders: Int64 = 1
    ) async throws -> [ReaderStatus] {
        let timeout = try timeout?.interval("timeout")
        return try await call {
            handle.waitForReaders(
                call: $0, revision: revision, timeout: timeout, rollbackOnReject: rollbackOnReject,
                minReaders: minReaders)
        }
    }

    /// Watches the items, decoded into one object. Invalid configurations are logged and skipped.
    public func watch<T: Decodable & Sendable>(_ type: T.Type) async throws -> Events<ConfigChange<T>> {
        let all = try await typed(type).watch()
        return Events(handle: all.handle) { if case .changed(let change) = try all.convert($0) { change } else { nil } }
    }

    /// Decodes the items into one object, and keeps it up to date. Fails if neither the store, the cache nor another
    /// reader has a valid configuration.
    ///
    /// - Parameters:
    ///   - extends: fallback namespaces for values that this namespace does not set
    ///   - cacheDir: folder for the last valid configuration, so that the program can start without the store
    ///   - initialTimeout: how long to wait for the store before falling back to the cache
    ///   - debounce: changes are batched until none has arrived for this long
    ///   - id: id in reports and in rollouts to a percentage; the host name by default
    ///   - labels: labels by which a rollout can select this reader
    ///   - profiles: select the documents of YAML and properties items, as in Spring
    ///   - ageKeyFile: file with the private keys that decrypt secrets; `FOLKMOOT_AGE_KEY_FILE` by default
    ///   - validate: receives the old configuration (nil at first) and the new one, and throws to reject the new one
    public func typed<T: Decodable & Sendable>(
        _ type: T.Type, extends: [String] = [], cacheDir: String? = nil, initialTimeout: Duration? = nil,
        debounce: Duration? = nil, id: String? = nil, labels: [String: String] = [:], profiles: [String] = [],
        ageKeyFile: String? = nil, validate: (@Sendable (_ old: T?, _ new: T) throws -> Void)? = nil
    ) async throws -> ConfigWatch<T> {
        let options = try ConfigOptions(
            extends: extends, cacheDir: cacheDir, initialTimeout: initialTimeout?.interval("initialTimeout"),
            debounce: debounce?.interval("debounce"), id: id, labels: labels, profiles: profiles,
            springProperties: false, asWritten: false, ageKeyFile: ageKeyFile)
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
            handle: try await call {
                handle.openReader(call: $0, options: options, check: Dispatcher.callback(check), onChange: nil)
            })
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
