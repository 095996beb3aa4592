package io.folkmoot.spring;

import static org.junit.jupiter.api.Assertions.*;

import io.folkmoot.Client;
import io.folkmoot.Health;
import io.folkmoot.LifecycleVariables;
import io.folkmoot.NewInstance;
import io.folkmoot.Registry;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.function.Supplier;
import org.junit.jupiter.api.Test;
import org.springframework.boot.ApplicationRunner;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.availability.AvailabilityChangeEvent;
import org.springframework.boot.availability.ReadinessState;
import org.springframework.cloud.client.ServiceInstance;
import org.springframework.cloud.client.discovery.DiscoveryClient;
import org.springframework.cloud.client.discovery.ReactiveDiscoveryClient;
import org.springframework.cloud.client.discovery.event.InstancePreRegisteredEvent;
import org.springframework.cloud.client.discovery.event.InstanceRegisteredEvent;
import org.springframework.cloud.client.loadbalancer.LoadBalancerClient;
import org.springframework.cloud.client.serviceregistry.Registration;
import org.springframework.context.annotation.Bean;
import org.springframework.context.event.EventListener;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;

class RegistryTest extends WithApplications {
    private final Registry registry = client.registry("default");

    @EnableAutoConfiguration
    @RestController
    static class Shop {
        @GetMapping("/")
        String greet() {
            return "hello";
        }

        @Bean
        ApplicationRunner isNotRegisteredYet(Client client) {
            return arguments -> assertEquals(List.of(), client.registry("default").resolve("shop"));
        }
    }

    @Test
    void anInstanceFollowsReadinessAndServesWhileItDrains() throws Exception {
        var context = start(Shop.class, "spring.main.web-application-type=servlet", "spring.application.name=shop",
                "server.address=127.0.0.1", "server.port=0", "server.shutdown=immediate",
                "folkmoot.registration.drain=1h", "folkmoot.registration.attrs.tier=web");
        awaitHealth(Health.UP);
        var instance = context.getBean(LoadBalancerClient.class).choose("shop");
        assertEquals(Map.of("tier", "web", "weight", "100"), instance.getMetadata());
        AvailabilityChangeEvent.publish(context, ReadinessState.REFUSING_TRAFFIC);
        awaitHealth(Health.DRAINING);
        assertEquals("application refuses traffic", registry.resolve("shop").get(0).reason());
        AvailabilityChangeEvent.publish(context, ReadinessState.ACCEPTING_TRAFFIC);
        awaitHealth(Health.UP);

        // Unlike `close`, `stop` does not change the readiness, so only the drain can change the health.
        var stopping = new Thread(context::stop);
        stopping.start();
        awaitHealth(Health.DRAINING);
        try (var response = instance.getUri().toURL().openStream()) {
            assertEquals("hello", new String(response.readAllBytes()));
        } finally {
            stopping.interrupt();
            stopping.join();
        }
        assertEquals(List.of(), registry.resolve("shop"));
    }

    @ImportAutoConfiguration(FolkmootAutoConfiguration.class)
    static class Listeners {
        final List<String> registeredIds = new ArrayList<>();

        @EventListener
        void before(InstancePreRegisteredEvent event) {
            event.getRegistration().getMetadata().put("secure", "true");
        }

        @EventListener
        void after(InstanceRegisteredEvent<?> event) {
            registeredIds.add(((Registration) event.getConfig()).getInstanceId());
        }
    }

    @Test
    void springCloudSeesTheRegistrationAndCanAddMetadata() {
        var context = start(Listeners.class, "spring.application.name=shop", "folkmoot.registration.host=::1",
                "folkmoot.registration.port=8443", "folkmoot.registration.zone=east", "folkmoot.registration.drain=0s");

        var registered = registry.resolve("shop").get(0);
        assertEquals(Map.of("secure", "true"), registered.attrs());
        assertEquals(List.of(registered.id()), context.getBean(Listeners.class).registeredIds);
        assertEquals("https://[::1]:8443", context.getBean(Registration.class).getUri().toString());
        assertEquals("east", context.getEnvironment().getProperty("spring.cloud.loadbalancer.zone"));
    }

    @Test
    void variablesReplaceThePropertiesAndAPassiveApplicationIsNotRegistered() {
        var context = start(FolkmootAutoConfiguration.class, "spring.application.name=shop",
                "folkmoot.registration.enabled=false", "folkmoot.registration.host=code",
                "folkmoot.registration.port=1", "folkmoot.registration.drain=1h");
        var properties = context.getBean(FolkmootProperties.class);

        for (boolean isPassive : List.of(true, false)) {
            var variables = new LifecycleVariables("deployment", 2, Duration.ZERO, isPassive);
            var registrar = new Registrar(context, client, properties, variables);
            registrar.start();
            registrar.onApplicationEvent(new AvailabilityChangeEvent<>(context, ReadinessState.ACCEPTING_TRAFFIC));
            var addresses = registry.resolve("shop").stream().map(one -> one.host() + ":" + one.port()).toList();
            registrar.stop();
            assertEquals(isPassive ? List.of() : List.of("deployment:2"), addresses);
        }
    }

    @Test
    void aHostThatRefusesConnectionsFailsTheStart() {
        assertRefused("FOLKMOOT_ADVERTISE_HOST", FolkmootAutoConfiguration.class, "spring.application.name=shop",
                "server.address=127.0.0.1", "local.server.port=1");
    }

    @Test
    void discoveryReturnsUsableInstancesAlsoWithoutTheStore() throws Exception {
        var up = registry.register(NewInstance.of("users", "10.0.0.1:80"));
        registry.register(NewInstance.of("users", "[fd00::2]:443").status(Health.DEGRADED).attr("secure", "true"));
        registry.register(NewInstance.of("users", "10.0.0.3:81").weight(0));
        var context = start(Shop.class, "spring.application.name=shop");
        var discovery = context.getBean(DiscoveryClient.class);
        Supplier<String> found =
                () -> discovery.getInstances("users").stream().map(ServiceInstance::getUri).toList().toString();
        assertEquals(List.of("users"), discovery.getServices());
        assertEquals("[http://10.0.0.1:80]", found.get());
        assertEquals("1s", context.getEnvironment().getProperty("spring.cloud.loadbalancer.cache.ttl"));
        up.drain(Duration.ZERO);
        eventually(() -> found.get().equals("[https://[fd00::2]:443]"));

        store.stop();
        var reactive = context.getBean(ReactiveDiscoveryClient.class);
        assertEquals(443, reactive.getInstances("users").single().block().getPort());
        assertEquals("users", reactive.getServices().single().block());
    }

    @Test
    void incompleteSettingsFailTheStart() {
        assertRefused("spring.application.name", FolkmootAutoConfiguration.class, "folkmoot.registration.port=80");
        assertRefused("folkmoot.auth.password", FolkmootAutoConfiguration.class, "folkmoot.auth.user=shop");
        assertRefused("folkmoot.tls.key", FolkmootAutoConfiguration.class, "folkmoot.tls.cert=shop.pem");
    }

    @Test
    void theStarterAndItsDiscoveryCanBeSwitchedOff() {
        var off = start(FolkmootAutoConfiguration.class, "folkmoot.enabled=false", "folkmoot.config.namespace=shop");
        assertEquals(Map.of(), off.getBeansOfType(Client.class));
        assertFalse(off.getEnvironment().getPropertySources().contains("folkmoot"));
        var partly = start(FolkmootAutoConfiguration.class, "spring.cloud.discovery.enabled=false");
        assertEquals(Map.of(), partly.getBeansOfType(DiscoveryClient.class));
        start(FolkmootAutoConfiguration.class, "spring.application.name=shop", "folkmoot.registration.port=80",
                "spring.cloud.service-registry.auto-registration.enabled=false");
        assertEquals(List.of(), registry.resolve("shop"));
    }

    private void awaitHealth(Health health) throws InterruptedException {
        eventually(() -> registry.resolve("shop").stream().anyMatch(it -> it.health() == health));
    }
}
