package io.folkmoot.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.folkmoot.Access;
import io.folkmoot.Client;
import io.folkmoot.FolkmootException;
import io.folkmoot.Instance;
import io.folkmoot.Keys;
import io.folkmoot.NewInstance;
import io.folkmoot.Registry;
import java.net.URI;
import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.Executors;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicReference;
import java.util.regex.Pattern;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.cloud.client.ServiceInstance;
import org.springframework.cloud.client.discovery.DiscoveryClient;
import org.springframework.cloud.client.discovery.event.HeartbeatEvent;
import org.springframework.cloud.client.discovery.event.HeartbeatMonitor;
import org.springframework.context.event.EventListener;
import org.springframework.web.util.pattern.PathPatternParser;

class DiscoveryTest extends WithApplications {
    private final Registry registry = client.registry("default");

    /** Looks up {@code users} at each heartbeat, and fails each time, as a careless listener would. */
    @ImportAutoConfiguration(FolkmootAutoConfiguration.class)
    static class Listener {
        final BlockingQueue<String> results = new LinkedBlockingQueue<>();
        private final HeartbeatMonitor monitor = new HeartbeatMonitor();
        private final DiscoveryClient discovery;

        Listener(DiscoveryClient discovery) {
            this.discovery = discovery;
        }

        @EventListener
        void onHeartbeat(HeartbeatEvent event) {
            if (!monitor.update(event.getValue())) {
                return;
            }
            try {
                results.add(discovery.getInstances("users").stream().map(ServiceInstance::getPort).toList().toString());
            } catch (FolkmootException error) {
                results.add("failed");
            }
            throw new IllegalStateException("listener has a bug");
        }

        void await(String expected) throws InterruptedException {
            String result;
            do {
                result = results.take();
            } while (!result.equals(expected));
        }
    }

    @Test
    void aListenerThatStartsWithoutTheStoreLearnsOfEachChange() throws Exception {
        var first = registry.register(NewInstance.of("users", "127.0.0.1:1"));
        store.stop();
        var listener = start(Listener.class, "logging.level.root=off").getBean(Listener.class);
        listener.await("failed");

        store.start();
        listener.await("[1]");
        first.deregister();
        listener.await("[]");
    }

    @Test
    void anApplicationThatStartsWithoutTheStoreFindsItsCachedInstances(@TempDir Path cache) throws Exception {
        client.put("services/default/users/one", "{\"Addr\": \"127.0.0.1:1\"}");
        String[] properties = {"folkmoot.discovery.cache-dir=" + cache, "logging.level.root=off"};
        try (var first = start(Listener.class, properties)) {
            first.getBean(Listener.class).await("[1]");
        }

        store.stop();
        try (var second = start(Listener.class, properties)) {
            assertEquals(1, second.getBean(DiscoveryClient.class).getInstances("users").size());
        }
        store.start();
    }

    @Test
    void aLookupNeedsOnlyItsOwnPermissionAndRecoversFromLosingIt() throws Exception {
        var users = Keys.prefix("services/default/users/");
        var auth = client.auth();
        auth.roleAdd("root");
        auth.roleAdd("shop");
        auth.roleGrant("shop", users, Access.READ);
        for (String user : List.of("root", "shop")) {
            auth.userAdd(user, "secret");
            auth.userGrantRole(user, user);
        }
        auth.enable();

        try (var root = Client.builder().endpoints(List.of(store.endpoint())).auth("root", "secret").connect()) {
            var first = root.registry("default").register(NewInstance.of("users", "127.0.0.1:1"));
            var context = start(Listener.class, "folkmoot.auth.user=shop", "folkmoot.auth.password=secret",
                    "logging.level.root=off");
            var listener = context.getBean(Listener.class);
            var discovery = context.getBean(DiscoveryClient.class);
            listener.await("[1]");
            assertThrows(FolkmootException.PermissionDenied.class, discovery::getServices);
            discovery.probe();

            root.auth().roleRevoke("shop", users);
            assertThrows(FolkmootException.PermissionDenied.class,
                    () -> context.getBean(Client.class).registry("default").resolve("users"));
            assertEquals(1, discovery.getInstances("users").size());
            first.deregister();
            root.registry("default").register(NewInstance.of("users", "127.0.0.1:2"));
            root.auth().roleGrant("shop", users, Access.READ);
            listener.await("[2]");
        }
    }

    @Test
    void aSubscriptionThatEndsIsReplacedAndItsInstancesStayUntilThen() throws Exception {
        var first = registry.register(NewInstance.of("users", "127.0.0.1:1"));
        var stream = registry.subscribe("users");
        var executor = Executors.newSingleThreadScheduledExecutor();
        var attempts = new AtomicInteger();
        // Subscribing to an empty name fails.
        var name = new AtomicReference<>("");
        try (var watch = new InstanceWatch("service=users", stream, () -> {
            attempts.incrementAndGet();
            return registry.subscribeAsync(name.get());
        }, executor, () -> {})) {
            stream.close();
            first.deregister();
            registry.register(NewInstance.of("users", "127.0.0.1:2"));
            eventually(() -> attempts.get() >= 2);
            assertEquals(List.of(1), watch.instances("users").stream().map(Instance::port).toList());

            name.set("users");
            eventually(() -> watch.instances("users").stream().map(Instance::port).toList().equals(List.of(2)));
        } finally {
            executor.shutdownNow();
        }
    }

    @Test
    void aGatewayCanBuildARouteFromEveryListedName() {
        for (char symbol = ' '; symbol <= '~'; symbol++) {
            if (symbol != '/' && !Character.isLetterOrDigit(symbol)) {
                client.put("services/default/a" + symbol + "b/1", "{\"Addr\":\"127.0.0.1:1\"}");
            }
        }
        var discovery = start(FolkmootAutoConfiguration.class, "logging.level.root=off").getBean(DiscoveryClient.class);

        List<String> names = discovery.getServices();
        assertTrue(names.containsAll(List.of("a-b", "a.b", "a_b", "a:b")), names::toString);
        for (String name : names) {
            assertEquals(name, URI.create("lb://" + name).getAuthority());
            assertFalse(PathPatternParser.defaultInstance.parse("/" + name).hasPatternSyntax(), name);
            assertTrue(Pattern.matches(name, name), name);
        }
        assertEquals(1, discovery.getInstances("a(b").size());
    }
}
