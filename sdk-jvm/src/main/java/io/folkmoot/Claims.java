package io.folkmoot;

import io.folkmoot.internal.calls.NativeClaims;
import io.folkmoot.internal.calls.NativeHeld;
import java.lang.System.Logger.Level;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import java.util.function.Function;
import org.jspecify.annotations.Nullable;

/** The loop of jobs, shards and consumers. The native library decides when work starts. */
final class Claims {
    private Claims() {}

    /**
     * Runs the work for each claim, until the caller is interrupted or a claim fails. The work has threads of its own,
     * so it cannot swallow the caller's interrupt.
     */
    static <H extends Held> void serve(
            String name, NativeClaims claims, Function<NativeHeld, H> wrap, RecurringWork<H> work) {
        var threads = Executors.newCachedThreadPool(task -> new Thread(task, "folkmoot-" + name));
        Consumer<H> startWork = held -> threads.execute(() -> run(held, work, threads));
        CompletableFuture<H> pending = null;
        try {
            while (true) {
                pending = Calls.start(claims::claim, wrap);
                // An interrupt cancels only the copy, because the claim may just have won a tick (J-11).
                H held = Calls.await(pending.copy());
                pending = null;
                startWork.accept(held);
            }
        } finally {
            // The drain ends the pending claim, and also waits for its work.
            var drained = drain(claims);
            H last = pending == null ? null : pending.exceptionally(error -> null).join();
            if (last != null) {
                startWork.accept(last);
            }
            drained.join();
            stop(threads);
            leave(claims).join();
        }
    }

    private static <H extends Held> void run(H held, RecurringWork<H> work, ExecutorService threads) {
        Throwable failure = null;
        try {
            Held.untilLost(held, same -> {
                work.run(held);
                return null;
            });
        } catch (Throwable error) {
            failure = error;
        }
        end(held, failure, threads.isShutdown()).join();
    }

    /** Ends a claim after its work. Never fails: the claim ends with its lease at the latest. */
    static CompletableFuture<?> end(Held held, @Nullable Throwable failure, boolean isCancelled) {
        held.handle.workEnded();
        if (isCancelled) {
            return held.startRelease().exceptionally(error -> null);
        }
        if (failure != null && !(failure instanceof FolkmootException)) {
            // The native library logs the text, but has no stack trace.
            Calls.LOG.log(Level.WARNING, "work threw an exception key=" + held.key(), failure);
        }
        String text = failure == null ? null : Objects.requireNonNullElse(failure.getMessage(), failure.toString());
        return held.finish(text).exceptionally(error -> null);
    }

    /** Waits until the running work has ended, or its grace has passed. Never fails. */
    static CompletableFuture<?> drain(NativeClaims claims) {
        return Calls.start(claims::drain).exceptionally(error -> null);
    }

    /** Leaves the job or group. Never fails, because an error would hide the reason why the loop has ended. */
    static CompletableFuture<?> leave(NativeClaims claims) {
        return Calls.start(claims::leave).exceptionally(error -> null);
    }

    /** Interrupts all work and waits for it. The caller's interrupt flag stays set. */
    private static void stop(ExecutorService threads) {
        threads.shutdownNow();
        boolean wasInterrupted = false;
        while (!threads.isTerminated()) {
            try {
                threads.awaitTermination(1, TimeUnit.DAYS);
            } catch (InterruptedException interrupt) {
                wasInterrupted = true;
            }
        }
        if (wasInterrupted) {
            Thread.currentThread().interrupt();
        }
    }
}
