package io.folkmoot.spring;

import io.folkmoot.Client;
import io.folkmoot.Declarations;
import io.folkmoot.FolkmootException;
import io.folkmoot.JobOptions;
import io.folkmoot.RecurringWork;
import io.folkmoot.Tick;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.locks.LockSupport;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.springframework.aop.framework.autoproxy.AutoProxyUtils;
import org.springframework.aop.support.AopUtils;
import org.springframework.boot.availability.AvailabilityChangeEvent;
import org.springframework.boot.availability.LivenessState;
import org.springframework.boot.convert.DurationStyle;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.SmartLifecycle;
import org.springframework.core.MethodIntrospector;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.core.annotation.AnnotationUtils;
import org.springframework.util.Assert;
import org.springframework.util.ReflectionUtils;

/** Runs each method with {@link Every} while the context is running. */
final class Jobs implements SmartLifecycle {
    private static final Log LOG = LogFactory.getLog(Jobs.class);

    private final ConfigurableApplicationContext context;
    private final Client client;
    private final Map<String, Job> jobs = new ConcurrentHashMap<>();
    private volatile Declarations declarations;

    private record Job(Thread thread, CompletableFuture<Void> ended) {}

    private record Annotated(String bean, Method method, Every every) {}

    Jobs(ConfigurableApplicationContext context, Client client) {
        this.context = context;
        this.client = client;
    }

    @Override
    public void start() {
        var found = new ArrayList<Annotated>();
        // A search by type also finds lazy beans, which a post-processor would miss.
        for (String bean : context.getBeanNamesForType(Object.class, false, true)) {
            Class<?> type = AutoProxyUtils.determineTargetClass(context.getBeanFactory(), bean);
            if (type != null && AnnotationUtils.isCandidateClass(type, Every.class)) {
                annotatedMethods(type).forEach((method, every) -> found.add(new Annotated(bean, method, every)));
            }
        }
        if (found.isEmpty()) {
            return;
        }

        declare(found.stream().map(job -> resolve(job.every().name())).toList());
        found.forEach(job -> start(context.getBean(job.bean()), job.method(), job.every()));
    }

    /** Fails if another service has one of the jobs. */
    private void declare(List<String> names) {
        var properties = context.getBean(FolkmootProperties.class);
        String service = properties.registration().service();
        if (service == null) {
            service = context.getEnvironment().getProperty("spring.application.name", "");
        }

        declarations = client.declarations(service, properties.namespace());
        // Nothing tells whether an application without a name is another service.
        if (!service.isEmpty()) {
            declarations.declare(names);
        }
    }

    @Override
    public void stop() {
        interrupt().join();
    }

    /** Returns at once, so that Spring's timeout for the shutdown applies to a method that ignores the interrupt. */
    @Override
    public void stop(Runnable callback) {
        interrupt().thenRun(callback);
    }

    @Override
    public boolean isRunning() {
        return declarations != null;
    }

    private CompletableFuture<Void> interrupt() {
        jobs.values().forEach(job -> job.thread().interrupt());
        var ends = jobs.values().stream().map(Job::ended).toArray(CompletableFuture<?>[]::new);
        jobs.clear();
        var ended = CompletableFuture.allOf(ends).exceptionally(reported -> null);

        Declarations ending = declarations;
        declarations = null;
        return ending == null ? ended : ended.thenRun(ending::close);
    }

    private static Map<Method, Every> annotatedMethods(Class<?> type) {
        MethodIntrospector.MetadataLookup<Every> lookup = it -> AnnotatedElementUtils.findMergedAnnotation(it, Every.class);
        try {
            return MethodIntrospector.selectMethods(type, lookup);
        } catch (IllegalStateException | LinkageError error) {
            // Beans of libraries may have methods with types that are not on the class path.
            LOG.debug("cannot search for jobs type=" + type.getName(), error);
            return Map.of();
        }
    }

    private void start(Object bean, Method method, Every every) {
        String name = resolve(every.name()), schedule = resolve(every.schedule()), zone = resolve(every.timeZone());
        Assert.state(!jobs.containsKey(name), "two methods would share the ticks of a job, rename one name=" + name);
        var options = new JobOptions().timeZone(zone.isEmpty() ? null : zone).missed(every.missed())
                .repeat(every.repeat()).ttl(duration(every.ttl()))
                .timeLimit(duration(every.timeLimit())).grace(duration(every.grace()))
                .retries(every.retries()).retryDelay(duration(every.retryDelay()));
        var work = work(bean, method);
        Declarations declared = declarations;
        var ended = new CompletableFuture<Void>();
        var thread = new Thread(() -> {
            try {
                declared.every(name, schedule, options, work);
            } catch (FolkmootException.Cancelled stopped) {
                ended.complete(null);
            } catch (RuntimeException | Error error) {
                ended.completeExceptionally(error);
            }
        }, "folkmoot-job-" + name);
        jobs.put(name, new Job(thread, ended));
        thread.start();

        // `every` checks its arguments before it first waits, and needs no store for that.
        while (thread.isAlive() && thread.getState() != Thread.State.WAITING) {
            LockSupport.parkNanos(1_000_000);
        }
        try {
            ended.getNow(null);
        } catch (CompletionException invalid) {
            throw new IllegalStateException("job cannot start method=" + method, invalid.getCause());
        }
        ended.exceptionally(error -> {
            LOG.error("job has ended, fix the cause and restart the application name=" + name, error);
            AvailabilityChangeEvent.publish(context, error, LivenessState.BROKEN);
            return null;
        });
    }

    private static RecurringWork<Tick> work(Object bean, Method method) {
        boolean takesTick = List.of(method.getParameterTypes()).equals(List.of(Tick.class));
        // A returned future would continue after the claim has ended.
        Assert.state(method.getReturnType() == void.class && (takesTick || method.getParameterCount() == 0),
                "a method with @Every must return void, and take a Tick or nothing method=" + method);
        Method invocable = AopUtils.selectInvocableMethod(method, bean.getClass());
        ReflectionUtils.makeAccessible(invocable);
        return tick -> {
            try {
                invocable.invoke(bean, takesTick ? new Object[] {tick} : new Object[0]);
            } catch (InvocationTargetException error) {
                ReflectionUtils.rethrowException(error.getCause());
            }
        };
    }

    /** Returns null for an empty text. */
    private Duration duration(String text) {
        String resolved = resolve(text);
        return resolved.isEmpty() ? null : DurationStyle.detectAndParse(resolved);
    }

    private String resolve(String text) {
        return context.getEnvironment().resolveRequiredPlaceholders(text);
    }
}
