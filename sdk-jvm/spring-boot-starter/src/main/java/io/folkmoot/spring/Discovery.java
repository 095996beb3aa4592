package io.folkmoot.spring;

import io.folkmoot.EventStream;
import io.folkmoot.FolkmootException;
import io.folkmoot.Health;
import io.folkmoot.Instance;
import io.folkmoot.Registry;
import io.folkmoot.ServiceEvent;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.function.Supplier;
import java.util.regex.Pattern;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.springframework.cloud.client.DefaultServiceInstance;
import org.springframework.cloud.client.ServiceInstance;
import org.springframework.cloud.client.discovery.DiscoveryClient;
import org.springframework.scheduling.concurrent.CustomizableThreadFactory;

/**
 * Follows each service from its first lookup on, and the whole namespace from the first listing on. Later lookups send
 * no request, so they succeed during an outage. An application that never lists needs no permission for the namespace.
 */
final class Discovery implements DiscoveryClient, AutoCloseable {
    private static final Log LOG = LogFactory.getLog(Discovery.class);
    /** The key of the namespace's watch. No service has a slash in its name. */
    private static final String ALL = "/";
    /** A gateway puts each name into a URI, a path pattern and a regex. If one is invalid, it builds no route. */
    private static final Pattern ROUTABLE = Pattern.compile("[\\p{L}\\p{N}_.~:@=,-]+");

    private final Registry registry;
    private final String namespace;
    private final Heartbeats heartbeats;
    private final ScheduledExecutorService executor;
    private final Map<String, InstanceWatch> watches = new ConcurrentHashMap<>();
    /** The names that the last listing has left out, so that each is logged once. */
    private volatile Set<String> unroutable = Set.of();

    Discovery(Registry registry, String namespace, Heartbeats heartbeats) {
        this.registry = registry;
        this.namespace = namespace;
        this.heartbeats = heartbeats;
        var threads = new CustomizableThreadFactory("folkmoot-discovery-");
        threads.setDaemon(true);
        executor = Executors.newSingleThreadScheduledExecutor(threads);
    }

    @Override
    public String description() {
        return "Folkmoot";
    }

    @Override
    public List<ServiceInstance> getInstances(String service) {
        List<Instance> all = watchOf(service).instances(service);
        List<ServiceInstance> up = select(all, Health.UP);
        return up.isEmpty() ? select(all, Health.DEGRADED) : up;
    }

    @Override
    public List<String> getServices() {
        List<String> names = watch(ALL, "namespace=" + namespace, registry::subscribeAll, registry::subscribeAllAsync)
                .services();

        Set<String> leftOut = Set.copyOf(names.stream().filter(ROUTABLE.asMatchPredicate().negate()).toList());
        for (String name : leftOut) {
            if (!unroutable.contains(name)) {
                LOG.warn("service is not listed because a URL can't contain its name, rename it service="
                        + name.replaceAll("\\p{Cc}", "?"));
            }
        }
        unroutable = leftOut;
        return names.stream().filter(name -> !leftOut.contains(name)).toList();
    }

    /**
     * Actuator's health check. The default lists the services, so a store that is unreachable, or denies the listing,
     * would turn every working application {@code DOWN}.
     */
    @Override
    public void probe() {}

    /** Returns whether {@link #getServices} answers without a request. */
    boolean hasServices() {
        return watches.containsKey(ALL);
    }

    /** Returns whether {@link #getInstances} answers without a request. */
    boolean hasInstances(String service) {
        return hasServices() || watches.containsKey(service);
    }

    @Override
    public void close() {
        watches.values().forEach(InstanceWatch::close);
        executor.shutdownNow();
    }

    private InstanceWatch watchOf(String service) {
        // With one source for names and instances, a service that is listed also has its instances.
        if (hasServices()) {
            return watches.get(ALL);
        }
        return watch(service, "service=" + service,
                () -> registry.subscribe(service), () -> registry.subscribeAsync(service));
    }

    private InstanceWatch watch(
            String key, String label, Supplier<EventStream<ServiceEvent>> subscribe,
            Supplier<CompletableFuture<EventStream<ServiceEvent>>> resubscribe) {
        // With computeIfAbsent, callers would wait for their timeouts one after the other during an outage.
        if (!watches.containsKey(key)) {
            try {
                var opened = new InstanceWatch(label, subscribe.get(), resubscribe, executor, heartbeats::publishSoon);
                if (watches.putIfAbsent(key, opened) != null) {
                    opened.close();
                }
            } catch (FolkmootException.Unavailable | FolkmootException.DeadlineExceeded outage) {
                // Otherwise a listener would never repeat this lookup.
                heartbeats.publishLater();
                throw outage;
            }
        }
        return watches.get(key);
    }

    private static List<ServiceInstance> select(List<Instance> instances, Health health) {
        return instances.stream().filter(it -> it.health() == health && it.weight() > 0).map(Discovery::convert).toList();
    }

    private static ServiceInstance convert(Instance instance) {
        var metadata = new HashMap<>(instance.attrs());
        metadata.put("weight", Long.toString(instance.weight()));
        if (!instance.zone().isEmpty()) {
            metadata.put("zone", instance.zone());
        }
        if (!instance.version().isEmpty()) {
            metadata.put("version", instance.version());
        }
        // Spring puts the host into URLs unchanged.
        String host = instance.host().contains(":") ? "[" + instance.host() + "]" : instance.host();
        boolean isSecure = Boolean.parseBoolean(metadata.get("secure"));
        return new DefaultServiceInstance(instance.id(), instance.service(), host, instance.port(), isSecure, metadata);
    }
}
