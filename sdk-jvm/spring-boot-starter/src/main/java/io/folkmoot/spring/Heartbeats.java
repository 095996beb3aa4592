package io.folkmoot.spring;

import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.springframework.boot.context.event.ApplicationStartedEvent;
import org.springframework.cloud.client.discovery.event.HeartbeatEvent;
import org.springframework.context.ApplicationContext;
import org.springframework.context.ApplicationListener;
import org.springframework.context.SmartLifecycle;
import org.springframework.scheduling.concurrent.CustomizableThreadFactory;

/**
 * Publishes {@link HeartbeatEvent}, which tells listeners such as Spring Cloud Gateway to repeat their lookups.
 *
 * <p>There is one at the start, and one for all changes within a tick. Listeners run on a thread of their own, so a
 * slow one doesn't delay the instances that a load balancer sees.
 */
final class Heartbeats implements SmartLifecycle, ApplicationListener<ApplicationStartedEvent>, AutoCloseable {
    private static final Log LOG = LogFactory.getLog(Heartbeats.class);
    private static final long TICK_MS = 250;
    private static final int REPEAT_TICKS = 20;

    private final ApplicationContext context;
    private final ScheduledExecutorService timer;
    private final AtomicBoolean hasChanged = new AtomicBoolean(true);
    /** Ticks until the next heartbeat without a change, or 0 if none is planned. */
    private final AtomicInteger ticksToRepeat = new AtomicInteger();
    private volatile boolean isRunning;
    /** Listeners ignore a value that they have seen. A revision wouldn't do, because a repetition has no new one. */
    private long count;

    Heartbeats(ApplicationContext context) {
        this.context = context;
        var threads = new CustomizableThreadFactory("folkmoot-heartbeats-");
        threads.setDaemon(true);
        timer = Executors.newSingleThreadScheduledExecutor(threads);
    }

    /** Asks for a heartbeat at the next tick. */
    void publishSoon() {
        hasChanged.set(true);
    }

    /** Asks for a heartbeat within five seconds. */
    void publishLater() {
        ticksToRepeat.compareAndSet(0, REPEAT_TICKS);
    }

    /** A gateway checks its routes at their first refresh, which must fail the start instead of a heartbeat. */
    @Override
    public void onApplicationEvent(ApplicationStartedEvent event) {
        if (event.getApplicationContext() == context) {
            timer.scheduleWithFixedDelay(this::tick, 0, TICK_MS, TimeUnit.MILLISECONDS);
        }
    }

    private void tick() {
        if (!isRunning) {
            return;
        }
        if (hasChanged.getAndSet(false)) {
            // A gateway keeps the routes of the refresh that ends last, which may have begun before this change.
            ticksToRepeat.set(REPEAT_TICKS);
            publish();
        } else if (ticksToRepeat.getAndUpdate(ticks -> Math.max(ticks - 1, 0)) == 1) {
            publish();
        }
    }

    private void publish() {
        try {
            context.publishEvent(new HeartbeatEvent(this, ++count));
        } catch (RuntimeException | Error error) {
            // The timer would end in silence.
            LOG.warn("listener of HeartbeatEvent has failed", error);
        }
    }

    @Override
    public void start() {
        isRunning = true;
    }

    @Override
    public void stop() {
        isRunning = false;
    }

    @Override
    public boolean isRunning() {
        return isRunning;
    }

    /** Stops after the web server, so that a gateway's routes stay current while it drains. */
    @Override
    public int getPhase() {
        return 0;
    }

    @Override
    public void close() {
        timer.shutdownNow();
    }
}
