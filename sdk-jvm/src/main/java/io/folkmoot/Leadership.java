package io.folkmoot;

import io.folkmoot.internal.calls.NativeHeld;
import java.util.concurrent.CompletableFuture;

/** A held leadership. */
public final class Leadership extends Held {
    Leadership(NativeHeld handle) {
        super(handle);
    }

    /** Changes the published value. */
    public void proclaim(String value) {
        Calls.await(proclaimAsync(value));
    }

    public CompletableFuture<Void> proclaimAsync(String value) {
        return Calls.start(call -> handle.proclaim(call, Bytes.of(value).array));
    }

    /** Resigns, and returns whether the leadership was still held. Cancelling does not stop the release. */
    public boolean resign() {
        return Calls.await(resignAsync());
    }

    public CompletableFuture<Boolean> resignAsync() {
        return startRelease();
    }
}
