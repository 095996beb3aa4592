package io.folkmoot;

import io.folkmoot.internal.Records;
import io.folkmoot.internal.calls.Probe;
import java.lang.System.Logger.Level;
import java.util.concurrent.Callable;
import org.jspecify.annotations.Nullable;

/** Runs the health checks of registrations and leaders for the native library. */
final class HealthChecks {
    private HealthChecks() {}

    /** Returns the id of a callback that runs the check, or null without a check. */
    static @Nullable Long callback(@Nullable Callable<? extends HealthReport> check) {
        return check == null ? null : Calls.callback((Probe probe) -> runCheck(check, probe));
    }

    private static void runCheck(Callable<? extends HealthReport> check, Probe probe) {
        try (probe) {
            HealthReport report = resultOf(check);
            probe.answer(Records.toNative(report.health()), report.reason());
        }
    }

    private static HealthReport resultOf(Callable<? extends HealthReport> check) {
        try {
            HealthReport report = check.call();
            // The copy fails here if a part of the result is null.
            return report.health().because(report.reason());
        } catch (Throwable error) {
            Calls.LOG.log(Level.WARNING, "health check failed, counting it as down", error);
            // Only the log gets the message, which can be secret.
            return Health.DOWN.because("check threw " + error.getClass().getSimpleName());
        }
    }
}
