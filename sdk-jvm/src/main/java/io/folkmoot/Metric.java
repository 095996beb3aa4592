package io.folkmoot;

import io.folkmoot.internal.calls.Folkmoot_callsKt;
import io.folkmoot.internal.records.MetricKind;
import java.util.List;
import java.util.Map;

/**
 * A metric of all clients in this process, with the current values of its series. The starter for Spring Boot passes
 * the metrics to Micrometer.
 *
 * @param name Name in the style of OpenTelemetry, such as {@code folkmoot.lock.waits}.
 * @param unit {@code s} for seconds, or the counted thing in braces.
 * @param isCounter Whether the values are totals that never fall. Otherwise it is a gauge.
 * @param samples One for each series. A series never vanishes.
 */
public record Metric(String name, String unit, String description, boolean isCounter, List<Sample> samples) {
    /** The current value of one series. */
    public record Sample(Map<String, String> attributes, double value) {}

    /** Returns all metrics, also those that have no samples yet. Sends no request. */
    public static List<Metric> snapshot() {
        Calls.open();
        return Folkmoot_callsKt.metricsSnapshot().stream().map(Metric::of).toList();
    }

    private static Metric of(io.folkmoot.internal.records.Metric metric) {
        var samples = metric.getSamples().stream()
                .map(sample -> new Sample(Map.copyOf(sample.getAttributes()), sample.getValue())).toList();
        boolean isCounter = metric.getKind() == MetricKind.COUNTER;
        return new Metric(metric.getName(), metric.getUnit(), metric.getDescription(), isCounter, samples);
    }
}
