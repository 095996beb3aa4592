package io.folkmoot.spring;

import io.folkmoot.Health;
import io.folkmoot.HealthReport;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.Callable;
import org.springframework.beans.BeanWrapperImpl;
import org.springframework.context.ApplicationContext;

/**
 * The health check of an application with Actuator: the indicators of its health group {@code readiness}. The reason
 * has only their names, because their details can be secret.
 *
 * <p>It uses reflection, because Actuator is optional, and its types have other names in Boot 3 and Boot 4.
 */
final class ReadinessCheck implements Callable<HealthReport> {
    private static final String ENDPOINT_BEAN = "healthEndpoint";
    private static final List<String> FAILED_STATUSES = List.of("DOWN", "OUT_OF_SERVICE");

    private final Object endpoint;

    ReadinessCheck(Object endpoint) {
        this.endpoint = endpoint;
    }

    /** Returns null without Actuator. */
    static ReadinessCheck of(ApplicationContext context) {
        return context.containsBean(ENDPOINT_BEAN) ? new ReadinessCheck(context.getBean(ENDPOINT_BEAN)) : null;
    }

    @Override
    public HealthReport call() throws ReflectiveOperationException {
        Object path = new String[] {"readiness"};
        Object group = endpoint.getClass().getMethod("healthForPath", String[].class).invoke(endpoint, path);
        if (group == null || !(property(group, "components") instanceof Map<?, ?> indicators)) {
            return Health.UP;
        }

        var failed = new ArrayList<String>();
        new TreeMap<Object, Object>(indicators).forEach((name, indicator) -> {
            // The registrar receives this state as an event, possibly before Actuator does.
            boolean isOwnState = name.equals("readinessState");
            if (!isOwnState && FAILED_STATUSES.contains(String.valueOf(property(indicator, "status.code")))) {
                failed.add(name.toString());
            }
        });
        return failed.isEmpty() ? Health.UP : Health.DOWN.because("failing indicators: " + String.join(", ", failed));
    }

    private static Object property(Object bean, String path) {
        var wrapper = new BeanWrapperImpl(bean);
        return wrapper.isReadableProperty(path) ? wrapper.getPropertyValue(path) : null;
    }
}
