package io.folkmoot.spring;

import static org.junit.jupiter.api.Assertions.*;

import io.folkmoot.FolkmootException;
import java.nio.file.Path;
import java.util.Map;
import java.util.function.Supplier;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnProperty;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.cloud.autoconfigure.RefreshAutoConfiguration;
import org.springframework.cloud.context.config.annotation.RefreshScope;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Import;
import org.springframework.util.Assert;
import org.springframework.validation.Errors;
import org.springframework.validation.Validator;

class ConfigTest extends WithApplications {
    @ConfigurationProperties("limits")
    static class Limits {
        volatile int rps;

        public void setRps(int rps) {
            this.rps = rps;
        }
    }

    @EnableAutoConfiguration
    @EnableConfigurationProperties(Limits.class)
    static class Shop {
        @Bean
        @RefreshScope
        Supplier<String> greeting(@Value("${greeting}") String text) {
            return () -> text;
        }
    }

    @ConfigurationProperties("pool")
    record Pool(int size) implements Validator {
        @Override
        public boolean supports(Class<?> type) {
            return type == Pool.class;
        }

        @Override
        public void validate(Object pool, Errors errors) {
            if (((Pool) pool).size() < 0) {
                errors.rejectValue("size", "negative");
            }
        }
    }

    @Import(RefreshAutoConfiguration.class)
    @EnableConfigurationProperties(Pool.class)
    static class Strict {
        @Value("${retries:1}")
        int retries;

        @Bean
        @RefreshScope
        Supplier<String> mode(@Value("${mode}") String mode) {
            Assert.isTrue(!mode.equals("bad"), "unknown mode");
            return () -> mode;
        }

        @Bean
        @ConditionalOnProperty("extra")
        Object extra() {
            return new Object();
        }
    }

    private void assertRejected(String path, String value, String reason) {
        var config = client.config("shop");
        long revision = config.publish(Map.of(path, value));
        var error = assertThrows(FolkmootException.class, () -> config.waitForReaders(revision, null, false));
        assertTrue(error.getMessage().contains(reason), error.getMessage());
    }

    @Test
    void aReleaseThatABeanRefusesIsRejectedAndANewInstanceFallsBack() throws Exception {
        var config = client.config("shop");
        long first = config.publish(Map.of("mode", "good"));
        String[] properties = {"folkmoot.config.namespace=shop", "logging.level.root=off"};
        try (var context = start(Strict.class, properties)) {
            assertEquals("good", context.getEnvironment().getProperty("mode"));
            config.waitForReaders(first, null, false);
        }

        // Nobody has tried this release, so the new instance must find the fault itself.
        config.publish(Map.of("pool/size", "-1"));
        var running = start(Strict.class, properties);
        assertEquals(0, running.getBean(Pool.class).size());
        Supplier<?> mode = running.getBean("mode", Supplier.class);
        eventually(() -> config.readers().size() == 1);

        assertRejected("pool/size", "-2", "path=\\\"pool\\\" fields=[size]");
        config.rollback(1L, "");
        assertRejected("retries", "often", "path=\\\"retries\\\"");
        config.rollback(1L, "");
        assertRejected("mode", "bad", "bean=scopedTarget.mode");
        assertEquals("good", start(Strict.class, properties).getEnvironment().getProperty("mode"));
        eventually(() -> {
            try {
                return mode.get().equals("good");
            } catch (RuntimeException notYetRestored) {
                return false;
            }
        });
    }

    @Test
    void aFailedStartIsNeitherCachedNorRepeated(@TempDir Path cache) {
        var config = client.config("shop");
        String[] properties = {"folkmoot.config.namespace=shop", "folkmoot.config.cache-dir=" + cache};
        config.publish(Map.of("mode", "good", "pool/size", "many"));
        assertRefused("NumberFormatException", Strict.class, properties);
        config.publish(Map.of("pool/size", "1"));
        start(Strict.class, properties).close();

        config.publish(Map.of("mode", "bad"));
        assertRefused("unknown mode", Strict.class, properties);
        try (var context = start(Strict.class, properties)) {
            assertEquals("good", context.getEnvironment().getProperty("mode"));
        }

        config.publish(Map.of("mode", "good", "pool/size", "many", "extra", "true"));
        assertRefused("conditions have already used it", Strict.class, properties);
        assertFalse(start(Strict.class, properties).containsBean("extra"));
    }

    @Test
    void beansFollowTheConfigurationAlsoAfterABadValue() throws Exception {
        var config = client.config("shop");
        client.config("common").publish(Map.of("_.yaml", "{limits: {rps: 1}, greeting: hello}"));
        config.publish(Map.of("limits/rps", "2", "user/dir", "ignored"));
        var context = start(Shop.class, "folkmoot.config.namespace=shop", "folkmoot.config.extending=common",
                "greeting=local", "logging.level.root=off");
        var limits = context.getBean(Limits.class);
        Supplier<?> greeting = context.getBean("greeting", Supplier.class);
        assertEquals(2, limits.rps);
        assertEquals("hello", greeting.get());
        assertEquals(System.getProperty("user.dir"), context.getEnvironment().getProperty("user.dir"));

        assertRejected("limits/rps", "many", "path=\\\"limits.rps\\\"");
        assertEquals("2", context.getEnvironment().getProperty("limits.rps"));
        config.waitForReaders(config.publish(Map.of("limits/rps", "3")), null, false);
        assertEquals(3, limits.rps);
        client.config("common").publish(Map.of("_.yaml", "{limits: {rps: 1}}"));
        eventually(() -> greeting.get().equals("local"));

        context.close();
        eventually(() -> config.readers().isEmpty());
    }

    @Test
    void anApplicationStartsFromItsCacheWithoutTheStore(@TempDir Path cache) throws Exception {
        client.config("shop").publish(Map.of("greeting", "hello"));
        String[] properties = {"folkmoot.config.namespace=shop", "folkmoot.config.cache-dir=" + cache};
        start(FolkmootAutoConfiguration.class, properties).close();
        store.stop();
        var environment = start(FolkmootAutoConfiguration.class, properties).getEnvironment();
        assertEquals("hello", environment.getProperty("greeting"));
    }

    @Test
    void theActiveProfilesSelectDocumentsAndTextsStayAsWritten() {
        client.config("shop").publish(Map.of("pin", "0123", "_.yaml", """
                hosts: [a, b]
                ---
                spring.config.activate.on-profile: dev
                hosts: [c]
                """));
        var environment = start(FolkmootAutoConfiguration.class, "folkmoot.config.namespace=shop",
                "spring.profiles.active=dev").getEnvironment();
        assertEquals("0123", environment.getProperty("pin"));
        assertEquals("c", environment.getProperty("hosts[0]"));
        assertNull(environment.getProperty("hosts[1]"));
    }

    @Test
    void aPropertyWithoutEffectIsRefused() {
        assertRefused("set folkmoot.config.namespace", Strict.class, "folkmoot.config.extending=common");
        assertRefused("folkmoot.config.namespce", Strict.class, "folkmoot.config.namespce=shop");
    }
}
