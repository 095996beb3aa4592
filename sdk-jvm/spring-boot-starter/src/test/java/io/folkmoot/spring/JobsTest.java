package io.folkmoot.spring;

import static org.junit.jupiter.api.Assertions.*;

import io.folkmoot.Client;
import io.folkmoot.Get;
import io.folkmoot.Keys;
import io.folkmoot.MissedTicks;
import io.folkmoot.Tick;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.springframework.aop.MethodBeforeAdvice;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.boot.availability.ApplicationAvailabilityBean;
import org.springframework.boot.availability.LivenessState;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Import;

class JobsTest extends WithApplications {
    @Import(FolkmootAutoConfiguration.class)
    static class Counting {
        final List<Long> ticks = new CopyOnWriteArrayList<>();

        @Every(name = "job", schedule = "${schedule:50ms}", timeZone = "${zone:}", missed = MissedTicks.ALL)
        void run(Tick tick) {
            ticks.add(tick.timeMs());
        }
    }

    @Test
    void replicasRunEachTickOnceAndLeaveAtShutdown() throws Exception {
        var first = start(Counting.class);
        var second = start(Counting.class);
        List<Long> early = first.getBean(Counting.class).ticks, late = second.getBean(Counting.class).ticks;
        eventually(() -> count("job/members/") == 2);
        int before = early.size() + late.size();
        eventually(() -> early.size() + late.size() >= before + 10);
        first.close();
        assertEquals(1, count("job/members/"));
        int alone = late.size();
        eventually(() -> late.size() > alone);
        second.close();
        assertEquals(early.size() + late.size(), Stream.concat(early.stream(), late.stream()).distinct().count());
    }

    /** J-15. */
    @Test
    void anotherServiceCannotStartWithTheJobUnlessItHasItsOwnEnvironment() throws Exception {
        String unlisted = "folkmoot.registration.enabled=false";
        String billing = "spring.application.name=billing", shop = "spring.application.name=shop";
        var replicas = List.of(start(Counting.class, unlisted, billing), start(Counting.class, unlisted, billing));

        assertRefused("other_service=\"billing\"", Counting.class, unlisted, shop);
        assertRefused("other_namespace=\"default\"", Counting.class, unlisted, billing, "folkmoot.namespace=staging");
        assertRefused("lowercase", Counting.class, unlisted, shop, "folkmoot.environment=Staging");
        var separate = start(Counting.class, unlisted, shop, "folkmoot.environment=staging");
        assertEquals("staging", separate.getBean(Client.class).environment().orElseThrow());
        eventually(() -> client.inEnvironment("staging").lastRun("job").isPresent());

        replicas.forEach(replica -> replica.close());
        var ticks = start(Counting.class, unlisted, shop).getBean(Counting.class).ticks;
        eventually(() -> !ticks.isEmpty());
    }

    @Import(FolkmootAutoConfiguration.class)
    static class Blocking {
        final BlockingQueue<Integer> attempts = new LinkedBlockingQueue<>();

        @Every(name = "job", schedule = "50ms", repeat = true, grace = "100ms")
        void run(Tick tick) throws InterruptedException {
            attempts.add(tick.attempt());
            new CountDownLatch(1).await();
        }
    }

    @Test
    void aLossAndAShutdownInterruptTheMethodAndItsTickIsRepeated() throws Exception {
        var context = start(Blocking.class);
        var attempts = context.getBean(Blocking.class).attempts;
        assertEquals(1, attempts.take());
        store.loseSessionOf("job");
        assertEquals(2, attempts.take());
        context.stop();
        assertEquals(0, count("job/runner"));
        context.start();
        assertEquals(3, attempts.take());
    }

    static class Idle {
        @Every(name = "job", schedule = "50ms")
        public void run() {}
    }

    @Import(FolkmootAutoConfiguration.class)
    static class Proxied {
        @Bean
        Idle idle() {
            var factory = new ProxyFactory(new Idle());
            factory.addAdvice((MethodBeforeAdvice) (method, arguments, target) -> {
                throw new IllegalStateException("boom");
            });
            return (Idle) factory.getProxy();
        }
    }

    @Test
    void aLazyBeanIsCalledThroughItsProxyAndFailuresAreReported() throws Exception {
        var context = start(Proxied.class, "spring.main.lazy-initialization=true", "logging.level.root=off");
        eventually(() -> client.lastRun("job").filter(run -> "boom".equals(run.error())).isPresent());

        var availability = new ApplicationAvailabilityBean();
        context.addApplicationListener(availability);
        context.getBean(Client.class).close();
        eventually(() -> availability.getState(LivenessState.class) == LivenessState.BROKEN);
    }

    @Import({Counting.class, Idle.class})
    static class Duplicate {}

    @Import(FolkmootAutoConfiguration.class)
    static class Asynchronous {
        @Every(name = "job", schedule = "1s")
        CompletableFuture<Void> run() {
            return new CompletableFuture<>();
        }
    }

    @Test
    void anInvalidJobFailsTheStart() {
        assertRefused("InvalidArgument", Counting.class, "schedule=0 0 30 2 *");
        assertRefused("InvalidArgument", Counting.class, "schedule=0 3 * * *", "zone=Mars/Olympus");
        assertRefused("must return void", Asynchronous.class);
        assertRefused("rename one", Duplicate.class);
    }

    private long count(String prefix) {
        return client.get(Get.of(Keys.prefix(prefix)).countOnly()).count();
    }
}
