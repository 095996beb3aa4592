package io.folkmoot;

import org.jspecify.annotations.Nullable;

/**
 * One change of a key.
 *
 * @param value The value; null for a deletion.
 * @param lease Lease of the key, or of the deleted key; 0 for none.
 * @param timeMs Time on the leader, in milliseconds since 1970; null if time and author were not recorded.
 * @param user The authenticated user; empty without authentication.
 * @param address IP address of the client; empty for the expiry of a lease, and for a Unix socket.
 */
public record KeyVersion(
        long revision, @Nullable Bytes value, long lease, @Nullable Long timeMs, String user, String address) {}
