package io.folkmoot;

/**
 * The connections from one address with one user.
 *
 * @param address IP address; empty for a Unix socket.
 * @param user The authenticated user, or empty.
 * @param connections Connections that are open at the end.
 * @param watches Watches that are open at the end.
 */
public record ClientActivity(
        String address, String user, long calls, long receivedBytes, long sentBytes, long connections, long watches) {}
