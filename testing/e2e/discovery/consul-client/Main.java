package discovery;

import com.orbitz.consul.Consul;
import com.orbitz.consul.cache.KVCache;
import com.orbitz.consul.cache.ServiceHealthCache;
import com.orbitz.consul.model.State;
import java.util.List;
import java.util.Map;

/** Registers with the agent at the given URL, and prints what consul-client reads there, also after each change. */
public class Main {
    private static final int PORT = 8080;
    private static final long TTL_SECONDS = 600;
    /** The library's caches refuse its default. */
    private static final long READ_TIMEOUT_MILLISECONDS = 60_000;

    public static void main(String[] arguments) throws Exception {
        var consul = Consul.builder().withUrl(arguments[0]).withReadTimeoutMillis(READ_TIMEOUT_MILLISECONDS).build();
        var agent = consul.agentClient();
        var catalog = consul.catalogClient();
        var health = consul.healthClient();

        agent.register(PORT, TTL_SECONDS, "api", "api-1", List.of("blue"), Map.of("team", "shop"));
        agent.pass("api-1", "ready");

        // The library throws if a response lacks a field that its models require.
        print("node", agent.getAgent().getConfig().getNodeName());
        print("meta", agent.getServices().get("api-1").getMeta());
        print("note", agent.getChecks().get("service:api-1").getOutput().orElseThrow());
        print("tags", catalog.getServices().getResponse().get("api"));
        print("port", catalog.getService("api").getResponse().get(0).getServicePort());
        print("check", health.getServiceChecks("api").getResponse().get(0).getCheckId());
        print("checks", health.getChecksByState(State.ANY).getResponse().size());

        var instances = ServiceHealthCache.newCache(health, "api");
        instances.addListener(all ->
                print("healthy", all.keySet().stream().map(key -> key.getServiceId()).sorted().toList()));
        instances.start();

        var keys = KVCache.newCache(consul.keyValueClient(), "config");
        keys.addListener(all ->
                print("values", all.values().stream().map(value -> value.getValueAsString().orElseThrow()).toList()));
        keys.start();

        Runtime.getRuntime().addShutdownHook(new Thread(() -> agent.deregister("api-1")));
        Thread.currentThread().join();
    }

    private static void print(String name, Object value) {
        System.out.println(name + "=" + value);
    }
}
