package io.folkmoot.spring;

import static org.junit.jupiter.api.Assertions.*;

import io.folkmoot.Client;
import io.folkmoot.testing.Store;
import java.util.ArrayList;
import java.util.List;
import java.util.function.BooleanSupplier;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Timeout;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.core.NestedExceptionUtils;

/** Gives each test an empty store, and closes the applications that the test has started. */
@Timeout(300)
abstract class WithApplications {
    final Store store = new Store();
    final Client client = Client.connect(store.endpoint());
    private final List<ConfigurableApplicationContext> contexts = new ArrayList<>();

    /** Starts an application. The properties have the lowest precedence. */
    ConfigurableApplicationContext start(Class<?> application, String... properties) {
        var context = new SpringApplicationBuilder(application)
                .properties("folkmoot.endpoints=" + store.endpoint(), "spring.main.web-application-type=none",
                        "spring.main.banner-mode=off", "logging.level.root=warn",
                        "spring.cloud.gateway.server.webflux.enabled=false")
                .properties(properties).run();
        contexts.add(context);
        return context;
    }

    @AfterEach
    void stop() {
        try (store; client) {
            contexts.forEach(ConfigurableApplicationContext::close);
        }
    }

    /** Asserts that a start fails, and that the message of the root cause contains the text. */
    void assertRefused(String text, Class<?> application, String... properties) {
        var error = assertThrows(RuntimeException.class, () -> start(application,
                Stream.concat(Stream.of(properties), Stream.of("logging.level.root=off")).toArray(String[]::new)));
        String cause = NestedExceptionUtils.getMostSpecificCause(error).toString();
        assertTrue(cause.contains(text), cause);
    }

    /** Polls until the condition holds. Only the test's timeout bounds the wait. */
    static void eventually(BooleanSupplier condition) throws InterruptedException {
        while (!condition.getAsBoolean()) {
            Thread.sleep(20);
        }
    }
}
