package io.folkmoot.spring;

import io.folkmoot.ConfigEvent;
import io.folkmoot.ConfigWatch;
import io.folkmoot.EventStream;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import kotlinx.serialization.json.Json;
import kotlinx.serialization.json.JsonArray;
import kotlinx.serialization.json.JsonElement;
import kotlinx.serialization.json.JsonNull;
import kotlinx.serialization.json.JsonObject;
import kotlinx.serialization.json.JsonPrimitive;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.springframework.cloud.context.environment.EnvironmentChangeEvent;
import org.springframework.cloud.context.scope.refresh.RefreshScope;
import org.springframework.context.ApplicationContext;
import org.springframework.context.ApplicationListener;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.event.ApplicationContextEvent;
import org.springframework.context.event.ContextClosedEvent;
import org.springframework.context.event.ContextRefreshedEvent;
import org.springframework.core.env.MapPropertySource;
import org.springframework.core.env.StandardEnvironment;
import org.springframework.util.ClassUtils;

/** Keeps the property source {@code folkmoot} equal to a configuration in the store. */
final class ConfigSource implements ApplicationListener<ApplicationContextEvent>, AutoCloseable {
    private static final Log LOG = LogFactory.getLog(ConfigSource.class);
    private static final String NAME = "folkmoot";
    private static final boolean HAS_SPRING_CLOUD = ClassUtils.isPresent(
            "org.springframework.cloud.context.scope.refresh.RefreshScope", ConfigSource.class.getClassLoader());

    private final ConfigurableApplicationContext context;
    private final ConfigWatch<Map<String, Object>> config;
    private final EventStream<ConfigEvent<Map<String, Object>>> events;
    private Map<String, Object> values;

    ConfigSource(ConfigurableApplicationContext context, ConfigWatch<Map<String, Object>> config) {
        this.context = context;
        this.config = config;
        values = config.current();
        events = config.watch();
        context.getEnvironment().getPropertySources().addAfter(
                StandardEnvironment.SYSTEM_ENVIRONMENT_PROPERTY_SOURCE_NAME, new MapPropertySource(NAME, values));
    }

    @Override
    public void onApplicationEvent(ApplicationContextEvent event) {
        if (event.getApplicationContext() != context) {
            return;
        }
        // Changes wait until all beans exist, so that those start with one configuration.
        if (event instanceof ContextRefreshedEvent) {
            var thread = new Thread(this::follow, "folkmoot-config");
            thread.setDaemon(true);
            thread.start();
        } else if (event instanceof ContextClosedEvent) {
            close();
        }
    }

    @Override
    public void close() {
        events.close();
        config.close();
    }

    private void follow() {
        for (var event : events) {
            if (event instanceof ConfigEvent.Changed<Map<String, Object>> change) {
                try {
                    apply(change.newValue());
                } catch (RuntimeException error) {
                    LOG.error("a bean rejects the configuration, roll it back revision=" + change.revision(), error);
                }
            }
        }
    }

    private void apply(Map<String, Object> next) {
        var changed = new HashSet<>(values.keySet());
        changed.addAll(next.keySet());
        changed.removeIf(name -> Objects.equals(values.get(name), next.get(name)));
        if (changed.isEmpty()) {
            return;
        }
        values = next;
        // Boot caches the names in a source, so the source is replaced instead of modified.
        context.getEnvironment().getPropertySources().replace(NAME, new MapPropertySource(NAME, next));
        LOG.info("configuration changed properties=" + changed);
        if (HAS_SPRING_CLOUD) {
            SpringCloud.refresh(context, changed);
        }
    }

    /** Converts a tree to properties with names such as {@code a.b[0]}. */
    static Map<String, Object> flatten(String json) {
        var properties = new LinkedHashMap<String, Object>();
        flatten("", Json.Default.parseToJsonElement(json), properties);
        return properties;
    }

    private static void flatten(String name, JsonElement value, Map<String, Object> properties) {
        if (value instanceof JsonObject object) {
            object.forEach((key, child) -> flatten(join(name, key), child, properties));
        } else if (value instanceof JsonArray array && !array.isEmpty()) {
            for (int index = 0; index < array.size(); index++) {
                flatten(name + "[" + index + "]", array.get(index), properties);
            }
        } else {
            // As in Spring's YAML files, null and an empty list are an empty text.
            properties.put(name, value instanceof JsonPrimitive it && it != JsonNull.INSTANCE ? it.getContent() : "");
        }
    }

    private static String join(String parent, String key) {
        if (parent.isEmpty() || key.startsWith("[")) {
            return parent + key;
        }
        // Outside brackets, Boot drops all other characters from the key of a map.
        return key.matches("[-.\\w]+(\\[.*)?") ? parent + "." + key : parent + "[" + key + "]";
    }

    /** A class of its own, so that the JVM loads the optional types only if they exist. */
    private static final class SpringCloud {
        static void refresh(ApplicationContext context, Set<String> changed) {
            context.publishEvent(new EnvironmentChangeEvent(context, changed));
            context.getBeanProvider(RefreshScope.class).ifAvailable(RefreshScope::refreshAll);
        }
    }
}
