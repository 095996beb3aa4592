package io.folkmoot;

import java.util.Objects;

/** The health of an instance. Balancers pick instances that are up, or degraded ones if no instance is up. */
public enum Health implements HealthReport {
    STARTING, UP, DEGRADED, DRAINING, DOWN, MAINTENANCE;

    private record Explained(Health health, String reason) implements HealthReport {}

    /**
     * Adds the reason for this health, such as {@code database unreachable}. Every reader of the service sees it, so it
     * must not contain a secret. It is cut to one line of 120 bytes.
     */
    public HealthReport because(String reason) {
        return new Explained(this, Objects.requireNonNull(reason, "reason"));
    }

    @Override
    public Health health() {
        return this;
    }

    @Override
    public String reason() {
        return "";
    }
}
