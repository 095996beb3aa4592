package io.folkmoot;

import io.folkmoot.internal.calls.NativeHeld;
import java.util.concurrent.CompletableFuture;

/** A held lock. */
public final class Guard extends Held {
    Guard(NativeHeld handle) {
        super(handle);
    }

    /** Releases the lock, and returns whether it was still held. Cancelling does not stop the release. */
    public boolean unlock() {
        return Calls.await(unlockAsync());
    }

    public CompletableFuture<Boolean> unlockAsync() {
        return startRelease();
    }

    /** Keeps the lock until the session ends, even if this guard is closed. */
    public void detach() {
        Calls.run(handle::detach);
    }
}
