package io.folkmoot.spring;

import static org.junit.jupiter.api.Assertions.*;

import java.nio.file.Path;
import java.util.Map;
import java.util.function.Supplier;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.cloud.context.config.annotation.RefreshScope;
import org.springframework.context.annotation.Bean;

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

        config.publish(Map.of("limits/rps", "many"));
        eventually(() -> "many".equals(context.getEnvironment().getProperty("limits.rps")));
        config.publish(Map.of("limits/rps", "3"));
        eventually(() -> limits.rps == 3);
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
    void treesBecomePropertiesWithExactValues() {
        assertEquals(
                Map.of("a.b[0].c", "18446744073709551615", "a[/x y]", "true", "a[d]", "", "e", "", "f.g", "null"),
                ConfigSource.flatten("""
                        {"a": {"b": [{"c": 18446744073709551615}], "/x y": true, "[d]": null}, "e": [], "f.g": "null"}
                        """));
    }
}
