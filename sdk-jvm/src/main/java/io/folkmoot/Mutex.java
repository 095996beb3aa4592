package io.folkmoot;

import io.folkmoot.internal.calls.NativeMutex;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.jspecify.annotations.Nullable;

/** A distributed lock. It is granted in request order, and is not reentrant. */
public final class Mutex {
    private final NativeMutex handle;

    Mutex(NativeMutex handle) {
        this.handle = handle;
    }

    /** Waits for the lock as long as the session lasts. Fails if this thread has acquired it and it is still held. */
    public Guard lock() {
        return lock(null);
    }

    public CompletableFuture<Guard> lockAsync() {
        return lockAsync(null);
    }

    /** Waits for the lock. After the timeout, leaves the queue and fails with {@code DeadlineExceeded}. */
    public Guard lock(@Nullable Duration timeout) {
        return Calls.await(lockAsync(timeout, Thread.currentThread().getId()));
    }

    public CompletableFuture<Guard> lockAsync(@Nullable Duration timeout) {
        return lockAsync(timeout, 0);
    }

    /** Fails with {@code FailedPrecondition} if the thread or task with the id {@code caller} holds the lock. */
    public CompletableFuture<Guard> lockAsync(@Nullable Duration timeout, long caller) {
        return Calls.start(call -> handle.lock(call, Checks.duration(timeout, "timeout"), caller), Guard::new);
    }

    /** Acquires the lock if it has no holder and no waiter, and otherwise fails with {@code WouldBlock}. */
    public Guard tryLock() {
        return Calls.await(tryLockAsync());
    }

    public CompletableFuture<Guard> tryLockAsync() {
        return Calls.start(handle::tryLock, Guard::new);
    }

    /** Runs the work under the lock. If the lock is lost, interrupts the work and throws the reason. */
    public <T, E extends Exception> T run(Work<Guard, T, E> work) throws E {
        return Held.run(lock(), work);
    }

    /** Returns the holder and the waiters, in order. */
    public List<Contender> contenders() {
        return Calls.await(contendersAsync());
    }

    public CompletableFuture<List<Contender>> contendersAsync() {
        return Calls.start(handle::contenders);
    }
}
