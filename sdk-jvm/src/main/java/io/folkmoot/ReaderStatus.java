package io.folkmoot;

import java.util.Map;

/**
 * The report of a reader.
 *
 * @param user The user that the store has authenticated; empty without a login, and on etcd.
 * @param process Instance id and process id, as {@code instance:pid}.
 * @param release The release that it runs; 0 for none.
 * @param state Its response to the newest configuration.
 * @param reason Reason for a rejection; else empty.
 */
public record ReaderStatus(
        String id, String user, String process, Map<String, String> labels, long release, ReaderState state,
        String reason) {}
