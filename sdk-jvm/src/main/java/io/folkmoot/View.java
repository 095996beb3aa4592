package io.folkmoot;

import io.folkmoot.internal.Records;
import io.folkmoot.internal.calls.NativeView;
import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import org.jspecify.annotations.Nullable;

/** A local copy of the keys with a prefix, which follows the store. Reads send no request. */
public final class View implements AutoCloseable {
    private final NativeView handle;

    View(NativeView handle) {
        this.handle = handle;
    }

    /** Reads one key. Its name includes the prefix. */
    public Optional<KeyValue> get(String key) {
        return Optional.ofNullable(Calls.get(() -> handle.get(Bytes.of(key).array))).map(Records::of);
    }

    /** Returns all keys at one revision. */
    public ViewSnapshot snapshot() {
        return Records.of(Calls.get(handle::snapshot));
    }

    /** Waits until the view has reached this revision, such as that of the caller's last write. */
    public void waitFor(long revision) {
        waitFor(revision, null);
    }

    /** Fails with {@code DeadlineExceeded} after the timeout. */
    public void waitFor(long revision, @Nullable Duration timeout) {
        Calls.await(waitForAsync(revision, timeout));
    }

    public CompletableFuture<Void> waitForAsync(long revision, @Nullable Duration timeout) {
        return Calls.start(call -> handle.waitFor(call, revision, Checks.duration(timeout, "timeout")));
    }

    @Override
    public void close() {
        handle.stop();
    }
}
