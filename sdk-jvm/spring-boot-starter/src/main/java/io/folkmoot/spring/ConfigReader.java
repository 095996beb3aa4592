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
 * A reader whose first configuration is being tried while the application starts. The change callback blocks for that
 * time, so the SDK neither caches nor reports the configuration, and delivers no later one.
 */
final class ConfigReader implements AutoCloseable {
    /** The verdict is the reason for a rejection, or empty. */
    private record Attempt(Map<String, Object> values, CompletableFuture<Optional<String>> verdict) {}

    /** An empty element follows the last attempt. */
    private final BlockingQueue<Optional<Attempt>> attempts = new LinkedBlockingQueue<>();
    private final CompletableFuture<ConfigWatch<Map<String, Object>>> opening;
    private final CompletableFuture<Void> abandoned = new CompletableFuture<>();
    private volatile Consumer<Map<String, Object>> callback = this::awaitVerdict;
    private Attempt attempt;

    /** Waits for the first configuration, and throws the error of the SDK if there is none. */
    ConfigReader(ConfigBuilder<Map<String, Object>> builder) {
        opening = builder.onChange((old, values) -> callback.accept(values)).openAsync();
        opening.whenComplete((watch, error) -> attempts.add(Optional.empty()));
        if (!awaitAttempt()) {
            awaitOpening();
        }
    }

    /** Returns the configuration that is being tried. */
    synchronized Map<String, Object> values() {
        return attempt.values();
    }

    /** Returns whether an earlier configuration is being tried now. Otherwise, the reader has ended. */
    synchronized boolean reject(String reason) {
        attempt.verdict().complete(Optional.of(reason));
        return awaitAttempt();
    }

    /** Ends the attempt. {@code apply} receives the later configurations, and rejects one by throwing. */
    synchronized void accept(Consumer<Map<String, Object>> apply) {
        callback = apply;
        attempt.verdict().complete(Optional.empty());
        attempt = null;
        awaitOpening();
    }

    /** Ends the reader without a verdict. After an earlier rejection, the SDK marks that release as failed. */
    synchronized void abandon() {
        opening.cancel(false);
        abandoned.complete(null);
        attempt = null;
    }

    boolean isAbandoned() {
        return abandoned.isDone();
    }

    /** Ends the reader, and rejects a configuration that is being tried. */
    @Override
    public synchronized void close() {
        if (attempt != null && reject("application has not started, see its log")) {
            abandon();
        }
        opening.thenAccept(ConfigWatch::close);
    }

    private void awaitVerdict(Map<String, Object> values) {
        var verdict = new CompletableFuture<Optional<String>>();
        attempts.add(Optional.of(new Attempt(values, verdict)));

        abandoned.thenRun(() -> verdict.complete(Optional.of("start was abandoned")));
        var reason = verdict.join();
        if (reason.isPresent()) {
            throw new IllegalStateException(reason.get());
        }
    }

    private boolean awaitAttempt() {
        try {
            attempt = attempts.take().orElse(null);
        } catch (InterruptedException interrupt) {
            Thread.currentThread().interrupt();
            abandon();
        }
        return attempt != null;
    }

    private void awaitOpening() {
        try {
            opening.join();
        } catch (CompletionException failure) {
            throw failure.getCause() instanceof RuntimeException cause ? cause : failure;
        }
    }
}
