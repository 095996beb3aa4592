package io.folkmoot;

/** The origin of a configuration. */
public enum Source {
    /** The store. */
    LIVE,
    /** The last accepted configuration on disk. */
    DISK_CACHE,
    /** The stable release, because a newer one has failed or this reader has rejected it at its start. */
    FALLBACK
}
