package io.folkmoot.spring;

import io.folkmoot.Config;
import io.folkmoot.ReaderState;
import io.folkmoot.ReaderStatus;
import java.io.File;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.TimeUnit;

/**
 * Finds earlier rejections of a configuration. A context starts only once, so it cannot fall back after a bean has
 * failed. Only rejections by the same build count, because another build may accept the configuration.
 */
final class Rejections {
    /** The reports that reject the newest release. */
    enum By { NONE, THIS_INSTANCE, OTHER_INSTANCES }

    private static final String BUILD_LABEL = "spring-build";
    private static final String START_LABEL = "spring-start";
    private static final int REPORTS_TIMEOUT_SECONDS = 2;
    private static final int FOLDER_FILES_MAX = 20_000;

    /** Equal in the instances with the same code and profiles. */
    private final String build;
    /** Identifies the report of this instance. Instances may share their id. */
    private final String start = Integer.toHexString(UUID.randomUUID().hashCode());

    Rejections(List<String> bases, List<String> profiles) {
        build = Integer.toHexString(List.of(bases, profiles, classPathBytes()).hashCode());
    }

    /** Returns the labels that the reader must have. */
    Map<String, String> labels() {
        return Map.of(BUILD_LABEL, build, START_LABEL, start);
    }

    By find(Config config) {
        // An outage or a missing right must not prevent the start.
        var reports = config.readersAsync()
                .orTimeout(REPORTS_TIMEOUT_SECONDS, TimeUnit.SECONDS)
                .exceptionally(error -> List.of())
                .join();

        var own = states(reports, START_LABEL, start);
        if (own.contains(ReaderState.REJECTED)) {
            return By.THIS_INSTANCE;
        }
        var all = states(reports, BUILD_LABEL, build);
        boolean isRejected = all.contains(ReaderState.REJECTED) && !all.contains(ReaderState.CURRENT);
        // Without its own report, this instance may already have an earlier release.
        return isRejected && !own.isEmpty() ? By.OTHER_INSTANCES : By.NONE;
    }

    private static List<ReaderState> states(List<ReaderStatus> reports, String label, String value) {
        return reports.stream()
                .filter(report -> value.equals(report.labels().get(label)))
                .map(ReaderStatus::state)
                .toList();
    }

    /** Sizes are cheap to read. Unlike times, they are equal on all hosts. */
    private static long classPathBytes() {
        long bytes = 0;
        for (String entry : System.getProperty("java.class.path", "").split(File.pathSeparator)) {
            try (var paths = Files.walk(Path.of(entry))) {
                bytes += paths.limit(FOLDER_FILES_MAX)
                        .map(Path::toFile)
                        .filter(file -> file.getName().matches(".*\\.(class|jar|war)"))
                        .mapToLong(File::length)
                        .sum();
            } catch (IOException | UncheckedIOException unreadable) {
                // The JVM skips such an entry too.
            }
        }
        return bytes;
    }
}
