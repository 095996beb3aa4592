package io.folkmoot;

/** The origin of a configuration. */
public enum Source {
    /** The store. */
    LIVE,
    /** The last accepted configuration on disk. */
    DISK_CACHE,
    /** An older release that another reader runs, because this reader has rejected the newest one at its start. */
    FALLBACK
}
