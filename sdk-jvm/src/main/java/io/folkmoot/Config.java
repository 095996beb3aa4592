package io.folkmoot;

import io.folkmoot.internal.calls.NativeConfig;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import org.jspecify.annotations.Nullable;

/** The configuration items of one namespace. */
public final class Config {
    private final NativeConfig handle;

    Config(NativeConfig handle) {
        this.handle = handle;
    }

    /** Returns an item as stored, or the value at a dotted path such as {@code db.pool_size}. */
    public Optional<Bytes> get(String path) {
        return Calls.await(getAsync(path));
    }

    public CompletableFuture<Optional<Bytes>> getAsync(String path) {
        return getAsync(path, null, null);
    }

    /** Reads an ambiguous name. See {@link PublishOptions#kind(NameKind)} and {@link PublishOptions#profile(String)}. */
    public Optional<Bytes> get(String path, @Nullable NameKind kind, @Nullable String profile) {
        return Calls.await(getAsync(path, kind, profile));
    }

    public CompletableFuture<Optional<Bytes>> getAsync(String path, @Nullable NameKind kind, @Nullable String profile) {
        return Calls.optional(call -> handle.get(call, path, NameKind.toNative(kind), profile));
    }

    public ConfigItems items() {
        return Calls.await(itemsAsync());
    }

    public CompletableFuture<ConfigItems> itemsAsync() {
        return Calls.start(handle::items);
    }

    /** Updates items or values at dotted paths atomically, and returns the revision. Null removes one. */
    public long publish(Map<String, @Nullable String> items) {
        return Calls.await(publishAsync(items));
    }

    public CompletableFuture<Long> publishAsync(Map<String, @Nullable String> items) {
        return publishAsync(items, new PublishOptions());
    }

    /** Publishes with a message, a condition, or to some readers only. */
    public long publish(Map<String, @Nullable String> items, PublishOptions options) {
        return Calls.await(publishAsync(items, options));
    }

    public CompletableFuture<Long> publishAsync(Map<String, @Nullable String> items, PublishOptions options) {
        var encoded = new HashMap<String, byte[]>();
        items.forEach((path, value) -> encoded.put(path, value == null ? null : Bytes.of(value).array));
        return Calls.start(call -> handle.publish(call, encoded, options.toNative(), options.kind, options.profile));
    }

    /** Returns the kept releases, newest first. */
    public List<Release> history() {
        return Calls.await(historyAsync());
    }

    public CompletableFuture<List<Release>> historyAsync() {
        return Calls.start(handle::history);
    }

    /** Returns the items that differ between two releases. With null, these are the changes of the newest one. */
    public List<ItemChange> diff(@Nullable Long before, @Nullable Long after, boolean showSecrets) {
        return Calls.await(diffAsync(before, after, showSecrets));
    }

    public CompletableFuture<List<ItemChange>> diffAsync(
            @Nullable Long before, @Nullable Long after, boolean showSecrets) {
        return Calls.start(call -> handle.diff(call, before, after, showSecrets));
    }

    /**
     * Publishes the items of the release {@code to} again. With null, this aborts the rollout, or else takes the last
     * change back.
     */
    public Release rollback(@Nullable Long to, String message) {
        return Calls.await(rollbackAsync(to, message));
    }

    public CompletableFuture<Release> rollbackAsync(@Nullable Long to, String message) {
        return Calls.start(call -> handle.rollback(call, to, message));
    }

    /** Publishes the values of the rollout to all readers. */
    public Release promote(String message) {
        return Calls.await(promoteAsync(message));
    }

    public CompletableFuture<Release> promoteAsync(String message) {
        return Calls.start(call -> handle.promote(call, message));
    }

    /** Ends the rollout. Its readers return to the items of all others. */
    public Release abort(String message) {
        return Calls.await(abortAsync(message));
    }

    public CompletableFuture<Release> abortAsync(String message) {
        return Calls.start(call -> handle.abort(call, message));
    }

    /** Stores the JSON Schema that each publication must match. Null removes it. */
    public void setSchema(@Nullable String schema) {
        Calls.await(setSchemaAsync(schema));
    }

    public CompletableFuture<Void> setSchemaAsync(@Nullable String schema) {
        return Calls.start(call -> handle.setSchema(call, schema));
    }

    /** Returns the text of the JSON Schema. */
    public Optional<String> schema() {
        return Calls.await(schemaAsync());
    }

    public CompletableFuture<Optional<String>> schemaAsync() {
        return Calls.optional(handle::schema);
    }

    /** Returns the readers that report, with the release that each one runs. */
    public List<ReaderStatus> readers() {
        return Calls.await(readersAsync());
    }

    public CompletableFuture<List<ReaderStatus>> readersAsync() {
        return Calls.start(handle::readers);
    }

    /**
     * Waits until all readers run the publication at {@code revision}. The errors {@code REJECTED} and {@code
     * DEADLINE_EXCEEDED} name the readers that refuse it or lag. With null, the timeout is 30 s, plus the time for
     * readers that restart in turns. Fails with {@code FAILED_PRECONDITION} if no reader confirms the release.
     */
    public List<ReaderStatus> waitForReaders(long revision, @Nullable Duration timeout, boolean rollbackOnReject) {
        return Calls.await(waitForReadersAsync(revision, timeout, rollbackOnReject));
    }

    public CompletableFuture<List<ReaderStatus>> waitForReadersAsync(
            long revision, @Nullable Duration timeout, boolean rollbackOnReject) {
        return waitForReadersAsync(revision, timeout, rollbackOnReject, 1);
    }

    /** Waits for all readers, of which there must be at least {@code minReaders}. Pass 0 for a first deployment. */
    public List<ReaderStatus> waitForReaders(
            long revision, @Nullable Duration timeout, boolean rollbackOnReject, int minReaders) {
        return Calls.await(waitForReadersAsync(revision, timeout, rollbackOnReject, minReaders));
    }

    public CompletableFuture<List<ReaderStatus>> waitForReadersAsync(
            long revision, @Nullable Duration timeout, boolean rollbackOnReject, int minReaders) {
        Duration limit = Checks.duration(timeout, "timeout");
        return Calls.start(call -> handle.waitForReaders(call, revision, limit, rollbackOnReject, minReaders));
    }

    /**
     * Returns a builder for a watch that decodes all items into one object. An example of a decoder is
     * {@code json -> mapper.readValue(json, Limits.class)}.
     */
    public <T> ConfigBuilder<T> typed(Decoder<T> decoder) {
        return new ConfigBuilder<>(handle, Objects.requireNonNull(decoder, "decoder"));
    }
}
