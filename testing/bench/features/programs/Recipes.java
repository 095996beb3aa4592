import com.google.gson.Gson;
import com.google.gson.JsonObject;
import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.KeyValue;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.options.DeleteOption;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.watch.WatchResponse;
import io.folkmoot.Client;
import io.folkmoot.Delete;
import io.folkmoot.EventStream;
import io.folkmoot.Get;
import io.folkmoot.Held;
import io.folkmoot.JobOptions;
import io.folkmoot.Keys;
import io.folkmoot.MissedTicks;
import io.folkmoot.NewInstance;
import io.folkmoot.Policy;
import io.folkmoot.RecurringWork;
import io.folkmoot.Registry;
import io.folkmoot.ServiceEvent;
import io.folkmoot.Session;
import io.folkmoot.Tick;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Deque;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;
import java.util.function.Supplier;

/**
 * The workloads of ../recipes.py in Java.
 *
 * <p>Each library first repeats the workload for the same time, so that the JIT compiles it. Only the round after that
 * counts. A round closes what it has opened, outside the measured time.
 */
public class Recipes {
    static final String NAME = "shop";
    static final String PREFIX = "services/default/" + NAME + "/";
    static final String ADDRESS = "10.1.0.1:80";
    static final String RECORD = "{\"Addr\": \"" + ADDRESS + "\"}";
    static final int SAMPLES = 9;
    static final int TICKS = 3;
    static final int WARM_UP_SECONDS = 5;
    static final int HANG_SECONDS = 60;
    /** Outlasts a round, because nothing renews the peer's leases. */
    static final int TTL = 600;
    static final int POLL_MS = 5;
    /** Lets the last contenders open their watches. */
    static final int SETTLE_MS = 200;
    static final Gson GSON = new Gson();

    interface Step {
        void run(int number) throws Exception;
    }

    /** A held lock or leadership, with an id that no other holder has. */
    record Turn(Object id, Supplier<CompletableFuture<?>> release) {}

    abstract static class Workloads {
        final int size;
        final Deque<AutoCloseable> opened = new ArrayDeque<>();
        int round;
        boolean isWarm;

        Workloads(int size) {
            this.size = size;
        }

        /** Runs one round, and returns its seconds. */
        abstract double run(String workload) throws Exception;

        abstract long count(String prefix) throws Exception;

        double measure(String workload) throws Exception {
            long began = System.nanoTime();
            for (; secondsSince(began) < WARM_UP_SECONDS; round++) {
                runAndClose(workload);
            }
            isWarm = true;
            return runAndClose(workload);
        }

        double runAndClose(String workload) throws Exception {
            double seconds = run(workload);
            while (!opened.isEmpty()) {
                opened.pop().close();
            }
            return seconds;
        }

        <T extends AutoCloseable> T keep(T resource) {
            opened.push(resource);
            return resource;
        }

        double total(Step step) throws Exception {
            return Arrays.stream(timesOf(size, step)).sum();
        }

        /** Times a queue below {@code prefix}. Each call of {@code enter} adds a contender with a lease of its own. */
        double handOver(String prefix, Callable<CompletableFuture<Turn>> enter) throws Exception {
            Turn first = await(enter.call());
            List<CompletableFuture<Object>> contenders = new ArrayList<>();
            for (int number = 0; number < size; number++) {
                contenders.add(enter.call().thenCompose(turn -> turn.release().get().thenApply(done -> turn.id())));
            }
            var all = CompletableFuture.allOf(contenders.toArray(CompletableFuture[]::new));
            while (count(prefix) <= size) {
                check(contenders.stream().noneMatch(CompletableFuture::isDone), "a contender has not waited");
                Thread.sleep(POLL_MS);
            }
            // The pause would take most of the warm-up's time.
            Thread.sleep(isWarm ? SETTLE_MS : 0);

            long began = System.nanoTime();
            await(first.release().get());
            await(all);
            double seconds = secondsSince(began);
            checkCount(contenders.stream().map(CompletableFuture::join).distinct().count(), size);
            checkCount(count(prefix), 0);
            return seconds;
        }
    }

    static final class Folkmoot extends Workloads {
        final Client client;
        final Registry registry;
        final Random random;

        Folkmoot(String endpoint, int size, long seed) {
            super(size);
            client = Client.connect(endpoint);
            registry = client.registry();
            random = new Random(seed);
        }

        @Override
        double run(String workload) throws Exception {
            return switch (workload) {
                case "free_lock" -> total(number -> check(client.lock(NAME).unlock(), "the lock was lost"));
                case "lock_queue" -> queue(session -> session.mutex(NAME).lockAsync()
                        .thenApply(guard -> turn(guard, guard::unlockAsync)));
                case "election" -> queue(session -> session.election(NAME).campaignAsync("")
                        .thenApply(leadership -> turn(leadership, leadership::resignAsync)));
                case "register" -> register();
                case "subscribe" -> median(number -> subscribed());
                case "balancer" -> balancer();
                case "change" -> change();
                case "publish" -> publish();
                case "open_config" -> openConfig();
                case "jobs" -> jobs();
                default -> throw new IllegalArgumentException("unknown workload name=" + workload);
            };
        }

        @Override
        long count(String prefix) {
            return client.get(Get.of(Keys.prefix(prefix)).countOnly()).count();
        }

        static Turn turn(Held held, Supplier<CompletableFuture<Boolean>> release) {
            return new Turn(held.token(), () -> release.get().thenAccept(wasHeld -> check(wasHeld, "lost too early")));
        }

        double queue(Function<Session, CompletableFuture<Turn>> enter) throws Exception {
            return handOver(NAME + "/", () -> enter.apply(keep(client.session())));
        }

        double register() throws Exception {
            double seconds = total(number -> keep(registry.register(
                    NewInstance.of(NAME, "10.1.0.1:" + (number + 1)).id(String.valueOf(number)).drain(Duration.ZERO))));
            checkCount(registry.resolve(NAME).size(), size);
            return seconds;
        }

        EventStream<ServiceEvent> subscribed() {
            var events = keep(registry.subscribe(NAME));
            checkCount(((ServiceEvent.Snapshot) events.next().orElseThrow()).instances().size(), size);
            return events;
        }

        double balancer() throws Exception {
            double seconds = median(number -> {
                var pick = keep(keep(registry.balancer(NAME, Policy.ROUND_ROBIN)).pick());
                check(!pick.addr().isEmpty(), "the pick has no address");
            });
            checkCount(keep(registry.balancer(NAME, Policy.ROUND_ROBIN)).instances().size(), size);
            return seconds;
        }

        double change() throws Exception {
            keep(() -> client.delete(Delete.of(Keys.prefix(PREFIX + "new"))));
            var balancer = keep(registry.balancer(NAME, Policy.ROUND_ROBIN));
            var events = subscribed();
            return median(number -> {
                client.put(PREFIX + "new" + number, RECORD);
                checkCount(((ServiceEvent.Delta) events.next().orElseThrow()).added().size(), 1);
                keep(balancer.pick());
            });
        }

        double publish() throws Exception {
            var config = client.config(NAME + round);
            List<Map<String, String>> releases = new ArrayList<>();
            for (int number = 0; number < SAMPLES; number++) {
                Map<String, String> items = new HashMap<>();
                for (int index = 0; index < size; index++) {
                    items.put("item" + index, Integer.toUnsignedString(random.nextInt()));
                }
                releases.add(items);
            }
            double seconds = median(number -> config.publish(releases.get(number)));
            checkCount(config.history().size(), SAMPLES);
            return seconds;
        }

        double openConfig() throws Exception {
            return median(number -> {
                var reader = keep(client.config(NAME).<Map<?, ?>>typed(json -> GSON.fromJson(json, Map.class)).open());
                checkCount(reader.current().size(), size);
            });
        }

        double jobs() throws Exception {
            Map<Long, Integer> starts = new ConcurrentHashMap<>();
            BlockingQueue<Long> delaysMs = new LinkedBlockingQueue<>();
            RecurringWork<Tick> work = tick -> {
                if (starts.merge(tick.timeMs(), 1, Integer::sum) == size) {
                    delaysMs.add(System.currentTimeMillis() - tick.timeMs());
                }
            };
            for (int number = 0; number < size; number++) {
                String name = "jobs/" + round + "/" + number;
                var job = new Thread(() -> client.every(name, "1s", new JobOptions().missed(MissedTicks.ALL), work));
                job.start();
                keep(() -> {
                    check(job.isAlive(), "a job has ended");
                    // The interrupt ends the call with an exception.
                    job.setUncaughtExceptionHandler((thread, error) -> {});
                    job.interrupt();
                    job.join();
                });
            }
            double[] seconds = new double[TICKS];
            for (int number = 0; number < TICKS; number++) {
                seconds[number] = next(delaysMs) / 1e3;
            }
            return middle(seconds);
        }
    }

    static final class Jetcd extends Workloads {
        static final String PEER = "peer";
        static final GetOption ALL = GetOption.builder().isPrefix(true).build();

        final io.etcd.jetcd.Client client;
        final KV kv;

        Jetcd(String endpoint, int size) {
            super(size);
            client = io.etcd.jetcd.Client.builder()
                    .endpoints("http://" + endpoint).maxInboundMessageSize(Integer.MAX_VALUE).build();
            kv = client.getKVClient();
        }

        @Override
        double run(String workload) throws Exception {
            return switch (workload) {
                case "free_lock" -> freeLock();
                case "lock_queue" -> handOver(PEER + "/", () -> lock(lease()));
                case "election" -> handOver(PEER + "/", () -> campaign(lease()));
                case "register" -> register();
                case "subscribe" -> median(number -> subscribed());
                case "change" -> change();
                default -> throw new IllegalArgumentException("unknown workload name=" + workload);
            };
        }

        @Override
        long count(String prefix) throws Exception {
            var option = GetOption.builder().isPrefix(true).withCountOnly(true).build();
            return await(kv.get(bytes(prefix), option)).getCount();
        }

        long lease() throws Exception {
            long id = await(client.getLeaseClient().grant(TTL)).getID();
            keep(() -> await(client.getLeaseClient().revoke(id)));
            return id;
        }

        CompletableFuture<Turn> lock(long lease) {
            var locks = client.getLockClient();
            return locks.lock(bytes(PEER), lease)
                    .thenApply(held -> new Turn(held.getKey(), () -> locks.unlock(held.getKey())));
        }

        CompletableFuture<Turn> campaign(long lease) {
            var elections = client.getElectionClient();
            return elections.campaign(bytes(PEER), lease, ByteSequence.EMPTY)
                    .thenApply(won -> new Turn(won.getLeader().getKey(), () -> elections.resign(won.getLeader())));
        }

        double freeLock() throws Exception {
            // One lease serves all turns, as in the SDK.
            long lease = lease();
            double seconds = total(number -> await(await(lock(lease)).release().get()));
            checkCount(count(PEER + "/"), 0);
            return seconds;
        }

        double register() throws Exception {
            double seconds = total(number -> {
                var option = PutOption.builder().withLeaseId(lease()).build();
                await(kv.put(bytes(PEER + "/" + number), bytes(RECORD), option));
            });
            checkCount(count(PEER + "/"), size);
            return seconds;
        }

        BlockingQueue<WatchResponse> subscribed() throws Exception {
            var all = await(kv.get(bytes(PREFIX), ALL));
            checkCount(all.getKvs().stream().map(Jetcd::address).filter(address -> !address.isEmpty()).count(), size);

            BlockingQueue<WatchResponse> responses = new LinkedBlockingQueue<>();
            var option = WatchOption.builder()
                    .isPrefix(true).withRevision(all.getHeader().getRevision() + 1).withCreateNotify(true).build();
            keep(client.getWatchClient().watch(bytes(PREFIX), option, Watch.listener(responses::add)));
            check(next(responses).isCreatedNotify(), "the watch was not confirmed");
            return responses;
        }

        double change() throws Exception {
            keep(() -> await(kv.delete(bytes(PREFIX + PEER), DeleteOption.builder().isPrefix(true).build())));
            var responses = subscribed();
            return median(number -> {
                await(kv.put(bytes(PREFIX + PEER + number), bytes(RECORD)));
                var response = next(responses);
                // jetcd also passes on responses without events.
                while (response.getEvents().isEmpty()) {
                    response = next(responses);
                }
                checkCount(response.getEvents().size(), 1);
                check(address(response.getEvents().get(0).getKeyValue()).equals(ADDRESS), "another instance was added");
            });
        }

        static String address(KeyValue instance) {
            return GSON.fromJson(instance.getValue().toString(StandardCharsets.UTF_8), JsonObject.class)
                    .get("Addr").getAsString();
        }

        static ByteSequence bytes(String text) {
            return ByteSequence.from(text, StandardCharsets.UTF_8);
        }
    }

    static double[] timesOf(int runs, Step step) throws Exception {
        double[] seconds = new double[runs];
        for (int number = 0; number < runs; number++) {
            long began = System.nanoTime();
            step.run(number);
            seconds[number] = secondsSince(began);
        }
        return seconds;
    }

    static double median(Step step) throws Exception {
        return middle(timesOf(SAMPLES, step));
    }

    static double middle(double[] seconds) {
        Arrays.sort(seconds);
        return seconds[seconds.length / 2];
    }

    static double secondsSince(long began) {
        return (System.nanoTime() - began) / 1e9;
    }

    static <T> T await(CompletableFuture<T> future) throws Exception {
        return future.get(HANG_SECONDS, TimeUnit.SECONDS);
    }

    static <T> T next(BlockingQueue<T> queue) throws InterruptedException {
        T element = queue.poll(HANG_SECONDS, TimeUnit.SECONDS);
        check(element != null, "nothing has arrived");
        return element;
    }

    static void check(boolean holds, String problem) {
        if (!holds) {
            throw new AssertionError(problem);
        }
    }

    static void checkCount(long actual, long expected) {
        if (actual != expected) {
            throw new AssertionError("wrong count actual=" + actual + " expected=" + expected);
        }
    }

    public static void main(String[] arguments) {
        // Exits explicitly, because the threads of jetcd and of the jobs would keep the JVM alive.
        try {
            int size = Integer.parseInt(arguments[3]);
            Workloads workloads = switch (arguments[0]) {
                case "folkmoot" -> new Folkmoot(arguments[2], size, Long.parseLong(arguments[4]));
                case "jetcd" -> new Jetcd(arguments[2], size);
                default -> throw new IllegalArgumentException("unknown library name=" + arguments[0]);
            };
            System.out.println(workloads.measure(arguments[1]));
            System.exit(0);
        } catch (Exception | AssertionError error) {
            error.printStackTrace();
            System.exit(1);
        }
    }
}
