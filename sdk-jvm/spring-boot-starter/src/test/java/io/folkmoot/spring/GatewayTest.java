package io.folkmoot.spring;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.sun.net.httpserver.HttpServer;
import io.folkmoot.NewInstance;
import io.folkmoot.Registration;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.function.Supplier;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.cloud.client.loadbalancer.LoadBalanced;
import org.springframework.cloud.gateway.route.CachingRouteLocator;
import org.springframework.cloud.loadbalancer.cache.LoadBalancerCacheManager;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Import;
import org.springframework.context.annotation.ImportSelector;
import org.springframework.core.type.AnnotationMetadata;
import org.springframework.util.ClassUtils;
import org.springframework.web.client.HttpStatusCodeException;
import org.springframework.web.client.RestTemplate;
import org.springframework.web.reactive.function.client.WebClient;

/** Runs Spring Cloud Gateway with its discovery locator, and Spring's two kinds of load-balanced client. */
class GatewayTest extends WithApplications {
    private static final int CALLS_PER_ROUND = 4;

    private final List<HttpServer> backends = new ArrayList<>();
    private final RestTemplate http = new RestTemplate();
    private ApplicationContext gateway;

    @EnableAutoConfiguration
    @Import(Netty.class)
    static class Gateway {
        @Bean
        @LoadBalanced
        RestTemplate blockingClient() {
            return new RestTemplate();
        }

        @Bean
        @LoadBalanced
        WebClient.Builder reactiveClient() {
            return WebClient.builder();
        }
    }

    /** Selects the gateway's usual server, because Boot prefers the Tomcat that other tests need. */
    static class Netty implements ImportSelector {
        @Override
        public String[] selectImports(AnnotationMetadata importing) {
            return Stream.of("web.embedded.netty", "reactor.netty")
                    .map(boot3Or4 -> "org.springframework.boot." + boot3Or4 + ".NettyReactiveWebServerFactory")
                    .filter(name -> ClassUtils.isPresent(name, null)).toArray(String[]::new);
        }
    }

    @AfterEach
    void stopBackends() {
        backends.forEach(backend -> backend.stop(0));
    }

    @Test
    void callsFollowTheInstancesBeforeDuringAndAfterAnOutage() throws Exception {
        // These names are no valid URI, path pattern and regex. None of them may cost the other services their routes.
        for (String name : List.of("a b", "a{b", "a(b")) {
            client.registry("default").register(NewInstance.of(name, "127.0.0.1:1"));
        }
        gateway = start(Gateway.class, "spring.main.web-application-type=reactive", "spring.application.name=gateway",
                "server.address=127.0.0.1", "server.port=0", "server.shutdown=immediate",
                "folkmoot.registration.drain=0s", "management.endpoint.health.show-details=always",
                "spring.cloud.gateway.server.webflux.enabled=true",
                "spring.cloud.gateway.server.webflux.discovery.locator.enabled=true");
        assertEquals("404", get("/shop/"));

        var first = serve("shop", "first");
        eventually(() -> get("/shop/").equals("first"));
        var second = serve("shop", "second");
        eventually(() -> answersOfShop().equals(Set.of("first", "second")));
        first.drain(Duration.ZERO);
        eventually(() -> answersOfShop().equals(Set.of("second")));

        store.stop();
        clearCaches();
        assertEquals(Set.of("second"), answersOfShop());
        String health = get("/actuator/health");
        assertTrue(health.contains("\"discoveryClient\":{\"status\":\"UP\"}"), health);

        store.start();
        eventually(() -> client.registry("default").resolve("shop").size() == 2);
        serve("users", "third");
        eventually(() -> get("/users/").equals("third"));
        second.deregister();
        eventually(() -> get("/shop/").equals("404"));
    }

    /** Starts and registers an instance that responds with {@code answer}. */
    private Registration serve(String service, String answer) throws IOException {
        var backend = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
        backend.createContext("/", exchange -> {
            try (exchange) {
                exchange.getResponseHeaders().add("Connection", "close");
                exchange.sendResponseHeaders(200, answer.length());
                exchange.getResponseBody().write(answer.getBytes(UTF_8));
            }
        });
        backend.start();
        backends.add(backend);
        String address = "127.0.0.1:" + backend.getAddress().getPort();
        return client.registry("default").register(NewInstance.of(service, address).id(answer));
    }

    /** Returns the body of the gateway's response, or the status of an error. */
    private String get(String path) {
        String port = gateway.getEnvironment().getProperty("local.server.port");
        try {
            return http.getForObject("http://127.0.0.1:" + port + path, String.class);
        } catch (HttpStatusCodeException error) {
            return Integer.toString(error.getStatusCode().value());
        }
    }

    /** Returns who answers the gateway and both clients, or nothing unless they agree. */
    private Set<String> answersOfShop() {
        var blocking = gateway.getBean("blockingClient", RestTemplate.class);
        var reactive = gateway.getBean("reactiveClient", WebClient.Builder.class).build();
        List<Supplier<String>> callers = List.of(
                () -> get("/shop/"),
                () -> blocking.getForObject("http://shop/", String.class),
                () -> reactive.get().uri("http://shop/").retrieve().bodyToMono(String.class).block());

        var rounds = new HashSet<Set<String>>();
        for (Supplier<String> caller : callers) {
            rounds.add(Set.copyOf(Stream.generate(caller).limit(CALLS_PER_ROUND).toList()));
        }
        return rounds.size() == 1 ? rounds.iterator().next() : Set.of();
    }

    /** Makes the gateway forget its routes and instances, so that it has to ask the starter. */
    private void clearCaches() {
        gateway.getBean(CachingRouteLocator.class).refresh();
        var instances = gateway.getBean(LoadBalancerCacheManager.class);
        instances.getCacheNames().forEach(name -> instances.getCache(name).clear());
    }
}
