package io.folkmoot;

import io.folkmoot.internal.Records;
import io.folkmoot.internal.calls.NativeRegistration;
import io.folkmoot.internal.calls.NativeRegistry;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;

/** The services of one namespace. */
public final class Registry {
    private final NativeRegistry handle;

    Registry(NativeRegistry handle) {
        this.handle = handle;
    }

    /** Registers an instance, and registers it again after failures of the store. */
    public Registration register(NewInstance instance) {
        return Calls.await(registerAsync(instance));
    }

    public CompletableFuture<Registration> registerAsync(NewInstance instance) {
        var record = instance.toNative();
        var options = instance.options();
        var grace = instance.grace;
        Long callback = HealthChecks.callback(instance.check);
        return Calls.start(
                call -> handle.register(call, record, options, callback),
                (NativeRegistration registration) -> new Registration(registration, grace));
    }

    /** Returns a registry whose {@code resolve}, {@code subscribe} and {@code balancer} find only such instances. */
    public Registry matching(Filter filter) {
        return new Registry(handle.matching(filter.toNative()));
    }

    /**
     * Returns a registry whose subscriptions and balancers save their instances here, so that the program can start
     * while the store is unreachable. Configurations may share the folder.
     */
    public Registry cacheDir(Path folder) {
        return new Registry(handle.cached(folder.toString(), null));
    }

    /** Returns a registry that uses cached instances for this long after they were last current; an hour by default. */
    public Registry cacheMaxAge(Duration maxAge) {
        return new Registry(handle.cached(null, Objects.requireNonNull(maxAge, "maxAge")));
    }

    /** Returns the current instances of a service. */
    public List<Instance> resolve(String service) {
        return Calls.await(resolveAsync(service));
    }

    public CompletableFuture<List<Instance>> resolveAsync(String service) {
        return Calls.start(call -> handle.resolve(call, service));
    }

    /** Watches a service: all instances first, then each change. */
    public EventStream<ServiceEvent> subscribe(String service) {
        return Calls.await(subscribeAsync(service));
    }

    public CompletableFuture<EventStream<ServiceEvent>> subscribeAsync(String service) {
        return Calls.stream(call -> handle.subscribe(call, service));
    }

    /** Returns the sorted names of the services that have an instance. */
    public List<String> services() {
        return Calls.await(servicesAsync());
    }

    public CompletableFuture<List<String>> servicesAsync() {
        return Calls.start(handle::services);
    }

    /** Watches all services of the namespace: all instances first, then each change. */
    public EventStream<ServiceEvent> subscribeAll() {
        return Calls.await(subscribeAllAsync());
    }

    public CompletableFuture<EventStream<ServiceEvent>> subscribeAllAsync() {
        return Calls.stream(handle::subscribeAll);
    }

    public Balancer balancer(String service, Policy policy) {
        return Calls.await(balancerAsync(service, policy));
    }

    public CompletableFuture<Balancer> balancerAsync(String service, Policy policy) {
        return Calls.start(call -> handle.balancer(call, service, Records.toNative(policy)), Balancer::new);
    }
}
