package io.folkmoot.test;

import static org.junit.jupiter.api.Assertions.*;

import io.folkmoot.*;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Supplier;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledForJreRange;
import org.junit.jupiter.api.condition.JRE;
import org.junit.jupiter.api.io.TempDir;

/** Guarantees of the Java client that the conformance scenarios cannot express. */
class JavaTest extends WithStore {
    private static final Duration TTL = Duration.ofSeconds(5);

    @Test
    void interruptAndTimeoutLeaveTheQueue() throws Exception {
        try (var first = store.session(); var second = store.session(); var guard = first.mutex("m").lock()) {
            var waiter = new FutureTask<>(() -> {
                assertThrows(FolkmootException.Cancelled.class, second.mutex("m")::lock);
                return Thread.interrupted();
            });
            var thread = new Thread(waiter);
            thread.start();
            eventually(() -> keyCount() == 2);
            thread.interrupt();
            assertTrue(waiter.get());
            eventually(() -> keyCount() == 1);

            var future = second.mutex("m").lockAsync();
            eventually(() -> keyCount() == 2);
            future.orTimeout(1, TimeUnit.MILLISECONDS);
            eventually(() -> keyCount() == 1);
        }
    }

    @Test
    void interruptedThreadStillReleases() {
        try (var client = Client.connect(endpoint); var session = client.session();
                var guard = session.mutex("m").lock();
                var registration = client.registry("r").register(NewInstance.of("s", "host:1"))) {
            Thread.currentThread().interrupt();
        }
        assertTrue(Thread.interrupted());
        assertEquals(0, keyCount());
    }

    @Test
    void randomCancellationsLeakNothing() throws Exception {
        var registry = store.registry("r");
        var instance = NewInstance.of("s", "host:1").ttl(TTL).drain(Duration.ZERO);
        try (var session = store.session(Duration.ofMinutes(5))) {
            cancelAtRandom(session.mutex("m")::lockAsync);
            cancelAtRandom(() -> session.mutex(UUID.randomUUID().toString()).tryLockAsync());
            cancelAtRandom(() -> session.election("e").campaignAsync("v"));
            cancelAtRandom(() -> registry.registerAsync(instance));
            cancelAtRandom(() -> store.sessionAsync(TTL));
            eventually(() -> keyCount() == 0 && store.leases().size() == 1);
        }
    }

    /** Cancels calls after a random delay, which adapts so that cancellation races with completion on any machine. */
    private static void cancelAtRandom(Supplier<CompletableFuture<? extends AutoCloseable>> call) throws Exception {
        var random = new Random(1);
        double nanos = 1e6;
        for (int cancels = 0; cancels < 1000; ) {
            var future = call.get();
            LockSupport.parkNanos((long) (nanos * random.nextDouble()));
            if (future.cancel(true)) {
                cancels++;
                nanos = Math.min(nanos * 1.03, 1e7);
            } else {
                future.get().close();
                nanos *= 0.9;
            }
        }
    }

    @Test
    void garbageCollectionReleasesNothing() throws Exception {
        var held = new ArrayList<Object>();
        held.add(store.session().mutex("m").lock());
        held.add(store.session().election("e").campaign("v"));
        held.add(store.registry("r").register(NewInstance.of("s", "host:1").health(() -> Health.UP)));
        collect(held);
        assertEquals(3, keyCount());
    }

    @Test
    void aThreadCannotWaitForItsOwnLock() {
        var mutex = store.session().mutex("m");
        mutex.run(guard -> assertThrows(FolkmootException.FailedPrecondition.class, mutex::lock));
        mutex.lock().close();
    }

    @Test
    void lostSessionInterruptsTheHolder() {
        try (var session = store.session(TTL)) {
            var error = assertThrows(FolkmootException.class, () -> session.mutex("m").run(guard -> {
                store.leaseRevokeAsync(session.lease());
                return new CompletableFuture<>().get();
            }));
            assertTrue(Set.of("SESSION_LOST", "NOT_HELD").contains(error.code()), error.code());
            assertFalse(Thread.interrupted());
            assertInstanceOf(FolkmootException.SessionLost.class, session.lost());
        }
    }

    @Test
    void dependentActionsMayBlock() {
        var all = new Phaser(32);
        var futures = new ArrayList<CompletableFuture<?>>();
        for (int i = 0; i < 32; i++) {
            var watch = store.watch(Watch.of(Keys.one("go")));
            futures.add(watch.readyAsync().thenRun(all::arriveAndAwaitAdvance).thenRun(store::verify));
        }
        store.put("go", "");
        futures.forEach(CompletableFuture::join);
    }

    @Test
    @EnabledForJreRange(min = JRE.JAVA_21)
    void waitingVirtualThreadsAreNotPinned() throws Exception {
        var threads = (ExecutorService) Executors.class.getMethod("newVirtualThreadPerTaskExecutor").invoke(null);
        // Use more virtual threads than the scheduler's maximum of 256 carrier threads.
        var waiting = new CountDownLatch(1000);
        try (var session = store.session()) {
            for (int i = 0; i < 1000; i++) {
                threads.execute(() -> {
                    waiting.countDown();
                    session.lost();
                });
            }
            waiting.await();
        }
        threads.shutdown();
        assertTrue(threads.awaitTermination(1, TimeUnit.MINUTES));
    }

    @Test
    void readerDecryptsASecretOnlyWithTheKey(@TempDir Path folder) throws Exception {
        var key = "AGE-SECRET-KEY-1XE02JNHV2X2C72AC4RRSYGXTQ0NNN4VLYWT2E09D77TNDYRCEJZQA0CV7Y";
        var ciphertext = "folkmoot-age:1f82c8ebb2854776:YWdlLWVuY3J5cHRpb24ub3JnL3YxCi0+IFgyNTUxOSByMG81Q3hPTG"
                + "RMVWJsZjNwMHA0cGgyUnl0ZVArSnk1UU9vVkE2UlN5dHlNClVjNU00WXhsWHRPaDZ3TDZMUzRxN2RrWXV0eW"
                + "ZEWnZlYUdDeHlGbXZTd1EKLS0tIHVJUllpUXE2UDU2LytnWDNIZ3J1SExOY0ZGRXNJZ0FIN3YrQS8ySzBwb1"
                + "EKN3/s/2o0bsaW78RIGdoZef1LWvpsZxO/OCwLWKMi3p+jIH5FhbnNvbc+XQUMZlEUshN/SlIRoK0U";
        store.put("config/encrypted/items/password", ciphertext);
        var builder = store.config("encrypted").typed(json -> json);
        assertThrows(FolkmootException.InvalidConfig.class, builder::open);
        try (var reader = builder.ageKeyFile(Files.writeString(folder.resolve("key"), key)).open()) {
            assertEquals("{\"password\":\"hunter2\"}", reader.current());
        }
    }

    @Test
    void callbacksThatThrowAreReported() throws Exception {
        var builder = store.config("c").typed(json -> json).validate((old, json) -> {
            throw new AssertionError("never valid");
        });
        assertTrue(assertThrows(FolkmootException.Rejected.class, builder::open).getMessage().contains("never valid"));
        assertThrows(FolkmootException.InvalidConfig.class, store.config("c").typed(Integer::valueOf)::open);
        var instance = NewInstance.of("s", "host:1").drain(Duration.ZERO).health(() -> {
            throw new IllegalStateException("expected by the test");
        });
        try (var registration = store.registry("r").register(instance)) {
            eventually(() -> store.registry("r").resolve("s").stream().anyMatch(one -> one.health() == Health.DOWN));
        }
    }

    @Test
    void invalidArgumentsAndClosedObjectsThrow() {
        var negative = assertThrows(IllegalArgumentException.class, () -> store.session(Duration.ofSeconds(-1)));
        assertTrue(negative.getMessage().contains("ttl"));
        assertThrows(IllegalArgumentException.class, () -> NewInstance.of("s", "h:1").portNamed("admin", 65536));
        assertThrows(NullPointerException.class, () -> store.leader(null));
        assertThrows(FolkmootException.InvalidArgument.class, () -> Client.connect("ftp://host"));
        var guard = store.session().mutex("m").lock();
        assertThrows(IllegalArgumentException.class, () -> store.txn().andThen(guard.txn()));
        guard.close();
        guard.close();
        assertThrows(FolkmootException.NotHeld.class, guard.txn()::commit);
        var balancer = store.registry("r").balancer("s", Policy.P2C);
        balancer.close();
        assertThrows(FolkmootException.Closed.class, balancer::pick);
        store.close();
        assertThrows(FolkmootException.Closed.class, () -> store.get("k"));
    }

    @Test
    void administrationReturnsRecords() {
        var key = Bytes.of(new byte[] {0, -1});
        Lease lease = store.leaseGrant(Duration.ofMinutes(1));
        long revision = store.put(Put.of(key, key).lease(lease.id())).header().revision();
        assertEquals(List.of(key), store.leaseTtl(lease.id(), true).orElseThrow().keys());
        assertEquals(lease, store.leaseKeepAliveOnce(lease.id()));
        assertEquals(store.clusterId(), store.compact(revision, true).clusterId());
        Member member = store.members().get(0);
        assertEquals(member.id(), store.status(endpoint).leader());
        assertEquals(List.of(member), store.memberUpdate(member.id(), member.peerUrls()));
        assertEquals(revision, store.hashKv(endpoint, 0).compactRevision());
        assertEquals(List.of(), store.alarmDisarm(new Alarm(member.id(), AlarmKind.NO_SPACE)));
        assertTrue(store.snapshot(endpoint).iterator().hasNext());
        store.auth().roleAdd("r");
        store.auth().roleGrant("r", Keys.prefix("a"), Access.WRITE);
        var granted = new Permission(Access.WRITE, Bytes.of("a"), Bytes.of("b"));
        assertEquals(List.of(granted), store.auth().rolePermissions("r"));
    }

    @Test
    void loadErrorsIdentifyTheUnusableLibrary(@TempDir Path folder) throws Exception {
        Path source = Files.writeString(folder.resolve("old.c"), "const char *folkmoot_version() { return \"0.0.1\"; }");
        Path old = folder.resolve("old.so");
        assertEquals(0, new ProcessBuilder("cc", "-shared", "-fPIC", "-o", "" + old, "" + source).start().waitFor());
        assertTrue(connectWith(old).contains("has version 0.0.1"));
        byte[] foreign = Files.readAllBytes(old);
        foreign[18] = 22; // The machine in the ELF header: s390.
        assertTrue(connectWith(Files.write(folder.resolve("foreign.so"), foreign)).contains("foreign.so"));
        assertTrue(connectWith(folder.resolve("missing.so")).contains("missing.so"));
    }

    private static String connectWith(Path library) throws Exception {
        String java = ProcessHandle.current().info().command().orElseThrow();
        String classes = System.getProperty("java.class.path");
        var child = new ProcessBuilder(java, "-Dfolkmoot.library=" + library, "-cp", classes, JavaTest.class.getName());
        return new String(child.start().getInputStream().readAllBytes());
    }

    public static void main(String[] arguments) {
        System.out.println(assertThrows(IllegalStateException.class, Client.builder()::connectLazy).getMessage());
    }

    @Test
    void apiHasNoKotlinOrGeneratedTypes() throws Exception {
        for (Class<?> type : Surface.classes("io.folkmoot").values()) {
            for (var method : type.getMethods()) {
                assertFalse(method.toGenericString().matches(".*(kotlin|internal|jna).*"), method.toString());
            }
        }
    }

    @Test
    void onlyANumberFieldRejectsAnAmbiguousOctalNumber() {
        record Share(String pin, String name, List<Integer> modes) {
            Share {
                if (!pin.matches("[0-9]+")) throw new IllegalArgumentException("pin must be digits");
            }
        }
        Decoder<Share> decoder = json -> Protocol.getGson().fromJson(json, Share.class);
        store.config("good").publish(Map.of("_.yaml", "{pin: 0123, name: 0o17, modes: [0o400, 007], other: 0400}"));
        store.config("bad").publish(Map.of("_.yaml", "{pin: 0123, name: '[\",', modes: [0o400, 0400]}"));

        try (var config = store.config("good").typed(decoder).open()) {
            assertEquals(new Share("0123", "0o17", List.of(256, 7)), config.current());
        }
        var error = assertThrows(RuntimeException.class, () -> store.config("bad").typed(decoder).open());
        assertTrue(error.getMessage().contains("0o400 or 400 path=\"modes/1\""), error.getMessage());
    }

    @Test
    void aDecoderReceivesTheWrittenTextOfANumber() {
        record Login(String pin, double share) {}
        store.config("c").publish(java.util.Map.of("_.yaml", "{pin: 0123, share: 0.50}"));
        try (var config = store.config("c").typed(json -> Protocol.getGson().fromJson(json, Login.class)).open()) {
            assertEquals(new Login("0123", 0.5), config.current());
        }
    }

    @Test
    void aDecoderFindsTheNamesThatItsModelIgnores() throws Exception {
        String json = "{\"user_name\":\"a,}\",\"extra\":{\"a\":[1,{}]},\"rsp\":{\"b\":1},\"application\":2}";
        for (Class<?> model : List.of(Renamed.class, RenamedRecord.class)) {
            Decoder<?> decoder = text -> Protocol.getGson().fromJson(text, model);
            assertEquals(List.of("rsp", "application"), decoder.unused(json));
        }
        for (Class<?> model : List.of(Map.class, com.google.gson.JsonObject.class)) {
            Decoder<?> decoder = text -> Protocol.getGson().fromJson(text, model);
            assertEquals(List.of(), decoder.unused(json));
        }
    }

    static class Renamed {
        @com.google.gson.annotations.SerializedName("user_name")
        String login;

        Object extra;
    }

    record RenamedRecord(@com.google.gson.annotations.SerializedName("user_name") String login, Object extra) {}
}
