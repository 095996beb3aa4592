package io.folkmoot.test;

import static org.junit.jupiter.api.Assertions.*;

import io.folkmoot.*;
import java.util.concurrent.*;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;

/** Threads and interrupts in jobs, shards and barriers. */
class JavaRecipesTest extends WithStore {
    private final Semaphore started = new Semaphore(0);

    /** Starts a call on a thread. Closing interrupts it, and checks that it is cancelled with the flag set. */
    private static AutoCloseable running(Runnable call) {
        var task = new FutureTask<>(() -> {
            assertThrows(FolkmootException.Cancelled.class, call::run);
            return Thread.interrupted();
        });
        var thread = new Thread(task);
        thread.start();
        return () -> {
            thread.interrupt();
            assertTrue(task.get());
        };
    }

    /** Swallows an interrupt, and then writes under the fence. */
    private void saveWhenStopped(Held held, String key) {
        started.release();
        assertThrows(InterruptedException.class, new CountDownLatch(1)::await);
        // An early release would be applied during these round trips.
        for (int i = 0; i < 10; i++) {
            held.txn().put(key, "" + i).commit();
        }
    }

    private String saved(String key) {
        return store.get(key).map(kv -> kv.value().toString()).orElse("");
    }

    @Test
    void anInterruptEndsAJobAfterItsWork() throws Exception {
        try (var job = running(() -> store.every("j", "10ms", tick -> saveWhenStopped(tick, "k")))) {
            started.acquire();
        }
        assertEquals("9", saved("k"));
        assertEquals(RunState.INTERRUPTED, store.lastRun("j").orElseThrow().state());
    }

    @Test
    void anInterruptedJobLetsItsTickFinishWithinTheGrace() {
        Thread caller = Thread.currentThread();
        var options = new JobOptions().grace(java.time.Duration.ofMinutes(1));
        assertThrows(FolkmootException.Cancelled.class, () -> store.every("j", "10ms", options, tick -> {
            caller.interrupt();
            for (int i = 0; i < 100; i++) {
                tick.txn().put("k", "").commit();
            }
        }));
        assertTrue(Thread.interrupted());
        assertEquals(RunState.SUCCEEDED, store.lastRun("j").orElseThrow().state());
    }

    @Test
    void aTickThatIsClaimedAtTheMomentOfTheInterruptStillRuns() throws Exception {
        var names = IntStream.range(0, 20).mapToObj(number -> "jobs/" + number).toList();
        var options = new JobOptions().grace(java.time.Duration.ofMinutes(1));
        var callers = Executors.newCachedThreadPool();
        var ran = ConcurrentHashMap.<String>newKeySet();
        for (String name : names) {
            callers.submit(() -> store.every(name, "10ms", options, tick -> ran.add(name)));
        }

        // Ticks follow each other so closely that some claims are always in flight.
        eventually(() -> ran.containsAll(names));
        callers.shutdownNow();
        eventually(callers::isTerminated);

        for (String name : names) {
            assertEquals(RunState.SUCCEEDED, store.lastRun(name).orElseThrow().state(), name);
        }
    }

    @Test
    void workThatLostItsTickEndsBeforeTheNextStarts() throws Exception {
        var found = new CompletableFuture<String>();
        try (var job = running(() -> store.every("j", "10ms", tick -> {
            if (store.increment("runs") > 1) {
                found.complete(saved("k"));
                return;
            }
            store.deleteAsync(tick.key().toString());
            assertThrows(InterruptedException.class, new CountDownLatch(1)::await);
            for (int i = 0; i < 100; i++) {
                store.increment("k");
            }
        }))) {
            assertEquals("100", found.get());
        }
    }

    @Test
    void aPartitionMovesAfterItsWorkHasEnded() throws Exception {
        var found = new CompletableFuture<String>();
        try (var first = running(() -> store.shards("g", 2, one -> saveWhenStopped(one, "k" + one.index())))) {
            started.acquire(2);
            try (var second = running(() -> store.shards("g", 2, one -> found.complete(saved("k" + one.index()))))) {
                assertEquals("9", found.get());
            }
        }
        assertEquals("99", saved("k0") + saved("k1"));
        eventually(() -> keyCount() == 2);
    }

    @Test
    void aJobSurvivesErrorsAndEndsWithItsClient() {
        assertThrows(FolkmootException.Closed.class, () -> store.every("j", "10ms", tick -> {
            if (store.increment("runs") == 1) {
                throw new AssertionError("expected by the test");
            }
            store.close();
            new CountDownLatch(1).await();
        }));
    }

    @Test
    void anInterruptEndsTheWaitToLeaveADoubleBarrier() throws Exception {
        try (var slow = running(() -> store.doubleBarrier("b", 2, Held::lost));
                var fast = running(() -> store.doubleBarrier("b", 2, guard -> store.putAsync("done", "")))) {
            eventually(() -> store.get("done").isPresent());
        }
        eventually(() -> store.leases().isEmpty());
    }

    @Test
    void aThreadCannotUpgradeItsReadLock() {
        try (var guard = store.readLock("l")) {
            assertThrows(FolkmootException.FailedPrecondition.class, () -> store.writeLock("l"));
        }
    }

    @Test
    void aMessageThatIsClosedWithoutAckIsDeliveredAgain() {
        store.enqueue("q", "v");
        store.receive("q").close();
        try (var message = store.receive("q")) {
            message.ack();
            assertEquals(2, message.attempt());
        }
        assertEquals(0, keyCount());
    }
}
