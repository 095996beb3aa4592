package io.folkmoot.spring;

import io.folkmoot.Metric;
import io.micrometer.core.instrument.FunctionCounter;
import io.micrometer.core.instrument.Gauge;
import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.core.instrument.Tag;
import io.micrometer.core.instrument.binder.MeterBinder;
import java.lang.System.Logger.Level;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.function.ToDoubleFunction;

/**
 * Passes the metrics of the SDK to Micrometer.
 *
 * <p>Micrometer needs a meter for each series before a collection, and series appear at any time. So a thread reads a
 * snapshot each second, and the meters return its values.
 */
final class Meters implements MeterBinder, AutoCloseable {
    private static final System.Logger LOG = System.getLogger("io.folkmoot");
    private static final long REFRESH_SECONDS = 1;

    private record Series(String name, Map<String, String> attributes) {}

    private final ScheduledExecutorService timer = Executors.newSingleThreadScheduledExecutor(task -> {
        var thread = new Thread(task, "folkmoot-metrics");
        thread.setDaemon(true);
        return thread;
    });

    @Override
    public void bindTo(MeterRegistry registry) {
        var values = new ConcurrentHashMap<Series, Double>();
        refresh(registry, values);
        Runnable refresh = () -> refresh(registry, values);
        timer.scheduleWithFixedDelay(refresh, REFRESH_SECONDS, REFRESH_SECONDS, TimeUnit.SECONDS);
    }

    private static void refresh(MeterRegistry registry, Map<Series, Double> values) {
        for (Metric metric : Metric.snapshot()) {
            for (Metric.Sample sample : metric.samples()) {
                var series = new Series(metric.name(), sample.attributes());
                boolean isNew = values.put(series, sample.value()) == null;
                if (isNew) {
                    register(registry, metric, series, values);
                }
            }
        }
    }

    private static void register(MeterRegistry registry, Metric metric, Series series, Map<Series, Double> values) {
        var tags = series.attributes().entrySet().stream().map(tag -> Tag.of(tag.getKey(), tag.getValue())).toList();
        // Micrometer appends the unit to the name, so a counted thing must not become one.
        String unit = metric.unit().equals("s") ? "seconds" : null;
        ToDoubleFunction<Map<Series, Double>> read = latest -> latest.get(series);

        try {
            if (metric.isCounter()) {
                FunctionCounter.builder(metric.name(), values, read)
                        .tags(tags).baseUnit(unit).description(metric.description()).register(registry);
            } else {
                Gauge.builder(metric.name(), values, read)
                        .tags(tags).baseUnit(unit).description(metric.description()).register(registry);
            }
        } catch (RuntimeException refused) {
            // An exception would end the refresh of all meters.
            LOG.log(Level.WARNING, "meter was not registered series=" + series, refused);
        }
    }

    @Override
    public void close() {
        timer.shutdownNow();
    }
}
