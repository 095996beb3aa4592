package io.folkmoot.spring;

import java.util.List;
import java.util.function.Supplier;
import org.springframework.cloud.client.ServiceInstance;
import org.springframework.cloud.client.discovery.ReactiveDiscoveryClient;
import reactor.core.publisher.Flux;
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
        return offload(() -> discovery.getInstances(service));
    }

    @Override
    public Flux<String> getServices() {
        return offload(discovery::getServices);
    }

    private static <T> Flux<T> offload(Supplier<List<T>> lookup) {
        return Flux.defer(() -> Flux.fromIterable(lookup.get())).subscribeOn(Schedulers.boundedElastic());
    }
}
