package io.folkmoot;

import io.folkmoot.internal.Records;
import io.folkmoot.internal.calls.NativeHeld;
import java.util.concurrent.CompletableFuture;

/** A received message. If it is closed or lost before {@link #ack}, the queue delivers it again. */
public final class Message extends Held {
    Message(NativeHeld handle) {
        super(handle);
    }

    /** Returns the id that {@link Client#enqueue} has returned. */
    public String id() {
        return Calls.get(handle::info).getId();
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

    /** Makes the message a dead letter at once, with this reason as its error. Fails as {@link #ack} does. */
    public void reject(String reason) {
        Calls.await(rejectAsync(reason));
    }

    public CompletableFuture<Void> rejectAsync(String reason) {
        return Calls.start(call -> handle.reject(call, reason));
    }

    /** Puts the message back, and returns whether it was still held. Cancelling does not stop the release. */
    public boolean release() {
        return Calls.await(releaseAsync());
    }

    public CompletableFuture<Boolean> releaseAsync() {
        return startRelease();
    }
}
