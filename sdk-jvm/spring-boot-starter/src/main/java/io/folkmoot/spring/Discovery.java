package io.folkmoot.spring;

import io.folkmoot.Balancer;
import io.folkmoot.FolkmootException;
import io.folkmoot.Health;
import io.folkmoot.Instance;
import io.folkmoot.Policy;
import io.folkmoot.Registry;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.springframework.cloud.client.DefaultServiceInstance;
import org.springframework.cloud.client.ServiceInstance;
import org.springframework.cloud.client.discovery.DiscoveryClient;

/** Follows each service from its first lookup on. Later lookups send no request, so they succeed during an outage. */
final class Discovery implements DiscoveryClient, AutoCloseable {
    private final Registry registry;
    private final Map<String, Balancer> balancers = new ConcurrentHashMap<>();
    private volatile List<String> services;

    Discovery(Registry registry) {
        this.registry = registry;
    }

    @Override
    public String description() {
        return "Folkmoot";
    }

    @Override
    public List<ServiceInstance> getInstances(String service) {
        List<Instance> all = balancer(service).instances();
        List<ServiceInstance> up = select(all, Health.UP);
        return up.isEmpty() ? select(all, Health.DEGRADED) : up;
    }

    @Override
    public List<String> getServices() {
        try {
            services = registry.services();
        } catch (FolkmootException.Unavailable | FolkmootException.DeadlineExceeded outage) {
            // A gateway derives its routes from this list.
            if (services == null) {
                throw outage;
            }
        }
        return services;
    }

    @Override
    public void close() {
        balancers.values().forEach(Balancer::close);
    }

    private Balancer balancer(String service) {
        // With computeIfAbsent, callers would wait for their timeouts one after the other during an outage.
        if (!balancers.containsKey(service)) {
            Balancer opened = registry.balancer(service, Policy.ROUND_ROBIN);
            if (balancers.putIfAbsent(service, opened) != null) {
                opened.close();
            }
        }
        return balancers.get(service);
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
