package io.folkmoot.test;

import io.folkmoot.*;
import java.nio.file.Path;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.locks.LockSupport;

/** The Java client as an actor of the conformance scenarios. Each call has a thread, and an interrupt cancels it. */
public final class JavaActor {
    private final Map<String, Object> objects = new ConcurrentHashMap<>();
    private final Map<String, EventStream<?>> streams = new ConcurrentHashMap<>();
    private volatile Client client;
    private volatile Session session;
    private volatile Path folder;

    public static void main(String[] arguments) {
        var actor = new JavaActor();
        Protocol.serve(request -> {
            var thread = new Thread(() -> {
                try {
                    var result = actor.perform(request.text("op"), request.object("args"), request.text("save"));
                    Protocol.respond(request, result, null);
                } catch (Throwable error) {
                    Protocol.respond(request, null, error);
                }
            });
            thread.setDaemon(true);
            thread.start();
            return thread::interrupt;
        });
    }

    private Object perform(String op, Args a, String save) {
        Object handle = objects.get(a.text("handle"));
        String name = a.text("name");
        return switch (op) {
            case "hello" -> hello(a);
            case "kv.put" -> {
                long lease = a.text("lease").equals("session") ? session.lease() : a.lease();
                Put put = Put.of(a.text("key"), a.text("value")).lease(lease);
                yield client.put(a.flag("prev") ? put.prev() : put);
            }
            case "kv.get" -> client.get(a.configure(Get.of(a.keys())));
            case "kv.delete" -> client.delete(Delete.of(a.keys()));
            case "kv.txn" -> client.txn().when(a.compares()).andThen(a.ops("then")).orElse(a.ops("else")).commit();
            case "lease.grant" -> client.leaseGrant(a.seconds("ttl", 0));
            case "lease.revoke" -> Map.of("existed", client.leaseRevoke(a.lease()));
            case "session.lost" -> session.lost();
            case "session.lease" -> Map.of("id", Long.toHexString(session.lease()));
            case "mutex.lock" -> keep(save, mutex(a).lock()).token();
            case "client.lock" -> keep(save, lock(a)).token();
            case "client.with_lock" -> client.withLock(name, held -> a.flag("nested") ? client.lock(name) : work(a, held));
            case "client.lead" ->
                    client.lead(name, new AcquireOptions().value(a.text("value")), health(a), held -> work(a, held));
            case "client.keep_leading" -> client.lead(name, held -> keepWriting(a, held));
            case "mutex.try_lock" -> keep(save, mutex(a).tryLock()).token();
            case "mutex.unlock" -> Map.of("held", ((Guard) handle).unlock());
            case "mutex.contenders" -> mutex(a).contenders();
            case "mutex.run" -> mutex(a).run(guard -> work(a, guard));
            case "election.campaign" -> keep(save, session.election(name).campaign(a.text("value"))).token();
            case "election.run" -> session.election(name).run(a.text("value"), leadership -> work(a, leadership));
            case "election.resign" -> Map.of("held", ((Leadership) handle).resign());
            case "election.leader" -> client.leader(name);
            case "guard.put" -> ((Held) handle).txn().put(a.text("key"), a.text("value")).commit();
            case "guard.lost" -> ((Held) handle).lost();
            case "registry.register" -> register(a, save);
            case "registry.resolve" -> registry(a).resolve(a.text("service"));
            case "registry.services" -> Map.of("names", registry(a).services());
            case "balancer.instances" -> ((Balancer) handle).instances();
            case "balancer.pick" -> Protocol.pick((Balancer) handle, a);
            case "config.get" -> config(a).get(a.text("path"), a.nameKind(), a.textOrNull("profile"));
            case "config.publish" -> {
                var options = new PublishOptions().basedOn(a.numberOrNull("based_on")).message(a.text("message"));
                options.kind(a.nameKind()).profile(a.textOrNull("profile"));
                yield Map.of("revision", config(a).publish(a.items(), options.labels(a.attrs())));
            }
            case "config.history" -> config(a).history();
            case "config.diff" -> config(a).diff(null, null, false);
            case "config.rollback" -> config(a).rollback(a.numberOrNull("to"), "");
            case "config.promote" -> config(a).promote("");
            case "config.abort" -> config(a).abort("");
            case "config.set_schema" -> {
                config(a).setSchema(a.text("value"));
                yield config(a).schema();
            }
            case "config.readers" -> config(a).readers();
            case "config.wait" -> config(a).waitForReaders(
                    a.number("revision"), a.seconds("timeout", 60), true, Math.toIntExact(a.number("min_readers")));
            case "client.configs" -> client.configs();
            case "client.locks" -> client.locks("");
            case "client.last_run" -> client.lastRun(name);
            case "client.increment" -> Map.of("value", client.increment(a.text("key"), a.number("by")));
            case "client.stm" -> stm(a);
            case "view.get" -> ((View) handle).get(a.text("key"));
            case "view.snapshot" -> ((View) handle).snapshot();
            case "barrier.hold" -> Map.of("changed", client.holdBarrier(name));
            case "barrier.release" -> Map.of("changed", client.releaseBarrier(name));
            case "queue.receive" -> {
                Message message = keep(save, client.receive(name, a.receiveOptions()));
                yield Map.of("value", message.value().toString(), "attempt", message.attempt());
            }
            case "config.current" -> ((ConfigWatch<?>) handle).current();
            case "stream.next" -> streams.get(a.text("handle")).next();
            default -> {
                performWithoutResult(op, a, save, handle);
                yield Map.of();
            }
        };
    }

    private void performWithoutResult(String op, Args a, String save, Object handle) {
        switch (op) {
            case "bye" -> bye();
            case "watch.open" -> streams.put(save, client.watch(a.configure(Watch.of(a.keys()))));
            case "session.check" -> session.check();
            case "session.close" -> session.close();
            case "session.states" -> streams.put(save, session.states());
            case "election.proclaim" -> ((Leadership) handle).proclaim(a.text("value"));
            case "election.observe" -> streams.put(save, client.observe(a.text("name")));
            case "guard.check" -> ((Held) handle).check();
            case "guard.drop" -> ((Held) handle).closeAsync();
            case "registry.subscribe" -> streams.put(save, registry(a).subscribe(a.text("service")));
            case "registry.subscribe_all" -> streams.put(save, registry(a).subscribeAll());
            case "registry.balancer" ->
                keep(save, registry(a).balancer(a.text("service"), a.choice("policy", Policy.ROUND_ROBIN)));
            case "registration.health" -> ((Registration) handle).setHealth(a.choice("health", Health.UP));
            case "registration.drain" -> ((Registration) handle).drain(a.seconds("grace", 5));
            case "registration.deregister" -> ((Registration) handle).deregister();
            case "config.open" -> streams.put(save, keep(save, openConfig(a)).watch());
            case "client.every" -> every(a);
            case "client.shards" -> client.shards(a.text("name"), a.count(), a.ttl(), partition -> {
                partition.txn().put(a.text("key") + partition.index(), a.text("value")).commit();
                new CountDownLatch(1).await();
            });
            case "view.open" -> keep(save, client.view(a.text("prefix")));
            case "view.wait_for" -> ((View) handle).waitFor(a.number("revision"));
            case "view.close" -> ((View) handle).close();
            case "barrier.wait" -> client.waitBarrier(a.text("name"), a.timeout());
            case "barrier.double" ->
                client.doubleBarrier(a.text("name"), a.count(), a.acquireOptions(), guard -> work(a, guard));
            case "queue.enqueue" -> client.enqueue(a.text("name"), a.text("value"));
            case "queue.ack" -> ((Message) handle).ack();
            case "queue.consume" -> client.consume(a.text("name"), a.receiveOptions(), message -> process(a, message));
            case "queue.release" -> ((Message) handle).release();
            case "stream.close" -> {
                streams.get(a.text("handle")).close();
                if (handle instanceof ConfigWatch<?> config) {
                    config.close();
                }
            }
            default -> throw new IllegalStateException("there is no operation " + op);
        }
    }

    private <T> T keep(String name, T object) {
        objects.put(name, object);
        return object;
    }

    private Guard lock(Args a) {
        return switch (a.text("mode")) {
            case "try" -> client.tryLock(a.text("name"), a.acquireOptions());
            case "read" -> client.readLock(a.text("name"), a.acquireOptions());
            case "write" -> client.writeLock(a.text("name"), a.acquireOptions());
            case "semaphore" -> client.semaphore(a.text("name"), (int) a.number("limit"), a.acquireOptions());
            default -> client.lock(a.text("name"), a.acquireOptions());
        };
    }

    private void every(Args a) {
        var options = new JobOptions().timeZone(a.timeZone()).missed(a.choice("missed", MissedTicks.LATEST));
        options.timeLimit(a.secondsOrNull("time_limit"));
        options.retries((int) a.number("retries")).retryDelay(a.secondsOrNull("retry_delay"));
        client.every(a.text("name"), a.text("schedule"), options.repeat(a.flag("repeat")).ttl(a.ttl()), tick -> {
            String key = a.text("key") + tick.timeMs() + "/" + tick.attempt();
            long revision = tick.txn().put(key, a.text("value")).commit().header().revision();
            if (a.flag("hold")) {
                awaitChange(key, revision);
            }
            if (a.flag("fail")) {
                throw new Boom();
            }
        });
    }

    private static Object keepWriting(Args a, Leadership held) {
        while (true) {
            held.txn().put(a.text("key"), "").commit();
            // An interrupt ends the pause, and cancels the next commit.
            LockSupport.parkNanos(200_000_000);
        }
    }

    private static void process(Args a, Message message) throws Boom, InterruptedException {
        message.txn().put(a.text("key") + message.value() + "/" + message.attempt(), "").commit();
        switch (message.value().toString()) {
            case "boom" -> throw new Boom();
            case "bad" -> message.reject(message.id());
            case "hang" -> Thread.sleep(Long.MAX_VALUE);
            default -> {}
        }
    }

    private Object stm(Args a) {
        try {
            return client.stm(tx -> {
                for (int i = 0; i < a.count(); i++) {
                    tx.put(a.text("prefix") + i, Long.toString(number(tx, a.text("prefix") + i) + 1));
                }
                if (a.flag("fail")) {
                    throw new Boom();
                }
                return Map.of("value", number(tx, a.text("prefix") + 0));
            });
        } catch (Boom expected) {
            return Map.of("raised", true);
        }
    }

    private static long number(Stm tx, String key) {
        return Long.parseLong(tx.get(key).map(Bytes::toString).orElse("0"));
    }

    private Mutex mutex(Args a) {
        return session.mutex(a.text("name"), a.text("owner"), a.seconds("lock_delay", 0));
    }

    private Registry registry(Args a) {
        Args wanted = a.object("filter");
        var filter = new Filter().version(wanted.textOrNull("version")).zone(wanted.textOrNull("zone"));
        wanted.texts("tags").forEach(filter::tag);
        wanted.attrs().forEach(filter::attr);
        Registry registry = client.registry(a.text("namespace"), a.text("zone")).matching(filter);
        return a.flag("cache") ? registry.cacheDir(folder).cacheMaxAge(a.seconds("cache_max_age", 3600)) : registry;
    }

    private Config config(Args a) {
        return client.config(a.text("namespace"));
    }

    private Object hello(Args a) {
        var builder = Client.builder().endpoints(a.texts("endpoints")).environment(a.text("environment"));
        builder.auth(a.textOrNull("user"), a.textOrNull("password"));
        builder.authCommand(a.textOrNull("user"), a.textOrNull("password_command"));
        if (a.tls() != null) {
            builder.tls(a.tls());
        }
        client = a.flag("lazy") ? builder.connectLazy() : builder.connect();
        folder = Path.of(a.text("folder"));
        session = a.has("ttl") ? client.session(a.seconds("ttl", 0), true) : null;
        return Map.of("language", "java", "version", Runtime.version().toString());
    }

    private void bye() {
        try (var closedLast = client; var closedFirst = session) {
            for (Object object : objects.values()) {
                if (object instanceof Registration registration) {
                    registration.deregister();
                }
            }
        }
    }

    private Object register(Args a, String save) {
        var instance = NewInstance.of(a.text("service"), a.text("addr")).id(a.text("id")).zone(a.text("zone"))
                .ttl(a.seconds("ttl", 15)).onConflict(a.choice("on_conflict", OnConflict.FAIL));
        a.texts("tags").forEach(instance::tag);
        var registration = registry(a).register(a.has("weight") ? instance.weight((int) a.number("weight")) : instance);
        streams.put(save, keep(save, registration).events());
        return Map.of("id", registration.id());
    }

    private ConfigWatch<Settings> openConfig(Args a) {
        var builder = config(a).typed(json -> Protocol.getGson().fromJson(json, Settings.class));
        a.texts("extends").forEach(builder::extending);
        a.texts("profiles").forEach(builder::profile);
        if (a.flag("cache")) {
            builder.cacheDir(folder);
        }
        if (a.flag("validate")) {
            builder.validate((old, settings) -> settings.validate());
        }
        return builder.labels(a.attrs()).initialTimeout(a.seconds("initial_timeout", 5)).open();
    }

    /** Puts a key, and returns when another client deletes it. */
    private Callable<HealthReport> health(Args a) {
        String key = a.text("down_while");
        return key.isEmpty() ? null : () -> client.get(key).isPresent() ? Health.DOWN.because("stuck") : Health.UP;
    }

    private Object work(Args a, Held held) {
        awaitChange(a.text("key"), client.put(a.text("key"), "").header().revision());
        return held.token();
    }

    private void awaitChange(String key, long revision) {
        try (var watch = client.watch(Watch.of(Keys.one(key)).fromRevision(revision + 1))) {
            watch.next();
        }
    }
}
