package io.folkmoot;

import io.folkmoot.internal.calls.NativeStm;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;

/** The transaction of {@link Client#stm}. It reads one revision and its own writes, and sends the writes at the end. */
public final class Stm {
    private final NativeStm handle;

    Stm(NativeStm handle) {
        this.handle = handle;
    }

    public Optional<Bytes> get(String key) {
        return Calls.await(getAsync(key));
    }

    public CompletableFuture<Optional<Bytes>> getAsync(String key) {
        return Calls.optional(call -> handle.get(call, Bytes.of(key).array));
    }

    public void put(String key, String value) {
        put(key, Bytes.of(value));
    }

    public void put(String key, Bytes value) {
        Calls.run(() -> handle.put(Bytes.of(key).array, value.array));
    }

    public void delete(String key) {
        Calls.run(() -> handle.delete(Bytes.of(key).array));
    }

    /** Returns false after a conflict. The transaction is then empty, and the body must run again. */
    CompletableFuture<Boolean> commit() {
        return Calls.start(handle::commit);
    }
}
