package io.folkmoot.spring;

import java.util.List;
import java.util.function.BooleanSupplier;
import java.util.function.Supplier;
import org.springframework.cloud.client.ServiceInstance;
import org.springframework.cloud.client.discovery.ReactiveDiscoveryClient;
import reactor.core.publisher.Flux;
import reactor.core.publisher.Mono;
import reactor.core.scheduler.Schedulers;

/** Adapts {@link Discovery} for WebFlux, whose threads must not block. */
final class ReactiveDiscovery implements ReactiveDiscoveryClient {
    private final Discovery discovery;

    ReactiveDiscovery(Discovery discovery) {
        this.discovery = discovery;
    }

    @Override
    public String description() {
        return discovery.description();
    }

    @Override
    public Flux<ServiceInstance> getInstances(String service) {
        return lookUp(() -> discovery.hasInstances(service), () -> discovery.getInstances(service));
    }

    @Override
    public Flux<String> getServices() {
        return lookUp(discovery::hasServices, discovery::getServices);
    }

    @Override
    public Mono<Void> reactiveProbe() {
        return Mono.fromRunnable(discovery::probe);
    }

    /** Answers on the caller's thread if it can, so that a gateway ends one refresh before the next heartbeat. */
    private static <T> Flux<T> lookUp(BooleanSupplier isInMemory, Supplier<List<T>> lookup) {
        Flux<T> found = Flux.defer(() -> Flux.fromIterable(lookup.get()));
        return Flux.defer(() -> isInMemory.getAsBoolean() ? found : found.subscribeOn(Schedulers.boundedElastic()));
    }
}
