package io.folkmoot;

import java.util.List;
import java.util.Map;

/**
 * A registered instance of a service. {@code incarnation} changes on restart; {@code ttl} is in seconds. {@code reason}
 * says why it is not up. {@code sinceMs} is the start of its health in milliseconds since 1970, or 0 if it is unknown.
 */
public record Instance(
        String id, String service, String namespace, String host, int port, Map<String, Integer> ports, long weight,
        Health health, String version, String zone, Map<String, String> attrs, List<String> tags, String incarnation,
        long ttl, String reason, long sinceMs) {
    /** Returns {@code host:port}, or the host alone if there is no port. */
    public String addr() {
        return port == 0 ? host : (host.contains(":") ? "[" + host + "]" : host) + ":" + port;
    }
}
