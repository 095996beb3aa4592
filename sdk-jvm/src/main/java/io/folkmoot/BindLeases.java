package io.folkmoot;

/** Selects the leases that end about a second after their process dies, instead of after their TTL. */
public enum BindLeases {
    /** Every lease lasts for its TTL. */
    NONE,
    /** The leases of registrations. */
    REGISTRATIONS,
    /** Also those of locks, leaderships and claims. A faulty proxy can then let two holders work for a moment. */
    ALL
}
