package io.folkmoot.spring;

import io.folkmoot.ConfigBuilder;
import io.folkmoot.ConfigWatch;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.function.Consumer;

/**
 * A reader whose first configuration is on trial while the application starts. The change callback blocks for that
 * time, so the SDK neither caches nor reports the configuration, and delivers no later one.
 */
final class ConfigReader implements AutoCloseable {
    /** The verdict is the reason for a rejection, or empty. */
    private record Trial(Map<String, Object> values, CompletableFuture<Optional<String>> verdict) {}

    /** An empty element follows the last trial. */
    private final BlockingQueue<Optional<Trial>> trials = new LinkedBlockingQueue<>();
    private final CompletableFuture<ConfigWatch<Map<String, Object>>> opening;
    private final CompletableFuture<Void> abandoned = new CompletableFuture<>();
    private volatile Consumer<Map<String, Object>> callback = this::awaitVerdict;
    private Trial trial;

    /** Waits for the first configuration, and throws the error of the SDK if there is none. */
    ConfigReader(ConfigBuilder<Map<String, Object>> builder) {
        opening = builder.onChange((old, values) -> callback.accept(values)).openAsync();
        opening.whenComplete((watch, error) -> trials.add(Optional.empty()));
        if (!awaitTrial()) {
            awaitOpening();
        }
    }

    /** Returns the configuration that is on trial. */
    synchronized Map<String, Object> values() {
        return trial.values();
    }

    /** Returns whether an earlier configuration is on trial now. Otherwise, the reader has ended. */
    synchronized boolean reject(String reason) {
        trial.verdict().complete(Optional.of(reason));
        return awaitTrial();
    }

    /** Ends the trial. {@code apply} receives the later configurations, and rejects one by throwing. */
    synchronized void accept(Consumer<Map<String, Object>> apply) {
        callback = apply;
        trial.verdict().complete(Optional.empty());
        trial = null;
        awaitOpening();
    }

    /** Ends the reader without a verdict. The cache keeps an earlier rejection for the next start. */
    synchronized void abandon() {
        opening.cancel(false);
        abandoned.complete(null);
        trial = null;
    }

    /** Ends the reader, and rejects a configuration that is on trial. */
    @Override
    public synchronized void close() {
        if (trial != null && reject("application has not started, see its log")) {
            abandon();
        }
        opening.thenAccept(ConfigWatch::close);
    }

    private void awaitVerdict(Map<String, Object> values) {
        var verdict = new CompletableFuture<Optional<String>>();
        trials.add(Optional.of(new Trial(values, verdict)));

        abandoned.thenRun(() -> verdict.complete(Optional.of("start was abandoned")));
        var reason = verdict.join();
        if (reason.isPresent()) {
            throw new IllegalStateException(reason.get());
        }
    }

    private boolean awaitTrial() {
        try {
            trial = trials.take().orElse(null);
        } catch (InterruptedException interrupt) {
            Thread.currentThread().interrupt();
            abandon();
        }
        return trial != null;
    }

    private void awaitOpening() {
        try {
            opening.join();
        } catch (CompletionException failure) {
            throw failure.getCause() instanceof RuntimeException cause ? cause : failure;
        }
    }
}
