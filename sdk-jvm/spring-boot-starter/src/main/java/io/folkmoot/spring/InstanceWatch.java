package io.folkmoot.spring;

import io.folkmoot.EventStream;
import io.folkmoot.FolkmootException;
import io.folkmoot.Instance;
import io.folkmoot.ServiceEvent;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;

/**
 * The instances of one service or of a whole namespace, kept current by a subscription.
 *
 * <p>A subscription survives an outage and a refusal of its credentials by itself. If any other error ends it, the last
 * instances stay in use until a new subscription succeeds.
 */
final class InstanceWatch implements AutoCloseable {
    private static final Log LOG = LogFactory.getLog(InstanceWatch.class);
    private static final long RETRY_FIRST_MS = 250;
    private static final long RETRY_MAX_MS = 10_000;

    private final String label;
    private final Supplier<CompletableFuture<EventStream<ServiceEvent>>> subscribe;
    private final ScheduledExecutorService executor;
    private final Runnable onChange;

    /** By service, and then by id. No service is empty. */
    private final Map<String, Map<String, Instance>> services = new TreeMap<>();
    private EventStream<ServiceEvent> stream;
    /** The last pause between two attempts to subscribe, or 0 while the subscription works. */
    private long retryMs;
    private boolean isClosed;

    /**
     * Reads the snapshot of {@code first} on the calling thread, and everything else on the executor.
     *
     * @param label what is watched, as {@code key=value} for the log
     * @param subscribe opens a subscription like {@code first}
     * @param onChange runs after each change, and must not block
     */
    InstanceWatch(
            String label, EventStream<ServiceEvent> first,
            Supplier<CompletableFuture<EventStream<ServiceEvent>>> subscribe, ScheduledExecutorService executor,
            Runnable onChange) {
        this.label = label;
        this.subscribe = subscribe;
        this.executor = executor;
        this.onChange = onChange;
        try {
            apply(first.next().orElseThrow());
        } catch (RuntimeException error) {
            first.close();
            throw error;
        }
        follow(first);
    }

    /** Returns the sorted names of the services that have an instance. */
    synchronized List<String> services() {
        return List.copyOf(services.keySet());
    }

    synchronized List<Instance> instances(String service) {
        return List.copyOf(services.getOrDefault(service, Map.of()).values());
    }

    @Override
    public synchronized void close() {
        isClosed = true;
        stream.close();
    }

    private synchronized void follow(EventStream<ServiceEvent> opened) {
        stream = opened;
        if (isClosed) {
            opened.close();
            return;
        }
        opened.readyAsync().thenRunAsync(() -> read(opened), executor).exceptionally(this::retry);
    }

    private void read(EventStream<ServiceEvent> opened) {
        for (var event = opened.poll(); event.isPresent(); event = opened.poll()) {
            if (apply(event.get())) {
                onChange.run();
            }
        }
        if (opened.isDone()) {
            throw new IllegalStateException("subscription has ended");
        }
        follow(opened);
    }

    /** Returns whether the instances may have changed. */
    private synchronized boolean apply(ServiceEvent event) {
        if (event instanceof ServiceEvent.Snapshot snapshot) {
            services.clear();
            snapshot.instances().forEach(this::put);
            if (retryMs != 0) {
                LOG.info("discovery is current again " + label);
                retryMs = 0;
            }
            return true;
        }
        if (event instanceof ServiceEvent.Delta delta) {
            delta.removed().forEach(this::remove);
            delta.added().forEach(this::put);
            delta.updated().forEach(this::put);
            return true;
        }
        return false;
    }

    private void put(Instance instance) {
        services.computeIfAbsent(instance.service(), service -> new TreeMap<>()).put(instance.id(), instance);
    }

    private void remove(Instance instance) {
        services.computeIfPresent(instance.service(), (service, instances) -> {
            instances.remove(instance.id());
            return instances.isEmpty() ? null : instances;
        });
    }

    private synchronized Void retry(Throwable failure) {
        Throwable cause = failure instanceof CompletionException ? failure.getCause() : failure;
        if (isClosed || cause instanceof FolkmootException.Closed) {
            return null;
        }
        if (retryMs == 0) {
            LOG.warn("discovery uses the last known instances and retries " + label + " error=" + cause);
        }

        stream.close();
        retryMs = Math.min(Math.max(2 * retryMs, RETRY_FIRST_MS), RETRY_MAX_MS);
        executor.schedule(this::resubscribe, retryMs, TimeUnit.MILLISECONDS);
        return null;
    }

    private void resubscribe() {
        // `thenCompose` turns an exception of the supplier into a failed future.
        CompletableFuture.completedFuture(subscribe).thenCompose(Supplier::get)
                .thenAccept(this::follow).exceptionally(this::retry);
    }
}
