package io.folkmoot;

import io.folkmoot.internal.Records;
import io.folkmoot.internal.calls.NativeRegistration;
import io.folkmoot.internal.calls.NativeRegistry;
import io.folkmoot.internal.calls.Probe;
import java.lang.System.Logger.Level;
import java.util.List;
import java.util.concurrent.Callable;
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
        var check = instance.check;
        var grace = instance.grace;
        Long callback = check == null ? null : Calls.callback((Probe probe) -> runCheck(check, probe));
        return Calls.start(
                call -> handle.register(call, record, options, callback),
                (NativeRegistration registration) -> new Registration(registration, grace));
    }

    private static void runCheck(Callable<? extends HealthReport> check, Probe probe) {
        try (probe) {
            HealthReport report = resultOf(check);
            probe.answer(Records.toNative(report.health()), report.reason());
        }
    }

    private static HealthReport resultOf(Callable<? extends HealthReport> check) {
        try {
            HealthReport report = check.call();
            // The copy fails here if a part of the result is null.
            return report.health().because(report.reason());
        } catch (Throwable error) {
            Calls.LOG.log(Level.WARNING, "health check failed, counting it as down", error);
            // Only the log gets the message, which can be secret.
            return Health.DOWN.because("check threw " + error.getClass().getSimpleName());
        }
    }

    /** Returns a registry whose {@code resolve}, {@code subscribe} and {@code balancer} find only such instances. */
    public Registry matching(Filter filter) {
        return new Registry(handle.matching(filter.toNative()));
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
