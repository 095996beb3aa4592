package io.folkmoot.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;

import io.folkmoot.Health;
import java.util.Map;
import org.junit.jupiter.api.Test;

/** Uses stand-ins with the shape of Actuator's types. */
class ReadinessCheckTest {
    public record Status(String getCode) {}

    public record Indicator(Status getStatus) {}

    public record Group(Map<String, Indicator> getComponents) {}

    public record Endpoint(Group readiness) {
        public Group healthForPath(String... path) {
            return path[0].equals("readiness") ? readiness : null;
        }
    }

    private static Indicator indicator(String code) {
        return new Indicator(new Status(code));
    }

    @Test
    void theReasonNamesTheFailingIndicators() throws Exception {
        var group = new Group(Map.of(
                "redis", indicator("OUT_OF_SERVICE"), "db", indicator("DOWN"), "disk", indicator("UP"),
                "readinessState", indicator("OUT_OF_SERVICE")));
        var report = new ReadinessCheck(new Endpoint(group)).call();
        assertEquals(Health.DOWN.because("failing indicators: db, redis"), report);
        assertEquals(Health.UP, new ReadinessCheck(new Endpoint(null)).call());
    }
}
