package io.folkmoot;

import io.folkmoot.internal.Records;
import io.folkmoot.internal.calls.Failure;
import io.folkmoot.internal.calls.NativeHeld;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;

/**
 * A held lock or leadership. Keep a reference: it is released when it is garbage-collected.
 *
 * <p>A process that was paused beyond the TTL of its session resumes without having noticed the loss. So write to the
 * store with {@link #txn}, and send {@link #token} to other resources.
 */
public abstract sealed class Held implements AutoCloseable permits Guard, Leadership {
    final NativeHeld handle;
    final AtomicBoolean isReleased = new AtomicBoolean();
    private final String lostCode;

    Held(NativeHeld handle, String lostCode) {
        this.handle = handle;
        this.lostCode = lostCode;
    }

    /** Returns the fencing token. Its revision is greater than those of all earlier holders. */
    public FencingToken token() {
        return Records.of(Calls.get(handle::token));
    }

    /** Returns the key of this holder in the store. */
    public Bytes key() {
        return token().key();
    }

    /** Throws after the release, or if the session is over. Sends no request, so it misses a deleted key. */
    public void check() {
        Calls.run(handle::check);
    }

    /** Returns a transaction that the store rejects once this holder has lost. */
    public Txn txn() {
        return new Txn((txn, call) -> handle.commit(call, txn), true);
    }

    /** Waits for the loss, and returns the reason; nothing if this holder released it. */
    public Optional<FolkmootException> lost() {
        return Calls.await(lostAsync());
    }

    public CompletableFuture<Optional<FolkmootException>> lostAsync() {
        return Calls.start(handle::lost, (Failure reason) -> Optional.ofNullable(reason).map(FolkmootException::of));
    }

    /** Releases it, unless that is done. Throws if it was lost earlier, because the work was then unprotected. */
    @Override
    public void close() {
        Calls.awaitRelease(closeAsync());
    }

    public CompletableFuture<Void> closeAsync() {
        if (isReleased.getAndSet(true)) {
            return CompletableFuture.completedFuture(null);
        }
        try {
            check();
        } catch (FolkmootException lost) {
            release();
            return CompletableFuture.failedFuture(lost);
        }
        return Calls.start(handle::release, (Boolean wasHeld) -> {
            if (!wasHeld) {
                throw FolkmootException.of(lostCode, "lost before it was released key=" + key(), false);
            }
            return null;
        });
    }

    CompletableFuture<Boolean> release() {
        isReleased.set(true);
        return Calls.start(handle::release);
    }

    /** Runs the work and releases. A loss interrupts the work, and is thrown in place of its outcome. */
    static <H extends Held, T, E extends Exception> T run(H held, Work<H, T, E> work) throws E {
        try (held) {
            Thread worker = Thread.currentThread();
            var isOver = new AtomicBoolean();
            var lost = held.lostAsync();
            var interrupted = lost.thenAccept(reason -> {
                if (reason.isPresent() && !isOver.getAndSet(true)) {
                    worker.interrupt();
                }
            });
            Exception failure = null;
            try {
                return work.run(held);
            } catch (Exception error) {
                failure = error;
                throw error;
            } finally {
                if (isOver.getAndSet(true)) {
                    // Clear the interrupt only after it was sent, so that it cannot reach later code.
                    interrupted.join();
                    Thread.interrupted();
                    FolkmootException reason = lost.join().orElseThrow();
                    Optional.ofNullable(failure).ifPresent(reason::addSuppressed);
                    throw reason;
                }
            }
        }
    }
}
