package io.folkmoot;

import io.folkmoot.internal.Records;
import io.folkmoot.internal.calls.NativeHeld;

/** The claim on one tick of a job. */
public final class Tick extends Held {
    Tick(NativeHeld handle) {
        super(handle);
    }

    /** Returns the scheduled time, in milliseconds since 1970. */
    public long timeMs() {
        return Calls.get(handle::info).getTimeMs();
    }

    /** Returns the number of this run of the tick, from 1. */
    public int attempt() {
        return Records.attempt(Calls.get(handle::info));
    }
}
