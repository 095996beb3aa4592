package io.folkmoot;

import io.folkmoot.internal.Records;
import io.folkmoot.internal.calls.Failure;
import io.folkmoot.internal.calls.NativeHeld;
import java.io.PrintWriter;
import java.io.StringWriter;
import java.nio.charset.StandardCharsets;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;

/**
 * A held lock, leadership, tick, partition or message. It stays held until it is released or its session ends.
 *
 * <p>A process that is paused for longer than its session's TTL resumes unaware that it is no longer the holder. So
 * write to the store with {@link #txn}, and send {@link #token} to other resources.
 */
public abstract sealed class Held implements AutoCloseable permits Guard, Leadership, Tick, Partition, Message {
    final NativeHeld handle;

    Held(NativeHeld handle) {
        this.handle = handle;
    }

    /** Returns the fencing token. Its revision is greater than those of all earlier holders. */
    public FencingToken token() {
        return Records.of(Calls.get(handle::token));
    }

    /** Returns the key of this holder in the store. */
    public Bytes key() {
        return token().key();
    }

    /**
     * Throws if the resource was released, or the session has ended. This check sends no request, so it
     * detects a deleted key only within scoped work, or while the loss is awaited.
     */
    public void check() {
        Calls.run(handle::check);
    }

    /** Returns a transaction that the store rejects once the resource is lost. */
    public Txn txn() {
        return new Txn((txn, call) -> handle.commit(call, txn), true);
    }

    /** Waits until the resource is lost, and returns the reason; empty after a normal release. */
    public Optional<FolkmootException> lost() {
        return Calls.await(lostAsync());
    }

    public CompletableFuture<Optional<FolkmootException>> lostAsync() {
        return Calls.start(handle::lost, (Failure reason) -> Optional.ofNullable(reason).map(FolkmootException::of));
    }

    /**
     * Releases the resource, unless already released. Throws if it was lost earlier, because the caller's
     * work may then have run unprotected.
     */
    @Override
    public void close() {
        Calls.awaitRelease(closeAsync());
    }

    public CompletableFuture<Void> closeAsync() {
        return Calls.start(handle::leave);
    }

    /** Records that the work of a leader has failed, so that its resignation is no orderly end. Never fails. */
    CompletableFuture<Void> recordFailure() {
        return finish("failed").exceptionally(error -> null);
    }

    /** Decides whether to campaign again after the work of a leader has failed, and logs that. */
    boolean shouldRetry(Throwable failure) {
        var stack = new StringWriter();
        failure.printStackTrace(new PrintWriter(stack));
        // The bindings reject a text with half of a surrogate pair.
        return handle.shouldRetry(Bytes.of(stack.toString().getBytes(StandardCharsets.UTF_8)).toString());
    }

    /** Runs the work under a leadership, and again for as long as the native library decides so. */
    static <H extends Held, T, E extends Exception> T untilDone(Supplier<H> acquire, Work<H, T, E> work) throws E {
        Work<H, T, E> recorded = leadership -> {
            try {
                return work.run(leadership);
            } catch (Exception | Error error) {
                if (!(error instanceof InterruptedException) && !Thread.currentThread().isInterrupted()) {
                    leadership.recordFailure().join();
                }
                throw error;
            }
        };

        while (true) {
            H held = acquire.get();
            try {
                return run(held, recorded);
            } catch (Exception | Error error) {
                if (error instanceof InterruptedException || Thread.currentThread().isInterrupted()
                        || !held.shouldRetry(error)) {
                    throw error;
                }
            }
        }
    }

    CompletableFuture<Boolean> startRelease() {
        return Calls.start(handle::release);
    }

    /** Records a tick, releases a partition, acknowledges a message, or leaves a double barrier. */
    CompletableFuture<Void> finish(@Nullable String error) {
        return Calls.start(call -> handle.finish(call, error));
    }

    /** Runs the work as {@link #untilLost} does, then releases {@code held}. */
    static <H extends Held, T, E extends Exception> T run(H held, Work<H, T, E> work) throws E {
        try (held) {
            return untilLost(held, work);
        }
    }

    /**
     * Runs the work. If {@code held} is lost meanwhile, interrupts the work and throws the reason for the loss, whatever
     * the work returns or throws.
     */
    static <H extends Held, T, E extends Exception> T untilLost(H held, Work<H, T, E> work) throws E {
        Thread worker = Thread.currentThread();
        var isOver = new AtomicBoolean();
        var wasInterrupted = new AtomicBoolean();
        var lost = held.lostAsync();
        var interrupted = lost.thenAccept(reason -> {
            if (reason.isPresent() && !isOver.getAndSet(true)) {
                wasInterrupted.set(worker.isInterrupted());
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
                // Wait for the interrupt before clearing the flag, so that it cannot hit later code.
                interrupted.join();
                Thread.interrupted();
                if (wasInterrupted.get()) {
                    worker.interrupt();
                }
                FolkmootException reason = lost.join().orElseThrow();
                Optional.ofNullable(failure).ifPresent(reason::addSuppressed);
                throw reason;
            }
        }
    }
}
