package io.folkmoot;

import io.folkmoot.internal.Records;
import io.folkmoot.internal.calls.NativeHeld;
import java.util.concurrent.CompletableFuture;

/** A received message. If it is closed or lost before {@link #ack}, the queue delivers it again. */
public final class Message extends Held {
    Message(NativeHeld handle) {
        super(handle);
    }

    public Bytes value() {
        return Bytes.of(Calls.get(handle::info).getValue());
    }

    /** Returns the number of this delivery, from 1. */
    public int attempt() {
        return Records.attempt(Calls.get(handle::info));
    }

    /** Removes the message from the queue. Fails with {@code NotHeld} after a loss. */
    public void ack() {
        Calls.await(ackAsync());
    }

    public CompletableFuture<Void> ackAsync() {
        return finish(null);
    }

    /** Puts the message back, and returns whether it was still held. Cancelling does not stop the release. */
    public boolean release() {
        return Calls.await(releaseAsync());
    }

    public CompletableFuture<Boolean> releaseAsync() {
        return startRelease();
    }
}
