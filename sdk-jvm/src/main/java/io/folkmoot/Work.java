package io.folkmoot;

/** Work that runs under a lock or leadership, or in a transaction. */
@FunctionalInterface
public interface Work<H, T, E extends Exception> {
    T run(H held) throws E;
}
