package io.folkmoot;

import io.folkmoot.internal.Records;
import io.folkmoot.internal.calls.Folkmoot_callsKt;
import java.time.Duration;
import org.jspecify.annotations.Nullable;

/**
 * The environment variables with which a deployment overrides the options of a service, for a framework such as the
 * Spring Boot starter. An unset one is null.
 *
 * @param host {@code FOLKMOOT_ADVERTISE_HOST}
 * @param port {@code FOLKMOOT_ADVERTISE_PORT}
 * @param drain {@code FOLKMOOT_DRAIN_SECONDS}
 * @param isPassive {@code FOLKMOOT_PASSIVE}
 */
public record LifecycleVariables(
        @Nullable String host, @Nullable Integer port, @Nullable Duration drain, boolean isPassive) {
    /**
     * Reads the variables.
     *
     * @throws FolkmootException.InvalidArgument with the name of a variable whose value is invalid
     */
    public static LifecycleVariables read() {
        Calls.open();
        return Records.lifecycleVariables(Calls.get(Folkmoot_callsKt::lifecycleVariables));
    }
}
