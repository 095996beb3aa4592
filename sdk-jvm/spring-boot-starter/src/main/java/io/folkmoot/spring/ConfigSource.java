package io.folkmoot.spring;

import io.folkmoot.Client;
import java.nio.file.Path;
import java.util.Collections;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import kotlinx.serialization.json.Json;
import kotlinx.serialization.json.JsonObject;
import kotlinx.serialization.json.JsonPrimitive;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.springframework.boot.context.event.ApplicationStartedEvent;
import org.springframework.cloud.context.environment.EnvironmentChangeEvent;
import org.springframework.cloud.context.scope.refresh.RefreshScope;
import org.springframework.context.ApplicationEvent;
import org.springframework.context.ApplicationListener;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.event.ContextClosedEvent;
import org.springframework.core.env.MapPropertySource;
import org.springframework.core.env.StandardEnvironment;
import org.springframework.util.ClassUtils;

/** Keeps the property source {@code folkmoot} equal to the newest configuration that the application accepts. */
final class ConfigSource implements ApplicationListener<ApplicationEvent>, AutoCloseable {
    static final String NAME = "folkmoot";

    private static final String START_LABEL = "spring-start";
    private static final long WITHDRAWAL_NANOS = TimeUnit.SECONDS.toNanos(2);
    private static final long POLL_NANOS = TimeUnit.MILLISECONDS.toNanos(20);
    private static final Log LOG = LogFactory.getLog(ConfigSource.class);
    private static final boolean HAS_SPRING_CLOUD = ClassUtils.isPresent(
            "org.springframework.cloud.context.scope.refresh.RefreshScope", ConfigSource.class.getClassLoader());
    private static final List<String> EARLY_PREFIXES =
            List.of("spring.profiles.", "spring.config.", "spring.main.", "logging.", "folkmoot.config.");

    private final ConfigurableApplicationContext context;
    private final Client client;
    private final FolkmootProperties.Config options;
    private final List<String> profiles;
    /** Identifies the report of this instance. Instances may share their id. */
    private final String start = Integer.toHexString(UUID.randomUUID().hashCode());
    /** The properties that Spring has requested before any bean existed, mostly for conditions. */
    private final Set<String> readEarly = ConcurrentHashMap.newKeySet();
    private volatile ConfigReader reader;
    private volatile Map<String, Object> values = Map.of();

    ConfigSource(ConfigurableApplicationContext context, Client client, FolkmootProperties.Config options) {
        this.context = context;
        this.client = client;
        this.options = options;

        var active = List.of(context.getEnvironment().getActiveProfiles());
        var defaults = List.of(context.getEnvironment().getDefaultProfiles());
        // Without a named profile, `spring.profiles.active` in the items applies.
        profiles = active.isEmpty() && !defaults.equals(List.of("default")) ? defaults : active;
    }

    /** Adds the property source, with the configuration for the start. */
    void load() {
        reader = open();
        values = reader.values();
        var source = new MapPropertySource(NAME, values) {
            @Override
            public Object getProperty(String name) {
                readEarly.add(name);
                return super.getProperty(name);
            }
        };
        context.getEnvironment().getPropertySources()
                .addAfter(StandardEnvironment.SYSTEM_ENVIRONMENT_PROPERTY_SOURCE_NAME, source);
    }

    /** Falls back to an earlier configuration if that binds better. This is the last moment at which that is safe. */
    void checkBeforeBeansExist() {
        var check = BindingCheck.beforeStart(context);
        var faults = check.faults(values);
        if (!faults.isEmpty()) {
            boolean hasFallback = reader.reject(String.join("; ", faults));
            if (!hasFallback || check.faults(reader.values()).size() >= faults.size()) {
                // The fault is not one of the newest release. Spring has the last word, and the better message.
                reader.close();
                reader = open();
            }
        }

        if (!Collections.disjoint(readEarly, changedNames(reader.values()))) {
            reader.abandon();
            throw new IllegalStateException("configuration does not bind, and conditions have already used it; "
                    + "roll it back faults=" + faults);
        }
        install(reader.values());
        warnOfEarlyProperties(values.keySet());
    }

    @Override
    public void onApplicationEvent(ApplicationEvent event) {
        // The health check period ends before the runners, because a runner may never return.
        if (event instanceof ApplicationStartedEvent started && started.getApplicationContext() == context) {
            reader.accept(this::apply);
        } else if (event instanceof ContextClosedEvent closed && closed.getApplicationContext() == context) {
            reader.close();
        }
    }

    @Override
    public void close() {
        if (reader != null) {
            reader.close();
            if (reader.isAbandoned()) {
                awaitWithdrawal();
            }
        }
        client.close();
    }

    /** The reader marks the release as failed before it deletes its report, and needs the client for that. */
    private void awaitWithdrawal() {
        long deadline = System.nanoTime() + WITHDRAWAL_NANOS;
        while (deadline - System.nanoTime() > 0 && hasReport()) {
            LockSupport.parkNanos(POLL_NANOS);
        }
    }

    private boolean hasReport() {
        var reports = client.config(options.namespace()).readersAsync()
                .orTimeout(WITHDRAWAL_NANOS, TimeUnit.NANOSECONDS)
                .exceptionally(error -> List.of())
                .join();
        return reports.stream().anyMatch(report -> start.equals(report.labels().get(START_LABEL)));
    }

    private ConfigReader open() {
        var labels = new HashMap<>(options.labels());
        labels.put(START_LABEL, start);

        var builder = client.config(options.namespace()).typed(ConfigSource::decode).asSpringProperties();
        builder.id(options.id()).labels(labels);
        options.extending().forEach(builder::extending);
        profiles.forEach(builder::profile);
        if (options.cacheDir() != null) {
            builder.cacheDir(Path.of(options.cacheDir()));
        }
        return new ConfigReader(builder);
    }

    /** Throws to reject the configuration. The SDK then calls this method with the last accepted one. */
    private void apply(Map<String, Object> next) {
        var changed = changedNames(next);
        if (changed.isEmpty()) {
            return;
        }

        var check = BindingCheck.afterStart(context);
        var faults = check.faults(next);
        if (!faults.isEmpty()) {
            // The application runs with these values, so their faults are errors of the check.
            faults.removeAll(check.faults(values));
        }
        if (!faults.isEmpty()) {
            throw new IllegalStateException(String.join("; ", faults));
        }

        install(next);
        try {
            if (HAS_SPRING_CLOUD) {
                SpringCloud.refresh(context, changed);
            }
        } catch (RuntimeException error) {
            LOG.error("a bean rejects the configuration properties=" + changed, error);
            throw new IllegalStateException(BindingCheck.describe(error));
        }
        LOG.info("configuration changed properties=" + changed);
        warnOfEarlyProperties(changed);
    }

    private Set<String> changedNames(Map<String, Object> next) {
        var changed = new HashSet<>(values.keySet());
        changed.addAll(next.keySet());
        changed.removeIf(name -> Objects.equals(values.get(name), next.get(name)));
        return changed;
    }

    private void install(Map<String, Object> next) {
        values = next;
        // Boot caches the names in a source, so the source is replaced instead of modified.
        context.getEnvironment().getPropertySources().replace(NAME, new MapPropertySource(NAME, next));
    }

    private static void warnOfEarlyProperties(Set<String> names) {
        var early = names.stream().filter(name -> EARLY_PREFIXES.stream().anyMatch(name::startsWith)).toList();
        if (!early.isEmpty()) {
            LOG.warn("at a start, Spring reads these properties before the store; move them to the application's "
                    + "files properties=" + early);
        }
    }

    private static Map<String, Object> decode(String json) {
        var properties = new LinkedHashMap<String, Object>();
        var object = (JsonObject) Json.Default.parseToJsonElement(json);
        object.forEach((name, value) -> properties.put(name, ((JsonPrimitive) value).getContent()));
        return properties;
    }

    /** A class of its own, so that the JVM loads the optional types only if they exist. */
    private static final class SpringCloud {
        static void refresh(ConfigurableApplicationContext context, Set<String> changed) {
            context.publishEvent(new EnvironmentChangeEvent(context, changed));
            context.getBeanProvider(RefreshScope.class).ifAvailable(RefreshScope::refreshAll);

            // The scope would create its beans at their next use, after the release has been reported as running.
            var beans = context.getBeanFactory();
            for (String name : beans.getBeanDefinitionNames()) {
                var definition = beans.getBeanDefinition(name);
                if (BindingCheck.REFRESH_SCOPE.equals(definition.getScope()) && !definition.isLazyInit()) {
                    beans.getBean(name);
                }
            }
        }
    }
}
