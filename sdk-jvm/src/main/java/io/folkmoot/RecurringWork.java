package io.folkmoot;

/** Work that runs for each tick of a job, or for each partition. It must end when its thread is interrupted. */
@FunctionalInterface
public interface RecurringWork<H extends Held> {
    void run(H held) throws Exception;
}
