package io.folkmoot;

import io.folkmoot.internal.calls.NativeDeclarations;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;

/**
 * The jobs of one process of a service, which no other service or registry namespace can declare while it runs. The
 * Spring Boot starter uses this for its annotations.
 */
public final class Declarations implements AutoCloseable {
    private static final int POLL_SECONDS = 1;

    private final Client client;
    private final NativeDeclarations handle;

    Declarations(Client client, NativeDeclarations handle) {
        this.client = client;
        this.handle = handle;
    }

    /**
     * Declares jobs. If the store doesn't respond within 2 s, that continues in the background.
     *
     * @throws FolkmootException.FailedPrecondition if another service or registry namespace has declared one of them
     */
    public void declare(List<String> jobs) {
        Calls.await(Calls.<Void>start(call -> handle.declare(call, jobs, /* config= */ null)));
    }

    /** Like {@link Client#every}, but first waits while another service has the job, or an outage leaves that open. */
    public void every(String name, String schedule, JobOptions options, RecurringWork<Tick> work) {
        // This checks the arguments, so it precedes the wait.
        var ticks = client.ticks(name, schedule, options);
        while (!Calls.get(() -> handle.permits(name))) {
            Calls.await(new CompletableFuture<Void>().completeOnTimeout(null, POLL_SECONDS, TimeUnit.SECONDS));
        }
        Claims.serve(name, ticks, Tick::new, work);
    }

    /** Ends the declarations. */
    @Override
    public void close() {
        Calls.awaitRelease(Calls.start(handle::endAll));
    }
}
